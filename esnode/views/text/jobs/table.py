"""The job table.

A row is one job of a node's or the cluster's listing. Rows with a `scheduler` are Slurm jobs or
pods. A column's `keeps` is its priority on a narrow screen. In a job or a node, `trouble` is an
error message, and `held_count` counts the jobs of an unreachable node that are known from their
backups.
"""

from collections.abc import Iterator, Sequence

from cluster.base.structs import replace
from esnode.base.text import duration
from esnode.model.documents.jobs import (
    REMOVED_NODE,
    AnyJob,
    JobListSource,
    JobSummary,
    ListedJobRow,
)
from esnode.model.hidden_names import HIDDEN
from esnode.model.job_states import LIVE_JOB_STATES, UNSUCCESSFUL_JOB_STATES, JobState, Phase
from esnode.views.text.cluster_text import Units
from esnode.views.text.efficiency import joules_text
from esnode.views.text.jobs.training import is_stalled, overdue_text, rate_text, training_columns
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS, Column

SHORT = 8
"""Characters shown of a job's id."""


def job_state(job: AnyJob) -> str:
    """Return a job's state for display.

    In JSON, a cancelled job is `stopped`, and a job on an unreachable node is `held`. That job may
    still be running, whereas Slurm's users know a held job as one that cannot start.
    """
    if job["state"] == JobState.HELD and not job.get("scheduler"):
        return "unreachable"
    if job["state"] == JobState.STOPPED and job.get("is_cancelled"):
        return "cancelled"
    return str(job["state"])


def last_known_state(job: AnyJob) -> str:
    """Return `job_state`, or the state that a job had before its node became unreachable."""
    return str(job.get("last_state") or job_state(job))


def has_ended(job: AnyJob) -> bool:
    """Whether a job has ended, as far as is known. A resumed job can still have an `ended_at`."""
    return job.get("phase") == Phase.ENDED or job.get("last_state") in UNSUCCESSFUL_JOB_STATES


def is_waiting(job: AnyJob) -> bool:
    """Whether a job is queued, as far as is known."""
    return last_known_state(job) == JobState.QUEUED


def job_title(job: AnyJob) -> str:
    """Return a job's name, or else its ID if the name is empty or hidden."""
    if job["name"] and job["name"] != HIDDEN:
        return job["name"]
    return job["id"] if job.get("scheduler") else job["id"][-SHORT:]


def format_state(job: JobSummary, template: str) -> str:
    """Fill `template` with a job's state and reason, unless one of them says it all."""
    state = job_state(job)
    reason = str(job["reason"] or state)
    return reason if reason.startswith(state) else template.format(state, reason)


def _age_origin(job: AnyJob) -> object:
    is_started = job["state"] in LIVE_JOB_STATES or job.get("scheduler")
    return job["started_at"] if is_started else job["submitted_at"]


def _marked_speed(job: AnyJob, units: Units) -> str:
    """Format the speed with the marks that `speed_notes` explains."""
    assumed = "~" if job.get("is_demand_assumed") else ""
    measured = "*" if job.get("is_speed_measured") else ""
    return assumed + measured + _SPEED.write(job, units)


JOB_COLUMNS: tuple[Column[AnyJob], ...] = (
    fields.text(
        "JOB", lambda job: job["id"] if job.get("scheduler") else job["id"][-SHORT:], keeps=4
    ),
    fields.text("NAME", "name", keeps=ALWAYS),
    fields.text("STATE", job_state, keeps=ALWAYS),
    fields.text("USER", "user", keeps=5),
    fields.numeric("PRIO", "priority", keeps=1),
    fields.numeric("GPUS", "gpu_count", keeps=7),
    fields.age("AGE", _age_origin, write=duration, keeps=6),
    fields.prose("REASON", "why", keeps=8),
)
_NODE = fields.text("NODE", "node_name")
_SPEED: Column[AnyJob] = fields.ratio("SPEED", "speed_ratio", keeps=8)
POWER = (
    fields.watts("WATTS", "power_watts", keeps=8),
    replace(_SPEED, write=_marked_speed),
)
_UNUSED = fields.seconds(
    "UNUSED", "unused_seconds", write=lambda seconds: duration(seconds) if seconds else "", keeps=8
)
_USAGE = (
    fields.numeric("ENERGY", "energy_joules", joules_text, keeps=7),
    fields.seconds("CAPPED", "capped_seconds", write=duration, keeps=7),
)


def cluster_job_columns(jobs: Sequence[AnyJob]) -> tuple[Column[AnyJob], ...]:
    """Return the columns of a cluster's jobs. Slurm jobs and pods add their usage."""
    job_id, name, *details, reason = JOB_COLUMNS
    details += POWER
    if any(job.get("unused_seconds") for job in jobs):
        details.append(_UNUSED)
    details += training_columns(jobs)
    if not any(job.get("scheduler") for job in jobs):
        return (job_id, name, _NODE, *details, reason)
    # Commands take these jobs by id only.
    return (replace(job_id, keeps=ALWAYS), replace(name, keeps=6), _NODE, *details, *_USAGE, reason)


def speed_notes(jobs: Sequence[ListedJobRow]) -> Iterator[str]:
    """Yield the footnotes for the speeds in a table of jobs."""
    if any(job.get("is_demand_assumed") for job in jobs):
        yield "~ marks a speed with assumed demand: the job has not been seen uncapped"
    if any(job.get("is_speed_measured") for job in jobs):
        yield "* marks a speed that was measured on the job itself, not estimated"
    for job in filter(is_stalled, jobs):
        yield f"{job['name']} has made {rate_text(job)}"
    for job in filter(overdue_text, jobs):
        yield f"{job['name']}: {overdue_text(job)}; its rates are from before that"


def job_reason(job: JobSummary) -> str:
    """Return why a job of this node is in its state."""
    return str(job["trouble"] or (job["waits"][0] if job["waits"] else "") or job["reason"])


def _stuck_jobs_text(node: str, *, is_slow: bool) -> str:
    """Explain why the jobs of a silent node cannot start, and what to do if it is down."""
    stuck = f"jobs that wait on {node} cannot start on any node until its agent"
    if is_slow:
        return f"{stuck} answers"
    return (
        f"{stuck} is back. If the node is off for good, an administrator runs "
        f"`esnode cluster recover {node} --powered-off`"
    )


def missing_jobs(nodes: Sequence[JobListSource]) -> Iterator[str]:
    """Yield a note for each node whose jobs are missing or truncated."""
    for node in nodes:
        name = node["name"]
        if sum(other["name"] == name for other in nodes) > 1:
            name += f" ({(node['node'] or '')[:SHORT]})"
        if node.get("held_count"):
            yield f"jobs of {name} are listed from their backups: {node['trouble']}"
            if node["trouble"] == REMOVED_NODE:
                yield (
                    f"jobs that are unreachable on {name} must be recovered or cancelled; "
                    "`esnode job show` gives the command for each job"
                )
            else:
                yield _stuck_jobs_text(node["name"], is_slow=node.get("is_slow", False))
        elif node["trouble"]:
            yield f"jobs of {name} are not listed: {node['trouble']}"
        elif (more := node["more_count"]) and node.get("is_older"):  # COMPAT(0.13)
            yield (
                f"node {name} has {more} more, which its older agent can neither list nor filter: "
                "run `esnode jobs --local` on that node"
            )
        elif more:
            yield f"node {name} has {more} more: run `esnode jobs --local` on that node"
