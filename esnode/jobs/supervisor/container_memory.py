"""Notices that the OOM killer has ended a process in a job's container.

The engine puts a container into a cgroup of its own, and removes that cgroup with its counter as
soon as the container exits. Podman 4.3 does not report a killed worker either. So a thread finds
the cgroup, and reads the counter often enough to see a kill just before the exit.
"""

import _thread
import os
import time

from esnode.base.oom import count_oom_kills
from esnode.jobs.hook.esnode_hook.process_environments import EnvironmentReader
from esnode.jobs.supervisor.processes import all_pids

CGROUP_ROOT = "/sys/fs/cgroup"
_POLL_SECONDS = 0.025
_SEARCH_SECONDS = 0.1
_SEARCHES_PER_PROCESS = 50
"""A container's first process gets its environment some time after its pid."""
_ID_DIGITS = 64


class ContainerMemory:
    """Watches the container of one start of a job's command. Create it before that start."""

    def __init__(self, job_id: str) -> None:
        self._tag = f"ESNODE_JOB_ID={job_id}".encode()
        self._searches = dict.fromkeys(all_pids(), _SEARCHES_PER_PROCESS)
        """How often each process was examined."""
        self._environments = EnvironmentReader()
        self._is_closed = False
        self.has_oom_kill = False

    def start(self) -> None:
        """Start watching. A job that has used up its user's threads runs unwatched."""
        try:
            _thread.start_new_thread(self._watch, ())
        except RuntimeError:
            return

    def close(self) -> None:
        """Stop watching."""
        self._is_closed = True

    def _watch(self) -> None:
        path = ""
        while not self._is_closed and not self.has_oom_kill:
            path = path or self._find_cgroup()
            self.has_oom_kill = bool(path and count_oom_kills([path]))
            time.sleep(_POLL_SECONDS if path else _SEARCH_SECONDS)

    def _find_cgroup(self) -> str:
        """Return the memory cgroup of a new process in a container that has the job's tag."""
        self._searches = {pid: self._searches.get(pid, 0) + 1 for pid in all_pids()}
        young = (pid for pid, count in self._searches.items() if count <= _SEARCHES_PER_PROCESS)
        paths = {pid: path for pid in young if (path := _container_cgroup(pid))}
        answers, _ = self._environments.read(paths)
        for pid, environment in answers.items():
            if isinstance(environment, bytes) and self._tag in environment.split(b"\0"):
                return paths[pid]
        return ""


def _container_cgroup(pid: int) -> str:
    try:
        with open(f"/proc/{pid}/cgroup", encoding="utf-8", errors="replace") as file:
            return container_cgroup(file.read())
    except OSError:
        return ""


def container_cgroup(listing: str) -> str:
    """Return the memory cgroup in a /proc/PID/cgroup; empty unless it is a container's own.

    Engines name that cgroup by the container's ID. Any other may count the kills of other work.
    """
    paths = {}
    for line in listing.splitlines():
        _, _, rest = line.partition(":")
        controllers, _, path = rest.partition(":")
        paths.update(dict.fromkeys(controllers.split(","), path))
    hierarchy = "memory" if "memory" in paths else ""  # cgroup v1, or else v2
    path = paths.get(hierarchy, "")
    words = path.replace("/", "-").replace(".", "-").split("-")
    # Podman's monitor can have the job's variables too, and runs in libpod-conmon-ID.scope.
    if "conmon" in words or not any(len(word) == _ID_DIGITS for word in words):
        return ""
    return os.path.join(CGROUP_ROOT, hierarchy, path.lstrip("/"))
