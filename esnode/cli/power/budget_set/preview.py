"""Prints what a planned change of a budget will do, and words the question that confirms it."""

from dataclasses import dataclass

from cluster.power.domain_ids import domain_argument
from esnode.cli.power.budget_set.change import BudgetChange
from esnode.cli.power.previews import (
    preview_budget,
    preview_first_budget,
    preview_restored_budget,
    summarize_first_budget,
)
from esnode.cli.shared.options import note
from esnode.cli.shared.text import echo, fitted
from esnode.client import AgentEndpoint
from esnode.sdk.base.text import budget_text
from esnode.sdk.power.budgets import BudgetChangePlan, FirstBudgetPlan
from esnode.sdk.power.domain_growth import DomainGrowthPlan
from esnode.sdk.previews.slowdown import preview_budget_slowdown, preview_fallback_slowdown
from esnode.views.text.slowdown import fallback_slowdown_text, slowdown_text


@dataclass(frozen=True, kw_only=True)
class Preview:
    """The preview of one change. Each part is printed as soon as its nodes have been read."""

    change: BudgetChange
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
            self._print(*self.change.breaker.steps, str(plan))
            question = f"Extend {plan.domain_id}?"
        elif plan.effect is None:
            question = self._show_same_budget(plan)
        else:
            question = self._show_new_budget(plan)
        self._show_fallback()
        if circuits := self.change.breaker.circuits:
            self._print("", *circuits.steps)
        for line in self.change.warnings:
            self._print(fitted(f"! {line}", indent=2))
        return question

    def _show_first_budget(self, plan: FirstBudgetPlan) -> str:
        name = domain_argument(self.change.request.rack)
        is_rack = self.change.request.racks is None
        slowdown = self._slowdown(plan, is_brief=not self.is_wide)
        describe = preview_first_budget if self.is_wide else summarize_first_budget
        self._print(describe(plan.effect, slowdown, plan.peak_watts))
        command = f"esnode power slot add {name if is_rack else 'RACK'} NAME --static W"
        note(f"note: add switches and other loads with `{command}`")
        subject = f"rack {name}" if is_rack else name
        text = budget_text(self.change.watts, plan.peak_watts)
        return f"Create a budget of {text} for {subject}?"

    def _show_same_budget(self, plan: BudgetChangePlan) -> str:
        domain_id = plan.config.domain_id
        if plan.steps:
            return f"Change the fallback of {domain_id}?"
        if not self.change.breaker.steps:
            return f"Change the circuits of {domain_id}?"
        self._print(*self.change.breaker.steps)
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
