"""Reads the wiring in a table of the site file, and combines it with the signed wiring.

The *signed* wiring is the one that an earlier command has stored in the cluster.
"""

from collections.abc import Iterator, Mapping
from dataclasses import field

from cluster.base.structs import dataclass, replace
from cluster.identity.operator_records import BODY_BYTES_MAX
from esnode.base.inputs.errors import BadValue
from esnode.base.inputs.names import fold_name
from esnode.base.inputs.phases import phase_count_text
from esnode.base.inputs.scalars import scalar_text
from esnode.power.budgets.breakers import Breaker, read_breaker
from esnode.power.budgets.declared import read_budget
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.wiring.checks import check_rack_wiring
from esnode.power.wiring.cords_table import (
    are_equal_banks,
    read_cords,
    read_equal_banks,
    read_lines,
    read_pdus,
    read_plugs,
)
from esnode.power.wiring.electrical import circuit_rating, covering_lost_pdu
from esnode.power.wiring.model import (
    BANK_CHARACTERS_MAX,
    FEED_CHARACTERS_MAX,
    Circuit,
    CircuitKind,
    Wiring,
)
from esnode.power.wiring.ratings import NO_PEAK, Allowance, resolve_budget
from esnode.power.wiring.record import encode_wiring
from esnode.power.wiring.spelling import (
    errors_prefixed,
    normalize_keys,
    phase_name,
    read_loads,
    short_name,
)

WIRING_KEYS = ("breaker", "pdus", "banks", "cords", "plugs", "phases", "lines")
_PLACEMENT_KEYS = frozenset({"phases", "pdus", "cords", "plugs"})
"""Together they say where the loads are, so any of them replaces all that are signed."""
_BREAKER_KEYS = ("amps", "volts", "phases", "power_factor", "breaker_factor", "low_voltage")
_BREAKER_EXAMPLE = "breaker = { amps = 32, volts = 400, phases = 3 }"
_KEYS_OF_OPTIONS = {
    "--breaker": "breaker.amps",
    "--volts": "breaker.volts",
    "--power-factor": "breaker.power_factor",
    "--breaker-factor": "breaker.breaker_factor",
    "--low-voltage": "breaker.low_voltage",
}
_CIRCUIT_KEYS = ("nodes", "breaker", "budget", "peak")
_PHASES_EXAMPLE = 'phases = { L1 = ["n1"], L2 = ["n2"], L3 = ["n3"] }, or phases = "spread"'


@dataclass(frozen=True, slots=True, kw_only=True)
class StatedWiring:
    """The wiring in a table, and which keys the table has."""

    wiring: Wiring = field(default_factory=Wiring)
    keys: frozenset[str] = frozenset()

    @property
    def breaker(self) -> Breaker | None:
        """The table's own breaker."""
        return self.wiring.breaker

    def over(self, signed: Wiring) -> tuple[Wiring, list[str]]:
        """Fill in the omitted keys from the signed wiring; also return their names."""
        stated = self.wiring
        breaker = stated if "breaker" in self.keys else signed
        placement = stated if self.keys & _PLACEMENT_KEYS else signed
        banks = stated if "banks" in self.keys else signed
        lines = stated if "lines" in self.keys else signed
        wiring = Wiring(
            breaker=breaker.breaker,
            is_spread=placement.is_spread,
            circuits=(
                *placement.circuits_of(CircuitKind.PHASE),
                *banks.circuits_of(CircuitKind.BANK),
            ),
            pdus=placement.pdus,
            banks=banks.banks,
            cords=placement.cords,
            plugs=placement.plugs,
            lines=lines.lines,
        )
        is_stated = {
            "breaker": wiring.breaker,
            "phases": wiring.is_spread or wiring.circuits_of(CircuitKind.PHASE),
            "pdus": wiring.pdus,
            "banks": wiring.banks or wiring.circuits_of(CircuitKind.BANK),
            "cords": wiring.cords,
            "plugs": wiring.plugs,
            "lines": wiring.lines,
        }
        return wiring, [key for key, value in is_stated.items() if value and key not in self.keys]


def read_stated_wiring(values: Mapping[str, object]) -> StatedWiring:
    """Parse and check the wiring in a rack's table, or raise `BadValue`."""
    breaker = read_breaker_table(values["breaker"]) if "breaker" in values else None
    return read_cabling(breaker, values)


def read_cabling(breaker: Breaker | None, values: Mapping[str, object]) -> StatedWiring:
    """Parse and check the keys that describe what is behind a rack's breaker."""
    wiring = Wiring(
        breaker=breaker,
        pdus=read_pdus(values["pdus"]) if "pdus" in values else (),
        cords=read_cords(values["cords"]) if "cords" in values else None,
        lines=read_lines(values["lines"]) if "lines" in values else (),
    )
    if "phases" in values:
        written = values["phases"]
        if isinstance(written, str) and fold_name(written) in ("spread", "all"):
            wiring = replace(wiring, is_spread=True)
        else:
            wiring = replace(wiring, circuits=_sorted_circuits(_read_phases(written)))
    if isinstance(banks := values.get("banks"), Mapping) and not are_equal_banks(banks):
        wiring = replace(wiring, circuits=(*wiring.circuits, *_sorted_circuits(_read_banks(banks))))
    elif "banks" in values:
        wiring = replace(wiring, banks=read_equal_banks(banks))
    if "plugs" in values:
        wiring = replace(wiring, plugs=read_plugs(values["plugs"], wiring))
    wiring = _allowing_for_lost_pdu(wiring)
    check_wiring(wiring)
    for circuit in wiring.circuits:
        with errors_prefixed(circuit.label):
            resolve_budget(circuit.allowance, circuit_rating(wiring, circuit))
    keys = {*values, "breaker"} if breaker else values.keys()
    return StatedWiring(wiring=wiring, keys=frozenset(WIRING_KEYS).intersection(keys))


def _allowing_for_lost_pdu(wiring: Wiring) -> Wiring:
    """Raise the stated spares, which come from a data sheet that does not know the PDUs.

    The command signs the result, so that agents of every release derive the same budgets from it.
    """
    return replace(
        wiring,
        cords=wiring.cords and covering_lost_pdu(wiring, wiring.cords),
        plugs=tuple((name, covering_lost_pdu(wiring, cords)) for name, cords in wiring.plugs),
    )


def read_busway_wiring(values: Mapping[str, object]) -> StatedWiring:
    """Parse the wiring in the table of a domain above racks, or raise `BadValue`."""
    wiring = Wiring(
        breaker=read_breaker_table(values["breaker"]) if "breaker" in values else None,
        pdus=read_pdus(values["pdus"]) if "pdus" in values else (),
    )
    if wiring.pdus and (wiring.breaker is None or wiring.breaker.phases != 3):
        raise BadValue("`pdus` needs the three-phase breaker of each PDU's busway; state it too")
    # A breaker without `pdus` supplies them all.
    keys = frozenset({"breaker", "pdus"} if wiring.breaker else ())
    return StatedWiring(wiring=wiring, keys=keys)


def check_wiring(wiring: Wiring) -> None:
    """Refuse a rack's wiring that contradicts itself or does not fit an operator record."""
    check_rack_wiring(wiring)
    longest_rack = "r" * 32
    if len(encode_wiring(longest_rack, wiring).body) > BODY_BYTES_MAX:
        raise BadValue(f"the names in the wiring exceed {BODY_BYTES_MAX:,} bytes together")


def read_allowance(values: Mapping[str, object], *, has_breaker: bool) -> Allowance:
    """Parse the optional `budget` and `peak` of a table, or raise `BadValue`.

    In the result, a peak of None selects the default, and `NO_PEAK` means a strict budget.
    """
    budget_watts = None
    if "budget" in values:
        budget_watts, _ = read_budget("budget", values["budget"], None)
    peak = values.get("peak")
    peak_keyword = fold_name(peak) if isinstance(peak, str) else ""
    if peak_keyword == "breaker" and not has_breaker:
        raise BadValue(f'peak = "breaker" needs a breaker, such as {_BREAKER_EXAMPLE}')
    if has_breaker and "peak" in values and peak is None:
        raise BadValue('peak is empty; write "none" for a strict budget, or remove the key')
    if peak is None or peak_keyword == "breaker":
        return Allowance(budget_watts, None)
    if peak_keyword == "none":
        return Allowance(budget_watts, NO_PEAK)
    peak_watts, _ = read_budget("peak", peak, None)
    if not peak_watts:
        raise BadValue('peak must be above budget; write peak = "none" for a strict budget')
    return Allowance(budget_watts, peak_watts)


def read_breaker_table(table: object) -> Breaker:
    """Parse the value of a `breaker` key, or raise `BadValue`."""
    if not isinstance(table, Mapping):
        raise BadValue(f"breaker must be a table, such as {_BREAKER_EXAMPLE}")
    texts: dict[str, str] = {}
    for key, value in normalize_keys(table, _BREAKER_KEYS, "breaker").items():
        text = None if isinstance(value, bool) else scalar_text(value)
        if text is None:
            raise BadValue(f"breaker.{key} must be a number, as in {_BREAKER_EXAMPLE}")
        texts[key] = text
    if missing := [key for key in ("amps", "volts", "phases") if key not in texts]:
        raise BadValue(f"breaker needs {' and '.join(missing)}, as in {_BREAKER_EXAMPLE}")
    phases = phase_count_text(texts["phases"])
    if phases not in ("1", "3"):
        raise BadValue("breaker.phases must be 1 or 3")
    try:
        return read_breaker(
            texts["amps"],
            texts["volts"],
            int(phases),
            texts.get("power_factor"),
            texts.get("breaker_factor"),
            texts.get("low_voltage"),
        )
    except PowerCommandError as error:
        # The error names a command's option; name the file's key instead.
        option, _, problem = str(error).partition(" ")
        raise BadValue(f"{_KEYS_OF_OPTIONS[option]} {problem}") from None


def _sorted_circuits(circuits: Iterator[Circuit]) -> tuple[Circuit, ...]:
    """Sort circuits, so that reordering a file changes nothing."""
    by_name: dict[tuple[str, str], Circuit] = {}
    for circuit in circuits:
        if by_name.setdefault((circuit.feed, circuit.name), circuit) is not circuit:
            raise BadValue(f"lists {circuit.label} twice; remove one")
    return tuple(by_name[key] for key in sorted(by_name))


def _is_feed(value: object) -> bool:
    """Whether a value under `phases` lists a feed's phases, and not the keys of one phase."""
    return isinstance(value, Mapping) and not any(
        fold_name(str(key)) in _CIRCUIT_KEYS for key in value
    )


def _read_phases(table: object) -> Iterator[Circuit]:
    if not isinstance(table, Mapping) or not table:
        raise BadValue(f"phases must say how the nodes are wired: {_PHASES_EXAMPLE}")
    feeds = [_is_feed(value) for value in table.values()]
    if not any(feeds):
        yield from _read_feed("", table)
    elif not all(feeds):
        raise BadValue("phases mixes phases and feeds; put every phase under its feed")
    else:
        for feed, phases in table.items():
            yield from _read_feed(short_name("feed", feed, FEED_CHARACTERS_MAX), phases)


def _read_feed(feed: str, table: Mapping[object, object]) -> Iterator[Circuit]:
    names = [phase_name(key) for key in table]
    if not names:
        raise BadValue(f"feed {feed} has no phases; list them, or remove the feed")
    if len({"-" in name for name in names}) > 1:
        # Both kinds load the same lines, so a third of the rating for each would not be safe.
        raise BadValue(
            "phases mixes line-to-neutral names (L1) and line-to-line names (L1-L2). Use L1, L2 "
            "and L3, and list a line-to-line node under both of its lines"
        )
    for name, value in zip(names, table.values(), strict=True):
        yield _read_circuit(Circuit(kind=CircuitKind.PHASE, feed=feed, name=name), value)


def _read_banks(table: Mapping[object, object]) -> Iterator[Circuit]:
    for written, value in table.items():
        name = short_name("bank", written, BANK_CHARACTERS_MAX)
        yield _read_circuit(Circuit(kind=CircuitKind.BANK, name=name), value)


def _read_circuit(named: Circuit, value: object) -> Circuit:
    """Read a list of loads, or a table that has that list as `nodes`."""
    values = {"nodes": value}
    if isinstance(value, Mapping):
        values = normalize_keys(value, _CIRCUIT_KEYS, named.label)
    with errors_prefixed(named.label):
        breaker = read_breaker_table(values["breaker"]) if "breaker" in values else None
        is_phase = named.kind is CircuitKind.PHASE
        if is_phase and breaker is not None and breaker.phases != 1:
            raise BadValue("its own breaker must have phases = 1")
        return Circuit(
            kind=named.kind,
            feed=named.feed,
            name=named.name,
            loads=tuple(sorted(read_loads(values.get("nodes")))),
            breaker=breaker,
            allowance=read_allowance(values, has_breaker=is_phase or breaker is not None),
        )
