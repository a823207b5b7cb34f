"""How bad a report is, and what is to be done about it: the words of the catalogue.

Its own file because the three tables and everybody who shows them share these.
Source: the "resolution buckets" of https://docs.nvidia.com/deploy/xid-errors/analyzing-xid-catalog.html
in our own sentences.
"""

from enum import StrEnum

from cluster.base.structs import dataclass


class Severity(StrEnum):
    """How bad it is for whoever runs work on the GPU."""

    FATAL = "fatal"
    """The GPU does no work before it is reset or the node is rebooted."""
    DEGRADED = "degraded"
    """It works, with less than it had, or not for much longer."""
    APPLICATION = "application"
    """The program that used it has ended; the GPU goes on with the next."""
    INFO = "info"
    UNKNOWN = "unknown"
    """No public document says."""


class Remedy(StrEnum):
    """What to do."""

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


LINES = {
    Remedy.NOTHING: "nothing by itself; look at what was reported with it",
    Remedy.RESTART_PROGRAM: "start the program again",
    Remedy.CHECK_PROGRAM: "look for the fault in the program (compute-sanitizer, cuda-gdb)",
    Remedy.RESET_GPU: "stop what runs on the GPU and reset it: nvidia-smi --gpu-reset -i GPU",
    Remedy.DRAIN_AND_RESET: "let its work end, give it none, then reset the GPU: "
    "nvidia-smi --gpu-reset -i GPU",
    Remedy.REBOOT_NODE: "drain the node and reboot it",
    Remedy.RESTART_MACHINE: "restart the virtual machine",
    Remedy.RESET_FABRIC: "drain the node and reset all its GPUs and NVSwitches together, or reboot",
    Remedy.GIVE_MEMORY: "give it more memory, or run less beside it",
    Remedy.CHECK_CABLES: "check that power and link cables and the board itself sit well",
    Remedy.CHECK_COOLING: "check the cooling",
    Remedy.CHECK_FABRIC_MANAGER: "check the Fabric Manager's configuration",
    Remedy.FIELD_DIAGNOSTICS: "drain the node and run NVIDIA's field diagnostics",
    Remedy.UPDATE_SOFTWARE: "bring driver and firmware to versions that go together",
    Remedy.FOLLOW_RECOVERY_ACTION: "do what the Xid 154 beside it says; without one, start the "
    "program again",
    Remedy.CONTACT_MAKER: "send the output of nvidia-bug-report.sh to the maker",
}

LASTING = frozenset(
    {
        Remedy.RESET_GPU,
        Remedy.DRAIN_AND_RESET,
        Remedy.REBOOT_NODE,
        Remedy.RESTART_MACHINE,
        Remedy.RESET_FABRIC,
    }
)
"""Until this is done the GPU is not well: it stands in the status."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Meaning:
    """What one code stands for."""

    code: int
    name: str
    """A few words."""
    severity: Severity
    remedy: Remedy
    meaning: str = ""
    """One or two sentences."""
    if_again: Remedy | None = None
    """What to do when it comes back."""

    @property
    def advice(self) -> str:
        """What to do, in one line."""
        line = LINES[self.remedy]
        if self.if_again is not None and self.if_again is not self.remedy:
            line += f"; if it comes again, {LINES[self.if_again]}"
        return line
