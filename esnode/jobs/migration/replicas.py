"""Creates and tracks replacements for model servers with `engine.replicated`.

This is the only case in which two copies run at once. A replacement is a separate job with its own
ownership token; the journal links it to the original.

Such a server moves without downtime: its replacement, the *copy*, starts on the destination while
the *original* still serves. The copy is submitted on this node, but may start only on another one.
`replacement.py` stops the original once the copy is ready.
"""

from collections.abc import Callable
from dataclasses import field

import trio

from cluster.base.durable import StorageError
from cluster.base.structs import dataclass
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.backoff import backoff_remaining_seconds
from esnode.jobs.migration.failures import COSTLY_FAILURES_MAX
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import Result, Submitted
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.state import JobTable
from esnode.jobs.model.stored_spec import encode_stored_spec
from esnode.model.job_states import Phase


def may_overlap(job: Job) -> bool:
    """Return whether the job migrates by starting a replacement first."""
    return job.spec is not None and job.spec.is_replicated and job.phase is Phase.RUNNING


def original_of(copy: Job, job_table: JobTable) -> Job | None:
    """Return the job that `copy` replaces, if this node still owns that job."""
    original = job_table.get(JobId(copy.replaces)) if copy.replaces else None
    return original if original is not None and original.is_held else None


def replacement_of(job: Job, job_table: JobTable) -> Job | None:
    """Return the remote replacement for which this job was stopped, if any."""
    if job.phase is not Phase.ENDED or not (job.stop and job.stop.decision):
        return None
    # The stop record of a replaced job holds the replacement's ID as its `decision`.
    replacement = job_table.get(JobId(job.stop.decision))
    if replacement is None or replacement.replaces != job.id or not replacement.to_node:
        return None
    return replacement


def is_superfluous(copy: Job, job_table: JobTable) -> bool:
    """Return whether the original of this replacement was stopped or has succeeded."""
    original = job_table.get(JobId(copy.replaces)) if copy.replaces else None
    return original is not None and original.result in (Result.STOPPED, Result.SUCCEEDED)


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedReplacement:
    """A failed replacement."""

    original: JobId
    reason: str
    at_unix_seconds: float


@dataclass(slots=True, kw_only=True, eq=False)
class ReplacementJobs:
    """The replacement jobs created by this node."""

    work: WorkloadManager
    unix_clock: Callable[[], float]
    vain: dict[JobId, FailedReplacement] = field(default_factory=dict)
    """Failures, by replacement job id."""
    placing: dict[JobId, None] = field(default_factory=dict)
    """Replacements whose migration is about to start."""
    _lock: trio.Lock = field(default_factory=trio.Lock)
    _next_ids: dict[JobId, JobId] = field(default_factory=dict)
    """By original."""

    def next_id(self, original: JobId) -> JobId:
        """Return the ID of a job's replacement, under which it can claim GPUs before it exists."""
        if (copy := self.copy_of(original)) is not None:
            return copy.id
        live = {job.id for job in self.work.job_table.held(Phase.RUNNING)}
        self._next_ids = {job: copy_id for job, copy_id in self._next_ids.items() if job in live}
        if original not in self._next_ids:
            self._next_ids[original] = self.work.new_id(self.unix_clock())
        return self._next_ids[original]

    def copy_of(self, original: JobId) -> Job | None:
        """Return the job's pending replacement, if any."""
        open_phases = (Phase.QUEUED, Phase.HANDED, Phase.GONE)
        return next(
            (
                job
                for job in self.work.job_table.held(*open_phases)
                if job.replaces == original and job.id not in self.vain
            ),
            None,
        )

    def refusal_reason(self, job: Job) -> str:
        """Return why no replacement can be created; empty if one can."""
        copy = self.copy_of(job.id)
        if copy is None or copy.phase is Phase.QUEUED:
            return ""  # a replacement that is still queued is reused
        return f"replacement job {copy.id} is already on {copy.to_name}"

    def why_waiting(self) -> dict[JobId, str]:
        """Return replacements that must not start on this node, with reasons."""
        reasons: dict[JobId, str] = {}
        for job in [job for job in self.work.job_table.held(Phase.QUEUED) if job.replaces]:
            original = original_of(job, self.work.job_table)
            if original is not None:
                reasons[job.id] = f"waiting to replace job {original.id} on another node"
            elif is_superfluous(job, self.work.job_table):
                reasons[job.id] = f"the job to be replaced, {job.replaces}, has ended"
        return reasons

    def why_paused(self, job: JobId) -> str:
        """Return why automatic replacement is backing off; empty if it is not."""
        failures = [
            replacement for replacement in self.vain.values() if replacement.original == job
        ]
        if not failures:
            return ""
        if len(failures) >= COSTLY_FAILURES_MAX:
            return (
                f"{len(failures)} replacements have failed (the last: {failures[-1].reason}); only "
                "`esnode job migrate` tries again"
            )
        left = backoff_remaining_seconds(
            len(failures), failures[-1].at_unix_seconds, self.unix_clock()
        )
        if not left:
            return ""
        return f"the last replacement failed ({failures[-1].reason}); retrying in {left:.0f} s"

    async def make(self, original: Job) -> Job:
        """Persist and return a queued replacement job.

        Raises:
            JobRefused: the write failed, or a replacement is already on another node.
        """
        assert may_overlap(original)
        assert original.spec is not None
        async with self._lock:  # concurrent requests share one replacement
            if reason := self.refusal_reason(original):
                raise JobRefused(f"job {original.id} cannot migrate: {reason}")
            return self.copy_of(original.id) or await self._submit(original, original.spec)

    async def _submit(self, original: Job, spec: JobSpec) -> Job:
        now = self.unix_clock()
        owner = original.owner
        copy = self._next_ids.pop(original.id, None) or self.work.new_id(now)
        record = Submitted(
            job=copy,
            epoch=1,
            at_unix_seconds=now,
            spec=encode_stored_spec(spec),
            uid=owner.uid,
            gid=owner.gid,
            groups=owner.groups,
            user=owner.user,
            waits_since_unix_seconds=now,
            moved_unix_seconds=(*original.moved_unix_seconds, now),
            replaces=original.id,
        )
        try:
            await self.work.journal.add(record)
        except StorageError as failed:
            raise JobRefused(f"job {original.id} cannot migrate: {failed}") from None
        return self.work.find(copy)
