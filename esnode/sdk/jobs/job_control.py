"""Submits, stops and resumes jobs. A job's ID is made when it is planned, so retries are safe."""

import json
import random
import secrets
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from cluster.base.structs import replace
from esnode.base.clock import monotonic_seconds, unix_seconds
from esnode.client import AgentEndpoint, AgentRefused, AgentStopped, AgentUnreachable
from esnode.client.routes import fetch
from esnode.jobs.model.program import NO_PROGRAM
from esnode.jobs.model.spec import KEYS, JobSpec, newest_field
from esnode.jobs.model.spec_parser import SpecRefused, document_of, spec_notes, submitted_spec
from esnode.model.documents.jobs import CancelledJob, ClusterJob, JobCheck, JobDocument
from esnode.model.job_states import LIVE_PHASES, PAST_PHASES, JobState, Phase
from esnode.model.routes.jobs import (
    CHECK_JOB,
    CHECK_UPDATE,
    DELETE_JOB_FILES,
    RESUME_JOB,
    STOP_JOB,
    SUBMIT_JOB,
)
from esnode.model.uncoded_text import rejects_field
from esnode.sdk.base.errors import (
    InvalidRequest,
    NotAllowed,
    Rejected,
    TimedOut,
    Unreachable,
    translated,
)
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.found_jobs import JobNode, LocatedJob
from esnode.sdk.jobs.job_search import held_jobs, locate_for_change, note_other_user
from esnode.sdk.jobs.jobs import explain_if_migrated, fetch_job, only_job

TRIES = 3
_CHECK_SECONDS = 30.0
_UNKNOWN_OUTCOME_STATUSES = (0, 500, 502, 504)
"""An unreadable answer, a failed request handler, and a proxy that has lost the answer."""
_NOT_SUBMITTED = "The job was not submitted. To queue it for a node that joins later, add --force."
SPEC_BYTES_MAX = 255 * 1024
"""The agent's limit for a request, less the rest of a submission."""


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class JobPlan(Plan):
    """The submission of a job."""

    job_id: str
    spec: JobSpec
    notes: tuple[str, ...]
    """The warnings about the spec itself, which are the last of `warnings`."""
    only_peer: str = ""
    """The only node that is known to be able to run the job, unless that is the queried node."""
    predecessor_names: tuple[str, ...] = ()
    """Of the jobs in `after` and `after_any`. A job that was given by its ID appears as that."""

    @property
    def uncertainty(self) -> str:
        """What to say if the agent's answer is lost."""
        return f"job {self.job_id} may or may not have been submitted: check `esnode jobs --all`"

    def _execute(self, run: Run) -> bool:
        run.job_id = self.job_id
        run.document = self.submit(run.session.endpoint, self.uncertainty)
        return True

    def submit(
        self, endpoint: AgentEndpoint, uncertainty: str, more: Sequence[object] = ()
    ) -> JobDocument:
        """Send the request, which may carry more jobs.

        Raises:
            Unreachable: the agent may have stored the jobs. The message ends with `uncertainty`.
            AgentRefused, AgentStopped: this call has submitted no job.
        """
        body = {"job": self.job_id, "spec": document_of(self.spec), "more": more}
        for attempt in range(1, TRIES + 1):
            try:
                return fetch(endpoint, SUBMIT_JOB, body=body)
            except AgentRefused as refused:
                # An agent that has restarted since a lost answer can refuse what it has stored.
                if attempt > 1 or refused.status in _UNKNOWN_OUTCOME_STATUSES:
                    raise Unreachable(f"{refused}; {uncertainty}") from None
                _raise_if_agent_is_older(refused, self.spec)
                raise
            except AgentUnreachable as error:
                is_stopped = isinstance(error, AgentStopped)
                if is_stopped and attempt == 1:
                    raise
                # The agent may have accepted an earlier attempt before it stopped.
                if is_stopped or attempt == TRIES:
                    raise Unreachable(f"{error}; {uncertainty}") from None
        raise AssertionError("the last attempt returns or raises")


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class StopPlan(Plan):
    """The stop, requeue or cancellation of a job."""

    job: LocatedJob
    purpose: str
    """``end``, ``requeue`` or ``cancel``."""
    reason: str

    def _execute(self, run: Run) -> bool:
        run.job_id = self.job.id
        run.document = job = run.once("stop", self._send)
        if run.timeout_seconds:
            run.document = job = _wait_until_stopped(run, self.job, job, run.timeout_seconds)
        return job["phase"] not in LIVE_PHASES

    def _send(self) -> JobDocument:
        endpoint = self.job.owner.endpoint
        job_id = self.job.id
        body = {"purpose": self.purpose, **({"reason": self.reason} if self.reason else {})}
        command = {"cancel": "cancel", "requeue": "stop --requeue"}.get(self.purpose, "stop")
        with explain_if_migrated(endpoint, job_id, f"esnode job {command} {job_id}"):
            return fetch(endpoint, STOP_JOB, job_id, body=body)


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class FileDeletionPlan(StopPlan):
    """Cancels a job unless it has ended, then deletes its files on each node that has had it."""

    def _execute(self, run: Run) -> bool:
        run.job_id = self.job.id
        run.document = job = fetch_job(self.job.owner.endpoint, self.job.id)
        if job["phase"] != Phase.ENDED and not super()._execute(run):
            return False
        for node in reversed(self.job.nodes):
            if node is self.job.owner or node.record["phase"] in PAST_PHASES:
                deadline = monotonic_seconds() + run.timeout_seconds
                while not self._delete_on(node):
                    if not run.timeout_seconds:
                        return False
                    if monotonic_seconds() >= deadline:
                        raise TimedOut(f"the files of job {self.job.id} are still being deleted")
        return True

    def _delete_on(self, node: JobNode) -> bool:
        """Return whether the files are gone. The agent waits a moment before it answers no."""
        return fetch(node.endpoint, DELETE_JOB_FILES, self.job.id)["is_deleted"]


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class ResumePlan(Plan):
    """Queues a stopped or failed job again."""

    job: LocatedJob
    restart: bool
    batch: str = ""
    """An agent records a project's files once for all resumes with the same batch."""

    def _execute(self, run: Run) -> bool:
        endpoint = self.job.owner.endpoint
        run.job_id = self.job.id

        def send() -> JobDocument:
            _wait_until_stopped(
                run, self.job, fetch_job(endpoint, self.job.id), run.step_timeout_seconds
            )
            body = {"restart": self.restart, **({"batch": self.batch} if self.batch else {})}
            return fetch(endpoint, RESUME_JOB, self.job.id, body=body)

        run.document = run.once("resume", send)
        return True


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class HeldJobCancellation(StopPlan):
    """The cancellation of a job whose node was removed from the cluster.

    No node can be asked to stop such a job, which is *held*: known only from its backup. So the
    cancellation is a signed record that assigns the job to no node, with the highest possible
    ownership epoch. No later recovery can outrank that.
    """

    held: ClusterJob

    def _execute(self, run: Run) -> bool:
        from cluster.base.ids import NodeId
        from cluster.base.rows import printable
        from cluster.identity.operator_records import OpaqueCommand
        from cluster.migration.cancellation import NO_NODE
        from cluster.migration.commands import (
            TEXT_CHARACTERS_MAX,
            Reclaim,
            encode_workload_command,
        )
        from cluster.migration.ownership import EPOCH_MAX

        run.session.require_operator()
        run.job_id = self.job.id

        command = Reclaim(
            job=self.job.id,
            epoch=EPOCH_MAX,
            from_node=NodeId.parse(self.held["node"] or ""),
            to_node=NO_NODE,
            evidence=printable(self.reason)[:TEXT_CHARACTERS_MAX],
        )
        kind, body = encode_workload_command(command)
        run.append("cancel", OpaqueCommand(kind=kind, body=body))
        cancelled: CancelledJob = {
            "schema": "esnode.cancelled_job/1",
            **self.held,
            "phase": Phase.ENDED.value,
            "state": JobState.STOPPED.value,
            "is_cancelled": True,
            "why": self.reason,
        }
        run.document = cancelled
        return True


class JobPlanner:
    """Plans submissions. Jobs that are alike share one check, and one choice of predecessors."""

    def __init__(self, session: Session, *, force: bool) -> None:
        self._session = session
        self._force = force
        self._checks: dict[object, JobCheck | None] = {}
        self._predecessors: dict[object, tuple[JobSpec, tuple[str, ...]]] = {}

    def plan(self, spec: Mapping[str, Any] | JobSpec) -> JobPlan:
        """Validate a job and, unless `force`, check that some node could run it."""
        from esnode.jobs.model.ids import make_ordered_job_id

        try:
            job = spec if isinstance(spec, JobSpec) else submitted_spec(dict(spec))
        except SpecRefused as refused:
            raise InvalidRequest(*refused.lines) from None
        job, predecessor_names = self._with_predecessor_ids(job)
        _check_size(job)
        job_id = make_ordered_job_id(unix_seconds(), random.Random(secrets.randbits(128)))
        notes = spec_notes(job)
        check = None if self._force else self._check(job)
        warnings = _check_feasible(check, job, _NOT_SUBMITTED) if check else ()
        return JobPlan(
            steps=(f"submit job {job_id} ({job.name})",),
            warnings=(*warnings, *notes),
            job_id=job_id,
            spec=job,
            notes=notes,
            predecessor_names=predecessor_names,
            only_peer=_only_peer(check) if check else "",
        )

    def _with_predecessor_ids(self, job: JobSpec) -> tuple[JobSpec, tuple[str, ...]]:
        from esnode.sdk.jobs.predecessors import with_predecessor_ids

        key = job.after, job.after_any
        if key not in self._predecessors:
            self._predecessors[key] = with_predecessor_ids(self._session, job)
        selected, names = self._predecessors[key]
        return replace(job, after=selected.after, after_any=selected.after_any), names

    def _check(self, job: JobSpec) -> JobCheck | None:
        """A node's answer depends on a job's resources, its program and the paths that it names."""
        needs = job.command[0], *(word for word in job.command if "/" in word)
        search_path = tuple(pair for pair in job.environment if pair[0] == "PATH")
        key = replace(job, name="", command=needs, environment=search_path)
        if key not in self._checks:
            self._checks[key] = _fetch_check(self._session.endpoint, job)
        return self._checks[key]


def feasibility_warnings(job: LocatedJob, spec: JobSpec, advice: str) -> list[str]:
    """Raise `Rejected`, with the advice, if certainly no node can run a job with a new spec."""
    check = _fetch_check(job.owner.endpoint, spec, job.id)
    return _check_feasible(check, spec, advice) if check else []


def plan_stop(session: Session, text: str, purpose: str, reason: str) -> StopPlan:
    """Plan the stop of a job; `purpose` is ``end``, ``requeue`` or ``cancel``."""
    try:
        job = locate_for_change(session, text)
    except Unreachable:
        if purpose == "cancel" and (plan := _plan_held_cancellation(session, text, reason)):
            return plan
        raise
    # The node that sent the job to a removed node still has a record of it.
    is_sent_away = purpose == "cancel" and job.owner.record["phase"] == Phase.GONE
    if is_sent_away and (plan := _plan_held_cancellation(session, job.id, reason)):
        return plan
    verb = {"end": "stop", "requeue": "stop and requeue"}.get(purpose, purpose)
    return StopPlan(steps=(f"{verb} {job.label}",), job=job, purpose=purpose, reason=reason)


def plan_file_deletion(session: Session, text: str, reason: str) -> StopPlan:
    """Plan to cancel a job if necessary, and to delete its private directory and logs."""
    job = locate_for_change(session, text, with_history=True)
    steps = () if job.owner.record["phase"] == Phase.ENDED else (f"cancel {job.label}",)
    return FileDeletionPlan(
        steps=(*steps, f"delete the private directory and the logs of {job.label}"),
        job=job,
        purpose="cancel",
        reason=reason,
    )


def _plan_held_cancellation(session: Session, text: str, reason: str) -> StopPlan | None:
    """Return None unless the job's node is removed: an unreachable member may still run the job."""
    rows = held_jobs(session.endpoint, text)
    if not rows:
        return None
    only_job(text, [row["id"] for row in rows])
    row = rows[0]
    try:
        with translated():
            revocations = session.read_log().log.revocations
    except (InvalidRequest, NotAllowed, OSError) as no_key:  # a job's user usually cannot read one
        raise Unreachable(
            f"job {row['id']} ({row['name']}) is on {row['node_name']}, which is unreachable; "
            "cancel it when the node is back",
            f"if the node is off for good, this needs an operator: {no_key}",
        ) from None
    removed = revocations.node_ids | {node_id for node_id, _ in revocations.removals}
    if bytes.fromhex(row["node"] or "") not in removed:
        return None
    note_other_user(session, row)
    owner = JobNode(name=row["node_name"], endpoint=session.endpoint, record=row)
    return HeldJobCancellation(
        steps=(f"cancel job {row['id']} of the removed node {owner.name}",),
        job=LocatedJob(id=row["id"], nodes=(owner,)),
        held=row,
        purpose="cancel",
        reason=reason,
    )


def plan_resume(session: Session, text: str, *, restart: bool) -> ResumePlan:
    """Plan to queue a job again."""
    return resume_plan(locate_for_change(session, text), restart=restart)


def resume_plan(job: LocatedJob, *, restart: bool) -> ResumePlan:
    """Plan to queue a job again that is already located."""
    return ResumePlan(steps=(f"queue {job.label} again",), job=job, restart=restart)


def _wait_until_stopped(
    run: Run, job: LocatedJob, document: JobDocument, seconds: float
) -> JobDocument:
    deadline = monotonic_seconds() + seconds
    reported = ""
    while document["phase"] == Phase.STOPPING:
        details = [document["name"], document["state"], *document["waits"], document["trouble"]]
        if (line := ": ".join(filter(None, details))) != reported:
            reported = line
            run.session.report("status", line)
        if monotonic_seconds() >= deadline:
            raise TimedOut(f"job {job.id} is still stopping after {seconds:g} s: {line}")
        time.sleep(run.poll_seconds)
        document = fetch_job(job.owner.endpoint, job.id)
    return document


def _check_size(spec: JobSpec) -> None:
    """Name the field that makes a request too large; the agent could only answer with 413."""
    if (size_bytes := len(json.dumps(document_of(spec)))) <= SPEC_BYTES_MAX:
        return
    largest = max(KEYS.values(), key=lambda key: len(str(getattr(spec, key.attribute))))
    problem = f"the job takes {size_bytes // 1024:,} KiB, and at most {SPEC_BYTES_MAX // 1024} fit"
    advice = f"Shorten its largest field, {largest.path}"
    if largest.path == "placement.nodes":
        advice = (
            f"--node or placement.nodes lists {len(spec.nodes):,} names. Name only nodes that "
            "exist, or leave the list out to allow every node"
        )
    raise InvalidRequest(f"{problem}. {advice}.")


def _fetch_check(endpoint: AgentEndpoint, spec: JobSpec, job_id: str = "") -> JobCheck | None:
    body = {"spec": document_of(spec)}
    try:
        if job_id:
            return fetch(endpoint, CHECK_UPDATE, job_id, body=body, timeout_seconds=_CHECK_SECONDS)
        return fetch(endpoint, CHECK_JOB, body=body, timeout_seconds=_CHECK_SECONDS)
    except AgentRefused, AgentUnreachable:  # the submission reports any lasting error
        return None


def _raise_if_agent_is_older(refused: AgentRefused, spec: JobSpec) -> None:
    """The spec is valid in this release, so only an older agent can find fault with a field."""
    key = newest_field(spec)
    if key is not None and rejects_field(refused.code, str(refused), key.path):
        release = ".".join(map(str, (*key.since, 0)))
        raise AgentRefused(
            f"the agent needs an upgrade for this job's `{key.path}`, to {release} or later. If "
            "the package is upgraded already, restart the agent",
            status=refused.status,
            code=refused.code,
        ) from None


def _only_peer(check: JobCheck) -> str:
    able = check["able"]
    return able[0] if len(able) == 1 and check["asked"] not in ("", able[0]) else ""


def _check_feasible(result: JobCheck, spec: JobSpec, advice: str) -> list[str]:
    """Raise if certainly no node can run the job; otherwise return warnings."""
    no_program = f"{spec.command[0]!r} is not installed, or not on the job's PATH"
    reason = result["reason"].replace(NO_PROGRAM, no_program)
    if result["is_impossible"]:
        raise Rejected(" ".join(reason.splitlines()), advice)
    if reason:
        return [reason]
    warnings = [f"placement: {result['placement_error']}"] if result["placement_error"] else []
    if result["is_program_missing"]:
        choice = f"--node {result['able'][0]}"
        warnings.append(f"on this node, {no_program}; add {choice} so that it cannot start here")
    if warning := result.get("folder_warning"):
        warnings.append(warning)
    return warnings
