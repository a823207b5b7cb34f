"""The warning about low resources names the right jobs, and measuring them is bounded."""

import os
from types import SimpleNamespace

import pytest
import trio

from cluster.base import system
from esnode.agent.resources import monitor
from esnode.agent.resources.directory_usage import measure_all
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.spec_parser import submitted_spec
from esnode.jobs.model.state import JobTable
from esnode.model.job_states import Phase

GIB = 2**30
pytestmark = pytest.mark.skipif(not system.IS_LINUX, reason="jobs need Linux")


class Node:
    """A node with two running jobs. Each has one directory as both its cgroup and its state."""

    def __init__(self, folder, monkeypatch):
        self.folder = folder
        self.free_blocks = 500
        jobs = [
            Job(
                id=name[0],
                epoch=1,
                phase=Phase.RUNNING,
                spec=submitted_spec({"name": name, "command": ["true"]}),
                owner=Owner(uid=1000, gid=1000, user=user),
            )
            for name, user in (("small", "ann"), ("large", "bob"))
        ]
        table = JobTable()
        for job in jobs:
            (folder / job.id).mkdir()
            table.put(job)
        work = SimpleNamespace(
            job_table=table,
            pids_of=lambda job: (),
            folder_of=lambda job: folder / job,
            adapter=SimpleNamespace(groups_of=lambda job: (folder / job.id,)),
        )
        self.monitor = monitor.ResourceMonitor(work, folder)
        monkeypatch.setattr(system, "statvfs", self._statvfs)

    def _statvfs(self, path):
        """Like btrfs, this file system reports no inodes."""
        free = self.free_blocks
        return os.statvfs_result((4096, 4096, 1000, free, free, 0, 0, 0, 0, 255))

    def write(self, name, text):
        (self.folder / name).write_text(text)

    async def messages(self):
        self.monitor._messages = before = dict(self.monitor._messages)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.monitor.run)
            while self.monitor._messages is before:  # noqa: ASYNC110
                await trio.sleep(0.001)
            nursery.cancel_scope.cancel()
        return {condition.subject: condition.message for condition in self.monitor.conditions()}


@pytest.fixture
def node(tmp_path, monkeypatch):
    return Node(tmp_path, monkeypatch)


async def test_nothing_is_measured_while_there_is_space(node, monkeypatch):
    monkeypatch.delattr(monitor, "measure_all")

    assert await node.messages() == {}


async def test_low_disk_blames_no_innocent_job_and_does_not_flap(node):
    node.write("s/result", "1")
    node.free_blocks = 49
    assert await node.messages() == {
        "disk": "The state disk has 196 KiB of 3.9 MiB free. No esnode job uses much of it"
    }

    node.free_blocks = 55
    assert "disk" in await node.messages()
    node.free_blocks = 61
    assert await node.messages() == {}


async def test_low_memory_names_jobs_by_what_the_kernel_cannot_reclaim(node):
    node.write("s/memory.stat", f"anon {2 * GIB}\nfile {90 * GIB}\nshmem 0\n")
    node.write("l/memory.stat", f"total_rss {50 * GIB}\ntotal_shmem {8 * GIB}\n")
    memory = SimpleNamespace(usable_bytes=3 * GIB, total_bytes=64 * GIB)
    node.monitor.observe(SimpleNamespace(memory=memory, filesystems=()))

    assert await node.messages() == {
        "memory": "The node has 3.0 GiB of 64.0 GiB memory available. "
        "Largest jobs: large (l) of bob, 58.0 GiB; small (s) of ann, 2.0 GiB"
    }


@pytest.mark.parametrize(
    ("small", "large", "text"),
    [
        (1, 500, ""),
        (1, 560, "A job is near its limit of 700 processes and threads. Largest jobs: large (l)"),
        (300, 400, "The jobs are near their limit of 800 processes and threads. Largest jobs: l"),
    ],
)
async def test_job_is_named_before_its_process_limit(node, small, large, text):
    node.write("pids.max", "800")
    for job, count in (("s", small), ("l", large)):
        node.write(f"{job}/pids.max", "700")
        node.write(f"{job}/pids.current", str(count))

    message = (await node.messages()).get("processes", "")

    assert message.startswith(text)
    assert bool(message) == bool(text)


def test_measuring_is_bounded_and_follows_no_link(tmp_path):
    few, some, many, missing = (tmp_path / name for name in ("few", "some", "many", "missing"))
    for folder, count in ((few, 1), (some, 15), (many, 100)):
        folder.mkdir()
        for number in range(count):
            (folder / str(number)).touch()
    (few / "link").symlink_to(many)
    (few / "again").hardlink_to(few / "0")

    usages = measure_all([few, some, many, missing], entries_max=40)

    counts = [(usage.files_count, usage.is_complete) for usage in usages.values()]
    assert counts == [(2, True), (15, True), (20, False), (0, True)]
    assert measure_all([]) == {}
