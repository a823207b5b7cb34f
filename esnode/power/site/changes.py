"""Compares a site file with the operator log, and orders the changes so that every bound holds.

1. New budgets and cuts come first. They only add or tighten bounds.
2. A divided domain is declared once its parts fit, and before any of them is raised.
3. Raises come next, then the racks that a domain gains and may need them for, then removals.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import field
from enum import IntEnum
from typing import NamedTuple

from cluster.base.structs import dataclass, replace
from cluster.rack.declarations import PARTS_MAX, Declaration
from cluster.rack.domain_ids import is_rack_domain
from cluster.rack.ledger.commands import Slot, fits_genesis
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.ledger.layout import Layout
from cluster.rack.units import PowerDomainId
from esnode.inputs.errors import first_errors
from esnode.power.admin.errors import PowerCommandError, raise_if_any
from esnode.power.admin.layout_changes import slot_name
from esnode.power.admin.nested_domains import check_domain_name
from esnode.power.admin.quantities import watts_text
from esnode.power.site.divisions import division_excess
from esnode.power.site.file import Site, SiteDomain
from esnode.power.site.names import name_in_file


class Budget(NamedTuple):
    """A budget and its peak."""

    watts: int
    peak_watts: int | None

    @property
    def limit_watts(self) -> int:
        """What the caps may total."""
        return self.peak_watts or self.watts

    def at_most(self, other: "Budget") -> "Budget":
        """Return the highest budget that is within both."""
        watts, limit = min(self.watts, other.watts), min(self.limit_watts, other.limit_watts)
        return Budget(watts, limit if limit > watts else None)


def budget_of(one: SiteDomain | DomainConfig | Declaration) -> Budget:
    """Return a declared or signed budget."""
    return Budget(one.budget_watts, one.peak_watts)


class Action(IntEnum):
    """In the order in which they are applied."""

    CREATE_RACK = 1
    LOWER = 2
    STATIC_LOAD = 3
    CREATE_DOMAIN = 4
    DIVIDE = 5
    RAISE = 6
    CHANGE_RACKS = 7
    REMOVE = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteChange:
    """One step."""

    action: Action
    domain_id: PowerDomainId
    before: Budget | None = None
    after: Budget | None = None
    layout: Layout | None = field(default=None, repr=False)
    """The slots with their present nodes; None for a divided domain."""
    racks: tuple[str, ...] = ()
    parts: tuple[PowerDomainId, ...] = ()
    load: tuple[str, int] = ("", 0)
    """The name and watts of a static load."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteState:
    """What the cluster has now."""

    configs: Mapping[PowerDomainId, DomainConfig]
    """Including those whose budget was removed."""
    divided: Mapping[PowerDomainId, Declaration]
    racks: Mapping[PowerDomainId, tuple[str, ...]]
    """Of each domain with a ledger, sorted."""
    rack_layouts: Mapping[PowerDomainId, Layout]
    """Of each rack in the file, as it is or would be created."""
    within_cut: Callable[[DomainConfig, Budget], Budget]
    """Lowers a budget to a cut that is to be kept."""

    @property
    def budgeted(self) -> list[PowerDomainId]:
        """The domains that have a budget."""
        return [*(key for key, one in self.configs.items() if not one.is_removed), *self.divided]


def compare_site(
    site: Site, state: SiteState, *, prune: bool
) -> tuple[list[SiteChange], list[str]]:
    """Return the changes in order, and warnings. Raises `PowerCommandError` with all problems."""
    changes: list[SiteChange] = []
    warnings, errors = list[str](), list[str]()
    for domain in site.values():
        try:
            changes += _changes(domain, site, state, warnings)
        except PowerCommandError as error:
            errors += map(domain.problem, error.lines)
    raise_if_any(first_errors(errors))
    for domain_id in (one for one in state.budgeted if one not in site):
        present = state.divided.get(domain_id) or state.configs[domain_id]
        if prune and not is_rack_domain(domain_id):
            change = SiteChange(action=Action.REMOVE, domain_id=domain_id)
            changes.append(replace(change, before=budget_of(present)))
            continue
        advice = "" if is_rack_domain(domain_id) else "; --prune removes it"
        warnings.append(f"{name_in_file(domain_id)} is not in the file, and stays as it is{advice}")
    # A division is removed before its parts, which it would not let go.
    changes.sort(key=lambda one: (one.action, one.domain_id not in state.divided))
    return changes, warnings


def _changes(
    domain: SiteDomain, site: Site, state: SiteState, warnings: list[str]
) -> Iterator[SiteChange]:
    config, wanted = state.configs.get(domain.domain_id), budget_of(domain)
    change = SiteChange(action=Action.LOWER, domain_id=domain.domain_id, racks=domain.racks)
    layout = _layout(domain, site, state)
    is_active = config is not None and not config.is_removed
    is_large = not fits_genesis(domain.domain_id, [slot.name for slot in layout.slots])
    if not is_active and (domain.domain_id in state.divided or is_large):
        yield from _division(domain, site, state.divided.get(domain.domain_id))
        return
    if wanted.watts < layout.lowest_budget_watts:
        raise PowerCommandError(
            f"{watts_text(wanted.watts)} cannot hold its floors, static loads and margin; it needs "
            f"at least {watts_text(layout.lowest_budget_watts)}"
        )
    change = replace(change, layout=layout)
    for name, watts in domain.static_watts.items():
        slot = config and config.layout.slot(slot_name(config, name))
        if not slot or not slot.is_static or slot.floor_watts < watts:
            yield replace(change, action=Action.STATIC_LOAD, load=(name, watts))
        elif slot.floor_watts > watts:
            warnings.append(
                f"static load {name} of {domain.name} stays at {watts_text(slot.floor_watts)}; "
                "only `esnode power slot set` lowers it"
            )
    if config is None or config.is_removed:
        is_rack = is_rack_domain(domain.domain_id)
        if config is None and not is_rack:
            check_domain_name(domain.domain_id)
        action = Action.CREATE_RACK if is_rack else Action.CREATE_DOMAIN
        yield replace(change, action=action, after=wanted)
        return
    present, allowed = budget_of(config), state.within_cut(config, wanted)
    if allowed != wanted:
        warnings.append(
            f"{domain.name} was cut outside the file, and is not raised above "
            f"{watts_text(allowed.watts)}; --undo-cuts raises it"
        )
    lowered = present.at_most(allowed)
    if lowered != present:
        yield replace(change, before=present, after=lowered)
    if allowed != lowered:
        yield replace(change, action=Action.RAISE, before=lowered, after=allowed)
    if domain.racks and (racks := state.racks[domain.domain_id]) != domain.racks:
        if leaving := [rack for rack in racks if rack not in domain.racks]:
            raise PowerCommandError(
                f"{leaving[0]} cannot leave a domain; give the table a new name, and pass --prune"
            )
        yield replace(change, action=Action.CHANGE_RACKS, after=allowed)


def _layout(domain: SiteDomain, site: Site, state: SiteState) -> Layout:
    """Return the slots that a domain will have, without static loads of its own."""
    if is_rack_domain(domain.domain_id):
        layout = state.rack_layouts[domain.domain_id]
        present = {slot.name.casefold(): slot.floor_watts for slot in layout.slots}
        added = (
            Slot(name=f"+{name}", floor_watts=more, is_static=True)
            for name, watts in domain.static_watts.items()
            if (more := watts - present.get(name.casefold(), 0)) > 0
        )
        return replace(layout, slots=(*layout.slots, *added))
    config = state.configs.get(domain.domain_id)
    if config is not None and domain.racks in ((), state.racks[domain.domain_id]):
        return occupied_layout(config)
    if not domain.racks:
        raise PowerCommandError(
            "lists nodes, but does not exist; list its racks in contains, or create it with "
            "`esnode power create --file`"
        )
    racks = [
        site[one] for one in site if is_rack_domain(one) and site[one].racks[0] in domain.racks
    ]
    return _merged({rack.racks[0]: _layout(rack, site, state) for rack in racks})


def _merged(racks: Mapping[str, Layout]) -> Layout:
    slots = (
        replace(slot, name=f"{rack}/{slot.name}")
        for rack, layout in racks.items()
        for slot in layout.slots
    )
    return Layout(margin_ppm=max(one.margin_ppm for one in racks.values()), slots=tuple(slots))


def occupied_layout(config: DomainConfig, layout: Layout | None = None) -> Layout:
    """Put each slot's present node into it. A layout names only the nodes of the genesis."""
    layout, holders = layout or config.layout, set(config.holders)
    nodes = {slot.name: slot.node_id for slot in config.slots if slot.node_id in holders}
    slots = tuple(replace(slot, node_id=nodes.get(slot.name)) for slot in layout.slots)
    return replace(layout, slots=slots)


def _division(domain: SiteDomain, site: Site, present: Declaration | None) -> Iterator[SiteChange]:
    parts = [site[part] for part in domain.parts]
    why = "has too many slots for one ledger, so it is divided among its parts"
    if len(parts) > PARTS_MAX:
        raise PowerCommandError(f"{why}, which can be {PARTS_MAX}; group them into rows")
    if sum(len(part.racks) for part in parts) > len(domain.racks):
        raise PowerCommandError(f"{why}, which must not share racks; list only rows, or only feeds")
    if excess := division_excess(domain, parts):
        raise PowerCommandError(f"{why}, but {excess}; lower theirs")
    if present is None or (budget_of(present), {*present.parts}) != (
        budget_of(domain),
        {*domain.parts},
    ):
        yield SiteChange(
            action=Action.DIVIDE,
            domain_id=domain.domain_id,
            before=None if present is None else budget_of(present),
            after=budget_of(domain),
            racks=domain.racks,
            parts=domain.parts,
        )
