"""Recognize GPU and hardware events in kernel log messages.

Patterns are anchored at the start, so look-alike messages with a program's prefix are ignored.
"""

import re
from collections.abc import Callable

from esnode.readings.events import XID
from esnode.telemetry.events.reports import (
    KERNEL_LOG,
    SXID,
    DriverLoaded,
    EventReport,
    Finding,
    GpuAddressMapping,
    short_address,
)
from esnode.telemetry.events.xids import FELL_OFF_BUS

_ADDRESS = r"([0-9a-fA-F]{4,8}:[0-9a-fA-F]{2}:[0-9a-fA-F]{2})(?:\.[0-7])?"
_ANY_ADDRESS = re.compile(rf"\b{_ADDRESS}\b")

Found = re.Match[str]
Make = Callable[[Found, float], Finding | None]

_PROCESS = re.compile(r"pid='?(\d{1,10}|<unknown>)'?,(?: name=([^,]{0,40}),)? ?")
_INSTANCE = r"(?: GPU-I:\d{1,3})?(?: GPU-CI:\d{1,3})?"
"""Optional MIG instance IDs."""
TEXT_CHARACTERS_MAX = 500
"""Per report; 500 events are persisted."""


def read_message(text: str, at_unix_seconds: float) -> Finding | None:
    """Parse a kernel message; return None if it is not a recognized event."""
    for first_word, form, make in _FORMS:
        if text.startswith(first_word) or not first_word:
            found = re.match(form, text)
            if found is not None:
                return make(found, at_unix_seconds)
    return None


def _xid(found: Found, at: float) -> EventReport:
    rest = found[3] or ""
    process = ""
    who = _PROCESS.match(rest)
    if who is not None:
        rest = rest[who.end() :]
        if who[1].isdigit():
            process = f"{who[2]} (pid {who[1]})" if who[2] else f"pid {who[1]}"
    return EventReport(
        source=KERNEL_LOG,
        kind=XID,
        at_unix_seconds=at,
        device=short_address(found[1]),
        code=int(found[2]),
        text=rest.strip()[:TEXT_CHARACTERS_MAX],
        process=process,
    )


def _fell_off(found: Found, at: float) -> EventReport | None:
    # Equivalent to Xid 79. Some drivers omit the number, and all do for a GPU that is already lost
    # at driver load.
    address = _ANY_ADDRESS.search(found[0])
    if address is None:
        return None
    return EventReport(
        source=KERNEL_LOG,
        kind=XID,
        at_unix_seconds=at,
        device=short_address(address[1]),
        code=FELL_OFF_BUS,
        text="GPU has fallen off the bus",
        is_echo=True,
    )


def _sxid(found: Found, at: float) -> EventReport:
    rest = found[3].strip()[:TEXT_CHARACTERS_MAX]
    return EventReport(
        source=KERNEL_LOG,
        kind=SXID,
        at_unix_seconds=at,
        device=short_address(found[1]),
        code=int(found[2]),
        text=rest,
        # "Severity ..." and "Data ..." lines are the registers of the line before them.
        is_echo=not rest.lower().startswith(("fatal", "non-fatal", "nonfatal")),
    )


def _naming(found: Found, at: float) -> GpuAddressMapping:
    return GpuAddressMapping(address=short_address(found[1]), uuid=found[2])


def _loaded(found: Found, at: float) -> DriverLoaded:
    return DriverLoaded(at_unix_seconds=at)


def _plain(kind: str) -> Callable[[Found, float], EventReport]:
    """Return a factory for node-wide reports of this kind."""

    def make(found: Found, at: float) -> EventReport:
        return EventReport(
            source=KERNEL_LOG, kind=kind, at_unix_seconds=at, text=found.string[:300]
        )

    return make


def _of_device(kind: str) -> Callable[[Found, float], EventReport]:
    """Return a factory for reports about the PCI device named in the message."""

    def make(found: Found, at: float) -> EventReport:
        address = _ANY_ADDRESS.search(found.string[:120])
        return EventReport(
            source=KERNEL_LOG,
            kind=kind,
            at_unix_seconds=at,
            device="" if address is None else short_address(address[1]),
            text=found.string[:300],
        )

    return make


def _killed(found: Found, at: float) -> EventReport:
    return EventReport(
        source=KERNEL_LOG,
        kind="oom_kill",
        at_unix_seconds=at,
        text=found.string[:300],
        process=f"{found[2]} (pid {found[1]})",
    )


def _hung(found: Found, at: float) -> EventReport:
    return EventReport(
        source=KERNEL_LOG,
        kind="hung_task",
        at_unix_seconds=at,
        text=found.string[:300],
        process=f"{found[1]} (pid {found[2]})",
    )


def _bus_error(found: Found, at: float) -> EventReport:
    is_corrected = found[1].startswith("Correct")  # newer kernels say "Correctable"
    return _of_device("pcie_corrected" if is_corrected else "pcie_uncorrected")(found, at)


def _memory_error(found: Found, at: float) -> EventReport:
    return _plain("memory_corrected" if found[1] == "CE" else "memory_uncorrected")(found, at)


def _firmware_report(found: Found, at: float) -> EventReport | None:
    is_corrected = found[1] == "corrected"
    return None if is_corrected else _plain("hardware_error")(found, at)


_FORMS: tuple[tuple[str, str, Make], ...] = (
    ("NVRM: Xid", rf"NVRM: Xid \((?:PCI:)?{_ADDRESS}{_INSTANCE}\): (\d{{1,6}})(?:, (.*))?", _xid),
    ("NVRM: GPU at", rf"NVRM: GPU at (?:PCI:)?{_ADDRESS}: (GPU-[0-9a-fA-F-]{{36}})", _naming),
    ("NVRM: loading", r"NVRM: loading NVIDIA ", _loaded),
    ("NVRM:", r"NVRM: .{0,200}has fallen off the bus", _fell_off),
    ("NVRM: The NVIDIA GPU", rf"NVRM: The NVIDIA GPU {_ADDRESS}.{{0,200}}fallen off the bus", _fell_off),
    ("nvidia-", rf"nvidia-nvswitch\d+: SXid \(PCI:{_ADDRESS}\): (\d{{1,6}}), (.*)", _sxid),
    ("amdgpu", r"amdgpu .{0,80}ring \S{1,40} timeout", _of_device("gpu_ring_timeout")),
    ("[drm", r"\[drm\S{0,60}(?: \[amdgpu\])?\] \*ERROR\* ring \S{1,40} timeout", _of_device("gpu_ring_timeout")),
    ("amdgpu", r"amdgpu .{0,80}GPU reset begin", _of_device("gpu_reset")),
    ("amdgpu", r"amdgpu .{0,80}GPU reset.{0,20}failed", _of_device("gpu_reset_failed")),
    ("amdgpu", r"amdgpu .{0,80}\d uncorrectable hardware errors", _of_device("gpu_memory_uncorrected")),
    ("Out of memory: Kill", r"Out of memory: Kill(?:ed)? process (\d{1,10}) \((.{0,40}?)\)", _killed),
    ("Memory cgroup", r"Memory cgroup out of memory: Kill(?:ed)? process (\d{1,10}) \((.{0,40}?)\)", _killed),
    ("INFO: task", r"INFO: task (.{1,40}):(\d{1,10}) blocked for more than \d+ seconds", _hung),
    ("mce: [Hardware", r"mce: \[Hardware Error\]: CPU \d+: Machine Check", _plain("machine_check")),
    ("EDAC ", r"EDAC \S{1,20}: \d+ (CE|UE) ", _memory_error),
    ("{", r"\{\d+\}\[Hardware Error\]: event severity: (\w+)", _firmware_report),
    ("", r"\S{1,40} [0-9a-f:.]{7,16}: (?:AER: )?PCIe Bus Error: severity=(\w+)", _bus_error),
)  # fmt: skip
"""(prefix, pattern, factory); the first match wins. Patterns are compiled on first use."""
