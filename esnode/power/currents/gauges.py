"""Matches the gossiped currents of a rack's meters to its stated PDUs, circuits and ratings."""

import re
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from cluster.base.structs import dataclass
from cluster.power.meter import MeterReport, MeterState
from esnode.model.documents.currents import CircuitCurrentStatus, MeterCurrentsStatus
from esnode.model.readings.currents import bank_name
from esnode.power.budgets.breakers import Breaker
from esnode.power.measure.external_meters.current_reports import (
    CurrentReport,
    Place,
    decode_currents,
)
from esnode.power.measure.external_meters.rack_total import (
    RackMeter,
    RackNode,
    choose_reading,
    group_reports,
)
from esnode.power.wiring.electrical import bank_breaker, derived_circuits, pdu_names, phase_names
from esnode.power.wiring.model import LINES, Circuit, CircuitKind, Wiring, circuit_label

_STUCK = "the currents stayed the same while the nodes' draw changed; restart the meter"
_NO_CURRENTS = "the meter reports no currents"


class CurrentRating(NamedTuple):
    """What a breaker carries."""

    continuous_amperes: float
    full_amperes: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Gauge:
    """One line or bank that a meter measures."""

    name: str
    """Unique within its meter, such as ``l1`` or ``bank2``."""
    label: str
    """The name for messages, such as ``bank 2 of pdu-a``."""
    kind: CircuitKind
    """`BANK`, or `PHASE` for a line."""
    amperes: float | None
    rating: CurrentRating | None
    circuits: tuple[Circuit, ...] = ()
    """The stated circuits whose current it carries: two for a line of a delta PDU. Empty if
    the gauge has no match."""
    place: Place | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class MeteredPdu:
    """The currents of one rack meter."""

    meter: RackMeter
    pdu: str | None
    """The name of the stated PDU, which can be empty; None without a match."""
    gauges: tuple[Gauge, ...] = ()
    age_seconds: float | None = None
    repeated_seconds: float = 0.0
    is_corroborated: bool = False
    """Two nodes read the currents."""
    reason: str = ""
    """Why the currents are unknown."""
    problem: str = ""
    """Why some gauges are compared only with their ratings."""

    def describe(self) -> MeterCurrentsStatus:
        """Return the currents as JSON."""
        return {
            "meter": self.meter.id,
            "pdu": self.pdu,
            "age_seconds": None if self.age_seconds is None else round(self.age_seconds, 1),
            "reason": self.reason,
            "problem": self.problem,
            "circuits": list(map(_describe_gauge, self.gauges)),
        }


def _describe_gauge(gauge: Gauge) -> CircuitCurrentStatus:
    rating = gauge.rating
    return {
        "circuit": gauge.name,
        "amperes": gauge.amperes,
        "continuous_amperes": rating and rating.continuous_amperes,
        "rating_amperes": rating and rating.full_amperes,
    }


def stated_circuits(wiring: Wiring, kind: CircuitKind) -> tuple[Circuit, ...]:
    """Return the phases or banks of all PDUs, whether listed or derived."""
    derived = (circuit for circuit in derived_circuits(wiring) if circuit.kind is kind)
    return wiring.circuits_of(kind) or tuple(derived)


def metered_pdus(wiring: Wiring, nodes: Iterable[RackNode]) -> tuple[MeteredPdu, ...]:
    """Return the rack's meters; none if the site states nothing to compare them with."""
    if wiring.breaker is None and not wiring.circuits:
        return ()
    readings = []
    for reports in group_reports(nodes):
        meter = choose_reading(reports, "")
        if meter.state is not MeterState.DISABLED:
            readings.append((meter, _current_reports(reports.values())))
    readings.sort(key=lambda reading: reading[0].id)
    names = _stated_pdus(wiring)
    matches = match_pdus([meter.id for meter, _ in readings], names)
    return tuple(
        _metered_pdu(wiring, meter, reports, matches.get(meter.id), names)
        for meter, reports in readings
    )


def _current_reports(reports: Iterable[MeterReport]) -> list[CurrentReport]:
    """Return the readers' fresh currents, the lowest first. The reports have been aged."""
    fresh = []
    for report in reports:
        currents = decode_currents(report.currents) if report.state is MeterState.OK else None
        if currents is not None:
            age_seconds = report.age_seconds + currents.age_seconds
            if age_seconds <= report.max_age_seconds:
                fresh.append(currents._replace(age_seconds=age_seconds))
    return sorted(fresh, key=lambda one: sum(filter(None, one.amperes.values())))


def _stated_pdus(wiring: Wiring) -> tuple[str, ...]:
    feeds = (circuit.feed for circuit in wiring.circuits)
    return tuple(filter(None, dict.fromkeys((*pdu_names(wiring), *feeds)))) or ("",)


def match_pdus(meter_ids: Sequence[str], names: Collection[str]) -> dict[str, str]:
    """Return the PDU of each meter whose ID is its name, or ends in ``-NAME``."""
    if len(meter_ids) == len(names) == 1:
        return dict(zip(meter_ids, names, strict=True))
    matches = {}
    for meter_id in meter_ids:
        fitting = [name for name in names if name and f"-{meter_id.lower()}".endswith(f"-{name}")]
        if fitting:
            matches[meter_id] = max(fitting, key=len)
    matched = list(matches.values())
    return {meter_id: name for meter_id, name in matches.items() if matched.count(name) == 1}


def _metered_pdu(
    wiring: Wiring,
    meter: RackMeter,
    reports: Sequence[CurrentReport],
    pdu: str | None,
    names: Sequence[str],
) -> MeteredPdu:
    if not reports:
        reason = _NO_CURRENTS if meter.state is MeterState.OK else meter.reason
        return MeteredPdu(meter=meter, pdu=pdu, reason=reason)
    report = reports[(len(reports) - 1) // 2]  # one faulty reader cannot inflate the lower median
    report = report._replace(repeated_seconds=max(one.repeated_seconds for one in reports))
    is_chain = any(place.pdu > 1 or place.inlet > 1 for place in report.amperes)
    problem = ""
    if is_chain:
        pdu = None
        problem = "the meter has several PDUs or inlets, so it matches no stated PDU"
    elif pdu is None and names == ("",):
        problem = "the rack has several meters, but names no PDUs; state `pdus` in the site file"
    elif pdu is None:
        problem = (
            f"the meter matches no stated PDU; end exactly one meter's ID in each of "
            f"{', '.join(f'-{name}' for name in names)}"
        )
    banks: dict[int, Circuit] = {}
    if pdu is not None:
        numbers = {place.number for place in report.amperes if place.is_bank}
        banks, problem = _match_banks(wiring, pdu, numbers)

    gauges = []
    for place, amperes in report.amperes.items():
        circuits: tuple[Circuit, ...]
        if place.is_bank:
            circuits = (banks[place.number],) if place.number in banks else ()
            rating = _bank_rating(wiring, place.number, circuits)
        else:
            circuits = () if pdu is None else _phases_on(wiring, pdu, LINES[place.number - 1])
            rating = _line_rating(wiring, circuits)
        name, label = _names(place, meter.id, is_chain=is_chain)
        gauges.append(
            Gauge(
                name=name,
                label=label,
                kind=CircuitKind.BANK if place.is_bank else CircuitKind.PHASE,
                amperes=None if report.is_stuck else amperes,
                rating=rating,
                circuits=circuits,
                place=place,
            )
        )
    return MeteredPdu(
        meter=meter,
        pdu=pdu,
        gauges=tuple(gauges),
        age_seconds=None if report.is_stuck else report.age_seconds,
        repeated_seconds=report.repeated_seconds,
        is_corroborated=len(reports) > 1,
        reason=_STUCK if report.is_stuck else "",
        problem=problem,
    )


def _names(place: Place, meter_id: str, *, is_chain: bool) -> tuple[str, str]:
    if place.is_bank:
        name, label = bank_name(place.number), f"bank {place.number}"
    else:
        name = LINES[place.number - 1]
        label = circuit_label(CircuitKind.LINE, "", name)
    if place.inlet > 1:
        name, label = f"inlet{place.inlet}.{name}", f"{label} of inlet {place.inlet}"
    if is_chain:
        name, label = f"pdu{place.pdu}.{name}", f"{label} of PDU {place.pdu}"
    return name, f"{label} of {meter_id}"


def _bank_number(circuit: Circuit) -> int | None:
    """Return the number in a bank's name, such as ``b3``, if it has exactly one."""
    numbers = re.findall(r"[0-9]+", circuit.name)
    return int(numbers[0]) if len(numbers) == 1 else None


def _match_banks(wiring: Wiring, pdu: str, numbers: set[int]) -> tuple[dict[int, Circuit], str]:
    """Return the stated bank of each number, or else why the meter's banks are others."""
    stated = [one for one in stated_circuits(wiring, CircuitKind.BANK) if one.feed == pdu]
    count = len(stated) or wiring.bank_count
    # Many PDUs with banks measure only their lines.
    if not numbers or not (stated or wiring.banks):
        return {}, ""
    if len(numbers) != count:
        noun = "bank" if len(numbers) == 1 else "banks"
        return {}, f"the meter has {len(numbers)} {noun}, but the site states {count or 'none'}"
    banks = {_bank_number(one) or 0: one for one in stated}
    if stated and banks.keys() != numbers:
        return {}, "the stated banks' names do not contain the numbers of the meter's banks"
    return banks, ""


def _phases_on(wiring: Wiring, pdu: str, line: str) -> tuple[Circuit, ...]:
    phases = stated_circuits(wiring, CircuitKind.PHASE)
    return tuple(one for one in phases if one.feed == pdu and line in one.name.split("-"))


def _line_rating(wiring: Wiring, phases: Sequence[Circuit]) -> CurrentRating | None:
    """A pair's own breaker does not carry the current of a line."""
    own = (phase.breaker for phase in phases if phase.name in LINES)
    return _lowest_rating((wiring.breaker, *own))


def _bank_rating(wiring: Wiring, number: int, matched: Sequence[Circuit]) -> CurrentRating | None:
    """Without a match, use the stated banks with this number, or else the lowest of all."""
    listed = wiring.circuits_of(CircuitKind.BANK)
    banks = matched or [one for one in listed if _bank_number(one) == number] or listed
    if not banks and len(phase_names(wiring)) > 1 and wiring.banks is None:
        banks = wiring.circuits_of(CircuitKind.PHASE)  # a PDU calls a phase's breaker a bank
    return _lowest_rating((bank_breaker(wiring), *(one.breaker for one in banks)))


def _lowest_rating(breakers: Iterable[Breaker | None]) -> CurrentRating | None:
    ratings = [
        CurrentRating(float(breaker.continuous_amps), float(breaker.amps))
        for breaker in breakers
        if breaker is not None
    ]
    return min(ratings, default=None)
