"""The share of processors that a job's control group has: read, set, and read back.

Its own file because it is the one setting of a running job that is changed from outside, and put
back. On version 2 that is `cpu.weight`, on version 1 `cpu.shares`. A weight counts only against
groups beside it, and only while processors are short. It must not know why one is changed.
Source: kernel documentation, cgroup-v2 (cpu.weight, 1 to 10000) and sched-design-CFS (cpu.shares,
from 2 on).
"""

import os
from collections.abc import Iterable
from pathlib import Path

from cluster.base.structs import dataclass

SETTINGS = (("cpu.weight", 1), ("cpu.shares", 2))
"""(file, lowest value)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CpuWeight:
    """The setting of one group."""

    path: Path
    value: int
    lowest: int


def read_cpu_weight(groups: Iterable[Path]) -> CpuWeight | None:
    """The weight of a job by its groups; None where no controller gives it one."""
    for folder in groups:
        for name, lowest in SETTINGS:
            value = read_weight(folder / name)
            if value is not None:
                return CpuWeight(path=folder / name, value=value, lowest=lowest)
    return None


def read_weight(path: Path) -> int | None:
    """What is set there; None where it cannot be read."""
    try:
        return int(path.read_text(encoding="ascii"))
    except (OSError, ValueError):
        return None


def set_weight(path: Path, value: int) -> str:
    """Set it; why not, in one line, or nothing. Never makes a file."""
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            os.write(descriptor, str(value).encode())
        finally:
            os.close(descriptor)
    except OSError as error:
        return f"{path}: {error.strerror}"
    found = read_weight(path)
    return "" if found == value else f"{path}: reads {found} after {value} was written"


def why_no_weights(parents: Iterable[Path]) -> str:
    """Why jobs have no weight of their own here; empty where they have one."""
    for parent in parents:
        controllers = parent / "cgroup.subtree_control"
        try:
            has_new = "cpu" in controllers.read_text(encoding="ascii").split()
        except OSError:
            has_new = False
        if has_new or (parent / "cpu.shares").exists():
            return ""
    return "no control group of jobs has a controller for processors"
