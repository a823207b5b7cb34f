"""Drains nodes. A drain is a record in the operator log, so the node need not be reachable."""

import re
import time
from collections.abc import Container
from dataclasses import dataclass
from functools import partial
from itertools import groupby

from cluster.identity.operator_records import OpaqueCommand
from cluster.migration.commands import TEXT_CHARACTERS_MAX, Drain, GpuDrain, encode_workload_command
from cluster.status.conditions import GPU_DRAIN_KINDS
from esnode.base.clock import monotonic_seconds
from esnode.base.inputs.placeholders import only_name
from esnode.base.inputs.ranges import range_list
from esnode.client import AgentEndpoint, AgentRefused, AgentUnreachable
from esnode.client.routes import fetch
from esnode.model.documents.cluster import MemberStatus
from esnode.model.documents.jobs import JobSummary
from esnode.model.documents.migrations import DrainStepRow, JobWithFiles, StoppedJob
from esnode.model.job_states import OPEN_PHASES, JobState, Phase
from esnode.model.routes.jobs import NODE_JOBS
from esnode.model.routes.migration import DRAIN_PLAN, JOBS_THAT_STAY, MIGRATIONS, SCHEDULER
from esnode.model.uncoded_text import migration_cause
from esnode.sdk.base.errors import InvalidRequest, TimedOut
from esnode.sdk.base.nodes import find_node, node_id_of
from esnode.sdk.base.plan import RecordPlan, Run
from esnode.sdk.base.session import Session

COUNTED = (
    ("running", "running"),
    ("queued", "queued"),
    ("migrating", "migrating"),
    ("held", "transferred to an unreachable node"),
)
"""The job counts in a node's status that a drain must bring to 0, as (key, label)."""
_FIGURES = re.compile(r"[0-9.]+")
"""Matches numbers, which are ignored when deciding whether a message was reported already."""
# Flags in a node's row of the cluster status.
DRAINING = "draining"
DRAINED = "drained"

_STOPPED_JOBS_SHOWN = 10


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class DrainPlan(RecordPlan):
    """The drain of a node."""

    node: MemberStatus
    """The node's row of the cluster status."""
    via: str
    """The ID of the agent's node."""
    others: tuple["DrainPlan", ...] = ()
    """Drains that are signed before any wait, so that no job moves to a node that drains next."""

    @property
    def subject(self) -> str:
        """What is drained, as messages name it."""
        return self.node["name"]

    def _wait_until_empty(self, run: Run, deadline: float) -> bool:
        return _follow(run, self.node, deadline)

    def _timeout_error(self, busy: list[str]) -> str:
        name = range_list(busy)
        return f"{name} is not empty yet; run `esnode migrations` on that node for progress"

    def _execute(self, run: Run) -> bool:
        super()._execute(run)
        for other in self.others:
            run.append(f"drain {other.node['id']} {other.subject}", other.statement)
        if not run.timeout_seconds:
            return False
        deadline = monotonic_seconds() + run.timeout_seconds
        busy = []
        for node_id, plans in groupby((self, *self.others), key=lambda plan: plan.node["id"]):
            busy += [plan.subject for plan in plans if not plan._wait_until_empty(run, deadline)]
            _report_lost_progress(run.session, run.session.endpoint_for(via=self.via, to=node_id))
        if busy:
            raise TimedOut(self._timeout_error(busy))
        return True


def check_reason(reason: str) -> None:
    """Raise `InvalidRequest` if the operator log cannot hold a drain's reason."""
    if len(reason) > TEXT_CHARACTERS_MAX or not reason.isprintable():
        raise InvalidRequest(
            f"--reason must be one line of at most {TEXT_CHARACTERS_MAX} characters"
        )


def plan_drain(session: Session, node: str, reason: str) -> DrainPlan:
    """Plan the drain of a node."""
    check_reason(reason)
    cluster = session.status()
    row = find_node(cluster, node)
    return DrainPlan(
        steps=(f"migrate all jobs off {row['name']}, and keep new jobs away",),
        statement=drain_statement(Drain(node_id=node_id_of(row), is_on=True, reason=reason)),
        node=row,
        via=cluster["asked"]["id"],
    )


def plan_undrain(session: Session, node: str) -> RecordPlan:
    """Plan the end of a drain."""
    row = find_node(session.status(), node)
    return RecordPlan(
        steps=(f"allow {row['name']} to run jobs",),
        warnings=tuple(
            f"{drain['message']}. That drain stays until `esnode cluster undrain {row['name']} "
            f"--gpu {drain['subject']}`"
            for drain in row.get("conditions") or ()
            if drain["kind"] in GPU_DRAIN_KINDS
        ),
        statement=drain_statement(Drain(node_id=node_id_of(row), is_on=False)),
    )


def drain_statement(command: Drain | GpuDrain) -> OpaqueCommand:
    """Return the statement that an operator signs to start or end a drain."""
    kind, body = encode_workload_command(command)
    return OpaqueCommand(kind=kind, body=body)


def _follow(run: Run, node: MemberStatus, deadline: float) -> bool:
    """Wait until the node is drained, and no other work uses its GPUs. False on a timeout."""
    session = run.session
    report = partial(session.report, "status")
    reported_progress = ""
    reported_by_job: dict[str, str] = {}
    has_named_other_work = False
    while True:
        row = find_node(session.status(), node["id"])
        name = row["name"]
        flags = row["flags"] or []
        # Once no esnode job is left, name the other work on the node, one time.
        is_rest_external = DRAINED in flags or (
            DRAINING in flags and not any(row["jobs"][key] for key, _ in COUNTED)
        )
        other_work = _unmovable_work(session.endpoint, row) if is_rest_external else []
        if other_work and not has_named_other_work:
            has_named_other_work = True
            for step in other_work:
                report(
                    f"{name} has work that a drain cannot move: {step['name']} is {step['detail']}"
                )
        if DRAINED in flags and other_work == []:
            # The flag is gossiped, so it can predate a job that was just submitted or resumed.
            jobs = fetch_node_jobs(session.endpoint, row)
            if not any(job["phase"] in OPEN_PHASES for job in jobs or ()):
                _report_drained(session, name, jobs)
                return True
        is_acknowledged = DRAINING in flags or DRAINED in flags
        progress = (
            f"{name} has {_job_counts(row)}"
            if is_acknowledged
            else f"{name} has not acknowledged the drain yet"
        )
        if progress != reported_progress:
            report(progress)
            reported_progress = progress
        if is_acknowledged:
            _report_obstacles(session, row, reported_by_job)
        if monotonic_seconds() >= deadline:
            if other_work != []:
                report(_why_not_empty(name, other_work))
            return False
        time.sleep(run.poll_seconds)


def _why_not_empty(name: str, other_work: list[DrainStepRow] | None) -> str:
    if other_work is None:
        return f"{name} may NOT be empty: it does not say whether other processes use its GPUs."
    gpus = ", ".join(step["name"] for step in other_work)
    return (
        f"{name} is NOT empty: other processes still use {gpus}. "
        "Stop them before you unplug the node."
    )


def _report_drained(session: Session, name: str, jobs: list[JobSummary] | None) -> None:
    """Report the end of a drain, with the stopped jobs and the results that remain on the node."""
    report = partial(session.report, "status")
    stopped = stopped_jobs(jobs)
    kinds = "jobs" if stopped == [] else "queued or running jobs"
    report(f"{name} is drained: no {kinds} or migrations remain")
    for line in (*stopped_job_lines(name, stopped), *file_lines(name, jobs_with_files(jobs))):
        report(f"  {line}")


def fetch_node_jobs(endpoint: AgentEndpoint, node: MemberStatus) -> list[JobSummary] | None:
    """Return every job that a node has a record of; None if the request fails."""
    try:
        document = fetch(endpoint, NODE_JOBS, node_id=remote_id(node))
    except AgentRefused, AgentUnreachable:
        return None
    return document["jobs"]


def stopped_jobs(jobs: list[JobSummary] | None) -> list[StoppedJob] | None:
    """Select the unfinished jobs that `job resume` can continue; None if `jobs` is unknown.

    A drain does not move these jobs. Those without a backup come first, and failed jobs last,
    because they are the least likely to be resumed.
    """
    if jobs is None:
        return None
    stopped = [
        StoppedJob(
            id=job["id"],
            name=job["name"],
            user=job["user"],
            state=job["state"],
            backup_node=job.get("backup_node"),
        )
        for job in jobs
        if job.get("is_resumable") and job["state"] != JobState.SUCCEEDED
    ]
    return sorted(
        stopped, key=lambda job: (bool(job["backup_node"]), job["state"] == JobState.FAILED)
    )


def stopped_job_lines(node_name: str, jobs: list[StoppedJob] | None) -> list[str]:
    """Name the result of `stopped_jobs`, and say how to keep the jobs."""
    if jobs is None:
        return [
            f"Could not check for stopped jobs, which may be lost if {node_name} is removed; "
            "run `esnode jobs --local --all` on that node."
        ]
    if not jobs:
        return []
    lines = []
    for job in jobs[:_STOPPED_JOBS_SHOWN]:
        place = f"exists only on {node_name}"
        if job["backup_node"]:
            place = f"stays on {node_name}, with a backup on {job['backup_node']}"
        lines.append(f"job {job['name']} ({job['id'][-8:]}, {job['user']}, {job['state']}) {place}")
    if omitted := jobs[_STOPPED_JOBS_SHOWN:]:
        lines.append(f"and {len(omitted)} more; see `esnode jobs --local --all` on {node_name}")
    if not all(job["backup_node"] for job in jobs):
        lines.append(
            f"A job without a backup survives a reboot, but is LOST if {node_name} is removed or "
            "reimaged."
        )
    if any(job["backup_node"] for job in jobs):
        lines.append(
            f"If {node_name} is removed, `esnode cluster recover` restores a job from its backup, "
            "but its logs, and a checkpoint that is not on shared storage, are LOST."
        )
    job_id = only_name([job["id"][-8:] for job in jobs], "JOB")
    return [
        *lines,
        f"To move a job, run `esnode job resume {job_id}` while {node_name} is drained, and "
        "repeat the drain. The job then moves with its checkpoint, unless it may run only on that "
        "node. A job without a checkpoint needs `--restart`, and starts over.",
    ]


def jobs_with_files(jobs: list[JobSummary] | None) -> list[JobWithFiles] | None:
    """Select the ended jobs with files in a private directory, newest first; None if unknown."""
    if jobs is None:
        return None
    ended = [job for job in reversed(jobs) if job["phase"] == Phase.ENDED]
    if any(job.get("has_private_files") is None for job in ended):
        return None
    return [
        JobWithFiles(id=job["id"], name=job["name"], user=job["user"], state=job["state"])
        for job in ended
        if job.get("has_private_files")
    ]


def file_lines(node_name: str, jobs: list[JobWithFiles] | None) -> list[str]:
    """Name the result of `jobs_with_files`, and say how to keep the files."""
    if jobs is None:
        return [
            f"Could not check for results in private directories, which are lost if {node_name} "
            "is removed; look in `jobs/*/work` in that node's state directory."
        ]
    if not jobs:
        return []
    lines = [
        f"job {job['name']} ({job['id'][-8:]}, {job['user']}, {job['state']}) has files in its "
        f"private directory on {node_name}"
        for job in jobs[:_STOPPED_JOBS_SHOWN]
    ]
    if omitted := jobs[_STOPPED_JOBS_SHOWN:]:
        lines.append(
            f"and {len(omitted)} more; see `esnode cluster drain {node_name} --dry-run --json`"
        )
    job_id = only_name([job["id"][-8:] for job in jobs], "JOB")
    return [
        *lines,
        f"These files survive a reboot, but are LOST if {node_name} is removed or reimaged. "
        f"`esnode job show {job_id}` names the directory to copy.",
    ]


def remote_id(node: MemberStatus) -> str | None:
    """Return the ID by which a node is read through the agent; None for the agent's own node."""
    return None if node.get("is_asked") else node["id"]


def _report_obstacles(session: Session, node: MemberStatus, reported: dict[str, str]) -> None:
    """Report what keeps work on a node, unless `reported` shows that it was said already."""
    report = partial(session.report, "status")
    report_blocked_jobs(session, node, reported)
    for text in _scheduler_obstacles(session.endpoint, node):
        if (words := _FIGURES.sub("", text)) not in reported:
            report(f"  {text}")
        reported[words] = text


def report_blocked_jobs(
    session: Session,
    node: MemberStatus,
    reported: dict[str, str],
    only: Container[str] | None = None,
) -> None:
    """Report why jobs cannot leave: those with an ID in `only`, or else all of the node's."""
    report = partial(session.report, "status")
    for job_id, label, reason in _blocked_jobs(session.endpoint, node):
        if only is not None and job_id not in only:
            continue
        job = job_id[-8:]
        words = _FIGURES.sub("", reason)  # ignore changes in countdowns
        if reported.get(job) != words:
            report(f"  {label} ({job}) is still there: {reason}")
        if job not in reported:
            report(f"    Wait for the job to move or end, or stop it with `esnode job stop {job}`.")
        reported[job] = words


def _report_lost_progress(session: Session, endpoint: AgentEndpoint) -> None:
    """Name the jobs that lost progress in recent drains of a node."""
    try:
        migrations = fetch(endpoint, MIGRATIONS)["migrations"]
    except (AgentRefused, AgentUnreachable) as error:
        session.report("status", f"Could not check whether jobs lost progress: {error}")
        return
    for migration in migrations:
        if migration.get("loss") and migration_cause(migration) == "drain":
            line = (
                f"  {migration['name']} ({migration['job'][-8:]}), {migration['began_at']}: "
                f"{migration['loss']}"
            )
            session.report("status", line)


def _job_counts(node: MemberStatus) -> str:
    """Format a node's job counts by state."""
    jobs = node["jobs"]
    parts = [f"{jobs[key]} {word}" for key, word in COUNTED if jobs[key]]
    return f"jobs: {', '.join(parts)}" if parts else "not finished draining"


def _unmovable_work(endpoint: AgentEndpoint, node: MemberStatus) -> list[DrainStepRow] | None:
    """Return the GPUs that work outside esnode uses; None if the request fails."""
    try:
        plan = fetch(endpoint, DRAIN_PLAN, node["id"])
    except AgentRefused, AgentUnreachable:
        return None
    return [step for step in plan["jobs"] if step["is_external"]]


def _scheduler_obstacles(endpoint: AgentEndpoint, node: MemberStatus) -> list[str]:
    """Return the node's progress in Slurm or Kubernetes; empty if the request fails."""
    try:
        status = fetch(endpoint, SCHEDULER, node_id=remote_id(node))
    except AgentRefused, AgentUnreachable:
        return []
    moving = [
        f"Job {migration['job']} is migrating"
        for migration in status["migrations"]
        if migration["is_active"]
    ]
    return [*(condition["text"] for condition in status["conditions"]), *moving]


def _blocked_jobs(endpoint: AgentEndpoint, node: MemberStatus) -> list[tuple[str, str, str]]:
    """Return (ID, name, reason) of the jobs that cannot leave; empty if the request fails."""
    try:
        document = fetch(endpoint, JOBS_THAT_STAY, node["id"])
    except AgentRefused, AgentUnreachable:
        return []
    return [(job["job"], job["name"], job["reason"]) for job in document["jobs"]]
