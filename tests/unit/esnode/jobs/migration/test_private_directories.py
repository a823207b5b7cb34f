"""A job's private directory migrates as a whole, and exactly one node keeps it."""

import os

import pytest

from cluster.migration.effects import MigrationStep
from esnode.jobs.migration import checkpoint_receiver
from esnode.jobs.migration.preflight import PreflightServer
from esnode.jobs.model.records import (
    Ended,
    HandedOver,
    JobExpired,
    Reclaimed,
    Released,
    Result,
    Stopped,
)
from tests.support.builders.checkpoint_trees import content_of
from tests.support.builders.saved_checkpoints import saved
from tests.support.harness.cluster.hosts import until
from tests.support.harness.jobs.checkpoint_nodes import Node, Wire, migration_of

FILES = {"ckpt/weights": "41", "results.csv": "1,2"}
WITH_CHECKPOINT = {"checkpoint": {"class": "app", "path": "ckpt"}}


class AcceptsAll:
    async def preflight(self, source, work):
        return ""


@pytest.fixture
def source(tmp_path):
    return Node(tmp_path / "source", wire=Wire(preflight=PreflightServer(AcceptsAll())))


@pytest.fixture
def destination(tmp_path, source):
    return Node(tmp_path / "destination", wire=Wire(source.serving))


async def migrate(source, destination, job, spec):
    """Return the destination's job, whose files are fetched but not restored."""
    checkpoint = await source.offer(job)
    destination.kept[job.id] = job
    async with destination.running():
        assert await destination.fetch(job, checkpoint) == ""
    common = {"job": job.id, "at_unix_seconds": source.unix()}
    source.journal.table.apply(Stopped(**common, epoch=1, reason="moved"))
    source.journal.table.apply(HandedOver(**common, epoch=2, to_node="ab"))
    source.journal.table.apply(Released(**common, epoch=2))
    await source.sender.finish(migration_of(job, MigrationStep.RELEASED))
    return destination.take_in(spec, digest=checkpoint.digest.hex(), epoch=2)


@pytest.mark.parametrize("kind", ["private checkpoint", "shared checkpoint", "no checkpoint"])
async def test_all_files_and_links_move_and_leave_the_source(tmp_path, source, destination, kind):
    spec = {
        "private checkpoint": WITH_CHECKPOINT,
        "shared checkpoint": {
            "checkpoint": {"class": "app", "path": str(tmp_path), "shared": True}
        },
        "no checkpoint": {"checkpoint": {"class": "none"}, "idempotent": True},
    }[kind]
    job = source.start(source.take_in(spec))
    work = saved(source, job, FILES)
    (tmp_path / "cached").write_text("a wheel")
    os.link(tmp_path / "cached", work / "installed")
    (work / "python").symlink_to("/usr/bin/python3")
    expected = content_of(work)
    os.mkfifo(work / "pipe")

    arrived = await migrate(source, destination, job, spec)
    await destination.receiver.lay_out(arrived)

    assert content_of(destination.folder(job) / "work") == expected
    assert os.listdir(work) == []
    assert (tmp_path / "cached").read_text() == "a wheel"


async def test_the_sent_copy_serves_a_reclaim(source, destination):
    job = source.start(source.take_in(WITH_CHECKPOINT))
    work = saved(source, job, FILES)
    await migrate(source, destination, job, WITH_CHECKPOINT)

    reclaim = Reclaimed(job=job.id, epoch=1002, at_unix_seconds=source.unix())
    await source.receiver.lay_out(source.journal.table.apply(reclaim))

    assert (work / "results.csv").read_text() == "1,2"


async def test_the_sent_copy_expires_with_the_job(source, destination):
    job = source.start(source.take_in(WITH_CHECKPOINT))
    saved(source, job, FILES)
    await migrate(source, destination, job, WITH_CHECKPOINT)

    source.journal.table.apply(JobExpired(job=job.id, epoch=2, at_unix_seconds=source.unix()))
    source.ahead_seconds += 8 * 86_400.0

    async with source.running():
        await until(lambda: not source.folder(job).exists())


@pytest.mark.parametrize("outcome", [MigrationStep.ABORTED, MigrationStep.REOWNED])
async def test_the_source_keeps_its_copy_if_the_migration_fails(source, outcome):
    job = source.start(source.take_in(WITH_CHECKPOINT))
    work = saved(source, job, FILES)
    await source.offer(job)

    await source.sender.finish(migration_of(job, outcome))

    assert (work / "results.csv").read_text() == "1,2"


async def test_a_job_that_is_cancelled_on_its_arrival_keeps_its_files(
    source, destination, monkeypatch
):
    monkeypatch.setattr(checkpoint_receiver, "COLLECT_SECONDS", 0.01)
    job = source.start(source.take_in(WITH_CHECKPOINT))
    saved(source, job, FILES)
    await migrate(source, destination, job, WITH_CHECKPOINT)
    ended = {"job": job.id, "epoch": 2, "at_unix_seconds": destination.unix(), "is_final": True}

    destination.journal.table.apply(Ended(**ended, result=Result.STOPPED, reason="cancelled"))

    async with destination.running():
        await until((destination.folder(job) / "work/results.csv").exists)
