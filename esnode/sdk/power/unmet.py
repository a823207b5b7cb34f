"""Gathers the facts for a rack's unmet conditions under a planned budget, for previews.

An *unmet condition* is something that a rack needs for its budget to be safe or useful, and lacks.
Each node reports its own as `findings` in its power document. This module combines them with the
planned floors, so that a preview can warn before the budget is signed.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence

from cluster.base.ids import NodeId
from cluster.power.ledger.layout import Layout
from cluster.status.unmet import UnmetKind
from esnode.model.documents.power import NodePowerStatus
from esnode.model.power_states import NodePowerState
from esnode.power.unmet.node import Finding
from esnode.power.unmet.rack import RackFacts, RackNodeFacts, UnmetCondition, unmet_conditions

_LINES_MAX = 20


def slot_floors(layout: Layout) -> dict[NodeId, int]:
    """Return the floor of each node that a layout caps."""
    capped = (slot for slot in layout.slots if not slot.is_static)
    return {
        slot.node_id: layout.portions.of(slot.node_id).at_node(slot.floor_watts)
        for slot in capped
        if slot.node_id is not None
    }


def planned_conditions(
    floors: Mapping[NodeId, int], documents: Mapping[NodeId, NodePowerStatus]
) -> list[UnmetCondition]:
    """Return what the nodes with these power documents would not meet in slots of these floors."""
    racks: dict[str, dict[NodeId, NodePowerStatus]] = defaultdict(dict)
    for node_id, document in documents.items():
        racks[document["rack"]][node_id] = document
    return [
        condition
        for rack in sorted(racks)
        for condition in unmet_conditions(_rack_facts(rack, floors, racks[rack]))
    ]


def blocks_work(layout: Layout, documents: Mapping[NodeId, NodePowerStatus]) -> bool:
    """Whether a budget would close a node's gate, so that no slowdown can be predicted."""
    return any(
        condition.blocks_work for condition in planned_conditions(slot_floors(layout), documents)
    )


def preview_lines(conditions: Sequence[UnmetCondition]) -> list[str]:
    """Describe the conditions, faults first, and count those of too many racks."""
    lines = [
        condition.text
        for condition in sorted(conditions, key=lambda condition: not condition.is_fault)
    ]
    if len(lines) > _LINES_MAX:
        count = len(lines) - _LINES_MAX
        lines[_LINES_MAX:] = [f"{count} more unmet conditions; preview one rack to see its own"]
    return lines


def _rack_facts(
    rack: str, floors: Mapping[NodeId, int], documents: Mapping[NodeId, NodePowerStatus]
) -> RackFacts:
    nodes = [
        RackNodeFacts(
            name=document["node"],
            findings=_findings(document),
            is_observing=document["state"] == NodePowerState.OBSERVING,
            slot_floor_watts=floors.get(node_id),
            needed_floor_watts=parts["floor_watts"]
            if (parts := document["cap"].get("floor_parts"))
            else None,
        )
        for node_id, document in documents.items()
    ]
    meter = next(iter(documents.values())).get("rack_meter")
    return RackFacts(rack=rack, nodes=nodes, meter=meter)


def _findings(document: NodePowerStatus) -> list[Finding]:
    return [
        Finding(UnmetKind(finding["kind"]), finding["detail"])
        for finding in document["findings"]
        if finding["kind"] in list(UnmetKind)  # a newer agent knows more kinds
    ]
