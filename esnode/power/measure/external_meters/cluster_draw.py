"""The whole cluster's draw from gossip: the IT power of a site without IT meters."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from cluster.base.errors import Malformed
from cluster.base.members import DEPARTED_STATES
from cluster.power.rebalancing import ROW_ALIVE_SECONDS
from cluster.status.summary_pace import summary_age_seconds_max
from cluster.status.wire import decode_rack_state
from esnode.power.measure.external_meters.rack_total import RackNode, RackTotal

if TYPE_CHECKING:
    from cluster.gossip.view import RackView
    from cluster.node.host import ClusterHost

SUMMARY_AGE_SECONDS_MAX = 60.0


def cluster_watts(
    host: ClusterHost | None, nodes: Iterable[RackNode], rack: RackTotal | None
) -> float | None:
    """Sum the local rack, metered if it has meters, and the other racks. None if incomplete."""
    parts = [rack.watts] if rack else list(map(_node_watts, nodes))
    if host is not None:
        queries = host.peer.gossip.queries
        members = queries.statuses(host.now)
        views = queries.racks(host.now)
        racks = {
            member.identity.rack for member, status in members if status not in DEPARTED_STATES
        }
        age_max = max(SUMMARY_AGE_SECONDS_MAX, summary_age_seconds_max(len(racks)))
        for name in racks - {host.keys.identity.rack}:
            parts.append(_rack_watts(views.get(name), age_max))
    return None if None in parts else sum(watts or 0.0 for watts in parts)


def _node_watts(node: RackNode) -> float | None:
    return node.state.power_draw_watts if node.age_seconds <= ROW_ALIVE_SECONDS else None


def _rack_watts(view: RackView | None, age_seconds_max: float) -> float | None:
    """Return another rack's draw from its summary; None unless that is recent and complete."""
    if view is None or view.age_seconds > age_seconds_max:
        return None
    try:
        rack = decode_rack_state(view.payload)
    except Malformed:
        return None
    members = sum(count for status, count in rack.counts if status not in DEPARTED_STATES)
    draw = rack.power_draw_watts
    return draw.value if draw.known_count >= members else None
