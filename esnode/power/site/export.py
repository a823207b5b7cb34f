"""Writes the cluster's budgets as a site file.

This is the inverse of `esnode.power.site.file`. A rack's *wiring* is its breaker, phases and PDU
banks.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence

from cluster.power.declarations import Declaration, leaves_of
from cluster.power.domain_ids import domain_argument, is_rack_domain
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.units import PowerDomainId
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.budgets.layout_changes import floor_for
from esnode.power.budgets.nested_domains import racks_under
from esnode.power.site.names import name_in_file
from esnode.power.site.nesting import infer_parts
from esnode.power.wiring.busway import busway_rating
from esnode.power.wiring.electrical import rack_rating
from esnode.power.wiring.export import wiring_keys
from esnode.power.wiring.ids import is_circuit_domain
from esnode.power.wiring.model import Wiring
from esnode.power.wiring.ratings import Rating
from esnode.power.wiring.second_feed import permitted_rating, rating_fallback


def site_text(
    configs: Mapping[PowerDomainId, DomainConfig],
    divided: dict[PowerDomainId, Declaration],
    machines: Sequence[InventoryNode],
    wirings: Mapping[str, Wiring] | None = None,
) -> str:
    """Return TOML that changes nothing when it is applied. Racks without a budget are comments."""
    racks = {
        domain_argument(domain_id): config
        for domain_id, config in configs.items()
        if is_rack_domain(domain_id)
    }
    above = {
        domain_id: config
        for domain_id, config in configs.items()
        if not (is_rack_domain(domain_id) or is_circuit_domain(domain_id))
    }

    # A domain with a rack that has no budget gets no racks here, and is written as a list of nodes.
    racks_of: dict[str, frozenset[str]] = {}
    for domain_id, config in above.items():
        inside = racks_under(config, machines)
        racks_of[domain_id] = inside if inside <= racks.keys() else frozenset()

    # A domain that has the same short name as a rack is written with its full ID.
    ambiguous = racks.keys() & map(name_in_file, (*above, *divided))

    def name(domain_id: str) -> str:
        short = name_in_file(domain_id)
        return domain_id if short in ambiguous else short

    def wiring_entries(budget: DomainConfig | Declaration) -> dict[str, str]:
        wiring = (wirings or {}).get(domain_argument(budget.domain_id), Wiring())
        return dict(_wiring_entries(budget, wiring))

    # The largest domains come first, and the racks last.
    tables = []
    for domain_id in sorted(divided, key=lambda whole: -len(leaves_of(whole, divided))):
        division = divided[domain_id]
        parts = _toml_list(map(name, division.parts))
        tables.append(
            _toml_table(
                "domains", name(domain_id), division, contains=parts, **wiring_entries(division)
            )
        )
    for domain_id in sorted(above, key=lambda domain: (-len(racks_of[domain]), domain)):
        config = above[domain_id]
        if racks_of[domain_id]:
            members = {"contains": _toml_list(map(name, infer_parts(domain_id, racks_of)))}
        else:
            names = {node.node_id: node.name for node in machines}
            holders = (names.get(node_id, node_id.hex()) for node_id in config.holders)
            members = {"nodes": _toml_list(holders)}
        if config.meters:
            members["meters"] = _toml_list(config.meters)
        tables.append(
            _toml_table("domains", name(domain_id), config, **members, **wiring_entries(config))
        )
    for rack, config in racks.items():
        keys = wiring_entries(config) | dict(_slot_keys(config, machines))
        tables.append(_toml_table("racks", rack, config, **keys))
    tables += [
        f'# [racks.{rack}]\n# budget = "? kW"  # this rack has no budget yet'
        for rack in sorted({node.rack for node in machines} - racks.keys())
    ]
    return "\n\n".join(tables) + "\n"


def _wiring_entries(
    budget: DomainConfig | Declaration, wiring: Wiring
) -> Iterator[tuple[str, str]]:
    """Yield the keys of a rack's or a busway's wiring.

    A breaker below the budget would make the file invalid, and so becomes a comment. Phases and
    banks never do, because `--prune` would then remove their protection.
    """
    rating = rack_rating(wiring) if is_rack_domain(budget.domain_id) else busway_rating(wiring)
    fallback = budget.fallback if isinstance(budget, DomainConfig) else None
    is_exceeded = rating is not None and not permitted_rating(rating, fallback).allows(
        budget.budget_watts, budget.peak_watts
    )
    if is_exceeded and not wiring.may_need_domains:
        yield from _fallback_entries(budget, None)
        for key, value in wiring_keys(wiring):
            yield f"# {key}", f"{value}  # the budget or peak is above the breaker's rating"
        return
    yield from _fallback_entries(budget, rating)
    if wiring.breaker is not None and budget.peak_watts is None:
        yield "peak", '"none"'
    yield from wiring_keys(wiring)


def _fallback_entries(
    budget: DomainConfig | Declaration, rating: Rating | None
) -> Iterator[tuple[str, str]]:
    """Yield `feeds`, with `fallback` unless that is just the breaker's rating."""
    if not isinstance(budget, DomainConfig) or (fallback := budget.fallback) is None:
        return
    if rating is not None and fallback == rating_fallback(rating, fallback.feeds):
        yield "feeds", _toml_list(fallback.feeds)
        return
    watts = fallback.watts if rating is None else fallback.caps_watts
    # A cut may have taken the budget below the fallback. Applying the file keeps that one too.
    if watts < budget.limit_watts:
        yield "fallback", _toml_watts(watts)
        yield "feeds", _toml_list(fallback.feeds)


def _slot_keys(
    config: DomainConfig, machines: Sequence[InventoryNode]
) -> Iterator[tuple[str, str]]:
    """Yield the keys that describe a rack's slots."""
    if count := sum(not slot.is_static for slot in config.slots):
        yield "nodes", str(count)
    floors = {slot.floor_watts for slot in config.slots if not slot.is_static}
    holders = set(config.holders)
    defaults = {
        floor_for(node, None) for node in machines if node.node_id in holders and node.lowest_watts
    }
    if len(floors) == 1 and floors != defaults:  # a default would only keep larger nodes out
        yield "floor", _toml_watts(*floors)
    static = (slot for slot in config.slots if slot.is_static)
    if loads := [f"{_toml_key(slot.name)} = {_toml_watts(slot.floor_watts)}" for slot in static]:
        yield "static", f"{{ {', '.join(loads)} }}"


def _toml_table(section: str, name: str, budget: DomainConfig | Declaration, **more: str) -> str:
    values = {"budget": _toml_watts(budget.budget_watts)}
    if budget.peak_watts is not None:
        values["peak"] = _toml_watts(budget.peak_watts)
    lines = (f"{key} = {value}" for key, value in (values | more).items())
    return "\n".join([f"[{section}.{_toml_key(name)}]", *lines])


def _toml_key(name: str) -> str:
    return name if re.fullmatch(r"[A-Za-z0-9_-]+", name) else json.dumps(name, ensure_ascii=False)


def _toml_list(names: Iterable[str]) -> str:
    return json.dumps(list(names), ensure_ascii=False)


def _toml_watts(watts: int) -> str:
    return f'"{watts // 1000} kW"' if watts and watts % 1000 == 0 else f'"{watts} W"'
