"""Plans a request for one domain's budget, together with its breaker, fallback and circuits.

`power budget set` and the library both plan here. Unlike a site file, a request is not compared
with other racks, so a cut that answers an emergency does not wait for them.
"""

from dataclasses import dataclass

from esnode.power.budgets.order import Stage, fallback_stage, in_order
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.session import Session
from esnode.sdk.power.breakers import CircuitsPlan, plan_wiring, recorded_rating
from esnode.sdk.power.budget_request import RatedRequest
from esnode.sdk.power.budgets import BudgetChangePlan, FirstBudgetPlan, plan_budget
from esnode.sdk.power.domain_growth import DomainGrowthPlan
from esnode.sdk.power.domains import plan_domain
from esnode.sdk.power.fallback import FallbackPlan, with_fallback

_BudgetPlan = FirstBudgetPlan | BudgetChangePlan | DomainGrowthPlan


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class BudgetSetPlan(Plan):
    """A domain's budget, and whatever must change with it."""

    parts: tuple[Plan, ...]
    """The plans to apply, in order. They include `budget` and `circuits`."""
    budget: _BudgetPlan
    circuits: CircuitsPlan | None
    breaker_steps: tuple[str, ...]
    wiring_warnings: tuple[str, ...]
    """The last of `warnings`."""
    rating_watts: int | None
    """The full rating of the stated or recorded breaker."""

    def _execute(self, run: Run) -> bool:
        holds = {}
        for part in self.parts:
            holds[part] = run.execute_part(part)
            if part is self.budget and self.budget.fallback:
                self.budget.fallback.confirm(run)  # before any circuit is raised
        return holds[self.budget] and (self.circuits is None or holds[self.circuits])


def plan_budget_set(session: Session, rated: RatedRequest) -> BudgetSetPlan:
    """Plan every record that a request needs."""
    request, stated = rated.request, rated.wiring
    budget = with_fallback(
        session,
        _plan_watts(session, rated),
        request.fallback_watts,
        request.feeds,
        (rated.watts, rated.peak_watts),
        request.keep_cut,
        stated.after if stated and request.feeds else None,
    )
    wiring = plan_wiring(
        session,
        budget,
        stated.after if stated else None,
        states_feeds=bool(request.feeds) or request.fallback_watts is not None,
    )

    staged: list[tuple[Stage, Plan]] = [(Stage.BUDGET, budget)]
    if wiring.breaker:
        staged.append((Stage.BREAKER, wiring.breaker))
    if (step := budget.fallback) and step.before != step.after:
        fallback = FallbackPlan(steps=(str(step),), step=step, is_last=not budget.steps)
        staged.append((fallback_stage(step.after), fallback))
    if wiring.circuits:
        staged.append((Stage.CIRCUITS, wiring.circuits))
    parts = in_order(staged)

    wiring_warnings = (*(stated.warnings if stated else ()), *wiring.warnings)
    rating = (stated and stated.rating) or recorded_rating(budget.context, request.name)
    return BudgetSetPlan(
        steps=tuple(line for part in parts for line in part.steps),
        warnings=(*budget.warnings, *wiring_warnings),
        log_heads=budget.log_heads,
        parts=tuple(parts),
        budget=budget,
        circuits=wiring.circuits,
        breaker_steps=wiring.breaker.steps if wiring.breaker else (),
        wiring_warnings=wiring_warnings,
        rating_watts=rating.full_watts if rating else None,
    )


def _plan_watts(session: Session, rated: RatedRequest) -> _BudgetPlan:
    request = rated.request
    if request.racks is None:
        return plan_budget(
            session,
            request.name,
            rated.watts,
            peak_watts=rated.peak_watts,
            if_changed=request.if_changed,
            keep_cut=request.keep_cut,
            min_nodes=request.min_nodes,
        )
    return plan_domain(
        session,
        request.name,
        request.racks,
        rated.watts,
        peak_watts=rated.peak_watts,
        if_changed=request.if_changed,
        keep_cut=request.keep_cut,
    )
