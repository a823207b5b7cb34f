"""Prints what a planned change of a budget will do, and words the question that confirms it."""

from dataclasses import dataclass

from cluster.power.domain_ids import domain_argument, domain_id_of
from esnode.cli.power.previews import (
    preview_budget,
    preview_first_budget,
    preview_restored_budget,
    summarize_first_budget,
)
from esnode.cli.shared.options import note
from esnode.cli.shared.text import echo, fitted
from esnode.client import AgentEndpoint
from esnode.power.wiring.coverage import rack_arithmetic, rating_summary, unused_banks_note
from esnode.sdk.base.context import fetch_context
from esnode.sdk.base.session import Session
from esnode.sdk.base.text import budget_text
from esnode.sdk.power.budget_request import RatedRequest
from esnode.sdk.power.budget_set import BudgetSetPlan
from esnode.sdk.power.budgets import BudgetChangePlan, FirstBudgetPlan
from esnode.sdk.power.domain_growth import DomainGrowthPlan
from esnode.sdk.previews.slowdown import preview_budget_slowdown, preview_fallback_slowdown
from esnode.views.text.power.slowdown import fallback_slowdown_text, slowdown_text


def show_rating(session: Session, rated: RatedRequest, *, is_wide: bool, is_stderr: bool) -> None:
    """Print what a stated breaker carries. For a first budget, a summary is enough."""
    if rated.wiring is None:
        return
    wiring = rated.wiring.rated
    context = fetch_context(session)
    domain_id = domain_id_of(context.domain_name(rated.request.name))
    if is_wide or domain_id in context.all_domain_configs:
        echo(f"{rack_arithmetic(wiring)}\n", err=is_stderr)
    else:
        echo(fitted(rating_summary(wiring, rated.wiring.rating), indent=2) + "\n", err=is_stderr)
    if advice := unused_banks_note(wiring):
        note(advice)


@dataclass(frozen=True, kw_only=True)
class Preview:
    """The preview of one change. Each part is printed as soon as its nodes have been read."""

    rated: RatedRequest
    change: BudgetSetPlan
    endpoint: AgentEndpoint
    reads_other_racks: bool
    is_wide: bool
    is_stderr: bool

    def show(self) -> str:
        """Print the preview, and return the question to confirm."""
        plan = self.change.budget
        if isinstance(plan, FirstBudgetPlan):
            question = self._show_first_budget(plan)
        elif isinstance(plan, DomainGrowthPlan):
            question = self._show_growth(plan)
        elif plan.effect is None:
            question = self._show_same_budget(plan)
        else:
            question = self._show_new_budget(plan)
        self._show_fallback()
        if circuits := self.change.circuits:
            self._print("", *circuits.steps)
        for line in self.change.wiring_warnings:
            self._print(fitted(f"! {line}", indent=2))
        return question

    def _show_first_budget(self, plan: FirstBudgetPlan) -> str:
        name = domain_argument(self.rated.request.name)
        is_rack = self.rated.request.racks is None
        slowdown = self._slowdown(plan, is_brief=not self.is_wide)
        describe = preview_first_budget if self.is_wide else summarize_first_budget
        self._print(describe(plan.effect, slowdown, plan.peak_watts))
        command = f"esnode power slot add {name if is_rack else 'RACK'} NAME --static W"
        note(f"note: add switches and other loads with `{command}`")
        subject = f"rack {name}" if is_rack else name
        text = budget_text(self.rated.watts, plan.peak_watts)
        return f"Create a budget of {text} for {subject}?"

    def _show_growth(self, plan: DomainGrowthPlan) -> str:
        parts = (part for part in self.change.parts if part is not self.change.circuits)
        steps = (line for part in parts for line in part.steps)
        self._print(*steps, *(f"! {line}" for line in plan.warnings))
        return f"Extend {plan.domain_id}?"

    def _show_same_budget(self, plan: BudgetChangePlan) -> str:
        domain_id = plan.config.domain_id
        if plan.fallback and plan.fallback.after != plan.fallback.before:
            return f"Change the fallback of {domain_id}?"
        if not self.change.breaker_steps:
            return f"Change the circuits of {domain_id}?"
        self._print(*self.change.breaker_steps)
        return f"Record the breaker of {domain_id}?"

    def _show_new_budget(self, plan: BudgetChangePlan) -> str:
        config, context, effect = plan.config, plan.context, plan.effect
        assert effect is not None
        slowdown = self._slowdown(plan)
        describe = preview_restored_budget if config.is_removed else preview_budget
        self._print(describe(effect, context.names, slowdown))
        text = budget_text(plan.watts, plan.peak_watts)
        if config.peak_watts is not None and plan.peak_watts is None:
            text += " and remove its peak"
        if effect.parked:
            text += f", which parks {len(effect.parked)} nodes"
        return f"Set the budget of {config.domain_id} to {text}?"

    def _show_fallback(self) -> None:
        plan = self.change.budget
        step = plan.fallback
        if not step:
            return
        if not isinstance(plan, DomainGrowthPlan):  # whose text includes it
            self._print("", f"FALLBACK: {step}", *(f"! {line}" for line in step.notes))
        if step.after and step.layout and step.after != step.before:
            machines = plan.context.machines
            preview = preview_fallback_slowdown(self.endpoint, machines, step.layout, step.after)
            self._print("", fallback_slowdown_text(preview))

    def _slowdown(self, plan: FirstBudgetPlan | BudgetChangePlan, *, is_brief: bool = False) -> str:
        preview = preview_budget_slowdown(
            self.endpoint,
            plan,
            self.change.rating_watts,
            reads_other_racks=self.reads_other_racks,
            is_brief=is_brief,
        )
        return slowdown_text(preview, with_chart=not is_brief)

    def _print(self, *lines: str) -> None:
        echo("\n".join(lines), err=self.is_stderr)
