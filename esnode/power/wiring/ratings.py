"""Derives a budget and a peak from a breaker's rating and from the values that the site states.

A breaker has a *full* rating, and a lower *continuous* one. The *budget* bounds the sustained draw,
and defaults to the continuous rating. The *peak* is what the nodes' caps may total while the mean
draw stays within the budget, and defaults to the full rating. A *strict* budget has no peak.
"""

from typing import Final, NamedTuple

from cluster.power.feeds import BREAKER_RATIO
from esnode.base.inputs.errors import BadValue
from esnode.base.text import watts_text
from esnode.power.budgets.breakers import Breaker

NO_PEAK: Final = 0
_ROUNDING_RATIO = 1.005
"""A breaker's two ratings are rounded down separately, and then multiplied for a whole rack."""


class Rating(NamedTuple):
    """What a breaker carries."""

    continuous_watts: int
    full_watts: int

    def allows(self, budget_watts: int, peak_watts: int | None) -> bool:
        """Whether a budget and its peak are within this rating."""
        return budget_watts <= self.continuous_watts and (peak_watts or 0) <= self.full_watts


class RaisedRating(Rating):
    """What a breaker allows while all redundant feeds work. That is more than it carries alone."""


class Allowance(NamedTuple):
    """A stated budget and peak. None leaves either to the rating."""

    budget_watts: int | None = None
    peak_watts: int | None = None
    """`NO_PEAK` makes the budget strict."""


def rating_of(breaker: Breaker) -> Rating:
    """Return the rating of a whole breaker."""
    return Rating(breaker.continuous_watts, breaker.rating_watts)


def phase_rating(breaker: Breaker) -> Rating:
    """Return the rating of one of a breaker's phases: a line, or a pair of lines.

    Of three, a third is right for both. A line of a delta circuit carries the currents of two
    pairs, 60 degrees apart: at a third of the power each, they add up to exactly the rated current.
    """
    count = breaker.phases
    return Rating(breaker.continuous_watts // count, breaker.rating_watts // count)


def raised_rating(rating: Rating) -> Rating:
    """Return the highest budget and peak while all redundant feeds work."""
    budget_watts = int(BREAKER_RATIO * rating.continuous_watts)
    if rating.full_watts <= _ROUNDING_RATIO * budget_watts:
        budget_watts = rating.full_watts
    return RaisedRating(budget_watts, int(BREAKER_RATIO * rating.full_watts))


def check_raised(budget_watts: int | None, peak_watts: int | None, rating: Rating) -> None:
    """Raise `BadValue` if a budget or peak is too high even while all feeds work."""
    highest = raised_rating(rating)
    if budget_watts and budget_watts > highest.continuous_watts:
        raise BadValue(
            f"the budget of {watts_text(budget_watts)} is above the "
            f"{watts_text(highest.continuous_watts)} that the breaker allows with `feeds`; lower it"
        )
    if peak_watts and peak_watts > highest.full_watts:
        raise BadValue(
            f"the peak of {watts_text(peak_watts)} is above the {watts_text(highest.full_watts)} "
            "that the breaker allows with `feeds`; lower it, or leave it out"
        )


def within_rating(stated: Allowance, rating: Rating | None) -> Allowance:
    """Drop a stated budget or peak that exceeds a rating, so that the rating's own applies."""
    if rating is None:
        return stated
    budget_watts, peak_watts = stated
    return Allowance(
        None if (budget_watts or 0) > rating.continuous_watts else budget_watts,
        None if (peak_watts or 0) > rating.full_watts else peak_watts,
    )


def resolve_budget(
    stated: Allowance, rating: Rating | None, *, is_strict: bool = False, has_feeds: bool = False
) -> tuple[int, int | None]:
    """Return the budget and the peak, or raise `BadValue`. `is_strict` omits a default peak.

    With a breaker, the budget defaults to the continuous rating and the peak to the full rating,
    and neither may exceed that default. The peak is None for a strict budget. If the
    domain `has_feeds`, the defaults stay, but stated values may reach the `raised_rating`.
    """
    budget_watts = stated.budget_watts
    if has_feeds and rating is not None:
        check_raised(*stated, rating)
    if rating is None:
        if budget_watts is None:
            raise BadValue(
                'needs a budget or a breaker, such as budget = "4 kW" or '
                "breaker = { amps = 20, volts = 230, phases = 1 }"
            )
    elif budget_watts is None:
        budget_watts = rating.continuous_watts
    elif budget_watts > rating.continuous_watts and not has_feeds:
        raise BadValue(
            f"the budget of {watts_text(budget_watts)} is above the breaker's continuous rating of "
            f"{watts_text(rating.continuous_watts)}; lower it, or leave it out"
        )

    if stated.peak_watts == NO_PEAK:
        return budget_watts, None
    if stated.peak_watts is None:
        if rating is None or is_strict or rating.full_watts <= budget_watts:
            return budget_watts, None
        return budget_watts, rating.full_watts
    if stated.peak_watts <= budget_watts:
        raise BadValue("peak must be above budget")
    if rating is not None and stated.peak_watts > rating.full_watts and not has_feeds:
        raise BadValue(
            f"the peak of {watts_text(stated.peak_watts)} is above the breaker's rating of "
            f"{watts_text(rating.full_watts)}; lower it, or leave it out"
        )
    return budget_watts, stated.peak_watts
