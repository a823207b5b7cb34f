"""Which nodes a power domain contains, and what is known about each.

A node's *report* comes from gossip, and has its draw and cap. Its *row* is its account in the
domain's ledger, with its shares and the budget that it has confirmed. Either may be missing or
stale.
"""

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.domain_ids import is_rack_domain, rack_domain_id
from cluster.power.enforcement_grade import (
    SILENT_SECONDS,
    SlotObservation,
)
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.nesting import contained_racks
from cluster.power.ledger.portions import WHOLE, Portion
from cluster.power.ledger.state import NO_VERSION
from cluster.power.rebalancing import ROW_ALIVE_SECONDS
from esnode.model.feedback import RACK_METER
from esnode.power.report.draw import FRESH_SECONDS, fixed_rack, is_fresh
from esnode.power.report.reported_compliance import (
    silent_cap_watts,
)
from esnode.power.report.status import (
    BudgetConsumers,
    PeerPowerReport,
    PowerStatus,
    RowFact,
)


def scoped_to(status: PowerStatus, config: DomainConfig) -> PowerStatus:
    """Return the status with the node reports and the limits of one domain, not of the rack."""
    if is_rack_domain(config.domain_id):
        is_own = config.domain_id == rack_domain_id(status.rack)
        return status if is_own else replace(status, limits=(), limit_compliance=None)
    if status.scoped_domain == config.domain_id:
        return status
    listed = {slot.node_id for slot in config.slots}
    racks = contained_racks(config, status.racks)
    # A reimaged node's former identity has the same name, and its last report lingers.
    rack_config = status.domain_configs.get(rack_domain_id(status.rack))
    retired = rack_config.retired_nodes if rack_config else frozenset()
    wired = {
        node_id
        for node_id, report in status.peer_reports.items()
        if (
            node_id in config.portions.by_node
            or status.wiring.counts(config.domain_id, report.name)
        )
        and (node_id not in retired or is_fresh(report))
    }

    # Keep the nodes with a slot, and the recently heard nodes that load the domain without one.
    reports = {}
    for node_id, report in {**status.remote_reports, **status.peer_reports}.items():
        loads_domain = node_id in wired or status.racks.get(node_id) in racks
        if node_id in listed or (loads_domain and (report.age_seconds or 0) <= SILENT_SECONDS):
            reports[node_id] = _carried(report, config.portions.of(node_id))
    return replace(
        status,
        scoped_domain=config.domain_id,
        peer_reports=reports,
        limits=status.domain_limits.get(config.domain_id, ()),
        limit_compliance=status.limit_compliances.get(config.domain_id),
    )


def _carried(report: PeerPowerReport, portion: Portion) -> PeerPowerReport:
    """Return the part of a node's figures that a circuit carries at worst."""
    if portion == WHOLE:
        return report

    def part(watts: float | None) -> float | None:
        return None if watts is None else watts * portion.ratio

    return replace(
        report,
        draw_watts=part(report.draw_watts),
        cap_watts=part(report.cap_watts),
        needed_floor_watts=part(report.needed_floor_watts),
        highest_watts=part(report.highest_watts),
    )


def slots_of(config: DomainConfig) -> BudgetConsumers:
    """Return the budget's consumers, whether or not they are reporting."""
    holders = (slot.node_id for slot in config.slots if not is_slot_retired(config, slot))
    return BudgetConsumers(
        holders=frozenset(node_id for node_id in holders if node_id is not None),
        unmetered_watts=sum(
            slot.floor_watts for slot in config.slots if slot.is_static and slot.node_id is None
        ),
    )


def nodes_outside(status: PowerStatus, config: DomainConfig) -> dict[NodeId, PeerPowerReport]:
    """Return the reporting nodes of the domain's racks that have no slot, or are retired."""
    if is_rack_domain(config.domain_id) and config.domain_id != rack_domain_id(status.rack):
        return {}
    included = {slot.node_id for slot in config.slots if not is_slot_retired(config, slot)}
    listed = {*(config.retired_nodes - config.released), *(slot.node_id for slot in config.slots)}
    outside = {}
    for node_id, report in status.peer_reports.items():
        if node_id in included or report.age_seconds is None or report.is_off:
            continue
        # A retired node was declared off, so only a fresh report shows that it draws power.
        if report.age_seconds <= (FRESH_SECONDS if node_id in listed else SILENT_SECONDS):
            outside[node_id] = report
    return outside


def reporting_outside(status: PowerStatus, config: DomainConfig) -> dict[NodeId, PeerPowerReport]:
    """Return the nodes outside the domain whose reports are fresh."""
    outside = nodes_outside(status, config)
    return {node_id: report for node_id, report in outside.items() if is_fresh(report)}


def observe_slot(status: PowerStatus, config: DomainConfig, slot: Slot) -> SlotObservation:
    """Collect what the grading needs to know about a slot."""
    account = account_of(status, config, slot.node_id)
    report = report_of(status, slot.node_id)

    # `complied` is the budget version that the node has reported applying.
    complied = None
    if account is not None and account.row.version.sequence != NO_VERSION.sequence:
        complied = account.row.version
    rack = fixed_rack(status.fixed_racks, config, slot)
    cap_watts = None if report is None else report.cap_watts

    # A silent node counts at the cap that its last account report allows, if that is higher.
    if (
        account
        and account.age_seconds > ROW_ALIVE_SECONDS
        and not is_ledger_quarantined(account, report)
    ):
        cap_watts = max(cap_watts or 0, slot.floor_watts + silent_cap_watts(account.row, config))
    return SlotObservation(
        slot=slot.name,
        node_id=slot.node_id,
        floor_watts=slot.floor_watts,
        is_static=slot.is_static,
        # Retired and empty slots are attested by a signed operator record.
        is_proven_off=not slot.is_static
        and (slot.node_id is None or is_slot_retired(config, slot)),
        complied=complied,
        row_age_seconds=None if account is None else account.age_seconds,
        is_metered=(
            report is not None and report.draw_watts is not None and not report.is_draw_estimated
        ),
        is_unset=report is not None and (report.is_unset or is_report_outdated(config, report)),
        is_unread=report is not None and report.cap_watts is None and is_fresh(report),
        is_silent=account is not None and account.age_seconds > ROW_ALIVE_SECONDS,
        cap_watts=cap_watts,
        rack_grade=None if rack is None else rack.grade,
    )


def is_report_outdated(config: DomainConfig, report: PeerPowerReport) -> bool:
    """Whether an agent computes its cap from slots and a margin that no longer apply."""
    return config.changed_layout is not None and not report.supports_layout_changes


def is_ledger_quarantined(fact: RowFact | None, report: PeerPowerReport | None) -> bool:
    """Whether a node's ledger for this domain is quarantined.

    The node's flag names no domain, but only a quarantined ledger stops reporting.
    """
    is_silent = fact is None or fact.age_seconds > ROW_ALIVE_SECONDS
    return is_silent and report is not None and report.is_quarantined and is_fresh(report)


def account_of(status: PowerStatus, config: DomainConfig, node_id: NodeId | None) -> RowFact | None:
    """Return a member's latest account report; None for an empty slot or an unknown member."""
    return None if node_id is None else status.rows.get((config.domain_id, node_id))


def report_of(status: PowerStatus, node_id: NodeId | None) -> PeerPowerReport | None:
    """Return a node's latest power report; None for an empty slot or an unknown node."""
    return None if node_id is None else status.peer_reports.get(node_id)


def is_draw_modelled(report: PeerPowerReport | None) -> bool:
    """Whether a node reports a draw that neither its own meter nor its rack's has measured."""
    if report is None or report.draw_watts is None or not is_fresh(report):
        return False
    return report.is_draw_estimated and report.feedback_source != RACK_METER


def is_slot_retired(config: DomainConfig, slot: Slot) -> bool:
    """Whether the slot's node was retired and not replaced."""
    return slot.node_id in config.retired_nodes
