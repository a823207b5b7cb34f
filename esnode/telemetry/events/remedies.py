"""Event severities and recommended actions.

Based on the "resolution buckets" of
https://docs.nvidia.com/deploy/xid-errors/analyzing-xid-catalog.html.
"""

from enum import StrEnum

from cluster.base.structs import dataclass


class Severity(StrEnum):
    """An event's impact on GPU workloads."""

    FATAL = "fatal"
    """The GPU is unusable until it is reset or the node is rebooted."""
    DEGRADED = "degraded"
    """The GPU works at reduced capacity or is likely to fail."""
    APPLICATION = "application"
    """The application failed; the GPU remains usable."""
    INFO = "info"
    UNKNOWN = "unknown"
    """Not publicly documented."""


class Remedy(StrEnum):
    """The recommended operator action for an event."""

    NOTHING = "nothing"
    RESTART_PROGRAM = "restart-program"
    CHECK_PROGRAM = "check-program"
    RESET_GPU = "reset-gpu"
    DRAIN_AND_RESET = "drain-and-reset"
    REBOOT_NODE = "reboot-node"
    RESTART_MACHINE = "restart-machine"
    RESET_FABRIC = "reset-fabric"
    GIVE_MEMORY = "give-memory"
    CHECK_CABLES = "check-cables"
    CHECK_COOLING = "check-cooling"
    CHECK_FABRIC_MANAGER = "check-fabric-manager"
    FIELD_DIAGNOSTICS = "field-diagnostics"
    UPDATE_SOFTWARE = "update-software"
    FOLLOW_RECOVERY_ACTION = "follow-recovery-action"
    CONTACT_MAKER = "contact-maker"


REMEDY_TEXT = {
    Remedy.NOTHING: "no action needed; check accompanying events",
    Remedy.RESTART_PROGRAM: "restart the application",
    Remedy.CHECK_PROGRAM: "debug the application (compute-sanitizer, cuda-gdb)",
    Remedy.RESET_GPU: "stop all processes on the GPU and reset it: nvidia-smi --gpu-reset -i GPU",
    Remedy.DRAIN_AND_RESET: "drain the GPU, then reset it: nvidia-smi --gpu-reset -i GPU",
    Remedy.REBOOT_NODE: "drain the node and reboot it",
    Remedy.RESTART_MACHINE: "restart the virtual machine",
    Remedy.RESET_FABRIC: "drain the node and reset all its GPUs and NVSwitches together, or reboot",
    Remedy.GIVE_MEMORY: "give the process more memory, or run fewer workloads on the node",
    Remedy.CHECK_CABLES: "check that the board and its power and link cables are properly seated",
    Remedy.CHECK_COOLING: "check the cooling",
    Remedy.CHECK_FABRIC_MANAGER: "check the Fabric Manager's configuration",
    Remedy.FIELD_DIAGNOSTICS: "drain the node and run NVIDIA's field diagnostics",
    Remedy.UPDATE_SOFTWARE: "update the driver and firmware to compatible versions",
    Remedy.FOLLOW_RECOVERY_ACTION: "follow the accompanying Xid 154; if there is none, restart "
    "the application",
    Remedy.CONTACT_MAKER: "contact the vendor (for a GPU, send the output of nvidia-bug-report.sh)",
}

FAULT_REMEDIES = frozenset(
    {
        Remedy.RESET_GPU,
        Remedy.DRAIN_AND_RESET,
        Remedy.REBOOT_NODE,
        Remedy.RESTART_MACHINE,
        Remedy.RESET_FABRIC,
    }
)
"""Remedies that mark the GPU as faulty until they are carried out."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EventExplanation:
    """The name, severity and remedy of an event code."""

    code: int
    name: str
    severity: Severity
    remedy: Remedy
    meaning: str = ""
    """A longer description."""
    if_again: Remedy | None = None
    """Remedy if the event recurs."""

    @property
    def advice(self) -> str:
        """The recommended action as one line of text."""
        line = REMEDY_TEXT[self.remedy]
        if self.if_again is not None and self.if_again is not self.remedy:
            line += f"; if it recurs, {REMEDY_TEXT[self.if_again]}"
        return line

    def advice_for(self, gpu: str | None) -> str:
        """Return the advice, with the GPU's UUID or PCI address in its command if known."""
        return self.advice.replace("-i GPU", f"-i {gpu or 'GPU'}")
