"""Reads NVMe SMART logs, with one call per drive and a deadline because drives can hang.

Source: NVM Express Base Specification 2.0, "SMART / Health Information"; linux/nvme_ioctl.h.
"""

import ctypes
import os
import struct
from collections.abc import Callable, Mapping
from functools import partial

from cluster.base import system
from esnode.drivers.calls import DeviceCalls, DeviceCallTimeout
from esnode.drivers.files import explain_error
from esnode.model.readings.hardware import NvmeHealth

DEADLINE_SECONDS = 1.0

NEEDS_PRIVILEGE = (
    "reading drive wear, spare capacity and media errors requires CAP_SYS_ADMIN; run the agent "
    "as root, or use smartctl_exporter or `nvme smart-log`"
)

ADMIN_COMMAND = 0xC0484E41
"""NVME_IOCTL_ADMIN_CMD."""
_COMMAND = struct.Struct("=BBHIIIQQIIIIIIIIII")
"""struct nvme_passthru_cmd. `timeout_ms` stays 0 (the default) because a timeout makes the kernel
reset the drive.
"""
_GET_LOG_PAGE = 0x02
_SMART_LOG = 0x02
_WHOLE_DRIVE = 0xFFFFFFFF
LOG_BYTES = 512

_WARNINGS = (
    "spare_low", "temperature", "reliability_degraded", "read_only", "backup_failed",
    "persistent_memory",
)  # fmt: skip
"""Critical warning names, by bit."""

Ioctl = Callable[[int, int, bytearray], int]
"""Signature of `fcntl.ioctl`, replaceable in tests."""


class DriveFault(Exception):
    """A drive rejected the SMART log request."""


class NvmeDrives:
    """Reads the SMART logs of NVMe drives."""

    def __init__(
        self, *, ioctl: Ioctl = system.ioctl, deadline_seconds: float = DEADLINE_SECONDS
    ) -> None:
        self._ioctl = ioctl
        self._calls = DeviceCalls(deadline_seconds)
        self._is_forbidden = False
        """Permanent, since the process cannot gain privileges."""

    def read(self, paths: Mapping[str, str]) -> dict[str, NvmeHealth | str]:
        """Return health or an error message per drive. `paths` maps names to device files."""
        if self._is_forbidden:
            return dict.fromkeys(paths, NEEDS_PRIVILEGE)
        answers = self._calls.run(
            {name: partial(_read_log, path, self._ioctl) for name, path in paths.items()}
        )
        health: dict[str, NvmeHealth | str] = {}
        for name, answer in answers.items():
            if isinstance(answer, bytes):
                health[name] = parse_health(answer)
            elif isinstance(answer, PermissionError):
                self._is_forbidden = True
                health[name] = NEEDS_PRIVILEGE
            elif isinstance(answer, OSError):
                health[name] = explain_error(paths[name], answer).reason
            elif isinstance(answer, DriveFault | DeviceCallTimeout):
                health[name] = str(answer)
            else:
                raise answer
        return health


def parse_health(log: bytes) -> NvmeHealth:
    """Parse a 512-byte SMART log page."""

    def count(offset: int) -> int:
        return int.from_bytes(log[offset : offset + 16], "little")

    # Byte offsets from the specification. Counters are 128 bits wide.
    return NvmeHealth(
        warnings=tuple(name for bit, name in enumerate(_WARNINGS) if log[0] >> bit & 1),
        spare_ratio=log[3] / 100,
        spare_threshold_ratio=log[4] / 100,
        wear_ratio=log[5] / 100,
        unsafe_shutdowns_total=count(144),
        media_errors_total=count(160),
    )


def _read_log(path: str, ioctl: Ioctl) -> bytes:
    log = ctypes.create_string_buffer(LOG_BYTES)
    words = (LOG_BYTES // 4 - 1) << 16 | _SMART_LOG  # dword count minus one, and log ID
    # In order: opcode, flags, reserved, namespace, cdw2, cdw3, metadata, buffer address, metadata
    # length, buffer length; then cdw10 to cdw15, timeout and result.
    command = bytearray(
        _COMMAND.pack(
            *(_GET_LOG_PAGE, 0, 0, _WHOLE_DRIVE, 0, 0, 0, ctypes.addressof(log), 0, LOG_BYTES),
            *(words, 0, 0, 0, 0, 0, 0, 0),
        )
    )
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        status = ioctl(descriptor, ADMIN_COMMAND, command)
    finally:
        os.close(descriptor)
    if status:
        raise DriveFault(f"{path} refuses its SMART log with NVMe status {status:#x}")
    return log.raw
