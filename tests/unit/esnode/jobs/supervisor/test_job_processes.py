"""Processes are identified by PID and start time, and found by their job's ID."""

import contextlib
import os
import resource
import signal
import subprocess
import sys

import pytest

from esnode.jobs.hook.esnode_hook import process_environments, process_tree
from esnode.jobs.hook.esnode_hook.process_environments import EnvironmentReader
from esnode.jobs.process import processes
from esnode.jobs.supervisor import processes as seen_by_supervisor
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.tagged_processes import find_tagged

pytestmark = pytest.mark.xdist_group("named processes")
"""These tests scan all processes of the machine, so they must not run in parallel."""

JOB = "01jd0000000000000000000000"
FIRST_THREAD_ENDS = """
import ctypes, threading, time
threading.Thread(target=time.sleep, args=(600,)).start()
print("begun", flush=True)
ctypes.CDLL(None).syscall(60, 0)
"""
"""System call 60 is exit(2) on x86-64, which ends only the calling thread."""


@pytest.fixture
def sleeper():
    with subprocess.Popen(["sleep", "600"]) as process:
        yield process
        process.kill()


@contextlib.contextmanager
def nothing_can_be_opened():
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)


def test_uninspectable_process_is_not_treated_as_dead(sleeper):
    with nothing_can_be_opened(), pytest.raises(OSError, match="Too many open files"):
        processes.start_ticks(sleeper.pid)
    with nothing_can_be_opened():
        assert not processes.send(sleeper.pid, 1, signal.SIGTERM)


def test_process_scan_raises_when_file_descriptors_run_out(sleeper, monkeypatch):
    listed = [processes.PROC / str(sleeper.pid)]
    monkeypatch.setattr(type(processes.PROC), "iterdir", lambda folder: listed)

    with nothing_can_be_opened(), pytest.raises(OSError, match="Too many open files"):
        find_tagged()


def stat_line(state, threads, ticks):
    fields = [state, "1", *["0"] * 15, str(threads), "0", str(ticks), "0"]
    return f"7 (a) b ({' '.join(fields)}".replace("a) b (", "a ) b) ", 1)


def make_process(proc, pid, *, state="S", threads=1, ticks=500, environment=b""):
    folder = proc / str(pid)
    folder.mkdir(parents=True)
    (folder / "stat").write_text(stat_line(state, threads, ticks))
    (folder / "environ").write_bytes(environment)


def test_a_signal_reaches_exactly_its_process(sleeper):
    ticks = processes.start_ticks(sleeper.pid)

    assert ticks is not None
    assert processes.send(sleeper.pid, ticks, signal.SIGTERM)
    assert sleeper.wait() == -signal.SIGTERM


def test_reused_pid_is_not_signalled(sleeper):
    ticks = processes.start_ticks(sleeper.pid)
    assert ticks is not None

    assert not processes.send(sleeper.pid, ticks - 1, signal.SIGKILL)
    assert not processes.send(10**30, ticks, signal.SIGKILL)  # a PID from a corrupt file
    seen_by_supervisor.signal_each({sleeper.pid: ticks - 1}, signal.SIGKILL)

    assert not processes.is_alive(sleeper.pid, ticks - 1)
    assert sleeper.poll() is None


def test_zombie_process_counts_as_dead(sleeper):
    ticks = processes.start_ticks(sleeper.pid)
    assert ticks is not None
    os.kill(sleeper.pid, signal.SIGKILL)
    os.waitid(os.P_PID, sleeper.pid, os.WEXITED | os.WNOWAIT)

    assert not processes.is_alive(sleeper.pid, ticks)
    assert process_tree.start_ticks(sleeper.pid) == 0


@pytest.mark.skipif(os.uname().machine != "x86_64", reason="the number of a system call")
def test_a_process_whose_first_thread_has_ended_lives_while_another_does():
    command = [sys.executable, "-c", FIRST_THREAD_ENDS]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        process.stdout.readline()

        def letter():
            with open(f"/proc/{process.pid}/stat") as file:
                return file.read().rpartition(")")[2].split()[0]

        wait_until(lambda: letter() == "Z", seconds=5, why="the end of its first thread")
        try:
            assert processes.start_ticks(process.pid) is not None
            assert process_tree.start_ticks(process.pid) > 0
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("state", "threads", "ticks"),
    [
        pytest.param("S", 1, 500, id="sleeping"),
        pytest.param("D", 1, 500, id="stuck"),
        pytest.param("Z", 1, None, id="zombie"),
        pytest.param("Z", 2, 500, id="first thread ended"),
        pytest.param("X", 1, None, id="dead"),
    ],
)
def test_start_time_is_parsed_for_any_process_name(tmp_path, state, threads, ticks):
    make_process(tmp_path, 7, state=state, threads=threads)

    assert processes.start_ticks(7, tmp_path) == ticks
    assert processes.start_ticks(8, tmp_path) is None


@pytest.mark.parametrize(
    ("environment", "found"),
    [
        pytest.param(f"A=b\0ESNODE_JOB_ID={JOB}\0ESNODE_JOB_EPOCH=3\0", [(JOB, 3)], id="named"),
        pytest.param(f"ESNODE_JOB_ID={JOB}\0", [(JOB, 0)], id="without an epoch"),
        pytest.param(f"ESNODE_JOB_ID={JOB}\0ESNODE_JOB_EPOCH=x\0", [(JOB, 0)], id="bad epoch"),
        pytest.param(
            f"ESNODE_JOB_ID={JOB}\0ESNODE_JOB_EPOCH={'9' * 5000}\0", [(JOB, 0)], id="endless epoch"
        ),
        pytest.param("ESNODE_JOB_ID=../../x\0ESNODE_JOB_EPOCH=1\0", [], id="a path"),
        pytest.param(f"ESNODE_JOB_ID={JOB}/..\0", [], id="an id and more"),
        pytest.param(f"XESNODE_JOB_ID={JOB}\0", [], id="another variable"),
        pytest.param("ESNODE_JOB_ID=\udcff\0", [], id="odd bytes"),
        pytest.param("", [], id="a kernel thread"),
    ],
)
def test_processes_are_found_by_job_id_in_their_environment(tmp_path, environment, found):
    make_process(tmp_path, 7, environment=environment.encode(errors="surrogateescape"))
    (tmp_path / "self").mkdir()
    (tmp_path / "9").mkdir()  # a process that exited during the scan

    named = find_tagged(tmp_path)

    assert [(one.job, one.epoch) for one in named] == found
    assert all((one.pid, one.start_ticks, one.uid) == (7, 500, os.getuid()) for one in named)


@pytest.mark.slow
def test_repeatedly_execing_process_is_found_in_every_scan(tmp_path):
    script = tmp_path / "again.sh"
    script.write_text(f"exec /bin/sh {script}\n")
    names = {"ESNODE_JOB_ID": JOB, "ESNODE_JOB_EPOCH": "1"}
    environments = EnvironmentReader()
    with subprocess.Popen(["/bin/sh", script], env=names) as process:
        try:
            for _ in range(300):
                assert process.pid in [one.pid for one in find_tagged()]
                assert process.pid in seen_by_supervisor.tagged_processes(
                    JOB, 1, os.getuid(), environments
                )
        finally:
            process.kill()


def test_environment_read_is_retried_during_exec(tmp_path, monkeypatch):
    # During exec, the kernel reports an empty environment at a nonzero address.
    fields = [b"0"] * 50
    fields[0], fields[47], fields[48] = b"R", b"4096", b"4096"
    folder = tmp_path / "7"
    folder.mkdir()
    (folder / "stat").write_bytes(b"7 (sh) " + b" ".join(fields))
    (folder / "environ").write_bytes(b"")

    def go_on(seconds: float) -> None:
        (folder / "environ").write_bytes(b"ESNODE_JOB_ID=x\0")

    monkeypatch.setattr(process_environments.time, "sleep", go_on)

    assert process_environments.environment_of(7, str(tmp_path)) == b"ESNODE_JOB_ID=x\0"


@pytest.mark.parametrize("bytes_before", [100, 1 << 16, 900_000])
def test_job_id_is_found_in_a_very_large_environment(bytes_before: int) -> None:
    # A single variable is limited to 128 KiB.
    rest = {
        f"V{at}": "x" * min(100_000, bytes_before - at) for at in range(0, bytes_before, 100_000)
    }
    names = {**rest, "ESNODE_JOB_ID": JOB, "ESNODE_JOB_EPOCH": "7"}
    with subprocess.Popen(["sleep", "600"], env=names) as process:
        try:
            found = {one.pid: one.epoch for one in find_tagged()}
            assert found[process.pid] == 7
        finally:
            process.kill()


def test_supervisor_finds_tagged_processes_except_later_epochs():
    def run(epoch):
        return subprocess.Popen(
            ["sleep", "600"], env={"ESNODE_JOB_ID": JOB, "ESNODE_JOB_EPOCH": str(epoch)}
        )

    environments = EnvironmentReader()
    with run(1) as first, run(2) as second, run(3) as third:
        try:

            def found():
                return seen_by_supervisor.tagged_processes(JOB, 2, os.getuid(), environments)

            wait_until(lambda: len(found()) == 2, seconds=5, why="both")
            assert sorted(found()) == sorted((first.pid, second.pid))
            assert {first.pid, second.pid, third.pid} <= set(process_tree.descendants())
        finally:
            for process in (first, second, third):
                process.kill()
