"""What the probes and the gate taint need to know about power capping."""

from esnode.power.admin.gate_check import evaluate_gate
from esnode.power.controller import PowerController
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.report.status_rack import describe_power
from esnode.power.view import power_status_of


def power_gate_of(power: PowerController) -> tuple[bool, str]:
    """Return whether work may start on this node, and the reason."""
    return evaluate_gate(describe_power(power_status_of(power)))


def why_nvml_is_needed(power: PowerController) -> str:
    """Describe a GPU on the bus that cannot be capped because NVML is missing; otherwise empty.

    A container gets the library only when it starts, so only a restart can repair this.
    """
    return power.hardware.nvml_problem if isinstance(power.hardware, CapWriter) else ""
