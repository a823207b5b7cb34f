"""Detects that the kernel's OOM killer has ended one of a job's processes."""

import contextlib
from collections.abc import Iterable

OOM_WARNING = (
    "out of memory: the kernel killed one of the job's processes, so its results may be incomplete"
)


def count_oom_kills(paths: Iterable[object]) -> int:
    """Return how many processes the OOM killer has ended in the cgroups at these paths."""
    count = 0
    for path in paths:
        for name in ("memory.events", "memory.oom_control"):  # cgroup v2 and v1
            with contextlib.suppress(OSError), open(f"{path}/{name}", encoding="ascii") as file:
                count += sum(int(line.split()[1]) for line in file if line.startswith("oom_kill "))
    return count
