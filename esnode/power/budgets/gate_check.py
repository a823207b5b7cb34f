"""Decides whether work may start on the node. This check is stricter than the agent's own gate.

The *gate* tells schedulers whether a node is known to be within its part of the rack's power
budget. This check also requires that the node's cap has *settled*: the limits were read back, and
the draw has had time to fall. In the status document, `currencies` lists the node's power budgets,
and the slot state ``missing`` means that the node is not known to enforce a cap.

The CLI takes the facts from a power status document, and `esnode.power.node.readiness` from the
agent's state. Both apply `decide_gate`.
"""

from collections.abc import Callable
from typing import NamedTuple

from esnode.model.documents.power import NodePowerStatus
from esnode.model.power_states import UNCAPPED_NODE_STATES, NodePowerState, SlotState

UNSURE_STATES = ("starting", "unavailable")
"""States in which the hardware limits are unknown, so the gate counts as closed."""


class GateFacts(NamedTuple):
    """The input of the decision. The callables are needed only in some states."""

    node: str
    state: str
    detail: str
    is_gate_open: bool
    gate_reason: str
    is_cap_settled: Callable[[], bool]
    own_slot_states: Callable[[], list[str]]
    """Returns the state of this node's slot in each power domain that gives it one."""


def decide_gate(facts: GateFacts) -> tuple[bool, str]:
    """Return whether work may start, and the reason."""
    detail = facts.detail or f"this node is {facts.state}"
    if not facts.is_gate_open:
        return False, facts.gate_reason or detail
    if facts.state == NodePowerState.PARKED and not facts.own_slot_states():
        return False, (
            f"{facts.node} is not included in the rack's power budget; add it with `esnode "
            f"power join {facts.node}`"
        )

    # The agent's gate is open from here on. The remaining checks are the stricter ones.
    if facts.state in UNSURE_STATES:
        return False, detail
    if facts.state == NodePowerState.STATIC and SlotState.MISSING in facts.own_slot_states():
        return False, detail  # a budget relies on a cap that this node cannot enforce
    if facts.state not in UNCAPPED_NODE_STATES and not facts.is_cap_settled():
        return False, "the cap is set and has not settled yet"
    return True, f"open: {facts.state}"


def evaluate_gate(document: NodePowerStatus) -> tuple[bool, str]:
    """Return whether a power document shows an open gate, and the reason."""

    def own_slot_states() -> list[str]:
        return [
            slot["state"]
            for domain in document["currencies"]
            for slot in domain["slots"]
            if slot.get("node") == document["node"]
        ]

    facts = GateFacts(
        node=document.get("node", ""),
        state=str(document["state"]),
        detail=str(document.get("detail") or ""),
        is_gate_open=document["gate"]["is_open"] is True,
        gate_reason=str(document["gate"].get("reason") or ""),
        is_cap_settled=lambda: document["cap"]["is_settled"] is True,
        own_slot_states=own_slot_states,
    )
    return decide_gate(facts)
