"""Checkpoint transfer and restore between two nodes, including unsafe directories."""

import os
import shutil
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

from cluster.migration.effects import Checkpoint
from esnode.jobs.migration import checkpoint_receiver as receiver_module
from esnode.jobs.migration.checkpoints.manifest import MANIFEST_BYTES_MAX
from esnode.jobs.migration.outbound import NoCheckpoint
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.records import Ended, JobExpired, Result
from esnode.jobs.process.adapters import AdapterFailed
from tests.support.builders.checkpoint_trees import content_of
from tests.support.builders.saved_checkpoints import saved
from tests.support.harness.agent.agents import needs_root
from tests.support.harness.cluster.hosts import until
from tests.support.harness.jobs.checkpoint_nodes import (
    CURRENT_USER,
    NOBODY,
    Node,
    Wire,
    fetch_of,
    job_id,
    read,
)

JOB = job_id()
BELOW = {"checkpoint": {"class": "app", "path": "a/b"}}


async def moved(
    tmp_path: Path, spec: dict[str, Any], files: dict[str, str], owner: Owner = CURRENT_USER
) -> tuple[Node, Job]:
    """Move a job's checkpoint to another node.

    Return that node and the job, whose checkpoint is fetched but not restored.
    """
    source = Node(tmp_path / "source")
    job = source.start(source.take_in(spec, owner=owner))
    saved(source, job, files, owner)
    checkpoint = await source.offer(job)
    assert checkpoint is not None
    destination = Node(tmp_path / "destination", wire=Wire(source.serving))
    destination.kept[job.id] = job
    async with destination.running():
        assert await destination.fetch(job, checkpoint) == ""
    return destination, destination.take_in(
        spec, owner=owner, digest=checkpoint.digest.hex(), epoch=2
    )


async def test_checkpoint_is_restored_once_and_later_changes_are_kept(tmp_path: Path) -> None:
    destination, job = await moved(tmp_path, {}, {"counter": "41", "logs/one": "a line"})

    await destination.receiver.lay_out(job)
    work = destination.folder(job) / "work"
    assert content_of(work) == {"counter": b"41", "logs": None, "logs/one": b"a line"}
    (work / "counter").write_text("42")
    await destination.receiver.lay_out(job)

    assert (work / "counter").read_text() == "42"
    assert sorted(path.name for path in destination.folder(job).iterdir()) == ["laid", "work"]


def age_staged_files(node: Node) -> Path:
    """Return the staged file `counter`, older than its verification by more than a clock tick."""
    (staged,) = node.state.glob("checkpoints/*/tree/**/counter")
    earlier = staged.stat().st_mtime - 1
    os.utime(staged, (earlier, earlier))
    return staged


async def test_only_job_with_a_checkpoint_gets_the_staged_files_themselves(tmp_path: Path) -> None:
    destination, job = await moved(tmp_path, {}, {"counter": "41"})
    inode = age_staged_files(destination).stat().st_ino

    await destination.receiver.lay_out(job)

    status = (destination.folder(job) / "work/counter").stat()
    assert (status.st_ino, status.st_nlink) == (inode, 1)
    assert list(destination.state.glob("checkpoints/*")) == []
    assert not destination.receiver.progress_of(
        job_id(2), bytes.fromhex(job.data_digest)
    ).is_complete


@pytest.mark.parametrize("is_in_journal", [True, False])
async def test_jobs_with_equal_checkpoints_get_their_own_files(
    tmp_path: Path, is_in_journal: bool
) -> None:
    destination, first = await moved(tmp_path, {}, {"counter": "41"})
    age_staged_files(destination)

    def commit_second() -> Job:
        return destination.take_in({}, digest=first.data_digest, epoch=2, number=2)

    if is_in_journal:
        second = commit_second()
    else:
        assert destination.receiver.progress_of(job_id(2), bytes.fromhex(first.data_digest))
    await destination.receiver.lay_out(first)
    (destination.folder(first) / "work/counter").write_text("42")
    if not is_in_journal:
        second = commit_second()
    await destination.receiver.lay_out(second)

    assert (destination.folder(second) / "work/counter").read_text() == "41"


async def test_file_that_changed_after_its_verification_is_not_restored(tmp_path: Path) -> None:
    destination, job = await moved(tmp_path, {}, {"counter": "41"})
    age_staged_files(destination).write_text("14")

    with pytest.raises(AdapterFailed, match="counter: chunk 0 is damaged"):
        await destination.receiver.lay_out(job)

    assert not (destination.folder(job) / "work").exists()


async def test_peer_cannot_choose_the_restore_directory(tmp_path: Path) -> None:
    machine = tmp_path / "machine"
    (machine / "etc").mkdir(parents=True)
    (machine / "etc/passwd").write_text("root")
    destination, job = await moved(tmp_path, {}, {"passwd": "intruder"})
    spec = read({"workdir": str(machine), "checkpoint": {"class": "app", "path": "etc"}})

    with pytest.raises(AdapterFailed, match="remove workdir"):
        await destination.receiver.lay_out(replace(job, spec=spec))

    assert content_of(machine) == {"etc": None, "etc/passwd": b"root"}


async def test_checkpoint_in_a_node_local_workdir_is_not_transferred(
    tmp_path: Path,
) -> None:
    line = (
        "the checkpoint is in a node-local workdir: set checkpoint.shared if the workdir "
        "is on shared storage, or remove workdir"
    )
    apart = {"workdir": str(tmp_path)}
    source = Node(tmp_path / "source")
    job = source.start(source.take_in({}))
    saved(source, job, {"counter": "41"})
    checkpoint = await source.offer(job)
    assert checkpoint is not None
    destination = Node(tmp_path / "destination", wire=Wire(source.serving))
    destination.kept[job.id] = replace(job, spec=read(apart))

    async with destination.running():
        assert await destination.fetch(job, checkpoint) == line
    with pytest.raises(NoCheckpoint, match=line):
        await source.offer(source.start(source.take_in(apart, number=2)))


async def test_symlink_in_a_returning_jobs_workdir_is_not_followed(
    tmp_path: Path,
) -> None:
    destination, job = await moved(tmp_path, BELOW, {"a/b/counter": "41"})
    (tmp_path / "precious/b").mkdir(parents=True)
    (tmp_path / "precious/b/file").write_text("precious")
    work = saved(destination, job, {"notes": "of its first time here"})
    (work / "a").symlink_to(tmp_path / "precious")

    await destination.receiver.lay_out(job)

    assert content_of(tmp_path / "precious") == {"b": None, "b/file": b"precious"}
    assert content_of(work) == {"a": None, "a/b": None, "a/b/counter": b"41"}
    old = content_of(destination.folder(job) / "work.old")
    assert old == {"a": f"-> {tmp_path}/precious", "notes": b"of its first time here"}


@needs_root
async def test_checkpoint_parent_directories_belong_to_the_job_owner(tmp_path: Path) -> None:
    destination, job = await moved(tmp_path, BELOW, {"a/b/counter": "41"}, NOBODY)

    await destination.receiver.lay_out(job)

    work = destination.folder(job) / "work"
    for path in (work, work / "a", work / "a/b", work / "a/b/counter"):
        assert (path.stat().st_uid, path.stat().st_gid) == (NOBODY.uid, NOBODY.gid)


class Killed(BaseException):
    """Simulates a kill of the agent, just before a change to its disk."""


class KillAfterChanges:
    """Allows `left_count` changes to the disk, and raises `Killed` at any further one."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.left_count = 10_000
        for name in ("rename", "replace", "unlink", "mkdir", "rmdir", "chown"):
            patch.setattr(os, name, self._before(getattr(os, name)))

    def _before(self, change: Any) -> Any:
        def changed(*args: Any, **kwargs: Any) -> Any:
            self.left_count -= 1
            if self.left_count < 0:
                raise Killed
            return change(*args, **kwargs)

        return changed


async def test_restore_resumes_after_a_crash_at_any_step_without_data_loss(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    destination, job = await moved(tmp_path, BELOW, {"a/b/counter": "41"})
    folder = destination.folder(job)
    staging = destination.state / "checkpoints"
    age_staged_files(destination)
    shutil.copytree(staging, tmp_path / "staged")
    death = KillAfterChanges(monkeypatch)
    steps_count = 0
    is_over = False

    while not is_over:
        death.left_count = 10_000
        for name in ("laid", "laying"):
            (folder / name).unlink(missing_ok=True)
        for name in ("work", "work.old", "work.new", ".work.new.new", ".gone"):
            if (folder / name).exists():
                (folder / name).rename(tmp_path / f"{steps_count}{name}")
        shutil.rmtree(staging)
        shutil.copytree(tmp_path / "staged", staging)
        saved(destination, job, {"notes": "of its last time here"})
        (folder / "work.old").mkdir()
        death.left_count = steps_count
        try:
            await destination.receiver.lay_out(job)
            is_over = True
        except Killed:
            death.left_count = 10_000
            await destination.receiver.lay_out(job)
        steps_count += 1

        assert content_of(folder / "work") == {"a": None, "a/b": None, "a/b/counter": b"41"}
        assert content_of(folder / "work.old") == {"notes": b"of its last time here"}
        assert not (folder / "work.new").exists()
        assert not (staging / job.data_digest).exists()
    assert steps_count > 10


async def test_staged_checkpoint_that_another_job_wanted_is_kept_ten_minutes_after_restore(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(receiver_module, "COLLECT_SECONDS", 0.01)
    destination, job = await moved(tmp_path, {}, {"counter": "41"})
    staged = destination.state / "checkpoints" / job.data_digest
    job = destination.start(job)  # the start is persisted, and the copy takes an hour

    async with destination.running():
        destination.ahead_seconds += 3600.0
        await trio.sleep(0.1)
        assert staged.exists()
        destination.ahead_seconds = 0.0  # file times come from the real clock
        destination.receiver.progress_of(job_id(2), bytes.fromhex(job.data_digest))
        await destination.receiver.lay_out(job)
        destination.ahead_seconds += 590.0
        await trio.sleep(0.1)
        assert staged.exists()
        destination.ahead_seconds += 20.0
        await until(lambda: not staged.exists())

    assert (destination.folder(job) / "work/counter").read_text() == "41"


async def test_progress_is_reported_without_disk_access(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    destination, job = await moved(tmp_path, {}, {"counter": "41"})
    again = Node(destination.state)
    digest = bytes.fromhex(job.data_digest)

    async with again.running():

        def hang() -> None:
            raise AssertionError("the disk was asked")

        monkeypatch.setattr(again.receiver.staging, "held", hang)
        assert again.receiver.progress_of(JOB, digest).is_complete
        assert not again.receiver.progress_of(JOB, bytes(32)).is_complete


async def test_abandoned_checkpoint_releases_its_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(receiver_module, "COLLECT_SECONDS", 0.01)
    source = Node(tmp_path / "source")
    job = source.start(source.take_in({}))
    work = saved(source, job, {"counter": "41"})
    checkpoint = await source.offer(job)
    assert checkpoint is not None
    (work / "counter").write_text("changed meanwhile")
    destination = Node(tmp_path / "destination", wire=Wire(source.serving))
    destination.kept[job.id] = job
    part = destination.state / "checkpoints" / f"{checkpoint.digest.hex()}.part"

    async with destination.running():
        assert "has changed" in await destination.fetch(job, checkpoint)
        destination.receiver.fetch(fetch_of(job, checkpoint))  # nothing reads this fetch's error
        # Retention starts when the transfer fails. `progress_of` would consume the error.
        await until(lambda: destination.receiver._transfers[checkpoint.digest].error)
        await trio.sleep(0.3)
        assert part.exists()
        destination.ahead_seconds += 610.0
        await until(lambda: not part.exists())


@needs_root
async def test_checkpoint_with_another_users_files_is_rejected(tmp_path: Path) -> None:
    source = Node(tmp_path / "source")
    job = source.start(source.take_in({}, owner=NOBODY))
    work = saved(source, job, {"key": "root's"})

    with pytest.raises(NoCheckpoint) as caught:
        await source.offer(job)
    os.chown(work, NOBODY.uid, NOBODY.gid)
    with pytest.raises(NoCheckpoint, match="work/key: belongs to user 0"):
        await source.offer(job)

    assert str(caught.value) == (
        f"cannot transfer the checkpoint: {work}: belongs to user 0, but the job runs as user "
        "65534; change its owner, or save to a directory that the job's user owns"
    )


async def test_transfer_of_a_shared_checkpoint_is_refused(tmp_path: Path) -> None:
    node = Node(tmp_path / "destination")
    job = node.take_in({"workdir": str(tmp_path), "checkpoint": {"class": "app", "shared": True}})
    node.kept[job.id] = job
    offered = Checkpoint(
        digest=bytes(32), manifest_bytes=100, data_bytes=2, entries_count=1, token=bytes(32)
    )

    async with node.running():
        assert "does not match the job's checkpoint.shared" in await node.fetch(job, offered)


async def test_an_expired_job_leaves_only_its_results_until_its_user_deletes_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(receiver_module, "COLLECT_SECONDS", 0.01)
    node = Node(tmp_path)
    known = node.take_in({})
    forgotten = node.take_in({}, number=2)
    for job in (known, forgotten):
        saved(node, job, {"counter": "41"})
    (node.folder(forgotten) / "output.log").touch()
    node.ahead_seconds += 8 * 86_400.0

    async with node.running():
        await trio.sleep(0.1)
        assert node.folder(forgotten).exists()
        ended = {"job": forgotten.id, "epoch": 1, "at_unix_seconds": node.unix()}
        node.journal.table.apply(Ended(**ended, result=Result.STOPPED, reason="asked"))
        node.journal.table.apply(JobExpired(**ended))
        await until(lambda: os.listdir(node.folder(forgotten)) == ["work"])
        assert (node.folder(forgotten) / "work/counter").read_text() == "41"
        (node.folder(forgotten) / "work/counter").unlink()
        await until(lambda: not node.folder(forgotten).exists())

    assert (node.folder(known) / "work/counter").read_text() == "41"
    assert node.journal.folder.is_dir()


async def test_total_size_of_cached_manifests_is_bounded(tmp_path: Path) -> None:
    source = Node(tmp_path / "source")
    destination = Node(tmp_path / "destination", wire=Wire(source.serving))
    job = source.start(source.take_in({}))
    largest = Checkpoint(
        digest=bytes(32),
        manifest_bytes=MANIFEST_BYTES_MAX,
        data_bytes=1,
        entries_count=1,
        token=bytes(32),
    )
    destination.kept[job.id] = job
    async with destination.running():
        for number in range(3):
            destination.receiver.fetch(fetch_of(job, replace(largest, digest=bytes([number]) * 32)))

        assert "try again" in destination.receiver.progress_of(JOB, bytes([2]) * 32).error
        assert not destination.receiver.progress_of(JOB, bytes([1]) * 32).error
