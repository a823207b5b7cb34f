"""SMART logs of NVMe drives, read through a fake ioctl."""

import ctypes
import errno
import struct
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from esnode.drivers.nvme import ADMIN_COMMAND, LOG_BYTES, NEEDS_PRIVILEGE, NvmeDrives
from esnode.model.readings.hardware import HardwareReading, NvmeHealth
from esnode.telemetry.collectors.hardware import HardwareCollector
from tests.support.builders.host_trees import root_of, write_tree

WORN = {0: 0b1001, 3: 7, 4: 10, 5: 103, 144: 17, 160: 0x2C, 161: 0x01}


def answering(log: dict[int, int], asked: list[int] | None = None) -> Callable[..., int]:
    """Return a fake ioctl that copies this SMART log into the command's buffer."""

    def ioctl(descriptor: int, request: int, command: bytearray) -> int:
        assert (request, len(command)) == (ADMIN_COMMAND, 72)
        opcode, namespace = command[0], struct.unpack_from("=I", command, 4)[0]
        address, length, words = (
            struct.unpack_from(form, command, at)[0]
            for form, at in (("=Q", 24), ("=I", 36), ("=I", 40))
        )
        assert (opcode, namespace, length, words) == (2, 0xFFFFFFFF, LOG_BYTES, 0x007F0002)
        content = bytes(log.get(place, 0) for place in range(LOG_BYTES))
        ctypes.memmove(address, content, LOG_BYTES)
        if asked is not None:
            asked.append(descriptor)
        return 0

    return ioctl


def collector(tmp_path: Path, ioctl: Callable[..., int], *names: str) -> HardwareCollector:
    files: dict[str, str | bytes | None] = {}
    for name in names:
        files |= {f"sys/class/nvme/{name}/state": "live\n", f"dev/{name}": ""}
    nvme = NvmeDrives(ioctl=ioctl, deadline_seconds=0.2)
    return HardwareCollector(root_of(write_tree(tmp_path, files)), nvme=nvme)


def reasons(reading: HardwareReading) -> dict[str, str]:
    return {one.what: one.reason for one in reading.absent if one.what.startswith("drive")}


def test_drive_reports_its_wear(tmp_path: Path) -> None:
    reading = collector(tmp_path, answering(WORN), "nvme0").read()

    assert reading.drives[0].health == NvmeHealth(
        warnings=("spare_low", "read_only"),
        spare_ratio=0.07,
        spare_threshold_ratio=0.1,
        wear_ratio=1.03,
        unsafe_shutdowns_total=17,
        media_errors_total=300,
    )
    assert reasons(reading) == {}


@pytest.mark.parametrize("code", [errno.EACCES, errno.EPERM])
def test_drives_are_not_queried_again_without_privilege(tmp_path: Path, code: int) -> None:
    asked = []

    def refuse(descriptor: int, request: int, command: bytearray) -> int:
        asked.append(descriptor)
        raise OSError(code, "")

    hardware = collector(tmp_path, refuse, "nvme0")
    hardware.read()

    reading = hardware.read()

    assert len(asked) == 1
    assert reading.drives[0].health is None
    assert reasons(reading) == {"drive_wear": NEEDS_PRIVILEGE}


def test_hung_or_failing_drive_does_not_affect_others(tmp_path: Path) -> None:
    wakes, answer = threading.Event(), answering(WORN)

    def one_hangs(descriptor: int, request: int, command: bytearray) -> int:
        name = Path(f"/proc/self/fd/{descriptor}").readlink().name
        if name == "nvme0":
            wakes.wait(30.0)
        return 0x4002 if name == "nvme1" else answer(descriptor, request, command)

    reading = collector(tmp_path, one_hangs, "nvme0", "nvme1", "nvme2").read()
    wakes.set()

    assert [one.health is not None for one in reading.drives] == [False, False, True]
    why = reasons(reading)
    assert "timed out after 0.2 s" in why["drive_wear:nvme0"]
    assert "NVMe status 0x4002" in why["drive_wear:nvme1"]
