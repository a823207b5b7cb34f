"""Compares a site file with the operator log, and gives each change its stage in the order.

The *site file* declares the power budgets of racks and of the *domains* above them, such as rows.
The *operator log* holds the budgets that are signed now. These terms recur:

- A *cut* is a reduction of a budget. Only with `--undo-cuts` does a file undo a manual cut.
- A *fallback* is the lower budget that applies while a redundant feed is lost.
- A *floor* is the power that is always reserved for a node, and a *static load* is a fixed charge
  for equipment that cannot be capped.
- A *fixed* rack counts as a static load, because an earlier release stored it so. It becomes a
  member as soon as that is possible.
- A *divided* domain is too large for the agents to share, so its *parts* get budgets that add up to
  at most its own.

`esnode.power.budgets.order` explains the order.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import field
from enum import Enum, auto
from typing import NamedTuple

from cluster.base.members import MemberState
from cluster.base.structs import dataclass, replace
from cluster.power.declarations import PARTS_MAX, Declaration
from cluster.power.domain_ids import is_rack_domain, rack_domain_id
from cluster.power.ledger.commands import Slot, fits_genesis
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.nesting import fixed_racks, nested_slot_name
from cluster.power.units import WATTS_MAX, PowerDomainId
from esnode.base.inputs.errors import first_errors
from esnode.base.text import watts_text
from esnode.model.releases import is_unsupported
from esnode.power.budgets.errors import FloorsDoNotFit, PowerCommandError, raise_if_any
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.budgets.layout_changes import floor_for, slot_name
from esnode.power.budgets.nested_domains import check_any_member, check_domain_name, slots_by_rack
from esnode.power.budgets.order import Stage, fallback_stage
from esnode.power.site.divisions import division_excess
from esnode.power.site.file import Site, SiteDomain
from esnode.power.site.membership import Membership, plan_membership
from esnode.power.site.names import name_in_file
from esnode.power.wiring.ids import is_circuit_domain
from esnode.power.wiring.steps import WiringStep


class Budget(NamedTuple):
    """A budget and its peak."""

    watts: int
    peak_watts: int | None

    @property
    def limit_watts(self) -> int:
        """What the caps may total."""
        return self.peak_watts or self.watts

    def at_most(self, other: Budget) -> Budget:
        """Return the highest budget that is within both."""
        watts = min(self.watts, other.watts)
        limit = min(self.limit_watts, other.limit_watts)
        return Budget(watts, limit if limit > watts else None)


def budget_of(domain: SiteDomain | DomainConfig | Declaration) -> Budget:
    """Return a declared or signed budget."""
    return Budget(domain.budget_watts, domain.peak_watts)


class Action(Enum):
    """What a change does."""

    FALLBACK = auto()
    CREATE_RACK = auto()
    LOWER = auto()
    FLOOR = auto()
    STATIC_LOAD = auto()
    CREATE_DOMAIN = auto()
    METERS = auto()
    DIVIDE = auto()
    RAISE = auto()
    CHANGE_RACKS = auto()
    FIXED_RACK = auto()
    REMOVE_RACKS = auto()
    REMOVE = auto()
    END_CUT = auto()
    WIRING = auto()


_STAGES = {
    Action.CREATE_RACK: Stage.CREATE_RACK,
    Action.LOWER: Stage.LOWER,
    Action.FLOOR: Stage.SLOTS,
    Action.STATIC_LOAD: Stage.SLOTS,
    Action.CREATE_DOMAIN: Stage.CREATE_DOMAIN,
    Action.METERS: Stage.METERS,
    Action.DIVIDE: Stage.DIVIDE,
    Action.RAISE: Stage.RAISE,
    Action.CHANGE_RACKS: Stage.ADD_RACKS,
    Action.FIXED_RACK: Stage.FIXED_RACK,
    Action.REMOVE_RACKS: Stage.REMOVE_RACKS,
    Action.REMOVE: Stage.REMOVE,
    Action.END_CUT: Stage.END_CUT,
}
"""The usual stage of each action. That of a fallback or a wiring depends on the change."""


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
    fixed: tuple[str, ...] = ()
    """Those of `racks` that count as static loads."""
    meters: tuple[str, ...] | None = None
    is_late: bool = False
    fallback: Fallback | None = None
    ends_cut: bool = False
    wiring_step: WiringStep | None = None
    wiring_stage: Stage = field(default=Stage.CREATE_DOMAIN, repr=False)

    @property
    def stage(self) -> Stage:
        """The position in the order of changes."""
        if self.action is Action.FALLBACK:
            return fallback_stage(self.fallback)
        if self.action is Action.WIRING:
            return self.wiring_stage
        return Stage.LATE if self.is_late else _STAGES[self.action]


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteState:
    """What the cluster has now."""

    configs: Mapping[PowerDomainId, DomainConfig]
    """Including those whose budget was removed."""
    divided: Mapping[PowerDomainId, Declaration]
    racks: Mapping[PowerDomainId, tuple[str, ...]]
    """Of each domain with a ledger: the racks whose every node has joined."""
    machines: Sequence[InventoryNode]
    rack_layouts: Mapping[PowerDomainId, Layout]
    """Of each rack in the file, as it is or would be created."""
    within_cut: Callable[[DomainConfig, Budget], Budget]
    """Lowers a budget to a cut that must stay in force."""
    is_cut: Callable[[DomainConfig], bool] = lambda config: False
    fallback_ceiling: Callable[[DomainConfig], int] = lambda config: WATTS_MAX
    """The watts to which a fallback was lowered by hand."""
    undo_cuts: bool = False

    @property
    def budgeted(self) -> list[PowerDomainId]:
        """The domains that have a budget."""
        return [
            *(domain_id for domain_id, config in self.configs.items() if not config.is_removed),
            *self.divided,
        ]


def compare_site(
    site: Site, state: SiteState, *, prune: bool
) -> tuple[list[SiteChange], list[str]]:
    """Return the changes in order, and warnings. Raises `PowerCommandError` with all problems."""
    changes: list[SiteChange] = []
    warnings = list[str]()
    errors = list[str]()
    too_low: FloorsDoNotFit | None = None
    for domain in site.values():
        try:
            changes += _domain_changes(domain, site, state, warnings)
            changes += _fallback_change(domain, state, warnings, prune=prune)
        except PowerCommandError as error:
            errors += map(domain.problem, error.lines)
            if too_low is None and isinstance(error, FloorsDoNotFit):
                too_low = error
    errors += _late_cut_errors(changes, site, state)
    if too_low:
        raise FloorsDoNotFit(*first_errors(errors), node_ids=too_low.node_ids)
    raise_if_any(first_errors(errors))

    changes = _postpone_fixed_raises(changes, state)
    changes += _unlisted_changes(site, state, warnings, prune=prune)
    # A division is removed before its parts, which it would not let go.
    changes.sort(key=lambda change: (change.stage, change.domain_id not in state.divided))
    return changes, warnings


def _late_cut_errors(changes: Sequence[SiteChange], site: Site, state: SiteState) -> list[str]:
    """Refuse a late cut of a divided domain's part: the division needs that cut first."""
    parts = {part for change in changes for part in change.parts}
    parts.update(part for division in state.divided.values() for part in division.parts)
    return [
        site[change.domain_id].problem(_two_steps_message(change.before.watts))
        for change in changes
        if change.is_late and change.action is Action.LOWER
        if change.before and change.domain_id in parts
    ]


def _postpone_fixed_raises(changes: Sequence[SiteChange], state: SiteState) -> list[SiteChange]:
    """Make the raises of fixed racks late, so that their static loads change first."""
    fixed = set()
    for change in changes:
        if change.action is Action.FIXED_RACK:
            name, _ = change.load
            fixed.add(name)
    for config in state.configs.values():
        fixed.update(map(rack_domain_id, fixed_racks(config)))
    return [
        replace(change, is_late=True)
        if change.action is Action.RAISE and change.domain_id in fixed
        else change
        for change in changes
    ]


def _unlisted_changes(
    site: Site, state: SiteState, warnings: list[str], *, prune: bool
) -> Iterator[SiteChange]:
    """Remove the budgets that the file does not list, or warn of them. Racks always stay."""
    for domain_id in state.budgeted:
        if domain_id in site or is_circuit_domain(domain_id):  # a circuit follows its wiring
            continue
        present = state.divided.get(domain_id) or state.configs[domain_id]
        if prune and not is_rack_domain(domain_id):
            yield SiteChange(action=Action.REMOVE, domain_id=domain_id, before=budget_of(present))
            continue
        advice = "" if is_rack_domain(domain_id) else "; --prune removes it"
        warnings.append(f"{name_in_file(domain_id)} is not in the file, and stays as it is{advice}")


def new_floors(
    watts: int | None, layout: Layout, machines: Sequence[InventoryNode], budget_watts: int
) -> list[tuple[str, int]]:
    """Return the slots whose floor differs, reductions first, if all of them can change."""
    if watts is None:
        return []
    slots = [slot for slot in layout.slots if not slot.is_static and slot.floor_watts != watts]
    for machine in machines:
        if any(slot.node_id == machine.node_id for slot in slots):
            floor_for(machine, watts)  # raises if the node cannot be capped this low
    if sum(watts - slot.floor_watts for slot in slots) > max(0, layout.spare_watts(budget_watts)):
        raise PowerCommandError(
            f"floors of {watts_text(watts)} do not fit {watts_text(budget_watts)}; apply a higher "
            "budget first"
        )
    return [(slot.name, watts) for slot in sorted(slots, key=lambda slot: -slot.floor_watts)]


def _domain_changes(
    domain: SiteDomain, site: Site, state: SiteState, warnings: list[str]
) -> Iterator[SiteChange]:
    """Yield the changes of one domain, and append its warnings.

    `wanted` is the file's budget, and `allowed` that budget within any cut. `interim` is the budget
    that holds while the domain's racks change.
    """
    config = state.configs.get(domain.domain_id)
    wanted = budget_of(domain)
    # The template of every change below.
    change = SiteChange(action=Action.LOWER, domain_id=domain.domain_id, racks=domain.racks)
    is_active = config is not None and not config.is_removed
    allowed = state.within_cut(config, wanted) if config and is_active else wanted
    membership = None
    if domain.racks and not is_rack_domain(domain.domain_id):
        membership = _plan_racks(domain, site, state, allowed, warnings)

    layout = membership.final if membership else _planned_layout(domain, state)
    is_large = not fits_genesis(domain.domain_id, [slot.name for slot in layout.slots])

    # A new domain with too many slots for one ledger is divided among its parts instead.
    if not is_active and (domain.domain_id in state.divided or is_large):
        yield from _division_change(domain, site, state.divided.get(domain.domain_id))
        return
    if wanted.watts < layout.lowest_budget_watts:
        raise FloorsDoNotFit(
            f"{watts_text(wanted.watts)} cannot hold its floors, static loads and margin; it needs "
            f"at least {watts_text(layout.lowest_budget_watts)}",
            node_ids=(slot.node_id for slot in layout.slots if not slot.is_static),
        )
    change = replace(change, layout=layout, fixed=tuple(membership.fixed) if membership else ())
    if membership:
        check_any_member(domain.racks, membership.fixed)

    # New floors must fit both the present and the new budget.
    budget_watts = allowed.watts
    if config and is_active:
        budget_watts = min(budget_watts, config.budget_watts)
    for load in new_floors(domain.floor_watts, layout, state.machines, budget_watts):
        yield replace(change, action=Action.FLOOR, load=load)
    for load in _new_static_watts(domain, config, warnings):
        yield replace(change, action=Action.STATIC_LOAD, load=load)
    if domain.meters != (config.meters if config else ()):
        yield replace(change, action=Action.METERS, meters=domain.meters, layout=None)
    if allowed != wanted:
        warnings.append(
            f"{domain.name} was cut outside the file, and is not raised above "
            f"{watts_text(allowed.watts)}; --undo-cuts raises it"
        )

    # Create the domain at the interim budget, or move its budget there.
    interim = _interim_budget(config, membership, allowed)
    if config is None or config.is_removed:
        is_rack = is_rack_domain(domain.domain_id)
        if config is None and not is_rack:
            check_domain_name(domain.domain_id)
        action = Action.CREATE_RACK if is_rack else Action.CREATE_DOMAIN
        racks = () if config and not is_rack else domain.racks  # a restored domain has its own
        yield replace(change, action=action, after=interim, racks=racks)
    else:
        present = budget_of(config)
        # A change can lower one of budget and peak and raise the other. The cut comes first.
        lowered = present.at_most(interim)
        if lowered != present:
            yield replace(change, before=present, after=lowered)
        if interim != lowered:
            yield replace(change, action=Action.RAISE, before=lowered, after=interim)

    # Change the racks, and only then set the final budget.
    if membership:
        yield from _rack_changes(change, membership, interim, state)
    if interim != allowed:
        yield replace(change, before=interim, after=allowed, is_late=True)
    if config is not None and _ends_cut(config, allowed, state):
        yield SiteChange(
            action=Action.END_CUT, domain_id=domain.domain_id, after=allowed, ends_cut=True
        )


def _new_static_watts(
    domain: SiteDomain, config: DomainConfig | None, warnings: list[str]
) -> Iterator[tuple[str, int]]:
    """Yield the static loads that are new or higher. A file never lowers one."""
    for name, watts in domain.static_watts.items():
        slot = config and config.layout.slot(slot_name(config, name))
        if not slot or not slot.is_static or slot.floor_watts < watts:
            yield name, watts
        elif slot.floor_watts > watts:
            warnings.append(
                f"static load {name} of {domain.name} stays at {watts_text(slot.floor_watts)}; "
                "only `esnode power slot set` lowers it"
            )


def _ends_cut(config: DomainConfig, budget: Budget, state: SiteState) -> bool:
    """Whether the log must record that the file's budget is no cut."""
    if config.is_removed:  # the file may restore less than the domain once had
        return state.undo_cuts
    is_settled = config.version.is_unanimous or budget != budget_of(config)
    return state.undo_cuts and is_settled and state.is_cut(config)


def _fallback_change(
    domain: SiteDomain, state: SiteState, warnings: list[str], *, prune: bool
) -> Iterator[SiteChange]:
    """Yield the change of a domain's fallback, if any."""
    config = state.configs.get(domain.domain_id)
    wanted = domain.fallback

    # `ceiling` is the value to which the fallback was cut outside the file; `WATTS_MAX` if it was
    # not.
    ceiling = state.fallback_ceiling(config) if config and config.fallback else WATTS_MAX
    ends_cut = state.undo_cuts and ceiling < WATTS_MAX
    if wanted and wanted.caps_watts > ceiling and not ends_cut:
        wanted = wanted.at_most(ceiling)
        warnings.append(
            f"the fallback of {domain.name} was lowered outside the file, and is not raised above "
            f"{watts_text(ceiling)}; --undo-cuts raises it"
        )
    if wanted == (config.fallback if config else None) and not ends_cut:
        return
    # A circuit's fallback belongs to its raised budget, and so ends with that.
    if wanted or prune or (config and config.fallback and config.fallback.follows):
        yield SiteChange(
            action=Action.FALLBACK,
            domain_id=domain.domain_id,
            fallback=wanted,
            ends_cut=ends_cut,
        )
    else:
        warnings.append(
            f"the fallback of {domain.name} is not in the file, and stays; --prune removes it"
        )


def _interim_budget(
    config: DomainConfig | None, membership: Membership | None, allowed: Budget
) -> Budget:
    """Return the budget that holds until the domain's racks have changed."""
    if config is None or membership is None or membership.interim.slots == membership.final.slots:
        return allowed
    needed = membership.interim.lowest_budget_watts
    if needed <= allowed.watts:
        return allowed
    if config.budget_watts < needed <= config.layout.lowest_budget_watts:
        return budget_of(config)  # a fixed rack was raised outside the file
    if needed > config.budget_watts:
        raise PowerCommandError(_two_steps_message(needed))
    return Budget(needed, allowed.peak_watts if allowed.limit_watts > needed else None)


def _two_steps_message(needed_watts: int) -> str:
    return (
        f"needs {watts_text(needed_watts)} while its racks change, since racks are added before "
        "any leave. Apply the file with that budget, then lower it"
    )


def _rack_changes(
    change: SiteChange, membership: Membership, budget: Budget, state: SiteState
) -> Iterator[SiteChange]:
    """Yield the changes that add racks to a domain, resize its fixed racks, and remove racks."""
    config = state.configs.get(change.domain_id)
    fixed_watts = fixed_racks(config) if config else {}

    def is_in_place(rack: str) -> bool:
        """Whether the rack already is a static load, or a member, as it should be."""
        is_member = rack not in fixed_watts and rack in state.racks[change.domain_id]
        return is_member or rack in membership.fixed

    if config is not None and not all(map(is_in_place, change.racks)):
        yield replace(change, action=Action.CHANGE_RACKS, after=budget)
    for rack, watts in membership.fixed.items():
        if fixed_watts[rack] != watts:
            yield replace(change, action=Action.FIXED_RACK, load=(rack_domain_id(rack), watts))
    if membership.leaving:
        yield replace(change, action=Action.REMOVE_RACKS, racks=membership.leaving)


def _plan_racks(
    domain: SiteDomain, site: Site, state: SiteState, budget: Budget, warnings: list[str]
) -> Membership:
    """Plan which racks of a domain are members, and which are fixed.

    A fixed rack becomes a member if that is possible now.
    """
    config = state.configs.get(domain.domain_id)
    racks = {rack: site[rack_domain_id(rack)] for rack in domain.racks}
    layouts = {rack: _planned_layout(declared, state) for rack, declared in racks.items()}
    present = Layout(margin_ppm=max(layout.margin_ppm for layout in layouts.values()), slots=())
    slot_names = dict[str, list[str]]()
    fixed_watts = dict[str, int]()
    if config is not None:
        present = occupied_layout(config)
        slot_names = slots_by_rack(config, state.machines)
        fixed_watts = fixed_racks(config)
        for rack in sorted(slot_names):
            added = _new_static_loads(rack, site, present)
            present = replace(present, slots=(*present.slots, *added))
            slot_names[rack] = [*slot_names[rack], *(slot.name for slot in added)]

    def planned(fixed: set[str]) -> Membership:
        return plan_membership(
            present,
            slot_names,
            fixed_watts,
            members={rack: layout for rack, layout in layouts.items() if rack not in fixed},
            fixed={rack: racks[rack].limit_watts for rack in sorted(fixed)},
        )

    # Try to make the fixed racks members. If that is not possible now, they stay fixed.
    fixed = (racks.keys() - slot_names.keys()) & fixed_watts.keys()
    membership = planned(set())
    needed = membership.interim.lowest_budget_watts
    unready_racks = {
        node.rack
        for node in state.machines
        if node.state == MemberState.FAILED or (node.is_reporting and is_unsupported(node.version))
    }
    if fixed and (needed > budget.watts or fixed & unready_racks):
        warnings += (
            f"{rack} stays fixed: it shares the power of {domain.name} only once all its nodes "
            f"are up and upgraded, and that budget is at least {watts_text(needed)} for one apply"
            for rack in sorted(fixed)
        )
        return planned(fixed)
    return membership


def _new_static_loads(rack: str, site: Site, parent: Layout) -> list[Slot]:
    """Return the loads that a rack adds to its present domain, before any rack leaves."""
    declared = site.get(rack_domain_id(rack))
    counted = {slot.name.casefold(): slot.floor_watts for slot in parent.slots}
    return [
        Slot(name=nested_slot_name(rack, f"+{name}"), floor_watts=extra_watts, is_static=True)
        for name, watts in (declared.static_watts.items() if declared else ())
        if (extra_watts := watts - counted.get(nested_slot_name(rack, name).casefold(), 0)) > 0
    ]


def _planned_layout(domain: SiteDomain, state: SiteState) -> Layout:
    """Return the slots that a rack, or a domain from a list of nodes, will have."""
    if is_rack_domain(domain.domain_id):
        layout = state.rack_layouts[domain.domain_id]
        present = {slot.name.casefold(): slot.floor_watts for slot in layout.slots}
        added = (
            Slot(name=f"+{name}", floor_watts=extra_watts, is_static=True)
            for name, watts in domain.static_watts.items()
            if (extra_watts := watts - present.get(name.casefold(), 0)) > 0
        )
        return replace(layout, slots=(*layout.slots, *added))
    if (config := state.configs.get(domain.domain_id)) is None:
        raise PowerCommandError(
            "lists nodes, but does not exist; list its racks in contains, or create it with "
            "`esnode power create --file`"
        )
    return occupied_layout(config)


def occupied_layout(config: DomainConfig, layout: Layout | None = None) -> Layout:
    """Put each slot's present node into it. A layout names only the nodes of the genesis."""
    layout = layout or config.layout
    holders = set(config.holders)
    nodes = {
        slot.name: slot.node_id
        for slot in config.slots
        if slot.is_static or slot.node_id in holders
    }
    slots = tuple(replace(slot, node_id=nodes.get(slot.name)) for slot in layout.slots)
    return replace(layout, slots=slots)


def _division_change(
    domain: SiteDomain, site: Site, present: Declaration | None
) -> Iterator[SiteChange]:
    """Check that a domain can be divided among its parts, and yield the change if there is one."""
    parts = [site[part] for part in domain.parts]
    subject = "has too many slots for one ledger, so it is divided among its parts"
    if domain.meters or domain.fallback:
        key = "meters" if domain.meters else "fallback"
        raise PowerCommandError(f"{subject}, and no agent enforces it; give its {key} to the parts")
    if len(parts) > PARTS_MAX:
        raise PowerCommandError(f"{subject}, which can be {PARTS_MAX}; group them into rows")

    # The parts' rack counts exceed the domain's only if some rack is in two parts.
    if sum(len(part.racks) for part in parts) > len(domain.racks):
        raise PowerCommandError(
            f"{subject}, which must not share racks; list only rows, or only feeds"
        )
    if excess := division_excess(domain, parts):
        raise PowerCommandError(f"{subject}, but {excess}; lower theirs")
    if (
        present is None
        or budget_of(present) != budget_of(domain)
        or set(present.parts) != set(domain.parts)
    ):
        yield SiteChange(
            action=Action.DIVIDE,
            domain_id=domain.domain_id,
            before=None if present is None else budget_of(present),
            after=budget_of(domain),
            racks=domain.racks,
            parts=domain.parts,
        )
