"""The part of a site plan that comes from the racks' breakers, phases and banks.

Each phase or bank (a *circuit*) is a power domain inside a rack. `plan_site_wiring` derives those
domains from each rack's table in the site file, and from the wiring that is signed already. It
returns them with the steps that create them or change their nodes.

Terms:

- A *slot* is a place in a budget, for one node or for a *static load* that is not capped, such as a
  switch.
- A *floor* is the power that a budget always reserves for a node: its lowest cap.
- A *parked* node is held at its lowest power limits, and starts no new work.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

from cluster.base.structs import replace
from cluster.rack.domain_ids import is_rack_domain
from cluster.rack.ledger.commands import ChangePrepared, Slot
from cluster.rack.ledger.layout import Layout
from cluster.rack.units import PowerDomainId
from esnode.inputs.errors import BadValue, first_errors
from esnode.power._wiring.model import Wiring
from esnode.power._wiring.record import wiring_of
from esnode.power._wiring.steps import (
    StepKind,
    WiringStep,
    check_fits,
    ordered_steps,
    plan_circuits,
    plan_warnings,
)
from esnode.power._wiring.table import check_wiring
from esnode.power.admin.errors import PowerCommandError, raise_if_any
from esnode.power.site.changes import Action, Budget, SiteChange, SiteState
from esnode.power.site.file import Site, SiteDomain
from esnode.sdk._breakers import planned_wiring_conditions
from esnode.sdk._circuits import (
    check_bounds,
    older_agent_warnings,
    plan_slot_change,
    planned_rack,
    possible_steps,
)
from esnode.sdk._context import PowerContext
from esnode.sdk._errors import EsnodeError, translated
from esnode.sdk._session import Session
from esnode.sdk._text import sentence_list


@dataclass(kw_only=True)
class SiteWiring:
    """What the wiring adds to a site plan."""

    existing: dict[PowerDomainId, SiteDomain] = field(default_factory=dict)
    """The circuits that keep their domain. Their budgets change like any other in the file."""
    created: dict[PowerDomainId, SiteDomain] = field(default_factory=dict)
    """The circuits that get a new domain."""
    changes: list[SiteChange] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def plan_site_wiring(
    session: Session,
    context: PowerContext,
    site: Site,
    state: SiteState,
    *,
    prune: bool,
    is_unattended: bool,
) -> SiteWiring:
    """Plan every rack's wiring. If `is_unattended`, a rack that fails does not block the others."""
    result = SiteWiring()
    errors = list[str]()
    for table in (domain for domain in site.values() if is_rack_domain(domain.domain_id)):
        try:
            with translated():
                _plan_rack(session, context, table, state, result, prune=prune)
        except (EsnodeError, BadValue) as error:
            errors.append(table.problem(str(error)))
    if is_unattended:
        result.warnings += errors
    else:
        raise_if_any(first_errors(errors))
    return result


def _plan_rack(
    session: Session,
    context: PowerContext,
    table: SiteDomain,
    state: SiteState,
    result: SiteWiring,
    *,
    prune: bool,
) -> None:
    """Plan the wiring of the rack in `table`, and add the changes and warnings to `result`.

    The file's keys override the signed wiring. A key that the file omits keeps its signed value,
    unless `prune` is set.
    """
    name = table.racks[0]
    signed = wiring_of(context.log.log, name)
    wiring, kept_keys = table.wiring.over(Wiring() if prune else signed)
    if wiring == signed == Wiring():
        return
    check_wiring(wiring)  # a kept key may contradict the file's
    layout = final_layout(table, state.rack_layouts[table.domain_id])
    rack = planned_rack(session, context, name, wiring, layout, is_strict=table.peak_watts is None)

    # Check each circuit, that is each phase or bank, and try the steps before anything is signed.
    plans = plan_circuits(rack)
    for plan in plans:
        wanted = Budget(*plan.budget)
        allowed = state.within_cut(plan.existing, wanted) if plan.existing else wanted
        check_fits(rack, plan, allowed.watts)
    steps, warnings = possible_steps(context, ordered_steps(rack, plans, signed))
    _try_steps(session, context, steps, undo_cuts=state.undo_cuts)

    if kept_keys:
        warnings.append(
            f"the file omits {sentence_list(kept_keys)}, so the signed wiring stays; --prune "
            "removes what the file omits"
        )
    warnings += plan_warnings(rack)
    budget = table.budget_watts, table.peak_watts
    conditions = planned_wiring_conditions(context, name, wiring, layout, budget)
    warnings += (condition.text for condition in conditions)
    if wiring.circuits:
        warnings += older_agent_warnings(context.machines, name)
    result.warnings += (f"{table.name}: {line}" for line in warnings)

    # If a circuit's new floors exceed its present budget, the steps must wait until the raises are
    # done.
    needs_raise = any(
        plan.existing is not None and plan.layout.lowest_budget_watts > plan.existing.budget_watts
        for plan in plans
    )
    result.changes += (_site_change(step, is_late=needs_raise) for step in steps)

    # Each circuit with nodes is a power domain of the site.
    for plan in plans:
        if plan.has_nodes:
            domains = result.existing if plan.existing else result.created
            budget_watts, peak_watts = plan.budget
            domains[plan.domain_id] = SiteDomain(
                name=plan.domain_id,
                domain_id=plan.domain_id,
                place=table.place,
                budget_watts=budget_watts,
                peak_watts=peak_watts,
                nodes=plan.circuit.loads,
            )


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
                raise PowerCommandError(
                    f"no node of {step.domain_id} is up to admit {step.slots[0].name}. Start one, "
                    "or power them off and run `esnode cluster recover NODE --powered-off`"
                )


def _site_change(step: WiringStep, *, is_late: bool) -> SiteChange:
    return SiteChange(
        action=Action.WIRING,
        domain_id=step.domain_id,
        after=None if step.budget is None else Budget(*step.budget),
        layout=step.layout,
        is_late=is_late and step.kind is not StepKind.CREATE,
        wiring_step=step,
    )
