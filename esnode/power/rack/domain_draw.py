"""Sums node reports into a power domain's draw, for emergency throttling.

Only the two live members with the lowest IDs do this, to limit duplicate emergency messages.

A *power domain* is a rack, row or feed with a budget. If its measured draw is too high despite the
caps, these two *readers* tell all members to throttle.
"""

from collections import defaultdict
from collections.abc import Mapping

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.domain_ids import is_rack_domain
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.nesting import contained_racks, rack_of_slot
from cluster.power.meter import (
    AGE_SECONDS_MAX,
    MeteredDraw,
    MeterReading,
    NodeDraw,
    check_plausible,
    sum_of_nodes,
)
from cluster.power.rebalancing import ROW_ALIVE_SECONDS
from cluster.power.units import PowerDomainId
from esnode.power.rack.rack_state import RackStateCache

READERS = 2


def rack_reading(
    rack_state: RackStateCache,
    domain_id: PowerDomainId,
    own_id: NodeId,
    now: float,
    metered: MeteredDraw | None = None,
) -> MeterReading | None:
    """Return a domain's draw if this node is a designated reader and the sum is usable.

    A domain above the rack also uses its racks' meters; `metered` is this rack's.
    """
    config = rack_state.domain_configs.get(domain_id)
    if config is None or own_id not in _readers(rack_state, domain_id, now):
        return None
    meters = {}
    if not is_rack_domain(domain_id):
        meters = rack_state.remote_meters(now)
        if metered is not None and metered.age_seconds <= AGE_SECONDS_MAX:
            meters[rack_state.racks.get(own_id, "")] = metered
        meters = {
            rack: meters[rack] for rack in contained_racks(config, rack_state.racks) & set(meters)
        }
    reading = _sum_draws(rack_state, config, meters, now)
    return reading if reading.is_usable else None


def _readers(rack_state: RackStateCache, domain_id: PowerDomainId, now: float) -> list[NodeId]:
    """Return the live members that compute the domain's draw."""
    live = (
        node_id
        for (row_domain_id, node_id), fact in rack_state.rows(now).items()
        if row_domain_id == domain_id and fact.age_seconds <= ROW_ALIVE_SECONDS
    )
    return sorted(live)[:READERS]


def _sum_draws(
    rack_state: RackStateCache, config: DomainConfig, meters: Mapping[str, MeteredDraw], now: float
) -> MeterReading:
    """Sum the nodes' reports and the static loads, plus what the racks' meters show beyond them."""
    reports = rack_state.peer_reports(now)
    rows = rack_state.rows(now)
    if not is_rack_domain(config.domain_id):
        reports = {**rack_state.remote_reports(now), **reports}
    draws: dict[str, list[NodeDraw]] = defaultdict(list)
    static_watts: dict[str, int] = defaultdict(int)

    # An upper bound on the domain's draw, against which the total is checked.
    highest_watts = 0
    for slot in config.slots:
        report = None if slot.node_id is None else reports.get(slot.node_id)
        rack = (slot.node_id and rack_state.racks.get(slot.node_id)) or rack_of_slot(slot.name)
        highest_watts += slot.floor_watts
        if report is None:
            static_watts[rack] += slot.floor_watts if slot.is_static else 0
            continue
        row = rows.get((config.domain_id, slot.node_id)) if slot.node_id is not None else None
        highest_watts += 0 if row is None else row.row.demand.maximum_watts
        age_seconds = report.age_seconds
        # A draw is as old as its report, plus the age that the reading had in that report.
        if age_seconds is not None:
            age_seconds += report.reading_age_seconds
        portion = config.portions.of(slot.node_id)
        draws[rack].append(
            NodeDraw(
                watts=None if report.draw_watts is None else report.draw_watts * portion.ratio,
                age_seconds=age_seconds,
                is_estimated=report.is_draw_estimated,
            )
        )
    all_draws = (draw for rack_draws in draws.values() for draw in rack_draws)
    total = sum_of_nodes(all_draws, sum(static_watts.values()))
    total = check_plausible(total, most_watts=highest_watts)

    def undeclared_watts(rack: str) -> float:
        nodes_watts = sum_of_nodes(draws[rack], 0).watts or 0.0
        return max(0.0, (meters[rack].watts or 0.0) - nodes_watts - static_watts[rack])

    # A rack's meter also sees undeclared loads, and may include the static loads of no known rack.
    unseen_watts = sum(map(undeclared_watts, meters)) - static_watts[""]
    if unseen_watts <= 0 or total.watts is None:
        return total
    age_seconds = max(total.age_seconds, *(meter.age_seconds for meter in meters.values()))
    return replace(total, watts=total.watts + unseen_watts, age_seconds=age_seconds)
