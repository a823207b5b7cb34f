"""A rack's circuits, the rating of each, and the portion of each load that a circuit carries.

A breaker's amperes become watts at the lowest voltage and power factor that the site states. A
circuit is within its rating while the portions of its loads total no more than those watts.
"""

from collections import Counter
from collections.abc import Iterator
from functools import lru_cache
from math import ceil

from cluster.base.structs import replace
from cluster.power.ledger.portions import NO_PORTION, WHOLE, Portion
from esnode.power.budgets.breakers import Breaker
from esnode.power.wiring.loads import Load
from esnode.power.wiring.model import LINES, PAIRS, Circuit, CircuitKind, Cords, Outlet, Wiring
from esnode.power.wiring.ratings import Rating, phase_rating, rating_of

UNBANKED_AMPS_MAX = 20
"""Outlets are rated for at most this current, so a larger PDU has breakers of its own."""
_PAIR_VOLTS_MAX = 250
"""Up to this voltage between lines, servers connect to two lines, and above it to one and neutral.
"""
_SPREAD = Cords(count=3, spare_count=0)


def pdu_names(wiring: Wiring) -> tuple[str, ...]:
    """Return the names of a rack's feeds. A rack that names none has one, with an empty name."""
    listed = dict.fromkeys(circuit.feed for circuit in wiring.circuits_of(CircuitKind.PHASE))
    return wiring.pdus or tuple(listed) or ("",)


def phase_names(wiring: Wiring) -> tuple[str, ...]:
    """Return the phases of each PDU: its lines, or its pairs of lines."""
    breaker = wiring.breaker
    if breaker is not None and breaker.phases == 1:
        return LINES[:1]
    if (stated := next(stated_phases(wiring), None)) is not None:
        return PAIRS if stated in PAIRS else LINES
    return PAIRS if breaker is not None and breaker.line_volts <= _PAIR_VOLTS_MAX else LINES


def stated_phases(wiring: Wiring) -> Iterator[str]:
    """Yield every phase that the wiring names."""
    yield from (circuit.name for circuit in wiring.circuits_of(CircuitKind.PHASE))
    yield from wiring.banks.phases if wiring.banks else ()
    for _, cords in wiring.plugs:
        yield from (outlet.phase for outlet in cords.outlets if outlet.phase)


def bank_phase(wiring: Wiring, bank: int) -> str:
    """Return the phase of a bank. Its order matters only if `plugs` names banks."""
    phases = (wiring.banks and wiring.banks.phases) or phase_names(wiring)
    return phases[(bank - 1) % len(phases)]


def _outlet_phase(wiring: Wiring, outlet: Outlet) -> str:
    return bank_phase(wiring, outlet.bank) if outlet.bank else outlet.phase or LINES[0]


def bank_breaker(wiring: Wiring) -> Breaker | None:
    """Return the breaker of each equal bank; None without any."""
    feed = wiring.breaker
    if feed is None or wiring.banks is None or not wiring.banks.count:
        return None
    volts = feed.volts
    if feed.phases == 3:
        volts = feed.line_volts if phase_names(wiring) == PAIRS else feed.neutral_volts
    return replace(feed, amps=wiring.banks.amps, volts=volts, phases=1)


@lru_cache(maxsize=1024)
def derived_circuits(wiring: Wiring) -> tuple[Circuit, ...]:
    """Return the phases and banks that follow from the PDUs, if the site does not list them."""
    if wiring.breaker is None or not (wiring.has_cords or wiring.is_spread):
        return ()
    breaker = bank_breaker(wiring)
    circuits = list[Circuit]()
    for pdu in pdu_names(wiring):
        circuits += (
            Circuit(kind=CircuitKind.PHASE, feed=pdu, name=name) for name in phase_names(wiring)
        )
        circuits += (
            Circuit(kind=CircuitKind.BANK, feed=pdu, name=str(number), breaker=breaker)
            for number in range(1, wiring.bank_count + 1)
        )
    return tuple(circuits)


def circuit_rating(wiring: Wiring, circuit: Circuit) -> Rating | None:
    """Return what every breaker of a circuit carries; None if none is stated."""
    feed = wiring.breaker
    ratings = []
    if (own := circuit.breaker) is not None:
        if feed is not None:  # both breakers carry the same loads, at the same voltage
            power_factor = own.power_factor or feed.power_factor
            low_voltage_ratio = own.low_voltage_ratio or feed.low_voltage_ratio
            own = replace(own, power_factor=power_factor, low_voltage_ratio=low_voltage_ratio)
        ratings.append(rating_of(own))
    if feed is not None and circuit.kind is not CircuitKind.BANK:
        ratings.append(phase_rating(feed))
    return _lowest(ratings) if ratings else None


def _lowest(ratings: list[Rating]) -> Rating:
    return Rating(
        min(rating.continuous_watts for rating in ratings),
        min(rating.full_watts for rating in ratings),
    )


def cords_of(wiring: Wiring, load: Load) -> Cords | None:
    """Return a load's cords; None if the wiring does not say."""
    if wiring.is_spread:
        return _SPREAD
    return wiring.plugged_cords(load.names) or (None if load.is_equipment else wiring.cords)


def spare_count(wiring: Wiring, cords: Cords) -> int:
    """Return how many of these cords' supplies may fail."""
    if cords.spare_count is not None:
        return cords.spare_count
    on_one_pdu = _most_on_one_pdu(wiring, cords)
    return on_one_pdu if on_one_pdu < cords.count else 0


def survives_lost_pdu(wiring: Wiring, cords: Cords) -> bool:
    """Whether the allowed failures include the loss of any one PDU."""
    return spare_count(wiring, cords) >= _most_on_one_pdu(wiring, cords)


def covering_lost_pdu(wiring: Wiring, cords: Cords) -> Cords:
    """Return the cords with at least as many spares as lose power with one PDU.

    A load whose cords are all on one PDU goes off with it, and moves nothing to the others.
    """
    on_one_pdu = _most_on_one_pdu(wiring, cords)
    is_covered = on_one_pdu == cords.count or survives_lost_pdu(wiring, cords)
    return cords if is_covered else replace(cords, spare_count=on_one_pdu)


def _most_on_one_pdu(wiring: Wiring, cords: Cords) -> int:
    if cords.outlets:
        return max(Counter(outlet.pdu for outlet in cords.outlets).values())
    return ceil(cords.count / len(pdu_names(wiring)))


def cord_count_on(wiring: Wiring, circuit: Circuit, cords: Cords) -> int:
    """Return how many of the cords are on a derived circuit or, if that is unknown, can be."""
    if cords.outlets:
        outlets = [outlet for outlet in cords.outlets if outlet.pdu == circuit.feed]
        if circuit.kind is CircuitKind.BANK:
            return sum(str(outlet.bank) == circuit.name for outlet in outlets)
        return sum(_outlet_phase(wiring, outlet) == circuit.name for outlet in outlets)
    phase_count = len(phase_names(wiring))
    on_phase = ceil(_most_on_one_pdu(wiring, cords) / phase_count)
    if circuit.kind is CircuitKind.BANK:
        return ceil(on_phase / (wiring.bank_count // phase_count))
    return on_phase


def _worst_portion(wiring: Wiring, cords: Cords, count: int) -> Portion:
    """Return what `count` of the cords carry once the spare supplies have failed elsewhere."""
    return Portion.of(count, cords.count - spare_count(wiring, cords))


def cords_portion(wiring: Wiring, circuit: Circuit, cords: Cords) -> Portion:
    """Return the most that a derived circuit carries of a load with these cords."""
    return _worst_portion(wiring, cords, cord_count_on(wiring, circuit, cords))


def portion_on(wiring: Wiring, circuit: Circuit, load: Load) -> Portion:
    """Return the most that a circuit carries of a load. An unplaced load counts in full."""
    if circuit in wiring.circuits:
        return WHOLE if circuit in wiring.circuits_counting(load.names) else NO_PORTION
    cords = cords_of(wiring, load)
    return WHOLE if cords is None else cords_portion(wiring, circuit, cords)


def phase_portions(wiring: Wiring, pdu: str, load: Load) -> tuple[Portion, ...] | None:
    """Return the load's portion on each of a PDU's `phase_names`; None if it is not stated."""
    names = phase_names(wiring)
    if listed := [one for one in wiring.circuits_of(CircuitKind.PHASE) if one.feed == pdu]:
        if (CircuitKind.PHASE, pdu) in wiring.unlisted_groups(load.names):
            return (WHOLE,) * len(names)
        counting = {one.name for one in wiring.circuits_counting(load.names) if one in listed}
        return tuple(WHOLE if name in counting else NO_PORTION for name in names)
    if not wiring.states_phases:
        return (WHOLE,) if len(names) == 1 else None
    circuits = (Circuit(kind=CircuitKind.PHASE, feed=pdu, name=name) for name in names)
    return tuple(portion_on(wiring, circuit, load) for circuit in circuits)


def is_within(portion: Portion, total: Rating, rating: Rating) -> bool:
    """Whether this portion of a total fits a rating. A third of a breaker was rounded down."""
    return all(
        portion.on_circuit(total_watts) <= watts + 1
        for total_watts, watts in zip(total, rating, strict=True)
    )


def is_within_its_banks(wiring: Wiring, circuit: Circuit) -> bool:
    """Whether a derived phase carries all its banks at their ratings."""
    bank = bank_breaker(wiring)
    if wiring.breaker is None or bank is None or circuit.kind is not CircuitKind.PHASE:
        return False
    count = wiring.bank_count // len(phase_names(wiring))
    total = Rating(count * bank.continuous_watts, count * bank.rating_watts)
    return is_within(WHOLE, total, phase_rating(wiring.breaker))


@lru_cache(maxsize=1024)
def rack_rating(wiring: Wiring) -> Rating | None:
    """Return the highest total that a rack's breakers can carry; None without a breaker.

    A circuit that every load is on limits the total, and so needs no domain if all loads put the
    same portion on it. Listed circuits always have a domain, and do not lower the total.
    """
    if wiring.breaker is None:
        return None
    feed = rating_of(wiring.breaker)
    all_cords = [cords for _, cords in wiring.plugs] or [wiring.cords or _SPREAD]
    bounds = [
        (rating, min(cords_portion(wiring, circuit, cords) for cords in all_cords))
        for circuit in derived_circuits(wiring)
        if (rating := circuit_rating(wiring, circuit))
    ]
    bounds += (
        (feed, min(_pdu_portion(wiring, pdu, cords) for cords in all_cords)) for pdu in wiring.pdus
    )

    pdu_count = len(wiring.pdus) or 1
    total = Rating(pdu_count * feed.continuous_watts, pdu_count * feed.full_watts)
    if bank := bank_breaker(wiring):
        count = pdu_count * wiring.bank_count
        total = _lowest([total, Rating(count * bank.continuous_watts, count * bank.rating_watts)])
    for rating, portion in bounds:
        if not is_within(portion, total, rating):
            total = _lowest([total, Rating(*map(portion.at_node, rating))])
    return total


def bank_limited_watts(wiring: Wiring) -> int | None:
    """Return what the banks carry continuously, if spare supplies put that below `rack_rating`.

    The rack's own budget stays higher on purpose. The banks have budgets of their own, and a lower
    total would make a node compensate for a failed peer on other banks, which relieves no breaker.
    """
    bank = bank_breaker(wiring)
    total = rack_rating(wiring)
    if bank is None or total is None or not wiring.plugs:
        return None
    # A switch with one cord and no spare hardly changes the total, so the servers' cords count.
    cords = max((cords for _, cords in wiring.plugs), key=lambda cords: cords.count)
    all_watts = len(pdu_names(wiring)) * wiring.bank_count * bank.continuous_watts
    watts = all_watts * (cords.count - spare_count(wiring, cords)) // cords.count
    return watts if watts < total.continuous_watts else None


def _pdu_portion(wiring: Wiring, pdu: str, cords: Cords) -> Portion:
    count = sum(outlet.pdu == pdu for outlet in cords.outlets)
    return _worst_portion(
        wiring, cords, count if cords.outlets else _most_on_one_pdu(wiring, cords)
    )
