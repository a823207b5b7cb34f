"""Released functions of the CLI that no command uses. They print, and exit on error."""

import functools
from collections.abc import Callable, Mapping, Sequence
from typing import ParamSpec, TypeVar

import click

from cluster.base.ids import NodeId
from cluster.rack.ledger.commands import ChangePrepared
from cluster.rack.ledger.layout import Layout
from cluster.rack.units import PowerDomainId
from esnode.cli.power.client import PowerContext
from esnode.cli.shared._durations import seconds_of
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, agent_locator, fail
from esnode.cli.shared.exits import exiting
from esnode.cli.shared.interrupts import message_on_interrupt
from esnode.cli.shared.options import note
from esnode.cli.shared.plans import STILL_APPLIES, ProgressPrinter
from esnode.client import AgentEndpoint
from esnode.connection import InvalidTarget
from esnode.power.admin.errors import PowerCommandError
from esnode.power.capacity._domain_part import Setting
from esnode.power.capacity._forecast import forecast
from esnode.power.capacity.rack import node_slots
from esnode.power.curtailment.plan import RackTarget
from esnode.readings.schemas.cluster import ClusterStatus
from esnode.readings.schemas.power import NodePowerStatus
from esnode.sdk._base import context as sdk_context
from esnode.sdk._base.context import poll_context, read_power
from esnode.sdk._base.plan import Run
from esnode.sdk._base.progress import Check, poll
from esnode.sdk._base.rollout import BudgetGoal, Goal, MemberGoal, RetirementGoal, rollout
from esnode.sdk._base.session import Session
from esnode.sdk._curtailment import limit_status
from esnode.sdk._curtailment.limit_status import Compliance
from esnode.sdk._forecast.capacity import part_of_domains
from esnode.sdk._forecast.demand import NodeReading, known_demands, power_documents
from esnode.sdk._membership import enrolment, recovery_power
from esnode.sdk._membership.recovery_power import PowerRecovery as PowerRecovery
from esnode.sdk._power import slots
from esnode.sdk._power.unmet import blocks_work

_P = ParamSpec("_P")
_R = TypeVar("_R")

fetch_domain = exiting(slots.fetch_domain)
find_limit = exiting(limit_status.find_limit)
plan_power_recovery = exiting(recovery_power.plan_power_recovery)
check_no_node = exiting(enrolment.check_no_node)
renew_stopped_node = exiting(enrolment.renew_stopped_node)
save_stopped_return = exiting(enrolment.save_stopped_return)


def exits_on_rejection(command: Callable[_P, _R]) -> Callable[_P, _R]:
    """Print the reasons for a rejected power command and exit with 1 or 2."""

    @functools.wraps(command)
    def run(*arguments: _P.args, **options: _P.kwargs) -> _R:
        try:
            return command(*arguments, **options)
        except PowerCommandError as refused:
            fail(*refused.lines, code=EXIT_USAGE if refused.is_usage else EXIT_DEGRADED)

    return run


@exiting
def poll_power_context(
    speaks: Session, look: PowerContext, is_ready: Callable[[PowerContext], bool]
) -> PowerContext:
    """Poll the agent for a few seconds until `is_ready`; return the latest state either way."""
    return PowerContext._of(poll_context(speaks, look, lambda now: is_ready(PowerContext._of(now))))


def follow(
    door: AgentEndpoint, wait: str, progress: Callable[[NodePowerStatus], tuple[bool, str]]
) -> bool:
    """Poll until `progress` reports completion; False on timeout. A zero wait returns True."""
    return _follow(lambda: progress(read_power(door)), wait)[0]


@exiting
@message_on_interrupt(STILL_APPLIES)
def _follow(check: Check, wait: str) -> tuple[bool, str]:
    seconds, printer = seconds_of("--wait", wait), ProgressPrinter()
    result = poll(check, seconds, printer) if seconds else (True, "")
    printer.end_line()
    return result


def follow_limit(
    endpoint: AgentEndpoint, context: PowerContext, targets: Sequence[RackTarget], wait: str
) -> list[str]:
    """Return a line for each rack that is not within its limit after `wait`."""
    compliance = Compliance(endpoint, {one.rack: one.watts for one in targets})
    is_met, line = _follow(compliance.check, wait)
    return [] if is_met else list(compliance.failure(line).lines)


@exiting
def apply_change(
    speaks: Session, look: PowerContext, change: ChangePrepared, timeout: str
) -> list[str]:
    """Apply a validated change, or resume it if it is pending. Returns the commit's log lines."""
    run = Run(speaks, seconds_of("--timeout", timeout))
    slots.apply_change(run, look, change)
    for line in run.records[:-1]:
        note(line)
    return run.records[-1:]


@exiting
def recover_power(
    session: Session, steps: Sequence[PowerRecovery], evidence: str, seconds: float
) -> list[str]:
    """Apply the steps and wait for the acknowledgements; return an error for each failed step."""
    run = Run(session, seconds)
    errors = recovery_power.recover_power(run, steps, evidence, seconds)
    for line in run.records:
        note(line)
    return errors


def _progress(goal: Goal, power: NodePowerStatus) -> tuple[bool, str]:
    result = rollout(goal, power)
    return result.holds, result.reason


def budget_progress(power: NodePowerStatus, currency: str, before: int) -> tuple[bool, str]:
    """Return whether a budget newer than `before` holds, and a progress line."""
    return _progress(BudgetGoal(PowerDomainId(currency), before + 1), power)


def enforcement(power: NodePowerStatus, currency: PowerDomainId) -> tuple[bool, str]:
    """Return whether the budget holds, and a progress line."""
    return _progress(BudgetGoal(currency, 0), power)


def join_progress(
    power: NodePowerStatus, currency: str, node_id: str, name: str
) -> tuple[bool, str]:
    """Return whether a new member enforces a cap, and a progress line."""
    return _progress(MemberGoal(PowerDomainId(currency), node_id, name), power)


def retire_progress(power: NodePowerStatus, currency: str, before: int) -> tuple[bool, str]:
    """Return whether epoch `before` has ended, and a progress line."""
    return _progress(RetirementGoal(PowerDomainId(currency), before), power)


def within_domains(
    rack: str, budget_watts: int, peak_watts: int | None, layout: Layout, cluster: ClusterStatus
) -> tuple[int, int | None]:
    """Lower a rack's budget and peak to its part of each domain above it, and say so."""
    watts, peak_watts, text = part_of_domains(rack, budget_watts, peak_watts, layout, cluster)
    if text:
        note(f"note: {text}")
    return watts, peak_watts


@exiting
def fetch_power_context(speaks: Session) -> PowerContext:
    """Fetch a snapshot."""
    return PowerContext._of(sdk_context.fetch_context(speaks))


def present_slowdowns(
    readings: Mapping[NodeId, NodeReading],
    layout: Layout,
    budgets: Sequence[tuple[int, int | None] | None],
) -> list[float | None]:
    """Return the slowdown of the present load under each budget and peak; None if unknown."""
    nodes = (slot.node_id for slot in node_slots(layout))
    own = {one: readings[one] for one in nodes if one and one in readings}
    present = known_demands(own)
    is_blocked = blocks_work(layout, power_documents(own))
    is_known = not is_blocked and any(node.gpus for node in present.values())
    speeds = (
        forecast(Setting(layout, *budget), present).planned.speed_ratio
        if budget and is_known and budget[0] >= layout.lowest_budget_watts
        else None
        for budget in budgets
    )
    return [None if speed is None else round(1 - speed, 3) for speed in speeds]


def kubectl_endpoint(ctx: click.Context, url: str) -> AgentEndpoint:
    """Connect to `kubernetes://NAMESPACE[/NODE]`. Raises `AgentUnreachable`."""
    try:
        return agent_locator(ctx).control(url)
    except InvalidTarget as error:
        fail(str(error), code=EXIT_USAGE)
