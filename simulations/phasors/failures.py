"""The highest current of each breaker, over every combination of failed supplies that is allowed.

A sum of phasors is longest where its projection on some direction is largest. For one direction,
each load's worst failure is independent of the others', so no combinations need to be listed.
"""

import cmath
import math
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from itertools import combinations, pairwise

from simulations.phasors.currents import breaker_phasors
from simulations.phasors.wiring import Breaker, Load, Site

_STEP_RADIANS = math.radians(5)
"""Between two directions. A result is at most 0.1% too low, and exact for parallel currents."""
_NEGLIGIBLE_AMPERES = 1e-12

Draws = Callable[[Mapping[str, float]], Mapping[str, float]]
"""Chooses the watts of each load, given the amperes that each of its watts would add."""


class WorstCase:
    """A site in which up to `spare_counts[name]` of a load's supplies may fail."""

    def __init__(self, site: Site, spare_counts: Mapping[str, int]) -> None:
        self.site = site
        self.ratings_amperes = site.ratings_amperes()
        self._per_watt: dict[Breaker, dict[str, list[complex]]] = defaultdict(dict)
        """By breaker and load: the different currents of one watt, after any failure."""
        for load in site.loads:
            for breaker, currents in _currents_per_watt(site, load, spare_counts).items():
                self._per_watt[breaker][load.name] = currents

    def loads_on(self, breaker: Breaker) -> list[str]:
        """Return the loads whose current can pass through a breaker."""
        return list(self._per_watt[breaker])

    def amperes(self, breaker: Breaker, watts: Mapping[str, float]) -> float:
        """Return a breaker's highest current at these draws. An omitted load draws nothing."""
        return self.highest_amperes(breaker, lambda _: watts)

    def highest_amperes(self, breaker: Breaker, choose_draws: Draws) -> float:
        """Return a breaker's highest current if the loads draw what is worst for it."""
        by_load = self._per_watt[breaker]
        highest = 0.0
        for direction in _directions([one for currents in by_load.values() for one in currents]):
            worst = {name: _furthest(currents, direction) for name, currents in by_load.items()}
            watts = choose_draws({name: (one / direction).real for name, one in worst.items()})
            total = sum(current * watts.get(name, 0.0) for name, current in worst.items())
            highest = max(highest, abs(total))
        return highest


def _currents_per_watt(
    site: Site, load: Load, spare_counts: Mapping[str, int]
) -> dict[Breaker, list[complex]]:
    feeds = tuple(site.feed(name) for name in dict.fromkeys(cord.feed for cord in load.cords))
    currents: dict[Breaker, dict[tuple[float, float], complex]] = defaultdict(dict)
    for count in range(spare_counts.get(load.name, 0) + 1):
        for failed in combinations(range(len(load.cords)), count):
            damaged = replace(load, static_watts=None, failed_supplies=frozenset(failed))
            phasors = breaker_phasors(Site(feeds=feeds, loads=(damaged,)), {load.name: 1.0})
            for breaker, current in phasors.items():
                if abs(current) > _NEGLIGIBLE_AMPERES:
                    currents[breaker][round(current.real, 12), round(current.imag, 12)] = current
    return {breaker: list(distinct.values()) for breaker, distinct in currents.items()}


def _furthest(currents: list[complex], direction: complex) -> complex:
    return max(currents, key=lambda current: (current / direction).real)


def _directions(currents: list[complex]) -> Iterator[complex]:
    """Yield unit phasors that span the angles of these currents."""
    if not currents:
        return
    reference = currents[0] / abs(currents[0])
    angles = sorted({round(cmath.phase(current / reference), 6) for current in currents})
    yield reference * cmath.rect(1, angles[0])
    for first, last in pairwise(angles):
        count = math.ceil((last - first) / _STEP_RADIANS)
        for step in range(1, count + 1):
            yield reference * cmath.rect(1, first + (last - first) * step / count)
