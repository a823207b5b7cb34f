"""Gathers the facts for a rack's unmet conditions from an agent's view of the rack.

The guarantee that a rack's caps stay within its budget has conditions, such as that every node can
set its limits. Each node gossips the kinds of conditions that it does not meet. This module
converts those reports into the input of `esnode.power.unmet.rack`.
"""

from msgspec import to_builtins

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.domain_ids import domain_argument
from cluster.power.ledger.domain_config import DomainConfig
from cluster.status.unmet import UnmetKind
from esnode.base.text import watts_text
from esnode.power.report.status import PeerPowerReport, PowerStatus
from esnode.power.unmet.node import Finding
from esnode.power.unmet.rack import RackFacts, RackNodeFacts
from esnode.power.wiring.conditions import WiredNode, WiringFacts, wiring_conditions

_WIRING_KINDS = (UnmetKind.SUPPLIES_FAILED, UnmetKind.PDU_MISMATCH)
_METER_ERROR_RATIO = 1.03
"""A node that is capped at its slot can read this much higher. The default margin covers that."""
_SILENT_SECONDS = 60.0
"""A restart of the agent or a short partition ends sooner."""


def rack_facts(
    status: PowerStatus, config: DomainConfig, outside: frozenset[NodeId], fresh_seconds: float
) -> RackFacts:
    """Describe the nodes with slots, and those that are `outside` the budget."""
    floors = {
        slot.node_id: slot.floor_watts
        for slot in config.slots
        if not slot.is_static and slot.node_id not in config.retired_nodes
    }
    slot_names = {slot.node_id: slot.name for slot in config.slots}
    nodes = []
    static = {slot.node_id: slot for slot in config.slots if slot.is_static}
    wired = {
        node_id: WiredNode(report.name, report.highest_watts)
        for node_id, report in status.peer_reports.items()
        if node_id in static
    }
    for node_id, report in status.peer_reports.items():
        if report.age_seconds is None or not (
            node_id in floors or node_id in static.keys() | outside
        ):
            continue
        is_reporting = report.age_seconds <= fresh_seconds
        if node_id in floors:
            is_enforcing = is_reporting and not report.is_observing
            wired[node_id] = WiredNode(report.name, report.highest_watts, is_enforcing)
        # Gossip carries only the kinds of a peer's findings. This node has its own in full.
        unmet = report.checks.unmet if report.checks else frozenset()
        gossiped = [Finding(kind) for kind in UnmetKind if kind in unmet]
        findings = status.findings if node_id == status.node_id else gossiped
        if node_id in static:
            # A static load needs no cap, but its supplies and its PDU readings still matter.
            failed = [one for one in findings if one.kind in _WIRING_KINDS]
            slot = static[node_id]
            if report.draw_watts and report.draw_watts > slot.floor_watts * _METER_ERROR_RATIO:
                detail = (
                    f"{watts_text(report.draw_watts)} in slot {slot.name} of "
                    f"{watts_text(slot.floor_watts)}"
                )
                failed.append(Finding(UnmetKind.ABOVE_STATIC_SLOT, detail))
            nodes.append(
                RackNodeFacts(name=report.name, findings=failed, is_reporting=is_reporting)
            )
            continue
        nodes.append(
            RackNodeFacts(
                name=report.name,
                findings=findings,
                is_older_agent=report.is_unsupported,
                is_reporting=is_reporting,
                may_be_reinstalled=node_id in floors and _may_be_reinstalled(report),
                is_observing=report.is_observing,
                has_slot=node_id in floors,
                slot_name=slot_names.get(node_id, ""),
                slot_floor_watts=floors.get(node_id),
                needed_floor_watts=report.needed_floor_watts,
            )
        )

    # For the wiring's checks, a retired node's slot counts as empty.
    slots = (
        slot if slot.node_id in floors or slot.is_static else replace(slot, node_id=None)
        for slot in config.slots
    )
    wiring = WiringFacts(
        rack=domain_argument(config.domain_id),
        signed=status.wiring,
        layout=replace(config.layout, slots=tuple(slots)),
        budget_watts=config.budget_watts,
        peak_watts=config.peak_watts,
        fallback=config.fallback,
        nodes=wired,
        mismatch=status.wiring_mismatch,
    )
    return RackFacts(
        rack=wiring.rack,
        nodes=nodes,
        meter=to_builtins(status.rack_meter),
        wiring=wiring_conditions(wiring),
    )


def _may_be_reinstalled(report: PeerPowerReport) -> bool:
    """Whether a machine may have lost its budget marker, and run with its default limits.

    A node with `power_budget_racks` would fail closed, and one in shadow mode has no cap to lose.
    """
    if report.is_observing or (report.checks is not None and report.checks.requires_budget):
        return False
    return (report.age_seconds or 0.0) > _SILENT_SECONDS and not report.is_shut_down
