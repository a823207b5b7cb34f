"""Aggregates node states into a rack summary. Missing values are never counted as 0."""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from cluster.base.ids import RackId
from cluster.base.members import PRESUMED_UP_STATES, MemberState
from cluster.base.structs import dataclass
from cluster.status.model import ADJUSTED, JobCounts, NodeState, RackBudgetSummary, RackState, Total
from cluster.status.work import add_work

NO_RACK_BUDGET = RackBudgetSummary()


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedNode:
    """A node's membership status and last known state."""

    status: str
    """Membership status, such as ``alive`` or ``suspect``."""
    state: NodeState | None
    age_seconds: float | None
    """Time since the state arrived."""


class _Part(NamedTuple):
    """One node's contribution to a total."""

    value: float | None
    is_estimated: bool
    age_seconds: float | None


def summarise(
    rack: RackId, nodes: Sequence[ObservedNode], *, power: RackBudgetSummary = NO_RACK_BUDGET
) -> RackState:
    """Summarize a rack. Nodes that are not live contribute only status and held job counts."""
    live = [node for node in nodes if node.status in PRESUMED_UP_STATES]
    states = [node.state for node in live if node.state is not None]
    temperatures = [
        state.temperature_max_celsius
        for state in states
        if state.temperature_max_celsius is not None
    ]
    draws = []
    caps = []
    for node in live:
        if (state := node.state) is not None:
            draw_age = _age(node.age_seconds, state.power_draw_age_seconds)
            is_estimated = state.is_power_draw_estimated or state.power_draw_source == ADJUSTED
            draws.append(_Part(state.power_draw_watts, is_estimated, draw_age))
            caps.append(_Part(state.power_cap_watts, False, node.age_seconds))
    held_jobs = [
        JobCounts(held=node.state.jobs.total)
        for node in nodes
        if node.status == MemberState.FAILED and node.state is not None
    ]
    # A sum over only some of the live nodes would understate the slowed jobs.
    digests = [state.work for state in states if state.work is not None]
    is_work_complete = bool(live) and len(digests) == len(live)
    return RackState(
        rack=rack,
        work=add_work(digests).without_names() if is_work_complete else None,
        counts=_counted(node.status for node in nodes),
        power_draw_watts=_total(draws),
        power_cap_watts=_total(caps),
        power=power,
        gpu_count=_sum(state.gpu_count for state in states),
        gpu_healthy_count=_sum(state.gpu_healthy_count for state in states),
        gpu_busy_count=_sum(state.gpu_busy_count for state in states),
        temperature_max_celsius=max(temperatures, default=None),
        versions=_counted(state.agent_version for state in states),
        jobs=add_jobs([state.jobs for state in states] + held_jobs),
    )


def add_jobs(counts: Sequence[JobCounts]) -> JobCounts:
    """Sum job counts; a count that no node reports stays None."""
    return JobCounts(
        running=_sum(job_counts.running for job_counts in counts),
        migrating=_sum(job_counts.migrating for job_counts in counts),
        held=_sum(job_counts.held for job_counts in counts),
        queued=_sum(job_counts.queued for job_counts in counts),
    )


def _counted(names: Iterable[str]) -> tuple[tuple[str, int], ...]:
    return tuple(sorted(Counter(names).items()))


def _age(contact_seconds: float | None, reported_seconds: float | None) -> float | None:
    if contact_seconds is None or reported_seconds is None:
        return None
    return contact_seconds + reported_seconds


def _total(parts: Iterable[_Part]) -> Total:
    known = [part for part in parts if part.value is not None]
    values = [part.value for part in known if part.value is not None]
    ages = [part.age_seconds for part in known if part.age_seconds is not None]
    return Total(
        value=sum(values) if values else None,
        known_count=len(known),
        is_estimated=any(part.is_estimated for part in known),
        age_seconds=max(ages, default=None),
    )


def _sum(values: Iterable[int | None]) -> int | None:
    known = [value for value in values if value is not None]
    return sum(known) if known else None
