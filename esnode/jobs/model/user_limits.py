"""Applies the operator's limits for a user to a job's spec."""

from cluster.base.structs import replace
from cluster.migration.queue_rules import UserLimits
from esnode.base.text import counted
from esnode.jobs.model.spec import KEYS, JobSpec
from esnode.jobs.model.time_limits import time_limit_text

_SEE = "See `esnode job limits`."


def with_limited_defaults(spec: JobSpec, limits: UserLimits) -> JobSpec:
    """Give a job without a time limit the longest allowed, and lower a default priority."""
    if limits.run_seconds is not None and not spec.time_limit_seconds:
        spec = replace(spec, time_limit_seconds=float(limits.run_seconds))
    if limits.priority is not None and spec.priority == KEYS["priority"].default:
        spec = replace(spec, priority=min(spec.priority, limits.priority))
    return spec


def why_over_limits(spec: JobSpec, user: str, limits: UserLimits) -> str:
    """Return which limit a job exceeds; empty if none."""
    if limits.gpu_count is not None and spec.gpu_count > limits.gpu_count:
        return (
            f"{user} may hold {counted(limits.gpu_count, 'GPU')} at a time, and the job needs "
            f"{spec.gpu_count}. {_SEE}"
        )
    if spec.time_limit_seconds and (
        reason := why_time_refused(spec.time_limit_seconds, user, limits)
    ):
        return reason
    return why_priority_refused(spec.priority, user, limits)


def why_time_refused(seconds: float, user: str, limits: UserLimits) -> str | None:
    """Return why a user may not give a job this time limit, of which 0 means none."""
    if limits.run_seconds is None or 0 < seconds <= limits.run_seconds:
        return None
    return (
        f"the jobs of {user} may run for {time_limit_text(limits.run_seconds)}, and the job "
        f"asks for {time_limit_text(seconds) if seconds else 'no limit'}. {_SEE}"
    )


def why_priority_refused(priority: int, user: str, limits: UserLimits) -> str:
    """Return why a user may not give a job this priority; empty if they may."""
    if limits.priority is None or priority <= limits.priority:
        return ""
    return f"{user} may use priorities up to {limits.priority}, not {priority}. {_SEE}"
