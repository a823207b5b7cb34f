"""Parses the site file. Every error names the line of its table.

The *site file* declares a site's power budgets: one table for each rack under `racks`, and one for
each row, feed or other group of racks under `domains`. A domain lists its *parts* in `contains`.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import field
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

from cluster.base.ids import parse_rack
from cluster.base.structs import dataclass, replace
from cluster.power.domain_ids import domain_argument, is_rack_domain, rack_domain_id
from cluster.power.ledger.fallback import Fallback
from cluster.power.meter import METER_ID_CHARACTERS_MAX, RACK_METERS_MAX
from cluster.power.units import PowerDomainId
from esnode.base.inputs.errors import BadDocument, BadValue, first_errors, shortened
from esnode.base.inputs.files import parse_document, read_file
from esnode.base.inputs.names import fold_name, parse_name
from esnode.base.inputs.scalars import scalar_text
from esnode.base.text import watts_text
from esnode.power.budgets.declared import (
    DeclaredRack,
    read_budget,
    read_node_count,
    read_static_loads,
)
from esnode.power.budgets.errors import PowerCommandError, raise_if_any
from esnode.power.site.names import domain_id_in_file
from esnode.power.wiring.busway import busway_rating, derated
from esnode.power.wiring.electrical import rack_rating
from esnode.power.wiring.ratings import Allowance, raised_rating, resolve_budget
from esnode.power.wiring.second_feed import (
    SecondFeed,
    check_redundancy,
    read_rated_fallback,
    second_feed_of,
)
from esnode.power.wiring.table import (
    WIRING_KEYS,
    StatedWiring,
    read_allowance,
    read_busway_wiring,
    read_stated_wiring,
)

_KEYS = {
    "racks": (
        *WIRING_KEYS,
        "budget",
        "peak",
        "nodes",
        "static",
        "floor",
        "fallback",
        "feeds",
    ),
    "domains": (
        "breaker",
        "pdus",
        "budget",
        "peak",
        "contains",
        "nodes",
        "meters",
        "fallback",
        "feeds",
    ),
}
_SYNONYMS = {
    "power": "budget",
    "racks": "contains",
    "rack": "racks",
    "domain": "domains",
    "meter": "meters",
    "phase": "phases",
    "bank": "banks",
    "pdu": "pdus",
    "cord": "cords",
    "plug": "plugs",
    "line": "lines",
}
_EXAMPLE = 'write tables such as [racks.r01], each with budget = "44 kW"'


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteDomain:
    """A rack, or a domain above racks."""

    name: str
    """As the file has it."""
    domain_id: PowerDomainId
    place: str
    """The file and line of its table, for messages."""
    budget_watts: int
    peak_watts: int | None = None
    parts: tuple[PowerDomainId, ...] = ()
    racks: tuple[str, ...] = ()
    """Sorted. Empty for a domain that lists nodes instead."""
    nodes: tuple[str, ...] = ()
    node_count: int | None = None
    static_watts: Mapping[str, int] = field(default_factory=dict)
    """The loads that cannot be capped, such as switches, by name."""
    floor_watts: int | None = None
    """Of every node slot of a rack."""
    meters: tuple[str, ...] = ()
    """Sorted IDs of [[drivers]] tables."""
    fallback: Fallback | None = None
    """The lower budget that applies while a redundant feed is lost."""
    wiring: StatedWiring = field(default_factory=StatedWiring)

    @property
    def limit_watts(self) -> int:
        """What the caps may total, including the margin."""
        return self.peak_watts or self.budget_watts

    @property
    def second_feed(self) -> SecondFeed | None:
        """The second feed that the domain's fallback describes, if any."""
        return second_feed_of(self.domain_id, self.fallback, self.budget_watts, self.peak_watts)

    def problem(self, text: str) -> str:
        """Return a message about this table."""
        return f"{self.place}: {shortened(self.name)}: {text}"


Site = Mapping[PowerDomainId, SiteDomain]
"""The racks in the file's order, then each other domain after its parts."""


def is_site_document(document: object) -> bool:
    """Whether a document has the site file's sections, as opposed to racks at its top level."""
    return isinstance(document, Mapping) and any(
        str(key).lower() in _KEYS and _is_section(value) for key, value in document.items()
    )


def _is_section(value: object) -> bool:
    return isinstance(value, Mapping) and all(
        isinstance(table, Mapping) for table in value.values()
    )


def load_site(path: str | Path) -> Site:
    """Read a TOML, YAML or JSON file, or raise `PowerCommandError`."""
    try:
        return parse_site(read_file(path), path)
    except BadDocument as error:
        raise PowerCommandError(f"{path}: {error}", is_usage=True) from None


def parse_site(text: str, path: str | Path) -> Site:
    """Parse a file's text. Raises `BadDocument`, or `PowerCommandError` with a line per table."""
    tables = list(_tables(parse_document(text, path)))
    lines = _table_lines(text)
    domains: dict[PowerDomainId, SiteDomain] = {}
    contents: dict[PowerDomainId, tuple[str, ...]] = {}
    errors: list[str] = []
    for section, name, table in tables:
        line = lines.get(fold_name(name))
        place = str(path) if line is None else f"{path}: line {line}"
        try:
            domain, parts = _read_table(section, name, place, table)
            if (twin := domains.setdefault(domain.domain_id, domain)) is not domain:
                raise BadValue(f"is another spelling of {shortened(twin.name)}; remove one")
            contents[domain.domain_id] = parts
        except BadValue as error:
            errors.append(f"{place}: {shortened(name)}: {error}")
    raise_if_any(first_errors(errors), is_usage=True)
    site = _link(domains, contents)
    raise_if_any(first_errors(_overrated_breakers(site)), is_usage=True)
    return site


def _overrated_breakers(site: Site) -> Iterator[str]:
    """Refuse a single-phase breaker above racks that assumes better power than those racks do."""
    for domain in site.values():
        breaker = domain.wiring.breaker
        if breaker is None or breaker.phases != 1:
            continue
        racks = (
            site[key].wiring.wiring for key in map(rack_domain_id, domain.racks) if key in site
        )
        if derated(breaker, racks).rating_watts < breaker.rating_watts:
            yield domain.problem(
                "a rack's breaker states `power_factor` or `low_voltage`, and this breaker carries "
                "the same current; state them for it too"
            )


def declared_racks(site: Site) -> tuple[DeclaredRack, ...]:
    """Return the racks for `esnode power reconcile`, which reserves their slots."""
    racks = [domain for domain in site.values() if is_rack_domain(domain.domain_id)]
    missing = "needs its number of nodes, such as nodes = 4"
    errors = (rack.problem(missing) for rack in racks if rack.node_count is None)
    raise_if_any(first_errors(errors), is_usage=True)
    return tuple(
        DeclaredRack(
            rack=rack.racks[0],
            budget_watts=rack.budget_watts,
            nodes=rack.node_count or 0,
            peak_watts=rack.peak_watts,
            static_watts=rack.static_watts,
            fallback=rack.fallback,
            floor_watts=rack.floor_watts,
        )
        for rack in racks
    )


def _tables(document: object) -> Iterator[tuple[str, str, object]]:
    """Yield the section, the name and the content of each table."""
    if not isinstance(document, Mapping):
        raise BadDocument(f"has no racks; {_EXAMPLE}")
    sections = {}
    for key in document:
        section = fold_name(str(key))
        sections[key] = section if section in _KEYS else _SYNONYMS.get(section, section)
    for key, section in sections.items():
        if section not in _KEYS:
            raise BadDocument(f"has the unknown section {shortened(str(key))!r}; {_EXAMPLE}")
        if not isinstance(tables := document[key] or {}, Mapping):
            raise BadDocument(f"{section} must be named tables; {_EXAMPLE}")
        yield from ((section, str(name), table) for name, table in tables.items())
    if not any(document[key] for key, section in sections.items() if section == "racks"):
        raise BadDocument(f"has no racks; {_EXAMPLE}")


def _table_lines(text: str) -> dict[str, int]:
    """Return where each name first stands as a table header or a key."""
    # Matches the name in `[racks.r01]`, `r01 = {...}` or YAML's `r01:`, with or without quotes.
    name = r"""(?:"([^"\n]+)"|'([^'\n]+)'|([\w-]+))"""
    heading = rf"(?:\[ *)?(?:\w+ *\. *)?{name} *(?:\]|=|:(?!\w))"
    lines: dict[str, int] = {}
    for number, line in enumerate(text.split("\n"), 1):
        if match := re.match(heading, line.strip()[:200]):
            lines.setdefault(fold_name(match[1] or match[2] or match[3]), number)
    return lines


def _read_table(
    section: str, name: str, place: str, table: object
) -> tuple[SiteDomain, tuple[str, ...]]:
    """Return a domain without its links, and the names of its parts."""
    values = _normalize_keys(table, _KEYS[section])
    is_rack = section == "racks"
    wiring = read_stated_wiring(values) if is_rack else read_busway_wiring(values)
    rating = rack_rating(wiring.wiring) if is_rack else busway_rating(wiring.wiring)
    allowance = read_allowance(values, has_breaker=rating is not None)
    feeds = values.get("feeds")
    budget, peak = resolve_budget(allowance, rating, has_feeds=bool(feeds))
    fallback = read_rated_fallback(values.get("fallback"), feeds, (budget, peak), rating)
    if rating and fallback and fallback.restores_rating and allowance == Allowance():
        raise BadValue(
            "`feeds` needs a higher budget; state one of up to "
            f"{watts_text(raised_rating(rating).continuous_watts)}, or remove `feeds`"
        )
    nodes = values.get("nodes")
    # A rack may give its number of nodes. Otherwise `nodes` lists their names.
    is_counted = is_rack and nodes is not None and not isinstance(nodes, list)
    listed = () if is_counted or nodes is None else _read_names("nodes", nodes)
    domain = SiteDomain(
        name=name,
        domain_id=_rack_id(name) if is_rack else _domain_id(name),
        place=place,
        budget_watts=budget,
        peak_watts=peak,
        nodes=listed,
        node_count=read_node_count(nodes) if is_counted else len(listed) or None,
        floor_watts=_floor_watts(values),
        static_watts=read_static_loads(values.get("static")),
        meters=_read_meters(values.get("meters")),
        fallback=fallback,
        wiring=wiring,
    )
    check_redundancy(wiring.wiring, fallback, domain.static_watts)
    has_parts = "contains" in values

    # A domain above the racks needs exactly one of `contains` and `nodes`.
    if not is_rack and has_parts == ("nodes" in values):
        raise BadValue('needs one list of its racks or domains, such as contains = ["r01", "r02"]')
    parts = _read_names("contains", values["contains"]) if has_parts else ()
    return domain, parts


def _floor_watts(values: Mapping[str, object]) -> int | None:
    if "floor" not in values:
        return None
    watts, _ = read_budget("floor", values["floor"], None)
    return watts


def _normalize_keys(table: object, keys: tuple[str, ...]) -> dict[str, object]:
    """Normalize a table's keys, and refuse unknown, repeated or missing ones."""
    values: dict[str, object] = {}
    for written, value in table.items() if isinstance(table, Mapping) else ():
        key = _SYNONYMS.get(fold_name(str(written)), fold_name(str(written)))
        if key == "meters" and key not in keys:
            raise BadValue(
                'a rack\'s meters are the [[drivers]] tables with role = "rack"; remove this key'
            )
        if key not in keys:
            raise BadValue(f"unknown key {shortened(str(written))!r}; use {', '.join(keys)}")
        if key in values:
            raise BadValue(f"sets {key} twice; remove {shortened(str(written))}")
        values[key] = value
    if "budget" not in values and "breaker" not in values:
        raise BadValue(
            'needs a budget, such as budget = "44 kW", or a breaker, such as '
            "breaker = { amps = 32, volts = 400, phases = 3 }"
        )
    return values


def _rack_id(name: str) -> PowerDomainId:
    return rack_domain_id(parse_name(domain_argument(fold_name(name)), parse_rack))


def _domain_id(name: str) -> PowerDomainId:
    """Return the ID. A full one keeps its case: a domain from a list of nodes may have any."""
    domain_id = domain_id_in_file(name.strip() if ":" in name else fold_name(name))
    if is_rack_domain(domain_id):
        raise BadValue("would be a rack's ID; move it to [racks], or name it like row-a")
    return domain_id


def _read_names(key: str, value: object, example: str = '["r01", "r02"]') -> tuple[str, ...]:
    items = value.split(",") if isinstance(value, str) else value
    texts = [scalar_text(item) for item in items] if isinstance(items, list) else []
    names = tuple(text.strip() for text in texts if text and text.strip())
    if not names or None in texts:
        raise BadValue(f"{key} must be a list of names, such as {example}")
    return names


def _read_meters(value: object) -> tuple[str, ...]:
    names = sorted(set(_read_names("meters", value, '["busway-a"]'))) if value else []
    if len(names) > RACK_METERS_MAX or not all(
        name.isprintable() and len(name.encode()) <= METER_ID_CHARACTERS_MAX for name in names
    ):
        raise BadValue(
            f"meters lists up to {RACK_METERS_MAX} IDs of [[drivers]] tables, each of at most "
            f"{METER_ID_CHARACTERS_MAX} characters"
        )
    return tuple(names)


def _link(
    domains: Mapping[PowerDomainId, SiteDomain], contents: Mapping[PowerDomainId, Iterable[str]]
) -> Site:
    """Resolve each domain's parts and racks, and order the domains after their parts.

    `contents` has the names that each domain lists under `contains`.
    """
    errors: list[str] = []
    parts: dict[PowerDomainId, list[PowerDomainId]] = {domain_id: [] for domain_id in domains}
    for domain_id, names in contents.items():
        for name in names:
            try:
                part = _find_part(name, domains)
                if part in parts[domain_id]:
                    raise BadValue(f"contains {shortened(name)} twice; remove one")
                parts[domain_id].append(part)
            except BadValue as error:
                errors.append(domains[domain_id].problem(str(error)))
    raise_if_any(first_errors(errors), is_usage=True)
    try:
        order = list(TopologicalSorter(parts).static_order())
    except CycleError as error:
        _, cycle_ids = error.args
        cycle = [domains[domain_id] for domain_id in reversed(cycle_ids)]
        path = shortened(" contains ".join(domain.name for domain in cycle), 200)
        raise PowerCommandError(
            cycle[0].problem(f"is inside itself ({path}); remove one of these"), is_usage=True
        ) from None

    # The racks come first, and each domain follows its parts, whose racks are then known.
    site: dict[PowerDomainId, SiteDomain] = {}
    for domain_id in dict.fromkeys((*filter(is_rack_domain, domains), *order)):
        racks = {rack for part in parts[domain_id] for rack in site[part].racks}
        site[domain_id] = replace(
            domains[domain_id],
            parts=tuple(parts[domain_id]),
            racks=(domain_argument(domain_id),) if is_rack_domain(domain_id) else (*sorted(racks),),
        )
    return site


def _find_part(name: str, domains: Mapping[PowerDomainId, SiteDomain]) -> PowerDomainId:
    """Return the domain that a name under `contains` stands for."""
    folded = fold_name(name)
    candidates = {PowerDomainId(name), rack_domain_id(folded), domain_id_in_file(folded)}
    found = sorted(candidate for candidate in candidates if candidate in domains)
    if not found:
        raise BadValue(f"contains {shortened(name)}, which has no table; add one, or fix the name")
    if len(found) > 1:
        raise BadValue(
            f"contains {shortened(name)}, which is ambiguous; write {' or '.join(found)}"
        )
    if domains[found[0]].nodes and not is_rack_domain(found[0]):
        raise BadValue(f"contains {shortened(name)}, which lists nodes; list whole racks instead")
    return found[0]
