"""Keeps the power domains of circuits in line with the wiring and with the racks' slots.

When the wiring or a rack's slots change, each circuit needs steps (`WiringStep`) that create its
domain, change its slots, admit or release nodes, or remove it. This module checks those steps and
signs them, as part of a site plan, a budget, a slot change, a join or a recovery.
`esnode.power.wiring` defines the terms.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.identity.log_history import subject_of
from cluster.identity.operator_records import OpaqueCommand
from cluster.power.domain_ids import domain_argument, domain_id_of, is_rack_domain, rack_domain_id
from cluster.power.ledger.commands import BudgetSet, ChangePrepared, JoinCommand, Slot, fits_genesis
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.fallback import Origin, encode_fallback
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.portions import NO_PORTIONS, PORTIONS_KIND, encode_portions
from cluster.power.units import WATTS_MAX, PowerDomainId
from esnode.power.budgets import memberships
from esnode.power.budgets.cuts import budgets_before_cuts
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.genesis_file import RackSpec, SlotSpec
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.budgets.nested_domains import racks_under
from esnode.power.site.changes import occupied_layout
from esnode.power.wiring.advice import check_fits
from esnode.power.wiring.ids import busway_tag_in, is_circuit_domain, rack_tag, rack_tag_in
from esnode.power.wiring.intent import changing_racks
from esnode.power.wiring.record import wiring_of, wirings_of
from esnode.power.wiring.signed import signed_second_feed, signed_site, signed_wiring
from esnode.power.wiring.steps import (
    CircuitPlan,
    Present,
    StepKind,
    WiringStep,
    ordered_steps,
    plan_circuit,
    record_step,
)
from esnode.power.wiring.wanted import Planned, PlannedSite
from esnode.sdk.base.context import (
    PowerContext,
    fetch_context,
    member_state,
    read_domain_power,
)
from esnode.sdk.base.errors import LogChanged, Rejected, TimedOut
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.rollout import MemberGoal
from esnode.sdk.base.session import Session
from esnode.sdk.power import bounds
from esnode.sdk.power.bounds import Kind, compare_bounds
from esnode.sdk.power.budgets import plan_custom_budget
from esnode.sdk.power.domain_departure import plan_slot_release
from esnode.sdk.power.slots import plan_layout

_RUN_AGAIN = "another command has changed {}; run this again"


def refuse_circuit(context: PowerContext, domain_id: PowerDomainId, advice: str) -> None:
    """Refuse a change by hand to a circuit of a signed wiring, which the next apply would undo."""
    if (owner := circuit_owner(context, domain_id)) is not None:
        noun = "" if ":" in owner else "rack "
        raise Rejected(f"{domain_id} follows the wiring of {noun}{owner}. {advice}")


def circuit_owner(context: PowerContext, domain_id: str) -> str | None:
    """Return the rack or busway whose signed wiring has this circuit; None for any other domain."""
    site = signed_site(context.log.log)
    owners: Iterable[tuple[str, Iterable[DomainConfig]]] = ()
    if tag := rack_tag_in(domain_id):
        racks = (rack for rack in context.rack_domains if rack_tag(rack) == tag)
        owners = ((rack, site.rack(rack).configs.values()) for rack in racks)
    elif busway_tag_in(domain_id):
        owners = ((owner, signed.configs.values()) for owner, signed in site.busways.items())
    for owner, configs in owners:
        if any(config.domain_id == domain_id for config in configs):
            return owner
    return None


def planned_site(context: PowerContext, changes: Mapping[PowerDomainId, Planned]) -> PlannedSite:
    """Combine the state of the cluster with what a command will make of some racks and domains."""
    log = context.log.log
    configs = context.all_domain_configs

    def present(domain_id: PowerDomainId, racks: Iterable[str] = ()) -> Planned:
        config = configs.get(domain_id)
        budget = divided.get(domain_id) or config
        return Planned(
            wiring=wiring_of(log, domain_argument(domain_id)),
            layout=occupied_layout(config) if config else Layout(margin_ppm=0, slots=()),
            is_strict=budget is None or budget.peak_watts is None,
            racks=tuple(sorted(racks)),
            second_feed=signed_second_feed(config),
        )

    def racks_of(domain_id: PowerDomainId) -> frozenset[str]:
        if is_rack_domain(domain_id):
            return frozenset([domain_argument(domain_id)])
        if domain_id in divided:
            return frozenset[str]().union(*map(racks_of, divided[domain_id].parts))
        config = configs.get(domain_id)
        return racks_under(config, context.machines) if config else frozenset()

    divided = context.divided_domains
    domains = {
        domain_id: present(domain_id, racks_of(domain_id))
        for domain_id in (*context.domain_configs, *divided)
        if not (is_rack_domain(domain_id) or is_circuit_domain(domain_id) or domain_id in changes)
    }
    domains |= {key: planned for key, planned in changes.items() if not is_rack_domain(key)}
    forgotten = {node_id: name for name, node_id in log.forgotten}
    return PlannedSite(
        lambda rack: changes.get(rack_domain_id(rack)) or present(rack_domain_id(rack)),
        domains,
        context.machines,
        forgotten | context.names,
    )


class OwnerPlan(NamedTuple):
    """The plans for the circuits of one rack or busway."""

    plans: list[CircuitPlan]
    steps: list[WiringStep]
    """In order, without those that are not possible now."""
    warnings: list[str]


def plan_owner(session: Session, context: PowerContext, site: PlannedSite, owner: str) -> OwnerPlan:
    """Plan the circuits of a rack, or of a busway's domain. Raises `PowerCommandError`."""
    configs = context.all_domain_configs
    present = Present(
        configs=configs, is_in_shadow_mode=partial(_is_in_shadow_mode, session, context)
    )
    signed = wiring_of(context.log.log, owner)
    if is_rack_domain(domain_id := domain_id_of(owner)):
        wiring = site.rack_of(owner).wiring
        plans = [plan_circuit(owner, wanted, present) for wanted in site.rack_domains(owner)]
    else:
        wiring = site.domains[domain_id].wiring
        plans = [plan_circuit(owner, wanted, present) for wanted in site.line_domains(domain_id)]
        # A released file that names a busway's breaker must still apply.
        if problem := _why_lines_are_unbounded(plans):
            record = [] if wiring == signed else [record_step(owner, wiring)]
            return OwnerPlan([], record, [f"its lines are not protected: {problem}"])
    log = context.log.log
    is_resumed = owner in wirings_of(log) and owner in changing_racks(log)
    steps = ordered_steps(owner, plans, configs, wiring, signed, is_resumed=is_resumed)
    steps, warnings = possible_steps(context, steps)
    return OwnerPlan(plans, steps, warnings)


def _why_lines_are_unbounded(plans: Sequence[CircuitPlan]) -> str | None:
    for plan in plans:
        if not fits_genesis(plan.domain_id, [slot.name for slot in plan.layout.slots]):
            return (
                f"{plan.wanted.circuit.label} has {len(plan.layout.slots)} loads, too many for one "
                "budget. State the breakers of smaller busways instead"
            )
    return None


def _is_in_shadow_mode(session: Session, context: PowerContext, config: DomainConfig) -> bool:
    """Whether a member only observes, and so has no ledger that could admit or release a node."""
    domains = read_domain_power(session, context, config.domain_id)["currencies"]
    return any(
        slot.get("is_observing")
        for domain in domains
        if domain["currency"] == config.domain_id
        for slot in domain["slots"]
    )


def steps_for_layout(
    session: Session, context: PowerContext, config: DomainConfig, layout: Layout
) -> list[WiringStep]:
    """Return what the circuits need before a rack or a busway can have these slots and nodes.

    Raises:
        PowerCommandError: a circuit has no room, or a site file is only half applied.
    """
    planned = Planned(
        wiring=wiring_of(context.log.log, domain_argument(config.domain_id)),
        layout=layout,
        is_strict=not config.peak_watts,
        racks=tuple(sorted(racks_under(config, context.machines))),
        second_feed=signed_second_feed(config),
    )
    return steps_for(session, context, config.domain_id, planned)


def steps_for(
    session: Session, context: PowerContext, domain_id: PowerDomainId, planned: Planned
) -> list[WiringStep]:
    """Return the steps of the circuits that count a domain's loads. Raises `PowerCommandError`."""
    name = domain_argument(domain_id)
    owners = [signed.busway.domain_id for signed in signed_wiring(context.log.log, name).busways]
    has_circuits = planned.wiring.may_need_domains or (planned.racks and planned.wiring.breaker)
    if has_circuits or planned.wiring != wiring_of(context.log.log, name):
        owners.insert(0, PowerDomainId(name))
    if not owners:
        return []
    site = planned_site(context, {domain_id: planned})
    all_steps = []
    for owner in owners:
        plans, steps, _ = plan_owner(session, context, site, owner)
        for plan in plans:
            if plan.steps or not plan.has_nodes:
                budget_watts, _ = plan.wanted.budget
                check_fits(
                    site, owner, plan, plan.existing.budget_watts if plan.existing else budget_watts
                )
        all_steps += steps
    for step in all_steps:
        check_bounds(session, context, step)
    return all_steps


def possible_steps(
    context: PowerContext, steps: Iterable[WiringStep]
) -> tuple[list[WiringStep], list[str]]:
    """Leave out the joins of nodes that are down, with a warning for each."""
    reporting = {node.node_id for node in context.machines if node.is_reporting}
    possible = list[WiringStep]()
    warnings = list[str]()
    for step in steps:
        if step.kind is StepKind.JOIN and step.slots[0].node_id not in reporting:
            warnings.append(
                f"{step.slots[0].name} is down, so only its floor is reserved on {step.domain_id}. "
                "It stays parked after it returns, until you apply the file again"
            )
        else:
            possible.append(step)
    return possible, warnings


def check_bounds(
    session: Session,
    context: PowerContext,
    step: WiringStep,
    *,
    undo_cuts: bool = False,
    lifts: Collection[Kind] = tuple(Kind),
) -> None:
    """Refuse a step that would free a node from a cut, a temporary limit or a freeze."""
    config = context.domain_configs.get(step.domain_id)
    if config is not None and _frees_nodes(step, config):
        is_cut = not undo_cuts and step.domain_id in budgets_before_cuts(context.log.log)
        planned = bounds.Planned(
            domain_id=step.domain_id,
            action=f"taking a node off {step.domain_id}",
            lifts=lifts,
            cuts=[Kind.CUT] if is_cut else [],
        )
        compare_bounds(session, context, planned)


def _frees_nodes(step: WiringStep, config: DomainConfig) -> bool:
    if step.kind is StepKind.RELEASE:
        return bool(_members_in(config, step.slots))
    return step.is_removal


def _members_in(config: DomainConfig, slots: Iterable[Slot]) -> list[NodeId]:
    names = {slot.name for slot in slots}
    occupants = {slot.node_id for slot in config.slots if slot.name in names}
    return [node_id for node_id in config.holders if node_id in occupants]


def apply_steps(run: Run, steps: Sequence[WiringStep]) -> None:
    """Apply steps as part of another plan. A repeated run skips those that are done."""
    for step in steps:
        run.once(f"wiring: {step.line}", partial(apply_step, run, step))


def apply_step(run: Run, step: WiringStep) -> None:
    """Check one step against the present state, and sign it."""
    session = run.session
    if step.statement is not None:
        run.append(step.line, step.statement, is_last=False)
        return
    if step.kind in (StepKind.CREATE, StepKind.RECREATE):
        _create(run, step)
        return
    context = fetch_context(session)
    config = context.domain_configs.get(step.domain_id)
    if config is None:
        raise LogChanged(_RUN_AGAIN.format(step.domain_id))
    if step.is_removal:
        removal = removal_command(context, config)
        run.append_power(f"remove {step.domain_id}", removal, context, is_last=False)
    elif step.kind is StepKind.JOIN:
        _join(run, step.domain_id, step.slots[0])
    else:
        _execute(run, plan_slot_change(session, context, config, step))


def removal_command(context: PowerContext, config: DomainConfig) -> BudgetSet:
    """Return the record that removes a circuit's budget. Its nodes keep their rack's budget."""
    settles = context.unsettled_ends(config.domain_id)
    return BudgetSet(domain_id=config.domain_id, budget_watts=WATTS_MAX, settles=settles)


def plan_slot_change(
    session: Session, context: PowerContext, config: DomainConfig, step: WiringStep
) -> Plan:
    """Plan a `SLOTS` or `RELEASE` step."""
    if step.kind is StepKind.SLOTS:
        change = ChangePrepared(domain_id=config.domain_id, slots=step.slots)
        return plan_layout(session, context, change)
    removed = tuple(slot.name for slot in step.slots)
    change = ChangePrepared(domain_id=config.domain_id, removed=removed)
    is_resumed = change in config.layout.pending.values() and bool(config.released)
    if is_resumed or _members_in(config, step.slots):
        return plan_slot_release(session, context, change, step.line, subject="a node")
    return plan_layout(session, context, change)


def _execute(run: Run, plan: Plan) -> None:
    """Execute a plan within a run, without waiting: the caller waits once, for all steps."""
    inner = Run(run.session, 0, run.step_timeout_seconds, run.poll_seconds)
    try:
        inner.execute(plan)
    finally:
        run.records += inner.records


def _create(run: Run, step: WiringStep) -> None:
    """Sign the portions first, so that no node ever counts itself in full against such floors.

    The fallback precedes the budget too, which may be above the circuit's rating.
    """
    assert step.budget is not None
    assert step.layout is not None
    context = fetch_context(run.session)
    if step.domain_id in context.all_domain_configs:
        raise LogChanged(_RUN_AGAIN.format(step.domain_id))
    if step.fallback is not None:
        statement = encode_fallback(step.domain_id, step.fallback, Origin.FILE)
        run.append(f"fallback {step.domain_id}", statement, is_last=False)
        context = fetch_context(run.session)
    portions = step.layout.portions
    if portions != NO_PORTIONS or _has_portions(context, step.domain_id):
        statement = encode_portions(step.domain_id, portions)
        run.append(f"portions {step.domain_id}", statement, is_last=False)
        context = fetch_context(run.session)
    budget_watts, peak_watts = step.budget
    spec = RackSpec(
        domain_id=step.domain_id,
        budget_watts=budget_watts,
        margin_ppm=step.layout.margin_ppm,
        slots=tuple(
            SlotSpec(
                name=slot.name,
                node=None if slot.node_id is None else slot.node_id.hex(),
                floor_watts=slot.floor_watts,
                is_static=slot.is_static,
                # Shares in proportion to the portions give the nodes equal first caps.
                weight=None
                if slot.is_static or slot.node_id is None
                else portions.of(slot.node_id).parts,
            )
            for slot in step.slots
        ),
    )
    _execute(run, plan_custom_budget(context, spec, peak_watts))


def _has_portions(context: PowerContext, domain_id: PowerDomainId) -> bool:
    """Whether an interrupted command has left portions for a domain that it did not create."""
    statements = (signed.record.statement for signed in context.log.log.records)
    return any(
        isinstance(statement, OpaqueCommand)
        and statement.kind == PORTIONS_KIND
        and subject_of(statement) == domain_id
        for statement in statements
    )


def _join(run: Run, domain_id: PowerDomainId, slot: Slot) -> None:
    """Sign the join once the members agree on their epoch, which a step before may have ended.

    No lock is needed, because the slot is reserved for the only node that may take it.
    """

    def attempt() -> tuple[bool, str]:
        context = fetch_context(run.session)
        try:
            command = _join_command(run.session, context, domain_id, slot)
        except PowerCommandError as error:
            return False, str(error)
        if command is not None:
            run.append_power(f"join {domain_id} {slot.name}", command, context, is_last=False)
        return True, f"{slot.name} has a slot in {domain_id}"

    is_done, line = run.poll(attempt, run.step_timeout_seconds)
    if not is_done:
        raise TimedOut(f"{slot.name} has not joined {domain_id} ({line}); run this again")


def _join_command(
    session: Session, context: PowerContext, domain_id: PowerDomainId, slot: Slot
) -> JoinCommand | None:
    """Return None if the node is a member already."""
    config = context.domain_configs.get(domain_id)
    machine = next((node for node in context.machines if node.node_id == slot.node_id), None)
    if config is None or machine is None:
        raise LogChanged(_RUN_AGAIN.format(domain_id))
    if machine.node_id in config.holders:
        return None
    return memberships.plan_join(
        config,
        memberships.SlotAssignment(machine=machine, slot=slot.name),
        domain=member_state(session, context, config),
        machines=context.machines,
    )


def member_goals(steps: Iterable[WiringStep], machine: InventoryNode) -> list[MemberGoal]:
    """Return the goals that a node enforces its cap in each circuit that the steps add it to."""
    admitting = (StepKind.CREATE, StepKind.RECREATE, StepKind.JOIN)
    return [
        MemberGoal(step.domain_id, str(machine.node_id), machine.name)
        for step in steps
        if step.kind in admitting and any(slot.node_id == machine.node_id for slot in step.slots)
    ]
