"""Finds processes whose open NVIDIA device files prevent the kernel module from unloading.

Uses procfs because the driver may hang or misreport. A mapped file counts as open.
"""

import os
from pathlib import Path

from cluster.base.structs import dataclass

PREFIX = "/dev/nvidia"


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceHolder:
    """A process with NVIDIA device files open."""

    pid: int
    name: str
    files: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceHolders:
    """The processes found, and the number that could not be inspected."""

    found: tuple[DeviceHolder, ...]
    unseen_count: int


def own_device_files() -> tuple[str, ...]:
    """Return the NVIDIA device files that this process has open or mapped.

    Raises:
        OSError: /proc/self cannot be read.
    """
    own = Path("/proc/self")
    mapped = {
        line[line.index(PREFIX) :].removesuffix(" (deleted)")
        for line in (own / "maps").read_text(errors="replace").splitlines()
        if PREFIX in line
    }
    return tuple(sorted({*_open_files(own), *mapped}))


def find_holders(excluded_pid: int, procfs: Path = Path("/proc")) -> DeviceHolders:
    """Return processes with NVIDIA device files open, by PID, excluding PID `excluded_pid`."""
    holders: list[DeviceHolder] = []
    unseen_count = 0
    pids = sorted(int(entry.name) for entry in procfs.iterdir() if entry.name.isdecimal())
    for pid in pids:
        folder = procfs / str(pid)
        if pid == excluded_pid:
            continue
        try:
            files = _open_files(folder)
            name = (folder / "comm").read_text(errors="replace").strip()
        except PermissionError:
            unseen_count += 1
        except OSError:
            continue  # the process exited
        else:
            if files:
                holders.append(DeviceHolder(pid=pid, name=name, files=files))
    return DeviceHolders(found=tuple(holders), unseen_count=unseen_count)


def _open_files(folder: Path) -> tuple[str, ...]:
    files = set()
    for entry in os.listdir(folder / "fd"):
        try:
            target = os.readlink(folder / "fd" / entry)
        except FileNotFoundError:
            continue  # closed meanwhile
        if target.startswith(PREFIX):
            files.add(target.removesuffix(" (deleted)"))
    return tuple(sorted(files))
