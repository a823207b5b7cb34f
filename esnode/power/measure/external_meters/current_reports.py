"""A PDU's currents in gossip, where they are a part of its meter's report.

The *reader* of a meter also notices when its currents stop following the nodes' draw, so that
every view of the rack knows that without a history of its own.

The format is big-endian: the age in tenths of a second (2 bytes), the seconds for which the values
have ignored a change (1 byte), and sections. A section has the PDU's number, its inlet or 0 for the
banks, and a count (1 byte each), and then that many currents in tenths of an ampere (2 bytes each).
"""

import struct
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from cluster.base.structs import replace
from cluster.power.meter import MeterReport, MeterState
from esnode.model.readings.currents import LINES, CircuitCurrent, MeterCurrents
from esnode.model.readings.meters import MeterStatus
from esnode.power.measure.external_meters.rack_total import (
    FROZEN_CHANGE_WATTS,
    FROZEN_SECONDS,
    RackTotal,
)

CURRENTS_MAX = 48
"""Of one meter: two PDUs with the most banks that a site can state."""
_HEADER = struct.Struct(">HB")
_SECTION = struct.Struct(">BBB")
_BYTE_MAX = 0xFF
_UNKNOWN = 0xFFFF
_NO_LINE = 0xFFFE
_TENTHS_MAX = 0xFFFD
_CHANGE_RATIO = 0.05
"""The currents must show a change of the nodes' sum by this part, and by `FROZEN_CHANGE_WATTS`."""
_STANDBY_RATIO = 0.25
"""A PDU below this part of the PDUs' mean load feeds only supplies that sleep."""


class Place(NamedTuple):
    """A line or bank of a meter."""

    pdu: int
    """In a daisy chain, from 1."""
    inlet: int
    """From 1 for a line, and 0 for a bank."""
    number: int
    """Of the line or bank, from 1."""

    @property
    def is_bank(self) -> bool:
        """Otherwise it is a line."""
        return self.inlet == 0


class CurrentReport(NamedTuple):
    """One reading of a meter's currents."""

    amperes: dict[Place, float | None]
    age_seconds: float
    """In gossip, this is in addition to the age of the meter's watts."""
    repeated_seconds: float = 0.0
    """How long the values have stayed the same since the nodes' draw changed."""

    @property
    def is_stuck(self) -> bool:
        """Whether the values say nothing about the present."""
        return self.repeated_seconds > FROZEN_SECONDS


def place_of(current: CircuitCurrent) -> Place:
    """Return where a meter measures a current."""
    if current.circuit in LINES:
        return Place(current.pdu, current.inlet or 1, LINES.index(current.circuit) + 1)
    return Place(current.pdu, 0, int(current.circuit.removeprefix("bank")))


def amperes_by_place(currents: MeterCurrents) -> dict[Place, float | None]:
    """Return the first `CURRENTS_MAX` currents of a reading."""
    amperes: dict[Place, float | None] = {}
    for one in currents.circuits:
        place = place_of(one)
        if max(place) <= CURRENTS_MAX and len(amperes) < CURRENTS_MAX:
            amperes[place] = one.amperes
    return amperes


def encode_currents(report: CurrentReport) -> bytes:
    """Encode a reading: 27 bytes for three lines and six banks."""
    sections: dict[tuple[int, int], dict[int, int]] = defaultdict(dict)
    for (pdu, inlet, number), amperes in report.amperes.items():
        sections[pdu, inlet][number] = _UNKNOWN if amperes is None else _tenths(amperes)
    repeated_seconds = min(_BYTE_MAX, int(report.repeated_seconds))
    parts = [_HEADER.pack(_tenths(report.age_seconds), repeated_seconds)]
    for (pdu, inlet), values in sections.items():
        count = max(values)
        tenths = (values.get(number, _NO_LINE) for number in range(1, count + 1))
        parts += (_SECTION.pack(pdu, inlet, count), struct.pack(f">{count}H", *tenths))
    return b"".join(parts)


def _tenths(value: float) -> int:
    return max(0, min(_TENTHS_MAX, round(10 * value)))


def decode_currents(data: bytes) -> CurrentReport | None:
    """Return None if there is no reading, or if it is malformed."""
    try:
        age_tenths, repeated_seconds = _HEADER.unpack_from(data)
        amperes = dict(_decode_sections(data, _HEADER.size))
    except struct.error:
        return None
    is_valid = 0 < len(amperes) <= CURRENTS_MAX and all(
        place.is_bank or place.number <= len(LINES) for place in amperes
    )
    return CurrentReport(amperes, age_tenths / 10, repeated_seconds) if is_valid else None


def _decode_sections(data: bytes, offset: int) -> Iterator[tuple[Place, float | None]]:
    while offset < len(data):
        pdu, inlet, count = _SECTION.unpack_from(data, offset)
        values = struct.unpack_from(f">{count}H", data, offset + _SECTION.size)
        offset += _SECTION.size + 2 * count
        for number, tenths in enumerate(values, start=1):
            if tenths != _NO_LINE:
                yield Place(pdu, inlet, number), None if tenths == _UNKNOWN else tenths / 10


class _Baseline(NamedTuple):
    """A meter's values, and the nodes' sum when those last changed."""

    amperes: dict[Place, float | None]
    nodes_watts: float
    nodes_missing_count: int
    agreed_at: float
    """When the nodes' sum was last close to that sum."""


class CurrentReporter:
    """Adds the currents that this node reads to its meters' reports."""

    def __init__(self) -> None:
        self._baselines: dict[str, _Baseline] = {}

    def add(
        self,
        reports: Iterable[MeterReport],
        statuses: Iterable[MeterStatus],
        rack: RackTotal | None,
        now: float,
    ) -> tuple[MeterReport, ...]:
        """Return the reports with their currents. `rack` has the latest sum of the nodes."""
        readings = {status.id: status.currents for status in statuses if status.role == "rack"}
        self._baselines = {key: one for key, one in self._baselines.items() if key in readings}
        result = []
        for report in reports:
            currents = readings.get(report.id)
            if currents is None or report.state is not MeterState.OK:
                result.append(report)
                continue
            amperes = amperes_by_place(currents)
            repeated_seconds = self._repeated_seconds(report, amperes, rack, now)
            age_seconds = currents.age_seconds - report.age_seconds
            data = encode_currents(CurrentReport(amperes, age_seconds, repeated_seconds))
            result.append(replace(report, currents=data))
        return tuple(result)

    def _repeated_seconds(
        self,
        report: MeterReport,
        amperes: dict[Place, float | None],
        rack: RackTotal | None,
        now: float,
    ) -> float:
        watts = (rack and rack.nodes_watts) or 0.0
        missing_count = rack.nodes_missing_count if rack else 0
        baseline = self._baselines.get(report.id)
        # A PDU without power, or with only hot spares, rightly shows the same values at any draw.
        # The draw when they last changed tells that from a meter that stuck in an idle rack.
        is_unloaded = not any(amperes.values())
        if baseline is not None and rack is not None and len(rack.meters) > 1:
            mean_watts = (baseline.nodes_watts or watts) / len(rack.meters)
            is_unloaded |= (report.watts or 0.0) < _STANDBY_RATIO * mean_watts
        if baseline is None or baseline.amperes != amperes or is_unloaded:
            baseline = _Baseline(amperes, watts, missing_count, now)
        elif now - baseline.agreed_at <= FROZEN_SECONDS:  # after that, only a new value helps
            change_watts = max(FROZEN_CHANGE_WATTS, _CHANGE_RATIO * baseline.nodes_watts)
            if missing_count != baseline.nodes_missing_count:  # the sum changed, not the draw
                baseline = _Baseline(amperes, watts, missing_count, now)
            elif abs(watts - baseline.nodes_watts) <= change_watts:
                baseline = baseline._replace(agreed_at=now)
        self._baselines[report.id] = baseline
        return now - baseline.agreed_at
