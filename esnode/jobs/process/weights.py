"""Reads and sets the CPU weight of a job's cgroup.

Weights apply only among sibling cgroups under CPU contention. Source: kernel documentation,
cgroup-v2 (cpu.weight, 1 to 10000) and sched-design-CFS (cpu.shares, at least 2).
"""

import os
from collections.abc import Iterable
from pathlib import Path

from cluster.base.structs import dataclass

SETTINGS = (("cpu.weight", 1), ("cpu.shares", 2))
"""(file, lowest value)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CpuWeight:
    """A cgroup's CPU weight setting."""

    path: Path
    value: int
    lowest: int


def read_cpu_weight(groups: Iterable[Path]) -> CpuWeight | None:
    """Read a job's CPU weight; None without a cpu controller."""
    for folder in groups:
        for name, lowest in SETTINGS:
            value = read_weight(folder / name)
            if value is not None:
                return CpuWeight(path=folder / name, value=value, lowest=lowest)
    return None


def read_weight(path: Path) -> int | None:
    """Read a weight file; None on error."""
    try:
        return int(path.read_text(encoding="ascii"))
    except OSError, ValueError:
        return None


def set_weight(path: Path, value: int) -> str:
    """Write an existing weight file and verify it; return the error, or an empty string."""
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            os.write(descriptor, str(value).encode())
        finally:
            os.close(descriptor)
    except OSError as error:
        return f"{path}: {error.strerror}"
    current_weight = read_weight(path)
    if current_weight != value:
        return f"{path}: reads {current_weight} after {value} was written"
    return ""


def why_no_weights(parents: Iterable[Path]) -> str:
    """Return why CPU weights are unavailable; empty if they are available."""
    for parent in parents:
        controllers = parent / "cgroup.subtree_control"
        try:
            has_v2_controller = "cpu" in controllers.read_text(encoding="ascii").split()
        except OSError:
            has_v2_controller = False
        if has_v2_controller or (parent / "cpu.shares").exists():
            return ""
    return "job cgroups have no cpu controller"
