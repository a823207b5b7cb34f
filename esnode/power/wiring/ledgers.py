"""Picks the fewest power domains that keep a set of circuits within their ratings.

A server with six cords is on a dozen circuits, but can hold shares in only a few domains. One
domain *covers* another circuit if it counts each load at least as strictly, relative to the two
ratings. Where that leaves a node in too many domains, two are merged: the result counts each load
by the stricter of both, which is safe, and can cost power.
"""

from collections.abc import Mapping, Sequence
from fractions import Fraction
from itertools import combinations
from math import ceil

from cluster.base.structs import dataclass, replace
from cluster.power.ledger.portions import Portion
from esnode.power.wiring.model import Circuit
from esnode.power.wiring.ratings import Rating


@dataclass(frozen=True, slots=True, kw_only=True)
class Bound:
    """A circuit's rating, and the portions that must stay within it."""

    circuit: Circuit
    rating: Rating
    portions: tuple[Portion, ...]
    """One for each load, in the same order for all bounds."""
    others: tuple[Circuit, ...] = ()
    """The other circuits that this bound covers."""
    is_merged: bool = False
    """Whether it is stricter than its own circuit needs."""


def _scale(rating: Rating, other: Rating) -> Fraction:
    """Return the factor by which a bound of `rating` must count the portions of another."""
    return max(
        Fraction(watts, other_watts) for watts, other_watts in zip(rating, other, strict=True)
    )


def _covers(bound: Bound, other: Bound) -> bool:
    numerator, denominator = _scale(bound.rating, other.rating).as_integer_ratio()
    return all(
        theirs.parts * numerator <= own.parts * denominator
        for own, theirs in zip(bound.portions, other.portions, strict=True)
    )


def _absorbing(bound: Bound, other: Bound) -> Bound:
    return replace(bound, others=(*bound.others, other.circuit, *other.others))


def _without_covered(bounds: Sequence[Bound]) -> list[Bound]:
    """Let bounds absorb those that they cover. Of equal bounds, the first stays."""
    kept: list[Bound] = []
    for bound in bounds:
        index = next((index for index, other in enumerate(kept) if _covers(other, bound)), None)
        if index is not None:
            kept[index] = _absorbing(kept[index], bound)
            continue
        for other in [other for other in kept if _covers(bound, other)]:
            kept.remove(other)
            bound = _absorbing(bound, other)
        kept.append(bound)
    return kept


def _merged(first: Bound, second: Bound) -> Bound:
    """Return one bound that covers both. It has the lower rating, so no portion exceeds 1."""
    lead, other = sorted((first, second), key=lambda bound: bound.rating)
    numerator, denominator = _scale(lead.rating, other.rating).as_integer_ratio()
    portions = tuple(
        max(own, Portion(ceil(theirs.parts * numerator / denominator)))
        for own, theirs in zip(lead.portions, other.portions, strict=True)
    )
    return replace(_absorbing(lead, other), portions=portions, is_merged=True)


def _usage(bound: Bound) -> float:
    """Return how soon a bound is reached when all loads draw the same."""
    return sum(portion.parts for portion in bound.portions) / bound.rating.continuous_watts


def fewest_bounds(bounds: Sequence[Bound], limits: Mapping[int, int]) -> list[Bound]:
    """Return bounds that cover all these. `limits` has the most for each node, by its index."""
    kept = _without_covered([bound for bound in bounds if max(bound.portions).parts])
    while True:
        counting = (
            ([bound for bound in kept if bound.portions[index].parts], limit)
            for index, limit in limits.items()
        )
        crowded = next((found for found, limit in counting if len(found) > max(1, limit)), None)
        if crowded is None:
            return kept
        pair = min(combinations(crowded, 2), key=lambda pair: _usage(_merged(*pair)))
        kept = _without_covered([_merged(*pair), *(bound for bound in kept if bound not in pair)])
