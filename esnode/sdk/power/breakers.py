"""Adds the wiring to the plans that set or remove a budget.

Setting a budget can also record a breaker, banks and cords. Removing a budget must also remove the
budgets of its circuits. `esnode.power.wiring` defines the terms.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from cluster.base.structs import replace
from cluster.power.declarations import Declaration, encode_declaration
from cluster.power.domain_ids import domain_argument, domain_id_of, is_rack_domain
from cluster.power.ledger.fallback import Fallback, Origin, encode_fallback
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.nesting import rack_of_slot
from cluster.power.units import PowerDomainId
from esnode.base.inputs.errors import BadValue
from esnode.base.text import watts_text
from esnode.power.budgets.breakers import Breaker
from esnode.power.budgets.cuts import budgets_before_cuts
from esnode.power.budgets.order import Stage, fallback_stage, in_order
from esnode.power.budgets.unsupported_agents import require_supported_agents
from esnode.power.site.changes import occupied_layout
from esnode.power.unmet.rack import UnmetCondition
from esnode.power.wiring.advice import absent_agent_warnings, check_fits, rack_warnings
from esnode.power.wiring.busway import Busway, busway_rating
from esnode.power.wiring.conditions import (
    WiredNode,
    WiringFacts,
    describe_excess,
    is_own_domain,
    wiring_conditions,
)
from esnode.power.wiring.domains import circuit_configs
from esnode.power.wiring.electrical import circuit_rating, rack_rating
from esnode.power.wiring.ids import is_circuit_domain
from esnode.power.wiring.model import NO_BANKS, CircuitKind, Wiring
from esnode.power.wiring.ratings import Rating, phase_rating
from esnode.power.wiring.record import wiring_of
from esnode.power.wiring.second_feed import permitted_rating, second_feed_of
from esnode.power.wiring.signed import SignedBusway, SignedWiring, signed_wiring
from esnode.power.wiring.steps import CircuitPlan, WiringStep, record_step, removal_step
from esnode.power.wiring.table import StatedWiring, check_wiring
from esnode.power.wiring.wanted import Planned, PlannedSite
from esnode.sdk.base.context import PowerContext, fetch_context
from esnode.sdk.base.errors import InvalidRequest, translated
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.rollout import BudgetGoal
from esnode.sdk.base.session import Session
from esnode.sdk.base.text import budget_text
from esnode.sdk.power.budgets import (
    BudgetChangePlan,
    BudgetRemovalPlan,
    FirstBudgetPlan,
    plan_budget,
    plan_budget_removal,
    planned_setting,
)
from esnode.sdk.power.circuits import (
    apply_steps,
    check_bounds,
    circuit_owner,
    plan_owner,
    planned_site,
    refuse_circuit,
    steps_for,
    steps_for_layout,
)
from esnode.sdk.power.domain_growth import DomainGrowthPlan


def planned_wiring_conditions(
    context: PowerContext,
    rack: str,
    wiring: Wiring,
    layout: Layout,
    budget: tuple[int, int | None],
    busways: Iterable[Busway] = (),
    fallback: Fallback | None = None,
) -> list[UnmetCondition]:
    """Return what a rack's wiring would leave unmet, once its circuits follow the wiring."""
    budget_watts, peak_watts = budget
    node_ids = {slot.node_id for slot in layout.slots}
    # A busway's own budget is checked with its table.
    above = tuple(SignedBusway(busway, 0, None, {}) for busway in busways)
    return wiring_conditions(
        WiringFacts(
            rack=rack,
            signed=SignedWiring(wiring=wiring, busways=above),
            layout=layout,
            budget_watts=budget_watts,
            peak_watts=peak_watts,
            fallback=fallback,
            nodes={
                node.node_id: WiredNode(node.name, node.highest_watts)
                for node in context.machines
                if node.node_id in node_ids
            },
            is_planned=True,
        )
    )


def rating_of_wiring(name: str, wiring: Wiring) -> Rating | None:
    """Return what the breakers of a rack or a domain above racks carry; None without any."""
    return rack_rating(wiring) if is_rack_domain(domain_id_of(name)) else busway_rating(wiring)


def recorded_rating(context: PowerContext, name: str) -> Rating | None:
    """Return what the recorded breakers of any domain carry; None without one."""
    log = context.log.log
    name = domain_argument(context.domain_name(name))
    if not is_circuit_domain(name):
        return rating_of_wiring(name, wiring_of(log, name))
    if (owner := circuit_owner(context, name)) is None:
        return None
    wiring = wiring_of(log, owner)
    if not is_rack_domain(domain_id_of(owner)):
        return phase_rating(wiring.breaker) if wiring.breaker else None
    for circuit, config in signed_wiring(log, owner).configs.items():
        if config.domain_id == name and is_own_domain(owner, circuit, config):
            return circuit_rating(wiring, circuit)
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
            f"the recorded breaker of {name} is rated for {watts_text(rating.full_watts)}, which "
            f"leaves no room for a peak above {watts_text(budget_watts)}; lower the budget, or "
            "omit --peak"
        )
    return rating.full_watts


@translated()
def wiring_after(session: Session, name: str, stated: StatedWiring) -> tuple[Wiring, list[str]]:
    """Return the wiring that `power budget set` leaves a domain with, and warnings.

    Listed loads come from a site file, and only a site file changes them together with the breaker.
    """
    context = fetch_context(session)
    name = domain_argument(context.domain_name(name))
    signed = wiring_of(context.log.log, name)
    if not is_rack_domain(domain_id_of(name)):
        if stated.keys - {"breaker"}:
            raise InvalidRequest(
                "--spread, --cords, --banks and --pdus describe a rack; leave them out"
            )
        has_three_phases = stated.breaker is not None and stated.breaker.phases == 3
        return replace(stated.wiring, pdus=signed.pdus if has_three_phases else ()), []
    assert stated.breaker is not None
    if signed.circuits_of(CircuitKind.PHASE) or signed.plugs:
        wiring = signed
        changed_keys = stated.keys - {"breaker"}
        if stated.wiring.banks == NO_BANKS and not signed.states_banks:
            wiring = replace(signed, banks=NO_BANKS)
        if stated.wiring.banks == wiring.banks:
            changed_keys -= {"banks"}
        if not changed_keys and _has_same_rating(stated.breaker, signed.breaker):
            return wiring, []
        return wiring, [
            f"{name} keeps the breaker and the phases of its site file; change them there, and run "
            "`esnode power site apply`"
        ]
    if stated.breaker.phases == 1 and len(signed.lines) != 1:
        signed = replace(signed, is_spread=False, lines=())
    wiring, kept_keys = stated.over(signed)
    try:
        check_wiring(wiring)
    except BadValue as error:
        raise InvalidRequest(f"{name} {error} (it keeps its {', '.join(kept_keys)})") from None
    return wiring, []


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class BreakerPlan(Plan):
    """Records a wiring, so that agents can check the budget that follows, and later ones."""

    record: WiringStep

    def _execute(self, run: Run) -> bool:
        apply_steps(run, [self.record])
        return False


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class CircuitsPlan(Plan):
    """Gives the circuits of a domain the budgets that its signed wiring and its slots require."""

    domain_id: PowerDomainId
    following: tuple[CircuitPlan, ...] = ()
    """The existing circuits that begin or cease to use the second feed, or do so in a new ratio."""

    def _execute(self, run: Run) -> bool:
        for circuit in self.following:
            _follow_second_feed(run, circuit)
        context = fetch_context(run.session)
        config = context.domain_configs[self.domain_id]
        steps = steps_for_layout(run.session, context, config, occupied_layout(config))
        apply_steps(run, steps)
        configs = fetch_context(run.session).domain_configs
        changed = {step.domain_id for step in steps}.union(one.domain_id for one in self.following)
        changed &= configs.keys()
        results = run.wait_for(
            *(BudgetGoal(key, configs[key].version.sequence) for key in sorted(changed)),
            summary="budgets of circuits hold",
            failure="the budgets are signed, but only {}",
        )
        return all(result.holds for result in results)


class WiringPlans(NamedTuple):
    """What the wiring adds to a budget. A plan is None if it would change nothing."""

    warnings: tuple[str, ...]
    breaker: BreakerPlan | None = None
    circuits: CircuitsPlan | None = None


def _follow_second_feed(run: Run, circuit: CircuitPlan) -> None:
    """Sign the budget and the fallback that a circuit's use of the second feed requires."""
    assert circuit.existing is not None
    key = circuit.domain_id
    fallback = circuit.wanted.fallback
    steps: list[tuple[Stage, Callable[[], None]]] = [
        (Stage.BUDGET, partial(_sign_circuit_budget, run, circuit))
    ]
    if fallback is None or fallback != circuit.existing.fallback:
        statement = encode_fallback(key, fallback, Origin.FILE)
        sign_fallback = partial(run.append, f"fallback {key}", statement, is_last=False)
        steps.append((fallback_stage(fallback), sign_fallback))
    for sign in in_order(steps):
        sign()


def _sign_circuit_budget(run: Run, circuit: CircuitPlan) -> None:
    key = circuit.domain_id
    watts, peak_watts = circuit.wanted.budget
    plan = plan_budget(
        run.session, key, watts, peak_watts=peak_watts, if_changed=True, keep_cut=False, min_nodes=0
    )
    if plan.steps:
        assert isinstance(plan, BudgetChangePlan)
        assert plan.effect is not None
        # The declaration keeps a lower budget from counting as a cut.
        declaration = Declaration(domain_id=key, budget_watts=watts, peak_watts=peak_watts)
        run.append(f"declare {key}", encode_declaration(declaration), is_last=False)
        run.append_power(
            f"budget {key}", plan.effect.command, fetch_context(run.session), is_last=False
        )


def _following_circuits(
    context: PowerContext, site: PlannedSite, owner: str, plans: Iterable[CircuitPlan]
) -> list[CircuitPlan]:
    """Return the circuits whose use of the second feed changes. What was set by hand stays."""
    cuts = budgets_before_cuts(context.log.log)
    following = []
    for plan in plans:
        if (config := plan.existing) is None or config.domain_id in cuts:
            continue
        is_follower = config.fallback.follows if config.fallback else plan.wanted.fallback
        if is_follower and plan.changes_bounds:
            check_fits(site, owner, plan, plan.wanted.budget[0])
            following.append(plan)
    return following


@translated()
def plan_wiring(
    session: Session,
    budget: FirstBudgetPlan | BudgetChangePlan | DomainGrowthPlan,
    wiring: Wiring | None,
    *,
    states_feeds: bool = False,
) -> WiringPlans:
    """Plan the record of the `wiring_after` a budget, and the budgets of its circuits.

    If the request `states_feeds` or removes the fallback, the circuits follow that too.
    """
    context = budget.context
    if isinstance(budget, DomainGrowthPlan):
        domain, setting = planned_setting(budget.budget)
        setting = setting._replace(layout=budget.occupied_layout())
    else:
        domain, setting = planned_setting(budget)
    domain_id = domain.domain_id
    name = domain_argument(domain_id)
    layout, budget_watts, peak_watts, _ = setting
    signed = wiring_of(context.log.log, name)
    if wiring is None or is_circuit_domain(name):
        wiring = signed

    step = budget.fallback
    fallback = step.after if step else None
    warnings = list[str]()
    if is_rack_domain(domain_id):
        conditions = planned_wiring_conditions(
            context, name, wiring, layout, (budget_watts, peak_watts), fallback=fallback
        )
        warnings += (condition.text for condition in conditions)
    elif rating := rating_of_wiring(name, wiring) or recorded_rating(context, name):
        excess = describe_excess(
            domain_id, budget_watts, peak_watts, permitted_rating(rating, fallback)
        )
        warnings += (f"the breaker can trip: {line}" for line in excess)

    # A plain change of the watts, which may answer an emergency, must not depend on the circuits.
    has_new_loads = domain_id not in context.domain_configs or isinstance(budget, DomainGrowthPlan)
    changes_feeds = states_feeds and step is not None and not is_circuit_domain(name)
    changes_feeds &= any(one and one.restores_rating for one in (fallback, step and step.before))
    if wiring == Wiring() or (wiring == signed and not (has_new_loads or changes_feeds)):
        return WiringPlans(tuple(warnings))
    require_supported_agents(context.machines)
    racks = {rack_of_slot(slot.name) for slot in layout.slots} - {""}
    planned = Planned(
        wiring=wiring,
        layout=layout,
        is_strict=peak_watts is None,
        racks=(*sorted(racks),),
        second_feed=second_feed_of(domain_id, fallback, budget_watts, peak_watts),
    )
    steps = steps_for(session, context, domain_id, planned)
    site = planned_site(context, {domain_id: planned})
    if is_rack_domain(domain_id):
        warnings += rack_warnings(site, name)
    record = None if wiring == signed else record_step(name, wiring)
    plans = plan_owner(session, context, site, name).plans if changes_feeds else []
    following = _following_circuits(context, site, name, plans)
    warnings += absent_agent_warnings(site, plans)
    lines = (
        *(
            f"set the budget of {one.domain_id} to {budget_text(*one.wanted.budget)}, and its "
            f"fallback to {one.wanted.fallback or 'none'}"
            for one in following
        ),
        *(one.line for one in steps if one != record),
    )
    circuits = CircuitsPlan(steps=lines, domain_id=domain_id, following=tuple(following))
    return WiringPlans(
        tuple(warnings),
        breaker=BreakerPlan(steps=(record.line,), record=record) if record else None,
        circuits=circuits if lines else None,
    )


def _has_same_rating(first: Breaker, second: Breaker | None) -> bool:
    return (
        second is not None
        and first.phases == second.phases
        and first.rating_watts == second.rating_watts
        and first.continuous_watts == second.continuous_watts
    )


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class RackRemovalPlan(BudgetRemovalPlan):
    """The removal of a rack's or a busway's budget, together with those of its circuits."""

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
    configs = circuit_configs(rack, context.domain_configs)
    if not (configs or signed.circuits):
        return plan
    session.require_operator()
    steps = [record_step(rack, replace(signed, circuits=()))] if signed.circuits else []
    steps += (removal_step(config.domain_id, f"with that of {rack}") for config in configs)
    for step in steps:
        check_bounds(session, context, step)
    circuits = "the rack's phases and banks" if is_rack_domain(domain_id) else "its lines"
    note = f"{circuits} lose their budgets too; the site file restores them"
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
