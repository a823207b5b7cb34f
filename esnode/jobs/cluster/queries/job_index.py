"""Keeps the list entries of this node's jobs, so that a request does not describe them all."""

import operator
from collections.abc import Sequence

from esnode.jobs.cluster.queries.listing_wire import JobListRequest, Position
from esnode.jobs.cluster.queries.selection import WAITING, Entry, entry_of_job, filtered, folded
from esnode.jobs.document import JobView
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import Result
from esnode.model.job_states import OPEN_PHASES, Phase

_SELECTIONS_MAX = 8


class JobIndex:
    """The entries of the jobs that a node lists. Migrated jobs are listed by their destination."""

    def __init__(self) -> None:
        self._entries: dict[Phase, dict[str, Entry[Job]]] = {Phase.QUEUED: {}, Phase.ENDED: {}}
        self._ended_jobs: tuple[Job, ...] = ()
        self._ended: list[Entry[Job]] = []
        self._selections: dict[JobListRequest, list[Entry[Job]]] = {}
        """The ended jobs of the latest requests. An open page repeats its request for hours."""

    def entries(self, work: WorkloadManager, request: JobListRequest) -> list[Entry[Job]]:
        """Return at least the jobs that a request asks for. Sweeps may be folded already."""
        table = work.job_table

        def is_wanted(job: Job) -> bool:
            return job.id.endswith(request.job_id)

        active = (job for job in table.held(*OPEN_PHASES) if job.phase is not Phase.QUEUED)
        entries = [entry_of_job(work.view(job.id)) for job in active if is_wanted(job)]
        for entry in self._updated(Phase.QUEUED, table.held(Phase.QUEUED)):
            if is_wanted(job := entry.row):
                standing = work.standing_of(job)
                rank = standing.position if standing else entry.position.rank
                reason = "".join(work.waits.get(job.id, ())[:1])
                entries.append(
                    entry._replace(position=Position(WAITING, rank, job.id), reason=reason)
                )

        ended = table.held(Phase.ENDED)
        if request.is_all and not request.job_id:
            return entries + self._selected(ended, request)
        listed = (job for job in ended if request.is_all or job.result is Result.INTERRUPTED)
        return entries + [entry_of_job(JobView(job=job)) for job in listed if is_wanted(job)]

    def _selected(self, ended: tuple[Job, ...], request: JobListRequest) -> list[Entry[Job]]:
        """Return the ended jobs that pass a request's filters."""
        if not _are_same(ended, self._ended_jobs):
            self._ended = sorted(self._updated(Phase.ENDED, ended), key=lambda one: one.position)
            self._selections = {}
        self._ended_jobs = ended
        key = request._replace(part="", limit=None, after=None)
        if key not in self._selections:
            if len(self._selections) >= _SELECTIONS_MAX:
                del self._selections[next(iter(self._selections))]
            found = filtered(self._ended, request)
            self._selections[key] = folded(found) if request.is_folded else found
        return self._selections[key]

    def _updated(self, phase: Phase, jobs: Sequence[Job]) -> list[Entry[Job]]:
        """Return an entry for each job. A job's record is replaced whenever it changes."""
        known = self._entries[phase]
        entries: dict[str, Entry[Job]] = {}
        for job in jobs:
            entry = known.get(job.id)
            if entry is None or entry.row is not job:
                entry = entry_of_job(JobView(job=job))
            entries[job.id] = entry
        self._entries[phase] = entries
        return list(entries.values())


def _are_same(jobs: Sequence[Job], others: Sequence[Job]) -> bool:
    return jobs is others or (
        len(jobs) == len(others) and all(map(operator.is_, jobs, others, strict=True))
    )
