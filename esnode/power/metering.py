"""Sums node reports into the rack's draw, for emergency throttling.

Only the two live members with the lowest IDs do this, to limit duplicate emergency messages.
"""

from cluster.base.ids import NodeId
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.meter import MeterReading, NodeDraw, check_plausible, sum_of_nodes
from cluster.rack.rebalancing import ROW_ALIVE_SECONDS
from cluster.rack.units import PowerDomainId
from esnode.power.rack_state import RackStateCache

READERS = 2


def rack_reading(
    heard: RackStateCache, currency: PowerDomainId, own: NodeId, now: float
) -> MeterReading | None:
    """Return the rack's draw if this node is a designated reader and the sum is usable."""
    config = heard.charters.get(currency)
    if config is None or own not in _readers(heard, currency, now):
        return None
    reading = _sum(heard, config, now)
    return reading if reading.is_usable else None


def _readers(rack_state: RackStateCache, domain_id: PowerDomainId, now: float) -> list[NodeId]:
    live = (
        node_id
        for (value, node_id), fact in rack_state.rows(now).items()
        if value == domain_id and fact.age_seconds <= ROW_ALIVE_SECONDS
    )
    return sorted(live)[:READERS]


def _sum(rack_state: RackStateCache, config: DomainConfig, now: float) -> MeterReading:
    rack_peers, rows = rack_state.peer_reports(now), rack_state.rows(now)
    draws: list[NodeDraw] = []
    static_watts, most_watts = 0, 0
    for slot in config.slots:
        report = None if slot.node_id is None else rack_peers.get(slot.node_id)
        most_watts += slot.floor_watts
        if report is None:
            static_watts += slot.floor_watts if slot.is_static else 0
            continue
        row = rows.get((config.domain_id, slot.node_id)) if slot.node_id is not None else None
        most_watts += 0 if row is None else row.row.demand.maximum_watts
        draws.append(
            NodeDraw(
                watts=report.draw_watts,
                age_seconds=None
                if report.age_seconds is None
                else report.age_seconds + report.reading_age_seconds,
                is_estimated=report.is_draw_estimated,
            )
        )
    return check_plausible(sum_of_nodes(draws, static_watts), most_watts=most_watts)
