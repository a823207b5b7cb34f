"""Describes a budget that some nodes only observe. Such a budget is never enforced."""

from collections.abc import Sequence

from cluster.power.enforcement_grade import EnforcementStatus
from cluster.status.conditions import ConditionKind
from cluster.status.model import NodeState
from esnode.base.inputs.errors import shortened_list
from esnode.model.documents.power import SlotStatus
from esnode.model.power_states import SLOTS_WITHOUT_NODE

OBSERVING_FLAG = f"{ConditionKind.OBSERVE}:power"
OBSERVING_REASON = 'power_control = "observe", so no limit is written'


def is_observing(state: NodeState) -> bool:
    """Whether a node is in shadow mode. With a closed gate, it has enforced before: a fault."""
    flags = {*state.flags, *(condition.flag for condition in state.conditions)}
    return OBSERVING_FLAG in flags and ConditionKind.POWER_GATE_CLOSED not in flags


def is_shadow(graded: EnforcementStatus, slots: Sequence[SlotStatus]) -> bool:
    """Whether nodes in shadow mode are the only reason that a budget is not enforced."""
    observed = {slot["slot"] for slot in slots if slot.get("is_observing")}
    has_fault = graded.outside or graded.is_below_floors or graded.excess_watts
    return bool(observed) and observed.issuperset(graded.missing) and not has_fault


def shadow_reason(slots: Sequence[SlotStatus]) -> str:
    """Explain the grade of a domain that `is_shadow`."""
    nodes = [slot for slot in slots if slot["state"] not in SLOTS_WITHOUT_NODE]
    names = [slot["node"] or slot["slot"] for slot in nodes if slot.get("is_observing")]
    if len(names) == len(nodes):
        return "shadow mode: the budget is observed, not enforced"
    return (
        f"shadow mode on {shortened_list(names)}: {len(nodes) - len(names)}/{len(nodes)} nodes "
        "are capped, so the budget is not enforced yet"
    )
