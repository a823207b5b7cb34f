"""A job that fills the state disk or the process table leaves space and processes for the agent,
and stops no other job.
"""

import json
import os
import subprocess
import sys
from contextlib import contextmanager

import pytest

from esnode.jobs.process import cgroups
from tests.soak import disks
from tests.support.harness.agent.agents import (
    needs_root,
    private_mounts,
    run_esnode,
    running_agent,
    wait_until,
)
from tests.support.harness.jobs.job_agents import end_all, job_command, jobs, submit, wait_for

pytestmark = [pytest.mark.process, needs_root]

# The bounds are beyond the small disk, and protect the host's if the job runs in another directory.
FILL = {
    "disk": "ulimit -f 100000; cat /dev/zero >> big",
    "inodes": "while ((count < 100000)) && : > file$((++count)); do :; done",
}
PIDS_MOUNTS = (cgroups.ROOT / "pids", cgroups.ROOT)
FORKER = """
import os, sys
with open(sys.argv[1] + "/cgroup.procs", "w") as file:
    file.write("0")
count = 1
try:
    while count < 200:
        if not os.fork():
            os.read(0, 1)
            os._exit(0)
        count += 1
except BlockingIOError:
    pass
print(count, flush=True)
for _ in range(count - 1):
    os.wait()
"""


@contextmanager
def agent_on_a_small_disk(folder):
    """Run an agent with a small state disk, which commands reach through its mount namespace."""
    disk = folder / "disk"
    disk.mkdir()
    mounts = private_mounts(f"mount -t tmpfs -o size=32m,nr_inodes=1500,mode=711 none '{disk}'")
    flags = ("--hardware=simulated:h100x1", "--cluster-bind=127.0.0.1:0")
    with running_agent(folder, *flags, state_dir=disk, within=mounts) as agent:
        agent.state_dir = folder / "state"
        agent.state_dir.symlink_to(f"/proc/{agent.pid}/root{disk}")
        try:
            yield agent
        finally:
            end_all(agent.state_dir)


def warning(agent, resource):
    conditions = agent.get("/status").json()["conditions"]
    low = {one["subject"]: one["message"] for one in conditions if one["kind"] == "resource_low"}
    return low.get(resource, "")


def is_full(agent):
    disk = os.statvfs(agent.state_dir)
    return not disk.f_bavail or not disk.f_favail


@pytest.mark.slow
@pytest.mark.parametrize("resource", FILL)
def test_job_that_fills_the_state_disk_stops_no_other_job(tmp_path, resource):
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "kept").touch()
    with agent_on_a_small_disk(tmp_path) as agent:
        founded = run_esnode(tmp_path, f"--state-dir={agent.state_dir}", "cluster", "init", "lab")
        assert founded.returncode == 0, founded
        other = submit(agent, f"until [ -e {tmp_path}/end ]; do sleep 0.1; done; exit 7")
        wait_for(agent, other, "running")
        # Until it may end, this job takes whatever is freed.
        fill = f"until [ -e {tmp_path}/enough ]; do {FILL[resource]}; sleep 0.01; done 2> /dev/null"
        filler = submit(agent, f"ln -s {outside} link; {fill}; exit 3")
        wait_until(lambda: is_full(agent), seconds=30, why="the disk is full")

        (tmp_path / "end").touch()
        wait_for(agent, other, "failed", seconds=15)
        assert jobs(agent)[other]["exit_code"] == 7

        named = f"Largest jobs: work ({filler}) of root, "
        wait_until(lambda: named in warning(agent, resource), seconds=30, why="the job is named")
        assert other not in warning(agent, resource)
        for command in ("status",), ("cluster", "alerts"), ("diagnostics",):
            printed = run_esnode(tmp_path, f"--state-dir={agent.state_dir}", *command)
            assert filler in printed.stdout, printed

        (tmp_path / "enough").touch()
        wait_for(agent, filler, "failed")
        wait_for(agent, submit(agent, "true"), "succeeded")

        alerts = run_esnode(tmp_path, f"--state-dir={agent.state_dir}", "cluster", "alerts")
        assert "No space left" not in alerts.stdout
        assert f"job cancel --delete-files {filler}" in job_command(agent, "cancel", filler, code=1)
        assert "its files are deleted" in job_command(agent, "cancel", "--delete-files", filler)
        assert not (agent.state_dir / "jobs" / filler / "work").exists()
        assert (outside / "kept").exists()
        wait_until(lambda: not warning(agent, resource), seconds=30, why="the warning ends")
        assert "Traceback" not in agent.log_path.read_text()


@pytest.mark.slow
def test_deleting_files_cancels_a_running_job_and_a_resume_must_start_over(tmp_path):
    with running_agent(tmp_path, "--hardware=simulated:h100x1") as agent:
        try:
            running = submit(agent, "echo result > file; sleep 600")
            stopped = submit(agent, "sleep 600", "checkpoint: {class: app}")
            wait_for(agent, running, "running")
            wait_for(agent, stopped, "running")
            job_command(agent, "stop", stopped)
            wait_for(agent, stopped, "stopped")

            assert f"jobs/{stopped}/work" in job_command(agent, "show", stopped)
            assert "deleted" not in job_command(agent, "logs", stopped)

            printed = job_command(agent, "cancel", "--delete-files", running, stopped)

            assert printed.count("its files are deleted") == 2
            assert jobs(agent)[running]["state"] == "stopped"
            assert not list(agent.state_dir.glob("jobs/*/work"))
            assert "directory   deleted, with the logs" in job_command(agent, "show", stopped)
            assert job_command(agent, "logs", "--tail=5", stopped).count("logs were deleted") == 1
            assert "including its checkpoint" in job_command(agent, "resume", stopped, code=1)
            job_command(agent, "resume", "--restart", stopped)
        finally:
            end_all(agent.state_dir)


@pytest.mark.parametrize("resource", FILL)
@pytest.mark.parametrize("file_system", ["tmpfs", "ext4"])
def test_records_are_written_beside_a_writer_that_takes_all_freed_space(
    tmp_path, file_system, resource
):
    disk = tmp_path / "disk"
    disk.mkdir()
    script = f"mount -t tmpfs -o size=16m,nr_inodes=1500 none '{disk}'"
    if file_system == "ext4":
        if why := disks.why_unavailable(tmp_path):
            pytest.skip(why)
        disks.make_image(tmp_path / "image")
        script = f"mount -o loop '{tmp_path}/image' '{disk}' && chmod 1777 '{disk}'"
    program = [sys.executable, "-m", "tests.support.programs.reserve_writer", str(disk), resource]

    done = subprocess.run(
        [*private_mounts(script), *program],
        capture_output=True,
        text=True,
        env={**os.environ, "PYTHONPATH": os.getcwd()},
        timeout=120,
        check=False,
    )

    assert done.returncode == 0, done.stderr
    result = json.loads(done.stdout)
    assert result["is_intact"]
    assert result["spares_when_full"] >= result["spares"] - 2
    assert result["spares_after_refill"] == result["spares"]


def test_job_that_forks_without_end_leaves_processes_to_the_agent():
    """A job that forks without end cannot use up the processes that the agent needs.

    A cgroup with a limit of 100 tasks stands in for the whole node.
    """
    mount = next((path for path in PIDS_MOUNTS if has_pids_controller(path)), None)
    if mount is None:
        pytest.skip("needs the pids controller")
    node = mount / f"esnode-test-{os.getpid()}"
    parent = node / cgroups.PARENT
    parent.mkdir(parents=True)
    forkers = []

    def fork_in(group):
        command = [sys.executable, "-ISc", FORKER, str(group)]
        forkers.append(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        return int(forkers[-1].stdout.readline())

    try:
        if mount == cgroups.ROOT:
            for path in node, parent:
                (path / "cgroup.subtree_control").write_text("+pids")
        (node / "pids.max").write_text("100")
        (node / "agent").mkdir()
        groups = cgroups.Cgroups(kind="v1", parents=(parent,))

        assert fork_in(*groups.make("first")) == 70
        assert fork_in(*groups.make("second")) == 10
        assert fork_in(node / "agent") == 20
    finally:
        for forker in forkers:
            forker.communicate()
        cgroups.remove([node])


def has_pids_controller(mount):
    control = mount / "cgroup.subtree_control"
    is_enabled = "pids" in control.read_text() if control.exists() else (mount / "tasks").exists()
    return is_enabled and os.access(mount, os.W_OK)
