"""Explains, for the web view, why a job is slow, waits or has ended.

A `job` is one row of the cluster's job listing, as `esnode jobs --json` prints it. Its
`speed_ratio` is its speed relative to running without power limits, and `why` is the agent's reason
for its state. `findings` turns such fields into sentences, and the other functions select or sort
by them.
"""

import zlib
from collections.abc import Iterator, Sequence
from datetime import datetime

from esnode.base.text import UNKNOWN, duration, percent
from esnode.jobs.model.list_filter import UNSUCCESSFUL, sweep_pattern
from esnode.model.documents.jobs import ClusterJob
from esnode.model.documents.verdict import VerdictCause
from esnode.model.job_states import LIVE_JOB_STATES, JobState
from esnode.model.readings.clock_causes import GPU_FAULT, HARDWARE_CAUSES
from esnode.sdk.jobs.job_filter import states_of
from esnode.views.text.cluster_text import Units
from esnode.views.text.jobs.causes import CLOCK_CAUSES, unused_gpus_text
from esnode.views.text.jobs.queue import sweep_reason
from esnode.views.text.jobs.table import POWER, has_ended, job_state
from esnode.views.text.jobs.training import is_stalled, rate_text
from esnode.views.text.power.cause import cause_remedy, cause_text, limit_source_text


def has_failed(job: ClusterJob) -> bool:
    """Whether a job ended before its work was done, and not at a user's request."""
    return UNSUCCESSFUL in states_of(job)


def row_key(job: ClusterJob) -> str:
    """Identify a table's row across refreshes. A sweep's row stays when its first job changes."""
    if "sweep_count" not in job:
        return f"{job['id']}-{job['node_name']}"
    kind = (job.get("why_code") or job["why"], job.get("why_fields")) if has_ended(job) else None
    node = job["node_name"] if "backup" in job else None
    sweep = (job["user"], sweep_pattern(job["name"]), state_text(job), job["gpu_count"], kind, node)
    return f"sweep-{zlib.crc32(repr(sweep).encode()):08x}"


def speed_text(job: ClusterJob) -> str:
    """Return the SPEED cell of `esnode jobs`."""
    # `POWER` holds the WATTS and the SPEED column of that table.
    _, speed = POWER
    return speed.write(job, Units.AUTO)


def state_text(job: ClusterJob) -> str:
    """Return a job's state, marked if it dates from before its node became unreachable."""
    return f"{job['last_state']} (last known)" if job.get("last_state") else job_state(job)


def run_time_text(job: ClusterJob) -> str:
    """Return how long an ended job ran in all its attempts, or else the last one as a bound."""
    if (seconds := job.get("run_seconds")) is not None:
        return duration(seconds)
    if not (job["started_at"] and job["ended_at"]):
        return UNKNOWN
    length = datetime.fromisoformat(job["ended_at"]) - datetime.fromisoformat(job["started_at"])
    bound = "at least " if job.get("attempt", 1) > 1 else ""
    return bound + duration(max(0.0, length.total_seconds()))


def slowdown_ratio(job: ClusterJob) -> float:
    """Return the known slowdown, or 0."""
    return 0.0 if (speed := job.get("speed_ratio")) is None else float(1 - speed)


def has_gpu_fault(job: ClusterJob) -> bool:
    """Whether one of a running job's GPUs is lost or faulty. Its `why` then names the GPU."""
    return job.get("limited_by") == GPU_FAULT


def findings(job: ClusterJob, fault: VerdictCause | None = None) -> Iterator[tuple[str, str]]:
    """Yield the severity and the text of each reason why a job is slow, waits or has ended.

    `fault` is what leaves the job's rack less power than its budget has.
    """
    if has_gpu_fault(job):
        yield "critical", job["why"]
        return
    gpu = job.get("slowest_gpu")
    # Report a clock that is low because of the hardware or because it is locked.
    if gpu and gpu["cause"] in (*HARDWARE_CAUSES, "lock"):
        cause = CLOCK_CAUSES.get(gpu["cause"], gpu["cause"])
        yield "warning", f"GPU {gpu['gpu_index']} runs at {gpu['clock_megahertz']:,} MHz, {cause}"
    if is_stalled(job):
        yield "warning", f"Has made {rate_text(job)}"
    if unused := unused_gpus_text(job):
        yield "warning", unused
    if slowdown := slowdown_ratio(job):
        source = limit_source_text(limit) if (limit := job.get("limited_by")) else "a power limit"
        if fault and limit == "rack":
            cause = f"while {cause_text(fault)}. {cause_remedy(fault)}"
            yield "warning", f"{percent(slowdown)}% slower: capped {cause}"
        else:
            yield "info", f"{percent(slowdown)}% slower: capped by {source}"
    if job["why"] and job["why"] != job_state(job):  # such as "cancelled"
        # A job is "held" when its node is unreachable, and it is known only from a backup.
        level = "warning" if job["state"] == JobState.HELD else "info"
        yield level, sweep_reason(job, _requeue_text(job) + job["why"])


def _requeue_text(job: ClusterJob) -> str:
    """Say that a waiting job has run before."""
    if job.get("is_preempted"):
        return "was preempted; "
    return "was queued again; " if job.get("requeued_at") else ""


def remark(job: ClusterJob, fault: VerdictCause | None = None) -> str:
    """Return the most important finding; empty if there is none."""
    return next((text for _, text in findings(job, fault)), "")


def by_attention(jobs: Sequence[ClusterJob]) -> list[ClusterJob]:
    """Sort by urgency: a faulty GPU, a warning, the slowdown, and then the waiting jobs."""

    def rank(job: ClusterJob) -> tuple[bool, bool, float, bool]:
        has_warning = any(level == "warning" for level, _ in findings(job))
        return (
            not has_gpu_fault(job),
            not has_warning,
            -slowdown_ratio(job),
            job["state"] not in LIVE_JOB_STATES,
        )

    return sorted(jobs, key=rank)
