"""Recognize GPU and hardware events in kernel log messages.

Patterns are anchored at the start, so look-alike messages with a program's prefix are ignored.
Source: Linux 6.12 (x86 MCE, EDAC, APEI, arm64 traps, amdgpu, i915, xe, habanalabs, nvme, mlx5),
and 6.16 for AMD's reset reasons.

`read_message` tries the patterns in `_FORMS`, at the end of the file. Each pattern has a *factory*
that turns the match and the time into a finding. An Xid is an error code of NVIDIA's GPU driver,
and an SXid is one of an NVSwitch. An *echo* is one of several messages about the same fault, and is
not counted again.
"""

import re
from collections.abc import Callable

from cluster.base.structs import replace
from esnode.model.readings.events import XID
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
"""Matches the process at the start of an Xid's text: ``pid=4711, name=python3,``."""
_INSTANCE = r"(?: GPU-I:\d{1,3})?(?: GPU-CI:\d{1,3})?"
"""Optional MIG instance IDs."""
_UNCORRECTED_OR_DEFERRED = 1 << 61 | 1 << 44
"""Bits of an x86 machine check bank's status register."""
TEXT_CHARACTERS_MAX = 500
"""Per report; 500 events are persisted."""


def read_message(text: str, at_unix_seconds: float) -> Finding | None:
    """Parse a kernel message; return None if it is not a recognized event."""
    for first_word, form, make in _FORMS:
        if text.startswith(first_word) or not first_word:
            match = re.match(form, text)
            if match is not None:
                return make(match, at_unix_seconds)
    return None


def _xid(match: Found, at: float) -> EventReport:
    address, code, rest = match.groups("")
    process = ""
    if named := _PROCESS.match(rest):
        rest = rest[named.end() :]
        pid, name = named.groups()
        if pid.isdigit():
            process = f"{name} (pid {pid})" if name else f"pid {pid}"
    return EventReport(
        source=KERNEL_LOG,
        kind=XID,
        at_unix_seconds=at,
        device=short_address(address),
        code=int(code),
        text=rest.strip()[:TEXT_CHARACTERS_MAX],
        process=process,
    )


def _fell_off(match: Found, at: float) -> EventReport | None:
    # Equivalent to Xid 79. Some drivers omit the number, and all do for a GPU that is already lost
    # at driver load.
    address = _ANY_ADDRESS.search(match[0])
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


def _sxid(match: Found, at: float) -> EventReport:
    rest = match[3].strip()[:TEXT_CHARACTERS_MAX]
    return EventReport(
        source=KERNEL_LOG,
        kind=SXID,
        at_unix_seconds=at,
        device=short_address(match[1]),
        code=int(match[2]),
        text=rest,
        # "Severity ..." and "Data ..." lines are the registers of the line before them.
        is_echo=not rest.lower().startswith(("fatal", "non-fatal", "nonfatal")),
    )


def _address_mapping(match: Found, at: float) -> GpuAddressMapping:
    return GpuAddressMapping(address=short_address(match[1]), uuid=match[2])


def _driver_loaded(match: Found, at: float) -> DriverLoaded:
    return DriverLoaded(at_unix_seconds=at)


def _of_node(kind: str) -> Callable[[Found, float], EventReport]:
    """Return a factory for node-wide reports of this kind."""

    def make(match: Found, at: float) -> EventReport:
        return EventReport(
            source=KERNEL_LOG, kind=kind, at_unix_seconds=at, text=match.string[:300]
        )

    return make


def _of_device(kind: str) -> Callable[[Found, float], EventReport]:
    """Return a factory for reports about the PCI device named in the message."""

    def make(match: Found, at: float) -> EventReport:
        address = _ANY_ADDRESS.search(match.string[:120])
        return EventReport(
            source=KERNEL_LOG,
            kind=kind,
            at_unix_seconds=at,
            device="" if address is None else short_address(address[1]),
            text=match.string[:300],
        )

    return make


def _oom_kill(match: Found, at: float) -> EventReport:
    pid, name = match.groups()
    return EventReport(
        source=KERNEL_LOG,
        kind="oom_kill",
        at_unix_seconds=at,
        text=match.string[:300],
        process=f"{name} (pid {pid})",
    )


def _hung_task(match: Found, at: float) -> EventReport:
    name, pid = match.groups()
    return EventReport(
        source=KERNEL_LOG,
        kind="hung_task",
        at_unix_seconds=at,
        text=match.string[:300],
        process=f"{name} (pid {pid})",
    )


def _bus_error(match: Found, at: float) -> EventReport:
    is_corrected = match[1].startswith("Correct")  # newer kernels say "Correctable"
    kind = "pcie_corrected" if is_corrected else "pcie_uncorrected"
    return _of_device(kind)(match, at)


def _memory_error(match: Found, at: float) -> EventReport:
    kind = "memory_corrected" if match[1] == "CE" else "memory_uncorrected"
    return _of_node(kind)(match, at)


def _firmware_report(match: Found, at: float) -> EventReport | None:
    return None if match[1] in ("corrected", "info") else _of_node("hardware_error")(match, at)


def _bank_status(match: Found, at: float) -> EventReport:
    is_corrected = not int(match[1], 16) & _UNCORRECTED_OR_DEFERRED
    kind = "machine_check_corrected" if is_corrected else "machine_check"
    return _of_node(kind)(match, at)


def _echo(make: Callable[[Found, float], EventReport]) -> Make:
    """Mark a message as one of several that the kernel logs for the same fault."""
    return lambda match, at: replace(make(match, at), is_echo=True)


def _driver_message(match: Found, at: float) -> Finding | None:
    for form, make in _DRIVER_FORMS:
        if re.search(form, match.string[:300]):
            return make(match, at)
    return None


_GPU_DRIVERS = ("NVRM", "nvidia", "amdgpu", "kfd", "[drm", "i915", "xe", "habanalabs", "accel")
_INIT_FAILED = _echo(_of_device("gpu_init_failed"))
_RESET_FAILED = _echo(_of_device("gpu_reset_failed"))
_UNRESPONSIVE = _echo(_of_device("gpu_unresponsive"))
_GPU_ERROR = _echo(_of_device("gpu_hardware_error"))
_MACHINE_CHECK = _of_node("machine_check")

_DRIVER_FORMS: tuple[tuple[str, Make], ...] = (
    # Messages that quote a process name come first, so that the name cannot match a fatal form.
    (r"ring \S{1,40} timeout|GPU HANG: ecode|Timedout job: |submission \d+ has not finished", _of_device("gpu_ring_timeout")),
    (r"RmInitAdapter failed|rm_init_adapter failed|Cannot initialize GSP firmware RM", _INIT_FAILED),
    (r"This PCI I/O region assigned to your NVIDIA device is invalid|does not have the necessary power cables", _INIT_FAILED),
    # -19 (ENODEV) and -517 (EPROBE_DEFER) mean that the driver declined or postponed the device.
    (r"probe (?:of|with driver) \S+ failed with error -(?!19\b|517\b)", _INIT_FAILED),
    (r"Fatal error during GPU init|amdgpu_device_ip_init failed|Device initialization failed", _INIT_FAILED),
    (r"Failed to (?:re-)?initialize (?:GPU\S* declaring it wedged|.{0,60} is NOT usable)", _INIT_FAILED),
    (r"GPU reset begin|Resetting chip for |GT\d+: reset started|Going to reset device\s*$", _of_device("gpu_reset")),
    (r"GPU reset.{0,20}failed", _of_device("gpu_reset_failed")),
    (r"GPU Recovery Failed|ASIC reset failed|GPU reset end with ret = -|PCIe error recovery failed", _RESET_FAILED),
    (r"Failed to reset chip|GT\d+: reset failed|Failed to reset! Device is NOT usable", _RESET_FAILED),
    (r"declared device \S+ as wedged|device wedged, needs recovery|device unusable status is set", _UNRESPONSIVE),
    (r"device lost from bus|change power state from .{0,40}inaccessible", _UNRESPONSIVE),
    (r"\b[1-9]\d* uncorrectable hardware errors detected in total", _echo(_of_device("gpu_memory_uncorrected"))),
    (r"\b[1-9]\d* (?:new )?uncorrectable hardware errors", _of_device("gpu_memory_uncorrected")),
    (r"\b[1-9]\d* (?:new )?deferred hardware errors(?! detected in total)", _of_device("gpu_memory_deferred")),
    (r"uncorrectable hardware error ?\(|RAS poison consumption|poison is consumed|unrecoverable state", _GPU_ERROR),
    (r"bad pages \d+ reaches threshold|RAS records:\d+ exceed threshold|SMU: I'm not done with", _GPU_ERROR),
    (r"Device heartbeat failed|ECC error detected.{0,120}critical 1|reported (?:NON)?FATAL error", _GPU_ERROR),
    (r"ring \S{1,40} test failed|IB test failed on|Failed to reset GuC|GuC initialization failed", _GPU_ERROR),
    (r"MES(?:\(\d\))? failed to respon|(?:[hs]w_init|resume) of IP block <\w+> failed|PSP resume failed", _GPU_ERROR),
    (r"GPU over temperature range|Critical Temperature Fault|due to GPU [HS]W CTF", _echo(_of_device("gpu_overheated"))),
)  # fmt: skip
"""(pattern, factory) for the messages of GPU drivers; the first match wins.

The patterns are searched anywhere in a message, because its prefix differs between kernel versions.
"""


_FORMS: tuple[tuple[str | tuple[str, ...], str, Make], ...] = (
    ("NVRM: Xid", rf"NVRM: Xid \((?:PCI:)?{_ADDRESS}{_INSTANCE}\): (\d{{1,6}})(?:, (.*))?", _xid),
    ("NVRM: GPU at", rf"NVRM: GPU at (?:PCI:)?{_ADDRESS}: (GPU-[0-9a-fA-F-]{{36}})", _address_mapping),
    ("NVRM: loading", r"NVRM: loading NVIDIA ", _driver_loaded),
    ("NVRM:", r"NVRM: .{0,200}has fallen off the bus", _fell_off),
    ("NVRM: The NVIDIA GPU", rf"NVRM: The NVIDIA GPU {_ADDRESS}.{{0,200}}fallen off the bus", _fell_off),
    ("nvidia-", rf"nvidia-nvswitch\d+: SXid \(PCI:{_ADDRESS}\): (\d{{1,6}}), (.*)", _sxid),
    ("Out of memory: Kill", r"Out of memory: Kill(?:ed)? process (\d{1,10}) \((.{0,40}?)\)", _oom_kill),
    ("Memory cgroup", r"Memory cgroup out of memory: Kill(?:ed)? process (\d{1,10}) \((.{0,40}?)\)", _oom_kill),
    ("INFO: task", r"INFO: task (.{1,40}):(\d{1,10}) blocked for more than \d+ seconds", _hung_task),
    (("mce: ", "[Hardware"), r"(?:mce: )?\[Hardware Error\]: CPU \d+: Machine Check: \w+ Bank \d+: ([0-9a-f]{16})\b", _bank_status),
    (("mce: ", "[Hardware"), r"(?:mce: )?\[Hardware Error\]: CPU \d+: Machine Check", _MACHINE_CHECK),
    ("mce: ", r"mce: \[Hardware Error\]: Machine check: ", _MACHINE_CHECK),
    ("[Hardware", r"\[Hardware Error\]: (?:System Fatal error|Uncorrected, |Deferred error)", _MACHINE_CHECK),
    ("[Hardware", r"\[Hardware Error\]: CPU:\d+ .{0,30}MC\d+_STATUS\[[^|]{1,4}\|UE\|", _echo(_MACHINE_CHECK)),
    ("MCE: ", r"MCE: CPU\d+: machine check \((?:Severe|Fatal)\)", _MACHINE_CHECK),
    ("SError", r"SError Interrupt on CPU", _MACHINE_CHECK),
    ("Internal error", r"Internal error: synchronous (?:external abort|parity or ECC error)", _MACHINE_CHECK),
    ("Kernel panic", r"Kernel panic - not syncing: .{0,60}(?:[Mm]achine check|SError|broadcast exception)", _MACHINE_CHECK),
    ("Kernel panic", r"Kernel panic - not syncing: .{0,20}Fatal hardware error", _of_node("hardware_error")),
    # All ones is a failed read of the register, for which some kernels print every reason.
    ("x86/amd: ", r"x86/amd: Previous system reset reason \[(?!0xf{8})\w+\]: .{0,40}(?:thermal|uncorrected error|parity error)", _echo(_of_node("hardware_reset"))),
    ("nvme ", r"nvme nvme\d+: (?:controller is down|Device not ready; aborting|Disabling device after|Removing after probe failure)", _echo(_of_node("device_failed"))),
    ("mlx5_core ", r"mlx5_core \S+ .{0,60}(?:health compromised|Fatal error \d+ detected|health recovery failed)", _echo(_of_node("device_failed"))),
    ("NMI: ", r"NMI: (?:PCI system error|IOCK error)", _of_node("hardware_error")),
    (("watchdog: ", "NMI watchdog: ", "Watchdog "), r".{0,50}(?:detected hard LOCKUP|BUG: soft lockup)", _of_node("cpu_lockup")),
    ("mce: ", r"mce: Uncorrected hardware memory error", _echo(_of_node("memory_uncorrected"))),
    ("Memory failure", r"Memory failure: 0x\w+: (?:recovery action|Sending SIGBUS|Killing)", _echo(_of_node("memory_uncorrected"))),
    ("EDAC ", r"EDAC \S{1,20}: \d+ (CE|UE) ", _memory_error),
    (("{", "[Hardware"), r"(?:\{\d+\})?\[Hardware Error\]: event severity: (\w+)", _firmware_report),
    ("", r"\S{1,40} [0-9a-f:.]{7,16}: (?:AER: )?PCIe Bus Error: severity=(\w+)", _bus_error),
    ("pcieport ", r"pcieport \S+ (?:DPC: containment event|AER: [Dd]evice recovery failed)", _echo(_of_device("pcie_uncorrected"))),
    (_GPU_DRIVERS, r"(?:NVRM|nvidia(?:-nvswitch)?|amdgpu|kfd|i915|xe|habanalabs|accel)[ :]|\[drm", _driver_message),
)  # fmt: skip
"""(prefix, pattern, factory); the first match wins. Patterns are compiled on first use."""
