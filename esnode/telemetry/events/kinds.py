"""Look up the name, severity and remedy of any event kind.

An Xid is an error code of NVIDIA's GPU driver, and an SXid is one of an NVSwitch. Both have
catalogues of their own. A *recovery action* is the driver's statement of what the GPU needs, such
as a reset. All other kinds are in the table below.
"""

import re

from cluster.base.structs import dataclass, replace
from esnode.model.readings.events import RECOVERY_ACTION, XID
from esnode.telemetry.events.nvlink import CODES, explain_link
from esnode.telemetry.events.remedies import EventExplanation, Remedy, Severity
from esnode.telemetry.events.reports import SXID
from esnode.telemetry.events.sxids import explain_sxid
from esnode.telemetry.events.xids import (
    RECOVERY_ACTION_CHANGED,
    explain_action,
    explain_xid,
    read_action,
)

_FATAL = Severity.FATAL
_DEGRADED = Severity.DEGRADED
_APPLICATION = Severity.APPLICATION
_INFO = Severity.INFO

_PLAIN: dict[str, tuple[str, Severity, Remedy]] = {
    "ecc_single_bit": ("single-bit ECC error, corrected", _INFO, Remedy.NOTHING),
    "ecc_double_bit": ("double-bit ECC error", _INFO, Remedy.NOTHING),
    "ecc_single_bit_storm": ("many single-bit ECC errors", _INFO, Remedy.NOTHING),
    "memory_retirement": ("memory retirement pending", _INFO, Remedy.NOTHING),
    "memory_retirement_failure": ("memory retirement failed", _INFO, Remedy.NOTHING),
    "poison_contained": ("contained memory error", _INFO, Remedy.NOTHING),
    "poison_uncontained": ("uncontained memory error", _INFO, Remedy.NOTHING),
    "gpu_unavailable": ("GPU unavailable", _FATAL, Remedy.REBOOT_NODE),
    "mig_config": ("MIG instances changed", _INFO, Remedy.NOTHING),
    "power_source": ("power source changed", _INFO, Remedy.NOTHING),
    "performance_state": ("performance state changed", _INFO, Remedy.NOTHING),
    "clock": ("clocks changed", _INFO, Remedy.NOTHING),
    "oom_kill": ("process killed by the OOM killer", _APPLICATION, Remedy.GIVE_MEMORY),
    "hung_task": ("process hung in the kernel", _DEGRADED, Remedy.CONTACT_MAKER),
    "machine_check": ("machine check", _DEGRADED, Remedy.CONTACT_MAKER),
    "memory_corrected": ("host memory error, corrected", _INFO, Remedy.NOTHING),
    "memory_uncorrected": ("host memory error, uncorrected", _DEGRADED, Remedy.CONTACT_MAKER),
    "hardware_error": ("hardware error reported by firmware", _DEGRADED, Remedy.CONTACT_MAKER),
    "pcie_corrected": ("PCIe error, corrected", _INFO, Remedy.NOTHING),
    "pcie_uncorrected": ("PCIe error", _DEGRADED, Remedy.CHECK_CABLES),
    "gpu_ring_timeout": ("GPU stopped processing", _APPLICATION, Remedy.RESTART_PROGRAM),
    "gpu_reset": ("GPU is being reset by its driver", _APPLICATION, Remedy.RESTART_PROGRAM),
    "gpu_reset_failed": ("GPU reset failed", _FATAL, Remedy.REBOOT_NODE),
    "gpu_memory_uncorrected": ("uncorrected memory errors", _DEGRADED, Remedy.RESET_GPU),
    "gpu_memory_deferred": ("deferred memory errors", _DEGRADED, Remedy.CONTACT_MAKER),
    "gpu_init_failed": ("GPU failed to initialize", _FATAL, Remedy.REBOOT_NODE),
    "gpu_unresponsive": ("GPU is wedged or off the bus", _FATAL, Remedy.REBOOT_NODE),
    "gpu_hardware_error": ("GPU hardware or firmware error", _DEGRADED, Remedy.CONTACT_MAKER),
    "gpu_overheated": ("GPU reached its shutdown temperature", _DEGRADED, Remedy.CHECK_COOLING),
    "machine_check_corrected": ("machine check, corrected", _INFO, Remedy.NOTHING),
    "hardware_reset": ("a hardware fault caused the last reboot", _DEGRADED, Remedy.CONTACT_MAKER),
    "device_failed": ("NVMe drive or network adapter failed", _DEGRADED, Remedy.CONTACT_MAKER),
    "cpu_lockup": ("CPU lockup", _DEGRADED, Remedy.CONTACT_MAKER),
}
"""(name, severity, remedy) by kind.

ECC and similar events are informational here, because the accompanying Xid carries the remedy.
"""

_STOPS_NODE = re.compile(r"\b[Ff]atal\b|^Kernel panic|^SError|context corrupt")
"""Finds the words that mark a machine check or a firmware report as fatal."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EventSignature:
    """The fields of an event that determine its classification."""

    kind: str
    code: int | None = None
    text: str = ""


def explain(signature: EventSignature) -> EventExplanation:
    """Return an event's name, severity and remedy."""
    code = signature.code
    if signature.kind == XID and code is not None:
        if code == RECOVERY_ACTION_CHANGED:
            action = read_action(signature.text)
            return explain_xid(code) if action is None else explain_action(action)
        return explain_link(code, signature.text) if code in CODES else explain_xid(code)
    if signature.kind == RECOVERY_ACTION:
        return explain_xid(RECOVERY_ACTION_CHANGED) if code is None else explain_action(code)
    if signature.kind == SXID and code is not None:
        meaning = explain_sxid(code)
        # The message's own word for the severity corrects the catalogue's.
        is_harmless = signature.text.lower().startswith(("non-fatal", "nonfatal"))
        if is_harmless and meaning.severity is Severity.APPLICATION:
            return replace(meaning, severity=Severity.INFO, remedy=Remedy.NOTHING)
        is_fatal = signature.text.lower().startswith("fatal")
        if is_fatal and meaning.severity in (Severity.INFO, Severity.UNKNOWN):
            return replace(meaning, severity=_DEGRADED, remedy=Remedy.CONTACT_MAKER)
        return meaning
    name, severity, remedy = _PLAIN.get(
        signature.kind, (signature.kind.replace("_", " "), Severity.UNKNOWN, Remedy.NOTHING)
    )
    if signature.kind in ("machine_check", "hardware_error") and _STOPS_NODE.search(signature.text):
        severity = _FATAL
    return EventExplanation(code=code or 0, name=name, severity=severity, remedy=remedy)


def recovery_action(signature: EventSignature) -> int | None:
    """Return the recovery action code in an event, or ``None``."""
    if signature.kind == RECOVERY_ACTION:
        return signature.code
    if signature.kind == XID and signature.code == RECOVERY_ACTION_CHANGED:
        return read_action(signature.text)
    return None
