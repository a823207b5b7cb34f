"""The operator record of a rack's or busway's wiring, format 1.

Agents before 0.7.0 store and relay it unread. Agents before 0.8.0 skip a busway's record, and the
optional fields of a rack's.

Each record replaces the rack's whole wiring. Of concurrent records, the last in log order applies.

The body is this array:

- Record: domain ID, format, breaker, whether all loads use all phases, listed circuits, and
  optionally the cabling: PDUs, banks (count, amps, phases), cords (count, spare), plugs, lines.
- Circuit: kind, feed, name, loads, breaker, budget, peak.
- Breaker: amps, volts, phases, power factor, continuous factor, and optionally the low voltage.
- Plug: name, spare supplies, and then each outlet (PDU, bank, phase).
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cache

from cluster.base.codec import Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import read_array, read_number, read_printable
from cluster.base.ids import NODE_NAME_CHARACTERS_MAX
from cluster.base.structs import replace
from cluster.identity.operator_log import OperatorLog, cached_per_log
from cluster.identity.operator_records import OpaqueCommand, SignedRecord
from cluster.power.domain_ids import domain_argument, domain_id_of, is_rack_domain
from cluster.power.ledger.commands import SLOTS_MAX, read_domain_id
from cluster.power.units import WATTS_MAX
from esnode.base.inputs.errors import BadValue
from esnode.base.inputs.quantities import parse_amps
from esnode.power.budgets.breakers import Breaker, read_breaker
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.wiring.model import (
    BANK_CHARACTERS_MAX,
    BANKS_MAX,
    CIRCUITS_MAX,
    CORDS_MAX,
    FEED_CHARACTERS_MAX,
    LINES,
    PAIRS,
    PDUS_MAX,
    Banks,
    Circuit,
    CircuitKind,
    Cords,
    Outlet,
    Wiring,
)
from esnode.power.wiring.ratings import Allowance

WIRING_KIND = "power-wiring"
"""An operator key can be restricted to one rack. Such a key may sign this record because the kind
starts with ``power-`` and the first field names the rack's domain.
"""
_FORMAT = 1
_NUMBER_CHARACTERS_MAX = 40
_NOT_STATED = Wiring()


def encode_wiring(owner: str, wiring: Wiring) -> OpaqueCommand:
    """Return the statement that an operator signs. `owner` is a rack's name, or a domain's ID."""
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
    fields: tuple[Value, ...] = (domain_id_of(owner), _FORMAT, breaker, wiring.is_spread, circuits)
    if any(cabling := _encode_cabling(wiring)):
        fields += cabling
    return OpaqueCommand(kind=WIRING_KIND, body=encode_document(fields))


def _encode_cabling(wiring: Wiring) -> tuple[Value, ...]:
    banks = wiring.banks
    return (
        wiring.pdus,
        None if banks is None else (banks.count, f"{banks.amps:f}", banks.phases),
        None if wiring.cords is None else (wiring.cords.count, wiring.cords.spare_count),
        tuple(
            (name, cords.spare_count, *map(tuple, cords.outlets)) for name, cords in wiring.plugs
        ),
        wiring.lines,
    )


def _encode_breaker(breaker: Breaker | None) -> Value:
    """Numbers are stored as text, so that a factor such as 0.95 stays exact."""
    if breaker is None:
        return None
    volts = f"{breaker.volts:f}{'LN' if breaker.is_line_to_neutral else 'LL'}"
    factors = [breaker.power_factor, breaker.continuous_factor]
    if breaker.low_voltage_ratio is not None:
        factors.append(breaker.low_voltage_ratio)
    texts = (None if factor is None else f"{factor:f}" for factor in factors)
    return f"{breaker.amps:f}", volts, breaker.phases, *texts


@cache  # the log keeps every record, and a merge of two branches reads all of them
def decode_wiring(body: bytes) -> tuple[str, Wiring]:
    """Return the owner and its wiring, or raise `Malformed`. Extra fields are ignored."""
    from esnode.power.wiring.checks import check_rack_wiring

    match decode_document(body):
        case (name, int() as version, breaker, bool() as is_spread, circuits, *optional) if (
            version == _FORMAT
        ):
            domain_id = read_domain_id(name)
            wiring = Wiring(
                breaker=_decode_breaker(breaker),
                is_spread=is_spread,
                circuits=tuple(map(_decode_circuit, read_array(circuits, CIRCUITS_MAX))),
            )
        case _:
            raise Malformed("invalid wiring record")
    try:
        wiring = _with_cabling(wiring, tuple(optional))
        if is_rack_domain(domain_id):
            check_rack_wiring(wiring)
    except BadValue as error:
        raise Malformed(f"invalid wiring record: {error}") from None
    return domain_argument(domain_id), wiring


def _with_cabling(wiring: Wiring, cabling: Value) -> Wiring:
    match cabling:
        case (pdus, banks, cords, plugs, lines, *_):
            return replace(
                wiring,
                pdus=tuple(
                    read_printable(pdu, FEED_CHARACTERS_MAX) for pdu in read_array(pdus, PDUS_MAX)
                ),
                banks=None if banks is None else _decode_banks(banks),
                cords=None if cords is None else _decode_cords(cords),
                plugs=tuple(map(_decode_plug, read_array(plugs, SLOTS_MAX))),
                lines=tuple(map(_decode_phase, read_array(lines, len(LINES)))),
            )
        case _:
            return wiring


def _decode_phase(value: Value) -> str:
    if not isinstance(value, str) or value not in (*LINES, *PAIRS):
        raise Malformed("invalid phase in a wiring record")
    return value


def _decode_banks(value: Value) -> Banks:
    match value:
        case (count, amps, phases, *_):
            banks = Banks(
                count=read_number(count, BANKS_MAX),
                amps=parse_amps(_number_text(amps)),
                phases=tuple(map(_decode_phase, read_array(phases, BANKS_MAX))),
            )
            if banks.amps >= 1 or not banks.count:
                return banks
        case _:
            pass
    raise Malformed("invalid banks in a wiring record")


def _decode_plug(value: Value) -> tuple[str, Cords]:
    match value:
        case (name, spare_count, *outlets):
            cords = _decode_cords((len(outlets), spare_count))
            cords = replace(cords, outlets=tuple(map(_decode_outlet, outlets)))
            return read_printable(name, NODE_NAME_CHARACTERS_MAX), cords
        case _:
            raise Malformed("invalid plug in a wiring record")


def _decode_cords(value: Value) -> Cords:
    match value:
        case (int() as count, spare_count, *_):
            return Cords(
                count=read_number(count, CORDS_MAX, at_least=1),
                spare_count=None if spare_count is None else read_number(spare_count, count - 1),
            )
        case _:
            raise Malformed("invalid cords in a wiring record")


def _decode_outlet(value: Value) -> Outlet:
    match value:
        case (pdu, bank, phase, *_):
            return Outlet(
                read_printable(pdu, FEED_CHARACTERS_MAX),
                read_number(bank, BANKS_MAX),
                "" if phase == "" else _decode_phase(phase),
            )
        case _:
            raise Malformed("invalid outlet in a wiring record")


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
        case (amps, volts, 1 | 3 as phases, power_factor, continuous_factor, *optional):
            low_voltage = next(iter(optional), None)
            with suppress(PowerCommandError):
                return read_breaker(
                    _number_text(amps),
                    _number_text(volts),
                    int(phases),
                    None if power_factor is None else _number_text(power_factor),
                    None if continuous_factor is None else _number_text(continuous_factor),
                    None if low_voltage is None else _number_text(low_voltage),
                )
        case _:
            pass
    raise Malformed("invalid breaker in a wiring record")


def _number_text(value: Value) -> str:
    return read_printable(value, _NUMBER_CHARACTERS_MAX)


def _updated(
    wirings: Mapping[str, Wiring], records: Iterable[SignedRecord]
) -> Mapping[str, Wiring]:
    """Return the wirings by rack name or domain ID after these records."""
    changes: dict[str, Wiring] = {}
    for signed in records:
        statement = signed.record.statement
        if isinstance(statement, OpaqueCommand) and statement.kind == WIRING_KIND:
            with suppress(Malformed):  # every node skips the same record
                rack, wiring = decode_wiring(statement.body)
                changes[rack] = wiring
    return {**wirings, **changes} if changes else wirings


wirings_of = cached_per_log(
    lambda log: _updated({}, log.records),
    lambda wirings, log: _updated(wirings, log.records[-1:]),
)


def wiring_of(log: OperatorLog, owner: str) -> Wiring:
    """Return a rack's or domain's signed wiring, which states nothing if there is no record."""
    return wirings_of(log).get(owner, _NOT_STATED)
