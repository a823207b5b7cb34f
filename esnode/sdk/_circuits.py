"""Keeps the power domains of a rack's phases and banks in line with its wiring and its slots.

When the wiring or the rack's slots change, each circuit needs steps (`WiringStep`) that create it,
change its slots, admit or release nodes, or remove it. This module checks those steps and signs
them, as part of a site plan, a slot change, a join or a recovery.

Terms:

- A *circuit* is a phase or bank inside a rack, with a budget of its own. The rack's signed *wiring*
  lists its breaker, its circuits and the loads on each.
- A *slot* is a place in a budget, for one node or for a *static load* that is not capped, such as a
  switch.
- A domain's `holders` are its members: the nodes that hold shares of its budget.
- A *parked* node is held at its lowest power limits, and starts no new work.
- A *cut* is a budget that an operator has lowered by hand, and that automation must not raise
  again.
- In *shadow mode* (`power_control = "observe"`), a node computes but writes no power limits.
- Power documents list the power domains (racks, rows, feeds ...) under the legacy key `currencies`,
  and a domain's ID under `currency`.
"""

from collections.abc import Collection, Iterable, Sequence
from functools import partial

from cluster.base.ids import NodeId
from cluster.rack.domain_ids import domain_argument
from cluster.rack.ledger.commands import BudgetSet, ChangePrepared, JoinCommand, Slot
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.ledger.layout import Layout
from cluster.rack.units import WATTS_MAX, PowerDomainId
from esnode.inputs.errors import shortened_list
from esnode.power._wiring.domains import rack_tag, rack_tag_in, signed_wiring
from esnode.power._wiring.model import Wiring
from esnode.power._wiring.record import encode_wiring, wiring_of
from esnode.power._wiring.steps import (
    PlannedRack,
    StepKind,
    WiringStep,
    check_fits,
    plan_circuits,
)
from esnode.power.admin import memberships
from esnode.power.admin.cuts import budgets_before_cuts
from esnode.power.admin.errors import PowerCommandError
from esnode.power.admin.genesis_file import RackSpec, SlotSpec
from esnode.power.admin.inventory import MEMBER_STATES, InventoryNode
from esnode.readings._features import Feature, lacks
from esnode.sdk._bounds import Kind, Planned, compare_bounds
from esnode.sdk._budgets import plan_custom_budget
from esnode.sdk._context import (
    PowerContext,
    fetch_context,
    member_state,
    read_domain_power,
)
from esnode.sdk._domain_departure import plan_slot_release
from esnode.sdk._errors import LogChanged, Rejected, TimedOut
from esnode.sdk._plan import Plan, Run
from esnode.sdk._rollout import MemberGoal
from esnode.sdk._session import Session
from esnode.sdk._slots import plan_layout

_RUN_AGAIN = "another command has changed {}; run this again"


def refuse_circuit(context: PowerContext, domain_id: PowerDomainId, advice: str) -> None:
    """Refuse a change by hand to a circuit of a signed wiring, which the next apply would undo."""
    if not (tag := rack_tag_in(domain_id)):
        return
    for rack in context.rack_domains:
        if rack_tag(rack) == tag:
            configs = signed_wiring(context.log.log, rack).configs.values()
            if any(config.domain_id == domain_id for config in configs):
                raise Rejected(f"{domain_id} follows the wiring of rack {rack}. {advice}")


def planned_rack(
    session: Session,
    context: PowerContext,
    rack: str,
    wiring: Wiring,
    layout: Layout,
    *,
    is_strict: bool,
) -> PlannedRack:
    """Combine the state of the cluster with what a command will make of a rack."""
    forgotten = {node_id: name for name, node_id in context.log.log.forgotten}
    return PlannedRack(
        rack=rack,
        wiring=wiring,
        layout=layout,
        is_strict=is_strict,
        configs=context.all_domain_configs,
        machines=context.machines,
        names=forgotten | context.names,
        is_in_shadow_mode=partial(_is_in_shadow_mode, session, context),
    )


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
    """Return what a rack's circuits need before the rack can have these slots and nodes.

    Raises:
        PowerCommandError: a circuit has no room, or a site file is only half applied.
    """
    name = domain_argument(config.domain_id)
    wiring = wiring_of(context.log.log, name)
    if not wiring.circuits:
        return []
    rack = planned_rack(session, context, name, wiring, layout, is_strict=not config.peak_watts)
    steps: list[WiringStep] = []
    for plan in plan_circuits(rack):
        if plan.steps:
            check_fits(rack, plan, plan.existing.budget_watts if plan.existing else plan.budget[0])
        steps += plan.steps
    steps, _ = possible_steps(context, steps)
    for step in steps:
        check_bounds(session, context, step)
    return sorted(steps, key=lambda step: step.kind)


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
        planned = Planned(
            domain_id=step.domain_id,
            action=f"taking a node off {step.domain_id}",
            lifts=lifts,
            cuts=[Kind.CUT] if is_cut else [],
        )
        compare_bounds(session, context, planned)


def _frees_nodes(step: WiringStep, config: DomainConfig) -> bool:
    if step.kind is StepKind.RELEASE:
        return bool(_members_in(config, step.slots))
    return step.kind is StepKind.REMOVE


def _members_in(config: DomainConfig, slots: Iterable[Slot]) -> list[NodeId]:
    names = {slot.name for slot in slots}
    occupants = {slot.node_id for slot in config.slots if slot.name in names}
    return [node_id for node_id in config.holders if node_id in occupants]


def older_agent_warnings(machines: Sequence[InventoryNode], rack: str) -> list[str]:
    """Warn of agents that obey their circuits only in part, and refuse those that cannot."""
    members = [node for node in machines if node.rack == rack and node.state in MEMBER_STATES]
    if too_old := [node.name for node in members if lacks(Feature.NESTED_DOMAINS, node.version)]:
        raise PowerCommandError(
            f"upgrade {shortened_list(too_old)} first: an agent older than 0.4.0 cannot hold the "
            "budget of a phase or bank"
        )
    if older := [node.name for node in members if lacks(Feature.WIRING, node.version)]:
        return [
            f"upgrade {shortened_list(older)}: an agent older than {Feature.WIRING.version} obeys "
            "the phases and banks that it has joined, but is not parked until it has joined them"
        ]
    return []


def apply_steps(run: Run, steps: Sequence[WiringStep]) -> None:
    """Apply steps as part of another plan. A repeated run skips those that are done."""
    for step in steps:
        run.once(f"wiring: {step.line}", partial(apply_step, run, step))


def apply_step(run: Run, step: WiringStep) -> None:
    """Check one step against the present state, and sign it."""
    session = run.session
    if step.wiring is not None:
        run.append(f"wiring {step.rack}", encode_wiring(step.rack, step.wiring), is_last=False)
        return
    context = fetch_context(session)
    if step.kind in (StepKind.CREATE, StepKind.RECREATE):
        _execute(run, _plan_creation(context, step))
        return
    config = context.domain_configs.get(step.domain_id)
    if config is None:
        raise LogChanged(_RUN_AGAIN.format(step.domain_id))
    if step.kind is StepKind.REMOVE:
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


def _plan_creation(context: PowerContext, step: WiringStep) -> Plan:
    if step.domain_id in context.all_domain_configs:
        raise LogChanged(_RUN_AGAIN.format(step.domain_id))
    assert step.budget is not None
    assert step.layout is not None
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
            )
            for slot in step.slots
        ),
    )
    return plan_custom_budget(context, spec, peak_watts)


def _join(run: Run, domain_id: PowerDomainId, slot: Slot) -> None:
    """Sign the join once the members agree on their epoch, which a step before may have ended.

    No lock is needed, because the slot is named after the only node that may take it.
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
