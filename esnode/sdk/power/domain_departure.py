"""Takes racks out of a row, feed or site, or nodes off a phase or bank, while they keep running.

1. The removal of their slots is prepared.
2. Their nodes are released, which ends the epoch and gives their shares to the remaining nodes.
3. The removal is committed, which frees their floors.

Each step is found in the log, so a new plan resumes an interrupted one.

The *epoch* is the generation of the domain's membership. A domain's `holders` are its member nodes.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from cluster.base.ids import NodeId
from cluster.power.domain_ids import rack_domain_id
from cluster.power.ledger.commands import ChangePrepared
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.units import PowerDomainId
from esnode.base.inputs.errors import shortened_list
from esnode.base.inputs.placeholders import only_name
from esnode.power.budgets.blocked_udp import udp_advice
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.layout_changes import check_no_pending_change
from esnode.power.budgets.memberships import plan_release
from esnode.power.budgets.nested_domains import racks_under, slots_by_rack
from esnode.power.budgets.unsupported_agents import require_supported_agents
from esnode.power.site.changes import budget_of
from esnode.sdk.base.context import PowerContext, fetch_context, member_state
from esnode.sdk.base.errors import LogChanged, Rejected, TimedOut
from esnode.sdk.base.log import log_heads
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.session import Session
from esnode.sdk.power.bounds import (
    Kind,
    Planned,
    compare_bounds,
)
from esnode.sdk.power.slots import apply_change, check_ledgers_run


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class DeparturePlan(Plan):
    """The removal of racks from a domain."""

    context: PowerContext
    change: ChangePrepared
    """The removal of the departing slots."""

    def _execute(self, run: Run) -> bool:
        session = run.session
        context = self.context
        domain_id = self.change.domain_id
        if self.change not in context.domain_configs[domain_id].layout.pending.values():
            run.append_power(f"prepare {domain_id}", self.change, context, is_last=False)
        context = self._wait_for_epoch(run)
        config = context.domain_configs[domain_id]
        if leaving := _holders(config, self.change):
            compare_bounds(session, context, _departure(domain_id, tuple(Kind)))
            if budget_of(config) != budget_of(self.context.domain_configs[domain_id]):
                raise LogChanged(f"the budget of {domain_id} changed, so no rack has left it")
            known = member_state(session, context, config)
            release = plan_release(config, leaving, domain=known, machines=context.machines)
            run.append_power("release", release, context, is_last=False)
            context = self._wait_for_epoch(run)
        apply_change(run, context, self.change)
        return True

    def _wait_for_epoch(self, run: Run) -> PowerContext:
        """Return a snapshot in which no retirement is in progress."""
        context = self.context

        def check() -> tuple[bool, str]:
            nonlocal context
            context = fetch_context(run.session)
            config = context.domain_configs[self.change.domain_id]
            try:
                state = member_state(run.session, context, config)
            except PowerCommandError as error:
                return False, str(error)
            epochs = {slot.epoch for slot in state.slots if slot.node_id in config.holders}
            if not any(config.closings_of(epoch) for epoch in (state.epoch, *epochs) if epoch):
                return True, f"the nodes of {config.domain_id} agree on its members"
            return False, f"waiting for {shortened_list(state.absent) or 'the remaining nodes'}"

        is_done, line = run.poll(check, run.step_timeout_seconds)
        if not is_done:
            raise TimedOut(
                f"{self.change.domain_id} trades no power until its nodes acknowledge the new "
                f"members ({line}). Start their agents, then apply the file again"
            )
        return context


def plan_departure(
    session: Session, domain_id: PowerDomainId, racks: Sequence[str]
) -> DeparturePlan:
    """Plan the removal of racks. Every node that stays must acknowledge it."""
    context = fetch_context(session)
    require_supported_agents(context.machines)
    config = context.domain_configs[domain_id]
    slots = slots_by_rack(config, context.machines)
    names = {name for rack in racks for name in (rack_domain_id(rack), *slots.get(rack, ()))}
    change = ChangePrepared(
        domain_id=domain_id, removed=tuple(slot.name for slot in config.slots if slot.name in names)
    )
    lifts = (Kind.FREEZE,) if has_left(context, config, racks) else tuple(Kind)
    compare_bounds(session, context, _departure(domain_id, lifts))
    line = f"take {shortened_list(racks)} out of {domain_id}"
    return plan_slot_release(session, context, change, line, subject="a rack")


def plan_slot_release(
    session: Session, context: PowerContext, change: ChangePrepared, line: str, *, subject: str
) -> DeparturePlan:
    """Plan the removal of slots whose nodes keep running. `subject` is what leaves the domain."""
    config = context.domain_configs[change.domain_id]
    if change not in config.layout.pending.values():
        check_no_pending_change(config)
    up = {node.node_id for node in context.machines if node.is_reporting}
    up.update(_holders(config, change))
    if down := [
        context.names.get(node_id, node_id.short) for node_id in config.holders if node_id not in up
    ]:
        advice = udp_advice(context.machines, set(config.holders) - up) or (
            f"Start {shortened_list(down)}. Only if a node is powered off, run "
            f"`esnode cluster recover {only_name(down, 'NODE')} --powered-off`"
        )
        raise Rejected(f"{subject} can leave only while the remaining nodes are up. {advice}")
    if leaving := _holders(config, change):
        check_ledgers_run(
            session,
            context,
            config,
            [node_id for node_id in config.holders if node_id not in leaving],
        )
    return DeparturePlan(
        steps=(line,),
        log_heads=log_heads(context.log),
        context=context,
        change=change,
    )


def _departure(domain_id: PowerDomainId, lifts: Collection[Kind]) -> Planned:
    return Planned(domain_id=domain_id, action=f"taking a rack out of {domain_id}", lifts=lifts)


def has_left(context: PowerContext, config: DomainConfig, racks: Sequence[str]) -> bool:
    """Whether only the commit of an interrupted departure remains."""
    return racks_under(config, context.machines).isdisjoint(racks)


def _holders(config: DomainConfig, change: ChangePrepared) -> list[NodeId]:
    """Return the members whose slots the change removes."""
    leaving = {slot.node_id for slot in config.slots if slot.name in change.removed}
    return [node_id for node_id in config.holders if node_id in leaving]
