"""Tests the server from which a migrating job's new node downloads its checkpoint.

It must return exactly the requested bytes, and only to the node that holds the right token.
"""

from dataclasses import replace
from pathlib import Path

import pytest

from cluster.base.errors import PeerFault
from esnode.jobs.migration.checkpoint_receiver import CHECKPOINT
from esnode.jobs.migration.checkpoints.manifest import Digest
from esnode.jobs.migration.checkpoints.requests import (
    CheckpointRequest,
    ManifestRange,
    Piece,
    Pieces,
    TransferId,
    is_token,
    make_token,
)
from esnode.jobs.migration.checkpoints.server import NO_SUCH_OFFER
from tests.support.builders.checkpoint_trees import (
    DESTINATION,
    SECRET,
    STRANGER,
    Bench,
    RequestingPeer,
    bytes_of,
    make_tree,
    offered,
)

CONTENT = bytes_of(1, 100_000)
PASSAGE = TransferId(job="j-1", epoch=2, digest=Digest(bytes(32)))


@pytest.fixture
async def bench(tmp_path: Path) -> Bench:
    source = make_tree(tmp_path / "source", {"d/f": CONTENT})
    return await offered(source, tmp_path / "state")


def piece(**other: int) -> Pieces:
    piece = Piece(entry=1, chunk=0, offset_bytes=10, size_bytes=90_000)
    return Pieces(pieces=(replace(piece, **other),))


async def ask(
    bench: Bench,
    wanted: ManifestRange | Pieces,
    *,
    passage: TransferId | None = None,
    asker: RequestingPeer | None = None,
) -> bytes:
    ticket = bench.ticket
    question = CheckpointRequest(
        passage=passage or ticket.passage, token=ticket.token, wanted=wanted
    )
    parts = await CHECKPOINT.answer(
        bench.serving.answer,
        asker or RequestingPeer(DESTINATION),
        CHECKPOINT.request.encode(question),
    )
    return b"".join(parts)


async def test_server_returns_exactly_the_requested_range(bench: Bench) -> None:
    assert await ask(bench, piece()) == CONTENT[10:90_010]
    two = Pieces(pieces=piece(size_bytes=5).pieces + piece(offset_bytes=50, size_bytes=7).pieces)
    assert await ask(bench, two) == CONTENT[10:15] + CONTENT[50:57]
    part = ManifestRange(offset_bytes=3, size_bytes=20)
    assert await ask(bench, part) == bench.taken.encoded[3:23]


@pytest.mark.parametrize(
    "other",
    [
        pytest.param({"entry": 0}, id="a-folder"),
        pytest.param({"entry": 2}, id="no-entry"),
        pytest.param({"chunk": 1}, id="no-chunk"),
        pytest.param({"size_bytes": 100_000}, id="behind-the-end"),
    ],
)
async def test_request_for_a_nonexistent_piece_is_refused(
    other: dict[str, int], bench: Bench
) -> None:
    with pytest.raises(PeerFault, match=r"requested (file or chunk|piece)"):
        await ask(bench, piece(**other))


async def test_token_is_bound_to_node_job_epoch_and_checkpoint(bench: Bench) -> None:
    transfer_id = bench.ticket.passage
    others = [
        replace(transfer_id, epoch=3),
        replace(transfer_id, job="j-other"),
        replace(transfer_id, digest=Digest(bytes(32))),
    ]

    for other in others:
        with pytest.raises(PeerFault, match=NO_SUCH_OFFER):
            await ask(bench, piece(), passage=other)
    with pytest.raises(PeerFault, match=NO_SUCH_OFFER):
        await ask(bench, piece(), asker=RequestingPeer(STRANGER))
    assert bench.serving.refused_total == 4


def test_token_depends_on_the_secret_and_every_field() -> None:
    token = make_token(SECRET, PASSAGE, DESTINATION)

    assert is_token(token, SECRET, PASSAGE, DESTINATION)
    assert not is_token(token, bytes(32), PASSAGE, DESTINATION)
    assert not is_token(token, SECRET, PASSAGE, STRANGER)
    assert not is_token(token, SECRET, replace(PASSAGE, epoch=3), DESTINATION)
    assert not is_token(token[:-1], SECRET, PASSAGE, DESTINATION)


async def test_unconsumed_responses_are_counted_until_dropped(bench: Bench) -> None:
    ticket = bench.ticket
    question = CHECKPOINT.request.encode(
        CheckpointRequest(passage=ticket.passage, token=ticket.token, wanted=piece())
    )
    held = [
        await CHECKPOINT.answer(bench.serving.answer, RequestingPeer(DESTINATION), question)
        for _ in range(4)
    ]

    with pytest.raises(PeerFault, match="too many pending responses"):
        await CHECKPOINT.answer(bench.serving.answer, RequestingPeer(DESTINATION), question)
    held.pop()

    assert await ask(bench, piece()) == CONTENT[10:90_010]
