"""One run of one job, from its start or from where an earlier agent left it, to its end.

Its own file because everything that waits for a job waits here, one task for each. The end of a run
is kept when it is proved, however often the disk refuses. The agent's own end leaves the run alone.
It must not know why a job is to end, nor what else runs.
"""

from collections.abc import Awaitable, Callable, Collection
from typing import TypeVar

import structlog
import trio

from cluster.base.durable import DurableFailed
from cluster.base.structs import dataclass, replace
from esnode.power.gate import WorkloadGate
from esnode.workloads.adapters import Adapter, AdapterFailed, Given, Seen, StartRefused
from esnode.workloads.ids import JobId
from esnode.workloads.job import Contradicted, Job
from esnode.workloads.journal import JobJournal
from esnode.workloads.metering import Use
from esnode.workloads.outcome import MACHINE_RESTARTED, NOT_STARTED, SUPERVISOR_GONE, End, fold_end
from esnode.workloads.records import AnyRecord, Purpose, StopAsked

log = structlog.get_logger("esnode.jobs")

LOOK_SECONDS = 2.0
LOOK_OFTEN_SECONDS = 0.2
LOOK_AGE_RATIO = 0.25
"""Of the time that a run has been looked at: so long later, at most, its end is seen."""
RETRY_SECONDS = 1.0
FAULT_SECONDS = 5.0
"""After a fault of ours, until it is tried again."""
SAVED_LOOK_SECONDS = 0.2
FOLLOW_SAVES_SECONDS = 15.0
SAVED_JUST_NOW_SECONDS = 2.0
"""What was saved by then is not saved again before the job ends."""
KILL_AFTER_SECONDS = 10.0
"""Beyond a job's own grace: then its supervisor is not waited for."""

FOR_GOOD = (Purpose.CANCEL, Purpose.END)

T = TypeVar("T")


@dataclass(slots=True, kw_only=True, eq=False)
class TendMeans:
    """What a run's task has at hand."""

    journal: JobJournal
    adapter: Adapter
    gate: WorkloadGate
    unix_clock: Callable[[], float]
    read_boot_id: Callable[[], str]
    drain: Callable[[Job], Awaitable[None]]
    """Waits until an engine has no more requests under way."""
    lay_out: Callable[[Job], Awaitable[None]]
    """Before the first start: what the job brought from another node."""
    use_of: Callable[[Job], Use]
    """What the run has used, asked once it has ended."""
    why_left_on_gpus: Callable[[Collection[str], Collection[int]], Awaitable[str]]
    """Which of these processes the driver still lists on these GPUs; empty for none."""


class Tender:
    """The task of one run."""

    def __init__(self, means: TendMeans, job: JobId) -> None:
        self._means = means
        self._id = job
        self._woken = trio.Event()
        self._limiter = trio.CapacityLimiter(1)
        self.gpus = means.journal.book.gpus_of(job)
        """Those that it was given; none once it is queued again."""
        self._stopping: trio.CancelScope | None = None
        self._stopping_for: Purpose | None = None
        self._unkept: StopAsked | None = None
        """An order to end that the disk refused: kept with the end, and followed before."""
        self._why_unkept = ""
        self.seen: Seen | None = None
        self._pids: tuple[int, ...] = ()
        """Its processes by the last look that found any: who may still be on its GPUs."""
        self.trouble = ""
        """Why its end is not kept yet, or why it does not end."""
        self._has_saved = True
        self._saved_at_seconds = -SAVED_JUST_NOW_SECONDS
        """When it last saved because it was asked to, by the event loop's clock."""
        self.saved_unix_seconds: float | None = None
        """When it last saved, asked or not; None where that was not seen."""
        self.waiting_for = ""
        """Describes the save that is awaited; empty if there is none."""
        self.stage = ""
        """What is done to end it: ``draining``, ``saving``, ``stopping``."""

    @property
    def job(self) -> Job:
        """As the journal has it."""
        job = self._means.journal.book.get(self._id)
        assert job is not None
        return job

    @property
    def _stop(self) -> StopAsked | None:
        """The last order to end it, on disk or not yet."""
        kept, unkept = self.job.stop, self._unkept
        if kept is None or unkept is None:
            return kept or unkept
        return max(kept, unkept, key=lambda one: one.at_unix_seconds)

    def wake(self) -> None:
        """Look at once: it was asked to end, or its supervisor has ended."""
        self._woken.set()

    def end_unkept(self, order: AnyRecord, why: str) -> bool:
        """End it though the disk does not take the order: maybe it is this job that fills it.

        Only where it is to end for good: should the agent end before there is room, it is as if the
        job had been ended from outside. Returns whether that is done.
        """
        if not isinstance(order, StopAsked) or order.purpose not in FOR_GOOD:
            return False
        self._unkept, self.stage = order, "stopping"
        self._why_unkept = self.trouble = f"that it was asked to end is not kept yet: {why}"
        self.wake()
        return True

    async def save(self) -> bool:
        """Ask it to save its state while it goes on; whether it says in time that it has."""
        job = self.job
        assert job.spec is not None
        return await self._saved(job, job.spec.checkpoint_timeout_seconds)

    async def run(self, given: Given | None) -> None:
        """Start it with what it is given, or go on with a run that is there; until its end.

        A fault that nobody foresaw ends neither the agent nor the care for this run: it is taken up
        anew, as after a restart of the agent.
        """
        while True:
            try:
                await self._run(given)
                return
            except Exception as fault:  # of one job, which is no reason to leave all others alone
                log.exception("job_not_tended", job=self._id)
                self.trouble = (
                    f"a fault of this agent ({type(fault).__name__}): it is looked at again"
                )
            given, self._stopping, self._stopping_for = None, None, None
            await trio.sleep(FAULT_SECONDS)

    async def _run(self, given: Given | None) -> None:
        end = None if given is None else await self._start(given)
        if end is None:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._follow_saves)
                end = await self._watch(nursery)
                nursery.cancel_scope.cancel()
        await self._keep(end)

    async def _start(self, given: Given) -> End | None:
        try:
            await self._means.lay_out(self.job)
            job = self.job  # that may have taken minutes
            if job.stop is not None or not job.is_live:
                return End(reason=NOT_STARTED, is_own=False, has_run=False)
            if not self._means.gate.is_open:
                return End(reason=self._means.gate.reason, is_own=False, has_run=False)
            self._saw(await self._ask(lambda: self._means.adapter.start(job, given)))
        except StartRefused as refused:
            return End(reason=f"cannot start: {refused}", is_own=True, is_refused=True)
        except AdapterFailed as failed:
            return End(reason=f"could not be started: {failed}", is_own=False, has_run=False)
        return None

    async def _watch(self, nursery: trio.Nursery) -> End:
        begun = trio.current_time()
        while True:
            self._woken = trio.Event()
            end = await self._look()
            if end is not None:
                return end
            if not self.job.is_live:  # another node has it: here it ends, however often that takes
                await self._ask(lambda: self._means.adapter.kill(self.job))
            stop = self._stop
            if stop is not None and stop.purpose is not self._stopping_for:
                if self._stopping is not None:
                    self._stopping.cancel()
                self._stopping, self._stopping_for = trio.CancelScope(), stop.purpose
                nursery.start_soon(self._end_it, stop.purpose, self._stopping)
            # The end of a short run is seen soon, since others wait for its place.
            pause = min(LOOK_SECONDS, (trio.current_time() - begun) * LOOK_AGE_RATIO)
            with trio.move_on_after(LOOK_OFTEN_SECONDS if stop else max(pause, LOOK_OFTEN_SECONDS)):
                await self._woken.wait()

    async def _look(self) -> End | None:
        """How the run has ended; None while it goes on or its end is not proved."""
        job = self.job
        seen = await self._ask(lambda: self._means.adapter.look(job))
        self._saw(seen)
        if seen.is_ended:
            return await self._proved(_end_of(seen))
        if seen.is_supervised:
            unsaved = "" if self._has_saved else "no checkpoint within checkpoint.timeout"
            self.trouble = seen.trouble or self._why_unkept or unsaved
            return None
        is_new_boot = self._means.read_boot_id() != job.boot_id
        if not is_new_boot:
            await self._ask(lambda: self._means.adapter.kill(job))
        left = await self._ask(lambda: self._means.adapter.why_not_dead(job))
        self.trouble = f"it cannot be ended: {left}" if left else ""
        if left:
            return None
        if seen.end:
            return await self._proved(_end_of(seen))
        if not seen.may_have_run:
            return End(reason=NOT_STARTED, is_own=False, has_run=False)
        reason = MACHINE_RESTARTED if is_new_boot else SUPERVISOR_GONE
        return await self._proved(End(reason=reason, is_own=False))

    async def _proved(self, end: End) -> End | None:
        """An end whose processes are gone, once they are off the GPUs as well."""
        left = await self._means.why_left_on_gpus(self.job.gpus, self._pids)
        self.trouble = f"it is not off its GPUs: {left}" if left else ""
        return None if left else end

    async def _end_it(self, purpose: Purpose, scope: trio.CancelScope) -> None:
        """Drain, save, stop, kill: as far as this purpose wants, until the run is over."""
        means, job = self._means, self.job
        assert job.spec is not None
        with scope:
            if purpose is not Purpose.CANCEL:
                if job.spec.adapter == "engine":
                    self.stage = "draining"
                    with trio.move_on_after(job.spec.drain_timeout_seconds):
                        await means.drain(job)
                age_seconds = trio.current_time() - self._saved_at_seconds
                if job.spec.checkpoint == "app" and age_seconds > SAVED_JUST_NOW_SECONDS:
                    self.stage = "saving"
                    self._has_saved = await self._saved(job, job.spec.checkpoint_timeout_seconds)
            self.stage = "stopping"
            await self._ask(lambda: means.adapter.stop(job))
            await trio.sleep(job.spec.stop_grace_seconds + KILL_AFTER_SECONDS)
            while True:
                await self._ask(lambda: means.adapter.kill(job))
                await trio.sleep(KILL_AFTER_SECONDS)

    async def _saved(self, job: Job, timeout_seconds: float) -> bool:
        adapter = self._means.adapter
        assert job.spec is not None
        try:
            with trio.move_on_after(timeout_seconds):
                await self._ask(lambda: adapter.checkpoint(job))
                while not await self._ask(lambda: adapter.is_saved(job)):
                    if not self.job.is_live:
                        return False
                    self.waiting_for = (
                        f"waiting up to {timeout_seconds:g} s for the job to write "
                        f"{job.spec.checkpoint_ready} or exit"
                    )
                    await trio.sleep(SAVED_LOOK_SECONDS)
                self._saved_at_seconds = trio.current_time()
                return True
        finally:
            self.waiting_for = ""
        return False

    async def _follow_saves(self) -> None:
        """Beside all else: where it saves may be a disk that hangs."""
        job, adapter = self.job, self._means.adapter
        limiter = trio.CapacityLimiter(1)
        while job.spec is not None and job.spec.checkpoint == "app":
            self.saved_unix_seconds = await trio.to_thread.run_sync(
                adapter.saved_at_unix_seconds, job, abandon_on_cancel=True, limiter=limiter
            )
            await trio.sleep(FOLLOW_SAVES_SECONDS)

    async def _keep(self, end: End) -> None:
        """Keep the end on disk, whatever it takes; then take away what is left of the run."""
        use = self._means.use_of(self.job)
        end = replace(
            end,
            energy_joules=use.energy_joules,
            tokens=use.tokens,
            has_saved=self._has_saved,
        )
        while self.job.is_live:  # else it was kept before a fault of ours, and may wait again
            stop, now = self._stop, self._means.unix_clock()
            job = replace(self.job, stop=stop)
            orders = [stop] if stop is not None and stop is not self.job.stop else []
            try:
                await self._means.journal.add(*orders, fold_end(job, end, now_unix_seconds=now))
                break
            except DurableFailed as failed:
                self.trouble = f"its end is not kept yet: {failed}"
                await trio.sleep(RETRY_SECONDS)
            except Contradicted as contradicted:
                if not self.job.is_live:
                    break  # kept before
                self.trouble = f"its end is not kept yet: {contradicted}"
                await trio.sleep(RETRY_SECONDS)
        await self._ask(lambda: self._means.adapter.clean(self.job))

    def _saw(self, seen: Seen) -> None:
        self.seen = seen
        main = () if seen.main_pid is None else (seen.main_pid,)
        self._pids = (*seen.pids, *main) or self._pids

    async def _ask(self, verb: Callable[[], T]) -> T:
        """One verb of the adapter, in a thread; it may hang, and only this run waits for it."""
        return await trio.to_thread.run_sync(verb, abandon_on_cancel=True, limiter=self._limiter)


def _end_of(seen: Seen) -> End:
    if seen.end.startswith("cannot start"):
        return End(reason=seen.end, is_own=True, is_refused=True)
    if seen.exit_signal is not None:
        reason = f"ended by signal {seen.exit_signal}"
    elif seen.exit_code is not None:
        reason = f"ended with code {seen.exit_code}"
    else:
        reason = seen.end or "ended"
    was_signalled = seen.checkpoint is not None and seen.checkpoint.caused_exit
    return End(
        reason=f"{reason} after the checkpoint signal" if was_signalled else reason,
        is_own=seen.end == "exited" and not was_signalled,
        checkpoint=seen.checkpoint,
        is_fenced=seen.end == "fenced",
        exit_code=seen.exit_code,
        exit_signal=seen.exit_signal,
    )
