"""What the probes and the gate taint need to know about power capping.

The *gate* says whether the node is known to be within its part of the rack's power budget, so that
work may start. The agent's readiness probe and its Kubernetes taint use the same decision as
`esnode power gate`.
"""

from esnode.power.budgets.gate_check import GateFacts, decide_gate
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.node.controller import PowerController
from esnode.power.node.view import power_status_of
from esnode.power.report.domain.enforcement import grade
from esnode.power.report.domain.members import report_of, scoped_to
from esnode.power.report.domain.slots import slot_state
from esnode.power.report.status import PowerStatus


def power_gate_of(power: PowerController) -> tuple[bool, str]:
    """Return whether work may start on this node, and the reason."""
    return decide_gate(gate_facts(power_status_of(power)))


def gate_facts(status: PowerStatus) -> GateFacts:
    """Extract from a node's status what decides whether its gate is ready."""
    return GateFacts(
        node=status.node,
        state=status.state,
        detail=status.detail,
        is_gate_open=status.is_gate_open,
        gate_reason=status.gate_reason,
        is_cap_settled=lambda: status.view is not None and status.view.actuator.is_settled,
        own_slot_states=lambda: _own_slot_states(status),
    )


def _own_slot_states(status: PowerStatus) -> list[str]:
    """Return the states of the slots that the power status shows under this node's name."""
    states = []
    for config in status.domain_configs.values():
        domain_status = scoped_to(status, config)
        graded = grade(domain_status, config)
        graded_states = dict(graded.states)
        for slot in config.slots:
            report = report_of(domain_status, slot.node_id)
            if report is not None and report.name == status.node:
                state, _ = slot_state(domain_status, config, slot, graded, graded_states[slot.name])
                states.append(state)
    return states


def why_nvml_is_needed(power: PowerController) -> str:
    """Describe a GPU on the bus that cannot be capped because NVML is missing; otherwise empty.

    A container gets the library only when it starts, so only a restart can repair this.
    """
    return power.hardware.nvml_problem if isinstance(power.hardware, CapWriter) else ""
