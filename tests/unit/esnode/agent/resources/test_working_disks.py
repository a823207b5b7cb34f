"""A running job's disk gets the state disk's warning, from telemetry's readings."""

from types import SimpleNamespace

import pytest

from cluster.base import system
from cluster.base.structs import replace
from esnode.agent.resources.monitor import ResourceMonitor
from esnode.agent.resources.working_disks import subject_of
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.spec_parser import submitted_spec
from esnode.model.job_states import Phase
from esnode.model.readings.host import FilesystemReading, Mount
from esnode.model.readings.snapshot import Snapshot
from esnode.power.rack import mounts

GIB = 2**30
pytestmark = pytest.mark.skipif(not system.IS_LINUX, reason="jobs need Linux")


class Node:
    """A node with the mounts `state`, `scratch`, `scratch/excluded` and `home`."""

    def __init__(self, folder, monkeypatch):
        self.folder = folder.resolve()
        lines = ["1 0 8:1 / / rw - ext4 /dev/sda1 rw"]
        for name in ("state", "scratch", "scratch/excluded", "home"):
            (self.folder / name).mkdir()
            lines.append(f"2 1 8:2 / {self.folder / name} rw - ext4 /dev/sdb rw")
        (folder / "mountinfo").write_text("\n".join(lines))
        monkeypatch.setattr(mounts, "MOUNTS", folder / "mountinfo")
        self.monitor = ResourceMonitor(SimpleNamespace(), self.folder / "state")

    def disk(self, name, free_gib=1.0, inodes_free=10**6, **mount):
        fields = {"device": f"/dev/{name}", "filesystem_type": "ext4", "read_only": False}
        return FilesystemReading(
            mount=Mount(mountpoint=str(self.folder / name), **fields | mount),
            size_bytes=100 * GIB,
            free_bytes=int(free_gib * GIB),
            available_bytes=int(free_gib * GIB),
            inodes_total=10**6,
            inodes_free=inodes_free,
        )

    async def messages(self, workdir, *disks, phase=Phase.RUNNING, **spec):
        fields = {"name": "train", "command": ["true"], "workdir": str(self.folder / workdir)}
        owner = Owner(uid=1000, gid=1000, user="ann")
        job = Job(id="j1", epoch=1, phase=phase, spec=submitted_spec(fields | spec), owner=owner)
        self.monitor.observe(Snapshot(taken_at_seconds=0, sequence=0, filesystems=disks))
        self.monitor._messages = await self.monitor._check_working_disks([job])
        return {one.subject: one.message for one in self.monitor.conditions()}


@pytest.fixture
def node(tmp_path, monkeypatch):
    return Node(tmp_path, monkeypatch)


async def test_full_working_disk_names_its_jobs_and_does_not_flap(node):
    scratch = str(node.folder / "scratch")

    assert await node.messages("scratch/run", node.disk("scratch", 5.5)) == {}
    assert await node.messages("scratch/run", node.disk("scratch")) == {
        scratch: f"{scratch} has 1.0 GiB of 100 GiB free. Jobs that work there: train (j1) of ann"
    }
    assert await node.messages("scratch/run", node.disk("scratch", 5.5))
    assert await node.messages("scratch/run", node.disk("scratch", 7)) == {}


async def test_inodes_count_too(node):
    (message,) = (await node.messages("scratch", node.disk("scratch", 50, 10))).values()

    assert "has 10 of 1,000,000 inodes free" in message


async def test_folder_behind_a_link_and_a_checkpoint_folder_count(node):
    (node.folder / "home/link").symlink_to(node.folder / "scratch")
    checkpoint = {"class": "app", "path": str(node.folder / "scratch/saves")}

    assert await node.messages("home/link", node.disk("scratch"))
    assert await node.messages("home", node.disk("scratch"), checkpoint=checkpoint)


async def test_disk_that_no_running_job_can_fill_raises_nothing(node):
    full = node.disk("scratch")

    assert await node.messages("home", full) == {}
    assert await node.messages("scratch/excluded", full) == {}
    assert await node.messages("scratch", full, phase=Phase.QUEUED) == {}
    assert await node.messages("scratch", node.disk("scratch", read_only=True)) == {}


async def test_state_disk_is_not_reported_twice(node):
    state = node.disk("state")

    assert await node.messages("state/run", state) == {}
    assert await node.messages("scratch", state, node.disk("scratch", device="/dev/state")) == {}


async def test_shared_volume_has_the_same_subject_on_every_node(node):
    home = node.disk("home", device="nas:/home", filesystem_type="nfs4")
    long = [replace(home.mount, device=f"{'n' * 60}:/{name}") for name in ("a", "b")]

    assert list(await node.messages("home", home)) == ["volume:nas:/home"]
    assert len({subject_of(mount)[:48] for mount in long}) == 2
