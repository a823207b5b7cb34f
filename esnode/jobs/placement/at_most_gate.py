"""Keeps this node's jobs out of the queue's order while their `at_most` is reached. No I/O."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import field
from itertools import chain

import msgspec

from cluster.base.structs import dataclass
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import counted
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.state import JobTable
from esnode.jobs.placement.machine import user_of
from esnode.jobs.placement.own_report import queue_age_key
from esnode.jobs.placement.rules.at_most import admitted_jobs
from esnode.jobs.placement.rules.queue_report import LIMITED_JOBS_MAX, LimitedJob, QueueReport
from esnode.model.job_states import OWNED_PHASES, Phase

_DEPARTURE_SECONDS = 5.0
"""How long a job that has left still counts if its new node does not report it, as when the job
is very short."""


@dataclass(slots=True, kw_only=True, eq=False)
class AtMostGate:
    """`update` renews `listed` and `reasons`."""

    listed: tuple[LimitedJob, ...] = ()
    """For this node's report: the jobs that would count if no other node had any."""
    reasons: Mapping[JobId, str] = field(default_factory=dict)
    """This node's queued jobs that are not admitted."""
    _admitted: Mapping[JobId, LimitedJob] = field(default_factory=dict)
    """This node's running and admitted jobs."""
    _departures: dict[JobId, tuple[float, LimitedJob]] = field(default_factory=dict)
    """The admitted jobs that have left for another node, and when."""
    _stuck: frozenset[JobId] = frozenset()
    _inputs: tuple[object, ...] = ()

    def update(
        self,
        job_table: JobTable,
        reserved: Collection[Job],
        peer_reports: Iterable[QueueReport],
        silent_jobs: Mapping[str, Sequence[LimitedJob]],
        is_stuck: Callable[[Job], bool],
        now: float,
    ) -> None:
        """`reserved` are the jobs for which this node keeps capacity, inbound or already queued."""
        remote = [job for report in peer_reports for job in report.limited_jobs]
        remote += chain.from_iterable(silent_jobs.values())
        self._follow_departures(job_table, remote, now)
        moving = [job for _, job in self._departures.values()]
        moving += (_describe(job, is_reserved=True) for job in reserved if _has_resources(job))
        # Only an admitted job looks for a node, so only such a job can turn out to be stuck.
        tried = filter(None, map(job_table.get, self._stuck.union(self._admitted)))
        self._stuck = frozenset(
            job.id for job in tried if job.phase is Phase.QUEUED and is_stuck(job)
        )
        inputs = job_table, job_table.revision, moving, remote, silent_jobs, self._stuck
        if inputs == self._inputs:
            return
        self._inputs = inputs
        jobs = [job for job in job_table.held(*OWNED_PHASES) if _takes_part(job)]
        described = (_describe(job, is_stuck=job.id in self._stuck) for job in jobs)
        own = admitted_jobs(chain(moving, described))
        self.listed = tuple(own[:LIMITED_JOBS_MAX])
        admitted = {job.job: job for job in admitted_jobs(chain(own, remote))}
        self._admitted = {job.id: admitted[job.id] for job in jobs if job.id in admitted}
        self.reasons = {job.id: _reason(job, silent_jobs) for job in jobs if job.id not in admitted}

    def _follow_departures(
        self, job_table: JobTable, remote: Collection[LimitedJob], now: float
    ) -> None:
        for job_id, listed in self._admitted.items():
            job = job_table.get(job_id)
            if job is not None and job.phase in (Phase.HANDED, Phase.GONE):
                left = msgspec.structs.replace(listed, is_running=False, is_reserved=True)
                self._departures[job_id] = now, left
        running = {job.job for job in remote if job.is_running}
        self._departures = {
            job_id: (left_at, job)
            for job_id, (left_at, job) in self._departures.items()
            if abs(now - left_at) < _DEPARTURE_SECONDS and job_id not in running
        }


def _takes_part(job: Job) -> bool:
    return job.spec is not None and job.spec.at_most > 0 and job.is_eligible


def _has_resources(reserved: Job) -> bool:
    """An inbound job without its GPUs only joins this node's queue."""
    if reserved.spec is None or not _takes_part(reserved):
        return False
    return reserved.phase is Phase.QUEUED or len(reserved.gpus) == reserved.spec.gpu_count


def _describe(job: Job, *, is_reserved: bool = False, is_stuck: bool = False) -> LimitedJob:
    assert job.spec is not None
    return LimitedJob(
        job=job.id,
        user=user_of(job.owner),
        at_most=job.spec.at_most,
        priority=job.spec.priority,
        since_seconds=max(0.0, queue_age_key(job)[0]),
        is_running=job.is_live and not is_reserved,
        is_reserved=is_reserved,
        is_stuck=is_stuck,
    )


def _reason(job: Job, silent_jobs: Mapping[str, Sequence[LimitedJob]]) -> str:
    assert job.spec is not None
    limit = job.spec.at_most
    user = user_of(job.owner)
    reason = (
        f"--at-most {limit}: {user} already has {counted(limit, 'job')} with that option running "
        "or ahead in the queue"
    )
    silent = [node for node, jobs in silent_jobs.items() if any(one.user == user for one in jobs)]
    if silent:
        reason += f"; jobs on {shortened_list(silent)} count until the node answers or is recovered"
    return reason
