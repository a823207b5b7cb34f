"""Bounds the automatic repetition of migrations that fail. No I/O.

A failure is *costly* if the job was stopped or asked to save for it. Any other is a *refusal*. A
restart of the agent resets the counts.
"""

from collections.abc import Container
from typing import NamedTuple

from cluster.base.ids import NodeId
from esnode.jobs.migration.backoff import backoff_remaining_seconds
from esnode.jobs.model.ids import JobId

COSTLY_FAILURES_MAX = 5
REFUSALS_BEFORE_PAUSE = 5
"""Jobs that compete for the same free GPUs are often refused once or twice."""
_REFUSAL_BACKOFF_STEPS = 2
"""A refusal costs the job nothing, so the pause stays short enough to notice a repair."""


class _Failures(NamedTuple):
    total: int
    last_reason: str
    last_unix_seconds: float


class FailedMigrations:
    """The failed migrations of the jobs on this node."""

    def __init__(self) -> None:
        self._costly: dict[JobId, _Failures] = {}
        self._refused: dict[tuple[JobId, NodeId], _Failures] = {}

    def add(self, job: JobId, node: NodeId, reason: str, now: float, *, is_costly: bool) -> None:
        """Record a failure."""
        if is_costly:
            self._costly[job] = _one_more(self._costly.get(job), reason, now)
        else:
            self._refused[job, node] = _one_more(self._refused.get((job, node)), reason, now)

    def keep_only(self, jobs: Container[JobId]) -> None:
        """Forget the jobs that have ended or left."""
        self._costly = {job: failures for job, failures in self._costly.items() if job in jobs}
        self._refused = {key: value for key, value in self._refused.items() if key[0] in jobs}

    def has_refused(self, job: JobId, node: NodeId) -> bool:
        """Whether the node has refused the job before."""
        return (job, node) in self._refused

    def why_paused(self, job: JobId, now: float) -> str:
        """Return why the job is not stopped for another automatic migration; empty if it may be."""
        if (failures := self._costly.get(job)) is None:
            return ""
        if failures.total >= COSTLY_FAILURES_MAX:
            return (
                f"{failures.total} migrations have failed (the last: {failures.last_reason}); only "
                "`esnode job migrate` tries again"
            )
        if left := backoff_remaining_seconds(failures.total, failures.last_unix_seconds, now):
            return f"the last migration failed ({failures.last_reason}); retrying in {left:.0f} s"
        return ""

    def why_avoided(self, job: JobId, node: NodeId, now: float) -> str:
        """Return why the job is not offered to the node now; empty if it may be."""
        failures = self._refused.get((job, node))
        if failures is None or failures.total < REFUSALS_BEFORE_PAUSE:
            return ""
        step = min(failures.total - REFUSALS_BEFORE_PAUSE + 1, _REFUSAL_BACKOFF_STEPS)
        if left := backoff_remaining_seconds(step, failures.last_unix_seconds, now):
            return (
                f"refused the job {failures.total} times ({failures.last_reason}); asking again "
                f"in {left:.0f} s"
            )
        return ""


def _one_more(before: _Failures | None, reason: str, now: float) -> _Failures:
    return _Failures(before.total + 1 if before else 1, reason, now)
