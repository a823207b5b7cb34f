"""Reads the keys `pdus`, `cords`, `plugs` and `lines`, and equal `banks`. Each raises `BadValue`.

`esnode power budget set` has options with the first two names and with `banks`, in the same forms.
"""

import re
from collections.abc import Iterator, Mapping
from decimal import Decimal
from itertools import cycle, islice
from string import ascii_lowercase

from cluster.power.ledger.commands import SLOTS_MAX
from esnode.base.inputs.errors import BadValue, shortened
from esnode.base.inputs.names import fold_name
from esnode.base.inputs.quantities import parse_amps
from esnode.base.inputs.scalars import scalar_text
from esnode.power.wiring.electrical import pdu_names, phase_names
from esnode.power.wiring.model import (
    BANKS_MAX,
    CORDS_MAX,
    FEED_CHARACTERS_MAX,
    NO_BANKS,
    PDUS_MAX,
    Banks,
    Cords,
    Outlet,
    Wiring,
)
from esnode.power.wiring.spelling import (
    errors_prefixed,
    normalize_keys,
    phase_name,
    read_loads,
    read_words,
    short_name,
)

PLUGS_EXAMPLE = 'plugs."gpu-01" = "a.1, a.2, b.1, b.2"'
_BANKS_EXAMPLE = '"6x20A" for six banks of 20 A, or "none"'
_EQUAL_BANKS = re.compile(r"([0-9]{1,3}) *[x*\u00d7] *(.+)")
_CORDS = re.compile(r"([0-9]{1,3})(?: *\+ *([0-9]{1,3}))?")
_IN_TURN = ("in turn", "in-turn", "round robin", "round-robin")
_BANK_AMPS_MAX = 125


def _folded_text(value: object) -> str:
    """Return a scalar's text in lower case; empty for any other value."""
    text = None if isinstance(value, bool) else scalar_text(value)
    return fold_name(text or "").removesuffix(".0")


def _read_count(what: str, value: object, at_least: int, at_most: int) -> int:
    text = _folded_text(value)
    if not re.fullmatch("[0-9]{1,3}", text) or not at_least <= int(text) <= at_most:
        raise BadValue(f"{what} must be a number from {at_least} to {at_most}")
    return int(text)


def read_pdus(value: object) -> tuple[str, ...]:
    """Read names, or a number, which stands for a, b and so on."""
    if _folded_text(value).isdecimal():
        count = _read_count("pdus", value, 1, PDUS_MAX)
        return tuple(ascii_lowercase[:count]) if count > 1 else ()
    with errors_prefixed("pdus"):
        words = read_words(value, '["a", "b"], or a number')
    names = sorted(short_name("PDU", word, FEED_CHARACTERS_MAX) for word in words)
    if len(set(names)) != len(names) or len(names) > PDUS_MAX:
        raise BadValue(f"pdus must list up to {PDUS_MAX} different names")
    for name in names:
        if not name[0].isalpha() or re.fullmatch("l[123](-l[123])?", name):
            raise BadValue(f"{name!r} looks like a bank or a phase; name the PDU like a or pdu-1")
    return tuple(names)


def are_equal_banks(value: object) -> bool:
    """Whether the key `banks` describes equal banks, rather than a table for each."""
    if not isinstance(value, Mapping):
        return True
    return any(
        fold_name(str(key)) in ("count", "amps") and not isinstance(item, Mapping)
        for key, item in value.items()
    )


def read_equal_banks(value: object) -> Banks:
    """Read ``none``, ``6x20A``, or a table with `count`, `amps` and perhaps `phases`."""
    if isinstance(value, Mapping):
        values = normalize_keys(value, ("count", "amps", "phases"), "banks")
    elif _folded_text(value) in ("none", "0"):
        return NO_BANKS
    elif len(re.findall(r"\d\s*x\s*\d", _folded_text(value))) > 1:
        raise BadValue(
            "banks of different ratings must be listed one by one in a site file; see `esnode "
            "power site --help`. Or give all banks the lowest rating"
        )
    elif match := _EQUAL_BANKS.fullmatch(_folded_text(value)):
        values = {"count": match[1], "amps": match[2]}
    else:
        raise BadValue(f"banks must be like {_BANKS_EXAMPLE}")
    if "count" not in values or "amps" not in values:
        raise BadValue("banks needs count and amps, as in banks = { count = 6, amps = 20 }")
    phases: tuple[str, ...] = ()
    if "phases" in values:
        with errors_prefixed("banks.phases"):
            phases = tuple(map(phase_name, read_words(values["phases"], '"L1, L2, L3"')))
    count = _read_count("the number of banks", values["count"], 1, BANKS_MAX)
    if phases and count % len(phases):
        raise BadValue(f"banks.phases has {len(phases)} phases; give one for each of {count} banks")
    return Banks(count=count, amps=_read_bank_amps(values["amps"]), phases=phases)


def _read_bank_amps(value: object) -> Decimal:
    with errors_prefixed("the rating of the banks"):
        amps = parse_amps(value)
        if not 1 <= amps <= _BANK_AMPS_MAX:
            raise BadValue(f"must be from 1 to {_BANK_AMPS_MAX} A")
    return amps.normalize()


def read_cords(value: object) -> Cords:
    """Read ``6``, ``4+2``, or a table with `count` and `may_fail`."""
    if isinstance(value, Mapping):
        values = normalize_keys(value, ("count", "may_fail"), "cords")
    elif match := _CORDS.fullmatch(_folded_text(value)):
        needed, spare = match.groups()
        values = {"count": int(needed) + int(spare or 0)} | ({"may_fail": spare} if spare else {})
    else:
        raise BadValue('cords must be a number, or like "4+2" for six cords of which two may fail')
    count = _read_count("the number of cords", values.get("count"), 1, CORDS_MAX)
    return Cords(count=count, spare_count=_read_spare_count(values, count))


def _read_spare_count(values: Mapping[str, object], count: int) -> int | None:
    if "may_fail" not in values:
        return None
    return _read_count("the number of supplies that may fail", values["may_fail"], 0, count - 1)


def read_lines(value: object) -> tuple[str, ...]:
    """Read the lines of the busway that a rack is connected to."""
    with errors_prefixed("lines"):
        return tuple(map(phase_name, read_words(value, '"L2, L3, L1"')))


def read_plugs(table: object, rack: Wiring) -> tuple[tuple[str, Cords], ...]:
    """Read the outlets of each load. `rack` has the table's other keys."""
    if not isinstance(table, Mapping) or not table:
        raise BadValue(f"plugs must give the outlets of each load, such as {PLUGS_EXAMPLE}")
    if rack.breaker is None:
        raise BadValue("plugs needs the rack's breaker in the same table")
    if _places(rack, pdu_names(rack)[-1]) == [Outlet("")]:
        raise BadValue("one single-phase PDU without banks needs no `plugs`; remove that key")
    plugs: dict[str, Cords] = {}
    for written, value in table.items():
        with errors_prefixed(f"plugs of {shortened(str(written))}"):
            names = read_loads(str(written))
            for name, cords in zip(names, _read_plug(value, rack), strict=False):
                if plugs.setdefault(name, cords) is not cords:
                    raise BadValue(f"{shortened(name)} is listed twice; remove one")
    if len(plugs) > SLOTS_MAX:
        raise BadValue(f"plugs lists {len(plugs):,} loads; the limit is {SLOTS_MAX}")
    return tuple(sorted(plugs.items()))


def _read_plug(value: object, rack: Wiring) -> Iterator[Cords]:
    """Yield the cords of one load after another, without end."""
    values = {"outlets": value}
    if isinstance(value, Mapping):
        values = normalize_keys(value, ("outlets", "may_fail"), "the table")
    if _folded_text(values.get("outlets")) in _IN_TURN:
        turns = _outlets_in_turn(rack)
    else:
        words = read_words(values.get("outlets"), '"a.1, b.1"')
        turns = cycle([[outlet for word in words for outlet in _read_outlet(word, rack)]])
    for outlets in turns:
        count = len(outlets)
        if count > CORDS_MAX:
            raise BadValue(f"has {count} cords; the limit is {CORDS_MAX}")
        spare_count = _read_spare_count(values, count)
        if spare_count is None and rack.cords and rack.cords.spare_count is not None:
            spare_count = min(rack.cords.spare_count, count - 1)
        yield Cords(count=count, spare_count=spare_count, outlets=tuple(sorted(outlets)))


def _places(rack: Wiring, pdu: str) -> list[Outlet]:
    """Return a PDU's banks or, if it has none, its phases."""
    if rack.bank_count:
        return [Outlet(pdu, bank=number) for number in range(1, rack.bank_count + 1)]
    names = phase_names(rack)
    return [Outlet(pdu, phase=name) for name in names] if len(names) > 1 else [Outlet(pdu)]


def _outlets_in_turn(rack: Wiring) -> Iterator[list[Outlet]]:
    """Give each load the next banks of every PDU, and begin again after the last."""
    pdus = pdu_names(rack)
    if rack.cords is None:
        raise BadValue('"in turn" needs `cords` in the same table')
    if rack.cords.count % len(pdus):
        raise BadValue(
            f'"in turn" cannot divide {rack.cords.count} cords equally among {len(pdus)} PDUs; '
            "correct `cords`, or list the outlets"
        )
    places = [cycle(_places(rack, pdu)) for pdu in pdus]
    count = rack.cords.count // len(pdus)
    while True:
        yield [outlet for of_pdu in places for outlet in islice(of_pdu, count)]


def _read_outlet(word: str, rack: Wiring) -> list[Outlet]:
    """Read ``a.1``, ``a1``, ``a.L1`` or ``a``. Without its PDU, it is one cord on each."""
    pdus = pdu_names(rack)
    place = word
    # The longest name comes first, so that pdu10 is not bank 0 of pdu1.
    for pdu in sorted(rack.pdus, key=len, reverse=True):
        separator = "[.:/]" if pdu[-1].isdecimal() else "[.:/]?"
        if match := re.fullmatch(rf"{re.escape(pdu)}(?:{separator}([0-9]+|[bl][0-9].*))?", word):
            pdus = (pdu,)
            place = match[1] or ""
            break
    # Where the site names PDUs, b1 could be a typing error for one of them.
    is_prefix_allowed = place != word or not rack.pdus
    number = re.fullmatch("b?([0-9]{1,3})" if is_prefix_allowed else "([0-9]{1,3})", place)
    if number and 1 <= int(number[1]) <= rack.bank_count:
        return [Outlet(pdu, bank=int(number[1])) for pdu in pdus]
    if not rack.bank_count:
        if len(phase_names(rack)) == 1 and not place:
            return [Outlet(pdu) for pdu in pdus]
        if len(phase_names(rack)) == 3 and place.startswith("l"):
            return [Outlet(pdu, phase=phase_name(place)) for pdu in pdus]
    raise BadValue(f"{shortened(word)!r} is not an outlet of this rack; {_outlet_advice(rack)}")


def _outlet_advice(rack: Wiring) -> str:
    first, *_, last = [*_places(rack, pdu_names(rack)[0]), _places(rack, pdu_names(rack)[-1])[-1]]
    advice = f"they are {outlet_text(first)} to {outlet_text(last)}"
    return advice if rack.bank_count else f"{advice}. For banks, state `banks` in the same table"


def outlet_text(outlet: Outlet) -> str:
    """Return an outlet as the site file has it."""
    place = str(outlet.bank) if outlet.bank else outlet.phase.upper()
    return ".".join(filter(None, (outlet.pdu, place)))
