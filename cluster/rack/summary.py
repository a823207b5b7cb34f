"""Aggregates node states into a rack summary. Missing values are never counted as 0."""

from collections import Counter
from collections.abc import Iterable, Sequence

from cluster.base.ids import RackId
from cluster.base.structs import dataclass
from cluster.rack.model import JobCounts, NodeState, RackBudgetSummary, RackState, Total

NO_RACK_BUDGET = RackBudgetSummary()


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedNode:
    """A node's membership status and last known state."""

    status: str
    """Membership status, such as ``alive`` or ``suspect``."""
    state: NodeState | None
    age_seconds: float | None
    """Time since the state arrived."""


def summarise(
    rack: RackId, nodes: Sequence[ObservedNode], *, power: RackBudgetSummary = NO_RACK_BUDGET
) -> RackState:
    """Summarize a rack. Nodes that are not live contribute only status and held job counts."""
    here = [one for one in nodes if one.status in ("alive", "degraded", "suspect")]
    states = [one.state for one in here if one.state is not None]
    temperatures = [
        state.temperature_max_celsius
        for state in states
        if state.temperature_max_celsius is not None
    ]
    return RackState(
        rack=rack,
        counts=_counted(one.status for one in nodes),
        power_draw_watts=_total(
            (
                one.state.power_draw_watts,
                one.state.is_power_draw_estimated,
                _age(one.age_seconds, one.state.power_draw_age_seconds),
            )
            for one in here
            if one.state is not None
        ),
        power_cap_watts=_total(
            (one.state.power_cap_watts, False, one.age_seconds)
            for one in here
            if one.state is not None
        ),
        power=power,
        gpu_count=_sum(state.gpu_count for state in states),
        gpu_healthy_count=_sum(state.gpu_healthy_count for state in states),
        gpu_busy_count=_sum(state.gpu_busy_count for state in states),
        temperature_max_celsius=max(temperatures, default=None),
        versions=_counted(state.agent_version for state in states),
        jobs=add_jobs(
            [
                *(state.jobs for state in states),
                *(
                    JobCounts(held=one.state.jobs.total)
                    for one in nodes
                    if one.status == "failed" and one.state is not None
                ),
            ]
        ),
    )


def add_jobs(counts: Sequence[JobCounts]) -> JobCounts:
    """Sum job counts; a count that no node reports stays None."""
    return JobCounts(
        running=_sum(one.running for one in counts),
        migrating=_sum(one.migrating for one in counts),
        held=_sum(one.held for one in counts),
        queued=_sum(one.queued for one in counts),
    )


def _counted(names: Iterable[str]) -> tuple[tuple[str, int], ...]:
    return tuple(sorted(Counter(names).items()))


def _age(heard_seconds: float | None, told_seconds: float | None) -> float | None:
    if heard_seconds is None or told_seconds is None:
        return None
    return heard_seconds + told_seconds


def _total(parts: Iterable[tuple[float | None, bool, float | None]]) -> Total:
    known = [(value, guess, age) for value, guess, age in parts if value is not None]
    ages = [age for _, _, age in known if age is not None]
    return Total(
        value=sum(value for value, _, _ in known) if known else None,
        known_count=len(known),
        is_estimated=any(guess for _, guess, _ in known),
        age_seconds=max(ages, default=None),
    )


def _sum(values: Iterable[int | None]) -> int | None:
    known = [value for value in values if value is not None]
    return sum(known) if known else None
