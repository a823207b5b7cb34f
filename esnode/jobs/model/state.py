"""Job state replayed from the journal.

The *epoch* of a job rises with each change of owner. The phases change like this:

- On one node: QUEUED, RUNNING, perhaps STOPPING, and then ENDED or QUEUED again.
- On the source of a migration: QUEUED, HANDED, and then GONE, or QUEUED if the job is declined.

Invariant: no record is accepted that could run a job twice, such as a start without ownership, a
repeated ownership transfer, or a decreasing epoch.
"""

import json
from collections.abc import Iterable, Iterator
from dataclasses import asdict, fields
from typing import Any

from cluster.base.structs import replace
from esnode.jobs.model.checkpoint_evidence import CheckpointEvidence
from esnode.jobs.model.gpu_use import GpuUseTotals, combined_use
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import InvalidJobTransition, Job, Owner
from esnode.jobs.model.predecessors import predecessors_of, without_predecessors
from esnode.jobs.model.records import (
    AnyRecord,
    Cancelled,
    Declined,
    Ended,
    HandedOver,
    JobExpired,
    JobHistory,
    JobSnapshot,
    PredecessorsEnded,
    Reclaimed,
    ReclaimedByPeer,
    Released,
    Reowned,
    Reprioritized,
    Result,
    Resumed,
    Settled,
    Starting,
    Stopped,
    StopPurpose,
    StopRequested,
    Submitted,
    TimeLimitChanged,
)
from esnode.jobs.model.spec import PRIORITY_MAX
from esnode.jobs.model.spec_parser import SpecRefused, document_of
from esnode.jobs.model.stored_spec import decode_stored_spec, stored_spec_of
from esnode.jobs.model.stored_spec import encode_stored_spec as encode_stored_spec
from esnode.jobs.model.submitted_files import with_file_variables
from esnode.jobs.model.time_limits import LIMIT_SECONDS_MAX
from esnode.jobs.model.variables import has_variables
from esnode.model.job_states import LIVE_PHASES, OWNED_PHASES, Phase


class JobTable:
    """All jobs of one node."""

    def __init__(self, records: Iterable[AnyRecord] = ()) -> None:
        self.settling: set[JobId] = set()
        """The live jobs without a process, whose result is due within seconds. Not persisted."""
        self._jobs: dict[JobId, Job] = {}
        self._by_phases: dict[tuple[Phase, ...], tuple[Job, ...]] = {}
        self.revision = 0
        """Rises with every change."""
        self.has_dropped_variables = False
        """The records so far contain variables that the table no longer has."""
        for record in records:
            self.apply(record)

    def __iter__(self) -> Iterator[Job]:
        """Iterate in arrival order."""
        return iter(self._jobs.values())

    def __len__(self) -> int:
        return len(self._jobs)

    def get(self, job: JobId) -> Job | None:
        """Return a job by id, if known."""
        return self._jobs.get(job)

    def gpus_of(self, job: JobId) -> tuple[str, ...]:
        """Return the GPUs allocated to a job."""
        found = self._jobs.get(job)
        return () if found is None else found.gpus

    def held(self, *phases: Phase) -> tuple[Job, ...]:
        """Return the jobs in any of these phases."""
        if phases not in self._by_phases:  # controllers ask many times a second
            jobs = self._jobs.values()
            self._by_phases[phases] = tuple(job for job in jobs if job.phase in phases)
        return self._by_phases[phases]

    def occupying(self) -> tuple[Job, ...]:
        """Return the live jobs that still hold their GPUs, CPUs and memory."""
        return tuple(job for job in self.held(*LIVE_PHASES) if job.id not in self.settling)

    def check(self, record: AnyRecord, *later: AnyRecord) -> None:
        """Validate records in order without applying them. Raises `InvalidJobTransition`."""
        changed: dict[JobId, Job | None] = {}
        for pending in (record, *later):
            before = changed.get(pending.job, self._jobs.get(pending.job))
            changed[pending.job] = _apply_record(before, pending)

    def apply(self, record: AnyRecord) -> Job | None:
        """Apply a persisted record and return the updated job. Raises `InvalidJobTransition`."""
        before = self._jobs.get(record.job)
        after = _apply_record(before, record)
        if after is None:
            self.has_dropped_variables |= before is not None and has_variables(before.spec)
            del self._jobs[record.job]
            self._note_change()
            return None
        if after.is_over_for_good and has_variables(after.spec):
            self.has_dropped_variables = True
            after = after.without_variables()
        self.put(after)
        return after

    def put(self, job: Job) -> None:
        """Set a job's persisted state."""
        self._jobs[job.id] = job
        self._note_change()

    def _note_change(self) -> None:
        self.revision += 1
        self._by_phases = {}  # not cleared in place, because a shallow copy may share it

    def snapshot_records(self, at_unix_seconds: float) -> tuple[AnyRecord, ...]:
        """Return one snapshot record per job, for compaction."""
        return tuple(snapshot_of(job, at_unix_seconds) for job in self._jobs.values())


def snapshot_of(job: Job, at_unix_seconds: float) -> JobSnapshot:
    """Return the record that replaces all of a job's records."""
    return JobSnapshot(
        job=job.id, epoch=job.epoch, at_unix_seconds=at_unix_seconds, state=state_of(job)
    )


def _apply_record(job: Job | None, record: AnyRecord) -> Job | None:
    """Return the job after a record; None once it has expired.

    The order of the cases matters: first the records that create a job, then those that name
    another epoch, and last those that must be of the current epoch.
    """
    match record:
        case _ if job is not None and job.phase is Phase.UNREADABLE:
            raise InvalidJobTransition(f"job {job.id} cannot be changed: {job.reason}")
        case JobSnapshot():
            _check_new(job, record)
            return job_of(record.state)
        case Submitted():
            _check_new(job, record)
            if job is None or record.history is not None:
                return _submitted(record)
            return _with_loss(_submitted(record), job.progress_lost, job.progress_lost_unix_seconds)
        case Declined():
            _check_new(job, record)
            return Job(
                id=record.job,
                epoch=record.epoch,
                came_epoch=record.epoch,
                phase=Phase.DECLINED,
                reason=record.reason,
                from_node=record.from_node,
                ended_unix_seconds=record.at_unix_seconds,
            )
        case _ if job is None:
            raise InvalidJobTransition(f"job {record.job} is not in the journal")
        case HandedOver() | Reowned():
            return _apply_transfer(job, record)
        case Reclaimed() | ReclaimedByPeer():
            return _reassigned(job, record)
        case Settled():
            if record.epoch != job.came_epoch:
                raise InvalidJobTransition(f"job {job.id} arrived at epoch {job.came_epoch}")
            return replace(job, is_settled=True)
        case Reprioritized() | TimeLimitChanged():
            return _with_changed_spec(job, record)
        case PredecessorsEnded():
            return _with_ended_predecessors(job, record)
        case Cancelled():
            return _cancelled(job, record)
        case _ if record.epoch != job.epoch:
            raise InvalidJobTransition(f"job {job.id} is at epoch {job.epoch}, not {record.epoch}")
        case Released():
            _check_phase(job, "be released", Phase.HANDED)
            return replace(
                job,
                phase=Phase.GONE,
                handed_work="",
                ended_unix_seconds=record.at_unix_seconds,
            )
        case JobExpired():
            _check_phase(job, "expire", Phase.ENDED, Phase.GONE, Phase.DECLINED)
            return None
        case Resumed():
            if not job.is_resumable:
                raise InvalidJobTransition(f"job {job.id} cannot be resumed")
            if job.spec is not None and record.file_variables is not None:
                job = replace(job, spec=with_file_variables(job.spec, record.file_variables))
            return replace(
                job,
                phase=Phase.QUEUED,
                gpus=(),
                stop=None,
                result=None,
                resumes_count=job.resumes_count + 1,
                limit_used_seconds=0.0,
                crashes_count=0,
                has_oom_kill=False,
                exit_code=None,
                exit_signal=None,
                reason=record.reason,
                requeued_unix_seconds=record.at_unix_seconds,
                promised_by_unix_seconds=0.0,
            )
        case Stopped() | Ended():
            job = replace(
                _apply_lifecycle(job, record),
                total_run_seconds=_total_run_seconds(job, record),
                checkpoint=record.checkpoint or job.checkpoint,
                exited_unix_seconds=record.exited_unix_seconds,
                has_oom_kill=record.has_oom_kill,
            )
            return _with_loss(job, record.progress_lost, record.at_unix_seconds)
        case _:
            return _apply_lifecycle(job, record)


def _with_changed_spec(job: Job, record: Reprioritized | TimeLimitChanged) -> Job:
    if isinstance(record, Reprioritized):
        _check_phase(job, "get another priority", Phase.QUEUED)
        if job.spec is None or not 0 <= record.priority <= PRIORITY_MAX:
            raise InvalidJobTransition(f"job {job.id} cannot have priority {record.priority}")
        return replace(job, spec=replace(job.spec, priority=record.priority))
    _check_phase(job, "get another time limit", Phase.QUEUED, Phase.RUNNING)
    seconds = record.time_limit_seconds
    if job.spec is None or not 0 <= seconds <= LIMIT_SECONDS_MAX:
        raise InvalidJobTransition(f"job {job.id} cannot have a time limit of {seconds} s")
    return replace(job, spec=replace(job.spec, time_limit_seconds=seconds))


def _with_ended_predecessors(job: Job, record: PredecessorsEnded) -> Job:
    _check_phase(job, "stop waiting for other jobs", Phase.QUEUED)
    assert job.spec is not None
    spec = without_predecessors(job.spec, set(record.predecessors))
    # The job's age in the queue counts from the end of its last predecessor.
    return replace(job, spec=spec, requeued_unix_seconds=record.at_unix_seconds)


def _with_loss(job: Job, loss: str, at_unix_seconds: float | None) -> Job:
    if not loss:
        return job
    return replace(job, progress_lost=loss, progress_lost_unix_seconds=at_unix_seconds)


def _apply_lifecycle(job: Job, record: Starting | StopRequested | Stopped | Ended) -> Job:
    match record:
        case Starting():
            _check_phase(job, "be started", Phase.QUEUED)
            return replace(
                job,
                phase=Phase.RUNNING,
                # Only 0.11.0, after a rollback, has started a job that still had predecessors.
                spec=job.spec and without_predecessors(job.spec, predecessors_of(job.spec)),
                attempt=record.attempt,
                gpus=record.gpus,
                boot_id=record.boot_id,
                started_unix_seconds=record.at_unix_seconds,
                ended_unix_seconds=None,
                stop=None,
                reason="",
            )
        case StopRequested():
            _check_phase(job, "be stopped", *LIVE_PHASES)
            if job.is_cancelled:
                raise InvalidJobTransition(f"job {job.id} is cancelled already")
            return replace(job, phase=Phase.STOPPING, stop=record, reason=record.reason)
        case Stopped():
            _check_phase(job, "be requeued", *LIVE_PHASES)
            if record.is_retry and job.spec is not None:
                job = replace(job, spec=replace(job.spec, retries=max(0, job.spec.retries - 1)))
            return replace(
                job,
                phase=Phase.QUEUED,
                gpus=(),
                stop=None,
                reason=record.reason,
                ended_unix_seconds=record.at_unix_seconds,
                requeued_unix_seconds=(
                    job.requeued_unix_seconds if record.keeps_place else record.at_unix_seconds
                ),
                requeues_count=job.requeues_count + 1,
                crashes_count=record.crashes,
                limit_used_seconds=_used_seconds(job, record),
                not_before_unix_seconds=record.not_before_unix_seconds,
                promised_by_unix_seconds=record.promised_by_unix_seconds,
                energy_joules=_added(job.energy_joules, record.energy_joules),
                tokens=_added(job.tokens, record.tokens),
                gpu_use=combined_use(job.gpu_use, record.gpu_use),
            )
        case Ended():
            _check_phase(job, "end", *OWNED_PHASES)
            is_cancelled = record.is_final and not job.is_live
            return replace(
                job,
                phase=Phase.ENDED,
                result=record.result,
                is_final=record.is_final,
                stop=_cancellation(record, record.reason) if is_cancelled else job.stop,
                is_start_refused=record.is_start_refused,
                reason=record.reason,
                exit_code=record.exit_code,
                exit_signal=record.exit_signal,
                ended_unix_seconds=record.at_unix_seconds,
                energy_joules=_added(job.energy_joules, record.energy_joules),
                tokens=_added(job.tokens, record.tokens),
                gpu_use=combined_use(job.gpu_use, record.gpu_use),
            )


def _used_seconds(job: Job, record: Stopped) -> float:
    if record.run_seconds is None:
        return job.run_seconds(record.at_unix_seconds)
    return job.limit_used_seconds + record.run_seconds


def _total_run_seconds(job: Job, record: Stopped | Ended) -> float | None:
    if not job.is_live:
        return job.total_run_seconds
    earlier_seconds = job.total_run_seconds if job.history.attempts > 1 else 0.0
    if earlier_seconds is None or record.run_seconds is None:
        return None
    return earlier_seconds + record.run_seconds


def _cancelled(job: Job, record: Cancelled) -> Job:
    _check_phase(job, "be cancelled after its end", Phase.ENDED)
    reason = record.cancel_reason
    if job.result is not Result.STOPPED:
        reason += f"; {job.result} before: {job.public_reason}"
    stop = _cancellation(record, reason)
    return replace(job, result=Result.STOPPED, stop=stop, reason=reason, is_start_refused=False)


def _cancellation(record: Ended | Cancelled, reason: str) -> StopRequested:
    """Return the request behind the cancellation of a job that was not running."""
    return StopRequested(
        job=record.job,
        epoch=record.epoch,
        at_unix_seconds=record.at_unix_seconds,
        purpose=StopPurpose.CANCEL,
        by="",
        reason=reason,
    )


def _apply_transfer(job: Job, record: HandedOver | Reowned) -> Job:
    if record.epoch <= job.epoch:
        raise InvalidJobTransition(f"job {job.id} is already at epoch {job.epoch}")
    if isinstance(record, HandedOver):
        _check_phase(job, "be migrated", Phase.QUEUED)
        return replace(
            job,
            epoch=record.epoch,
            phase=Phase.HANDED,
            to_node=record.to_node,
            to_name=record.to_name,
            reason=record.reason,
            right=record.right,
            handed_work=record.work,
            started_unix_seconds=None,
        )
    _check_phase(job, "be taken back", Phase.HANDED)
    return replace(
        job,
        epoch=record.epoch,
        phase=Phase.QUEUED,
        to_node="",
        to_name="",
        right="",
        handed_work="",
        reason=record.reason,
    )


def _reassigned(job: Job, record: Reclaimed | ReclaimedByPeer) -> Job:
    """Apply an operator's reclaim of a job from a powered-off node."""
    if record.epoch <= job.epoch:
        raise InvalidJobTransition(f"job {job.id} is already at epoch {job.epoch}")
    if isinstance(record, ReclaimedByPeer):
        if not job.is_resumable:  # resuming a reclaimed job would start a second copy
            _check_phase(job, "be reassigned", *OWNED_PHASES, Phase.HANDED)
        return replace(
            job,
            epoch=record.epoch,
            phase=Phase.GONE,
            to_node=record.to_node,
            to_name=record.to_name,
            right="",
            handed_work="",
            reason=record.reason,
            ended_unix_seconds=record.at_unix_seconds,
        )
    _check_phase(job, "be reclaimed", Phase.GONE, Phase.HANDED)
    if job.spec is None:
        raise InvalidJobTransition(f"job {job.id} has no spec in the journal")
    return replace(
        job,
        is_final=False,  # only 0.12.0, after a rollback, reclaims an archived job
        epoch=record.epoch,
        came_epoch=record.epoch,
        phase=Phase.QUEUED,
        from_node="",
        to_node="",
        to_name="",
        right="",
        handed_work="",
        data_digest="",
        replaces="",
        total_run_seconds=None,  # the job may have run on the other node
        reason=record.reason,
        ended_unix_seconds=None,
    )


def _submitted(record: Submitted) -> Job:
    history = record.history or JobHistory()
    return Job(
        id=record.job,
        epoch=record.epoch,
        phase=Phase.QUEUED,
        spec=decode_stored_spec(record.spec),
        owner=Owner(uid=record.uid, gid=record.gid, groups=record.groups, user=record.user),
        submitted_unix_seconds=record.at_unix_seconds,
        waits_since_unix_seconds=record.waits_since_unix_seconds,
        from_node=record.from_node,
        came_epoch=record.epoch,
        right=record.right,
        data_digest=record.data_digest,
        moved_unix_seconds=record.moved_unix_seconds,
        replaces=record.replaces,
        earlier_attempts=history.attempts,
        requeues_count=history.requeues,
        limit_used_seconds=history.limit_used_seconds,
        total_run_seconds=history.total_run_seconds,
        energy_joules=history.energy_joules,
        tokens=history.tokens,
        gpu_use=history.gpu_use,
        progress_lost=history.progress_lost,
        progress_lost_unix_seconds=history.progress_lost_unix_seconds,
        checkpoint=history.checkpoint,
        crashes_count=history.crashes,
        has_oom_kill=history.has_oom_kill,
    )


def _check_new(job: Job | None, record: AnyRecord) -> None:
    """Accept a known job again only if it left or was declined, and at a higher epoch."""
    if job is None:
        return
    if job.phase not in (Phase.HANDED, Phase.GONE, Phase.DECLINED) or record.epoch <= job.epoch:
        raise InvalidJobTransition(f"job {job.id} already exists, {job.phase} at epoch {job.epoch}")


def _check_phase(job: Job, what: str, *phases: Phase) -> None:
    if job.phase not in phases:
        raise InvalidJobTransition(f"job {job.id} is {job.phase} and cannot {what}")


def _added(before: float | None, more: float | None) -> float | None:
    return before if more is None else (before or 0.0) + more


def state_of(job: Job) -> str:
    """Serialize a job's whole state."""
    document = asdict(replace(job, spec=None))
    document["spec"] = None if job.spec is None else document_of(job.spec)
    return json.dumps(document, separators=(",", ":"))


def _build[T: (Job, Owner, StopRequested, CheckpointEvidence, GpuUseTotals)](
    kind: type[T], values: dict[str, Any]
) -> T:
    """Build a dataclass, ignoring fields added by later versions."""
    known = {definition.name for definition in fields(kind)}
    return kind(**{name: value for name, value in values.items() if name in known})


def _stop_of(document: dict[str, Any]) -> StopRequested:
    return _build(StopRequested, {**document, "purpose": StopPurpose(document["purpose"])})


def job_of(state: str) -> Job:
    """Decode a job from a snapshot record. Raises `InvalidJobTransition`."""
    try:
        document: dict[str, Any] = json.loads(state)
        spec = document["spec"]
        stop = document["stop"]
        result = document["result"]
        owner = document["owner"]
        evidence = document.get("checkpoint")
        gpu_use = document.get("gpu_use")
        document |= {
            "phase": Phase(document["phase"]),
            "gpus": tuple(document["gpus"]),
            "moved_unix_seconds": tuple(document.get("moved_unix_seconds", ())),
            "spec": None if spec is None else stored_spec_of(spec),
            "owner": _build(Owner, {**owner, "groups": tuple(owner["groups"])}),
            "result": None if result is None else Result(result),
            "checkpoint": evidence and _build(CheckpointEvidence, evidence),
            "gpu_use": gpu_use and _build(GpuUseTotals, gpu_use),
            "stop": stop and _stop_of(stop),
        }
        return _build(Job, document)
    except (ValueError, KeyError, TypeError, SpecRefused) as error:
        raise InvalidJobTransition(f"a job snapshot cannot be read: {error}") from None
