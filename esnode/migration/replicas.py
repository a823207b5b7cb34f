"""Second copies of model servers that may serve twice at once: which is whose, and how it went.

Its own file because it is the one exception to "once at a time", and stands beside the run right
instead of in it: the second copy is a job of its own with a right of its own, and the journal says
in whose place it is to serve. What is not `engine.replicated` never has one. It must not know how a
copy is brought to its node.
"""

from collections.abc import Callable
from dataclasses import field

import trio

from cluster.base.durable import DurableFailed
from cluster.base.structs import dataclass
from esnode.migration.backoff import pause_left_seconds
from esnode.workloads.dependencies import JobRefused
from esnode.workloads.ids import JobId, make_job_id
from esnode.workloads.job import Job, Phase
from esnode.workloads.manager import Workloads
from esnode.workloads.records import Result, Submitted
from esnode.workloads.spec import JobSpec
from esnode.workloads.state import Book, kept_spec


def may_overlap(job: Job) -> bool:
    """Whether a job that runs is moved by having a second copy serve first."""
    return job.spec is not None and job.spec.is_replicated and job.phase is Phase.RUNNING


def original_of(copy: Job, book: Book) -> Job | None:
    """In whose place a job is to serve, while that one is still here; None for a job of its own."""
    original = book.get(JobId(copy.replaces)) if copy.replaces else None
    return original if original is not None and original.is_held else None


def heir_of(job: Job, book: Book) -> Job | None:
    """The second copy that serves elsewhere since this job was stopped for it."""
    heir = book.get(JobId(job.stop.decision)) if job.stop and job.stop.decision else None
    is_away = heir is not None and heir.replaces == job.id and bool(heir.to_node)
    return heir if is_away and job.phase is Phase.ENDED else None


def is_superfluous(copy: Job, book: Book) -> bool:
    """Whether a job was to serve in the place of one that was ended on purpose meanwhile."""
    original = book.get(JobId(copy.replaces)) if copy.replaces else None
    return original is not None and original.result in (Result.STOPPED, Result.SUCCEEDED)


@dataclass(frozen=True, slots=True, kw_only=True)
class Vain:
    """A copy that came to nothing."""

    original: JobId
    reason: str
    at_unix_seconds: float


@dataclass(slots=True, kw_only=True, eq=False)
class Copies:
    """The second copies that this node has ordered."""

    work: Workloads
    unix_clock: Callable[[], float]
    vain: dict[JobId, Vain] = field(default_factory=dict)
    """By copy."""
    placing: dict[JobId, None] = field(default_factory=dict)
    """Those that are about to be sent away."""
    _turn: trio.Lock = field(default_factory=trio.Lock)

    def copy_of(self, original: JobId) -> Job | None:
        """The second copy of a job that is on its way, or about to serve."""
        open_phases = (Phase.QUEUED, Phase.HANDED, Phase.GONE)
        return next(
            (
                one
                for one in self.work.book.held(*open_phases)
                if one.replaces == original and one.id not in self.vain
            ),
            None,
        )

    def why_not(self, job: Job) -> str:
        """Why a job gets no second copy now; empty where it may."""
        copy = self.copy_of(job.id)
        if copy is None or copy.phase is Phase.QUEUED:
            return ""  # one that did not get away is sent elsewhere
        return f"its second copy, job {copy.id}, is at {copy.to_name} already"

    def why_waiting(self) -> dict[JobId, str]:
        """Copies that are not to be started here, beside their originals or after them."""
        found: dict[JobId, str] = {}
        for job in self.work.book.held(Phase.QUEUED):
            original = original_of(job, self.work.book)
            if original is not None:
                found[job.id] = f"it is to serve elsewhere in the place of job {original.id}"
            elif is_superfluous(job, self.work.book):
                found[job.id] = f"job {job.replaces}, in whose place it was to serve, was ended"
        return found

    def why_paused(self, job: JobId) -> str:
        """Why nobody but an operator has a job copied now: the last copies never served."""
        vain = [one for one in self.vain.values() if one.original == job]
        if not vain:
            return ""
        left = pause_left_seconds(len(vain), vain[-1].at_unix_seconds, self.unix_clock())
        if not left:
            return ""
        return f"its second copy came to nothing ({vain[-1].reason}); again in {left:.0f} s"

    async def make(self, original: Job) -> Job:
        """A second copy on disk, which waits to be sent away.

        Raises:
            JobRefused: the disk refuses, or there is one elsewhere by now.
        """
        assert may_overlap(original)
        assert original.spec is not None
        async with self._turn:  # two who order it at once have one copy
            if why_not := self.why_not(original):
                raise JobRefused(f"job {original.id} is not moved: {why_not}")
            return self.copy_of(original.id) or await self._submit(original, original.spec)

    async def _submit(self, original: Job, spec: JobSpec) -> Job:
        now, owner = self.unix_clock(), original.owner
        copy = JobId(make_job_id(now, self.work.means.rng))
        record = Submitted(
            job=copy,
            epoch=1,
            at_unix_seconds=now,
            spec=kept_spec(spec),
            uid=owner.uid,
            gid=owner.gid,
            groups=owner.groups,
            user=owner.user,
            waits_since_unix_seconds=now,
            moved_unix_seconds=(*original.moved_unix_seconds, now),
            replaces=original.id,
        )
        try:
            await self.work.means.journal.add(record)
        except DurableFailed as failed:
            raise JobRefused(f"job {original.id} is not moved: {failed}") from None
        return self.work.find(copy)
