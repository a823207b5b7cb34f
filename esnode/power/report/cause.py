"""Finds the fault, if any, that an operator should repair before asking for a larger budget."""

from collections.abc import Sequence

from cluster.status.unmet import UnmetKind
from esnode.model.documents.power import DomainStatus
from esnode.model.documents.verdict import VerdictCause
from esnode.model.faulty_nodes import faulty_nodes
from esnode.model.power_states import SlotState
from esnode.power.mode import CANNOT_PERSIST

NOTABLE_RATIO = 0.03
"""Of a budget. Releasing less would not change a job's speed noticeably."""


def absence_cause(
    domain_id: str,
    budget_watts: int,
    nodes: Sequence[str],
    *,
    reserved_watts: int | None,
    withheld_watts: int,
) -> VerdictCause | None:
    """Return a domain's silent members, if their silence costs the other members notable power."""
    if not nodes or withheld_watts <= NOTABLE_RATIO * budget_watts:
        return None
    return {
        "kind": "absent_nodes",
        "domain": domain_id,
        "nodes": list(nodes),
        "watts": reserved_watts,
    }


def cause_in(domain: DomainStatus) -> VerdictCause | None:
    """Return the fault of a domain's nodes that holds its other nodes back."""
    if domain.get("is_shadow"):
        return None
    # Floors are not counted, because they stay reserved after a recovery.
    if cause := absence_cause(
        domain["currency"],
        domain["budget_watts"],
        domain.get("absent_nodes", []),
        reserved_watts=domain["stranded_watts"],
        withheld_watts=domain.get("withheld_watts", 0),
    ):
        return cause
    trading = _overridden_nodes(domain) if not domain.get("peak_watts") else ()
    faulty = [node for node in faulty_nodes(domain) if node not in trading]
    for kind, nodes in (("faulty_nodes", faulty), ("disk_errors", _nodes_with_disk_errors(domain))):
        if nodes:
            return {"kind": kind, "domain": domain["currency"], "nodes": nodes, "watts": None}
    return None


def _nodes_with_disk_errors(domain: DomainStatus) -> list[str]:
    """Return the nodes that can neither record a grant nor make one."""
    return [
        slot["node"] for slot in domain["slots"] if slot["node"] and CANNOT_PERSIST in slot["why"]
    ]


def _overridden_nodes(domain: DomainStatus) -> list[str]:
    """Return the nodes that are unenforced because another program raises their limits.

    They trade watts as usual, so under a strict budget they cost their peers nothing.
    """
    unenforced = {slot["node"] for slot in domain["slots"] if slot["state"] == SlotState.MISSING}
    return [
        node
        for condition in domain.get("unmet_conditions") or ()
        if condition["kind"] == UnmetKind.LIMITS_OVERRIDDEN
        for node in condition["nodes"]
        if node in unenforced
    ]
