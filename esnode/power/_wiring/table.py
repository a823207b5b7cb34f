"""Reads the keys `breaker`, `phases` and `banks` of a rack's table in the site file.

The *site file* declares a site's power budgets. These three keys are a rack's *wiring*: its
breaker, and the loads on each *circuit*, which is a phase or a PDU bank. The *signed* wiring is the
one that an earlier `esnode power site apply` has stored in the cluster.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from cluster.base.errors import Malformed
from cluster.base.ids import NODE_NAME_CHARACTERS_MAX
from cluster.base.structs import dataclass
from cluster.identity.operator_records import BODY_BYTES_MAX
from cluster.rack.ledger.commands import SLOTS_MAX
from esnode.inputs._ranges import expand_names
from esnode.inputs.errors import BadValue, shortened
from esnode.inputs.names import fold_name
from esnode.inputs.scalars import scalar_text
from esnode.power._wiring.model import (
    BANK_CHARACTERS_MAX,
    CIRCUITS_MAX,
    FEED_CHARACTERS_MAX,
    Circuit,
    CircuitKind,
    Wiring,
)
from esnode.power._wiring.ratings import NO_PEAK, Allowance, resolve_budget
from esnode.power._wiring.record import encode_wiring
from esnode.power.admin.breakers import Breaker, read_breaker
from esnode.power.admin.declared import read_budget
from esnode.power.admin.errors import PowerCommandError

_BREAKER_KEYS = ("amps", "volts", "phases", "power_factor", "breaker_factor")
_BREAKER_EXAMPLE = "breaker = { amps = 32, volts = 400, phases = 3 }"
_KEYS_OF_OPTIONS = {
    "--breaker": "breaker.amps",
    "--volts": "breaker.volts",
    "--power-factor": "breaker.power_factor",
    "--breaker-factor": "breaker.breaker_factor",
}
_CIRCUIT_KEYS = ("nodes", "breaker", "budget", "peak")
_PHASES_EXAMPLE = 'phases = { L1 = ["n1"], L2 = ["n2"], L3 = ["n3"] }, or phases = "spread"'
_LINE = r"(l[123]|[abcxyz])"
_PHASE = re.compile(rf"{_LINE}(?:[-/_ ]?(?:n|{_LINE}))?")
"""One line, a line and neutral, or two lines: ``l1``, ``a-n``, ``l1-l2`` or ``xy``."""
_LINE_NUMBERS = {"l1": 1, "l2": 2, "l3": 3, "a": 1, "b": 2, "c": 3, "x": 1, "y": 2, "z": 3}
_PAIRS = {(1, 2): "l1-l2", (2, 3): "l2-l3", (1, 3): "l3-l1"}


@dataclass(frozen=True, slots=True, kw_only=True)
class StatedWiring:
    """The wiring in a rack's table. None stands for a key that the table omits."""

    breaker: Breaker | None = None
    is_spread: bool = False
    phases: tuple[Circuit, ...] | None = None
    banks: tuple[Circuit, ...] | None = None

    def over(self, signed: Wiring) -> tuple[Wiring, list[str]]:
        """Fill in the omitted keys from the signed wiring; also return their names."""
        inherited = []
        breaker = self.breaker
        if breaker is None and signed.breaker is not None:
            breaker = signed.breaker
            inherited.append("breaker")
        phases = self.phases
        is_spread = self.is_spread
        if phases is None and signed.states_phases:
            phases = signed.circuits_of(CircuitKind.PHASE)
            is_spread = signed.is_spread
            inherited.append("phases")
        banks = self.banks
        if banks is None:
            banks = signed.circuits_of(CircuitKind.BANK)
            if banks:
                inherited.append("banks")
        circuits = (*(phases or ()), *(banks or ()))
        return Wiring(breaker=breaker, is_spread=is_spread, circuits=circuits), inherited


def read_stated_wiring(values: Mapping[str, object]) -> StatedWiring:
    """Parse and check the wiring in a rack's table, or raise `BadValue`."""
    phases: tuple[Circuit, ...] | None = None
    is_spread = False
    if "phases" in values:
        written = values["phases"]
        is_spread = isinstance(written, str) and fold_name(written) in ("spread", "all")
        phases = () if is_spread else _sorted_circuits(_read_phases(written))
    stated = StatedWiring(
        breaker=_read_breaker(values["breaker"]) if "breaker" in values else None,
        is_spread=is_spread,
        phases=phases,
        banks=_sorted_circuits(_read_banks(values["banks"])) if "banks" in values else None,
    )
    wiring, _ = stated.over(Wiring())
    check_wiring(wiring)
    return stated


def check_wiring(wiring: Wiring) -> None:
    """Refuse a wiring that contradicts itself or does not fit an operator record."""
    if wiring.states_phases and wiring.breaker is not None and wiring.breaker.phases != 3:
        raise BadValue("has phases, but a single-phase breaker; correct one of them")
    if len(wiring.circuits) > CIRCUITS_MAX:
        raise BadValue(f"has {len(wiring.circuits)} phases and banks; the limit is {CIRCUITS_MAX}")
    for circuit in wiring.circuits:
        with _errors_prefixed(circuit.label):
            resolve_budget(circuit.allowance, wiring.rating(circuit))
    longest_rack = "r" * 32
    if len(encode_wiring(longest_rack, wiring).body) > BODY_BYTES_MAX:
        raise BadValue(f"the names in phases and banks exceed {BODY_BYTES_MAX:,} bytes together")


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


@contextmanager
def _errors_prefixed(label: str) -> Iterator[None]:
    """Prefix a `BadValue` from the block with this label."""
    try:
        yield
    except BadValue as error:
        raise BadValue(f"{label}: {error}") from None


def _normalize_keys(
    table: Mapping[object, object], keys: tuple[str, ...], what: str
) -> dict[str, object]:
    """Normalize a table's keys, and refuse unknown or repeated ones."""
    values: dict[str, object] = {}
    for written, value in table.items():
        key = fold_name(str(written)).replace("-", "_")
        if key not in keys:
            raise BadValue(
                f"{what} has the unknown key {shortened(str(written))!r}; use {', '.join(keys)}"
            )
        if key in values:
            raise BadValue(f"{what} sets {key} twice; remove {shortened(str(written))}")
        values[key] = value
    return values


def _read_breaker(table: object) -> Breaker:
    if not isinstance(table, Mapping):
        raise BadValue(f"breaker must be a table, such as {_BREAKER_EXAMPLE}")
    texts: dict[str, str] = {}
    for key, value in _normalize_keys(table, _BREAKER_KEYS, "breaker").items():
        text = None if isinstance(value, bool) else scalar_text(value)
        if text is None:
            raise BadValue(f"breaker.{key} must be a number, as in {_BREAKER_EXAMPLE}")
        texts[key] = text
    if missing := [key for key in ("amps", "volts", "phases") if key not in texts]:
        raise BadValue(f"breaker needs {' and '.join(missing)}, as in {_BREAKER_EXAMPLE}")
    phases = texts["phases"].strip().removesuffix(".0")
    if phases not in ("1", "3"):
        raise BadValue("breaker.phases must be 1 or 3")
    try:
        return read_breaker(
            texts["amps"],
            texts["volts"],
            int(phases),
            texts.get("power_factor"),
            texts.get("breaker_factor"),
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
            yield from _read_feed(_short_name("feed", feed, FEED_CHARACTERS_MAX), phases)


def _read_feed(feed: str, table: Mapping[object, object]) -> Iterator[Circuit]:
    names = [_phase_name(key) for key in table]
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


def _phase_name(written: object) -> str:
    """Return the standard name of a phase (``l1``) or of a pair of phases (``l1-l2``)."""
    match = _PHASE.fullmatch(fold_name(str(written)))
    if match is not None:
        first, second = match.groups()
        if second is None:
            return f"l{_LINE_NUMBERS[first]}"
        low, high = sorted((_LINE_NUMBERS[first], _LINE_NUMBERS[second]))
        if low != high:
            return _PAIRS[low, high]
    raise BadValue(
        f"{shortened(str(written))!r} is not a phase; use L1, L2 and L3, or L1-L2, L2-L3 and "
        "L3-L1 for loads between two lines"
    )


def _read_banks(table: object) -> Iterator[Circuit]:
    if not isinstance(table, Mapping):
        raise BadValue(
            'banks must be named tables, such as banks.b1 = { nodes = ["n1", "n2"], '
            "breaker = { amps = 20, volts = 208, phases = 1 } }"
        )
    for written, value in table.items():
        name = _short_name("bank", written, BANK_CHARACTERS_MAX)
        yield _read_circuit(Circuit(kind=CircuitKind.BANK, name=name), value)


def _short_name(noun: str, written: object, characters_max: int) -> str:
    name = fold_name(str(written))
    if not re.fullmatch(rf"[a-z0-9-]{{1,{characters_max}}}", name):
        raise BadValue(
            f"{shortened(str(written))!r} cannot name a {noun}; use up to {characters_max} "
            "letters, digits and hyphens"
        )
    return name


def _read_circuit(named: Circuit, value: object) -> Circuit:
    """Read a list of loads, or a table that has that list as `nodes`."""
    values = {"nodes": value}
    if isinstance(value, Mapping):
        values = _normalize_keys(value, _CIRCUIT_KEYS, named.label)
    with _errors_prefixed(named.label):
        breaker = _read_breaker(values["breaker"]) if "breaker" in values else None
        is_phase = named.kind is CircuitKind.PHASE
        if is_phase and breaker is not None and breaker.phases != 1:
            raise BadValue("its own breaker must have phases = 1")
        return Circuit(
            kind=named.kind,
            feed=named.feed,
            name=named.name,
            loads=_read_loads(values.get("nodes")),
            breaker=breaker,
            allowance=read_allowance(values, has_breaker=is_phase or breaker is not None),
        )


def _read_loads(value: object) -> tuple[str, ...]:
    """Expand a name, a range or a list of them into sorted names in lower case."""
    items = [value] if isinstance(value, str) else value

    # None marks a value that is not a list, or an item that is not a scalar.
    texts = [scalar_text(item) for item in items] if isinstance(items, list) else [None]
    if None in texts:
        raise BadValue('needs a list of its nodes, such as ["n1", "n2"] or "gpu-[01-04]"')
    try:
        names = {name.strip().casefold() for name in expand_names(filter(None, texts))} - {""}
    except Malformed as error:
        raise BadValue(str(error)) from None
    if len(names) > SLOTS_MAX:
        raise BadValue(f"lists {len(names):,} loads; the limit is {SLOTS_MAX}")
    for name in names:
        if len(name.encode()) > NODE_NAME_CHARACTERS_MAX or not name.isprintable():
            raise BadValue(f"{shortened(name)!r} is not the name of a node or a static load")
    return tuple(sorted(names))
