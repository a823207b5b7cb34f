"""A file server hangs under real agents: a FUSE mount that never replies stands in for it."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest

from tests.support.harness.agent.agents import needs_root, wait_until
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.jobs.migration_racks import MovingRack

pytestmark = [pytest.mark.process, pytest.mark.slow, needs_root]

JOBS_COUNT = 48
"""The number of jobs, which exceeds the threads of trio's default pool."""
SILENT_SERVER = """
import ctypes, os, sys
libc, where = ctypes.CDLL(None), sys.argv[1].encode()
options = f"fd={os.open('/dev/fuse', os.O_RDWR)},rootmode=40000,user_id=0,group_id=0"
print(libc.mount(b"never", where, b"fuse", 0, options.encode()), flush=True)
sys.stdin.read()
libc.umount2(where, 2)  # MNT_DETACH
"""


@contextmanager
def hung(folder, agent):
    """Mount the hung file system over the folder, in the agent's own mount namespace."""
    command = ["nsenter", "-m", "-t", str(agent.pid), sys.executable, "-c", SILENT_SERVER, folder]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        assert server.stdout.readline() == b"0\n"
        yield


class PrivateMounts(MovingRack):
    def start(self, name, **more):
        return super().start(name, within=("unshare", "--mount"), **more)

    def submit_in(self, folder, *words):
        folder.mkdir(parents=True, exist_ok=True)
        return json.loads(self.run("job", "submit", "--json", f"--workdir={folder}", *words))["id"]

    def wait_for_state(self, job, state):
        wait_until(lambda: self.job("gpu-01", job)["state"] == state, seconds=60, why=state)

    def hung_folders(self):
        conditions = self.agents["gpu-01"].status()["conditions"]
        return [one["subject"] for one in conditions if one["kind"] == "folder_hung"]


@pytest.mark.skipif(not os.path.exists("/dev/fuse"), reason="no FUSE in this kernel")
def test_only_the_jobs_in_a_hung_folder_suffer(tmp_path):
    home, scratch = tmp_path / "nfs", tmp_path / "scratch"
    with ExitStack() as stack, forked_commands():
        rack = PrivateMounts(tmp_path, stack, ("--jobs-to-peers=false",))
        rack.names = ("gpu-01", "gpu-02")
        rack.form()
        agent = rack.agents["gpu-01"]
        running, *queued = (
            rack.submit_in(home / str(number), "--gpus=2", "--", "sleep", "999")
            for number in range(JOBS_COUNT)
        )
        rack.wait_for_state(running, "running")

        with hung(home, agent):
            rack.agents["gpu-02"].end()  # every backup must be made again
            wait_until(lambda: rack._members("gpu-01") == 1, seconds=60, why="the peer is gone")
            rack.start("gpu-02")
            wait_until(lambda: rack._members("gpu-01") == 2, seconds=60, why="the peer is back")
            wait_until(lambda: rack.hung_folders() == [str(home)], seconds=60, why="the condition")
            assert str(home) in "".join(rack.run("cluster", "alerts", code=1).split())

            other = rack.submit_in(scratch, "--", "sh", "-c", "echo works; sleep 999")
            wait_until(lambda: "works" in rack.run("job", "logs", other), seconds=60, why="a start")
            wait_until(
                lambda: "unprotected" not in rack.run("job", "show", other),
                seconds=60,
                why="a backup",
            )
            for job in (other, queued[-1], running):
                rack.run("job", "cancel", job)
                rack.wait_for_state(job, "stopped")
            rack.wait_for_state(rack.submit_in(scratch, "--gpus=2", "--", "true"), "succeeded")
            assert "does not answer" in " ".join(rack.run("job", "show", queued[0]).split())

        wait_until(lambda: not rack.hung_folders(), seconds=30, why="the condition ends")
        rack.wait_for_state(queued[0], "running")
