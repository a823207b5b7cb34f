"""Denies a job's cgroup the device files of other GPUs, and nothing else.

cgroup v2 has no file for this, only an eBPF hook. systemd's `DeviceAllow=` is a list of what is
allowed, which would also deny devices whose driver loads later, such as `nvidia-uvm`.

Sources: the kernel's cgroup-v1/devices and bpf/standardization/instruction-set; linux/bpf.h.
"""

import ctypes
import errno
import os
import platform
import stat
import struct
from collections.abc import Sequence
from pathlib import Path

import structlog

from esnode.base.syscalls import syscall

log = structlog.get_logger("esnode.jobs")

_Device = tuple[int, int]
"""The major and minor number of a character device."""

_SYS_BPF = {"x86_64": 321, "aarch64": 280}
_PROG_LOAD = 5
_PROG_ATTACH = 8
_PROG_TYPE_CGROUP_DEVICE = 15
_ATTACH_CGROUP_DEVICE = 6
_ALLOW_MULTI = 2
"""The programs of parent and child cgroups apply too."""
_CHARACTER_DEVICE = 2

# The opcodes of the eBPF instructions that the program uses.
_LOAD_WORD = 0x61
_AND = 0x57
_JUMP_UNLESS_EQUAL = 0x55
_MOVE = 0xB7
_EXIT = 0x95
_RESULT, _REQUEST, _TYPE, _MAJOR, _MINOR = range(5)
"""Registers. The request is a `struct bpf_cgroup_dev_ctx`."""


def deny_gpus(groups: Sequence[str], minors: Sequence[int], device_folder: Path) -> bool:
    """Deny these NVIDIA GPUs in a job's new cgroups; return whether all are denied, or none."""
    devices = [_device(device_folder / f"nvidia{minor}", minor) for minor in minors]
    found_devices = [device for device in devices if device is not None]
    if not devices or len(found_devices) < len(devices):
        return False

    # The file `devices.deny` marks a cgroup v1. In v2, a BPF program denies devices instead.
    for group in map(Path, groups):
        if (group / "devices.deny").exists():
            for major, minor in found_devices:  # an error fails the start, since some may be denied
                (group / "devices.deny").write_text(f"c {major}:{minor} rwm")
            return True
        if (group / "cgroup.controllers").exists():
            try:
                _attach(group, _program(found_devices))
            except OSError as error:
                log.info("other_gpus_not_denied", detail=error.strerror)
                return False
            return True
    return False


def _device(path: Path, minor: int) -> _Device | None:
    """Return the numbers of a GPU's device file; None unless it is what its name says."""
    try:
        status = path.stat()
    except OSError:
        return None
    if not stat.S_ISCHR(status.st_mode) or os.minor(status.st_rdev) != minor:
        return None
    return os.major(status.st_rdev), minor


def _instruction(
    code: int, register: int = 0, value: int = 0, *, source: int = 0, offset: int = 0
) -> bytes:
    return struct.pack("<BBhi", code, source << 4 | register, offset, value)


def _program(denied: Sequence[_Device]) -> list[bytes]:
    """Return a program that returns 0 for these character devices, and 1 for all else."""
    # For each device: skip to the next device unless both numbers match, and otherwise deny. A
    # jump's `offset` is the number of instructions to skip.
    comparisons = []
    for major, minor in denied:
        comparisons += [
            _instruction(_JUMP_UNLESS_EQUAL, _MAJOR, major, offset=3),
            _instruction(_JUMP_UNLESS_EQUAL, _MINOR, minor, offset=2),
            _instruction(_MOVE, _RESULT, 0),
            _instruction(_EXIT),
        ]
    return [
        _instruction(_LOAD_WORD, _TYPE, source=_REQUEST, offset=0),
        _instruction(_LOAD_WORD, _MAJOR, source=_REQUEST, offset=4),
        _instruction(_LOAD_WORD, _MINOR, source=_REQUEST, offset=8),
        _instruction(_AND, _TYPE, 0xFFFF),  # the upper half is the kind of access
        _instruction(_JUMP_UNLESS_EQUAL, _TYPE, _CHARACTER_DEVICE, offset=len(comparisons)),
        *comparisons,
        _instruction(_MOVE, _RESULT, 1),
        _instruction(_EXIT),
    ]


def _attach(group: Path, program: Sequence[bytes]) -> None:
    """Attach a program to a cgroup, for as long as that exists. Raises `OSError`."""
    code = ctypes.create_string_buffer(b"".join(program))
    license_name = ctypes.create_string_buffer(b"Apache-2.0")
    addresses = map(ctypes.addressof, (code, license_name))
    loaded = _bpf(
        _PROG_LOAD, struct.pack("<IIQQ", _PROG_TYPE_CGROUP_DEVICE, len(program), *addresses)
    )
    try:
        folder = os.open(group, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            request = struct.pack("<IIII", folder, loaded, _ATTACH_CGROUP_DEVICE, _ALLOW_MULTI)
            _bpf(_PROG_ATTACH, request)
        finally:
            os.close(folder)
    finally:
        os.close(loaded)


def _bpf(command: int, attributes: bytes) -> int:
    number = _SYS_BPF.get(platform.machine())
    if number is None:
        raise OSError(errno.ENOSYS, f"bpf(2) is not known on {platform.machine()}")
    buffer = ctypes.create_string_buffer(attributes)
    return syscall(number, command, ctypes.addressof(buffer), len(attributes))
