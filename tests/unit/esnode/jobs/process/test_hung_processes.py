"""A process whose `/proc` files hang does not keep any job waiting.

Its `environ` is a named pipe without a writer here. Opening that blocks, as reading the real file
does while an endless page fault locks the process's memory.
"""

import _thread
import json
import os
import threading
import time

import pytest

from esnode.jobs.hook.esnode_hook import process_environments
from esnode.jobs.hook.esnode_hook.process_environments import EnvironmentReader
from esnode.jobs.process import processes
from esnode.jobs.process.cgroups import Cgroups
from esnode.jobs.process.leftovers import JobEpochs, LeftoverProcesses
from tests.support.builders.job_records import JOB
from tests.support.harness.agent.agents import wait_until

STAT = "7 (a) S 1 " + "0 " * 15 + "1 0 500 0"
RUNS = JobEpochs(job=JOB, highest=2)


@pytest.fixture
def proc(tmp_path, monkeypatch):
    """Yield a fake `/proc` with a job's processes 7, 8 and 9, of which 8 hangs."""
    monkeypatch.setattr(process_environments, "SILENT_SECONDS", 0.05)
    folder = tmp_path / "proc"
    for pid in (7, 8, 9):
        (folder / str(pid)).mkdir(parents=True)
        (folder / str(pid) / "stat").write_text(STAT)
        path = folder / str(pid) / "environ"
        if pid == 8:
            os.mkfifo(path)
        else:
            path.write_text(f"ESNODE_JOB_ID={JOB}\0")
    yield folder
    with os.fdopen(os.open(folder / "8" / "environ", os.O_RDWR | os.O_NONBLOCK), "wb") as end:
        end.write(b"A=b\0")  # release any reader that is still blocked
        end.flush()
        time.sleep(0.05)


def found(proc, environments):
    return sorted(one.pid for one in processes.scan_tagged(environments, proc).named)


def silent(proc, environments):
    return processes.scan_tagged(environments, proc).silent


def answers_late(proc):
    """Unblock the read of process 8's environment, which names the job."""
    with (proc / "8" / "environ").open("w") as end:
        end.write(f"ESNODE_JOB_ID={JOB}\0")


def thread_count():
    return len(os.listdir("/proc/self/task"))


def test_hung_process_is_skipped_and_others_are_found(proc):
    environments = EnvironmentReader()

    assert found(proc, environments) == [7, 9]
    assert silent(proc, environments) == {8: 500}


def test_hung_process_blocks_only_one_thread(proc):
    environments = EnvironmentReader()
    before = thread_count()

    for _ in range(5):
        found(proc, environments)

    wait_until(lambda: thread_count() <= before + 1, seconds=5, why="only one to be stuck")


def test_slow_process_is_found_in_a_later_scan(proc):
    environments = EnvironmentReader()
    found(proc, environments)

    answers_late(proc)
    wait_until(lambda: not environments._silent, seconds=5, why="its answer")
    (proc / "8" / "environ").unlink()
    (proc / "8" / "environ").write_text(f"ESNODE_JOB_ID={JOB}\0")

    assert found(proc, environments) == [7, 8, 9]
    (proc / "8" / "environ").unlink()
    os.mkfifo(proc / "8" / "environ")


def test_reused_pid_of_a_hung_process_is_read_again(proc):
    environments = EnvironmentReader()
    found(proc, environments)

    (proc / "8" / "stat").write_text(STAT.replace("500", "501"))

    assert silent(proc, environments) == {8: 501}


def test_scan_reads_inline_when_no_thread_can_start(proc, monkeypatch):
    def none_left(*_):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(process_environments._thread, "start_new_thread", none_left)

    answers, left_out = EnvironmentReader().read([7, 9], str(proc))

    assert (list(answers), left_out) == ([7, 9], {})


def leave_only_the_hung_process(proc, monkeypatch):
    """Turn processes 7 and 9 into zombies, so that only the hung process 8 is alive."""
    for pid in (7, 9):
        (proc / str(pid) / "environ").write_text("")
        (proc / str(pid) / "stat").write_text(STAT.replace(" S ", " Z "))
    monkeypatch.setattr(processes.scan_tagged, "__defaults__", (proc,))
    monkeypatch.setattr(processes.owner_of, "__defaults__", (proc,))


def keep_state(folder, begun_at_ticks):
    (folder / "work").mkdir(parents=True)
    if begun_at_ticks is not None:
        supervisor = {"pid": 1, "start_ticks": begun_at_ticks, "boot_id": "b"}
        state = {"schema": "esnode.job_state/1", "epoch": 2, "phase": "ended", "main": None}
        state |= {"supervisor": supervisor, "restarts": 0, "exit": None, "is_proved_empty": True}
        (folder / "state.json").write_text(json.dumps(state))


@pytest.mark.parametrize(
    ("kind", "begun_at_ticks", "is_uncertain"),
    [
        pytest.param("none", 400, True, id="begun after the job, and nothing else tells"),
        pytest.param("none", 600, False, id="older than the job"),
        pytest.param("none", None, False, id="the job never ran here"),
        pytest.param("v2", 400, False, id="in no group of the job"),
    ],
)
def test_unrelated_hung_process_does_not_block_a_job(
    proc, tmp_path, monkeypatch, kind, begun_at_ticks, is_uncertain
):
    leave_only_the_hung_process(proc, monkeypatch)
    keep_state(tmp_path / "jobs" / JOB, begun_at_ticks)
    parents = (tmp_path / "groups",) if kind == "v2" else ()

    line = LeftoverProcesses(tmp_path / "jobs", Cgroups(kind=kind, parents=parents)).why_not_dead(
        RUNS
    )

    wanted = "process 8 may belong to the job, but hangs and cannot be inspected"
    assert line == (wanted if is_uncertain else "")


def test_process_answering_after_the_scan_is_still_uncertain(proc, tmp_path, monkeypatch):
    """The agent looks for a job's leftover processes, and one process is unreadable until just
    after that.

    The job must not count as dead, because that process may belong to it.
    """
    leave_only_the_hung_process(proc, monkeypatch)
    keep_state(tmp_path / "jobs" / JOB, 400)
    read = EnvironmentReader.read

    def read_then_answer(environments, *arguments):
        seen = read(environments, *arguments)
        if environments._silent:
            answers_late(proc)
            wait_until(lambda: not environments._silent, seconds=5, why="its answer")
        return seen

    monkeypatch.setattr(EnvironmentReader, "read", read_then_answer)

    line = LeftoverProcesses(tmp_path / "jobs", Cgroups(kind="none")).why_not_dead(RUNS)

    assert line == "process 8 may belong to the job, but hangs and cannot be inspected"


def test_process_that_forks_and_exits_is_found_through_its_child(proc, monkeypatch):
    read = process_environments.environment_of

    def fork_away(pid, folder):
        if pid == 7 and (proc / "7").exists():
            (proc / "7").rename(proc / "10")
        return read(pid, folder)

    monkeypatch.setattr(process_environments, "environment_of", fork_away)

    assert found(proc, EnvironmentReader()) == [9, 10]


def test_many_hung_processes_cost_one_timeout(proc, monkeypatch):
    monkeypatch.setattr(process_environments, "SILENT_SECONDS", 0.5)
    for pid in range(20, 40):
        (proc / str(pid)).mkdir()
        (proc / str(pid) / "stat").write_text(STAT)
        os.mkfifo(proc / str(pid) / "environ")
    environments = EnvironmentReader()
    begun = time.monotonic()  # noqa: TID251  # a test's own watch

    seen = processes.scan_tagged(environments, proc)

    assert time.monotonic() - begun < 5.0  # noqa: TID251  # one after another: 10 s at least
    assert sorted(one.pid for one in seen.named) == [7, 9]
    assert sorted(seen.silent) == [8, *range(20, 40)]
    for pid in range(20, 40):
        (proc / str(pid) / "environ").open("w").close()


def test_concurrent_scans_share_one_read(proc):
    environments = EnvironmentReader()
    before = thread_count()
    seen = []
    lookers = [
        threading.Thread(target=lambda: seen.append(found(proc, environments))) for _ in range(4)
    ]
    for one in lookers:
        one.start()
    for one in lookers:
        one.join(10)

    assert seen == [[7, 9]] * 4
    wait_until(lambda: thread_count() <= before + 1, seconds=5, why="only one to be stuck")


def test_unread_process_is_not_marked_hung(proc, monkeypatch):
    class LateThreads:
        """A `_thread` module whose threads start late, as on an overloaded machine."""

        allocate_lock = staticmethod(_thread.allocate_lock)

        @staticmethod
        def start_new_thread(call, args):
            threading.Timer(0.2, call, args).start()

    monkeypatch.setattr(process_environments, "_thread", LateThreads)

    assert found(proc, EnvironmentReader()) == [7, 9]
