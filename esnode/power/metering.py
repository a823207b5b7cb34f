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
    charter = heard.charters.get(currency)
    if charter is None or own not in _readers(heard, currency, now):
        return None
    reading = _sum(heard, charter, now)
    return reading if reading.is_usable else None


def _readers(heard: RackStateCache, currency: PowerDomainId, now: float) -> list[NodeId]:
    live = (
        node_id
        for (one, node_id), fact in heard.rows(now).items()
        if one == currency and fact.age_seconds <= ROW_ALIVE_SECONDS
    )
    return sorted(live)[:READERS]


def _sum(heard: RackStateCache, charter: DomainConfig, now: float) -> MeterReading:
    mates, rows = heard.mates(now), heard.rows(now)
    draws: list[NodeDraw] = []
    static_watts, most_watts = 0, 0
    for slot in charter.slots:
        mate = None if slot.node_id is None else mates.get(slot.node_id)
        most_watts += slot.floor_watts
        if mate is None:
            static_watts += slot.floor_watts if slot.is_static else 0
            continue
        row = rows.get((charter.currency, slot.node_id)) if slot.node_id is not None else None
        most_watts += 0 if row is None else row.row.wants.maximum_watts
        draws.append(
            NodeDraw(
                watts=mate.draw_watts,
                age_seconds=mate.age_seconds,
                is_estimated=mate.is_draw_estimated,
            )
        )
    return check_plausible(sum_of_nodes(draws, static_watts), most_watts=most_watts)
