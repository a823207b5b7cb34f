"""Rehearses a lost feed: a temporary limit under which the agents apply a domain's fallback.

No feed is switched off, so the measured time leaves out how long a meter takes to show the loss.
"""

from dataclasses import dataclass, fields

from cluster.base.structs import replace
from cluster.power.domain_ids import domain_argument
from cluster.power.ledger.domain_config import DomainConfig
from esnode.base.clock import monotonic_seconds
from esnode.base.inputs.errors import shortened_list
from esnode.power.budgets.budgets import find_domain_config
from esnode.sdk.base.context import PowerContext, fetch_context, read_domain_power
from esnode.sdk.base.errors import Rejected, translated
from esnode.sdk.base.plan import Run
from esnode.sdk.base.rollout import FallbackGoal
from esnode.sdk.base.session import Session
from esnode.sdk.curtailment.limits import LimitPlan, plan_limit

_POLL_SECONDS = 0.2


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class RehearsalPlan(LimitPlan):
    """A limit that applies the fallbacks of a domain and its circuits, and times their effect."""

    goals: tuple[FallbackGoal, ...]
    needs_reaction: bool
    """Otherwise the caps fit the fallback at all times, and only the mean draw must fall."""

    def _execute(self, run: Run) -> bool:
        signing = run.without_waiting()
        began_seconds = monotonic_seconds()
        try:
            super()._execute(signing)
        finally:
            run.records += signing.records
            run.limit_id = signing.limit_id
        if not run.timeout_seconds:
            return False
        run.poll_seconds = min(run.poll_seconds, _POLL_SECONDS)
        run.wait_for(
            *self.goals,
            summary="budgets have their caps within the fallback",
            failure="the rehearsal failed: only {}",
        )
        seconds = monotonic_seconds() - began_seconds
        owner, *circuits = (domain_argument(goal.domain_id) for goal in self.goals)
        subject = f"{owner} and {shortened_list(circuits)}" if circuits else owner
        if self.needs_reaction:
            result = (
                f"the caps of {subject} were confirmed within the fallback after {seconds:.1f} s. "
                "A real loss adds the meter's own delay, its polling interval and up to 2 s"
            )
        else:
            result = (
                f"the caps of {subject} always fit one feed, so no reaction was timed. For the "
                f"mean draw, run `esnode power limit report {run.limit_id}` afterwards"
            )
        run.session.report("status", result)
        return True


@translated()
def plan_rehearsal(
    session: Session, name: str, *, until: str | None, duration_seconds: float | None, reason: str
) -> RehearsalPlan:
    """Plan a rehearsal that starts when it is applied."""
    context = fetch_context(session)
    name = domain_argument(context.domain_name(name))
    config = find_domain_config(name, context.domain_configs, context.racks)
    fallback = config.fallback
    if fallback is None:
        raise Rejected(f"{name} has no fallback, so a lost feed changes nothing; state its `feeds`")
    if fallback.follows is not None:
        raise Rejected(f"{name} follows {domain_argument(fallback.follows)}; rehearse that instead")
    _check_ready(session, context, config)
    plan = plan_limit(
        session,
        [name],
        min(fallback.watts, config.budget_watts),
        start="now",
        until=until,
        duration_seconds=duration_seconds,
        ramp_seconds=0,
        is_daily=False,
        is_mean=fallback.watts < fallback.caps_watts,
        reason=reason,
    )
    goals = [FallbackGoal(config.domain_id, fallback.watts, must_apply=True)]
    goals += (
        FallbackGoal(key, circuit.fallback.watts, must_apply=True)
        for key, circuit in context.domain_configs.items()
        if circuit.fallback and circuit.fallback.follows == config.domain_id
    )
    values = {field.name: getattr(plan, field.name) for field in fields(plan) if field.init}
    values["terms"] = replace(plan.terms, is_lost_feed=True)
    values["notes"] = (*plan.notes, f"the agents act as if a feed were lost: {fallback}")
    needs_reaction = config.limit_watts > fallback.caps_watts
    return RehearsalPlan(**values, goals=tuple(goals), needs_reaction=needs_reaction)


def _check_ready(session: Session, context: PowerContext, config: DomainConfig) -> None:
    """Refuse a rehearsal whose time would mean nothing."""
    name = domain_argument(config.domain_id)
    for domain in read_domain_power(session, context, config.domain_id)["currencies"]:
        fallback = domain.get("fallback") if domain["currency"] == config.domain_id else None
        if fallback and fallback["is_active"]:
            raise Rejected(
                f"the fallback of {name} applies already ({fallback['reason']}); rehearse once it "
                "is lifted"
            )
