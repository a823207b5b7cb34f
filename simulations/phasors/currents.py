"""Sums the complex currents of a site's power supplies on each breaker.

Voltages are sinusoidal, equal and 120 degrees apart, and conductors have no resistance. A supply
draws constant power, so a lower voltage raises its current. Harmonics are not modelled.
"""

import cmath
import math
from collections.abc import Iterator, Mapping

from simulations.phasors.wiring import (
    LINES,
    Breaker,
    Conductor,
    Cord,
    Feed,
    Load,
    Site,
    bank_breaker,
)


def breaker_amperes(site: Site, watts: Mapping[str, float]) -> dict[Breaker, float]:
    """Return the RMS current of every breaker, given each server's draw at its inlets.

    Raises `KeyError` for a server without a draw. A load without a working supply draws nothing.
    """
    return {breaker: abs(current) for breaker, current in breaker_phasors(site, watts).items()}


def breaker_phasors(site: Site, watts: Mapping[str, float]) -> dict[Breaker, complex]:
    """Return the same currents with their angles."""
    currents = dict.fromkeys(site.ratings_amperes(), 0j)
    for feed, cord, power in _supplies(site, watts):
        first, second = feed.connection_of(cord.outlet)
        current = (power / (_potential(feed, first) - _potential(feed, second))).conjugate()
        if isinstance(cord.outlet, int):
            currents[bank_breaker(feed.name, cord.outlet)] += current

        # The current leaves on the first conductor, and returns on the second.
        for conductor, flow in ((first, current), (second, -current)):
            if conductor != "n":
                currents[Breaker(feed.name, conductor)] += flow
                currents[Breaker(feed.busway.name, feed.taps[LINES.index(conductor)])] += flow
    return currents


def feed_watts(site: Site, watts: Mapping[str, float]) -> dict[str, float]:
    """Return the active power of every feed, given each server's draw at its inlets."""
    totals = {feed.name: 0.0 for feed in site.feeds}
    for feed, _, power in _supplies(site, watts):
        totals[feed.name] += power.real
    return totals


def _supplies(site: Site, watts: Mapping[str, float]) -> Iterator[tuple[Feed, Cord, complex]]:
    """Yield each working supply's feed, cord and complex power."""
    feeds = {feed.name: feed for feed in site.feeds}
    for load in site.loads:
        power = _complex_power(load, watts)
        working = [
            cord
            for supply, cord in enumerate(load.cords)
            if supply not in load.failed_supplies and not feeds[cord.feed].is_failed
        ]
        for cord in working:
            yield feeds[cord.feed], cord, power / len(working)


def _complex_power(load: Load, watts: Mapping[str, float]) -> complex:
    active = watts[load.name] if load.static_watts is None else load.static_watts
    reactive = active * math.tan(math.acos(load.power_factor))
    return complex(active, -reactive if load.is_leading else reactive)


def _potential(feed: Feed, conductor: Conductor) -> complex:
    """Return the voltage from the neutral to one of a feed's conductors."""
    if conductor == "n":
        return 0j
    busway_line = feed.taps[LINES.index(conductor)]
    lag_radians = LINES.index(busway_line) * math.tau / len(LINES)
    return cmath.rect(feed.busway.volts / math.sqrt(3), -lag_radians)
