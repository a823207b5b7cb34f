"""Replays a journal that has records of a later release, as after a rollback. No I/O.

A record of an unknown kind may have changed its job in any way. That job is therefore
*unreadable*: it accepts no record, and all its stored records are kept as they are, so that the
later release finds the job exactly as it left it. Other jobs are not affected.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress

from cluster.base.structs import dataclass, replace
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import InvalidJobTransition, Job
from esnode.jobs.model.records import (
    AnyRecord,
    Ended,
    JobExpired,
    Starting,
    Stopped,
    UnknownRecord,
    decode_stored_record,
)
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.state import JobTable
from esnode.model.job_states import OWNED_PHASES, Phase

_REASON = "a later release wrote a record that this agent cannot read; upgrade the agent"

type _Stored = tuple[AnyRecord | UnknownRecord, bytes]


@dataclass(frozen=True, slots=True, kw_only=True)
class UnreadableJobs:
    """What the journal keeps for its unreadable jobs."""

    records: tuple[tuple[JobId, bytes], ...] = ()
    """All their records, in the journal's order."""
    cancellable: frozenset[JobId] = frozenset()
    """The jobs that this node certainly owns. Only for those can it record an end."""

    def without(self, jobs: Collection[JobId]) -> UnreadableJobs:
        """Discard these jobs' records."""
        return UnreadableJobs(
            records=tuple(record for record in self.records if record[0] not in jobs),
            cancellable=self.cancellable.difference(jobs),
        )


def replay(stored: Sequence[bytes]) -> tuple[JobTable, UnreadableJobs]:
    """Return the jobs of a journal's records. Raises `BadRecord` or `InvalidJobTransition`."""
    records = _without_expired([(decode_stored_record(data), data) for data in stored])
    unreadable: dict[JobId, list[AnyRecord | UnknownRecord]] = {
        record.job: [] for record, _ in records if isinstance(record, UnknownRecord)
    }
    table = JobTable()
    table.has_dropped_variables = len(records) < len(stored)
    for record, _ in records:
        if isinstance(record, UnknownRecord) or record.job in unreadable:
            unreadable[record.job].append(record)
        else:
            table.apply(record)

    cancellable = set()
    for job_id, own_records in unreadable.items():
        job, is_owned = _unreadable_job(own_records)
        table.put(job)
        if is_owned:
            cancellable.add(job_id)
    return table, UnreadableJobs(
        records=tuple((record.job, data) for record, data in records if record.job in unreadable),
        cancellable=frozenset(cancellable),
    )


def reservations_of_unreadable(table: JobTable) -> dict[JobId, Job]:
    """Return the unreadable jobs that may still run on GPUs, each with a spec."""
    return {
        job.id: job if job.spec else replace(job, spec=JobSpec(name="", command=()))
        for job in table.held(Phase.UNREADABLE)
        if job.gpus
    }


def _without_expired(records: list[_Stored]) -> list[_Stored]:
    """Drop the jobs with an unknown record that the later release itself has expired."""
    affected = set()
    expired_at: dict[JobId, int] = {}
    for index, (record, _) in enumerate(records):
        if isinstance(record, UnknownRecord):
            affected.add(record.job)
        elif isinstance(record, JobExpired) and record.job in affected:
            expired_at[record.job] = index
    return [one for index, one in enumerate(records) if index > expired_at.get(one[0].job, -1)]


def _unreadable_job(records: Sequence[AnyRecord | UnknownRecord]) -> tuple[Job, bool]:
    """Return the job as far as its known records describe it, and whether this node owns it.

    Its `gpus` are those of an attempt that may still run.
    """
    known = JobTable()
    gpus: tuple[str, ...] = ()
    has_gap = False
    for record in records:
        if isinstance(record, UnknownRecord):
            has_gap = True
        elif not has_gap:
            job = known.apply(record)
            gpus = job.gpus if job and job.is_live else ()
        else:
            with suppress(InvalidJobTransition):  # it follows a state that this release lacks
                known.apply(record)
            if isinstance(record, Starting | Stopped | Ended):
                gpus = record.gpus if isinstance(record, Starting) else ()

    job_id, epoch = records[0].job, max(record.epoch for record in records)
    job = known.get(job_id) or Job(id=job_id, epoch=epoch, phase=Phase.UNREADABLE)
    # Every change of owner raises the epoch, whichever kind of record states it.
    is_owned = job.epoch == epoch and job.phase in (*OWNED_PHASES, Phase.ENDED)
    return replace(
        job,
        phase=Phase.UNREADABLE,
        reason=_REASON + (", or cancel the job" if is_owned else ""),
        epoch=epoch,
        gpus=gpus,
        stop=None,
        result=None,
        exit_code=None,
        exit_signal=None,
        ended_unix_seconds=None,
        exited_unix_seconds=None,
    ), is_owned
