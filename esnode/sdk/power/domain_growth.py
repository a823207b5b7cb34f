"""Adds racks to a row, feed or site: first their slots, then each of their nodes.

Each of a rack's slots is copied into the domain, and its nodes become members. A *fixed* rack,
which an earlier release has stored as one static load, then loses that load.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.domain_ids import domain_argument, rack_domain_id
from cluster.power.ledger.commands import ChangePrepared, Slot
from cluster.power.ledger.domain_config import DomainConfig, domain_configs_of
from cluster.power.ledger.layout import Layout
from cluster.power.units import PowerDomainId
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.budgets.layout_changes import ChangePlan
from esnode.power.budgets.nested_domains import nested_slots, racks_in
from esnode.power.budgets.unsupported_agents import require_supported_agents
from esnode.power.site.changes import occupied_layout
from esnode.sdk.base.context import PowerContext, fetch_context, poll_context
from esnode.sdk.base.errors import Rejected
from esnode.sdk.base.log import log_heads
from esnode.sdk.base.plan import Run
from esnode.sdk.base.rollout import (
    BudgetGoal,
    MemberGoal,
)
from esnode.sdk.base.session import Session
from esnode.sdk.power.budgets import BudgetChangePlan
from esnode.sdk.power.fallback import PlanWithFallback
from esnode.sdk.power.members import has_reported, plan_one_join
from esnode.sdk.power.slots import apply_change, check_ledgers_run, fetch_domain, plan_layout


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class DomainGrowthPlan(PlanWithFallback):
    """New racks for a domain. Their nodes are parked between the two steps."""

    context: PowerContext
    domain_id: PowerDomainId
    budget: BudgetChangePlan
    """The change to the domain's budget, which is signed first."""
    effect: ChangePlan | None
    """None if the slots exist already."""
    joins: tuple[tuple[InventoryNode, str], ...]
    """Each node with its slot."""
    unfixed: tuple[str, ...] = ()
    """The static loads of fixed racks that become members."""

    def _domain(self) -> tuple[PowerDomainId, Layout]:
        layout = self.budget.config.layout
        return self.domain_id, layout.applying(self.effect.change) if self.effect else layout

    def occupied_layout(self) -> Layout:
        """Return the layout with only the slots that will have a node."""
        _, layout = self._domain()
        joining = {slot: machine.node_id for machine, slot in self.joins}
        slots = (
            replace(slot, node_id=joining.get(slot.name, slot.node_id))
            for slot in occupied_layout(self.budget.config, layout).slots
            if slot.name not in self.unfixed
        )
        return replace(layout, slots=tuple(slots))

    def _execute(self, run: Run) -> bool:
        session = run.session
        context = self.context
        domain_id = self.domain_id
        if self.budget.effect is not None:
            run.append_power("budget", self.budget.effect.command, context, is_last=False)
            context = fetch_context(session)
        if self.effect is not None:
            change = self.effect.change
            covered = self.effect.covered
            apply_change(run, context, change, is_last=not self.joins, covered=covered)
        for machine, slot in self.joins:
            last_machine, _ = self.joins[-1]
            self._join(run, machine, slot, is_last=machine is last_machine)
        members = [MemberGoal(domain_id, str(node.node_id), node.name) for node in self.machines]
        if self.unfixed:  # a rack's static load may go only once its nodes obey the domain
            failure = "a rack still counts as a static load too ({}); run this again"
            run.wait_for(*members, failure=failure, seconds=run.step_timeout_seconds)
            removal = ChangePrepared(domain_id=domain_id, removed=self.unfixed)
            context = poll_context(
                session, fetch_context(session), partial(self._lists_all, session)
            )
            covered = plan_layout(session, context, removal).effect.covered
            apply_change(run, context, removal, covered=covered)
        config = domain_configs_of(session.read_log().log, include_removed=True)[domain_id]
        results = run.wait_for(
            *members,
            BudgetGoal(domain_id, config.version.sequence),
            failure="the racks are added, but the budget is not enforced yet ({}); see "
            f"`esnode power status {domain_id}`",
        )
        return all(result.holds for result in results)

    @property
    def machines(self) -> list[InventoryNode]:
        """The nodes that join, now or in an earlier attempt."""
        holders = self.budget.config.holders
        earlier = (
            node
            for node in self.context.machines
            if rack_domain_id(node.rack) in self.unfixed and node.node_id in holders
        )
        return [*earlier, *(node for node, _ in self.joins)]

    def _lists_all(self, session: Session, context: PowerContext) -> bool:
        """Whether the view from which a change is planned has the new members. It can lag."""
        reporting = fetch_domain(session, context, self.domain_id).reporting_nodes
        return all(machine.node_id in reporting for machine in self.machines)

    def _join(self, run: Run, machine: InventoryNode, slot: str, *, is_last: bool) -> None:
        session = run.session
        domain_id = self.domain_id
        context = poll_context(
            session,
            fetch_context(session),
            lambda snapshot: has_reported(
                session, snapshot, snapshot.domain_configs[domain_id], machine.node_id.hex()
            ),
        )
        config = context.domain_configs[domain_id]
        if not config.has_slot(machine.node_id):
            command = plan_one_join(session, context, config, machine, slot, None).command
            run.append_power(f"join {machine.node_id}", command, context, is_last=is_last)


def plan_growth(
    session: Session, budget: BudgetChangePlan, racks: Sequence[DomainConfig]
) -> DomainGrowthPlan | BudgetChangePlan:
    """Extend the change of a domain's budget by the racks and nodes that it lacks, if any."""
    context = budget.context
    config = budget.config
    present = racks_in(config, context.machines)
    machines = context.machines

    # A fixed rack that becomes a member loses its static load.
    unfixed = tuple(rack.domain_id for rack in racks if config.layout.slot(rack.domain_id))

    # A new rack adds its slots, and every rack adds those of its nodes that the domain lacks.
    slots = []
    joins = []
    for rack in racks:
        is_new = domain_argument(rack.domain_id) not in present
        if not is_new and rack.layout.pending:
            continue
        for slot in nested_slots(rack):
            node_id = None if slot.node is None else NodeId.parse(slot.node)
            if is_new:
                owner = node_id if slot.is_static else None
                slots.append(
                    Slot(
                        name=slot.name,
                        floor_watts=slot.floor_watts,
                        node_id=owner,
                        is_static=slot.is_static,
                    )
                )
            if node_id is None or slot.is_static or config.has_slot(node_id):
                continue
            machine = next((node for node in machines if node.node_id == node_id), None)
            is_up = machine is not None and machine.is_reporting
            if is_new and not is_up:
                raise Rejected(
                    f"{context.names.get(node_id, node_id.short)} of {rack.domain_id} is down, and "
                    f"would run outside {config.domain_id}. Start its agent, or recover it first"
                )
            if machine is not None and is_up and (is_new or config.layout.slot(slot.name)):
                joins.append((machine, slot.name))
    if not (slots or joins or unfixed):
        return budget
    require_supported_agents(machines)
    if config.is_removed:
        raise Rejected(f"{config.domain_id} has no budget; set one without --racks first")
    if joins:
        check_ledgers_run(session, context, config, None)
    layout = None
    if slots:
        # Plan the slots against the new budget, which is signed first.
        changed = replace(config, budget_watts=budget.watts, peak_watts=budget.peak_watts)
        assumed = replace(
            context, domain_configs={**context.domain_configs, config.domain_id: changed}
        )
        layout = plan_layout(
            session, assumed, ChangePrepared(domain_id=config.domain_id, slots=tuple(slots))
        )
    warnings = [*budget.warnings, *(layout.warnings if layout else ())]
    if joins:
        warnings.append("the new nodes are parked for a few seconds, and start at their floors")
    return DomainGrowthPlan(
        steps=(
            *budget.steps,
            *(layout.steps if layout else ()),
            *(f"add {node.name} to slot {slot} of {config.domain_id}" for node, slot in joins),
            *(f"remove the static load {name} from {config.domain_id}" for name in unfixed),
        ),
        warnings=tuple(dict.fromkeys(warnings)),
        log_heads=log_heads(context.log),
        context=context,
        domain_id=config.domain_id,
        budget=budget,
        effect=layout.effect if layout else None,
        joins=tuple(joins),
        unfixed=unfixed,
    )
