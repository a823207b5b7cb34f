"""The operator record of a rack's wiring, format 1. Older agents store and relay it unread.

Each record replaces the rack's whole wiring. Of concurrent records, the last in log order applies.

The *wiring* lists the loads on each phase and PDU bank of a rack. An *operator record* is a signed
entry of the log that every node replicates. The body is this array:

- Record: rack's domain ID, format, breaker, whether all loads use all phases, circuits.
- Circuit: kind, feed, name, loads, breaker, budget, peak.
- Breaker: amps, volts, phases, power factor, continuous factor.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cache

from cluster.base.codec import Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import read_array, read_number, read_printable
from cluster.base.ids import NODE_NAME_CHARACTERS_MAX
from cluster.identity.operator_log import OperatorLog, cached_per_log
from cluster.identity.operator_records import OpaqueCommand, SignedRecord
from cluster.rack.domain_ids import domain_argument, is_rack_domain, rack_domain_id
from cluster.rack.ledger.commands import SLOTS_MAX, read_domain_id
from cluster.rack.units import WATTS_MAX
from esnode.inputs.errors import BadValue
from esnode.power._wiring.model import (
    BANK_CHARACTERS_MAX,
    CIRCUITS_MAX,
    FEED_CHARACTERS_MAX,
    Circuit,
    CircuitKind,
    Wiring,
)
from esnode.power._wiring.ratings import Allowance, resolve_budget
from esnode.power.admin.breakers import Breaker, read_breaker
from esnode.power.admin.errors import PowerCommandError

WIRING_KIND = "power-wiring"
"""An operator key can be restricted to one rack. Such a key may sign this record because the kind
starts with ``power-`` and the first field names the rack's domain.
"""
_FORMAT = 1
_NUMBER_CHARACTERS_MAX = 40


def encode_wiring(rack: str, wiring: Wiring) -> OpaqueCommand:
    """Return the statement that an operator signs."""
    circuits = tuple(
        (
            circuit.kind.value,
            circuit.feed,
            circuit.name,
            circuit.loads,
            _encode_breaker(circuit.breaker),
            *circuit.allowance,
        )
        for circuit in wiring.circuits
    )
    breaker = _encode_breaker(wiring.breaker)
    body = encode_document((rack_domain_id(rack), _FORMAT, breaker, wiring.is_spread, circuits))
    return OpaqueCommand(kind=WIRING_KIND, body=body)


def _encode_breaker(breaker: Breaker | None) -> Value:
    """Numbers are stored as text, so that a factor such as 0.95 stays exact."""
    if breaker is None:
        return None
    volts = f"{breaker.volts:f}{'LN' if breaker.is_line_to_neutral else 'LL'}"
    factors = (breaker.power_factor, breaker.continuous_factor)
    texts = (None if factor is None else f"{factor:f}" for factor in factors)
    return f"{breaker.amps:f}", volts, breaker.phases, *texts


@cache  # the log keeps every record, and a merge of two branches reads all of them
def decode_wiring(body: bytes) -> tuple[str, Wiring]:
    """Return a rack and its wiring, or raise `Malformed`. Extra fields are ignored."""
    match decode_document(body):
        case (name, int() as version, breaker, bool() as is_spread, circuits, *_) if (
            version == _FORMAT and is_rack_domain(domain_id := read_domain_id(name))
        ):
            wiring = Wiring(
                breaker=_decode_breaker(breaker),
                is_spread=is_spread,
                circuits=tuple(map(_decode_circuit, read_array(circuits, CIRCUITS_MAX))),
            )
        case _:
            raise Malformed("invalid wiring record")
    for circuit in wiring.circuits:
        try:
            resolve_budget(circuit.allowance, wiring.rating(circuit))
        except BadValue as error:
            raise Malformed(f"{circuit.label}: {error}") from None
    return domain_argument(domain_id), wiring


def _decode_circuit(value: Value) -> Circuit:
    match value:
        case ("phase" | "bank" as kind, feed, name, loads, breaker, budget, peak, *_):
            return Circuit(
                kind=CircuitKind(kind),
                feed=read_printable(feed, FEED_CHARACTERS_MAX),
                name=read_printable(name, BANK_CHARACTERS_MAX),
                loads=tuple(
                    read_printable(load, NODE_NAME_CHARACTERS_MAX)
                    for load in read_array(loads, SLOTS_MAX)
                ),
                breaker=_decode_breaker(breaker),
                allowance=Allowance(
                    None if budget is None else read_number(budget, WATTS_MAX - 1),
                    None if peak is None else read_number(peak, WATTS_MAX - 1),
                ),
            )
        case _:
            raise Malformed("invalid circuit in a wiring record")


def _decode_breaker(value: Value) -> Breaker | None:
    match value:
        case None:
            return None
        case (amps, volts, 1 | 3 as phases, power_factor, continuous_factor, *_):
            with suppress(PowerCommandError):
                return read_breaker(
                    _number_text(amps),
                    _number_text(volts),
                    int(phases),
                    None if power_factor is None else _number_text(power_factor),
                    None if continuous_factor is None else _number_text(continuous_factor),
                )
        case _:
            pass
    raise Malformed("invalid breaker in a wiring record")


def _number_text(value: Value) -> str:
    return read_printable(value, _NUMBER_CHARACTERS_MAX)


def _updated(
    wirings: Mapping[str, Wiring], records: Iterable[SignedRecord]
) -> Mapping[str, Wiring]:
    """Return the wirings by rack after these records."""
    changes: dict[str, Wiring] = {}
    for signed in records:
        statement = signed.record.statement
        if isinstance(statement, OpaqueCommand) and statement.kind == WIRING_KIND:
            with suppress(Malformed):  # every node skips the same record
                rack, wiring = decode_wiring(statement.body)
                changes[rack] = wiring
    return {**wirings, **changes} if changes else wirings


_wirings_of = cached_per_log(
    lambda log: _updated({}, log.records),
    lambda wirings, log: _updated(wirings, log.records[-1:]),
)


def wiring_of(log: OperatorLog, rack: str) -> Wiring:
    """Return a rack's signed wiring, which states nothing if there is no record."""
    return _wirings_of(log).get(rack, Wiring())
