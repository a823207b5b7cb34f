"""What bounds a rack's prediction once one of its redundant feeds is lost. No I/O.

A *fallback* is the lower budget that then applies. The rack can have one, and so can its row, its
phases and its banks. `LostFeed` holds them all, and answers two questions: which settings apply,
and how many nodes' floors fit.
"""

from collections.abc import Mapping, Sequence
from dataclasses import field
from itertools import takewhile
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.power.feeds import BREAKER_RATIO
from cluster.power.ledger.commands import SLOTS_MAX
from cluster.power.ledger.layout import Layout
from esnode.model.documents.power import DomainStatus
from esnode.power.forecast.domain_part import NO_BURSTS, Setting, burst_peak_for
from esnode.power.forecast.model import NodeDemand
from esnode.power.forecast.nested import budget_parts
from esnode.power.forecast.rack import Demands, node_slots, spare_watts, with_room_for
from esnode.power.wiring.ratings import Rating


class RatedCircuit(NamedTuple):
    """A phase or bank of a rack, or a line of a busway, and what it carries with a feed lost."""

    layout: Layout
    rating: Rating


@dataclass(frozen=True, slots=True, kw_only=True)
class LostFeed:
    """The bounds of a rack with a feed lost. By default, a lost feed changes nothing."""

    watts: int | None = None
    """The rack's own fallback."""
    feeds: Sequence[str] = ()
    """The IDs of the feeds' meters, if the rack has a fallback now."""
    rating: Rating | None = None
    """What the remaining breakers carry, if the ways of using all feeds are to be compared."""
    circuits: Mapping[str, RatedCircuit] = field(default_factory=dict)
    """The circuits that rise with `rating`."""
    fallbacks: Mapping[str, Setting] = field(default_factory=dict)
    """The budgets of the rack's nodes that a lost feed lowers, and that a new rating keeps."""

    @classmethod
    def of(
        cls,
        present: DomainStatus | None,
        budget_watts: int,
        peak_watts: int | None,
        *,
        planned_watts: int | None,
        with_second_feed: bool,
        is_budget_planned: bool = True,
    ) -> "LostFeed":
        """Combine the rack's present fallback with `--fallback` and `--second-feed`."""
        fallback = present.get("fallback") if present else None
        rating = planned_rating(budget_watts, peak_watts) if with_second_feed else None
        if not fallback:
            return cls(watts=planned_watts, rating=rating)
        # A fallback with a peak restores the breakers' rating, unless another one is planned.
        full_watts = fallback.get("peak_watts")
        if full_watts and not (with_second_feed and is_budget_planned):
            rating = None if planned_watts else Rating(fallback["watts"], full_watts)
        return cls(watts=planned_watts or fallback["watts"], feeds=fallback["feeds"], rating=rating)

    @property
    def peak_watts(self) -> int | None:
        """The breakers' full rating, if the rack's fallback restores their ratings."""
        if self.rating and self.rating.continuous_watts == self.watts:
            return self.rating.full_watts
        return None

    def before(self, layout: Layout, budget_watts: int, peak_watts: int | None) -> Setting:
        """Return the rack's setting while all feeds work."""
        return Setting(layout, budget_watts, peak_watts, burst_peak_for(self.watts))

    def after(self, setting: Setting) -> Setting:
        """Return the rack's setting with a feed lost."""
        return under_fallback(setting, self.watts, self.peak_watts) if self.watts else setting

    def caps_watts(self, limit_watts: int) -> int:
        """Return what caps that may total `limit_watts` fall to, by the rack's own fallback."""
        return min(self.watts or limit_watts, limit_watts)

    def added_nodes_max(self, layout: Layout, limit_watts: int) -> int | None:
        """Return how many more nodes have floors that fit this limit and every fallback.

        The result is None if the present floors do not fit.
        """
        members = {slot.node_id for slot in node_slots(layout)}

        def fits(added: int, setting: Setting) -> bool:
            # A budget that covers some of the nodes gets the same share of the added ones.
            covered = members & {slot.node_id for slot in node_slots(setting.layout)}
            count = added * len(covered) // len(members)
            return not count or spare_watts(setting.layout, setting.budget_watts, count) >= 0

        counts = takewhile(
            lambda added: all(fits(added, setting) for setting in self.fallbacks.values()),
            fitting_counts(layout, self.caps_watts(limit_watts)),
        )
        return max(counts, default=None)

    def nodes_max(self, layout: Layout, limit_watts: int) -> int:
        """Return how many nodes in all have floors that fit, which can be fewer than at present."""
        present = len(node_slots(layout))
        if (added := self.added_nodes_max(layout, limit_watts)) is not None:
            return present + added
        watts = self.caps_watts(limit_watts)
        fewer = (
            nodes for nodes in range(present) if spare_watts(layout, watts, nodes - present) >= 0
        )
        return max(fewer, default=0)


def fitting_counts(layout: Layout, budget_watts: int) -> list[int]:
    """Return the numbers of added nodes whose floors fit a budget."""

    def fits(count: int) -> bool:
        grown = with_room_for(layout, count)
        return len(grown.slots) <= SLOTS_MAX and grown.lowest_budget_watts <= budget_watts

    return list(takewhile(fits, range(SLOTS_MAX)))


def planned_rating(budget_watts: int, peak_watts: int | None) -> Rating:
    """Take a budget and its peak as the two ratings of one feed."""
    return Rating(budget_watts, peak_watts or int(BREAKER_RATIO * budget_watts))


def under_fallback(setting: Setting, watts: int, peak_watts: int | None) -> Setting:
    """Return a domain's setting while its fallback applies."""
    budget_watts = min(watts, setting.budget_watts)
    caps_watts = min(peak_watts or watts, setting.peak_watts or setting.budget_watts)
    return Setting(
        setting.layout, budget_watts, caps_watts if caps_watts > budget_watts else None, NO_BURSTS
    )


def under_budgets(demands: Demands, settings: Mapping[str, Setting]) -> Demands:
    """Replace the nodes' parts of these budgets, and keep their parts of any other."""
    if not settings:
        return demands
    parts = budget_parts(settings)

    def bounded(node_id: NodeId, node: NodeDemand) -> NodeDemand:
        others = (part for part in node.budget_parts if part.domain not in settings)
        return replace(node, budget_parts=(*others, *parts.get(node_id, ())))

    return {node_id: bounded(node_id, node) for node_id, node in demands.items()}
