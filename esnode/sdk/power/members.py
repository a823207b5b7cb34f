"""Adds nodes to a power domain, and retires them from it.

A node joins its rack's budget and that of every row or feed above the rack. Before a join, the slot
is locked with a *claim* that the members acknowledge, so that two concurrent commands cannot give
one slot to two nodes. Retiring a powered-off node returns its watts to the others.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace

from cluster.power.domain_ids import is_rack_domain, rack_domain_id
from cluster.power.ledger.commands import ChangePrepared, JoinCommand, Slot
from cluster.power.ledger.domain_config import DomainConfig
from esnode.base.inputs.names import fold_name
from esnode.base.text import watts_text
from esnode.power.budgets import memberships
from esnode.power.budgets.budgets import find_domain_config
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.inventory import InventoryDomain, InventoryNode
from esnode.power.budgets.layout_changes import floor_for, slot_name, vacancy_advice
from esnode.power.budgets.memberships import RetirePlan, SlotAssignment
from esnode.power.budgets.nested_domains import domains_above, slot_name_above
from esnode.power.budgets.node_lookup import find_machine
from esnode.power.budgets.unsupported_agents import require_supported_agents
from esnode.power.wiring.ids import is_circuit_domain
from esnode.sdk.base.context import (
    PowerContext,
    fetch_context,
    member_state,
    poll_context,
)
from esnode.sdk.base.errors import InvalidRequest
from esnode.sdk.base.log import log_heads
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.rollout import MemberGoal, RetirementGoal
from esnode.sdk.base.session import Session
from esnode.sdk.base.text import replacement_hint, reserved_floor_hint
from esnode.sdk.power.slot_lock import (
    absent_holders,
    has_joined,
    is_still_locked,
    lock_slot,
    unlock_slot,
)
from esnode.sdk.power.slots import LayoutPlan, apply_change, configs_above, plan_layout


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class JoinPlan(Plan):
    """A node taking a slot, which may have to be created or resized first."""

    context: PowerContext
    machine: InventoryNode
    command: JoinCommand
    layout: LayoutPlan | None
    """The change that creates or resizes the slot; None if the slot fits as it is."""
    notes: tuple[str, ...]
    above: tuple["JoinPlan", ...] = ()
    """The joins to the domains above the rack. They come first, and the node stays parked until its
    last join.
    """
    can_lock: bool = False
    """False if no node reports, so that none could acknowledge a claim."""
    _is_signed: bool = False
    """An earlier command has signed the join, so only its claim is left to end."""

    def _execute(self, run: Run) -> bool:
        context = self.context
        node_id = str(self.machine.node_id)
        name = self.machine.name
        for plan in self.above:
            plan._sign(run, context, is_last=False)
            context = fetch_context(run.session)
        self._sign(run, context, is_last=True)
        results = run.wait_for(
            *(MemberGoal(plan.command.domain_id, node_id, name) for plan in (*self.above, self)),
            failure=f"{name} does not enforce a cap yet ({{}}); "
            f"`esnode power explain {name}` says why",
        )
        return all(result.holds for result in results)

    def _sign(self, run: Run, context: PowerContext, *, is_last: bool) -> None:
        session = run.session
        command = self.command
        step = f"join {self.command.domain_id}"
        if self._is_signed or run.accepted_record(step, session.read_log()):
            unlock_slot(run, command)
            return
        if self.layout is not None:
            effect = self.layout.effect
            apply_change(run, context, effect.change, is_last=False, covered=effect.covered)
            context = fetch_context(session)
        if self.can_lock:
            context = lock_slot(run, context, command)
        if context is not self.context:
            config = find_domain_config(command.domain_id, context.domain_configs, context.racks)
            if self.can_lock and command.node_id in config.holders:  # the reconciler was faster
                unlock_slot(run, command)
                return
            command = _join_command(session, context, config, self.machine, command.slot)
        run.append_power(step, command, context, is_last=is_last)
        unlock_slot(run, command)


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class RetirementPlan(Plan):
    """The retirement of a powered-off node from one power domain."""

    context: PowerContext
    machine: InventoryNode
    effect: RetirePlan
    newcomers: Mapping[str, str]
    """The slot of each node that is added, by name."""
    notes: tuple[str, ...]

    def _execute(self, run: Run) -> bool:
        command = self.effect.command
        run.append_power("retire", command, self.context)
        goal = RetirementGoal(command.domain_id, command.epoch.number)
        failure = "not every node has acknowledged yet ({}); see `esnode power status`"
        (result,) = run.wait_for(goal, failure=failure)
        return result.holds


def plan_join(
    session: Session, node: str, slot: str, floor_watts: int | None, domain: str | None
) -> JoinPlan:
    """Plan a node's entry into one domain or, by default, its rack and every domain above."""
    context = fetch_context(session)
    require_supported_agents(context.machines)
    machine = find_machine(context.machines, node)
    above: list[DomainConfig] = []
    if not domain:
        containing = domains_above(machine.rack, context.domain_configs.values(), context.machines)
        above = [config for config in containing if not has_joined(config, machine.node_id)]
    rack = context.domain_configs.get(rack_domain_id(machine.rack))

    # Each domain to join, with the slot's name there. The rack or the named domain is last.
    places = []
    if not above or (rack is not None and not has_joined(rack, machine.node_id)):
        config = find_domain_config(domain or machine.rack, context.domain_configs, context.racks)
        places.append((config, slot_name(config, slot)))
    if above and rack is not None:
        # The slots above take their name from the rack's slot, and its floor if that is enough.
        occupied = (other.name for other in rack.slots if other.node_id == machine.node_id)
        slot = next(occupied, slot_name(rack, slot))
        reserved = rack.layout.slot(slot)
        if reserved and reserved.floor_watts >= (machine.lowest_watts or 0):
            floor_watts = floor_watts or reserved.floor_watts
    places_above = [
        (config, slot_name(config, slot_name_above(machine.rack, slot.strip()))) for config in above
    ]
    places = places_above + places

    # Before planning, wait for the node to report in each domain that lacks its slot, or whose
    # slots or margin have ever been changed.
    waiting = [
        config for config, name in places if config.changed_layout or not config.layout.slot(name)
    ]
    if waiting:
        context = poll_context(
            session,
            context,
            lambda latest: all(has_reported(session, latest, config, node) for config in waiting),
        )
        machine = find_machine(context.machines, node)

    # The rack's errors come first, since the operator named the rack's slot.
    try:
        last, *others = (
            plan_one_join(
                session,
                context,
                context.domain_configs[config.domain_id],
                machine,
                name,
                floor_watts,
            )
            for config, name in reversed(places)
        )
    except PowerCommandError as refused:
        absent = _absent_slot_holders(context, rack) if rack else []
        if refused.is_usage or not absent or (rack and machine.node_id in rack.holders):
            raise
        hint = replacement_hint(machine.name, absent)
        raise PowerCommandError(*refused.lines, hint) from None
    plans = (*reversed(others), last)
    for plan in plans:
        if plan.can_lock:  # refuse now if too many nodes are absent to confirm the slot
            absent_holders(context, context.domain_configs[plan.command.domain_id])
    return replace(
        last,
        steps=tuple(step for plan in plans for step in plan.steps),
        warnings=tuple(dict.fromkeys(line for plan in plans for line in plan.warnings)),
        above=plans[:-1],
    )


def _absent_slot_holders(context: PowerContext, config: DomainConfig) -> list[str]:
    """Name the members of a domain that a new node may be replacing."""
    running = {
        node.node_id for node in context.machines if node.is_reporting or node.is_udp_blocked
    }
    return [
        context.names.get(node_id, node_id.short)
        for node_id in config.holders
        if node_id not in running
    ]


def _plan_unlock(
    session: Session, context: PowerContext, config: DomainConfig, machine: InventoryNode
) -> JoinPlan:
    """Plan the last step of an interrupted join. Its open claim blocks other changes of slots."""
    slot = next(slot.name for slot in config.slots if slot.node_id == machine.node_id)
    epoch = memberships.epoch_of(config, _domain_state(session, context, config))
    step = f"finish the interrupted join of {machine.name} to slot {slot} of {config.domain_id}"
    note = f"this will {step}"
    return JoinPlan(
        steps=(step,),
        warnings=(*context.warnings, note),
        log_heads=log_heads(context.log),
        context=context,
        machine=machine,
        command=JoinCommand(
            domain_id=config.domain_id, node_id=machine.node_id, slot=slot, epoch=epoch
        ),
        layout=None,
        notes=(note,),
        _is_signed=True,
    )


def plan_one_join(
    session: Session,
    context: PowerContext,
    config: DomainConfig,
    machine: InventoryNode,
    slot: str,
    floor_watts: int | None,
) -> JoinPlan:
    """Plan a node's entry into one domain."""
    if is_still_locked(config, machine.node_id):
        return _plan_unlock(session, context, config, machine)
    command = _join_command(session, context, config, machine, slot, creates_slot=True)
    existing = config.layout.slot(slot)
    layout = None
    notes = []

    # A missing slot, or another floor, needs a change of the layout before the join.
    if existing is None or floor_watts not in (None, existing.floor_watts):
        new = Slot(name=slot, floor_watts=floor_for(machine, floor_watts))
        layout = plan_layout(
            session,
            context,
            ChangePrepared(domain_id=config.domain_id, slots=(new,)),
            is_connected=True,
        )
        if advice := vacancy_advice(config, layout.effect.change):
            notes.append(advice)
    elif (machine.lowest_watts or 0) > existing.floor_watts:
        notes.append(
            f"{machine.name} can exceed the {watts_text(existing.floor_watts)} floor of its slot "
            f"even at its lowest cap; pass --floor {math.ceil(machine.lowest_watts or 0)}"
        )
    return JoinPlan(
        steps=(
            *(layout.steps if layout else ()),
            f"add {machine.name} to slot {slot} of {config.domain_id}",
        ),
        warnings=(*(layout or context).warnings, *notes),
        log_heads=log_heads(context.log),
        context=context,
        machine=machine,
        command=command,
        layout=layout,
        can_lock=bool(_domain_state(session, context, config).reporting_nodes),
        notes=tuple(notes),
    )


def plan_retirement(
    session: Session,
    node: str,
    *,
    domain: str | None,
    evidence: str,
    replace_with: str | None,
    slot: str | None,
    is_insisting: bool,
) -> RetirementPlan:
    """Plan the retirement of a node that is confirmed to be powered off."""
    context = fetch_context(session)
    machine = find_retiring_node(context, node)
    config = find_domain_config(domain or machine.rack, context.domain_configs, context.racks)
    effect = memberships.plan_retire(
        config,
        machine,
        evidence=evidence,
        newcomer=_newcomer(context, config, machine, replace_with, slot),
        domain=context.member_domain(config.domain_id),
        machines=context.machines,
        is_insisting=is_insisting,
    )
    newcomers = {
        context.names.get(node_id, node_id.short): where for node_id, where in effect.command.added
    }
    notes = tuple(
        reserved_floor_hint(config.domain_id, old.name, old.floor_watts)
        for old in config.slots
        if old.node_id == machine.node_id and old.name not in newcomers.values()
    )
    notes += tuple(
        f"{machine.name} keeps its watts in {above.domain_id}; `esnode cluster recover "
        f"{machine.name} --powered-off` frees them at every level"
        for above in (
            *configs_above(context, config),
            *(other for key, other in context.domain_configs.items() if is_circuit_domain(key)),
        )
        if above.domain_id != config.domain_id and machine.node_id in above.holders
    )
    return RetirementPlan(
        steps=(f"retire {machine.name} from {config.domain_id}",),
        warnings=(*context.warnings, *effect.notes, *notes),
        log_heads=log_heads(context.log),
        context=context,
        machine=machine,
        effect=effect,
        newcomers=newcomers,
        notes=notes,
    )


def _domain_state(session: Session, context: PowerContext, config: DomainConfig) -> InventoryDomain:
    """Return a domain's state. No one agent need be a member of a rack and all domains above."""
    if is_rack_domain(config.domain_id) and not configs_above(context, config):
        return context.member_domain(config.domain_id)
    return member_state(session, context, config)


def has_reported(session: Session, context: PowerContext, config: DomainConfig, node: str) -> bool:
    """Whether the agent has the node's first report, or waiting for it would be pointless."""
    machine = find_machine(context.machines, node)
    reporting = _domain_state(session, context, config).reporting_nodes
    if not machine.is_reporting:
        return True
    return machine.node_id in reporting and machine.lowest_watts is not None


def _join_command(
    session: Session,
    context: PowerContext,
    config: DomainConfig,
    machine: InventoryNode,
    slot: str,
    *,
    creates_slot: bool = False,
) -> JoinCommand:

    return memberships.plan_join(
        config,
        SlotAssignment(machine=machine, slot=slot),
        domain=_domain_state(session, context, config),
        machines=context.machines,
        creates_slot=creates_slot,
    )


def find_retiring_node(context: PowerContext, text: str) -> InventoryNode:
    """Find the node to retire, even if gossip no longer knows the node."""
    listed = {node.node_id for node in context.machines}
    names = {node_id: name for name, node_id in context.log.log.forgotten}
    configs = context.domain_configs.values()
    forgotten = {
        slot.node_id: InventoryNode(
            node_id=slot.node_id,
            name=names.get(slot.node_id, slot.node_id.short),
            rack=config.domain_id.partition(":")[2],
            state="forgotten",
        )
        # A node is in several domains; its rack's comes last, and wins.
        for config in sorted(configs, key=lambda config: is_rack_domain(config.domain_id))
        for slot in config.slots
        if slot.node_id is not None and slot.node_id not in listed
    }
    machines = [*context.machines, *forgotten.values()]
    # A reimaged machine shares its name with its successor, and only the old one can be retired.
    retirable = [
        node
        for node in machines
        if node.name == fold_name(text)
        and not node.is_reporting
        and any(config.has_slot(node.node_id) for config in configs)
    ]
    return retirable[0] if len(retirable) == 1 else find_machine(machines, text)


def _newcomer(
    context: PowerContext,
    config: DomainConfig,
    retired: InventoryNode,
    text: str | None,
    slot: str | None,
) -> SlotAssignment | None:

    if text is None:
        return None
    old_slot = next(
        (other.name for other in config.slots if other.node_id == retired.node_id), None
    )
    new_slot = slot or old_slot
    if new_slot is None:
        raise InvalidRequest(f"{retired.name} has no slot; pass --slot SLOT")
    is_shared = sum(node.name == retired.name for node in context.machines) > 1
    machines = [
        node for node in context.machines if not is_shared or node.node_id != retired.node_id
    ]
    return SlotAssignment(machine=find_machine(machines, text), slot=new_slot)
