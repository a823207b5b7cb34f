"""Reads the budgets of a site, and places a trace's nodes in its racks."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from cluster.rack.units import WATTS_MAX, PowerDomainId
from esnode.inputs.errors import BadDocument, BadValue, shortened
from esnode.inputs.files import load_document
from esnode.inputs.quantities import parse_watts
from simulations.power.site_operator import Domain, rack_domain, rack_name


class SiteLayout(NamedTuple):
    """A site, with the simulator's names for its racks and domains."""

    domains: Mapping[str, Domain]
    """Racks and the domains above them, by their names in the file."""
    nodes: Mapping[str, Sequence[str]]
    """By simulated rack."""


def read_site(path: Path, trace_nodes: Sequence[str]) -> SiteLayout:
    """Read `[racks.NAME]` and `[domains.NAME]` tables. Raises `BadDocument`."""
    document = load_document(path)
    racks, above = _tables(document, "racks"), _tables(document, "domains")
    if not racks:
        raise BadDocument("has no [racks.NAME] table")
    if shared := racks.keys() & above.keys():
        raise BadDocument(f"{shortened(min(shared))} names both a rack and a domain")
    names = {name: rack_name(index) for index, name in enumerate(racks)}
    nodes = {names[name]: _names(name, table, "nodes") for name, table in racks.items()}
    placed = [node for some in nodes.values() for node in some]
    for node in (*trace_nodes, *placed):
        if node not in trace_nodes or placed.count(node) != 1:
            raise BadDocument(
                f"node {shortened(node)} must be in the trace, and in exactly one rack"
            )

    def racks_in(name: str, outer: tuple[str, ...] = ()) -> set[str]:
        if name in outer:
            raise BadDocument(f"{shortened(name)} contains itself")
        if name in racks:
            return {names[name]}
        if name not in above:
            raise BadDocument(
                f"{shortened(outer[-1])} contains {shortened(name)}, which is unknown"
            )
        parts = _names(name, above[name], "contains")
        return {rack for part in parts for rack in racks_in(part, (*outer, name))}

    domains = {name: rack_domain(names[name], *_budget(name, one)) for name, one in racks.items()}
    for index, (name, table) in enumerate(above.items()):
        inside = tuple(sorted(racks_in(name)))
        domains[name] = Domain(PowerDomainId(f"domain:{index}"), inside, *_budget(name, table))
    return SiteLayout(domains, nodes)


def _tables(document: object, key: str) -> dict[str, Mapping[str, object]]:
    tables = document.get(key, {}) if isinstance(document, dict) else None
    if not isinstance(tables, dict) or not all(isinstance(one, dict) for one in tables.values()):
        raise BadDocument(f"{key} must be tables, such as [{key}.NAME]")
    return {str(name): table for name, table in tables.items()}


def _names(name: str, table: Mapping[str, object], key: str) -> list[str]:
    names = table.get(key)
    if not names or not isinstance(names, list) or not all(isinstance(one, str) for one in names):
        raise BadDocument(f"{shortened(name)} needs {key}, a list of names")
    return names


def _budget(name: str, table: Mapping[str, object]) -> tuple[int, int | None]:
    def watts(key: str) -> int:
        if key not in table:
            raise BadDocument(f"{shortened(name)} needs a {key}")
        try:
            value = int(parse_watts(table[key]))
        except BadValue as error:
            raise BadDocument(f"the {key} of {shortened(name)} {error}") from None
        if value >= WATTS_MAX:
            raise BadDocument(f"the {key} of {shortened(name)} must be below {WATTS_MAX} W")
        return value

    budget, peak = watts("budget"), watts("peak") if "peak" in table else None
    if peak is not None and peak <= budget:
        raise BadDocument(f"the peak of {shortened(name)} must be above its budget")
    return budget, peak
