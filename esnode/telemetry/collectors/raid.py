"""Software RAID state and disk identities.

Sources: kernel, drivers/md/md.c (md_seq_show, status_resync); udev's database in `/run/udev/data`.
"""

import re

from esnode.drivers.files import Unreadable, list_folder, read_text
from esnode.model.readings.system import ArrayReading, DiskIdentity
from esnode.telemetry.collectors.disk import is_whole_disk
from esnode.telemetry.collectors.root import HostRoot

# The patterns read entries of /proc/mdstat such as this one:
#
#   md0 : active raid1 sdb1[1](F) sda1[0]
#         1048512 blocks [2/1] [U_]
#         [==>......]  recovery = 12.6% (132096/1048512) finish=0.1min
#
# `_ARRAY` captures the name, state, members, size and the rest of the second line. `_MEMBER` finds
# each member's flag: (F) is failed and (S) is a spare. `_PRESENT` reads the required and active
# members from [2/1], and `_ACTION` reads the operation in progress.
_ARRAY = re.compile(r"^(md\S{1,60}) : ([\w-]{1,30})(.*)(?:\n +(\d{1,18}) blocks(.*))?", re.M)
_MEMBER = re.compile(r"\S\[\d{1,6}\](\(\w\))*")
_PRESENT = re.compile(r"\[(\d{1,6})/(\d{1,6})\] \[[U_]+\]")
_ACTION = re.compile(
    r"^ .*?\b(recovery|recover|resync|repair|check|reshape)\b *= *"
    r"(?:\S+ +\((\d{1,18})/(\d{1,18})|\w)",
    re.M,
)
_STATES = {
    "recovery": "recovering",
    "recover": "recovering",
    "repair": "resync",
    "reshape": "resync",
}
_BLOCK_BYTES = 1024
_STRIPED = re.compile(r"\b(raid0|linear)\b")
"""Levels without redundancy: all members are required and none is reported missing."""

_UDEV = {
    "ID_MODEL": "model", "ID_SERIAL_SHORT": "serial", "ID_REVISION": "revision",
    "ID_PATH": "path", "ID_WWN": "wwn",
}  # fmt: skip


def parse_arrays(text: str) -> tuple[ArrayReading, ...]:
    """Every array of `/proc/mdstat`, in its order."""
    starts = list(_ARRAY.finditer(text))
    ends = [start.start() for start in starts[1:]] + [len(text)]
    return tuple(
        _parse_array(start, text[start.end() : end])
        # `ends` has one entry even without arrays
        for start, end in zip(starts, ends, strict=False)
    )


def _parse_array(head: re.Match[str], rest: str) -> ArrayReading:
    """Parse one array, from the match of its first two lines and the text that follows."""
    name, state, members, blocks, details = head.groups("")
    flags = [match[1] for match in _MEMBER.finditer(members)]
    size_bytes = int(blocks or 0) * _BLOCK_BYTES  # an array without members has no size
    present = _PRESENT.search(details) if state != "inactive" else None
    required = 0
    active = 0
    if present is not None:
        required = int(present[1])
        active = int(present[2])
    elif _STRIPED.search(members):
        required = len(flags)
        active = required - flags.count("(F)")
    synced_bytes = size_bytes
    sync_total_bytes = 0
    if (action := _ACTION.search(rest)) is not None:
        operation, synced_blocks, total_blocks = action.groups()
        if state == "active":  # a pending resync must not hide a broken array
            state = _STATES.get(operation, operation)
        # DELAYED and PENDING operations have no progress yet.
        synced_bytes = int(synced_blocks or 0) * _BLOCK_BYTES
        sync_total_bytes = int(total_blocks or 0) * _BLOCK_BYTES
    return ArrayReading(
        array=name,
        state=state,
        disks_active=active,
        disks_failed=flags.count("(F)"),
        disks_spare=flags.count("(S)"),
        disks_required=required,
        size_bytes=size_bytes,
        synced_bytes=synced_bytes,
        sync_total_bytes=sync_total_bytes,
    )


def read_disks(root: HostRoot) -> tuple[DiskIdentity, ...]:
    """Read the udev identity of every disk."""
    names = list_folder(root.sys("block"))
    disks = []
    for name in () if isinstance(names, Unreadable) else names:
        numbers = read_text(root.sys(f"block/{name}/dev")) if is_whole_disk(name, None) else ""
        if isinstance(numbers, Unreadable) or ":" not in numbers:
            continue
        major, _, minor = numbers.strip().partition(":")
        text = read_text(root.within(f"/run/udev/data/b{major}:{minor}"))
        lines = [] if isinstance(text, Unreadable) else text.splitlines()
        properties = {}
        for line in lines:
            key, _, value = line.removeprefix("E:").partition("=")
            properties[key] = value
        known = {field: properties[key] for key, field in _UDEV.items() if key in properties}
        disks.append(DiskIdentity(device=name, major=major, minor=minor, **known))
    return tuple(disks)
