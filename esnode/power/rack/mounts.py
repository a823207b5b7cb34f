"""Detects state directories that do not survive a reboot.

A node that trades power must not keep its ledger in memory or in a container's writable layer.
"""

import os
from pathlib import Path

EPHEMERAL_FILE_SYSTEMS = frozenset(
    {"tmpfs", "ramfs", "overlay", "aufs", "devtmpfs", "squashfs", "rootfs"}
)
"""File system types whose contents are lost on reboot or container removal."""
MOUNTS = Path("/proc/self/mountinfo")


def ephemeral_reason(folder: Path, mounts: Path = MOUNTS) -> str | None:
    """Return why the directory is not persistent; None if it is, or if mounts are unreadable."""
    try:
        lines = mounts.read_text(encoding="utf-8", errors="replace").splitlines()
    except OSError:
        return None
    file_system = file_system_of(os.path.realpath(folder), lines)
    if file_system not in EPHEMERAL_FILE_SYSTEMS:
        return None
    return f"state_dir {folder} is on {file_system}, which does not survive a reboot"


def file_system_of(path: str, lines: list[str]) -> str | None:
    """Return the file system type of a path, given the lines of mountinfo."""
    mount = mount_of(path, lines)
    return mount[1] if mount else None


def mount_of(path: str, lines: list[str]) -> tuple[str, str] | None:
    """Return the mount point and the file system type of a path, given the lines of mountinfo.

    Source: proc_pid_mountinfo(5): fields 5 (mount point) and the first one after the hyphen.
    """
    longest = -1
    mount = None
    for line in lines:
        fields = line.split(" ")
        if "-" not in fields[6:] or len(fields) < 10:
            continue
        mount_point = _unescape(fields[4])
        kind = fields[fields.index("-", 6) + 1]
        is_above = path == mount_point or path.startswith(mount_point.rstrip("/") + "/")
        if is_above and len(mount_point) >= longest:  # a later mount hides an earlier one
            longest = len(mount_point)
            mount = mount_point, kind
    return mount


def _unescape(text: str) -> str:
    for escape, character in (("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")):
        text = text.replace(escape, character)
    return text
