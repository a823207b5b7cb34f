"""Checkpoint downloads over an in-memory transport."""

import os
import stat
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from esnode.jobs.migration.checkpoints.client import DownloadFailed
from esnode.jobs.migration.checkpoints.errors import CheckpointRefused
from esnode.jobs.migration.checkpoints.fetch_state import FetchSettings
from esnode.jobs.migration.checkpoints.manifest import CHUNK_BYTES
from esnode.jobs.migration.checkpoints.server import NO_SUCH_OFFER
from esnode.jobs.migration.checkpoints.staging import StagingLimits
from esnode.jobs.migration.checkpoints.transport import TransferFailed
from tests.support.builders.checkpoint_trees import (
    MIB,
    STRANGER,
    DirectTransport,
    RequestingPeer,
    bytes_of,
    content_of,
    failing,
    make_tree,
    offered,
    varied_tree,
)


async def test_tree_is_transferred_completely_with_private_permissions(tmp_path: Path) -> None:
    source = varied_tree(tmp_path / "source")
    bench = await offered(source, tmp_path / "state")
    download = bench.pull()

    staged = await download.run()

    assert staged.is_whole
    assert staged.folder == tmp_path / "state/checkpoints" / bench.taken.digest.hex()
    assert content_of(staged.folder / "tree") == content_of(source)
    for path in [staged.folder, *staged.folder.rglob("*")]:
        if not path.is_symlink():
            assert stat.S_IMODE(path.stat().st_mode) == (0o700 if path.is_dir() else 0o600)
    progress = download.progress()
    assert progress is not None
    assert progress.verified_bytes == progress.total_bytes == bench.taken.manifest.content_bytes
    assert progress.left_seconds == 0.0


async def test_small_files_are_batched_in_few_requests(tmp_path: Path) -> None:
    files = {f"d/{number}": bytes_of(number, 100) for number in range(300)}
    bench = await offered(make_tree(tmp_path / "source", files), tmp_path / "state")
    way = DirectTransport(bench.serving)

    await bench.pull(way).run()

    assert way.count <= 5


async def test_staged_data_is_not_requested_again(tmp_path: Path) -> None:
    bench = await offered(varied_tree(tmp_path / "source"), tmp_path / "state")
    await bench.pull().run()
    way = DirectTransport(bench.serving)

    staged = await bench.pull(way).run()

    assert staged.is_whole
    assert way.count == 0


async def test_transfer_completes_despite_intermittent_failures(tmp_path: Path) -> None:
    source = varied_tree(tmp_path / "source")
    bench = await offered(source, tmp_path / "state")

    staged = await bench.pull(DirectTransport(bench.serving, before=failing(every=3))).run()

    assert content_of(staged.folder / "tree") == content_of(source)


async def test_retry_resumes_from_the_first_invalid_chunk(tmp_path: Path) -> None:
    source = make_tree(tmp_path / "source", {"big": bytes_of(1, 40 * MIB)})
    bench = await offered(source, tmp_path / "state")

    first = DirectTransport(bench.serving, stop_after_bytes=25 * MIB)
    with first.stop:
        await bench.pull(first).run()
    (part,) = (tmp_path / "state/checkpoints").iterdir()
    assert part.suffix == ".part"
    assert (part / "tree/big").stat().st_size > CHUNK_BYTES
    way = DirectTransport(bench.serving)
    staged = await bench.pull(way).run()

    assert content_of(staged.folder / "tree") == content_of(source)
    assert way.carried_bytes < 25 * MIB


async def test_chunk_corrupted_between_attempts_is_fetched_again(
    tmp_path: Path,
) -> None:
    source = make_tree(tmp_path / "source", {"big": bytes_of(1, 40 * MIB)})
    bench = await offered(source, tmp_path / "state")

    first = DirectTransport(bench.serving, stop_after_bytes=18 * MIB)
    with first.stop:
        await bench.pull(first).run()
    (part,) = (tmp_path / "state/checkpoints").iterdir()
    assert part.suffix == ".part"
    descriptor = os.open(part / "tree/big", os.O_WRONLY)
    os.pwrite(descriptor, b"damaged", 12345)
    os.close(descriptor)
    staged = await bench.pull().run()

    assert content_of(staged.folder / "tree") == content_of(source)


async def test_response_corrupted_in_transit_is_refetched(tmp_path: Path) -> None:
    source = make_tree(tmp_path / "source", {"one": bytes_of(1, 5000)})
    bench = await offered(source, tmp_path / "state")

    def flip(number: int, parts: tuple[bytes, ...]) -> tuple[bytes, ...]:
        return (bytes(5000),) if number == 2 else parts

    way = DirectTransport(bench.serving, change=flip)
    staged = await bench.pull(way).run()

    assert content_of(staged.folder / "tree") == content_of(source)
    assert way.count == 3


async def test_persistent_checksum_failure_aborts_the_transfer(tmp_path: Path) -> None:
    bench = await offered(make_tree(tmp_path / "source", {"one": bytes(5000)}), tmp_path / "state")

    def flip(number: int, parts: tuple[bytes, ...]) -> tuple[bytes, ...]:
        return (b"x" * 5000,) if number > 1 else parts

    with pytest.raises(DownloadFailed) as caught:
        await bench.pull(DirectTransport(bench.serving, change=flip)).run()

    assert str(caught.value) == (
        "one: chunk 0 failed its checksum 3 times; the file has changed, or its disk is faulty"
    )


@pytest.mark.parametrize("length", [0, 4999, 5001])
async def test_response_of_wrong_length_is_rejected(length: int, tmp_path: Path) -> None:
    bench = await offered(make_tree(tmp_path / "source", {"one": bytes(5000)}), tmp_path / "state")

    def cut(number: int, parts: tuple[bytes, ...]) -> tuple[bytes, ...]:
        return (bytes(length),) if number > 1 else parts

    settings = FetchSettings(retry_seconds_min=0.01, retry_seconds_max=0.02, stall_seconds=0.3)
    with pytest.raises(DownloadFailed) as caught:
        await bench.pull(DirectTransport(bench.serving, change=cut), settings).run()

    assert f"received {length} bytes, expected 5000" in str(caught.value)


async def test_only_the_destination_can_download(tmp_path: Path) -> None:
    bench = await offered(varied_tree(tmp_path / "source"), tmp_path / "state")
    way = DirectTransport(bench.serving, asker=RequestingPeer(STRANGER))

    with pytest.raises(DownloadFailed) as caught:
        await bench.pull(way).run()

    assert str(caught.value) == f"cannot fetch the manifest: there: {NO_SUCH_OFFER}"
    assert bench.serving.sent_bytes_total == 0


async def test_withdrawn_checkpoint_is_not_served(tmp_path: Path) -> None:
    bench = await offered(varied_tree(tmp_path / "source"), tmp_path / "state")
    bench.serving.withdraw(bench.ticket.passage)

    with pytest.raises(DownloadFailed):
        await bench.pull().run()

    assert bench.serving.refused_total == 5


async def test_changed_file_fails_the_transfer_and_is_named(
    tmp_path: Path,
) -> None:
    source = make_tree(tmp_path / "source", {"big": bytes_of(1, 20 * MIB)})
    bench = await offered(source, tmp_path / "state")

    async def change(number: int) -> None:
        if number == 6:
            with (source / "big").open("r+b") as file:
                file.write(b"changed")

    with pytest.raises(DownloadFailed) as caught:
        await bench.pull(DirectTransport(bench.serving, before=change)).run()

    assert str(caught.value) == (
        f"there: {source}/big: has changed since the checkpoint was taken; take it again"
    )


async def test_undetected_file_change_fails_the_checksum(tmp_path: Path) -> None:
    source = make_tree(tmp_path / "source", {"one": bytes(5000)})
    bench = await offered(source, tmp_path / "state")
    before = (source / "one").stat()
    with (source / "one").open("r+b") as file:
        file.write(b"x")
    os.utime(source / "one", ns=(before.st_atime_ns, before.st_mtime_ns))

    with pytest.raises(DownloadFailed, match="failed its checksum"):
        await bench.pull().run()


async def test_unresponsive_source_times_out(tmp_path: Path) -> None:
    bench = await offered(varied_tree(tmp_path / "source"), tmp_path / "state")

    async def fail(number: int) -> None:
        if number > 3:
            raise TransferFailed("there: no answer within 10 s")

    settings = FetchSettings(retry_seconds_min=0.01, retry_seconds_max=0.05, stall_seconds=0.3)
    with pytest.raises(DownloadFailed) as caught:
        await bench.pull(DirectTransport(bench.serving, before=fail), settings).run()

    assert str(caught.value) == "no byte was verified for 0.3 s: there: no answer within 10 s"


async def test_insufficient_space_fails_before_any_request(tmp_path: Path) -> None:
    limits = StagingLimits(budget_bytes=MIB, free_bytes_min=0)
    bench = await offered(varied_tree(tmp_path / "source"), tmp_path / "state", limits=limits)
    way = DirectTransport(bench.serving)

    with pytest.raises(CheckpointRefused, match="quota has 1048576 of 1048576 left"):
        await bench.pull(way).run()

    assert way.count == 0
    assert not (tmp_path / "state/checkpoints").exists()


async def test_transfer_obeys_the_rate_limit(tmp_path: Path) -> None:
    source = make_tree(tmp_path / "source", {"one": bytes_of(1, 4 * MIB)})
    bench = await offered(source, tmp_path / "state")
    began = trio.current_time()

    settings = FetchSettings(rate_bytes_per_second_max=4 * MIB)
    await bench.pull(settings=settings).run()

    assert 0.8 < trio.current_time() - began < 3.0


@pytest.mark.parametrize("change", [{"manifest_bytes": 2**40}, {"entries_count": -(2**40)}])
async def test_oversized_manifest_is_not_requested(change: dict[str, int], tmp_path: Path) -> None:
    bench = await offered(varied_tree(tmp_path / "source"), tmp_path / "state")
    bench.ticket = replace(bench.ticket, claim=replace(bench.ticket.claim, **change))
    way = DirectTransport(bench.serving)

    with pytest.raises(CheckpointRefused, match="the limit is"):
        await bench.pull(way).manifest()
    with pytest.raises(CheckpointRefused, match="the limit is"):
        await bench.pull(way).run()

    assert way.count == 0
