"""Catalog of NVIDIA Xid errors. See `nvlink` for the sub-codes of Xids 144 to 150.

Descriptions are paraphrased from
https://docs.nvidia.com/deploy/xid-errors/analyzing-xid-catalog.html (2025-10, Ampere and later) and
https://docs.nvidia.com/deploy/xid-errors/index.html (r555, older GPUs).
Xids 166, 170 and 173 to 176 come from nverror.h of driver 595, which gives no severities.
"""

import re

from esnode.telemetry.events.remedies import EventExplanation, Remedy, Severity

FELL_OFF_BUS = 79
RECOVERY_ACTION_CHANGED = 154

# Short names for the table below.
_FATAL = Severity.FATAL
_DEGRADED = Severity.DEGRADED
_APPLICATION = Severity.APPLICATION
_INFO = Severity.INFO
_NOTHING = Remedy.NOTHING
_RESTART = Remedy.RESTART_PROGRAM
_CHECK = Remedy.CHECK_PROGRAM
_RESET = Remedy.RESET_GPU
_REBOOT = Remedy.REBOOT_NODE
_VENDOR = Remedy.CONTACT_MAKER
_DRAIN = Remedy.DRAIN_AND_RESET
_FOLLOW = Remedy.FOLLOW_RECOVERY_ACTION
_DIAGNOSE = Remedy.FIELD_DIAGNOSTICS
_UPDATE = Remedy.UPDATE_SOFTWARE

Row = tuple[int, str, Severity, Remedy, Remedy | None, str]
"""(code, name, severity, remedy, remedy if it recurs, description)."""

_ENGINES: tuple[tuple[str, tuple[int, ...]], ...] = (
    ("copy engine", (39, 40, 41, 70, 71, 72, 75, 76, 77, 85, *range(126, 136))),
    ("video decoder", (68, 83, 84, 88, 89, 96, 97, 98)),
    ("JPEG decoder", (82, *range(99, 106))),
    ("optical flow engine", (86, 139)),
)
"""Engine types that have one Xid per instance."""

_ROWS: tuple[Row, ...] = (
    (8, "GPU stopped processing", _APPLICATION, _RESTART, _VENDOR, "A channel made no progress and was terminated."),
    (11, "invalid command stream", _APPLICATION, _RESTART, _CHECK, "The GPU received unrecognized commands."),
    (13, "graphics engine exception", _APPLICATION, _RESTART, _CHECK, "A kernel performed an illegal operation, usually an out-of-bounds access. Suspect the hardware if it recurs on one GPU with applications that work elsewhere."),
    (16, "display engine hung", _DEGRADED, _VENDOR, None, "Older GPUs: the display engine is not responding."),
    (18, "bus mastering disabled", _DEGRADED, _REBOOT, _VENDOR, "Older GPUs: the device cannot access host memory."),
    (24, "semaphore timeout", _APPLICATION, _RESTART, _VENDOR, "Older GPUs: waiting for a GPU semaphore timed out."),
    (25, "illegal command stream", _APPLICATION, _RESTART, _CHECK, "The GPU received illegal commands."),
    (31, "memory page fault", _APPLICATION, _RESTART, _CHECK, "An application accessed an unmapped address. Usually an application bug, rarely a driver or hardware fault."),
    (32, "corrupted command stream", _APPLICATION, _RESTART, _CHECK, "Commands were corrupted by the application or on the PCIe bus."),
    (37, "firmware error", _INFO, _NOTHING, _CHECK, "The context switch firmware received an unknown call."),
    (38, "firmware watchdog", _INFO, _NOTHING, _VENDOR, "The context switch firmware timed out."),
    (43, "GPU stopped processing", _APPLICATION, _NOTHING, _VENDOR, "An application faulted and was terminated; the GPU remains usable."),
    (44, "fault while switching contexts", _APPLICATION, _NOTHING, _VENDOR, "The graphics engine faulted during a context switch."),
    (45, "cleanup after another error", _APPLICATION, _NOTHING, _VENDOR, "GPU work was aborted because the application exited or an earlier Xid terminated it."),
    (46, "GPU stopped processing", _FATAL, _RESET, _VENDOR, "The GPU timed out processing submitted work."),
    (48, "double-bit ECC error", _FATAL, _DRAIN, _DIAGNOSE, "Uncorrectable memory error. If accompanied by Xid 63, the row is remapped at the next reset."),
    (54, "power cable missing", _DEGRADED, Remedy.CHECK_CABLES, _VENDOR, "The board has no auxiliary power."),
    (60, "video processor exception", _APPLICATION, _RESTART, _UPDATE, "The security and video processor refused a command."),
    (61, "microcontroller breakpoint", _FATAL, _RESET, _VENDOR, "Older GPUs: the power management controller stopped."),
    (62, "microcontroller halt", _FATAL, _RESET, _VENDOR, "The power management controller has halted."),
    (63, "row remapping pending", _DEGRADED, _NOTHING, None, "A faulty row or page was recorded and will be remapped at the next reset. The GPU remains usable."),
    (64, "row remapping failed", _FATAL, _RESET, _VENDOR, "A faulty row or page could not be recorded; the board may have no spare rows left."),
    (66, "illegal access by the driver", _INFO, _NOTHING, _UPDATE, "The driver made an illegal register access."),
    (67, "illegal access by the driver", _INFO, _NOTHING, _VENDOR, "The driver made an illegal register access."),
    (69, "graphics class error", _APPLICATION, _RESTART, _CHECK, "An application put the graphics engine in an invalid state."),
    (74, "NVLink error", _DEGRADED, _RESET, _VENDOR, "A link to another GPU or switch failed. If the peer also reports errors, investigate it first."),
    (78, "vGPU failed to start", _DEGRADED, _UPDATE, _UPDATE, "The host and guest drivers are incompatible."),
    (FELL_OFF_BUS, "GPU has fallen off the bus", _FATAL, _REBOOT, _VENDOR, "The GPU no longer responds over PCIe. Possible causes: power, seating, overheating or board failure."),
    (80, "corrupted data sent to the GPU", _APPLICATION, _RESTART, _CHECK, "Commands did not match their checksum."),
    (92, "many single-bit ECC errors", _DEGRADED, _NOTHING, _VENDOR, "The rate of corrected memory errors is unusually high."),
    (93, "InfoROM wear limit exceeded", _INFO, _NOTHING, _VENDOR, "The InfoROM was written more often than planned."),
    (94, "contained memory error", _APPLICATION, _RESTART, None, "An uncorrectable memory error affected only one application. A reset remaps the row."),
    (95, "uncontained memory error", _FATAL, _RESET, _VENDOR, "An uncorrectable memory error may have affected all applications on the GPU."),
    (106, "test message", _INFO, _NOTHING, None, "Test message on the board's management bus."),
    (107, "test message", _INFO, _NOTHING, None, "Test message on the board's management bus."),
    (109, "context switch timeout", _FATAL, _RESET, _VENDOR, "The GPU could not switch out an application's context."),
    (110, "security fault", _FATAL, _RESET, _UPDATE, "The GPU's security processor detected a violation."),
    (119, "GSP RPC timeout", _FATAL, _RESET, _UPDATE, "The GPU System Processor did not respond to the driver in time. If a reset does not help, reboot the node."),
    (120, "GSP error", _FATAL, _RESET, _UPDATE, "The GPU's system processor has failed."),
    (121, "chip-to-chip link error", _DEGRADED, _NOTHING, _VENDOR, "Corrected errors occurred on the CPU-GPU link; a reset retrains it."),
    (136, "link training failed", _FATAL, _RESET, Remedy.CHECK_CABLES, "An NVLink did not come up."),
    (137, "NVLink access refused", _APPLICATION, _NOTHING, _CHECK, "A peer GPU made an illegal access to this GPU's memory, usually because of an application bug on the peer."),
    (140, "uncorrected ECC error", _FATAL, _RESET, _VENDOR, "Memory errors prevented the driver from retiring the affected pages."),
    (141, "fast path error", _INFO, _NOTHING, _VENDOR, "A CUDA fast path failed; the slower path is used instead."),
    (142, "video encoder error", _DEGRADED, _VENDOR, None, "A video encoder failed."),
    (143, "GPU initialization failed", _FATAL, _RESET, _VENDOR, "The driver could not initialise the GPU."),
    (144, "NVLink: SAW error", _DEGRADED, _FOLLOW, _VENDOR, "NVLink 5 error on the memory side. Severity depends on the sub-code."),
    (145, "NVLink: RLW error", _DEGRADED, _FOLLOW, _VENDOR, "NVLink 5 error in handling remote requests. Severity depends on the sub-code."),
    (146, "NVLink: TLW error", _DEGRADED, _FOLLOW, _VENDOR, "NVLink 5 transport error. Severity depends on the sub-code."),
    (147, "NVLink: TREX error", _INFO, _NOTHING, _VENDOR, "NVLink 5 test unit error."),
    (148, "NVLink: control error", _INFO, _NOTHING, _VENDOR, "NVLink 5 link control error."),
    (149, "NVLink: network port error", _DEGRADED, _FOLLOW, Remedy.CHECK_CABLES, "An NVLink 5 link changed state. The sub-code gives the cause."),
    (150, "NVLink: management engine halt", _FATAL, _RESET, _VENDOR, "The NVLink 5 management engine is not responding."),
    (151, "key rotation error", _FATAL, Remedy.RESTART_MACHINE, _VENDOR, "Confidential computing: the encryption keys could not be changed."),
    (152, "accelerator memory error", _INFO, _NOTHING, _VENDOR, "The deep learning accelerator used an address that is not mapped."),
    (153, "accelerator timeout", _INFO, _NOTHING, _VENDOR, "The deep learning accelerator took too long."),
    (RECOVERY_ACTION_CHANGED, "recovery action changed", _INFO, _NOTHING, None, "The message text names the recovery action required for the preceding Xids."),
    (155, "NVLink: software-defined error", _FATAL, _RESET, _CHECK, "Software has declared a link to be in error."),
    (156, "resource retirement", _FATAL, _RESET, None, "A failed GPU resource will be replaced at the next reset."),
    (157, "resource retirement failed", _DEGRADED, _NOTHING, _VENDOR, "A failed GPU resource could not be marked for retirement."),
    (158, "fatal timeout", _FATAL, _RESET, _VENDOR, "A GPU operation timed out."),
    (159, "coherent bus error", _APPLICATION, _CHECK, _VENDOR, "An access over the coherent link between CPU and GPU failed."),
    (160, "memory channel retired", _DEGRADED, _NOTHING, _UPDATE, "A failed memory channel was retired, reducing memory capacity."),
    (161, "memory channel retirement failed", _DEGRADED, _NOTHING, _UPDATE, "A failed memory channel could not be retired."),
    (162, "power smoothing restored", _INFO, _NOTHING, None, "The power smoothing circuit is active again."),
    (163, "power smoothing off", _DEGRADED, _NOTHING, _VENDOR, "The power smoothing circuit is disabled, so power draw changes faster."),
    (164, "power smoothing near end of life", _INFO, _NOTHING, _VENDOR, "The power smoothing circuit is close to the end of its lifetime."),
    (165, "power smoothing worn out", _DEGRADED, _NOTHING, _VENDOR, "The power smoothing circuit has reached the end of its lifetime."),
    (166, "secure NVLink error", _DEGRADED, _FOLLOW, _VENDOR, "Confidential computing: an encrypted NVLink reported an error."),
    (167, "fatal PCIe timeout", _FATAL, _RESET, _VENDOR, "A PCIe request from the GPU timed out."),
    (168, "reduced memory capacity", _DEGRADED, _NOTHING, _VENDOR, "Errors in the protected region reduced the usable memory."),
    (169, "security processor halt", _FATAL, _RESET, _VENDOR, "The GPU's security processor has halted."),
    (170, "secure NVLink error", _DEGRADED, _FOLLOW, _VENDOR, "Confidential computing: an encrypted NVLink reported an error."),
    (171, "uncorrectable DRAM error", _INFO, _NOTHING, None, "The accompanying Xid 48 occurred in DRAM."),
    (172, "uncorrectable SRAM error", _INFO, _NOTHING, None, "The accompanying Xid 48 occurred in on-chip SRAM."),
    (173, "chip-to-chip link failed", _FATAL, _REBOOT, _VENDOR, "The link between the CPU and the GPU has failed."),
    (174, "memory subsystem error", _DEGRADED, _FOLLOW, _VENDOR, "The GPU's memory subsystem reported an error."),
    (175, "memory subsystem timeout", _FATAL, _RESET, _VENDOR, "The GPU System Processor timed out in the memory subsystem. Older drivers report Xid 119."),
    (176, "correctable PCIe errors", _INFO, _NOTHING, Remedy.CHECK_CABLES, "Errors on the PCIe link were corrected."),
)  # fmt: skip


def _all_meanings() -> dict[int, EventExplanation]:
    meanings = {
        code: EventExplanation(
            code=code, name=name, severity=severity, remedy=remedy, if_again=again, meaning=text
        )
        for code, name, severity, remedy, again, text in _ROWS
    }
    for engine, codes in _ENGINES:
        for code in codes:
            meanings[code] = EventExplanation(
                code=code,
                name=f"{engine} exception",
                severity=_APPLICATION,
                remedy=_RESTART,
                if_again=_VENDOR,
                meaning=f"The {engine} failed to execute an application's request.",
            )
    return dict(sorted(meanings.items()))


XIDS = _all_meanings()
"""All publicly documented Xids, in ascending order."""

_ACTIONS = {
    0: ("no recovery action required", _INFO, _NOTHING),
    1: ("GPU reset required", _FATAL, _RESET),
    2: ("node reboot required", _FATAL, _REBOOT),
    3: ("drain of peer traffic required", _DEGRADED, _DRAIN),
    4: ("drain and reset required", _FATAL, _DRAIN),
    5: ("recovery of the IMEX domain required", _DEGRADED, Remedy.CHECK_FABRIC_MANAGER),
    6: ("bus reset required", _FATAL, _RESET),
    7: ("reboot of the whole system required", _FATAL, _REBOOT),
}
"""Source: nvml.h, nvmlDeviceGpuRecoveryAction_t."""

_ACTION = re.compile(r"to 0x([0-9a-fA-F]{1,8})\b")


def explain_xid(code: int) -> EventExplanation:
    """Look up an Xid; undocumented codes get severity `UNKNOWN`."""
    return XIDS.get(code) or EventExplanation(
        code=code,
        name="not in the public catalogue",
        severity=Severity.UNKNOWN,
        remedy=_VENDOR,
        meaning="This Xid is undocumented, or newer than the catalogue in this esnode version.",
    )


def explain_action(action: int) -> EventExplanation:
    """Look up a driver recovery action; 0 means that none is required."""
    name, severity, remedy = _ACTIONS.get(
        action, (f"recovery action {action}", Severity.UNKNOWN, _VENDOR)
    )
    return EventExplanation(
        code=RECOVERY_ACTION_CHANGED,
        name=name,
        severity=severity,
        remedy=remedy,
        meaning=XIDS[RECOVERY_ACTION_CHANGED].meaning,
    )


def read_action(text: str) -> int | None:
    """Parse the new action from an Xid 154: "... changed from 0x0 (None) to 0x1 (...)"."""
    match = _ACTION.search(text)
    return None if match is None else int(match[1], 16)
