"""Detects that the kernel's OOM killer has ended one of a job's processes."""

import contextlib
from collections.abc import Iterable

OOM_WARNING = (
    "out of memory: the kernel killed one of the job's processes, so its results may be incomplete"
)


def has_oom_kill(paths: Iterable[object]) -> bool:
    """Return whether the OOM killer has ended a process in the cgroups at these paths."""
    for path in paths:
        for name in ("memory.events", "memory.oom_control"):  # cgroup v2 and v1
            with contextlib.suppress(OSError), open(f"{path}/{name}", encoding="ascii") as file:
                if any(line.startswith("oom_kill ") and line.split()[1] != "0" for line in file):
                    return True
    return False
