"""Parses the file of `esnode power reconcile`: each rack's budget, node count and static loads."""

from collections.abc import Mapping
from dataclasses import field

from cluster.base.ids import parse_rack
from cluster.base.structs import dataclass
from cluster.power.domain_ids import rack_domain_id
from cluster.power.ledger.commands import NAME_CHARACTERS_MAX, SLOTS_MAX
from cluster.power.ledger.fallback import Fallback
from cluster.power.units import WATTS_MAX, PowerDomainId
from esnode.base.inputs.errors import BadValue, first_errors, shortened
from esnode.base.inputs.names import parse_name
from esnode.base.text import watts_text
from esnode.power.budgets.errors import raise_if_any
from esnode.power.budgets.fallback import read_fallback
from esnode.power.budgets.quantities import BadQuantity, read_watts

_KEYS = ("power", "peak", "nodes", "static", "floor", "fallback", "feeds")


@dataclass(frozen=True, slots=True, kw_only=True)
class DeclaredRack:
    """The intended state of one rack."""

    rack: str
    budget_watts: int
    nodes: int
    """The number of slots for nodes, occupied or reserved."""
    peak_watts: int | None = None
    static_watts: Mapping[str, int] = field(default_factory=dict)
    fallback: Fallback | None = None
    floor_watts: int | None = None
    """Of every node slot."""

    @property
    def domain_id(self) -> PowerDomainId:
        """The rack's power domain."""
        return rack_domain_id(self.rack)


def read_declared_racks(document: Mapping[str, object]) -> tuple[DeclaredRack, ...]:
    """Parse a mapping from rack names to tables.

    Raises:
        PowerCommandError: with one line per invalid rack.
    """
    racks: dict[str, DeclaredRack] = {}
    errors = [] if document else ["no racks; write e.g. r01: {power: 20kW, nodes: 3}"]
    for name, table in document.items():
        try:
            rack = _read_rack(parse_name(name, parse_rack), table)
            if rack.rack in racks:
                raise BadValue("is listed twice")
            racks[rack.rack] = rack
        except BadValue as error:
            errors.append(f"rack {shortened(str(name))}: {error}")
    raise_if_any(first_errors(errors), is_usage=True)
    return tuple(racks.values())


def _read_rack(name: str, table: object) -> DeclaredRack:
    if not isinstance(table, Mapping) or not {"power", "nodes"} <= table.keys():
        raise BadValue("needs power and nodes, e.g. {power: 20kW, nodes: 3}")
    if unknown := [key for key in table if key not in _KEYS]:
        raise BadValue(f"unknown key {shortened(str(unknown[0]))!r}; use {', '.join(_KEYS)}")
    nodes = read_node_count(table["nodes"])
    loads = read_static_loads(table.get("static"))
    budget, peak = read_budget("power", table["power"], table.get("peak"))
    return DeclaredRack(
        rack=name,
        budget_watts=budget,
        nodes=nodes,
        peak_watts=peak,
        static_watts=loads,
        floor_watts=_read_named_watts("floor", table["floor"]) if "floor" in table else None,
        fallback=read_fallback(table.get("fallback"), table.get("feeds"), peak or budget),
    )


def read_node_count(value: object) -> int:
    """Parse a rack's number of nodes, or raise `BadValue`."""
    # Looking the text up accepts 3 and 3.0, but no boolean, sign or exponent.
    counts = {str(count): count for count in range(1, SLOTS_MAX + 1)}
    if (nodes := counts.get(str(value).strip().removesuffix(".0"))) is None:
        raise BadValue(f"nodes must be a whole number from 1 to {SLOTS_MAX}")
    return nodes


def read_static_loads(value: object) -> dict[str, int]:
    """Parse watts by name, or raise `BadValue`."""
    static = value or {}
    if not isinstance(static, Mapping) or not all(
        0 < len(str(load).strip()) <= NAME_CHARACTERS_MAX for load in static
    ):
        raise BadValue(
            f"static maps names of up to {NAME_CHARACTERS_MAX} characters to watts, e.g. "
            "{switch: 400W}"
        )
    return {
        str(load).strip(): _read_named_watts(f"static.{load}", watts)
        for load, watts in static.items()
    }


def read_budget(key: str, budget: object, peak: object) -> tuple[int, int | None]:
    """Parse a budget, which `key` names, and its optional peak, or raise `BadValue`."""
    watts = _read_named_watts(key, budget)
    peak_watts = None if peak is None else _read_named_watts("peak", peak)
    if peak_watts is not None and peak_watts <= watts:
        raise BadValue(f"peak must be above {key}")
    return watts, peak_watts


def _read_named_watts(key: str, value: object) -> int:
    try:
        watts = read_watts(value)
    except BadQuantity as error:
        raise BadValue(f"{key} {error}") from None
    if watts >= WATTS_MAX:
        raise BadValue(f"{key} must be below {watts_text(WATTS_MAX)}")
    return watts
