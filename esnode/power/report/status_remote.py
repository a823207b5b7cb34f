"""Power status of another rack, from the operator log and its nodes' reports.

A rack without reports is shown as unknown, not as unprotected.

The functions here assemble a `PowerStatus` as a node of that rack would have it, so that the same
code describes local and remote racks. A *nested* domain is any other than a rack: a row, a feed, or
one of a rack's phases and PDU banks.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import field

from msgspec import to_builtins

from cluster.base.ids import NodeId, RackId
from cluster.base.structs import dataclass, replace
from cluster.identity.limit_records import TemporaryLimit
from cluster.power.domain_ids import is_rack_domain, rack_domain_id
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.nesting import fixed_racks
from cluster.power.limit_schedule import rack_limits
from cluster.power.units import PowerDomainId
from cluster.status.conditions import ConditionKind
from cluster.status.model import ADJUSTED, NodeState
from esnode.model.documents.power import DomainStatus
from esnode.model.documents.rack_power import RackPowerStatus
from esnode.model.domain_draw import complete_watts
from esnode.model.feedback import feedback_source
from esnode.model.routes.power import RACK_POWER
from esnode.power.currents.gauges import metered_pdus
from esnode.power.currents.mismatch import gossiped_mismatch
from esnode.power.measure.external_meters.rack_total import RackNode, RackTotalTracker
from esnode.power.report.draw import FRESH_SECONDS
from esnode.power.report.fallback import fallback_limits, gossiped_fallbacks
from esnode.power.report.fixed_racks import FixedRack
from esnode.power.report.shadow import is_observing
from esnode.power.report.status import PeerPowerReport, PowerStatus, RowFact
from esnode.power.report.status_rack import describe_domain
from esnode.power.wiring.signed import NO_WIRING, SignedWiring


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteNodeReport:
    """The reported state of a node in another rack."""

    name: str
    state: NodeState = field(repr=False)
    age_seconds: float
    is_answering: bool = True
    """Whether the node answers the failure detector's probes."""


def describe_remote_rack_power(
    rack: RackId,
    configs: Mapping[PowerDomainId, DomainConfig],
    nodes: Mapping[NodeId, RemoteNodeReport],
    limits: Iterable[TemporaryLimit] = (),
    unix_seconds: float = 0.0,
    wiring: SignedWiring = NO_WIRING,
) -> RackPowerStatus:
    """Describe another rack's power. No domain is listed until one of its nodes reports."""
    domain_id = rack_domain_id(rack)
    members = _members(nodes).values()
    status = replace(
        _rack_status(rack, configs, nodes, limits, unix_seconds),
        wiring=wiring,
        pdus=metered_pdus(wiring.wiring, members),
        wiring_mismatch=gossiped_mismatch(members),
    )
    domains = [describe_domain(status, domain_id)] if nodes and domain_id in configs else []
    return {
        "schema": RACK_POWER.schema,
        "rack": rack,
        "is_answered": bool(nodes),
        "rack_meter": to_builtins(status.rack_meter),
        "is_governed": domain_id in configs,
        "currencies": domains,
    }


def describe_nested_domains(
    configs: Mapping[PowerDomainId, DomainConfig],
    racks: Mapping[RackId, Mapping[NodeId, RemoteNodeReport]],
    limits: Sequence[TemporaryLimit],
    unix_seconds: float,
    wiring: SignedWiring = NO_WIRING,
) -> list[DomainStatus]:
    """Describe every domain that is not a rack, from the reports of all racks.

    `wiring` is for the phases and banks of one rack, when `racks` has only that rack.
    """
    if not (nested := [domain_id for domain_id in configs if not is_rack_domain(domain_id)]):
        return []
    rack_statuses = [
        _rack_status(rack, configs, nodes, (), unix_seconds) for rack, nodes in racks.items()
    ]
    fixed_rack_names = {rack for domain_id in nested for rack in fixed_racks(configs[domain_id])}
    active_fallbacks = {
        key: fallback
        for rack_status in rack_statuses
        for key, fallback in rack_status.fallbacks.items()
    }

    # Merge the racks into one status, as if a single agent had seen all their reports.
    status = PowerStatus(
        fallbacks=active_fallbacks,
        state="",
        detail="",
        unix_seconds=unix_seconds,
        domain_configs=configs,
        wiring=wiring,
        rows={key: row for rack_status in rack_statuses for key, row in rack_status.rows.items()},
        peer_reports={
            key: report
            for rack_status in rack_statuses
            for key, report in rack_status.peer_reports.items()
        },
        racks={node_id: rack for rack, nodes in racks.items() for node_id in nodes},
        remote_metered_watts={
            rack_status.rack: rack_status.rack_meter.watts
            for rack_status in rack_statuses
            if rack_status.rack_meter
        },
        fixed_racks={
            key: _fixed_rack(rack_status, config)
            for rack_status in rack_statuses
            if rack_status.rack in fixed_rack_names
            for key, config in rack_status.domain_configs.items()
        },
        domain_limits={
            key: rack_limits(limits, key) + fallback_limits(configs[key], active_fallbacks)
            for key in nested
        },
    )
    return [describe_domain(status, domain_id) for domain_id in nested]


def _fixed_rack(status: PowerStatus, config: DomainConfig) -> FixedRack:
    """Describe a rack for the domain in which it counts as a static load."""
    rack = describe_domain(status, config.domain_id)
    return FixedRack(
        grade=rack["grade"],
        caps_watts=rack["caps_watts"],
        draw_watts=complete_watts(rack["total_draw"]),
        is_shadow=rack["is_shadow"],
    )


def _members(nodes: Mapping[NodeId, RemoteNodeReport]) -> dict[NodeId, RackNode]:
    return {
        node_id: RackNode(name=node.name, state=node.state, age_seconds=node.age_seconds)
        for node_id, node in nodes.items()
    }


def _rack_status(
    rack: RackId,
    configs: Mapping[PowerDomainId, DomainConfig],
    nodes: Mapping[NodeId, RemoteNodeReport],
    limits: Iterable[TemporaryLimit],
    unix_seconds: float,
) -> PowerStatus:
    """Build another rack's status from its nodes' gossip. It has no ledger and no devices."""
    domain_id = rack_domain_id(rack)
    retired = configs[domain_id].retired_nodes if domain_id in configs else frozenset()
    active = gossiped_fallbacks(
        node.state for node in nodes.values() if node.age_seconds <= FRESH_SECONDS
    )
    return PowerStatus(
        fallbacks=active,
        rack_meter=RackTotalTracker().update(_members(nodes), configs.get(domain_id), now=0.0),
        state="",
        detail="",
        rack=rack,
        limits=rack_limits(limits, rack) + fallback_limits(configs.get(domain_id), active),
        unix_seconds=unix_seconds,
        domain_configs={domain_id: configs[domain_id]} if domain_id in configs else {},
        rows={
            (domain_id, row.node_id): RowFact(row=row, age_seconds=node.age_seconds)
            for node_id, node in nodes.items()
            for domain_id, row in node.state.power_rows
            if row.node_id == node_id
        },
        peer_reports={
            node_id: PeerPowerReport(
                name=node.name,
                draw_watts=node.state.power_draw_watts,
                is_draw_estimated=node.state.is_power_draw_estimated,
                is_draw_adjusted=node.state.power_draw_source == ADJUSTED,
                cap_watts=node.state.power_cap_watts,
                age_seconds=node.age_seconds,
                is_unset=node.state.is_power_unset,
                is_observing=is_observing(node.state),
                is_site_limited=ConditionKind.SITE_LIMITED in node.state.flags,
                is_quarantined=ConditionKind.POWER_QUARANTINED in node.state.flags,
                supports_layout_changes=node.state.supports_layout_changes,
                supports_nested_domains=node.state.supports_nested_domains,
                acknowledged_changes=node.state.acknowledged_changes,
                budget_control=node.state.budget_control,
                feedback_source=feedback_source(node.state),
                domain_meters=node.state.domain_meters,
                checks=node.state.power_checks,
                work=node.state.work,
                needed_floor_watts=node.state.power_lowest_watts,
                highest_watts=node.state.power_highest_watts,
                is_off=node_id in retired and not node.is_answering,
            )
            for node_id, node in nodes.items()
        },
    )
