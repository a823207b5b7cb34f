"""How much of a rack's budget new load can use without slowing the running load.

*Unclaimed* watts are those that reachable nodes hold beyond their demand, so a new job can get them
by trading. `HeadroomParts` says what the rest of the headroom is kept for.
"""

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple

from cluster.base.ids import NodeId
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.rebalancing import ROW_ALIVE_SECONDS
from cluster.power.rows import AccountReport
from cluster.power.units import PowerDomainId, watts_of
from esnode.model.documents.power import DomainStatus
from esnode.model.documents.power_parts import HeadroomParts
from esnode.model.power_states import VACANT_SLOTS
from esnode.power.report.status import PowerStatus, RowFact

if TYPE_CHECKING:
    from cluster.power.effects import PowerView


class Accounts(NamedTuple):
    """The fields of a `PowerStatus` that `spare_watts` needs at every tick."""

    rows: Mapping[tuple[PowerDomainId, NodeId], RowFact]
    domain_configs: Mapping[PowerDomainId, DomainConfig]
    view: PowerView
    floor_watts: int
    lowest_watts: int | None


def unclaimed_watts(reports: Iterable[AccountReport]) -> int | None:
    """Return the shared power that these nodes hold and do not need; None without reports.

    Floors, the margin and the shares of unreachable nodes are excluded, because no job can get
    them by trading.
    """
    surplus_by_node = [
        watts_of(report.shares, report.version.watts) - report.demand.demand_watts
        for report in reports
    ]
    return max(0, sum(surplus_by_node)) if surplus_by_node else None


def live_reports(status: PowerStatus | Accounts, domain: PowerDomainId) -> list[AccountReport]:
    """Return the reports of a power domain's reachable nodes."""
    return [
        fact.row
        for (domain_id, _), fact in status.rows.items()
        if domain_id == domain and fact.age_seconds <= ROW_ALIVE_SECONDS
    ]


def spare_watts(status: PowerStatus | Accounts) -> int:
    """Return the power above the lowest limits that a new job on this node can count on.

    This is what the node can obtain by trading in the tightest of its domains. A node with a
    *fixed* demand has been frozen by an operator, and does not trade.
    """
    trading_reports_by_domain = [
        [report for report in live_reports(status, domain) if not report.demand.is_fixed]
        for domain in status.domain_configs
    ]
    obtainable_watts = min(
        (unclaimed_watts(reports) or 0 for reports in trading_reports_by_domain), default=0
    )
    if status.view is not None and status.view.demand.is_fixed:
        # A frozen node has only what its own cap leaves above its demand.
        obtainable_watts = max(
            0, (status.view.actuator.wanted_watts or 0) - status.view.demand.demand_watts
        )

    if status.view is None or status.view.demand.demand_watts or status.lowest_watts is None:
        return obtainable_watts
    # An idle node also has the part of its floor that its lowest limits do not need.
    return obtainable_watts + max(0, (status.floor_watts or 0) - status.lowest_watts)


def describe_headroom(
    domain: DomainStatus, unclaimed: int | None, *, usable_watts: int | None = None
) -> HeadroomParts | None:
    """Split the undrawn part of a budget by purpose; None if the draw is unknown.

    `domain` is an entry of `currencies` in the power status. The parts add up to the headroom.
    `usable_watts` is the part of `unclaimed` for which the domains above have room.
    """
    slots = domain["slots"]
    headroom_watts = domain["total_draw"]["headroom_watts"]
    if headroom_watts is None or unclaimed is None:
        return None
    remaining_watts = max(0, headroom_watts)
    node_slots = [slot for slot in slots if not slot["is_static"]]
    unreported = [
        slot
        for slot in node_slots
        if slot["draw_watts"] is None and slot["state"] not in VACANT_SLOTS
    ]

    def take(watts: int) -> int:
        nonlocal remaining_watts
        taken = min(remaining_watts, watts)
        remaining_watts -= taken
        return taken

    # In this order, each purpose takes its watts from what is still undrawn.
    undrawn_floors = (
        max(0, slot["floor_watts"] - (slot["draw_watts"] or 0))
        for slot in node_slots
        if slot not in unreported
    )
    parts: HeadroomParts = {
        "margin_watts": take(round(domain["budget_watts"] * domain["margin_ratio"])),
        "unreported_watts": take(sum(slot["floor_watts"] for slot in unreported)),
        "floors_watts": take(sum(undrawn_floors)),
        "stranded_watts": take(domain["stranded_watts"] or 0),
        "usable_watts": take(unclaimed),
        "busy_reserve_watts": remaining_watts,
    }
    if usable_watts is not None and usable_watts < parts["usable_watts"]:
        parts["above_watts"] = parts["usable_watts"] - usable_watts
        parts["usable_watts"] = usable_watts
    return parts
