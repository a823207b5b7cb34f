"""Changes the slots or the margin of a power budget.

A change can leave less power to share, so it takes three steps: a *prepare* record makes every node
lower its cap, the command waits until all have acknowledged that, and a *commit* record makes the
change final. In between, the change is *pending*. The `covered` nodes are down, and need not
acknowledge. The domains above a rack have copies of its slots, and change first.
"""

from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from fractions import Fraction

from cluster.base.ids import NodeId
from cluster.base.structs import replace as replace_fields
from cluster.power.domain_ids import domain_argument, domain_kind, is_rack_domain
from cluster.power.ledger.commands import MILLION, ChangeFinished, ChangePrepared, Slot
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.layout import change_text
from cluster.power.units import PowerDomainId
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import watts_text
from esnode.power.budgets.budgets import find_domain_config
from esnode.power.budgets.errors import raise_if_any
from esnode.power.budgets.floors import needed_floors
from esnode.power.budgets.inventory import InventoryDomain, find_domain, read_domains
from esnode.power.budgets.layout_changes import (
    ChangePlan,
    check_removable,
    check_room,
    find_slot,
    floor_for,
    plan_change,
    slot_name,
)
from esnode.power.budgets.nested_domains import domains_above, nested_change
from esnode.power.budgets.node_lookup import check_rack, find_machine
from esnode.power.budgets.unsupported_agents import require_supported_agents
from esnode.sdk.base.context import (
    PowerContext,
    fetch_context,
    is_complete_view,
    read_domain_power,
)
from esnode.sdk.base.errors import InvalidRequest, LogChanged, Rejected, TimedOut, parsing_response
from esnode.sdk.base.log import log_heads
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.rollout import (
    LayoutGoal,
)
from esnode.sdk.base.session import Session
from esnode.sdk.base.text import parked_warnings
from esnode.sdk.power.bounds import Planned, compare_bounds


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class LayoutPlan(Plan):
    """A change to the slots or the margin."""

    context: PowerContext
    config: DomainConfig
    effect: ChangePlan
    """The change itself, with the figures for its preview."""
    above: tuple[ChangePlan, ...] = ()
    """The same change in the domains that contain the rack."""

    def _execute(self, run: Run) -> bool:
        context = self.context
        for effect in self.above:
            apply_change(run, context, effect.change, is_last=False, covered=effect.covered)
            context = fetch_context(run.session)
        return apply_change(run, context, self.effect.change, covered=self.effect.covered)


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class CancellationPlan(Plan):
    """The cancellation of a pending change."""

    context: PowerContext
    change: ChangePrepared
    command: ChangeFinished

    def _execute(self, run: Run) -> bool:
        run.append_power("cancel", self.command, self.context)
        return False


def plan_slot(
    session: Session,
    rack: str,
    name: str,
    watts: int,
    *,
    is_static: bool,
    node: str | None,
    exists: bool | None,
) -> LayoutPlan:
    """Plan a new slot, or new watts for an existing one."""
    context, config = _fetch_config(session, rack)
    name = slot_name(config, name)
    is_present = config.layout.slot(name) is not None
    if is_present and exists is False:
        raise Rejected(f"slot {name} exists; change it with `esnode power slot set`")
    if not (is_present or exists):
        node_id = None if node is None else _static_node(context, config, node, is_static=is_static)
        slot = Slot(name=name, floor_watts=watts, node_id=node_id, is_static=is_static)
    elif node is not None:
        raise InvalidRequest(f"slot {name} exists, and only a new static slot can name a node")
    else:
        slot = _resized_slot(context, config, name, watts, is_static=is_static)
    others = _floors_to_raise_with(context, config, slot)
    change = ChangePrepared(domain_id=config.domain_id, slots=(slot, *others))
    plan = _plan_everywhere(session, context, change)
    notes = list(_static_node_notes(context, plan.effect.after.slot(name)))
    if others:
        notes.append(
            f"the floors of {shortened_list([other.name for other in others])} are also too low "
            "and rise too, because the budget has no room to raise one floor at a time"
        )
    effect = replace_fields(plan.effect, notes=(*plan.effect.notes, *notes))
    return replace(plan, warnings=(*plan.warnings, *notes), effect=effect)


def _static_node_notes(context: PowerContext, slot: Slot | None) -> Iterator[str]:
    """Warn if a static slot does not cover its node. Predictions leave such a node out."""
    if slot is None or not slot.is_static:
        return
    for node in context.machines:
        if node.node_id != slot.node_id or (node.highest_watts or 0) <= slot.floor_watts:
            continue
        result = "caps the node there; the predicted slowdown leaves the node out"
        if (node.lowest_watts or 0) > slot.floor_watts:
            result = f"cannot cap the node below {watts_text(node.lowest_watts)}, and starts no job"
        yield (
            f"{node.name} can draw {watts_text(node.highest_watts)}, and its slot has "
            f"{watts_text(slot.floor_watts)}. An enforcing agent {result}. A node above its slot "
            "can take the rack over its budget"
        )


def _floors_to_raise_with(
    context: PowerContext, config: DomainConfig, slot: Slot
) -> tuple[Slot, ...]:
    """Return the other floors that must rise, so that their nodes can acknowledge this raise."""
    needed = needed_floors(config, context.machines)
    others = tuple(other for other in needed if other.name != slot.name)
    if others == needed:
        return ()
    floors = {present.name: present.floor_watts for present in config.slots}
    # Until the commit, the slot is charged its new floor while its node still asks for shares.
    watts = sum(raised.floor_watts - floors[raised.name] for raised in (slot, *needed))
    has_room = all(
        watts <= replace_fields(domain.layout, pending={}).shared_watts(domain.limit_watts)
        for domain in (config, *configs_above(context, config))
    )
    return () if has_room else others


def _static_node(
    context: PowerContext, config: DomainConfig, node: str, *, is_static: bool
) -> NodeId:
    if not is_static:
        raise InvalidRequest("--node needs --static; add a capped node with `power join`")
    machine = find_machine(context.machines, node)
    raise_if_any(check_rack(machine, config.domain_id, context.racks))
    if config.has_slot(machine.node_id):
        raise Rejected(f"{machine.name} already has a slot in {config.domain_id}")
    return machine.node_id


def _resized_slot(
    context: PowerContext, config: DomainConfig, name: str, watts: int, *, is_static: bool
) -> Slot:
    slot = find_slot(config, name)
    if slot.is_static != is_static:
        kind = "a static load; use --static" if slot.is_static else "a node slot; use --floor"
        raise InvalidRequest(f"slot {slot.name} is {kind}")
    machine = next((node for node in context.machines if node.node_id == slot.node_id), None)
    if machine is not None and machine.node_id in config.holders:
        watts = floor_for(machine, watts)
    return Slot(name=slot.name, floor_watts=watts, is_static=slot.is_static)


def plan_slot_removal(session: Session, rack: str, name: str) -> LayoutPlan:
    """Plan the removal of an empty slot or a static load."""
    context, config = _fetch_config(session, rack)
    slot = find_slot(config, name)
    check_removable(config, slot, context.machines)
    return _plan_everywhere(
        session, context, ChangePrepared(domain_id=config.domain_id, removed=(slot.name,))
    )


def plan_margin(session: Session, rack: str, ratio: Fraction) -> LayoutPlan:
    """Plan a new margin."""
    context, config = _fetch_config(session, rack)
    require_supported_agents(context.machines)
    return plan_layout(
        session,
        context,
        ChangePrepared(domain_id=config.domain_id, margin_ppm=int(ratio * MILLION)),
    )


def plan_cancellation(session: Session, rack: str) -> CancellationPlan:
    """Plan the cancellation of the latest pending change."""
    context, config = _fetch_config(session, rack)
    if not config.layout.pending:
        raise Rejected(f"{config.domain_id} has no pending change")
    change_id, change = list(config.layout.pending.items())[-1]
    return CancellationPlan(
        steps=(f"cancel the pending change of {config.domain_id}: {change_text(change)}",),
        warnings=context.warnings,
        log_heads=log_heads(context.log),
        context=context,
        change=change,
        command=ChangeFinished(domain_id=config.domain_id, change_id=change_id, is_committed=False),
    )


def _fetch_config(session: Session, rack: str) -> tuple[PowerContext, DomainConfig]:
    context = fetch_context(session)
    return context, find_domain_config(rack, context.domain_configs, context.racks)


def configs_above(context: PowerContext, config: DomainConfig) -> list[DomainConfig]:
    """Return the domains that contain a rack; none for any other domain."""
    rack = domain_argument(config.domain_id)
    return domains_above(rack, context.domain_configs.values(), context.machines)


def _plan_everywhere(session: Session, context: PowerContext, change: ChangePrepared) -> LayoutPlan:
    """Validate a change to slots in a rack and in every domain above it."""
    require_supported_agents(context.machines)
    plan = plan_layout(session, context, change)
    above = []
    for config in configs_above(context, plan.config):
        if (nested := nested_change(config, plan.config, change)) is not None:
            for name in nested.removed:
                check_removable(config, find_slot(config, name), context.machines)
            above.append(plan_layout(session, context, nested))
    notes = [
        f"{upper.config.domain_id} changes too: {change_text(upper.effect.change)}"
        for upper in above
    ]
    notes += [line for upper in above for line in upper.effect.notes]
    return replace(
        plan,
        steps=(*(step for upper in above for step in upper.steps), *plan.steps),
        warnings=tuple(dict.fromkeys(line for upper in (*above, plan) for line in upper.warnings)),
        effect=replace_fields(plan.effect, notes=(*plan.effect.notes, *notes)),
        above=tuple(upper.effect for upper in above),
    )


def plan_layout(
    session: Session, context: PowerContext, change: ChangePrepared, *, is_connected: bool = False
) -> LayoutPlan:
    """Validate a change. If it is pending already, the plan finishes it."""
    config = context.domain_configs[change.domain_id]
    state = fetch_domain(session, context, config.domain_id)
    is_nested = not is_rack_domain(config.domain_id) or bool(configs_above(context, config))
    effect = plan_change(
        config, change, domain=state, machines=context.machines, is_nested=is_nested
    )
    planned = Planned(domain_id=config.domain_id, layout=effect.after, is_connected=is_connected)
    unmet = compare_bounds(session, context, planned)
    effect = replace_fields(effect, notes=(*effect.notes, *unmet))
    steps = [
        f"lower the caps of {config.domain_id} for the change: {change_text(change)}",
        "commit the change when every node has acknowledged it",
    ]
    if change in config.layout.pending.values():
        steps = steps[1:]  # it is prepared already
    return LayoutPlan(
        steps=tuple(steps),
        warnings=(*context.warnings, *parked_warnings(effect.parked), *effect.notes),
        log_heads=log_heads(context.log),
        context=context,
        config=config,
        effect=effect,
    )


def fetch_domain(
    session: Session, context: PowerContext, domain_id: PowerDomainId
) -> InventoryDomain:
    """Return the state of any power domain."""
    is_visible = is_rack_domain(domain_id) or is_complete_view(context.power, domain_id)
    if is_visible and find_domain(context.domains, domain_id):
        return context.member_domain(domain_id)
    power = read_domain_power(session, context, domain_id)
    with parsing_response(session.endpoint.shown):
        domain = find_domain(read_domains(power), domain_id)
    if domain is None:
        raise Rejected(
            f"no node of {domain_id} answers, and every node must acknowledge the change; check "
            f"`esnode cluster status`, or run the command on a node of that "
            f"{domain_kind(domain_id)}"
        )
    return domain


def check_ledgers_run(
    session: Session, context: PowerContext, config: DomainConfig, needed: Collection[NodeId] | None
) -> None:
    """Refuse to change a domain's racks if a `needed` node, or else every member, only observes."""
    domains = read_domain_power(session, context, config.domain_id)["currencies"]
    slots = (
        slot
        for domain in domains
        if domain["currency"] == config.domain_id
        for slot in domain["slots"]
    )
    observing = {slot["node_id"] for slot in slots if slot.get("is_observing")}
    nodes = config.holders if needed is None else needed
    names = [
        context.names.get(node_id, node_id.short) for node_id in nodes if node_id.hex() in observing
    ]
    if names and (needed is not None or len(names) == len(nodes)):
        raise Rejected(
            f"the racks of {config.domain_id} cannot change in shadow mode "
            f"({shortened_list(names)}), in which no power is traded. "
            "Rename the domain in the site file, and apply with --prune"
        )


def apply_change(
    run: Run,
    context: PowerContext,
    change: ChangePrepared,
    *,
    is_last: bool = True,
    covered: Collection[str] = (),
) -> bool:
    """Apply or resume a validated change, without waiting for `covered`. False in shadow mode."""
    session = run.session
    domain_id = change.domain_id
    if run.accepted_record(f"commit {change}", session.read_log()):
        return True
    before, holds = prepare_change(run, context, change, covered)
    context = fetch_context(session)
    change_id = _pending_id(context, change)
    config = context.domain_configs[domain_id]
    # The acknowledgements were for another change or other members, so wait for them again.
    if change_id not in before.layout.pending or config.holders != before.holders:
        return apply_change(run, context, change, is_last=is_last, covered=covered)
    check_room(config, change)
    commit = ChangeFinished(domain_id=domain_id, change_id=change_id, is_committed=True)
    run.append_power(f"commit {change}", commit, context, is_last=is_last)
    return holds


def prepare_change(
    run: Run, context: PowerContext, change: ChangePrepared, covered: Collection[str]
) -> tuple[DomainConfig, bool]:
    """Prepare a change unless it is pending, and wait. Return the domain and `Rollout.holds`."""
    session = run.session
    domain_id = change.domain_id
    if change not in context.domain_configs[domain_id].layout.pending.values():
        run.append_power(f"prepare {change}", change, context, is_last=False)
        context = fetch_context(session)
    try:
        (result,) = run.wait_for(
            LayoutGoal(domain_id, _pending_id(context, change), covered),
            seconds=run.step_timeout_seconds,
            failure=f"timed out after {run.step_timeout_seconds:g}s {{}}. The change is pending "
            "and caps stay lowered. Run this command again to finish it, or "
            f"`esnode power slot cancel {domain_argument(domain_id)}`",
        )
    except TimedOut:
        _pending_id(fetch_context(session), change)  # another operator may have ended it
        raise
    return context.domain_configs[domain_id], result.holds


def _pending_id(context: PowerContext, change: ChangePrepared) -> str:
    config = context.domain_configs.get(change.domain_id)
    pending = {} if config is None else config.layout.pending
    change_id = next(
        (key for key, change_prepared in pending.items() if change_prepared == change), None
    )
    if change_id is None:
        raise LogChanged(
            "another operator committed or cancelled the change; check `esnode power status`"
        )
    return change_id
