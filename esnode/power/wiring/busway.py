"""The lines of a busway, and the portion of each rack's loads that a line carries.

A *busway* is any domain above racks that has a three-phase breaker. Unless it names `pdus`, it
supplies every PDU of its racks. Installers rotate the phases from rack to rack, so each rack states
which lines it is connected to.
"""

from collections.abc import Container, Iterable, Mapping
from math import ceil, sqrt

from cluster.base.structs import dataclass, replace
from cluster.power.ledger.portions import NO_PORTION, WHOLE, Portion
from cluster.power.units import PowerDomainId
from esnode.power.budgets.breakers import Breaker
from esnode.power.wiring.electrical import (
    is_within,
    pdu_names,
    phase_names,
    phase_portions,
    rack_rating,
)
from esnode.power.wiring.loads import Load
from esnode.power.wiring.model import LINES, PAIRS, Circuit, CircuitKind, Wiring
from esnode.power.wiring.ratings import Rating, phase_rating, raised_rating, rating_of

THIRD = Portion.of(1, 3)


def busway_rating(wiring: Wiring) -> Rating | None:
    """Return what a domain above racks carries; None without a breaker.

    Of several busways, one is the spare.
    """
    if wiring.breaker is None:
        return None
    count = max(1, len(wiring.pdus) - 1)
    continuous_watts, full_watts = rating_of(wiring.breaker)
    return Rating(count * continuous_watts, count * full_watts)


@dataclass(frozen=True, slots=True, kw_only=True)
class Busway:
    """A domain above racks with its breaker, and the wiring of those racks."""

    domain_id: PowerDomainId
    breaker: Breaker
    pdus: tuple[str, ...]
    rating: Rating
    """Of the domain's total."""
    line_rating: Rating
    """What each of the lines carries, at the lowest voltage and power factor that is stated."""
    racks: Mapping[str, Wiring]
    lines: tuple[Circuit, ...]
    """Empty if the breaker has one phase, or the racks' own breakers keep each line within it."""
    is_rotation_needed: bool
    """Whether several racks load their phases unequally, so that it matters how they are paired."""

    def is_implied(self, portions: Iterable[Portion]) -> bool:
        """Whether the domain's total keeps a line with these portions within its rating."""
        return is_within(max(portions, default=NO_PORTION), self.rating, self.line_rating)

    def portion_on(self, line: Circuit, load: Load) -> Portion:
        """Return the most that a line carries of a load.

        A load whose phases are not stated is assumed to be balanced; `is_stated` reveals that. A
        load outside the racks counts in full.
        """
        wiring = self.racks.get(load.rack)
        if wiring is None:
            return WHOLE
        parts = dict.fromkeys((*LINES, *PAIRS), 0)
        for pdu in _supplied_pdus(self.pdus, line.feed, wiring):
            portions = phase_portions(wiring, pdu, load)
            if portions is None or not (phases := connected_phases(wiring)):
                return THIRD
            for phase, portion in zip(phases, portions, strict=True):
                parts[phase] = min(WHOLE.parts, parts[phase] + portion.parts)
        if _is_balanced(wiring):
            return Portion(max(parts.values()))
        if line.name in PAIRS:
            return Portion(parts[line.name])
        # A line carries the currents of its two pairs, which are 60 degrees apart.
        first, second = (parts[pair] for pair in PAIRS if line.name in pair)
        from_pairs = ceil(sqrt((first**2 + first * second + second**2) / 3) - 1e-6)
        return Portion(min(WHOLE.parts, parts[line.name] + from_pairs))

    def is_stated(self, rack: str) -> bool:
        """Whether the site has said enough about a rack to bound its part of each line."""
        wiring = self.racks[rack]
        if not self.lines:
            return True
        is_assumed = self.is_rotation_needed and not (wiring.lines or _is_balanced(wiring))
        return bool(connected_phases(wiring)) and not is_assumed


def busway_of(
    domain_id: PowerDomainId,
    wiring: Wiring,
    racks: Mapping[str, Wiring],
    outside_watts: int = 0,
    raised_racks: Container[str] = (),
) -> Busway | None:
    """Return None without a breaker. `outside_watts` are the static loads outside the racks.

    `raised_racks` use their second feed, and so can exceed their own ratings.
    """
    rating = busway_rating(wiring)
    if wiring.breaker is None or rating is None:
        return None
    uneven = [rack for rack in racks.values() if connected_phases(rack) and not _is_balanced(rack)]
    # Pairs are exact for racks that use only pairs. With others, each line needs its own bound.
    is_delta = bool(uneven) and all(connected_phases(rack)[0] in PAIRS for rack in uneven)
    feeds = wiring.pdus or ("",)
    breaker = derated(wiring.breaker, racks.values())
    if breaker.phases == 1:  # no line has a budget of its own, so the total must bound the current
        rating = rating_of(breaker)
    line_rating = phase_rating(breaker)
    lines = tuple(
        Circuit(kind=CircuitKind.LINE, feed=feed, name=name)
        for feed in feeds
        if wiring.breaker.phases == 3
        and not _is_within_racks(wiring, line_rating, feed, racks, outside_watts, raised_racks)
        for name in (PAIRS if is_delta else LINES)
    )
    return Busway(
        domain_id=domain_id,
        breaker=wiring.breaker,
        pdus=wiring.pdus,
        rating=rating,
        line_rating=line_rating,
        racks=racks,
        lines=lines,
        is_rotation_needed=len(uneven) > 1,
    )


def derated(breaker: Breaker, racks: Iterable[Wiring]) -> Breaker:
    """Take what a busway's breaker omits from its racks, whose currents it carries."""
    breakers = [rack.breaker for rack in racks if rack.breaker]
    factors = (rack.power_factor for rack in breakers if rack.power_factor)
    ratios = (rack.low_voltage_ratio for rack in breakers if rack.low_voltage_ratio)
    if breaker.power_factor is None:
        breaker = replace(breaker, power_factor=min(factors, default=None))
    if breaker.low_voltage_ratio is None:
        breaker = replace(breaker, low_voltage_ratio=max(ratios, default=None))
    return breaker


def _has_three_phases(wiring: Wiring) -> bool:
    return len(phase_names(wiring)) == 3


def _is_balanced(wiring: Wiring) -> bool:
    """Whether each of a rack's loads has the same portion on all three phases."""
    return _has_three_phases(wiring) and (
        wiring.is_spread or (wiring.cords is not None and not wiring.plugs)
    )


def connected_phases(wiring: Wiring) -> tuple[str, ...]:
    """Return the busway's phase for each of a rack's `phase_names`; empty if they are unknown.

    Unless the rack states its lines, they are assumed to have the same names.
    """
    if not _has_three_phases(wiring):
        return wiring.lines
    if not wiring.states_phases:
        return ()
    lines = wiring.lines or LINES
    if phase_names(wiring) == LINES:
        return lines
    ends = zip(lines, (*lines[1:], lines[0]), strict=True)
    return tuple(
        next(pair for pair in PAIRS if one in pair and other in pair) for one, other in ends
    )


def _supplied_pdus(busways: tuple[str, ...], feed: str, wiring: Wiring) -> list[str]:
    """Return a rack's PDUs on one busway. A PDU without a busway of its own could be on any."""
    return [pdu for pdu in pdu_names(wiring) if pdu == feed or pdu not in busways]


def _is_within_racks(
    busway: Wiring,
    line_rating: Rating,
    feed: str,
    racks: Mapping[str, Wiring],
    outside_watts: int,
    raised_racks: Container[str],
) -> bool:
    """Whether a line carries every rack's phase at its rating."""
    continuous_watts = full_watts = outside_watts
    for rack, wiring in racks.items():
        total = rack_rating(wiring)
        if wiring.breaker is None or total is None:
            return False
        count = len(_supplied_pdus(busway.pdus, feed, wiring))
        phase = phase_rating(wiring.breaker)
        if rack in raised_racks:
            total, phase = raised_rating(total), raised_rating(phase)
        continuous_watts += min(total.continuous_watts, count * phase.continuous_watts)
        full_watts += min(total.full_watts, count * phase.full_watts)
    return is_within(WHOLE, Rating(continuous_watts, full_watts), line_rating)
