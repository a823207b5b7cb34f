"""The total of the meters that the site file gives a row or feed."""

from collections.abc import Mapping

from cluster.base.ids import NodeId
from cluster.power.ledger.domain_config import DomainConfig
from cluster.status.model import NodeState
from esnode.power.measure.external_meters.rack_total import RackNode, RackTotal, RackTotalTracker
from esnode.power.report.status import PeerPowerReport


def domain_total(
    tracker: RackTotalTracker,
    config: DomainConfig,
    reports: Mapping[NodeId, PeerPowerReport],
    now: float,
) -> RackTotal | None:
    """Combine the members' readings as those of a rack are; None if the domain has no meters."""
    if not config.meters:
        return None
    members = {slot.node_id for slot in config.slots}
    nodes = {
        node_id: RackNode(
            name=report.name,
            age_seconds=report.age_seconds,
            state=NodeState(
                agent_version="",
                power_draw_watts=report.draw_watts,
                is_power_draw_estimated=report.is_draw_estimated,
                meters=tuple(meter for meter in report.domain_meters if meter.id in config.meters),
            ),
        )
        for node_id, report in reports.items()
        if node_id in members and report.age_seconds is not None
    }
    return tracker.update(nodes, config, now)
