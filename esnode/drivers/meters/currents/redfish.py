"""Reads a PDU's currents from its Redfish `Circuit` resources (DMTF DSP0268).

Each member of a PDU's `Mains` is an inlet, and each member of its `Branches` is a bank.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from typing import NamedTuple

from cluster.power.meter import MeterState
from esnode.drivers.meters.base import MeterError, lookup
from esnode.drivers.meters.currents.base import CIRCUITS_MAX, amperes_of, rating_of
from esnode.drivers.meters.redfish_resources import Fetch, collection_members, find_pdus
from esnode.model.readings.currents import LINES, NEUTRAL, CircuitCurrent, bank_name

LINE_KEYS = dict(zip(("Line1", "Line2", "Line3"), LINES, strict=True))
CONNECTION_KEYS = {
    "Line1ToNeutral": ("l1", NEUTRAL),
    "Line2ToNeutral": ("l2", NEUTRAL),
    "Line3ToNeutral": ("l3", NEUTRAL),
    "Line1ToLine2": ("l1", "l2"),
    "Line2ToLine3": ("l2", "l3"),
    "Line3ToLine1": ("l3", "l1"),
}
SINGLE_PHASE_WIRINGS = ("OnePhase3Wire", "TwoPhase3Wire", "OneOrTwoPhase3Wire")


class Circuit(NamedTuple):
    """The place of one `Circuit` resource."""

    path: str
    pdu: int
    inlet: int | None
    bank: int | None = None
    """None for an inlet."""


class RedfishCurrentClient:
    """A `CurrentClient` for the PDUs at `paths` or, without any, all PDUs of the service."""

    def __init__(self, paths: list[str], fetch: Fetch, close: Callable[[], None]) -> None:
        self._paths = paths
        self._fetch = fetch
        self._close = close
        self._pdus: list[str] = []
        """Every PDU seen so far. A lost PDU stays, so that the later ones keep their numbers."""
        self._circuits: list[Circuit] = []

    def discover(self) -> None:
        """Find the circuits that have a current sensor."""
        self._pdus = list(dict.fromkeys((*self._pdus, *(self._paths or find_pdus(self._fetch)))))
        self._circuits = [
            circuit
            for circuit in islice(self._listed_circuits(), CIRCUITS_MAX)
            if _has_current_sensor(self._fetch(circuit.path))
        ]

    def read_currents(self) -> list[CircuitCurrent]:
        """Request each circuit."""
        return [
            current
            for circuit in self._circuits
            for current in _currents(circuit, self._fetch_circuit(circuit))
        ]

    def close(self) -> None:
        """Close the connection."""
        self._close()

    def _listed_circuits(self) -> Iterator[Circuit]:
        for pdu, pdu_path in enumerate(self._pdus, start=1):
            resource = self._fetch(pdu_path)
            mains = collection_members(self._fetch, resource, "Mains")
            for inlet, path in enumerate(mains, start=1):
                yield Circuit(path, pdu, inlet)
            for bank, path in enumerate(self._branches(resource), start=1):
                yield Circuit(path, pdu, None if len(mains) > 1 else 1, bank)

    def _branches(self, pdu: object) -> list[str]:
        """List a PDU's banks. If it refuses, its lines are still read."""
        try:
            return collection_members(self._fetch, pdu, "Branches")
        except MeterError:
            return []

    def _fetch_circuit(self, circuit: Circuit) -> object:
        """Return a circuit, or None after an error that concerns only this resource."""
        try:
            return self._fetch(circuit.path)
        except MeterError as error:
            if error.state is MeterState.DENIED:
                raise  # more failed logins could lock the account
            return None


def _has_current_sensor(resource: object) -> bool:
    return any(lookup(resource, name) for name in ("CurrentAmps", "PolyPhaseCurrentAmps"))


def _currents(circuit: Circuit, resource: object) -> Iterator[CircuitCurrent]:
    """Yield the lines of an inlet, or one bank."""
    is_measuring = lookup(resource, "Status", "State") in (None, "Enabled", "StandbySpare")
    if circuit.bank is None:
        currents = _line_currents(resource)
    else:
        currents = {bank_name(circuit.bank): _bank_current(resource)}
    for name, amperes in currents.items():
        yield CircuitCurrent(
            circuit=name,
            pdu=circuit.pdu,
            inlet=circuit.inlet,
            amperes=amperes if is_measuring else None,
            rating_amperes=rating_of(lookup(resource, "RatedCurrentAmps")),
            lines=() if circuit.bank is None else _connection(resource),
        )


def _line_currents(resource: object) -> dict[str, float | None]:
    sensors = {
        line: sensor
        for key, line in LINE_KEYS.items()
        if (sensor := lookup(resource, "PolyPhaseCurrentAmps", key))
    }
    # The one `CurrentAmps` of a three-phase inlet is not the current of any known line.
    if not sensors and lookup(resource, "PhaseWiringType") in SINGLE_PHASE_WIRINGS:
        sensors = {LINES[0]: lookup(resource, "CurrentAmps")}
    return {line: amperes_of(lookup(sensor, "Reading")) for line, sensor in sensors.items()}


def _bank_current(resource: object) -> float | None:
    """Return the bank's own reading, or else that of its most loaded pole."""
    amperes = amperes_of(lookup(resource, "CurrentAmps", "Reading"))
    poles = (one for one in _line_currents(resource).values() if one is not None)
    return max(poles, default=None) if amperes is None else amperes


def _connection(resource: object) -> tuple[str, ...]:
    """Return the conductors between which a bank measures its voltage, if that is unambiguous."""
    lacks_neutral = lookup(resource, "PhaseWiringType") == "TwoPhase3Wire"
    measured = [
        pair
        for key, pair in CONNECTION_KEYS.items()
        if lookup(resource, "PolyPhaseVoltage", key) and not (lacks_neutral and NEUTRAL in pair)
    ]
    return measured[0] if len(measured) == 1 else ()
