"""Limits the number of the jobs' tasks, and reads a job's tasks and memory. All calls block.

A *task* is a process or a thread. The limits leave tasks for the agent and the supervisors, which
run outside the jobs' cgroups. Source: kernel documentation, cgroup-v2 and cgroup-v1/pids.
"""

import contextlib
from collections.abc import Sequence
from math import inf
from pathlib import Path
from typing import NamedTuple

from cluster.base import system

JOB_TASKS_RATIO = 0.7
"""The fraction of the node's task limit that one job may use."""
ALL_JOBS_TASKS_RATIO = 0.8
_KERNEL_LIMITS = (Path("/proc/sys/kernel/pid_max"), Path("/proc/sys/kernel/threads-max"))
_UNRECLAIMABLE = (("total_rss", "total_shmem"), ("anon", "shmem"))
"""The keys of memory.stat in cgroup v1, and in v2."""


class TaskCount(NamedTuple):
    """A job's tasks, and their limits. An unknown limit is infinite."""

    tasks_count: int
    job_limit: float
    shared_limit: float
    """The limit of all jobs together."""


def limit_tasks(group: Path) -> None:
    """Limit a job's cgroup and its parent, if they have the pids controller."""
    if not (group / "pids.max").exists():
        return
    limit = _node_limit(group.parent.parents)
    for path, ratio in ((group, JOB_TASKS_RATIO), (group.parent, ALL_JOBS_TASKS_RATIO)):
        if limit < inf:
            with contextlib.suppress(OSError):
                (path / "pids.max").write_text(str(int(ratio * limit)), encoding="ascii")


def count_tasks(groups: Sequence[Path], pids: Sequence[int]) -> TaskCount:
    """Count a job's tasks. Without the pids controller, count its processes."""
    for group in groups:
        if (count := _number(group / "pids.current")) is not None:
            job_limit = _number(group / "pids.max") or inf
            return TaskCount(count, job_limit, _number(group.parent / "pids.max") or inf)
    return TaskCount(len(pids), inf, ALL_JOBS_TASKS_RATIO * _node_limit(()))


def memory_in_use(groups: Sequence[Path], pids: Sequence[int]) -> int:
    """Return a job's memory in bytes, without the page cache that the kernel can reclaim.

    Without the memory controller, pages that the job's processes share count for each of them.
    """
    for group in groups:
        values = dict(line.partition(" ")[::2] for line in _text(group / "memory.stat").split("\n"))
        for keys in _UNRECLAIMABLE:
            if keys[0] in values:
                return sum(int(values.get(key, 0)) for key in keys)
    resident_pages = (_text(Path(f"/proc/{pid}/statm")).split()[1:2] for pid in pids)
    return system.PAGE_BYTES * sum(int(pages[0]) for pages in resident_pages if pages)


def _node_limit(enclosing_groups: Sequence[Path]) -> float:
    """Return the lowest limit of the kernel and these cgroups, such as a container's."""
    files = (*_KERNEL_LIMITS, *(group / "pids.max" for group in enclosing_groups))
    return min(_number(file) or inf for file in files)


def _number(path: Path) -> int | None:
    text = _text(path)
    return int(text) if text.isdecimal() else None


def _text(path: Path) -> str:
    try:
        return path.read_text(encoding="ascii").strip()
    except OSError, ValueError:
        return ""
