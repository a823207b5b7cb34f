"""Plans what `esnode power budget set` will sign. Planning reads the cluster, and signs nothing."""

from dataclasses import dataclass
from typing import NamedTuple

from cluster.power.domain_ids import domain_id_of
from esnode.cli.power.budget_set.request import BudgetRequest, RequestedSetting
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.options import note
from esnode.cli.shared.text import echo, fitted
from esnode.power.wiring.coverage import rack_arithmetic, rating_summary, unused_banks_note
from esnode.power.wiring.model import Wiring
from esnode.sdk.base.context import fetch_context
from esnode.sdk.base.errors import translated
from esnode.sdk.operator import Operator
from esnode.sdk.power.breakers import (
    BreakerPlan,
    plan_breaker,
    rating_of_wiring,
    recorded_rating,
    wiring_after,
)
from esnode.sdk.power.budgets import BudgetChangePlan, FirstBudgetPlan
from esnode.sdk.power.domain_growth import DomainGrowthPlan
from esnode.sdk.power.fallback import with_fallback

AnyBudgetPlan = FirstBudgetPlan | BudgetChangePlan | DomainGrowthPlan


@dataclass(frozen=True, kw_only=True)
class BudgetChange:
    """The plans of one command. The breaker comes first, so that agents can check the budget."""

    request: BudgetRequest
    watts: int
    rating_watts: int | None
    """The full rating of the stated or recorded breaker."""
    breaker: BreakerPlan
    budget: AnyBudgetPlan
    warnings: tuple[str, ...]

    @property
    def is_in_place(self) -> bool:
        """Whether the budget, its fallback, its breaker and its circuits are as requested."""
        if not isinstance(self.budget, BudgetChangePlan) or self.budget.effect is not None:
            return False
        return not (self.budget.steps or self.breaker.steps or self.breaker.circuits)


class _MergedWiring(NamedTuple):
    """The stated wiring, with the signed banks and cords that the options need not repeat."""

    wiring: Wiring | None
    setting: RequestedSetting
    warnings: list[str]


def plan_change(
    operator: Operator,
    request: BudgetRequest,
    stated: RequestedSetting,
    *,
    is_wide: bool,
    is_stderr: bool,
) -> BudgetChange:
    """Plan the request. A breaker's rating is printed first, because it can explain a refusal."""
    wiring, setting, warnings = _merge_wiring(
        operator, request, stated, is_wide=is_wide, is_stderr=is_stderr
    )
    if request.feeds and wiring:
        # The library knows only the recorded breaker, so the feeds of a stated one are added here.
        budget = _plan_budget(operator, request, setting._replace(fallback_watts=None), feeds=None)
        assert setting.peak_watts != "breaker"
        with translated():
            budget = with_fallback(
                operator._session,
                budget,
                setting.fallback_watts,
                request.feeds,
                (setting.watts, setting.peak_watts),
                request.keep_cut,
                wiring,
            )
    else:
        budget = _plan_budget(operator, request, setting, feeds=request.feeds)
    rating = setting.rating or recorded_rating(budget.context, request.rack)
    states_feeds = bool(request.feeds or request.fallback)
    breaker = plan_breaker(operator._session, budget, wiring, states_feeds=states_feeds)
    return BudgetChange(
        request=request,
        watts=setting.watts,
        rating_watts=rating.full_watts if rating else None,
        breaker=breaker,
        budget=budget,
        warnings=(*warnings, *breaker.warnings),
    )


def _merge_wiring(
    operator: Operator,
    request: BudgetRequest,
    stated: RequestedSetting,
    *,
    is_wide: bool,
    is_stderr: bool,
) -> _MergedWiring:
    if request.wiring is None:
        return _MergedWiring(None, stated, [])
    wiring, warnings = wiring_after(operator._session, request.rack, request.wiring)
    shown = request.wiring.wiring if warnings else wiring
    rating = rating_of_wiring(request.rack, shown)  # the signed banks and cords can lower it
    setting = request.setting_under(rating)
    context = fetch_context(operator._session)
    if is_wide or domain_id_of(context.domain_name(request.rack)) in context.all_domain_configs:
        echo(f"{rack_arithmetic(shown)}\n", err=is_stderr)
    else:
        echo(fitted(rating_summary(shown, rating), indent=2) + "\n", err=is_stderr)
    if advice := unused_banks_note(shown):
        note(advice)
    return _MergedWiring(wiring, setting, warnings)


def _plan_budget(
    operator: Operator, request: BudgetRequest, setting: RequestedSetting, *, feeds: str | None
) -> AnyBudgetPlan:
    if request.racks is None:
        return operator.plan_budget(
            request.rack,
            setting.watts,
            peak_watts=setting.peak_watts,
            if_changed=request.if_changed,
            keep_cut=request.keep_cut,
            min_nodes=request.min_nodes,
            fallback_watts=setting.fallback_watts,
            feeds=feeds or (),
        )
    if request.min_nodes:
        fail("--min-nodes applies to a rack's first budget, not to --racks", code=EXIT_USAGE)
    if setting.peak_watts == "breaker":
        fail("with --racks, --peak breaker needs --breaker; otherwise give watts", code=EXIT_USAGE)
    return operator.plan_domain(
        request.rack,
        request.racks,
        setting.watts,
        peak_watts=setting.peak_watts,
        if_changed=request.if_changed,
        keep_cut=request.keep_cut,
        fallback_watts=setting.fallback_watts,
        feeds=feeds or (),
    )
