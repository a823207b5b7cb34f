"""Runs one job attempt from start or adoption to its persisted exit.

An *attempt* is one start of a job. Its *supervisor* is a small process that runs the command and
records the exit. An *instrumented* job has the training hook loaded, which can save a checkpoint.

The job keeps running if the agent exits. A restarted agent *adopts* the attempt: it monitors the
processes without having started them.

Invariant: the exit is recorded only once it is *confirmed*, that is, no process remains and the
driver has released the job's GPUs. Until then the job stays live, and cannot start again here or
elsewhere. Failed writes of the exit are retried indefinitely.
"""

import os
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import contextmanager
from functools import partial
from math import inf

import structlog
import trio

from cluster.base.durable import StorageError
from cluster.base.structs import dataclass, replace
from esnode.base.syscalls import pidfd_open
from esnode.jobs.inventory.metering import JobUsage
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import InvalidJobTransition, Job
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.model.outcome import (
    MACHINE_RESTARTED,
    NOT_STARTED,
    SHUT_DOWN,
    SUPERVISOR_GONE,
    AttemptEnd,
    attempt_end_record,
    is_requeued,
    shutdown_record,
)
from esnode.jobs.model.records import TERMINAL_PURPOSES, AnyRecord, StopPurpose, StopRequested
from esnode.jobs.model.time_limits import time_limit_reason
from esnode.jobs.process.adapters import (
    Adapter,
    AdapterFailed,
    AttemptStatus,
    JobAllocation,
    StartRefused,
)
from esnode.power.gate import WorkloadGate

log = structlog.get_logger("esnode.jobs")

POLL_SECONDS = 2.0
FAST_POLL_SECONDS = 0.2
_EXIT_POLL_SECONDS = (0.01, 0.02, 0.05, 0.1, 0.2, 0.4)
"""The pauses between polls after the command's exit, until the supervisor has recorded that."""
POLL_AGE_RATIO = 0.25
"""Poll interval as a fraction of the time the attempt has been monitored."""
RETRY_SECONDS = 1.0
FAULT_SECONDS = 5.0
"""Retry delay after an internal error."""
SAVE_POLL_SECONDS = 0.2
FOLLOW_SAVES_SECONDS = 15.0
"""How often to look for a new checkpoint; the next constant applies to an instrumented job."""
FOLLOW_HOOK_SECONDS = 2.0
SAVED_JUST_NOW_SECONDS = 2.0
"""A checkpoint this recent is not requested again before a stop."""
KILL_AFTER_SECONDS = 10.0
"""Time past the grace period after which the agent kills the job itself."""
_SHUTDOWN_DRAIN_SECONDS = 30.0
_SHUTDOWN_SAVE_SECONDS = 100.0
"""At a shutdown, the stop signal is sent after this long at the latest."""

_NO_SAVE_IN_TIME = "no checkpoint within checkpoint.timeout"


@dataclass(slots=True, kw_only=True, eq=False)
class RunnerDependencies:
    """The dependencies of a job runner."""

    journal: JobJournal
    adapter: Adapter
    """Starts, polls and signals the job's processes."""
    gate: WorkloadGate
    """Says whether jobs may start on this node now."""
    unix_clock: Callable[[], float]
    read_boot_id: Callable[[], str]
    drain: Callable[[Job], Awaitable[None]]
    """Waits until an engine has no in-flight requests."""
    lay_out: Callable[[Job], Awaitable[None]]
    """Restores a migrated checkpoint before the job starts; raises `AdapterFailed`."""
    use_of: Callable[[Job], JobUsage]
    """Returns the attempt's usage; called after it ends."""
    why_left_on_gpus: Callable[[Collection[str], Collection[int]], Awaitable[str]]
    """Describes any of these pids that the driver still lists on these GPUs; empty if none."""
    other_work_on_gpus: Callable[[Collection[str], Collection[int]], Awaitable[str]]
    """Names a process that still works on these GPUs; empty if none does."""
    sharer_pids: Callable[[Job], Collection[int]] = lambda job: ()
    """Returns the processes of the other jobs on a job's shared GPU."""
    release: Callable[[Job], None] = lambda job: None
    """Gives a job's resources to the queue before the job's result is known."""


class JobRunner:
    """Starts, monitors and stops one job attempt.

    `run` starts the attempt, polls it (`_watch`) until its exit is confirmed, and persists the
    exit. When the journal shows a stop request, `_watch` starts `_stop_attempt` beside the polling.
    A stop that cannot be written, as on a full disk, is kept in memory and written with the exit.
    The public attributes describe the attempt for status documents.
    """

    def __init__(self, means: RunnerDependencies, job: JobId) -> None:
        self._deps = means
        self._id = job
        self._woken = trio.Event()
        self._limiter = trio.CapacityLimiter(1)
        self.gpus = means.journal.table.gpus_of(job)
        """The attempt's GPUs; the job record drops them on requeue."""
        self._stopping: trio.CancelScope | None = None
        self._stopping_for: StopPurpose | None = None
        self._unpersisted_stop: StopRequested | None = None
        """A stop request that could not be persisted; it is executed now and written at exit."""
        self._stop_before_unpersisted: StopRequested | None = None
        """The journal's stop at that time. A later stop in the journal takes precedence."""
        self._unpersisted_error = ""
        self._shutdown_at_seconds = inf
        """When the node began to shut down, on the event loop's clock."""
        self._waiting: tuple[trio.CancelScope, float] | None = None
        """The drain or save that delays the stop signal, and how long a shutdown awaits it."""
        self.is_of_earlier_boot = False
        """The attempt began before a reboot, so only its container can still run."""
        self._seen_at_seconds = 0.0
        self.seen: AttemptStatus | None = None
        """The result of the last poll."""
        self._pids: tuple[int, ...] = ()
        """The last observed pids, to check for leftover GPU contexts."""
        self.error = ""
        """Why the job cannot be stopped or its exit cannot be persisted."""
        self._has_released = False
        """The GPUs may belong to another job already."""
        self._has_saved = True
        self._saved_at_seconds = -SAVED_JUST_NOW_SECONDS
        """Time of the last requested checkpoint, on the event loop's clock."""
        self.saved_unix_seconds: float | None = None
        """Time of the job's last checkpoint; None if unknown."""
        self.waiting_for = ""
        """Describes the save that is awaited; empty if there is none."""
        self.save_failure = ""
        """Why the job could not save at the last request; empty after a timeout."""
        self.stage = ""
        """The stop stage: ``draining``, ``saving`` or ``stopping``."""

    @property
    def job(self) -> Job:
        """The job's persisted state."""
        job = self._deps.journal.table.get(self._id)
        assert job is not None
        return job

    @property
    def _stop(self) -> StopRequested | None:
        """The latest stop request, persisted or not."""
        record = self.job.stop
        if self._unpersisted_stop and record is self._stop_before_unpersisted:
            return self._unpersisted_stop
        return record

    @property
    def run_seconds(self) -> float:
        """How long the attempt has run; 0 until it has been polled."""
        status = self.seen
        if status is None:
            return 0.0
        is_running = status.is_supervised and not status.end
        if status.run_seconds is not None:
            since_poll_seconds = trio.current_time() - self._seen_at_seconds if is_running else 0.0
            return status.run_seconds + since_poll_seconds
        started = self.job.started_unix_seconds
        return max(0.0, self._deps.unix_clock() - started) if is_running and started else 0.0

    @property
    def port(self) -> int | None:
        """The attempt's own port; None until it has been polled."""
        return None if self.seen is None else self.seen.port

    @property
    def has_exited(self) -> bool:
        """Whether the attempt is over, although its end may not be confirmed yet."""
        return self.is_of_earlier_boot or (self.seen is not None and bool(self.seen.end))

    def has_rebooted(self) -> bool:
        """Return whether the node is known to have rebooted since the attempt began."""
        return self._deps.read_boot_id() not in ("", self.job.boot_id)

    def set_gate(self, gate: WorkloadGate) -> None:
        """Replace the gate that must be open for the attempt to start."""
        self._deps.gate = gate

    def note_shutdown(self, monotonic_seconds: float) -> None:
        """Stop the job for a shutdown, even if `shutdown_records` cannot be persisted."""
        if self.job.is_live and not self.is_of_earlier_boot:
            job = replace(self.job, stop=self._stop)
            self._set_unpersisted_stop(
                shutdown_record(job, self._deps.unix_clock(), monotonic_seconds)
            )
        self._shutdown_at_seconds = trio.current_time()
        self._bound_waiting()

    def shutdown_records(self) -> list[StopRequested]:
        """Return what remains to be persisted of the stop. Call under the journal's lock."""
        stop = self._stop
        job = self.job
        if stop is None or not job.is_live or job.is_cancelled:
            return []
        noted = self._unpersisted_stop
        if noted is not None and stop.shutdown_monotonic_seconds is None:  # a concurrent request
            stop = replace(stop, shutdown_monotonic_seconds=noted.shutdown_monotonic_seconds)
        return [] if stop == job.stop else [stop]

    def _set_unpersisted_stop(self, stop: StopRequested) -> None:
        self._unpersisted_stop = stop
        self._stop_before_unpersisted = self.job.stop

    def wake(self) -> None:
        """Poll the job immediately."""
        self._woken.set()

    def stop_without_record(self, order: AnyRecord, why: str) -> bool:
        """Stop the job although the request was not persisted; the job may be filling the disk.

        Returns False for requeues and migrations. If the agent exits before the write succeeds, the
        job appears to have been stopped externally.
        """
        if not isinstance(order, StopRequested) or order.purpose not in TERMINAL_PURPOSES:
            return False
        self._set_unpersisted_stop(order)
        self.stage = "stopping"
        self._unpersisted_error = self.error = f"the stop request is not persisted yet: {why}"
        self.wake()
        return True

    async def save(self, *, before_stop: bool = False) -> bool:
        """Request a checkpoint without stopping the job; return whether it finished in time.

        With `before_stop`, an instrumented job exits after saving, so that it repeats no step.
        """
        job = self.job
        assert job.spec is not None
        keep_running = job.spec.is_instrumented and not before_stop
        return await self._request_checkpoint(job, keep_running=keep_running)

    async def run(self, given: JobAllocation | None) -> None:
        """Start the job, or adopt it if `given` is None, and monitor it until it ends.

        After an unexpected error the job is adopted again, as after an agent restart.
        """
        while True:
            try:
                await self._run(given)
                return
            except Exception as fault:  # one job's failure must not affect the others
                log.exception("job_not_tended", job=self._id)
                self.error = f"internal agent error ({type(fault).__name__}); retrying"
            given = None
            self._stopping = None
            self._stopping_for = None
            await trio.sleep(FAULT_SECONDS)

    async def _run(self, allocation: JobAllocation | None) -> None:
        end = None if allocation is None else await self._start(allocation)
        if end is None:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._track_last_save)
                end = await self._watch(nursery)
                nursery.cancel_scope.cancel()
        await self._persist(end)

    async def _start(self, allocation: JobAllocation) -> AttemptEnd | None:
        try:
            await self._deps.lay_out(self.job)
            job = self.job  # reload: the restore may have taken minutes
            if self._stop is not None or not job.is_live:
                return AttemptEnd(reason=NOT_STARTED, is_own=False, has_run=False)
            if not self._deps.gate.is_open:
                return AttemptEnd(reason=self._deps.gate.reason, is_own=False, has_run=False)
            self._record_status(
                await self._in_thread(lambda: self._deps.adapter.start(job, allocation))
            )
        except StartRefused as refused:
            return AttemptEnd(reason=f"cannot start: {refused}", is_own=True, is_refused=True)
        except AdapterFailed as failed:
            return AttemptEnd(reason=f"could not be started: {failed}", is_own=False, has_run=False)
        return None

    async def _watch(self, nursery: trio.Nursery) -> AttemptEnd:
        started_at = trio.current_time()
        supervisor_pid = None
        main_pid = None
        while True:
            self._woken = trio.Event()
            end = await self._poll()
            if end is not None:
                return end
            if supervisor_pid is None and self.seen and self.seen.supervisor_pid is not None:
                supervisor_pid = self.seen.supervisor_pid
                nursery.start_soon(self._wake_at_exit, supervisor_pid)
            if self.seen and self.seen.main_pid not in (None, main_pid):
                main_pid = self.seen.main_pid
                nursery.start_soon(self._poll_after_exit, main_pid)
            if not self.job.is_live:  # another node owns the job; keep killing it
                await self._in_thread(lambda: self._deps.adapter.kill(self.job))
            stop = self._stop
            if stop is not None and stop.purpose is not self._stopping_for:
                # A new purpose, such as a cancel during a save, restarts the stop.
                if self._stopping is not None:
                    self._stopping.cancel()
                self._stopping = trio.CancelScope()
                self._stopping_for = stop.purpose
                nursery.start_soon(self._stop_attempt, stop.purpose, self._stopping)
            if stop is None and self.seen and self.seen.holds_shells and not self._expects_stop():
                await self._in_thread(lambda: self._deps.adapter.abandon_stop(self.job))
            # Poll young attempts more often, so that short jobs free their resources quickly.
            pause = min(POLL_SECONDS, (trio.current_time() - started_at) * POLL_AGE_RATIO)
            with trio.move_on_after(FAST_POLL_SECONDS if stop else max(pause, FAST_POLL_SECONDS)):
                await self._woken.wait()

    def _expects_stop(self) -> bool:
        """Whether the job is saving, or has just saved. A migration then records its stop."""
        age_seconds = trio.current_time() - self._saved_at_seconds
        return bool(self.waiting_for) or age_seconds <= SAVED_JUST_NOW_SECONDS

    async def _wake_at_exit(self, supervisor_pid: int) -> None:
        """Spare the next job the wait for the next poll, once this one has exited by itself."""
        if not await _wait_for_exit(supervisor_pid):
            return
        job = self.job
        status = await self._in_thread(lambda: self._deps.adapter.look(job))
        # A stop from outside may be the start of a shutdown, which should reach the agent first.
        if status.end == "exited":
            self.wake()

    async def _poll_after_exit(self, main_pid: int) -> None:
        """Notice at once when the command's own exit leaves no process."""
        await _wait_for_exit(main_pid)
        for seconds in _EXIT_POLL_SECONDS:
            await trio.sleep(seconds)
            status = await self._in_thread(partial(self._deps.adapter.look, self.job))
            if self._has_released or status.end:
                return
            if status.is_settling:
                self.wake()

    async def _release_early(self) -> None:
        """Free the GPUs of a settling attempt, unless anything still works on them."""
        job = self.job
        if await self._deps.why_left_on_gpus(job.gpus, self._pids):
            return
        if await self._deps.other_work_on_gpus(job.gpus, self._deps.sharer_pids(job)):
            return
        self._has_released = True
        self._deps.release(job)

    async def _poll(self) -> AttemptEnd | None:
        """Return the attempt's end; None while it runs or its exit is unconfirmed."""
        job = self.job
        status = await self._in_thread(lambda: self._deps.adapter.look(job))
        self._record_status(status)
        is_over = status.is_ended or not status.is_supervised
        is_new_boot = is_over and self.has_rebooted()
        self.is_of_earlier_boot = is_new_boot
        if status.is_ended:
            return await self._confirm_gpus_released(end_of(status, job, is_new_boot=is_new_boot))
        if status.is_supervised:
            if status.is_settling and not self._has_released:
                await self._release_early()
            unsaved = "" if self._has_saved else self.save_failure or _NO_SAVE_IN_TIME
            self.error = status.error or self._unpersisted_error or unsaved
            return None
        # The supervisor is gone without proof that the job's processes are. Kill any that remain.
        if not is_new_boot:
            await self._in_thread(lambda: self._deps.adapter.kill(job))
        remaining = await self._in_thread(lambda: self._deps.adapter.why_not_dead(job))
        self.error = f"cannot kill the job: {remaining}" if remaining else ""
        if remaining:
            return None

        # The supervisor did record how the job exited.
        if status.end:
            return await self._confirm_gpus_released(end_of(status, job, is_new_boot=is_new_boot))
        if not status.may_have_run:
            return AttemptEnd(reason=NOT_STARTED, is_own=False, has_run=False)
        reason = MACHINE_RESTARTED if is_new_boot else SUPERVISOR_GONE
        return await self._confirm_gpus_released(AttemptEnd(reason=reason, is_own=False))

    async def _confirm_gpus_released(self, end: AttemptEnd) -> AttemptEnd | None:
        """Return `end` once the driver has released the job's GPU contexts.

        Any other process on the job's GPUs appeared during the attempt, and may be work that has
        escaped from the job. It is never killed, but the job does not run again beside it.
        """
        if self.is_of_earlier_boot or self._has_released:
            return end  # no process survives a reboot, and a release has confirmed the same
        left = await self._deps.why_left_on_gpus(self.job.gpus, self._pids)
        self.error = f"the job has not released its GPUs: {left}" if left else ""
        if left:
            return None
        sharer_pids = self._deps.sharer_pids(self.job)
        other = await self._deps.other_work_on_gpus(self.job.gpus, sharer_pids)
        if not other:
            return end
        if is_requeued(replace(self.job, stop=self._stop), end):
            self.error = (
                f"{other}, and may belong to the job. End that process to let the job run again, "
                "or cancel the job"
            )
            return None
        if self.job.shares_gpu:
            return end  # the process may be a neighbour's that is too new to be known
        return replace(end, warning=f"{other}, and was left running")

    async def _stop_attempt(self, purpose: StopPurpose, scope: trio.CancelScope) -> None:
        """Drain, checkpoint, stop and finally kill the job; a cancel skips the first two."""
        deps = self._deps
        job = self.job
        assert job.spec is not None
        with scope:
            if purpose is not StopPurpose.CANCEL and not self.is_of_earlier_boot:
                if job.spec.adapter == "engine":
                    self.stage = "draining"
                    with self._waiting_for(job.spec.drain_timeout_seconds, _SHUTDOWN_DRAIN_SECONDS):
                        await deps.drain(job.with_port(self.port))
                age_seconds = trio.current_time() - self._saved_at_seconds
                if job.spec.checkpoint == "app" and age_seconds > SAVED_JUST_NOW_SECONDS:
                    self.stage = "saving"
                    is_saved = False
                    with self._waiting_for(inf, _SHUTDOWN_SAVE_SECONDS):
                        is_saved = await self._request_checkpoint(job)
                    self._has_saved = is_saved
            self.stage = "stopping"
            await self._in_thread(lambda: deps.adapter.stop(job))
            await trio.sleep(job.spec.stop_grace_seconds + KILL_AFTER_SECONDS)
            while True:
                await self._in_thread(lambda: deps.adapter.kill(job))
                await trio.sleep(KILL_AFTER_SECONDS)

    @contextmanager
    def _waiting_for(self, seconds: float, shutdown_seconds: float) -> Iterator[None]:
        """Cancel a wait after `seconds`, or `shutdown_seconds` after the start of a shutdown."""
        with trio.move_on_at(trio.current_time() + seconds) as scope:
            self._waiting = scope, shutdown_seconds
            self._bound_waiting()
            yield

    def _bound_waiting(self) -> None:
        """Shorten the current drain or save, if the node is shutting down."""
        if self._waiting is not None:
            scope, seconds = self._waiting
            scope.deadline = min(scope.deadline, self._shutdown_at_seconds + seconds)

    async def _request_checkpoint(self, job: Job, *, keep_running: bool = False) -> bool:
        adapter = self._deps.adapter
        assert job.spec is not None
        timeout_seconds = job.spec.checkpoint_timeout_seconds
        options = {"keep_running": True} if keep_running else {}
        awaited = f"write {job.spec.checkpoint_ready} or exit"
        if job.spec.is_instrumented:
            awaited = "save at its next step"
        self.save_failure = ""
        try:
            with trio.move_on_after(timeout_seconds):
                await self._in_thread(lambda: adapter.checkpoint(job, **options))
                while not await self._in_thread(lambda: adapter.is_saved(job)):
                    if not self.job.is_live:
                        return False
                    if job.spec.is_instrumented:
                        status = await self._in_thread(lambda: adapter.look(job))
                        self.save_failure = status.save_failure
                        if self.save_failure:
                            return False
                    self.waiting_for = (
                        f"waiting up to {timeout_seconds:g} s for the job to {awaited}"
                    )
                    await trio.sleep(SAVE_POLL_SECONDS)
                if not keep_running:
                    self._saved_at_seconds = trio.current_time()
                return True
        finally:
            self.waiting_for = ""
        return False

    async def _track_last_save(self) -> None:
        """Track the last checkpoint time in a separate thread, since that disk may hang."""
        job = self.job
        adapter = self._deps.adapter
        limiter = trio.CapacityLimiter(1)
        while job.spec is not None and job.spec.checkpoint == "app":
            self.saved_unix_seconds = await trio.to_thread.run_sync(
                adapter.saved_at_unix_seconds, job, abandon_on_cancel=True, limiter=limiter
            )
            is_instrumented = job.spec.is_instrumented
            await trio.sleep(FOLLOW_HOOK_SECONDS if is_instrumented else FOLLOW_SAVES_SECONDS)

    async def _persist(self, end: AttemptEnd) -> None:
        """Persist the exit, retrying until that succeeds, then clean up."""
        usage = self._deps.use_of(self.job)
        status = self.seen
        end = replace(
            end,
            run_seconds=self.run_seconds,
            exited_unix_seconds=status.exited_unix_seconds if status else None,
            energy_joules=usage.energy_joules,
            tokens=usage.tokens,
            gpu_use=usage.gpu_use,
            gpu_fault=usage.faulty_gpus.ended_text if usage.faulty_gpus else "",
            has_saved=self._has_saved,
            has_ever_saved=status is not None and status.has_ever_saved,
        )
        while self.job.is_live:  # otherwise already persisted before an internal error
            stop = self._stop
            now = self._deps.unix_clock()
            job = replace(self.job, stop=stop)
            is_new = stop is not self.job.stop and not self.job.is_cancelled
            stop_records = [stop] if stop is not None and is_new else []
            try:
                await self._deps.journal.add(
                    *stop_records, attempt_end_record(job, end, now_unix_seconds=now)
                )
                break
            except StorageError as failed:
                self.error = f"the job's exit is not persisted yet: {failed}"
                await trio.sleep(RETRY_SECONDS)
            except InvalidJobTransition as contradicted:
                if not self.job.is_live:
                    break  # already persisted
                self.error = f"the job's exit is not persisted yet: {contradicted}"
                await trio.sleep(RETRY_SECONDS)
        await self._in_thread(lambda: self._deps.adapter.clean(self.job))

    def _record_status(self, status: AttemptStatus) -> None:
        self.seen = status
        self._seen_at_seconds = trio.current_time()
        main = () if status.main_pid is None else (status.main_pid,)
        self._pids = (*status.pids, *main) or self._pids

    async def _in_thread[T](self, call: Callable[[], T]) -> T:
        """Call the adapter in a thread, so that a hang blocks only this job."""
        return await trio.to_thread.run_sync(call, abandon_on_cancel=True, limiter=self._limiter)


async def _wait_for_exit(pid: int) -> bool:
    """Wait until a process exits. Returns False at once if it is gone, or the kernel is too old."""
    try:
        descriptor = pidfd_open(pid)
    except OSError:  # pidfd_open needs Linux 5.3
        return False
    try:
        await trio.lowlevel.wait_readable(descriptor)
    finally:
        os.close(descriptor)
    return True


def end_of(status: AttemptStatus, job: Job, *, is_new_boot: bool = False) -> AttemptEnd:
    """Convert the status of an ended attempt. `is_new_boot` says that the node has
    rebooted since.
    """
    if status.refusal:
        return AttemptEnd(reason=status.end, is_own=True, is_refused=True)
    if status.exit_signal is not None:
        reason = f"ended by signal {status.exit_signal}"
    elif status.exit_code is not None:
        reason = f"ended with code {status.exit_code}"
    else:
        reason = status.end or "ended"
    assert job.spec is not None

    # A known cause replaces or extends the bare exit code or signal.
    is_oom_cause = False
    if status.is_time_up:
        reason = time_limit_reason(job.spec.time_limit_seconds)
    elif is_new_boot and status.end == "stopped":
        reason = SHUT_DOWN
    elif status.is_out_of_memory and status.exit_code != 0:
        reason += ": out of memory"
        is_oom_cause = True
        if limit := job.spec.memory_bytes:
            reason += f" under its memory limit of {limit / 2**20:,.0f} MiB; raise --mem"

    policy = job.spec.restart_policy
    wants_restart = policy == "always" or (policy == "on-failure" and status.exit_code != 0)
    if wants_restart and status.end == "exited" and not status.is_time_up:
        reason += f"; not restarted again: restart.maximum is {job.spec.restarts_max}"

    # An exit in response to the checkpoint signal is not the job's own.
    was_signalled = status.checkpoint is not None and status.checkpoint.caused_exit
    return AttemptEnd(
        reason=f"{reason} after the checkpoint signal" if was_signalled else reason,
        is_own=status.end == "exited" and not was_signalled,
        checkpoint=status.checkpoint,
        is_fenced=status.end == "fenced",
        exit_code=status.exit_code,
        exit_signal=status.exit_signal,
        is_time_up=status.is_time_up,
        has_oom_kill=status.is_out_of_memory,
        is_oom_cause=is_oom_cause,
        may_survive_oom_kill=status.may_survive_oom_kill,
        abandoned=status.abandoned,
        edit_note=status.edit_note,
        training=status.training,
        has_unfinished_training=status.has_unfinished_training,
        has_killed_training=status.has_killed_training,
        exited_monotonic_seconds=status.exited_monotonic_seconds,
    )
