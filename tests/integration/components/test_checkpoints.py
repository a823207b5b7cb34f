"""Checkpoint transfers between two nodes, over real mutual TLS on loopback."""

import socket
from pathlib import Path

import pytest
import trio
import trio.lowlevel

from cluster.base.files import node_folder
from cluster.gossip.messages import Address
from cluster.transport.addresses import read_socket_address, split_address
from cluster.transport.connection import PeerConnection, StreamTraffic
from cluster.transport.stream_frames import Hello, Request
from cluster.transport.tls import client_context
from esnode.jobs.migration.checkpoint_receiver import CHECKPOINT
from esnode.jobs.migration.checkpoints.client import DownloadFailed
from esnode.jobs.migration.checkpoints.fetch_state import FetchSettings
from esnode.jobs.migration.checkpoints.requests import (
    CheckpointRequest,
    Piece,
    Pieces,
)
from esnode.jobs.migration.checkpoints.server import NO_SUCH_OFFER
from esnode.jobs.migration.checkpoints.transport import TransferRefused
from tests.support.builders.checkpoint_trees import (
    MIB,
    HookedTransport,
    bytes_of,
    content_of,
    make_tree,
    varied_tree,
)
from tests.support.harness.cluster.hosts import until
from tests.support.harness.jobs.checkpoint_ends import Ends, FlakyRelay, StreamCarrier, both_ends

PATIENT = FetchSettings(retry_seconds_min=0.01, retry_seconds_max=0.1, stall_seconds=20.0)


async def test_checkpoint_transfers_completely_over_cluster_streams(tmp_path: Path) -> None:
    source = varied_tree(tmp_path / "source")

    async with both_ends(tmp_path, source) as ends:
        staged = await ends.bench.pull(ends.carrier(), PATIENT).run()

    assert content_of(staged.folder / "tree") == content_of(source)


async def test_transfer_completes_when_one_in_five_connections_drops(tmp_path: Path) -> None:
    files = {"big": bytes_of(1, 60 * MIB), "small/one": b"1", "small/two": bytes_of(2, 70_000)}
    source = make_tree(tmp_path / "source", files)

    async with both_ends(tmp_path, source) as ends:
        way = FlakyRelay(ends.source.address)
        async with way.running() as address:
            staged = await ends.bench.pull(ends.carrier(address), PATIENT).run()

    assert content_of(staged.folder / "tree") == content_of(source)
    assert way.cut_count >= 3
    assert way.connections_count > way.cut_count


async def test_a_member_without_the_right_token_gets_nothing(tmp_path: Path) -> None:
    source = varied_tree(tmp_path / "source")

    async with both_ends(tmp_path, source) as ends:
        passage, token = ends.bench.ticket.passage, bytearray(ends.bench.ticket.token)
        token[-1] ^= 1
        wanted = Pieces(pieces=(Piece(entry=0, chunk=0, offset_bytes=0, size_bytes=1),))
        question = CheckpointRequest(passage=passage, token=bytes(token), wanted=wanted)
        with pytest.raises(TransferRefused) as caught:
            await ends.carrier().ask(question)

    assert str(caught.value).endswith(NO_SUCH_OFFER)


@pytest.fixture
def closed_address():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield read_socket_address(closed.getsockname())


async def test_transfer_aborts_on_source_loss_and_resumes_on_retry(
    tmp_path, mock_clock, monkeypatch, closed_address
):
    source = make_tree(tmp_path / "source", {"big": bytes_of(1, 40 * MIB)})
    impatient = FetchSettings(retry_seconds_min=0.01, retry_seconds_max=0.1, stall_seconds=1.0)
    pending_count = 0

    def instant(operation):
        """Wrap an I/O operation so that the virtual clock stops during it, unless it hangs."""

        async def run(*arguments, **options):
            nonlocal pending_count
            pending_count += 1
            mock_clock.autojump_threshold = 10
            try:
                return await operation(*arguments, **options)
            finally:
                pending_count -= 1
                if not pending_count:
                    mock_clock.autojump_threshold = 0

        return run

    mock_clock.rate = 1  # the nodes join in real time
    async with both_ends(tmp_path, source) as ends:
        mock_clock.rate = 0
        monkeypatch.setattr(ends.destination, "ask", instant(ends.destination.ask))
        monkeypatch.setattr(ends.bench.threads, "run", instant(ends.bench.threads.run))
        serving = ends.bench.serving

        def address() -> Address:
            return closed_address if serving.sent_bytes_total > 24 * MIB else ends.source.address

        started = trio.current_time()
        with trio.fail_after(2), pytest.raises(DownloadFailed) as caught:
            await ends.bench.pull(StreamCarrier(ends.destination.ask, address), impatient).run()
        assert trio.current_time() - started == pytest.approx(1.0)
        before_bytes = serving.sent_bytes_total
        staged = await ends.bench.pull(ends.carrier(), PATIENT).run()

    line = f"no byte was verified for 1 s: {closed_address}: connection refused"
    assert str(caught.value) == line
    assert content_of(staged.folder / "tree") == content_of(source)
    assert serving.sent_bytes_total - before_bytes <= 25 * MIB


async def silent_reader(ends: Ends, question: bytes) -> None:
    """Send a request as the destination, and never read the response."""
    keys = ends.destination_machine.keys
    stream = await trio.open_tcp_stream(*split_address(ends.source.address))
    conversation = PeerConnection(
        stream,
        client_context(node_folder(ends.destination_machine.folder), keys.authority),
        peer_address=ends.source.address,
        is_server=False,
        traffic=StreamTraffic(),
    )
    hello = Hello(
        certificate=keys.chain[0].der,
        issuer_certificate=keys.chain[1].der,
        advertised=ends.destination.address,
        seen=ends.source.address,
    )
    try:
        await conversation.begin(lambda _: hello)
        await conversation.send(Request(kind="checkpoint", body=question))
        await trio.sleep_forever()
    finally:
        await conversation.abort()


async def test_stalled_reader_is_bounded_and_blocks_no_other_transfer(
    tmp_path: Path,
) -> None:
    source = make_tree(tmp_path / "source", {"big": bytes_of(1, 20 * MIB)})

    async with both_ends(tmp_path, source) as ends, trio.open_nursery() as nursery:
        ticket = ends.bench.ticket
        wanted = Pieces(pieces=(Piece(entry=0, chunk=0, offset_bytes=0, size_bytes=4 * MIB),))
        question = CheckpointRequest(passage=ticket.passage, token=ticket.token, wanted=wanted)
        for _ in range(7):  # a member may have eight connections, and its agent needs one
            nursery.start_soon(silent_reader, ends, CHECKPOINT.request.encode(question))
        serving = ends.bench.serving
        await until(lambda: serving.refused_total == 3 and serving.sent_bytes_total == 16 * MIB)
        nursery.cancel_scope.cancel()
    (again := tmp_path / "again").mkdir()
    async with both_ends(again, source) as ends:
        staged = await ends.bench.pull(ends.carrier(), PATIENT).run()

    assert staged.is_whole


async def test_file_changed_during_transfer_is_named_in_the_error(tmp_path: Path) -> None:
    source = make_tree(tmp_path / "source", {"big": bytes_of(1, 40 * MIB)})

    def change(number: int) -> None:
        if number == 6:
            with (source / "big").open("r+b") as file:
                file.write(b"changed")

    async with both_ends(tmp_path, source) as ends:
        with pytest.raises(DownloadFailed) as caught:
            await ends.bench.pull(HookedTransport(ends.carrier(), change), PATIENT).run()

    assert "/big: has changed since the checkpoint was taken; take it again" in str(caught.value)
