"""Decides power priority, headroom, drains and migrations. No I/O.

- A node's *power priority* is that of its most important job. Lower numbers are more important.
- A *gang* identifies a job that runs on several nodes.
- *Headroom* is the rack's spare power, published to the scheduler as none, low or high.
- To *drain* a node is to stop the scheduler from placing new jobs on it.
"""

import zlib
from collections.abc import Collection, Mapping, Sequence

from msgspec import Struct, field

from cluster.migration.causes import Cause
from cluster.migration.policy import MigrationCandidate, NodeConditions, cause_of
from esnode.control.schedulers.model import Headroom, Reason
from esnode.jobs.inventory.scheduler_jobs import SchedulerJob

HEADROOM_LOW_RATIO = 0.02
HEADROOM_HIGH_RATIO = 0.15


class Conditions(Struct, frozen=True, kw_only=True):
    """The node's health. Each text is empty unless its condition holds; keys are GPU UUIDs."""

    operator_drain: str = ""
    """The reason that an operator gave for draining the node."""
    closed_gate: str = ""
    """Why power control does not let new jobs start on this node."""
    shortage: str = ""
    """Evidence that the node gets less power than its jobs need. Set only once that has lasted."""
    failing: Mapping[str, str] = field(default_factory=dict)
    hot: Mapping[str, str] = field(default_factory=dict)
    is_cool: bool = True
    """Whether every GPU has recovered from heat."""
    gpu_count: int = 0
    drains: Mapping[Cause, str] = field(default_factory=dict)
    """The evidence of each GPU problem that drains the node."""


def priority_of(job: SchedulerJob, priorities: Mapping[str, int], default: int) -> int:
    """Return the priority of the job's most specific mapped class."""
    return next((priorities[name] for name in job.classes if name in priorities), default)


def power_class(
    jobs: Sequence[SchedulerJob], priorities: Mapping[str, int], default: int
) -> tuple[int, str]:
    """Return the node's power priority and gang, which follow its most important jobs."""
    ranked = sorted((priority_of(job, priorities, default), job.gang) for job in jobs)
    highest = ranked[0][0] if ranked else default
    gang = next((gang for priority, gang in ranked if gang and priority == highest), "")
    # The gang is gossiped every second, in a field that would truncate a long name.
    gang_hash = f"{zlib.crc32(gang.encode()):08x}" if gang else ""
    return highest, gang_hash


def headroom_of(spare_watts: float, budget_watts: float) -> Headroom:
    """Classify a rack's spare power."""
    if spare_watts > HEADROOM_HIGH_RATIO * budget_watts:
        return Headroom.HIGH
    if spare_watts > HEADROOM_LOW_RATIO * budget_watts:
        return Headroom.LOW
    return Headroom.NONE


def drain_reason(conditions: Conditions, current: str) -> Reason | None:
    """Return why the node should be drained. `current` is the cause of its present drain."""
    # A drain for heat lasts until every GPU has recovered, not only while one is hot.
    is_cooling = current == Cause.HEAT and not conditions.is_cool
    details = {  # the most urgent first
        Cause.DRAIN: conditions.operator_drain,
        Cause.FAULT: min(conditions.failing.values(), default=""),
        Cause.HEAT: min(conditions.hot.values(), default="cooling down" if is_cooling else ""),
        Cause.DRIVER: conditions.drains.get(Cause.DRIVER, ""),
        Cause.GATE: conditions.closed_gate,
        Cause.BRAKE: conditions.drains.get(Cause.BRAKE, ""),
        **conditions.drains,
    }
    return next((Reason(cause, detail) for cause, detail in details.items() if detail), None)


def drain_limit(rack_size: int, ratio: float) -> int:
    """Return how many nodes of a rack may be drained automatically."""
    if not ratio:
        return 0
    # Rounding first keeps a floating-point error from costing a whole node.
    return max(1, int(round(rack_size * ratio, 6)))


def migration_reason(
    job: SchedulerJob, gpus: Collection[str], conditions: Conditions
) -> Reason | None:
    """Return why a job should leave. `gpus` is empty if it has none or they are unknown."""
    if not gpus and job.gpu_count:
        # Assume an affected GPU only if the job is too large to avoid all of them.
        gpus = ["unknown"]
        for affected in (conditions.failing, conditions.hot):
            if job.gpu_count > conditions.gpu_count - len(affected):
                gpus.extend(affected)
    node = NodeConditions(
        drain_reason=conditions.operator_drain,
        failing=conditions.failing,
        hot=conditions.hot,
        short_since_seconds=0.0 if conditions.shortage else None,
        shortage_evidence=conditions.shortage,
    )
    cause_and_evidence = cause_of(node, MigrationCandidate(job=job.id, gpus=tuple(gpus)))
    return None if cause_and_evidence is None else Reason(*cause_and_evidence)


def is_opted_in(job: SchedulerJob, classes: Collection[str]) -> bool:
    """Whether the job may migrate. Its own choice overrides the site's."""
    if job.opt_in is not None:
        return job.opt_in
    return any(name in classes for name in job.classes)


def cooldown_left_seconds(job: SchedulerJob, cause: Cause, cooldown: float, now: float) -> float:
    """Return how long a job must still stay, so that it does not bounce between nodes."""
    if job.is_first_run or cause in (Cause.DRAIN, Cause.FAULT, Cause.OPERATOR):
        return 0.0
    return max(0.0, (job.started_unix_seconds or now) + cooldown - now)
