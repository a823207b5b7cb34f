"""Adds a rack's wiring to the plans that set or remove its budget.

Setting a budget can also record the rack's breaker. Removing a budget must also remove the budgets
of the rack's circuits.

Terms:

- A *circuit* is a phase or bank inside a rack, with a budget of its own. The rack's signed *wiring*
  lists its breaker, its circuits and the loads on each.
- With a *peak*, the caps may total more than the budget, which then bounds each minute's mean draw.
- A *parked* node is held at its lowest power limits, and starts no new work.
"""

from dataclasses import dataclass

from cluster.base.structs import replace
from cluster.rack.domain_ids import domain_argument, is_rack_domain
from cluster.rack.ledger.layout import Layout
from esnode.power._unmet.rack import UnmetCondition
from esnode.power._wiring.conditions import (
    WiredNode,
    WiringFacts,
    describe_excess,
    wiring_conditions,
)
from esnode.power._wiring.domains import (
    SignedWiring,
    circuit_configs,
    rack_tag,
    rack_tag_in,
    signed_wiring,
)
from esnode.power._wiring.model import CircuitKind, Wiring
from esnode.power._wiring.ratings import Rating, rating_of
from esnode.power._wiring.record import wiring_of
from esnode.power._wiring.steps import WiringStep, record_step, removal_step
from esnode.power.admin.breakers import Breaker
from esnode.sdk._budgets import (
    BudgetChangePlan,
    BudgetRemovalPlan,
    FirstBudgetPlan,
    plan_budget_removal,
    planned_setting,
)
from esnode.sdk._circuits import apply_steps, check_bounds, refuse_circuit
from esnode.sdk._context import PowerContext, fetch_context
from esnode.sdk._errors import InvalidRequest
from esnode.sdk._plan import Plan, Run
from esnode.sdk._session import Session


def planned_wiring_conditions(
    context: PowerContext, rack: str, wiring: Wiring, layout: Layout, budget: tuple[int, int | None]
) -> list[UnmetCondition]:
    """Return what a rack's wiring would leave unmet, once its circuits follow the wiring."""
    budget_watts, peak_watts = budget
    capped = {slot.node_id for slot in layout.slots if not slot.is_static}
    return wiring_conditions(
        WiringFacts(
            rack=rack,
            signed=SignedWiring(wiring, {}),
            layout=layout,
            budget_watts=budget_watts,
            peak_watts=peak_watts,
            nodes={
                node.node_id: WiredNode(node.name, node.highest_watts)
                for node in context.machines
                if node.node_id in capped
            },
        )
    )


def recorded_rating(context: PowerContext, name: str) -> Rating | None:
    """Return what the recorded breaker of a rack, phase or bank carries; None without one."""
    name = domain_argument(context.domain_name(name))
    if not (tag := rack_tag_in(name)):
        breaker = wiring_of(context.log.log, name).breaker
        return None if breaker is None else rating_of(breaker)
    for rack in context.rack_domains:
        if rack_tag(rack) == tag:
            signed = signed_wiring(context.log.log, rack)
            for circuit, config in signed.configs.items():
                if config.domain_id == name:
                    return signed.wiring.rating(circuit)
    return None


def breaker_peak(session: Session, name: str, budget_watts: int) -> int:
    """Return the full rating of a domain's recorded breaker, as the peak of this budget."""
    rating = recorded_rating(fetch_context(session), name)
    if rating is None:
        raise InvalidRequest(
            f"no breaker is recorded for {name}, so --peak breaker needs --breaker; otherwise "
            "give watts"
        )
    if budget_watts >= rating.full_watts:
        raise InvalidRequest(
            f"the recorded breaker of {name} is rated for {rating.full_watts:,} W, which leaves no "
            f"room for a peak above {budget_watts:,} W; lower the budget, or omit --peak"
        )
    return rating.full_watts


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class BreakerPlan(Plan):
    """Records a rack's breaker, so that agents can check later budgets against it."""

    record: WiringStep | None = None
    """The step that signs the new wiring; None if the wiring does not change."""

    def _execute(self, run: Run) -> bool:
        apply_steps(run, [self.record] if self.record else [])
        return False


def plan_breaker(
    budget: FirstBudgetPlan | BudgetChangePlan, breaker: Breaker | None, *, is_spread: bool
) -> BreakerPlan:
    """Plan what `power budget set` adds to a budget: the stated breaker, and the warnings.

    `is_spread` states that each node draws evenly from all three phases.
    """
    context = budget.context
    domain, setting = planned_setting(budget)
    if not is_rack_domain(domain.domain_id):
        if is_spread:
            raise InvalidRequest("--spread describes the nodes of a rack; leave it out")
        if (rating := recorded_rating(context, domain.domain_id)) is None:
            return BreakerPlan(steps=())
        excess = describe_excess(domain.domain_id, setting.budget_watts, setting.peak_watts, rating)
        return BreakerPlan(
            steps=(), warnings=tuple(f"the breaker can trip: {line}" for line in excess)
        )
    rack = domain_argument(domain.domain_id)
    signed = wiring_of(context.log.log, rack)
    wiring = signed
    warnings = []
    if breaker is not None and signed.circuits_of(CircuitKind.PHASE):
        # The phases' budgets follow from the breaker, and only a site file changes them together.
        if is_spread or not _has_same_rating(breaker, signed.breaker):
            warnings.append(
                f"{rack} keeps the breaker and the phases of its site file; change them there, and "
                "run `esnode power site apply`"
            )
    elif breaker is not None:
        is_spread = breaker.phases == 3 and (is_spread or signed.is_spread)
        wiring = replace(signed, breaker=breaker, is_spread=is_spread)
    planned = setting.budget_watts, setting.peak_watts
    conditions = planned_wiring_conditions(context, rack, wiring, setting.layout, planned)
    warnings += (condition.text for condition in conditions)
    if wiring == signed:
        return BreakerPlan(steps=(), warnings=tuple(warnings))
    record = record_step(rack, wiring)
    return BreakerPlan(steps=(record.line,), warnings=tuple(warnings), record=record)


def _has_same_rating(first: Breaker, second: Breaker | None) -> bool:
    return (
        second is not None
        and first.phases == second.phases
        and first.rating_watts == second.rating_watts
        and first.continuous_watts == second.continuous_watts
    )


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class RackRemovalPlan(BudgetRemovalPlan):
    """The removal of a rack's budget, together with those of its phases and banks."""

    circuits: tuple[WiringStep, ...]

    def _execute(self, run: Run) -> bool:
        apply_steps(run, self.circuits)
        return super()._execute(run)


def plan_removal_with_circuits(session: Session, name: str) -> BudgetRemovalPlan:
    """Plan the removal of a budget. A rack's circuits would otherwise keep its nodes capped."""
    plan = plan_budget_removal(session, name)
    context = plan.context
    domain_id = plan.config.domain_id
    refuse_circuit(
        context,
        domain_id,
        "Its nodes would be parked without it, so remove it from the site file, and run "
        "`esnode power site apply --prune`",
    )
    rack = domain_argument(domain_id)
    signed = wiring_of(context.log.log, rack)
    configs = circuit_configs(rack, context.domain_configs) if is_rack_domain(domain_id) else []
    if not (configs or signed.circuits):
        return plan
    session.require_operator()
    steps = [record_step(rack, replace(signed, circuits=()))] if signed.circuits else []
    steps += (removal_step(rack, config.domain_id, "with its rack") for config in configs)
    for step in steps:
        check_bounds(session, context, step)
    note = "the rack's phases and banks lose their budgets too; the site file restores them"
    return RackRemovalPlan(
        steps=(*(step.line for step in steps), *plan.steps),
        warnings=(*plan.warnings, note),
        log_heads=plan.log_heads,
        context=context,
        config=plan.config,
        command=plan.command,
        notes=(*plan.notes, note),
        released_nodes=plan.released_nodes,
        circuits=tuple(steps),
    )
