"""The part of a site plan that comes from the wiring of racks and busways.

`plan_site_wiring` derives the domains of circuits from each table in the site file, and from the
wiring that is signed already. It returns them with the steps that create them or change their
nodes. `esnode.power.wiring` defines the terms.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from cluster.base.structs import replace
from cluster.power.domain_ids import domain_argument, is_rack_domain
from cluster.power.ledger.commands import ChangePrepared, Slot
from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.layout import Layout
from cluster.power.units import PowerDomainId
from esnode.base.inputs.errors import BadValue, first_errors
from esnode.base.inputs.placeholders import only_name
from esnode.base.text import sentence_list, watts_text
from esnode.power.budgets.errors import PowerCommandError, raise_if_any
from esnode.power.budgets.order import Stage
from esnode.power.site.changes import (
    Action,
    Budget,
    SiteChange,
    SiteState,
    budget_of,
    occupied_layout,
)
from esnode.power.site.file import Site, SiteDomain
from esnode.power.site.names import name_in_file
from esnode.power.wiring.advice import (
    absent_agent_warnings,
    busway_warnings,
    check_fits,
    rack_warnings,
)
from esnode.power.wiring.electrical import rack_rating
from esnode.power.wiring.model import NODE_DOMAINS_MAX, Wiring
from esnode.power.wiring.record import wiring_of, wirings_of
from esnode.power.wiring.second_feed import (
    check_redundancy,
    cords_problem,
    fallback_within,
    permitted_rating,
)
from esnode.power.wiring.steps import CircuitPlan, StepKind, WiringStep
from esnode.power.wiring.table import check_wiring
from esnode.power.wiring.wanted import Planned, PlannedSite
from esnode.sdk.base.context import PowerContext
from esnode.sdk.base.errors import EsnodeError, translated
from esnode.sdk.base.session import Session
from esnode.sdk.power.breakers import planned_wiring_conditions
from esnode.sdk.power.circuits import (
    OwnerPlan,
    check_bounds,
    plan_owner,
    plan_slot_change,
    planned_site,
)

_NO_SLOTS = Layout(margin_ppm=0, slots=())


@dataclass(kw_only=True)
class SiteWiring:
    """What the wiring adds to a site plan."""

    existing: dict[PowerDomainId, SiteDomain] = field(default_factory=dict)
    """The circuits that keep their domain. Their budgets change like any other in the file."""
    created: dict[PowerDomainId, SiteDomain] = field(default_factory=dict)
    """The circuits that get a new domain."""
    changes: list[SiteChange] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    failed_racks: set[str] = field(default_factory=set)
    """The racks for which an unattended plan leaves the wiring out."""


def _merged_wiring(
    context: PowerContext, table: SiteDomain, *, prune: bool
) -> tuple[Wiring, list[str]]:
    """Return a table's wiring, and the keys that keep their signed values unless `prune` is set."""
    signed = wiring_of(context.log.log, domain_argument(table.domain_id))
    return table.wiring.over(Wiring() if prune else signed)


def within_signed_ratings(
    context: PowerContext, site: Site, *, prune: bool
) -> tuple[Site, list[str]]:
    """Lower each rack whose table states a breaker, but omits signed banks or cords that bind."""
    lowered = dict(site)
    warnings = []
    for domain_id, table in site.items():
        if not is_rack_domain(domain_id) or table.wiring.breaker is None:
            continue
        wiring, _ = _merged_wiring(context, table, prune=prune)
        try:
            check_wiring(wiring)
        except BadValue:
            continue  # `plan_site_wiring` reports it
        rating = rack_rating(wiring)
        assert rating is not None
        if table.fallback is not None and table.fallback.restores_rating:
            table = replace(table, fallback=fallback_within(table.fallback, rating))
            lowered[domain_id] = table
            rating = permitted_rating(rating, table.fallback)
        if (budget := budget_of(table).at_most(Budget(*rating))) != budget_of(table):
            lowered[domain_id] = replace(
                table, budget_watts=budget.watts, peak_watts=budget.peak_watts
            )
            warnings.append(
                f"{table.name}: its signed wiring carries only {watts_text(budget.watts)}"
            )
    return lowered, warnings


def plan_site_wiring(
    session: Session,
    context: PowerContext,
    site: Site,
    state: SiteState,
    *,
    prune: bool,
    is_unattended: bool,
) -> SiteWiring:
    """Plan all wiring. If `is_unattended`, a table that fails does not block the others."""
    result = SiteWiring()
    errors = list[str]()
    changes: dict[PowerDomainId, Planned] = {}
    kept_keys: dict[PowerDomainId, list[str]] = {}
    for domain_id, table in site.items():
        wiring, kept_keys[domain_id] = _merged_wiring(context, table, prune=prune)
        config = state.configs.get(domain_id)
        layout = occupied_layout(config) if config else _NO_SLOTS
        if is_rack_domain(domain_id):
            layout = final_layout(table, state.rack_layouts[domain_id])
            try:
                check_wiring(wiring)  # a kept key may contradict the file's
                check_redundancy(wiring, table.fallback, _static_names(layout))
            except BadValue as error:
                kept = sentence_list(kept_keys[domain_id])
                errors.append(table.problem(f"{error} (the signed wiring adds {kept})"))
                result.failed_racks.update(table.racks)
                continue
        is_strict = table.peak_watts is None
        changes[domain_id] = Planned(
            wiring=wiring,
            layout=layout,
            is_strict=is_strict,
            racks=table.racks,
            second_feed=table.second_feed,
        )
    # A busway that the file omits still counts the file's racks, unless it is pruned.
    signed = wirings_of(context.log.log)
    omitted = [PowerDomainId(owner) for owner in signed if ":" in owner and owner not in site]
    if prune:
        changes |= dict.fromkeys(
            omitted, Planned(wiring=Wiring(), layout=_NO_SLOTS, is_strict=True)
        )

    planned = planned_site(context, changes)
    for domain_id in dict.fromkeys((*changes, *(key for key in omitted if key in planned.domains))):
        name = name_in_file(domain_id)
        try:
            with translated():
                warnings = _plan_table(
                    session, context, planned, domain_id, site.get(domain_id), state, result
                )
        except (EsnodeError, BadValue) as error:
            errors.append(
                site[domain_id].problem(str(error)) if domain_id in site else f"{name}: {error}"
            )
            result.failed_racks.update(site[domain_id].racks if domain_id in site else ())
            continue
        if prune:
            warnings += _second_apply_warnings(planned, site, domain_id)
        if keys := kept_keys.get(domain_id):
            warnings.insert(
                0,
                f"the file omits {sentence_list(keys)}, so the signed wiring stays; --prune "
                "removes what the file omits",
            )
        result.warnings += (
            f"{site[domain_id].name if domain_id in site else name}: {line}" for line in warnings
        )
    if is_unattended:
        result.warnings += errors
    else:
        raise_if_any(first_errors(errors))
    result.changes = _with_late_discards(context, result.changes)
    return result


def _static_names(layout: Layout) -> list[str]:
    return [slot.name for slot in layout.slots if slot.is_static]


def _second_apply_warnings(planned: PlannedSite, site: Site, domain_id: PowerDomainId) -> list[str]:
    """A pruned domain is removed last, so its nodes have no room for another line until then."""
    if is_rack_domain(domain_id):
        return []
    racks = set(planned.domains[domain_id].racks)
    pruned = [
        name_in_file(key)
        for key, above in planned.domains.items()
        if key not in site and racks.intersection(above.racks)
    ]
    if not pruned or not any(wanted.is_merged for wanted in planned.line_domains(domain_id)):
        return []
    return [f"once {sentence_list(pruned)} is removed, apply the file again for more power"]


def _plan_table(
    session: Session,
    context: PowerContext,
    site: PlannedSite,
    domain_id: PowerDomainId,
    table: SiteDomain | None,
    state: SiteState,
    result: SiteWiring,
) -> list[str]:
    """Plan the wiring of one rack or busway, add its changes to `result`, and return warnings."""
    owner = domain_argument(domain_id)
    is_rack = is_rack_domain(domain_id)
    planned = site.rack_of(owner) if is_rack else site.domains[domain_id]
    racks = (owner,) if is_rack else planned.racks
    if planned.second_feed is not None and not is_rack:
        for rack in racks:
            below = site.rack_of(rack)
            if problem := cords_problem(below.wiring, _static_names(below.layout)):
                raise PowerCommandError(f"in {rack}, {problem}")
    owner_plan = OwnerPlan([], [], [])
    # A wiring that was removed can have left circuits, if its command was interrupted.
    if Wiring() != planned.wiring or owner in wirings_of(context.log.log):
        owner_plan = plan_owner(session, context, site, owner)
    plans, steps, warnings = owner_plan

    # Check each circuit, and try the steps before anything is signed.
    for plan in plans:
        wanted = Budget(*plan.wanted.budget)
        allowed = state.within_cut(plan.existing, wanted) if plan.existing else wanted
        check_fits(site, owner, plan, allowed.watts)
    _try_steps(session, context, steps, undo_cuts=state.undo_cuts)

    warnings += absent_agent_warnings(site, plans)
    if is_rack and table is not None:
        warnings += rack_warnings(site, owner)
        busways = [
            busway
            for key, above in site.domains.items()
            if owner in above.racks and (busway := site.busway(key))
        ]
        conditions = planned_wiring_conditions(
            context,
            owner,
            planned.wiring,
            planned.layout,
            budget_of(table),
            busways,
            table.fallback,
        )
        warnings += (condition.text for condition in conditions)
    elif not is_rack:
        warnings += busway_warnings(site, domain_id, plans)

    stage = Stage.CREATE_DOMAIN
    if not is_rack and not set(state.racks.get(domain_id, ())) <= set(racks):
        stage = Stage.REMOVE_RACKS  # a rack leaves a busway's lines when it leaves the busway
    elif any(
        plan.existing is not None and plan.layout.lowest_budget_watts > plan.existing.budget_watts
        for plan in plans
    ):
        stage = Stage.ADD_RACKS  # the new floors need a raise first
    result.changes += (_site_change(step, racks, stage) for step in steps)

    # Each circuit with nodes is a power domain of the site.
    for plan in plans:
        if plan.has_nodes:
            domains = result.existing if plan.existing else result.created
            budget_watts, peak_watts = plan.wanted.budget
            domains[plan.domain_id] = SiteDomain(
                name=plan.domain_id,
                domain_id=plan.domain_id,
                place=table.place if table else "the signed wiring",
                budget_watts=budget_watts,
                peak_watts=peak_watts,
                fallback=_circuit_fallback(plan),
                nodes=tuple(load.name for load in plan.wanted.portions),
            )
    return warnings


def _circuit_fallback(plan: CircuitPlan) -> Fallback | None:
    """Return a circuit's fallback. One that an operator has set by hand stays, if it is lower."""
    present = plan.existing.fallback if plan.existing else None
    wanted = plan.wanted.fallback
    if wanted is None or present is None or present.follows:
        return wanted
    return wanted.at_most(present.caps_watts)


def _with_late_discards(context: PowerContext, changes: Iterable[SiteChange]) -> list[SiteChange]:
    """Keep each obsolete budget until the others hold, unless a node has no room for both."""
    changes = list(changes)
    counts = Counter(node for config in context.domain_configs.values() for node in config.holders)
    for step in filter(None, (change.wiring_step for change in changes)):
        if step.kind in (StepKind.CREATE, StepKind.JOIN):
            counts.update(slot.node_id for slot in step.slots if slot.node_id)
    if max(counts.values(), default=0) > NODE_DOMAINS_MAX:
        return changes
    return [
        replace(change, wiring_stage=Stage.REMOVE)
        if change.wiring_step and change.wiring_step.kind is StepKind.DISCARD
        else change
        for change in changes
    ]


def final_layout(table: SiteDomain, present: Layout) -> Layout:
    """Return a rack's slots once the file's floor and static loads are applied."""
    change = ChangePrepared(domain_id=table.domain_id, slots=tuple(_changed_slots(table, present)))
    return present.applying(change)


def _changed_slots(table: SiteDomain, present: Layout) -> Iterator[Slot]:
    by_name = {slot.name.casefold(): slot for slot in present.slots}
    for name, watts in table.static_watts.items():
        slot = by_name.get(name.casefold(), Slot(name=name, floor_watts=0, is_static=True))
        yield replace(slot, floor_watts=max(watts, slot.floor_watts))
    if table.floor_watts is not None:
        node_slots = (slot for slot in present.slots if not slot.is_static)
        yield from (replace(slot, floor_watts=table.floor_watts) for slot in node_slots)


def _try_steps(
    session: Session, context: PowerContext, steps: list[WiringStep], *, undo_cuts: bool
) -> None:
    """Refuse now what would fail after the wiring is signed, and so leave a moved node parked."""
    for step in steps:
        check_bounds(session, context, step, undo_cuts=undo_cuts)
        if step.kind is StepKind.RELEASE:
            plan_slot_change(session, context, context.domain_configs[step.domain_id], step)
        elif step.kind is StepKind.JOIN:
            holders = context.domain_configs[step.domain_id].holders
            if not any(node.is_reporting for node in context.machines if node.node_id in holders):
                down = [context.names.get(node_id, node_id.short) for node_id in holders]
                raise PowerCommandError(
                    f"no node of {step.domain_id} is up to admit {step.slots[0].name}. Start one, "
                    "or power them off and run "
                    f"`esnode cluster recover {only_name(down, 'NODE')} --powered-off`"
                )


def _site_change(step: WiringStep, racks: tuple[str, ...], stage: Stage) -> SiteChange:
    return SiteChange(
        action=Action.WIRING,
        domain_id=step.domain_id,
        after=None if step.budget is None else Budget(*step.budget),
        layout=step.layout,
        racks=racks,
        wiring_step=step,
        wiring_stage=Stage.CREATE_DOMAIN if step.kind is StepKind.CREATE else stage,
    )
