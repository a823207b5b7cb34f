"""Property tests of checkpoints: arbitrary manifests, interrupted transfers and corrupt files."""

import os
import random
import struct
import tempfile
from pathlib import Path

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.base.codec import encode_document
from cluster.base.errors import Malformed
from esnode.jobs.migration.checkpoint_receiver import CHECKPOINT
from esnode.jobs.migration.checkpoints.errors import ManifestMismatch
from esnode.jobs.migration.checkpoints.fetch_state import (
    Chunk,
    FetchRequest,
    FetchSettings,
    FetchState,
    Finished,
    Wait,
)
from esnode.jobs.migration.checkpoints.manifest import (
    CHUNK_BYTES,
    FileEntry,
    FolderEntry,
    LinkEntry,
    Manifest,
    chunks_of,
    decode_manifest,
    digest_of,
    encode_manifest,
)
from esnode.jobs.migration.checkpoints.paths import fault_of_link, fault_of_path
from esnode.jobs.migration.checkpoints.requests import (
    PIECES_MAX,
    RANGE_BYTES_MAX,
    CheckpointRequest,
    ManifestRange,
    Piece,
    Pieces,
    TransferId,
)
from esnode.jobs.migration.checkpoints.restore import restore_checkpoint
from tests.support.builders.checkpoint_trees import (
    MIB,
    Bench,
    DirectTransport,
    bytes_of,
    content_of,
    make_tree,
    offered,
)
from tests.support.examples import examples

names = st.text("abcé -.", min_size=1, max_size=6).filter(lambda item: item not in (".", ".."))
paths = st.lists(names, min_size=1, max_size=4).map("/".join)


@st.composite
def manifests(draw: st.DrawFn) -> Manifest:
    """Generate a valid manifest."""
    taken: dict[str, FolderEntry | FileEntry | LinkEntry] = {}
    for path in draw(st.lists(paths, max_size=8)):
        parts = path.split("/")
        above = ["/".join(parts[:count]) for count in range(1, len(parts))]
        if path in taken or any(
            not isinstance(taken.get(item), FolderEntry | None) for item in above
        ):
            continue
        for item in above:
            taken.setdefault(item, FolderEntry(path=item, mode=0o755))
        size_bytes = draw(st.sampled_from([0, 1, 5000, CHUNK_BYTES, CHUNK_BYTES * 1500 + 1]))
        hashes = bytes([draw(st.integers(0, 255))]) * (32 * chunks_of(size_bytes))
        mode = draw(st.integers(0, 0o777))
        kinds = [
            FolderEntry(path=path, mode=mode),
            FileEntry(path=path, mode=mode, size_bytes=size_bytes, hashes=hashes),
            LinkEntry(path=path, target="/".join([".."] * (len(parts) - 1) + ["x"])),
        ]
        taken[path] = draw(st.sampled_from(kinds))
    return Manifest(entries=tuple(sorted(taken.values(), key=lambda item: item.path.encode())))


@given(manifests())
def test_manifest_round_trips(manifest: Manifest) -> None:
    assert decode_manifest(encode_manifest(manifest)) == manifest


@given(st.binary(max_size=300))
def test_arbitrary_bytes_decode_or_raise_malformed(data: bytes) -> None:
    manifest = manifest_of(data)

    assert manifest is None or encode_manifest(manifest) == data


def manifest_of(data: bytes) -> Manifest | None:
    try:
        return decode_manifest(data)
    except Malformed:
        return None


def framed(*documents: tuple[object, ...]) -> bytes:
    encoded = [encode_document(item) for item in documents]  # type: ignore[arg-type]  # hostile
    return b"".join(struct.pack(">I", len(item)) + item for item in encoded)


values = st.one_of(
    st.integers(-1, 2**40), st.binary(max_size=40), st.text(max_size=10), st.none(), st.booleans()
)
entry_documents = st.tuples(
    st.sampled_from(["file", "folder", "link", "more", "other"]), values, values, values, values
).flatmap(lambda item: st.integers(1, 5).map(lambda count: item[:count]))


@given(st.lists(entry_documents, max_size=4), st.integers(0, 4), st.integers(0, 10))
def test_arbitrary_documents_decode_or_raise_malformed(
    documents: list[tuple[object, ...]], count: int, size_bytes: int
) -> None:
    head = (1, "checkpoint", CHUNK_BYTES, count, size_bytes)
    manifest = manifest_of(framed(head, *documents))

    if manifest is not None:
        assert all(fault_of_path(entry.path) is None for entry in manifest.entries)


@given(manifests(), st.data())
def test_changed_manifest_byte_changes_the_digest(manifest: Manifest, data: st.DataObject) -> None:
    encoded = bytearray(encode_manifest(manifest))
    digest = digest_of(bytes(encoded))
    place = data.draw(st.integers(0, len(encoded) - 1))
    encoded[place] ^= data.draw(st.integers(1, 255))

    assert digest_of(bytes(encoded)) != digest


@given(paths, st.lists(st.sampled_from(["..", ".", "", "a", "b"]), min_size=1, max_size=6))
def test_accepted_symlink_never_escapes_the_tree(path: str, parts: list[str]) -> None:
    target = "/".join(parts)

    if fault_of_link(path, target) is None:
        depth = path.count("/")
        for number, part in enumerate(parts):
            depth += -1 if part == ".." else 1
            assert depth >= 0
            assert part != ".." or number == 0 or parts[number - 1] == ".."


pieces = st.builds(
    Piece,
    entry=st.integers(0, 1000),
    chunk=st.integers(0, 1000),
    offset_bytes=st.integers(0, CHUNK_BYTES - 1000),
    size_bytes=st.integers(1, 1000),
)
questions = st.builds(
    CheckpointRequest,
    passage=st.builds(
        TransferId,
        job=st.text("abc-0", min_size=1, max_size=64),
        epoch=st.integers(0, 2**32),
        digest=st.binary(min_size=32, max_size=32),
    ),
    token=st.binary(min_size=32, max_size=32),
    wanted=st.one_of(
        st.builds(
            ManifestRange,
            offset_bytes=st.integers(0, 64 * MIB),
            size_bytes=st.integers(1, RANGE_BYTES_MAX),
        ),
        st.builds(Pieces, pieces=st.lists(pieces, min_size=1, max_size=PIECES_MAX).map(tuple)),
    ),
)


@given(questions)
def test_request_round_trips(question: CheckpointRequest) -> None:
    assert CHECKPOINT.request.decode(CHECKPOINT.request.encode(question)) == question


@given(questions, st.data())
def test_corrupt_request_decodes_or_raises_malformed(
    question: CheckpointRequest, data: st.DataObject
) -> None:
    encoded = bytearray(CHECKPOINT.request.encode(question))
    for _ in range(data.draw(st.integers(1, 3))):
        encoded[data.draw(st.integers(0, len(encoded) - 1))] = data.draw(st.integers(0, 255))

    try:
        found = CHECKPOINT.request.decode(bytes(encoded))
    except Malformed:
        return
    if isinstance(found.wanted, Pieces):
        assert found.wanted.size_bytes <= RANGE_BYTES_MAX
        for piece in found.wanted.pieces:
            assert 0 <= piece.offset_bytes < piece.offset_bytes + piece.size_bytes <= CHUNK_BYTES


sizes = st.lists(
    st.sampled_from([0, 1, 1000, MIB, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES]), max_size=30
)


@given(sizes, st.integers(0, 2**32), st.integers(1, 4))
def test_bytes_are_requested_until_received_and_not_after(
    sizes_bytes: list[int], seed: int, window_count: int
) -> None:
    rng = random.Random(seed)
    entries = tuple(
        FileEntry(path=f"{n:03}", mode=0o600, size_bytes=size, hashes=bytes(32 * chunks_of(size)))
        for n, size in enumerate(sizes_bytes)
    )
    manifest = Manifest(entries=entries)
    now = 0.0
    limits = FetchSettings(window_count=window_count, stall_seconds=1e9, spoils_max=100)
    fetching = FetchState(manifest, [], settings=limits, rng=random.Random(1), now=now)
    flying: list[FetchRequest] = []
    come: dict[Chunk, set[tuple[int, int]]] = {}

    while not isinstance(step := fetching.next(now), Finished):
        if isinstance(step, FetchRequest):
            flying.append(step)
            assert len(flying) <= window_count
            assert 0 < step.size_bytes <= RANGE_BYTES_MAX
            assert len(step.pieces) <= PIECES_MAX
            continue
        assert isinstance(step, Wait)
        if not flying:
            now = step.until_seconds
            continue
        answer = flying.pop(rng.randrange(len(flying)))
        if rng.random() < 0.2:
            fetching.failed(answer.number, "gone", now)
            continue
        fetching.arrived(rng.choice([0.1, 0.5, 3.0]))
        for piece in answer.pieces:
            begin = piece.offset_bytes
            ranges = come.setdefault((piece.entry, piece.chunk), set())
            assert all(begin + piece.size_bytes <= item or begin >= other for item, other in ranges)
            ranges.add((begin, begin + piece.size_bytes))
        complete = fetching.stored(answer.number)
        wrong = [item for item in complete if rng.random() < 0.1]
        for item in wrong:
            del come[item]
        fetching.checked(complete, wrong, now)

    for number, file in manifest.files():
        for chunk in range(file.chunk_count):
            ranges = come[number, chunk]
            assert sum(end - begin for begin, end in ranges) == file.chunk_bytes(chunk)
    assert fetching.progress(now).verified_bytes == manifest.content_bytes


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("checkpoint") / "source"
    files = {f"small/{number}": bytes_of(number, 500 * number) for number in range(20)}
    return make_tree(folder, files | {"big": bytes_of(99, 18 * MIB)})


async def pulled_until(bench: Bench, carried_bytes: int) -> None:
    way = DirectTransport(bench.serving, stop_after_bytes=carried_bytes)
    with way.stop:
        await bench.pull(way).run()


@pytest.mark.slow
@settings(max_examples=examples(25), deadline=None)
@given(
    cut_bytes=st.integers(0, 19 * MIB),
    damages=st.lists(st.tuples(st.integers(0, 20), st.integers(0, 18 * MIB)), max_size=3),
)
def test_interrupted_and_corrupted_transfer_yields_the_same_tree(
    source: Path, cut_bytes: int, damages: list[tuple[int, int]]
) -> None:
    async def play() -> None:
        with tempfile.TemporaryDirectory() as folder:
            bench = await offered(source, Path(folder))
            await pulled_until(bench, cut_bytes)
            if not bench.staging.held()[0].is_whole:
                for number, place in damages:
                    flip_in(Path(folder), number, place)
            staged = await bench.pull().run()
            assert content_of(staged.folder / "tree") == content_of(source)

    trio.run(play)


def flip_in(folder: Path, number: int, place: int) -> None:
    """Flip a bit in one of the tree's files, if it has a file that is not empty."""
    found = sorted(path for path in folder.rglob("tree/**/*") if path.is_file())
    files = [path for path in found if path.stat().st_size]
    if not files:
        return
    path = files[number % len(files)]
    place %= path.stat().st_size
    descriptor = os.open(path, os.O_RDWR)
    try:
        (value,) = os.pread(descriptor, 1, place)
        os.pwrite(descriptor, bytes([value ^ 1]), place)
    finally:
        os.close(descriptor)


@settings(max_examples=examples(12), deadline=None)
@given(number=st.integers(0, 20), place=st.integers(0, 18 * MIB), may_link=st.booleans())
def test_corrupt_checkpoint_is_never_restored(
    source: Path, number: int, place: int, may_link: bool
) -> None:
    async def play() -> None:
        with tempfile.TemporaryDirectory() as folder:
            bench = await offered(source, Path(folder))
            staged = await bench.pull().run()
            flip_in(staged.folder, number, place)
            with pytest.raises(ManifestMismatch):
                await restore_checkpoint(
                    staged, Path(folder) / "work", None, bench.threads, may_link=may_link
                )
            assert not (Path(folder) / "work").exists()

    trio.run(play)
