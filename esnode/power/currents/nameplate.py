"""Compares the stated breakers and phases with what a PDU reports about itself.

Gossip carries only currents, so the nodes that read a PDU make this check.
"""

import math
from collections.abc import Iterator, Mapping, Sequence

from esnode.model.readings.currents import LINES, NEUTRAL, CircuitCurrent, MeterCurrents
from esnode.power.currents.gauges import Gauge, MeteredPdu
from esnode.power.measure.external_meters.current_reports import place_of
from esnode.power.wiring.electrical import bank_phase, phase_names
from esnode.power.wiring.model import PAIRS, CircuitKind, Wiring

_CONTINUOUS_RATIO = 0.8
"""Some PDUs report this part of their breaker's rating, rounded down."""


def nameplate_conflicts(
    wiring: Wiring, pdus: Sequence[MeteredPdu], readings: Mapping[str, MeterCurrents]
) -> Iterator[str]:
    """Yield each stated fact that a PDU contradicts. `readings` are this node's, by meter ID."""
    matched = [pdu for pdu in pdus if pdu.pdu is not None]
    # Once every stated PDU has its meter, another meter is that of other equipment.
    for pdu in matched if matched and len(matched) == len(wiring.pdus) else pdus:
        if (reading := readings.get(pdu.meter.id)) is None:
            continue
        reported = {place_of(one): one for one in reading.circuits}
        inlets = {(place.pdu, place.inlet) for place in reported if not place.is_bank}
        # The breaker of power shelves is stated as the sum of their inlets.
        inlet_count = len(inlets) * len(pdus) if wiring.is_spread and pdu.pdu is None else 1
        if pdu.pdu is not None:
            yield from _count_conflicts(wiring, pdu.meter.id, reading)
        for gauge in pdu.gauges:
            if gauge.place in reported:
                own = reported[gauge.place]
                yield from _rating_conflict(wiring, gauge, own, inlet_count or 1)
                if gauge.place.is_bank and pdu.pdu is not None:
                    yield from _phase_conflict(wiring, gauge.label, gauge.place.number, own)


def _count_conflicts(wiring: Wiring, meter_id: str, reading: MeterCurrents) -> Iterator[str]:
    """Many PDUs measure only their lines or only their banks, so a count of 0 says nothing."""
    line_count = sum(one.circuit in LINES for one in reading.circuits)
    bank_count = len(reading.circuits) - line_count
    if wiring.breaker is not None and 0 < line_count < wiring.breaker.phases:
        yield f"{meter_id} has a single-phase inlet, but the site states three phases"
    if 0 < bank_count < wiring.bank_count:
        yield f"{meter_id} has only {bank_count} of the {wiring.bank_count} stated banks"


def _rating_conflict(
    wiring: Wiring, gauge: Gauge, own: CircuitCurrent, inlet_count: int
) -> Iterator[str]:
    if not own.rating_amperes:
        return
    if gauge.rating is not None:
        stated_amperes = gauge.rating.full_amperes
        stated = f"{stated_amperes:g} A"
    elif gauge.kind is CircuitKind.BANK and wiring.banks is not None and wiring.breaker:
        # Without banks, the budgets let one bank carry a whole phase.
        is_delta = phase_names(wiring) == PAIRS
        stated_amperes = float(wiring.breaker.amps) / (math.sqrt(3) if is_delta else 1)
        stated = "no banks"
    else:
        return
    if gauge.kind is not CircuitKind.BANK or gauge.rating is None:
        stated_amperes /= inlet_count
    if math.floor(_CONTINUOUS_RATIO * stated_amperes) > own.rating_amperes:
        yield f"{gauge.label} is rated {own.rating_amperes:g} A, but the site states {stated}"


def _phase_conflict(wiring: Wiring, label: str, bank: int, own: CircuitCurrent) -> Iterator[str]:
    if not own.lines or wiring.banks is None or bank > wiring.bank_count:
        return
    if len(phase_names(wiring)) == 1:
        return  # the lines' names are arbitrary
    stated = bank_phase(wiring, bank)
    actual = "-".join(own.lines).upper()
    if wiring.banks.phases:
        if set(own.lines) - {NEUTRAL} != set(stated.split("-")):
            yield f"{label} is on {actual}, but the site states {stated.upper()}"
    elif stated in PAIRS and NEUTRAL in own.lines:
        yield f"{label} is on {actual}, but its budget assumes the voltage between two lines"
