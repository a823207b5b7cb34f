"""A job's record and log name the processes that the agent stopped when its command exited."""

import os
import subprocess
import sys
import time

import pytest

from esnode.jobs.model.outcome import attempt_end_record
from esnode.jobs.model.records import Result
from esnode.jobs.process.runner import end_of
from esnode.jobs.supervisor.abandoned import process_name
from tests.support.harness.jobs.job_processes import bench

AWAIT_EXEC = 'until [ "$(cat /proc/$!/comm)" = sleep ]; do :; done'
POPEN = "import subprocess; [subprocess.Popen(['sleep', '600']) for _ in range(2)]"
POOL = """
import multiprocessing
with multiprocessing.get_context({!r}).Pool(1) as pool:
    print(pool.map(abs, [1]))
"""
SLOW_EXIT = """
import mmap, os, sys, tempfile, threading
file = tempfile.TemporaryFile()
os.write(file.fileno(), bytes(1 << 22))
# The kernel needs a while to unmap these pages, so the test sees the exit in progress.
flags = mmap.MAP_SHARED | mmap.MAP_POPULATE
pages = [mmap.mmap(file.fileno(), 0, flags, trackfd=False) for _ in range(2000)]
for _ in range(int(sys.argv[1])):
    threading.Thread(target=threading.Event().wait).start()
input()
os._exit(0)
"""
ONLY_A_THREAD = """
import ctypes, os, pathlib, threading, time
if not (child := os.fork()):
    pathlib.Path("/proc/self/comm").write_text("sleep")
    threading.Thread(target=time.sleep, args=[600]).start()
    ctypes.CDLL(None).pthread_exit(None)
while ") Z " not in pathlib.Path(f"/proc/{child}/stat").read_text():
    time.sleep(0.01)
"""
TWO = "the agent stopped 2 processes that were still running: sleep (2)"
ONE = "the agent stopped 1 process that was still running: sleep"


@pytest.mark.parametrize("groups", ["any", "none"])
@pytest.mark.parametrize(
    ("command", "named"),
    [
        pytest.param(
            ["bash", "-c", f"for n in 1 2; do sleep 600 & {AWAIT_EXEC}; done"], TWO, id="shell"
        ),
        pytest.param([sys.executable, "-c", POPEN], TWO, id="python"),
        pytest.param(["bash", "-c", f"setsid sleep 600 & {AWAIT_EXEC}"], ONE, id="detached"),
        pytest.param(["bash", "-c", f"trap '' TERM; sleep 600 & {AWAIT_EXEC}"], ONE, id="killed"),
        pytest.param(["bash", "-c", "sleep 0.1 & wait; echo done"], "", id="waits"),
        pytest.param(["bash", "-c", f"sleep 600 & {AWAIT_EXEC}; kill $!; echo"], "", id="kills"),
        pytest.param(
            ["bash", "-c", "exec > >(exec tee log); echo a; until [ -s log ]; do :; done"],
            "",
            id="log filter",
        ),
        pytest.param([sys.executable, "-c", POOL.format("spawn")], "", id="resource tracker"),
        pytest.param([sys.executable, "-c", POOL.format(None)], "", id="fork server"),
        pytest.param([sys.executable, "-c", ONLY_A_THREAD], ONE, id="main thread has exited"),
    ],
)
def test_job_succeeds_and_names_what_was_stopped(tmp_path, groups, command, named):
    with bench(tmp_path / "jobs", groups) as jobs:
        job = jobs.start(*command, stop={"grace": "2s"})
        end = end_of(jobs.wait_for_end(job), job)
        lines = [line for line in jobs.output(job).splitlines() if line.startswith("esnode:")]

    record = attempt_end_record(job, end, now_unix_seconds=0.0)
    assert record.result is Result.SUCCEEDED
    assert record.reason == "; ".join(filter(None, ["ended with code 0", named]))
    assert [named in line for line in lines] == [True] * bool(named)


def test_processes_of_a_stopped_job_are_not_named(tmp_path):
    with bench(tmp_path / "jobs") as jobs:
        job = jobs.bash("sleep 600 & echo started; wait")
        jobs.wait_for_output(job, "started")

        jobs.adapter.stop(job)

        assert jobs.wait_for_end(job).abandoned == ""


@pytest.mark.parametrize("thread_count", [0, 4])
def test_a_process_that_is_exiting_is_not_named(thread_count):
    """Without its program and command line, a fork server would pass for the user's process."""
    command = [sys.executable, "-c", SLOW_EXIT, str(thread_count)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=0) as process:
        name_before = process_name(process.pid)
        process.stdin.write(b"\n")
        while os.path.exists(f"/proc/{process.pid}/exe"):
            time.sleep(0.001)
        name_while_exiting = process_name(process.pid)
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        name_of_zombie = process_name(process.pid)

    assert process.returncode == 0
    assert name_before
    assert (name_while_exiting, name_of_zombie) == ("", "")
