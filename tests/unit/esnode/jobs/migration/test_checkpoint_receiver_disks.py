"""Checkpoint transfer and restore on disks that hang."""

from collections.abc import Container
from pathlib import Path

import pytest

from esnode.jobs.migration import checkpoint_receiver as receiver_module
from esnode.jobs.migration.checkpoints.blocking import DiskTimeout
from tests.support.builders.saved_checkpoints import saved
from tests.support.harness.cluster.hosts import until
from tests.support.harness.jobs.checkpoint_nodes import Node, Wire


async def test_disk_unresponsive_at_startup_is_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    silent = [DiskTimeout("jobs: the disk has not answered")]
    node = Node(tmp_path)

    def held(staging: object) -> tuple[()]:
        if silent:
            raise silent.pop()
        return ()

    monkeypatch.setattr(type(node.receiver.staging), "held", held)
    monkeypatch.setattr(receiver_module, "COLLECT_SECONDS", 0.01)

    async with node.running():
        assert not silent


async def test_timed_out_cleanup_thread_does_not_remove_newer_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A cleanup that timed out on a hung disk does not remove newer checkpoints.

    Its thread can continue later, when its list of files to keep is outdated.
    """
    monkeypatch.setattr(receiver_module, "COLLECT_SECONDS", 0.01)
    source = Node(tmp_path / "giver")
    job = source.start(source.take_in({}))
    saved(source, job, {"counter": "41"})
    checkpoint = await source.offer(job)
    assert checkpoint is not None
    destination = Node(tmp_path / "taker", wire=Wire(source.serving))
    destination.kept[job.id] = job
    needed: list[Container[bytes]] = []

    def collect(referenced: Container[bytes]) -> tuple[str, ...]:
        needed.append(referenced)
        return ()

    monkeypatch.setattr(destination.receiver.staging, "collect", collect)
    async with destination.running():
        await until(lambda: len(needed) > 1)
        assert await destination.fetch(job, checkpoint) == ""
        count = len(needed)
        await until(lambda: len(needed) > count + 1)

    assert checkpoint.digest in needed[0]
