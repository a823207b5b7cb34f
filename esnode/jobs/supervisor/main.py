"""Supervisor entry point: `python -I -S main.py LAUNCH_FILE`.

A separate daemon, so that jobs outlive the agent. One runs per job, so keep imports minimal. As a
subreaper it adopts the job's orphans and knows when all have exited.

It imports all of its modules at its start, because an upgrade may replace esnode and Python.

A job's *epoch* increases whenever the job changes its node. The *fence* is a file with the highest
epoch that has started in the job's directory; a supervisor of a lower epoch must not run the job.

Signals: TERM stops the job gracefully, QUIT kills it, USR1 rereads the fence.

Exit codes: 0 daemonized, or exit persisted in state.json; 65 invalid launch file; 71 OS error; 75
the job has another supervisor; 76 a later epoch exists.
"""

import ctypes
import fcntl
import json
import os
import sys
import time

if sys.platform != "win32":
    import tty  # noqa: F401  # with termios, for a later `job exec`

ROOT = os.path.dirname(os.path.abspath(__file__))
for _ in "supervisor", "jobs", "esnode":
    ROOT = os.path.dirname(ROOT)
sys.path.append(ROOT)  # isolated mode does not find the package otherwise

from esnode.jobs.supervisor import socket_directory  # noqa: E402  # needs the path
from esnode.jobs.supervisor.launch_file import LAUNCH_SCHEMA, Launch  # noqa: E402  # needs the path
from esnode.jobs.supervisor.loop import JobSupervisor, read_fence  # noqa: E402  # needs the path

EXIT_BAD_LAUNCH = 65
EXIT_NOT_NOW = 71
EXIT_TAKEN = 75
EXIT_FENCED = 76
LOCK_ATTEMPTS = 10
LOCK_SECONDS = 0.05
PARENT_ATTEMPTS = 1000
PARENT_SECONDS = 0.001
PR_SET_CHILD_SUBREAPER = 36
"""Source: linux/prctl.h."""
OOM_SCORE = "-500"
"""Makes the OOM killer prefer the job over its supervisor."""


def main(arguments: list[str]) -> int:
    """Daemonize and supervise one job; return the exit code."""
    try:
        path = arguments[1]
        with open(path, encoding="utf-8") as file:
            launch: Launch = json.load(file)
        if launch["schema"] != LAUNCH_SCHEMA:
            _print_error(
                f"{path}: is {launch['schema']}, not {LAUNCH_SCHEMA}: another version wrote it"
            )
            return EXIT_BAD_LAUNCH
        supervisor = JobSupervisor(launch)
        os.chdir(launch["folder"])
    except (OSError, ValueError, KeyError, IndexError, TypeError) as error:
        _print_error(f"cannot read the launch file: {error!r}")
        return EXIT_BAD_LAUNCH
    try:
        if not take_lock():
            _print_error("this job has another supervisor")
            return EXIT_TAKEN
        if read_fence() > supervisor.epoch:
            _print_error(f"this job has a later epoch than {supervisor.epoch}")
            return EXIT_FENCED
        parent_pid = os.getpid()
        if os.fork():
            return 0  # the agent waits for this parent; the child is the daemon
    except OSError as error:
        _print_error(f"startup failed: {error.strerror}")
        return EXIT_NOT_NOW
    os.setsid()
    wait_for_end_of(parent_pid)
    detach()
    supervisor.run()
    for directory in launch.get("socket_directories", ()):  # the agent may never return
        socket_directory.remove_directory(directory, launch["uid"])
    return 0


def take_lock() -> bool:
    """Lock the job for this process's lifetime; retry, as liveness checks lock it briefly."""
    lock = os.open("lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    for attempt in range(LOCK_ATTEMPTS):
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if attempt + 1 < LOCK_ATTEMPTS:
                time.sleep(LOCK_SECONDS)
            continue
        return True
    return False


def wait_for_end_of(parent: int) -> None:
    """Wait for the parent to exit, since its environment makes it look like a job process."""
    for _ in range(PARENT_ATTEMPTS):
        if os.getppid() != parent:
            return
        time.sleep(PARENT_SECONDS)


def detach() -> None:
    """Become a subreaper, close the agent's streams and lower the OOM score."""
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    null = os.open(os.devnull, os.O_RDWR)
    for stream in (0, 1, 2):
        os.dup2(null, stream)
    os.close(null)
    try:
        with open("/proc/self/oom_score_adj", "w", encoding="ascii") as file:
            file.write(OOM_SCORE)
    except OSError:
        return  # not permitted; keep the default score


def _print_error(line: str) -> None:
    sys.stderr.write(f"esnode supervisor: {line}\n")


if __name__ == "__main__":
    sys.exit(main(sys.argv))
