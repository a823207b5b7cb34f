"""Collects a power domain's loads from its nodes' reports, and returns its draw."""

from collections.abc import Iterator, Mapping

from cluster.base.ids import NodeId
from cluster.power.domain_ids import domain_argument, is_rack_domain
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.domain_config import DomainConfig
from esnode.model.documents.draw import DomainDraw
from esnode.model.domain_draw import Load, add_loads, bound_in_force
from esnode.power.measure.external_meters.rack_total import RackTotal
from esnode.power.report.fixed_racks import FixedRack
from esnode.power.report.status import PeerPowerReport

FRESH_SECONDS = 10.0
"""Older node reports are stale."""


def is_fresh(report: PeerPowerReport) -> bool:
    """Whether a report still describes its node.

    The machine of a node that has left may already report under a new name.
    """
    is_gone = report.is_off or report.has_left
    return (report.age_seconds or 0.0) <= FRESH_SECONDS and not is_gone


def domain_draw(
    config: DomainConfig,
    reports: Mapping[NodeId, PeerPowerReport],
    metered_watts: float | None,
    fixed_racks: Mapping[str, FixedRack] | None = None,
    *,
    limit_watts: int | None = None,
    meter: RackTotal | None = None,
) -> DomainDraw:
    """Return a domain's draw from the reports of the nodes that load it.

    `limit_watts` is a temporary limit or fallback that is in force. `meter` is the total of the
    domain's own meters, valid or not.
    """
    loads = list(_loads(config, reports, fixed_racks))
    return add_loads(
        loads,
        metered_watts,
        bound_in_force(config.budget_watts, limit_watts),
        has_meter=meter is not None,
        proven_watts=meter.lower_bound_watts if meter else None,
    )


def draw_without_budget(
    reports: Mapping[NodeId, PeerPowerReport], metered_watts: float | None
) -> DomainDraw:
    """Return the draw of a rack that has no budget. Its bound and headroom mean nothing."""
    reported = _reported_loads(reports)
    silent = (key for key, report in reports.items() if key not in reported and not report.has_left)
    return add_loads([*reported.values(), *(Load(None) for _ in silent)], metered_watts, 0)


def fixed_rack(
    racks: Mapping[str, FixedRack] | None, config: DomainConfig, slot: Slot
) -> FixedRack | None:
    """Return the rack for which a static load stands, if it stands for one."""
    is_rack = slot.is_static and slot.name != domain_argument(slot.name)
    if racks is None or not is_rack or is_rack_domain(config.domain_id):
        return None
    return racks.get(slot.name, FixedRack())


def _reported_loads(reports: Mapping[NodeId, PeerPowerReport]) -> dict[NodeId, Load]:
    return {
        node_id: Load(
            round(report.draw_watts),
            is_estimated=report.is_draw_estimated,
            is_adjusted=report.is_draw_adjusted,
        )
        for node_id, report in reports.items()
        if report.draw_watts is not None and report.age_seconds is not None and is_fresh(report)
    }


def _loads(
    config: DomainConfig,
    reports: Mapping[NodeId, PeerPowerReport],
    fixed_racks: Mapping[str, FixedRack] | None,
) -> Iterator[Load]:
    reported = _reported_loads(reports)
    yield from reported.values()

    for slot in config.slots:
        if slot.node_id in reported:
            continue
        if rack := fixed_rack(fixed_racks, config, slot):
            # Only an enforced budget keeps a whole rack within its static load.
            is_enforced = rack.grade not in ("", "C")
            yield Load(rack.draw_watts, assumed_watts=slot.floor_watts, is_bounded=is_enforced)
        elif slot.is_static:
            yield Load(None, assumed_watts=slot.floor_watts, is_bounded=True)
        elif slot.node_id is not None and slot.node_id not in config.retired_nodes:
            yield _silent_load(reports.get(slot.node_id))

    # A node without a slot draws power too.
    accounted = {*reported, *config.retired_nodes, *(slot.node_id for slot in config.slots)}
    for node_id, report in reports.items():
        if node_id not in accounted and not report.has_left:
            yield _silent_load(report)


def _silent_load(report: PeerPowerReport | None) -> Load:
    """A node's caps stay in force without its agent."""
    if report is None:
        return Load(None)
    is_capped = report.cap_watts is not None and not (report.is_unset or report.is_observing)
    watts = report.cap_watts if is_capped else report.highest_watts
    return Load(None, highest_watts=None if watts is None else round(watts))
