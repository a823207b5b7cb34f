"""Who has the device files of NVIDIA's driver open: what keeps its kernel module from unloading.

Its own file because it asks the process table and not the driver, which may lie or hang. A file
that is closed and still mapped counts as open: the kernel thinks so too.
"""

import os
from pathlib import Path

from cluster.base.structs import dataclass

PREFIX = "/dev/nvidia"


@dataclass(frozen=True, slots=True, kw_only=True)
class Holder:
    """A process that has some open."""

    pid: int
    name: str
    files: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Holders:
    """Who was found, and how many processes could not be looked into."""

    found: tuple[Holder, ...]
    unseen_count: int


def own_device_files() -> tuple[str, ...]:
    """Those that this process has open or mapped.

    Raises:
        OSError: its own entry in /proc cannot be read, so nobody knows.
    """
    own = Path("/proc/self")
    mapped = {
        line[line.index(PREFIX) :].removesuffix(" (deleted)")
        for line in (own / "maps").read_text(errors="replace").splitlines()
        if PREFIX in line
    }
    return tuple(sorted({*_open_files(own), *mapped}))


def find_holders(besides: int, procfs: Path = Path("/proc")) -> Holders:
    """All processes that have some open, but for one, ascending by pid."""
    found: list[Holder] = []
    unseen_count = 0
    pids = sorted(int(entry.name) for entry in procfs.iterdir() if entry.name.isdecimal())
    for pid in pids:
        folder = procfs / str(pid)
        if pid == besides:
            continue
        try:
            files = _open_files(folder)
            name = (folder / "comm").read_text(errors="replace").strip()
        except PermissionError:
            unseen_count += 1
        except OSError:
            continue  # it has ended meanwhile
        else:
            if files:
                found.append(Holder(pid=pid, name=name, files=files))
    return Holders(found=tuple(found), unseen_count=unseen_count)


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
