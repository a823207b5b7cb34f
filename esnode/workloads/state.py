"""The jobs of one node, as its journal says: the run rights that it holds, held, or gave away.

Pure. Its own file because everything that may start a job asks it first, and because what it
refuses is what would make two copies: a start without the right, a right that is passed twice, an
epoch that goes down. It must not know processes, nor why a job is started or stopped.
"""

import json
from collections.abc import Iterable, Iterator
from dataclasses import asdict, fields
from typing import Any, TypeVar

from cluster.base.structs import replace
from esnode.workloads.ids import JobId
from esnode.workloads.job import HELD, LIVE, Contradicted, Job, Owner, Phase
from esnode.workloads.records import (
    AnyRecord,
    Declined,
    Ended,
    Forgotten,
    Handed,
    Kept,
    Overtaken,
    Purpose,
    Reclaimed,
    Released,
    Reowned,
    Result,
    Resumed,
    Settled,
    Starting,
    StopAsked,
    Stopped,
    Submitted,
)
from esnode.workloads.spec import JobSpec
from esnode.workloads.spec_parser import SpecRefused, document_of, spec_of

T = TypeVar("T", Job, Owner, StopAsked)


class Book:
    """All jobs of one node."""

    def __init__(self, records: Iterable[AnyRecord] = ()) -> None:
        self._jobs: dict[JobId, Job] = {}
        for record in records:
            self.apply(record)

    def __iter__(self) -> Iterator[Job]:
        """In the order in which they came."""
        return iter(self._jobs.values())

    def __len__(self) -> int:
        return len(self._jobs)

    def get(self, job: JobId) -> Job | None:
        """One job."""
        return self._jobs.get(job)

    def gpus_of(self, job: JobId) -> tuple[str, ...]:
        """The GPUs that a job has."""
        found = self._jobs.get(job)
        return () if found is None else found.gpus

    def held(self, *phases: Phase) -> tuple[Job, ...]:
        """Those in one of these phases."""
        return tuple(job for job in self._jobs.values() if job.phase in phases)

    def check(self, record: AnyRecord) -> None:
        """Whether a record may be written.

        Raises:
            Contradicted: it may not.
        """
        _after(self._jobs.get(record.job), record)

    def apply(self, record: AnyRecord) -> Job | None:
        """Take in a record that is on disk; the job after it.

        Raises:
            Contradicted: it does not follow.
        """
        after = _after(self._jobs.get(record.job), record)
        if after is None:
            del self._jobs[record.job]
        else:
            self._jobs[record.job] = after
        return after

    def sum_up(self, at_unix_seconds: float) -> tuple[AnyRecord, ...]:
        """Records that make the same book, one for each job."""
        return tuple(
            Kept(job=job.id, epoch=job.epoch, at_unix_seconds=at_unix_seconds, state=_state_of(job))
            for job in self._jobs.values()
        )


def _after(job: Job | None, record: AnyRecord) -> Job | None:
    match record:
        case Kept():
            _check_new(job, record)
            return job_of(record.state)
        case Submitted():
            _check_new(job, record)
            if job is None:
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
            raise Contradicted(f"job {record.job} is not known here")
        case Handed() | Reowned():
            return _passed(job, record)
        case Reclaimed() | Overtaken():
            return _reassigned(job, record)
        case Settled():
            if record.epoch != job.came_epoch:
                raise Contradicted(f"job {job.id} came as epoch {job.came_epoch}")
            return replace(job, is_settled=True)
        case _ if record.epoch != job.epoch:
            raise Contradicted(f"job {job.id} is of epoch {job.epoch} here, not {record.epoch}")
        case Released():
            _check_phase(job, "is released", Phase.HANDED)
            return replace(
                job,
                phase=Phase.GONE,
                handed_work="",
                ended_unix_seconds=record.at_unix_seconds,
            )
        case Forgotten():
            _check_phase(job, "is forgotten", Phase.ENDED, Phase.GONE, Phase.DECLINED)
            return None
        case Resumed():
            if not job.is_resumable:
                raise Contradicted(f"job {job.id} cannot be resumed")
            return replace(
                job,
                phase=Phase.QUEUED,
                gpus=(),
                stop=None,
                result=None,
                exit_code=None,
                exit_signal=None,
                reason=record.reason,
                requeued_unix_seconds=record.at_unix_seconds,
                promised_by_unix_seconds=0.0,
            )
        case Stopped() | Ended():
            return _with_loss(_lived(job, record), record.progress_lost, record.at_unix_seconds)
        case _:
            return _lived(job, record)


def _with_loss(job: Job, loss: str, at_unix_seconds: float | None) -> Job:
    if not loss:
        return job
    return replace(job, progress_lost=loss, progress_lost_unix_seconds=at_unix_seconds)


def _lived(job: Job, record: Starting | StopAsked | Stopped | Ended) -> Job:
    """What happens to a job of this node's own."""
    match record:
        case Starting():
            _check_phase(job, "is started", Phase.QUEUED)
            return replace(
                job,
                phase=Phase.RUNNING,
                attempt=record.attempt,
                gpus=record.gpus,
                boot_id=record.boot_id,
                started_unix_seconds=record.at_unix_seconds,
                ended_unix_seconds=None,
                stop=None,
                reason="",
            )
        case StopAsked():
            _check_phase(job, "is stopped", *LIVE)
            if job.is_cancelled:
                raise Contradicted(f"job {job.id} is cancelled already")
            return replace(job, phase=Phase.STOPPING, stop=record, reason=record.reason)
        case Stopped():
            _check_phase(job, "is queued again", *LIVE)
            return replace(
                job,
                phase=Phase.QUEUED,
                gpus=(),
                stop=None,
                reason=record.reason,
                ended_unix_seconds=record.at_unix_seconds,
                requeued_unix_seconds=record.at_unix_seconds,
                requeues_count=job.requeues_count + 1,
                not_before_unix_seconds=record.not_before_unix_seconds,
                promised_by_unix_seconds=record.promised_by_unix_seconds,
                energy_joules=_added(job.energy_joules, record.energy_joules),
                tokens=_added(job.tokens, record.tokens),
            )
        case Ended():
            _check_phase(job, "ends", *HELD)
            return replace(
                job,
                phase=Phase.ENDED,
                result=record.result,
                is_final=record.is_final,
                reason=record.reason,
                exit_code=record.exit_code,
                exit_signal=record.exit_signal,
                ended_unix_seconds=record.at_unix_seconds,
                energy_joules=_added(job.energy_joules, record.energy_joules),
                tokens=_added(job.tokens, record.tokens),
            )


def _passed(job: Job, record: Handed | Reowned) -> Job:
    if record.epoch <= job.epoch:
        raise Contradicted(f"job {job.id} is of epoch {job.epoch} here already")
    if isinstance(record, Handed):
        _check_phase(job, "is handed over", Phase.QUEUED)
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
    _check_phase(job, "is taken back", Phase.HANDED)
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


def _reassigned(job: Job, record: Reclaimed | Overtaken) -> Job:
    """An operator's word about a job whose owner was off."""
    if record.epoch <= job.epoch:
        raise Contradicted(f"job {job.id} is of epoch {job.epoch} here already")
    if isinstance(record, Overtaken):
        if not job.is_resumable:  # resuming a reclaimed job would start a second copy
            _check_phase(job, "can be another's", *HELD, Phase.HANDED)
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
    _check_phase(job, "can be reclaimed", Phase.GONE, Phase.HANDED)
    if job.spec is None:
        raise Contradicted(f"job {job.id}: what it is is not known here")
    return replace(
        job,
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
        reason=record.reason,
        ended_unix_seconds=None,
    )


def _submitted(record: Submitted) -> Job:
    return Job(
        id=record.job,
        epoch=record.epoch,
        phase=Phase.QUEUED,
        spec=read_kept_spec(record.spec),
        owner=Owner(uid=record.uid, gid=record.gid, groups=record.groups, user=record.user),
        submitted_unix_seconds=record.at_unix_seconds,
        waits_since_unix_seconds=record.waits_since_unix_seconds,
        from_node=record.from_node,
        came_epoch=record.epoch,
        right=record.right,
        data_digest=record.data_digest,
        moved_unix_seconds=record.moved_unix_seconds,
        replaces=record.replaces,
    )


def _check_new(job: Job | None, record: AnyRecord) -> None:
    """A right comes to this node once, and again only with a higher epoch."""
    if job is None:
        return
    if job.phase not in (Phase.HANDED, Phase.GONE, Phase.DECLINED) or record.epoch <= job.epoch:
        raise Contradicted(f"job {job.id} is here already, {job.phase} as epoch {job.epoch}")


def _check_phase(job: Job, what: str, *phases: Phase) -> None:
    if job.phase not in phases:
        raise Contradicted(f"job {job.id} is {job.phase}: it is none that {what}")


def _added(before: float | None, more: float | None) -> float | None:
    return before if more is None else (before or 0.0) + more


def read_kept_spec(text: str) -> JobSpec:
    """The spec in a journal.

    Raises:
        Contradicted: it is none.
    """
    try:
        return spec_of(json.loads(text))
    except (ValueError, SpecRefused) as error:
        raise Contradicted(f"a job's spec in the journal cannot be read: {error}") from None


def kept_spec(spec: JobSpec) -> str:
    """The spec as it is kept in a journal."""
    return json.dumps(document_of(spec), separators=(",", ":"))


def _state_of(job: Job) -> str:
    document = asdict(replace(job, spec=None))
    document["spec"] = None if job.spec is None else document_of(job.spec)
    return json.dumps(document, separators=(",", ":"))


def _built(kind: type[T], values: dict[str, Any]) -> T:
    """Names that a later version added are left out, as in records."""
    known = {one.name for one in fields(kind)}
    return kind(**{name: value for name, value in values.items() if name in known})


def job_of(state: str) -> Job:
    """The job that a summed-up record keeps.

    Raises:
        Contradicted: it is none.
    """
    try:
        document: dict[str, Any] = json.loads(state)
        spec, stop, result = document["spec"], document["stop"], document["result"]
        owner = document["owner"]
        document |= {
            "phase": Phase(document["phase"]),
            "gpus": tuple(document["gpus"]),
            "moved_unix_seconds": tuple(document.get("moved_unix_seconds", ())),
            "spec": None if spec is None else spec_of(spec),
            "owner": _built(Owner, {**owner, "groups": tuple(owner["groups"])}),
            "result": None if result is None else Result(result),
            "stop": stop and _built(StopAsked, {**stop, "purpose": Purpose(stop["purpose"])}),
        }
        return _built(Job, document)
    except (ValueError, KeyError, TypeError, SpecRefused) as error:
        raise Contradicted(f"a summed-up job cannot be read: {error}") from None
