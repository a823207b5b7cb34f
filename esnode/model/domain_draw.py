"""The one definition of a power domain's draw and headroom.

Views, alerts, conditions and the records of temporary limits all state this figure. Only emergency
throttling has its own sum, because it may act only on load that is proven.
"""

from collections.abc import Sequence
from math import inf
from typing import Final, NamedTuple

from esnode.model.documents.cluster import DomainSummary, SiteRow
from esnode.model.documents.draw import DomainDraw, DrawSource
from esnode.model.documents.verdict import RackVerdict, VerdictPower

METERED: Final = "rack meter"
"""The source of a draw that the domain's own meter has measured."""


class Load(NamedTuple):
    """One node or static load of a domain."""

    draw_watts: int | None
    """None if there is no recent report."""
    is_estimated: bool = False
    assumed_watts: int = 0
    """What the load counts as without a report: a static load's declared maximum."""
    is_bounded: bool = False
    """Whether the load is known to stay within `assumed_watts`."""
    is_adjusted: bool = False
    """The node has a meter, but its model has moved the draw well away from the reading."""
    highest_watts: int | None = None
    """Of a silent node: its last cap, or else the most that its hardware can draw."""


def add_loads(
    loads: Sequence[Load],
    metered_watts: float | None,
    bound_watts: int,
    *,
    has_meter: bool = False,
    proven_watts: float | None = None,
) -> DomainDraw:
    """Return a domain's draw. A valid meter decides, because it also sees undeclared loads.

    `has_meter` says that the domain has a meter, whether or not that has a valid reading.
    `proven_watts` is the least draw that a failed meter's last readings, or the other meters, show.
    """
    reported = [load for load in loads if load.draw_watts is not None]
    unreported = [load for load in loads if load.draw_watts is None]
    watts: int | None = None
    source: DrawSource | None = None
    assumed_watts = 0
    is_complete = False
    if metered_watts is not None:
        watts = round(metered_watts)
        source = METERED
        is_complete = True
    elif reported:
        assumed_watts = sum(load.assumed_watts for load in unreported)
        watts = sum(load.draw_watts or 0 for load in reported) + assumed_watts
        unlisted_watts = max(0, round(proven_watts or 0) - watts)
        assumed_watts += unlisted_watts
        watts += unlisted_watts
        source = "estimate" if any(load.is_estimated for load in reported) else "node meters"
        is_complete = all(load.is_bounded for load in unreported)
    is_adjusted = metered_watts is None and any(load.is_adjusted for load in reported)
    highest_watts = None
    ceilings = [
        load.assumed_watts if load.is_bounded else load.highest_watts for load in unreported
    ]
    if not is_complete and loads and None not in ceilings:
        known_watts = sum(load.draw_watts or 0 for load in reported)
        highest_watts = max(watts or 0, known_watts + sum(filter(None, ceilings)))
    return {
        "watts": watts,
        "highest_watts": highest_watts,
        "source": source,
        "is_complete": is_complete,
        "is_estimated": source == "estimate" or assumed_watts > 0 or is_adjusted,
        "assumed_watts": assumed_watts,
        "bound_watts": bound_watts,
        "headroom_watts": None if watts is None else bound_watts - watts,
        "is_headroom_upper_bound": not is_complete or (has_meter and metered_watts is None),
    }


def bound_in_force(budget_watts: int, limit_watts: int | None) -> int:
    """Return what bounds a domain's mean draw now: its budget, or a lower limit or fallback."""
    return budget_watts if limit_watts is None else min(budget_watts, limit_watts)


def bound_of(totals: VerdictPower | DomainSummary | SiteRow) -> int | None:
    """Return the bound in force on a rack or another domain; None without a budget."""
    budget_watts = totals["budget_watts"]
    return None if budget_watts is None else bound_in_force(budget_watts, totals["limit_watts"])


def used_ratio(totals: VerdictPower | DomainSummary | SiteRow) -> float | None:
    """Return the draw as a part of the bound in force; None if either is unknown."""
    draw_watts, bound_watts = totals["draw_watts"], bound_of(totals)
    return draw_watts / bound_watts if draw_watts is not None and bound_watts else None


def highest_ratio(totals: VerdictPower | DomainSummary | SiteRow) -> float:
    """Return the most that may be drawn, as a part of the bound. Rank domains by this.

    A silent node counts at its cap. The result is infinite if even that is unknown.
    """
    if totals["is_draw_complete"]:
        return used_ratio(totals) or 0.0
    highest_watts, bound_watts = totals.get("highest_draw_watts"), bound_of(totals)
    return highest_watts / bound_watts if highest_watts is not None and bound_watts else inf


def complete_watts(draw: DomainDraw) -> int | None:
    """Return the draw only if it covers every load. A partial sum cannot prove a bound."""
    return draw["watts"] if draw["is_complete"] else None


def exceeded_bound(
    draw_watts: float | None, budget_watts: float, peak_watts: float | None
) -> str | None:
    """Return `peak` or `budget` if a momentary draw is above that bound.

    Under a peak, the budget bounds only each minute's mean. A partial sum can prove an overload.
    """
    if draw_watts is None or draw_watts <= (peak_watts or budget_watts):
        return None
    return "peak" if peak_watts else "budget"


def with_draw(verdict: RackVerdict, draw: DomainDraw) -> RackVerdict:
    """Return a verdict for use in a document that was built a moment later, with its draw."""
    return {
        **verdict,
        "draw_watts": draw["watts"],
        "highest_draw_watts": draw.get("highest_watts"),
        "is_draw_complete": draw["is_complete"],
        "is_draw_estimated": draw["is_estimated"],
        "headroom_watts": draw["headroom_watts"],
        "is_headroom_upper_bound": draw["is_headroom_upper_bound"],
    }
