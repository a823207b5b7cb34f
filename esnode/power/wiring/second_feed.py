"""Lets a rack or busway exceed its breakers' ratings while all its redundant feeds work.

The ratings in this package already assume that one feed has failed, so with all feeds working each
breaker carries at most two thirds of them. A site that names its feeds' meters can use that
reserve. Each domain above its rating then has a fallback that *restores* the rating: the full one
for the caps, and the continuous one for each minute's mean.

While the caps stay within the full rating, no breaker depends on the agents' reaction to a lost
feed. A peak above the full rating overloads the remaining breakers until the caps have fallen.
"""

from collections.abc import Collection
from typing import NamedTuple

from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.layout import Layout
from cluster.power.units import PowerDomainId
from esnode.base.inputs.errors import BadValue, shortened_list
from esnode.power.budgets.fallback import read_fallback, read_feeds, tolerance
from esnode.power.wiring.electrical import survives_lost_pdu
from esnode.power.wiring.model import Wiring
from esnode.power.wiring.ratings import Rating, raised_rating

FEEDS_MAX = 3
"""More feeds leave too little reserve for the usual imbalance between them."""


class SecondFeed(NamedTuple):
    """A rack or busway whose budget or peak relies on all its feeds."""

    domain_id: PowerDomainId
    feeds: tuple[str, ...]
    budget_watts: int
    limit_watts: int
    """What the caps may total."""

    def circuit_of(
        self, layout: Layout, total: Rating, rating: Rating, *, is_strict: bool
    ) -> tuple[tuple[int, int | None], Fallback] | None:
        """Like `circuit`. The circuit may overload only if its nodes tolerate an absent agent."""
        raised = self.circuit(total, rating, is_strict=is_strict)
        if raised is None or _tolerates_an_absent_agent(layout, *raised):
            return raised
        return self.circuit(total, rating, is_strict=is_strict, may_overload=False)

    def circuit(
        self, total: Rating, rating: Rating, *, is_strict: bool, may_overload: bool = True
    ) -> tuple[tuple[int, int | None], Fallback] | None:
        """Raise a circuit in the same ratio as its owner, whose breakers carry `total`.

        Returns the budget and peak with the fallback, or None if the circuit keeps its rating.
        Unless it `may_overload`, the peak stays within the full rating.
        """
        highest = raised_rating(rating)
        budget_watts = rating.continuous_watts * self.budget_watts // total.continuous_watts
        budget_watts = min(max(budget_watts, rating.continuous_watts), highest.continuous_watts)
        limit_watts = rating.full_watts * self.limit_watts // total.full_watts
        limit_watts = min(max(limit_watts, rating.full_watts), highest.full_watts)
        if not may_overload:
            limit_watts = rating.full_watts
        peak_watts = None if is_strict or limit_watts <= budget_watts else limit_watts
        if rating.allows(budget_watts, peak_watts):
            return None
        fallback = rating_fallback(rating, self.feeds)._replace(follows=self.domain_id)
        return (budget_watts, peak_watts), fallback


def _tolerates_an_absent_agent(
    layout: Layout, budget: tuple[int, int | None], fallback: Fallback
) -> bool:
    """Whether the other nodes of a circuit can restore its full rating for any one node."""
    budget_watts, peak_watts = budget
    # Without maxima: a signed peak outlasts the hardware, and a node too small to overload its
    # circuit gains nothing from the raise.
    return tolerance(fallback.peak_watts, peak_watts or budget_watts, layout, {}).absent_count > 0


def second_feed_of(
    domain_id: PowerDomainId, fallback: Fallback | None, budget_watts: int, peak_watts: int | None
) -> SecondFeed | None:
    """Return None for a domain that stays within its ratings anyway."""
    if fallback is None or not fallback.restores_rating:
        return None
    if Rating(fallback.watts, fallback.peak_watts).allows(budget_watts, peak_watts):
        return None
    return SecondFeed(domain_id, fallback.feeds, budget_watts, peak_watts or budget_watts)


def rating_fallback(rating: Rating, feeds: tuple[str, ...]) -> Fallback:
    """Return the fallback that restores a rating."""
    return Fallback(rating.continuous_watts, feeds, rating.full_watts)


def fallback_within(fallback: Fallback, rating: Rating) -> Fallback:
    """Lower a fallback that restores a rating to a lower one."""
    lowered = fallback.at_most(rating.full_watts)
    return lowered._replace(watts=min(lowered.watts, rating.continuous_watts))


def permitted_rating(rating: Rating, fallback: Fallback | None) -> Rating:
    """Return the highest budget and peak that a rating allows with this fallback."""
    if fallback is None or not fallback.restores_rating:
        return rating
    return raised_rating(rating) if fallback_within(fallback, rating) == fallback else rating


def read_rated_fallback(
    watts: object,
    feeds: object,
    budget: tuple[int, int | None],
    rating: Rating | None,
    *,
    keeps_rating: bool = False,
) -> Fallback | None:
    """Parse `fallback` and `feeds` beside a breaker, or raise `BadValue`.

    Stated watts bound the caps. Under a budget within the rating that is all, unless the domain
    `keeps_rating`: it already has a fallback that restores its rating.
    """
    budget_watts, peak_watts = budget
    limit_watts = peak_watts or budget_watts
    if rating is None or not feeds:
        return read_fallback(watts, feeds, limit_watts)
    restoring = rating_fallback(rating, read_feeds(feeds))
    if watts is None:
        return restoring
    stated = read_fallback(watts, feeds, limit_watts)
    assert stated is not None
    if rating.allows(budget_watts, peak_watts) and not keeps_rating:
        return stated
    return restoring.at_most(stated.watts)


def check_redundancy(wiring: Wiring, fallback: Fallback | None, static: Collection[str]) -> None:
    """Raise `BadValue` if a fallback restores ratings that do not assume a lost feed."""
    if fallback is None or not fallback.restores_rating:
        return
    if problem := redundancy_problem(wiring, len(fallback.feeds), static):
        raise BadValue(problem)


def redundancy_problem(wiring: Wiring, feed_count: int, static: Collection[str]) -> str | None:
    """Say why the feeds leave no reserve. `static` names the loads that are never capped.

    A wiring without PDUs and cords describes one of two feeds, which carries everything.
    """
    if feed_count > FEEDS_MAX:
        return f"`feeds` without `fallback` can list 2 or {FEEDS_MAX} meters, one for each feed"
    if wiring.has_cords and len(wiring.pdus) < 2:
        return "the wiring has every cord on one PDU; state `pdus`, with the cords of all feeds"
    pdu_count = max(2, len(wiring.pdus))
    if feed_count != pdu_count:
        return (
            f"`feeds` lists {feed_count} meters, but the wiring has {pdu_count} feeds; state "
            "`pdus`, and list one meter for each"
        )
    return cords_problem(wiring, static)


def cords_problem(wiring: Wiring, static: Collection[str]) -> str | None:
    """Name the nodes that load a PDU no less while the others work."""
    if len(wiring.pdus) < 2:
        return None
    equipment = {name.casefold() for name in static}
    names = [
        name
        for name, cords in wiring.plugs
        if name not in equipment and not survives_lost_pdu(wiring, cords)
    ]
    if wiring.cords is not None and not survives_lost_pdu(wiring, wiring.cords):
        names = ["a node"]
    if not names:
        return None
    return (
        f"the cords of {shortened_list(names)} do not allow for a lost PDU, so the feeds have no "
        "reserve; correct `cords` or `plugs`, list equipment under `static`, or remove `feeds`"
    )
