"""NVIDIA's Xids: what each number means and what to do about it.

Numbers, their use and the remedies are those of NVIDIA's catalogue for Ampere and later; codes that
only older GPUs report are from the error list before it. The sentences are ours. Xids 144 to 150
say what they mean in sub-codes: see `nvlink`.
Source: https://docs.nvidia.com/deploy/xid-errors/analyzing-xid-catalog.html (2025-10) and
https://docs.nvidia.com/deploy/xid-errors/index.html (r555).
"""

import re

from esnode.telemetry.events.remedies import Meaning, Remedy, Severity

FELL_OFF_BUS = 79
RECOVERY_ACTION_CHANGED = 154

_FATAL, _DEGRADED = Severity.FATAL, Severity.DEGRADED
_APPLICATION, _INFO = Severity.APPLICATION, Severity.INFO
_NOTHING, _RESTART, _CHECK = Remedy.NOTHING, Remedy.RESTART_PROGRAM, Remedy.CHECK_PROGRAM
_RESET, _REBOOT, _MAKER = Remedy.RESET_GPU, Remedy.REBOOT_NODE, Remedy.CONTACT_MAKER
_DRAIN, _FOLLOW = Remedy.DRAIN_AND_RESET, Remedy.FOLLOW_RECOVERY_ACTION
_DIAGNOSE, _UPDATE = Remedy.FIELD_DIAGNOSTICS, Remedy.UPDATE_SOFTWARE

Row = tuple[int, str, Severity, Remedy, Remedy | None, str]

_ENGINES: tuple[tuple[str, tuple[int, ...]], ...] = (
    ("copy engine", (39, 40, 41, 70, 71, 72, 75, 76, 77, 85, *range(126, 136))),
    ("video decoder", (68, 83, 84, 88, 89, 96, 97, 98)),
    ("JPEG decoder", (82, *range(99, 106))),
    ("optical flow engine", (86, 139)),
)
"""Engines of which there are several, each with a number of its own."""

_ROWS: tuple[Row, ...] = (
    (8, "GPU stopped processing", _APPLICATION, _RESTART, _MAKER, "A channel made no progress and was ended."),
    (11, "invalid command stream", _APPLICATION, _RESTART, _CHECK, "The GPU was sent commands that it does not know."),
    (13, "graphics engine exception", _APPLICATION, _RESTART, _CHECK, "A kernel did what it may not, mostly an access out of bounds. On one GPU again and again, with programs that run well elsewhere, it is the hardware."),
    (16, "display engine hung", _DEGRADED, _MAKER, None, "Older GPUs: the display engine does not answer."),
    (18, "bus mastering disabled", _DEGRADED, _REBOOT, _MAKER, "Older GPUs: the device may not reach the machine's memory."),
    (24, "semaphore timeout", _APPLICATION, _RESTART, _MAKER, "Older GPUs: work waited for other work that did not end."),
    (25, "illegal command stream", _APPLICATION, _RESTART, _CHECK, "The GPU was sent commands that it may not run."),
    (31, "memory page fault", _APPLICATION, _RESTART, _CHECK, "A program used an address that is not mapped. Mostly its own fault, seldom the driver's or the hardware's."),
    (32, "corrupted command stream", _APPLICATION, _RESTART, _CHECK, "Commands arrived damaged or malformed, by the program or over PCIe."),
    (37, "firmware error", _INFO, _NOTHING, _CHECK, "The firmware that switches contexts got a call that it does not know."),
    (38, "firmware watchdog", _INFO, _NOTHING, _MAKER, "The firmware that switches contexts took too long."),
    (43, "GPU stopped processing", _APPLICATION, _NOTHING, _MAKER, "A program was ended after a fault of its own; the GPU goes on."),
    (44, "fault while switching contexts", _APPLICATION, _NOTHING, _MAKER, "The graphics engine failed between two programs."),
    (45, "cleanup after another error", _APPLICATION, _NOTHING, _MAKER, "Work was taken off the GPU: a program ended, or another Xid before this one ended it."),
    (46, "GPU stopped processing", _FATAL, _RESET, _MAKER, "The GPU does not come to an end with what it was given."),
    (48, "double-bit ECC error", _FATAL, _DRAIN, _DIAGNOSE, "Memory held a value that error correction could not restore. With Xid 63 the row is replaced at the next reset."),
    (54, "power cable missing", _DEGRADED, Remedy.CHECK_CABLES, _MAKER, "The board has no auxiliary power."),
    (60, "video processor exception", _APPLICATION, _RESTART, _UPDATE, "The security and video processor refused a command."),
    (61, "microcontroller breakpoint", _FATAL, _RESET, _MAKER, "Older GPUs: the power management controller stopped."),
    (62, "microcontroller halt", _FATAL, _RESET, _MAKER, "The power management controller has halted."),
    (63, "memory row to be replaced", _DEGRADED, _NOTHING, None, "A bad row or page is noted, and replaced at the next reset. The GPU can work until then."),
    (64, "memory row not replaced", _FATAL, _RESET, _MAKER, "A bad row or page could not be noted: the board may have no spare rows left."),
    (66, "illegal access by the driver", _INFO, _NOTHING, _UPDATE, "The driver used a register that it may not."),
    (67, "illegal access by the driver", _INFO, _NOTHING, _MAKER, "The driver used a register that it may not."),
    (69, "graphics class error", _APPLICATION, _RESTART, _CHECK, "A program set the graphics engine to what it cannot do."),
    (74, "NVLink error", _DEGRADED, _RESET, _MAKER, "A link to another GPU or switch failed. Where the other end reports errors as well, look there first."),
    (78, "vGPU does not start", _DEGRADED, _UPDATE, _UPDATE, "Host and guest have drivers that do not go together."),
    (FELL_OFF_BUS, "GPU has fallen off the bus", _FATAL, _REBOOT, _MAKER, "The GPU does not answer over PCIe any more: power, seating, heat, or the board itself."),
    (80, "corrupted data sent to the GPU", _APPLICATION, _RESTART, _CHECK, "Commands did not match their checksum."),
    (92, "many single-bit ECC errors", _DEGRADED, _NOTHING, _MAKER, "Errors are corrected, and there are unusually many of them."),
    (93, "board's own store is worn", _INFO, _NOTHING, _MAKER, "The InfoROM was written more often than planned."),
    (94, "contained memory error", _APPLICATION, _RESTART, None, "Uncorrectable memory hit one program alone; the others are unharmed. A reset replaces the row."),
    (95, "uncontained memory error", _FATAL, _RESET, _MAKER, "Uncorrectable memory may have hit every program on the GPU."),
    (106, "test message", _INFO, _NOTHING, None, "Somebody tested the board's management bus."),
    (107, "test message", _INFO, _NOTHING, None, "Somebody tested the board's management bus."),
    (109, "context switch timeout", _FATAL, _RESET, _MAKER, "A program could not be taken off the GPU."),
    (110, "security fault", _FATAL, _RESET, _UPDATE, "The GPU's security processor found something that it does not allow."),
    (119, "GSP does not answer", _FATAL, _RESET, _UPDATE, "The GPU's system processor did not answer the driver in time. Where a reset does not help, reboot the node."),
    (120, "GSP error", _FATAL, _RESET, _UPDATE, "The GPU's system processor has failed."),
    (121, "chip-to-chip link error", _DEGRADED, _NOTHING, _MAKER, "The link between CPU and GPU corrected errors; a reset trains it again."),
    (136, "link training failed", _FATAL, _RESET, Remedy.CHECK_CABLES, "An NVLink did not come up."),
    (137, "NVLink access refused", _APPLICATION, _NOTHING, _CHECK, "Another GPU used memory of this one that it may not. Mostly the fault of a program there."),
    (140, "uncorrected ECC error", _FATAL, _RESET, _MAKER, "Memory errors came so that the driver could not take the pages out of use."),
    (141, "fast path error", _INFO, _NOTHING, _MAKER, "A shortcut of CUDA failed; the work takes the long way."),
    (142, "video encoder error", _DEGRADED, _MAKER, None, "A video encoder failed."),
    (143, "GPU does not start", _FATAL, _RESET, _MAKER, "The driver could not initialise the GPU."),
    (144, "NVLink: SAW error", _DEGRADED, _FOLLOW, _MAKER, "NVLink 5, memory side. The sub-code says how bad it is."),
    (145, "NVLink: RLW error", _DEGRADED, _FOLLOW, _MAKER, "NVLink 5, requests of others. The sub-code says how bad it is."),
    (146, "NVLink: TLW error", _DEGRADED, _FOLLOW, _MAKER, "NVLink 5, transport. The sub-code says how bad it is."),
    (147, "NVLink: TREX error", _INFO, _NOTHING, _MAKER, "NVLink 5, test unit."),
    (148, "NVLink: control error", _INFO, _NOTHING, _MAKER, "NVLink 5, link control."),
    (149, "NVLink: network port error", _DEGRADED, _FOLLOW, Remedy.CHECK_CABLES, "NVLink 5, a link has changed its state. The sub-code says why."),
    (150, "NVLink: management engine halt", _FATAL, _RESET, _MAKER, "NVLink 5, the engine that manages the links does not answer."),
    (151, "key rotation error", _FATAL, Remedy.RESTART_MACHINE, _MAKER, "Confidential computing: the encryption keys could not be changed."),
    (152, "accelerator memory error", _INFO, _NOTHING, _MAKER, "The deep learning accelerator used an address that is not mapped."),
    (153, "accelerator timeout", _INFO, _NOTHING, _MAKER, "The deep learning accelerator took too long."),
    (RECOVERY_ACTION_CHANGED, "recovery action changed", _INFO, _NOTHING, None, "The driver says what must be done about the Xids before this one; its own words count, not the number."),
    (155, "NVLink: error by software", _FATAL, _RESET, _CHECK, "Software has declared a link to be in error."),
    (156, "part taken out of use", _FATAL, _RESET, None, "A failed part of the GPU is replaced at the next reset."),
    (157, "part not taken out of use", _DEGRADED, _NOTHING, _MAKER, "A failed part of the GPU could not be noted."),
    (158, "fatal timeout", _FATAL, _RESET, _MAKER, "The GPU did not come back from an operation."),
    (159, "coherent bus error", _APPLICATION, _CHECK, _MAKER, "An access over the coherent link between CPU and GPU failed."),
    (160, "memory channel taken out of use", _DEGRADED, _NOTHING, _UPDATE, "A failed memory channel is left out; there is less memory."),
    (161, "memory channel not taken out of use", _DEGRADED, _NOTHING, _UPDATE, "A failed memory channel could not be left out."),
    (162, "power smoothing works again", _INFO, _NOTHING, None, "The circuit that smooths the GPU's draw is back."),
    (163, "power smoothing off", _DEGRADED, _NOTHING, _MAKER, "The circuit that smooths the GPU's draw is out of use: its draw changes faster."),
    (164, "power smoothing near its end", _INFO, _NOTHING, _MAKER, "The circuit that smooths the GPU's draw is nearly worn."),
    (165, "power smoothing worn out", _DEGRADED, _NOTHING, _MAKER, "The circuit that smooths the GPU's draw has reached the end of its life."),
    (167, "fatal PCIe timeout", _FATAL, _RESET, _MAKER, "The GPU waited in vain for an answer over PCIe."),
    (168, "less memory", _DEGRADED, _NOTHING, _MAKER, "Errors in the protected region cost some of the memory."),
    (169, "security processor halt", _FATAL, _RESET, _MAKER, "The GPU's security processor has halted."),
    (171, "uncorrectable DRAM error", _INFO, _NOTHING, None, "Says where the error of an Xid 48 was: in the memory chips."),
    (172, "uncorrectable SRAM error", _INFO, _NOTHING, None, "Says where the error of an Xid 48 was: inside the GPU."),
)  # fmt: skip


def _all_meanings() -> dict[int, Meaning]:
    found = {
        code: Meaning(
            code=code, name=name, severity=severity, remedy=remedy, if_again=again, meaning=text
        )
        for code, name, severity, remedy, again, text in _ROWS
    }
    for engine, codes in _ENGINES:
        for code in codes:
            found[code] = Meaning(
                code=code,
                name=f"{engine} exception",
                severity=_APPLICATION,
                remedy=_RESTART,
                if_again=_MAKER,
                meaning=f"A {engine} could not do what a program gave it.",
            )
    return dict(sorted(found.items()))


XIDS = _all_meanings()
"""Every Xid that a public document explains, ascending."""

_ACTIONS = {
    0: ("no recovery action left", _INFO, _NOTHING),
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


def explain_xid(code: int) -> Meaning:
    """What a number means; one that is in no document says so."""
    return XIDS.get(code) or Meaning(
        code=code,
        name="not in the public catalogue",
        severity=Severity.UNKNOWN,
        remedy=_MAKER,
        meaning="NVIDIA documents no such Xid, or only in a newer catalogue than ours.",
    )


def explain_action(action: int) -> Meaning:
    """What the driver wants done now; 0 is nothing any more."""
    name, severity, remedy = _ACTIONS.get(
        action, (f"recovery action {action}", Severity.UNKNOWN, _MAKER)
    )
    return Meaning(
        code=RECOVERY_ACTION_CHANGED,
        name=name,
        severity=severity,
        remedy=remedy,
        meaning=XIDS[RECOVERY_ACTION_CHANGED].meaning,
    )


def read_action(text: str) -> int | None:
    """The action that an Xid 154 ends with: "... changed from 0x0 (None) to 0x1 (...)"."""
    found = _ACTION.search(text)
    return None if found is None else int(found[1], 16)
