"""Accepts, starts and monitors the jobs of one node.

The *journal* is the node's persistent log of job records. To *adopt* a job is to resume monitoring
it after an agent restart.

Startup order: replay the journal, kill unowned job processes, adopt running jobs, and only then
start jobs. Every start is persisted first. Jobs keep running when the agent exits.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import structlog
import trio

from cluster.base.durable import StorageError
from cluster.migration.queue_rules import UserLimits
from esnode.base.beat import until_snapshot
from esnode.base.clock import monotonic_seconds
from esnode.base.thread_pools import thread_pool
from esnode.base.user_directory import UserNames
from esnode.jobs.dependencies import JobRefused, WorkloadDependencies
from esnode.jobs.document import JobView, stop_loss
from esnode.jobs.inventory.current import Inventory
from esnode.jobs.inventory.external import ExternalWorkloads
from esnode.jobs.inventory.gpu_memory import used_bytes
from esnode.jobs.inventory.holders import users_of
from esnode.jobs.inventory.lost_gpus import lost_gpus
from esnode.jobs.inventory.metering import JobMeter
from esnode.jobs.inventory.stray_processes import stray_process
from esnode.jobs.inventory.usage_store import load_usage, persist_usage
from esnode.jobs.inventory.workloads import OWN
from esnode.jobs.legacy_tasks import Tasks
from esnode.jobs.model.ids import JobId, make_job_id
from esnode.jobs.model.job import InvalidJobTransition, Job, Owner
from esnode.jobs.model.journal import JobJournal, JournalUnusable
from esnode.jobs.model.records import (
    AnyRecord,
    Cancelled,
    Reprioritized,
    Starting,
    StopPurpose,
    Submitted,
)
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.state import JobTable
from esnode.jobs.model.stop_loss import StopLoss
from esnode.jobs.model.time_limits import time_limit_reason
from esnode.jobs.model.user_limits import (
    why_priority_refused,
)
from esnode.jobs.placement.decisions import PreemptionRequest, QueueStanding, ScheduledStart
from esnode.jobs.placement.machine import user_of
from esnode.jobs.process.adapters import Adapter, JobAllocation
from esnode.jobs.process.expiry import run_retention
from esnode.jobs.process.terminal import DISCONNECTED, TerminalContacts
from esnode.jobs.shared_memory_watch import SharedMemoryWatch
from esnode.jobs.stopping import (
    StopRequest,
    cancelled_unreadable,
    check_readable,
    resume_record,
    stop_record,
)
from esnode.jobs.submission import Submission
from esnode.model.coded_reasons import Why, WhyCode
from esnode.model.documents.jobs import JobExplanation
from esnode.model.job_states import OWNED_PHASES, Phase
from esnode.model.power_shortfall import PowerShortfall
from esnode.model.readings.snapshot import Snapshot
from esnode.power.gate import PowerGate, WorkloadGate

if TYPE_CHECKING:
    from esnode.jobs.process.runner import JobRunner

log = structlog.get_logger("esnode.jobs")

DECIDE_SECONDS = 1.0
READ_AGAIN_SECONDS = 10.0
_SETTLING = Why.of(WhyCode.AWAITS_RESULT)
LONG_QUEUE_COUNT = 100
"""Each multiple of this many waiting jobs adds `DECIDE_SECONDS` between idle scheduling passes."""
IDLE_BEATS_MAX = 10
"""Limit on the multiples of `DECIDE_SECONDS` between idle scheduling passes."""
_SHUTDOWN_SECONDS = 120.0
"""The longest wait for jobs at a shutdown. `TimeoutStopSec` in the systemd units exceeds it."""
_CONFIRM_SECONDS = 3.0
"""The wait for the ends of exited jobs to be persisted; otherwise the next agent does that."""
_SHUTDOWN_POLL_SECONDS = 0.1


async def _in_thread[T](call: Callable[[Job], T], job: Job) -> T:
    return await trio.to_thread.run_sync(
        call, job, abandon_on_cancel=True, limiter=thread_pool(__name__)
    )


class WorkloadManager:
    """Owns this node's jobs: accepts them, decides when they start, and follows them to their end.

    The journal is the only record of a job. `run` asks the scheduler which queued jobs start, and
    gives each live job a `JobRunner`, which starts, watches and stops its processes. The API and
    migration change jobs through this class and its `journal`.
    """

    def __init__(self, means: WorkloadDependencies) -> None:
        self.deps = means
        self.start_problem = ""
        """Why no job can start, while a step of this manager's start fails."""
        self.error = "the job journal is not loaded yet"
        """Why jobs cannot be accepted or started; empty if healthy."""
        self.notes: list[str] = []
        self.event_counts: Counter[str] = Counter()
        """Job event counts since the agent started."""
        self.waits: dict[JobId, tuple[str, ...]] = {}
        self._wait_codes: Mapping[JobId, Why] = {}
        """The reasons why each queued job is pending."""
        self.runners: dict[JobId, JobRunner] = {}
        self.inventory = Inventory(self.live_jobs, self.pids_of)
        self.others = ExternalWorkloads()
        """The GPU workloads that esnode does not manage."""
        self.snapshot: Snapshot | None = None
        self.tasks = Tasks()
        """Tasks of the legacy orchestrator API."""
        self.terminals = TerminalContacts()
        self._shared_memory = SharedMemoryWatch()
        self.user_names = UserNames()
        self.started = trio.Event()
        """Set once the journal is loaded and running jobs are adopted."""
        self._nursery: trio.Nursery | None = None
        self._woken = trio.Event()
        self.scheduling = trio.Lock()
        """Held from a pass's decisions until its starts are persisted."""
        self._pass_finished = trio.Event()
        self._has_queue_changed = False
        self.why_closed = ""
        """Why the node accepts no job although it is healthy; empty if it does."""
        self._shutdown_monotonic_seconds: float | None = None

    @property
    def job_table(self) -> JobTable:
        """The persisted state of all jobs."""
        return self.deps.journal.table

    @property
    def is_any_held(self) -> bool:
        """Whether this node has any queued or running job."""
        return bool(self.job_table.held(*OWNED_PHASES))

    @property
    def journal(self) -> JobJournal:
        """Persists every change to `job_table`."""
        return self.deps.journal

    @property
    def gate(self) -> WorkloadGate:
        """Whether jobs may start. `stop_starting` replaces it, so do not keep a reference."""
        return self.deps.gate

    @property
    def adapter(self) -> Adapter:
        """Starts, finds and ends the jobs' processes."""
        return self.deps.adapter

    @property
    def meter(self) -> JobMeter:
        """The energy and tokens of the running jobs."""
        return self.deps.meter

    def unix_now(self) -> float:
        """Return the Unix time on the clock that dates job records."""
        return self.deps.unix_clock()

    def new_id(self, now_unix_seconds: float) -> JobId:
        """Return a new ID for a job or a migration decision."""
        return make_job_id(now_unix_seconds, self.deps.rng)

    def read_boot_id(self) -> str:
        """Return the boot ID of the real or simulated machine."""
        return self.deps.read_boot_id()

    def is_capped_by_own_limits(self, job: Job) -> bool:
        """Whether the limit in force on each of the job's GPUs is one that the job asked for."""
        return bool(job.gpus) and all(map(self.deps.is_own_limit_binding, job.gpus))

    def power_shortfall_of(self, job: Job) -> PowerShortfall | None:
        """Return the node's power shortfall, if it slows this job."""
        uses_gpus = job.is_live and job.spec is not None and job.spec.gpu_count
        if not uses_gpus or self.is_capped_by_own_limits(job):
            return None
        return self.deps.power_shortfall()

    def explain(self, job: Job) -> JobExplanation:
        """Return a document that explains the job's placement, or why it is pending."""
        now = self.deps.unix_clock()
        return self.deps.scheduler.explain(job, self.job_table, self.snapshot, now)

    def standing_of(self, job: Job) -> QueueStanding | None:
        """Return a waiting job's place in the cluster's queue."""
        return self.deps.scheduler.standing_of(job, self.job_table, self.snapshot, self.unix_now())

    def limits_of(self, owner: Owner) -> UserLimits:
        """Return what the operator allows a user."""
        return self.deps.cluster.queue_rules().limits_of(user_of(owner))

    async def why_not_ready(self, view: JobView) -> str:
        """Return why a job is not ready; empty if it is. Only a server must do more than run."""
        return await self.deps.health.why_not_ready(view)

    async def drain(self, job: Job) -> None:
        """Wait until an inference server is idle. The caller must apply a timeout."""
        await self.deps.drain(self._with_port(job))

    async def wait_for_backup(self, job: Job) -> bool:
        """Wait briefly for a peer to store the spec. False if a recovery could use an older one."""
        return await self.deps.cluster.wait_for_backup(job)

    async def run(self) -> None:
        """Manage jobs until cancelled; running jobs outlive the call."""
        deps = self.deps
        await self._load_journal()
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            for job in self.live_jobs():
                log.info("job_adopted", job=job.id, name=job.name)
                self._start_runner(job, None, await load_usage(self.folder_of(job.id)))
            self.error = self.start_problem = ""
            self.started.set()
            nursery.start_soon(run_retention, deps.journal, deps.unix_clock, self.runners)
            nursery.start_soon(persist_usage, deps.meter, self.live_jobs, self.folder_of)
            while True:
                self._woken = trio.Event()
                try:
                    await self._enforce_time_limits()
                    await self._enforce_shared_memory()
                    await self._cancel_abandoned()
                    await self._look_up_gpu_users()
                    async with self.scheduling:
                        await self._decide()
                except Exception as fault:  # keep monitoring running jobs
                    log.exception("jobs_not_placed")
                    reason = f"internal scheduler error: {type(fault).__name__}"
                    self.waits = {job.id: (reason,) for job in self.job_table.held(Phase.QUEUED)}
                    self._wait_codes = dict.fromkeys(self.waits, Why.of(WhyCode.NODE_CLOSED))
                    await trio.sleep(READ_AGAIN_SECONDS)
                finished = self._pass_finished
                self._pass_finished = trio.Event()
                finished.set()
                await self._wait_for_change()

    def stop_starting(self, reason: str) -> None:
        """Start no job for the rest of the agent's life."""
        gate = self.deps.gate = PowerGate(reason=self.why_closed or reason)
        # A runner that is still restoring a checkpoint checks its gate just before the start.
        for runner in self.runners.values():
            runner.set_gate(gate)

    async def shut_down(self) -> None:
        """Requeue the running jobs for a shutdown, and wait a bounded time until they have saved.

        The stops are persisted first, so the machine may go down at any moment.
        """
        self.why_closed = "the node is shutting down"
        self.stop_starting(self.why_closed)
        began = self._shutdown_monotonic_seconds = monotonic_seconds()
        for runner in self.runners.values():
            runner.note_shutdown(began)
        with trio.move_on_after(_SHUTDOWN_SECONDS):
            with trio.move_on_after(_CONFIRM_SECONDS):  # the agent may be adopting its jobs
                await self.started.wait()
            await self._persist_shutdown()
            while not all(runner.has_exited for runner in self.runners.values()):  # noqa: ASYNC110
                await trio.sleep(_SHUTDOWN_POLL_SECONDS)
            with trio.move_on_after(_CONFIRM_SECONDS):
                while self.runners:  # noqa: ASYNC110
                    await trio.sleep(_SHUTDOWN_POLL_SECONDS)
        for runner in self.runners.values():
            if not runner.has_exited:
                log.warning("job_outlasts_shutdown", job=runner.job.id, stage=runner.stage)

    async def _persist_shutdown(self) -> None:
        if not self.runners:
            return
        runners = self.runners.values()
        try:
            await self.deps.journal.add_made(
                lambda: [record for runner in runners for record in runner.shutdown_records()]
            )
        except StorageError as failed:  # the jobs still save, and their supervisors record the stop
            log.error("shutdown_not_persisted", detail=str(failed))
        for runner in runners:
            runner.wake()

    async def _wait_for_change(self) -> None:
        """Sleep until the next scheduling pass; the cost of a pass grows with the queue."""
        for _ in range(min(IDLE_BEATS_MAX, 1 + len(self.waits) // LONG_QUEUE_COUNT)):
            with until_snapshot(DECIDE_SECONDS):
                await self._woken.wait()
            if self._woken.is_set() or self._has_queue_changed:
                break
        self._has_queue_changed = False

    async def _load_journal(self) -> None:
        """Load the journal and kill processes of jobs that this node does not own."""
        note = await self._retry(self.deps.journal.load)
        if note:
            log.warning("jobs_note", detail=note)
        await trio.to_thread.run_sync(self.deps.adapter.prepare)
        for job in self.job_table.held(Phase.UNREADABLE):
            log.warning("job_unreadable", job=job.id, name=job.name, detail=job.reason)
        owned = {job.id: job.epoch for job in self.job_table.held(*OWNED_PHASES, Phase.UNREADABLE)}
        for line in await self._retry(partial(self.deps.adapter.sweep, owned)):
            log.warning("jobs_note", detail=line)

    async def _retry[T](self, call: Callable[[], T]) -> T:
        """Retry a blocking startup step until it succeeds; no job starts meanwhile."""
        while True:
            try:
                return await trio.to_thread.run_sync(call)
            except (JournalUnusable, OSError) as unusable:
                if self.error != str(unusable):
                    log.error("jobs_unusable", detail=str(unusable))
                self.error = str(unusable)
                self.start_problem = f"No job can start: {unusable}"
                await trio.sleep(READ_AGAIN_SECONDS)

    def tick(self, snapshot: Snapshot) -> None:
        """Update usage accounting from a telemetry snapshot."""
        self.snapshot = snapshot
        earlier = {job for job, runner in self.runners.items() if runner.is_of_earlier_boot}
        self.deps.meter.take(snapshot, [job for job in self.live_jobs() if job.id not in earlier])
        workloads = self.inventory.workloads(snapshot)
        self.others.update(snapshot, workloads)
        self._shared_memory.observe(snapshot, self.job_table.occupying(), workloads)
        for workload in workloads:
            if workload.job and workload.id not in earlier:
                self.deps.meter.take_gpu_use(workload.job, snapshot, partial(used_bytes, workload))

    def wake(self) -> None:
        """Trigger a scheduling pass."""
        self._woken.set()

    def view(self, job_id: JobId) -> JobView:
        """Return a job with its runtime status. Raises `JobRefused` if it is unknown."""
        return self._view(self.find(job_id))

    def views(self, text: str = "") -> tuple[JobView, ...]:
        """Return the jobs with their runtime status, oldest first.

        `text` selects the jobs that have it as their name, or as a part of their ID. It matches no
        part of a name, because that would let a caller spell out a hidden one.
        """
        jobs = (job for job in self.job_table if text in job.id or job.name == text)
        return tuple(map(self._view, jobs))

    def _view(self, job: Job) -> JobView:
        runner = self.runners.get(job.id)
        meter = self.deps.meter
        use = meter.use_of(job)
        is_settling = job.is_live and job.id in self.job_table.settling
        backup_node, unprotected_reason = self.deps.cluster.backup_of(job)
        pace = self.inventory.paces.get((OWN, job.id)) if job.is_live else None
        waits, wait_code = self._waits_of(job)
        if is_settling:
            waits, wait_code = (_SETTLING.text,), _SETTLING
        elif runner and runner.waiting_for:
            waits, wait_code = (runner.waiting_for,), Why.of(WhyCode.AWAITS_SAVE)
        return JobView(
            training=pace.training if pace else None,
            backup_node=backup_node,
            unprotected_reason=unprotected_reason,
            job=job,
            seen=None if runner is None else runner.seen,
            stage="" if runner is None else runner.stage,
            error=(runner.error if runner else "") or self._gpu_problem(job),
            waits=waits,
            wait_code=wait_code,
            is_settling=is_settling,
            standing=self.standing_of(job) if job.phase is Phase.QUEUED else None,
            power_watts=None if is_settling else meter.power_watts_of(job),
            run_energy_joules=use.energy_joules,
            run_tokens=use.tokens,
            run_gpu_use=use.gpu_use,
            served=meter.served_by(job),
            power_limit_status=self.deps.describe_own_limit(job),
            why_no_memory_limit=self.deps.why_no_memory_limit(),
            time_left_seconds=self._time_left_seconds(job),
        )

    def used_seconds(self, job: Job) -> float:
        """Return the run time that counts towards the job's limit."""
        runner = self.runners.get(job.id) if job.is_live else None
        return job.limit_used_seconds + (runner.run_seconds if runner else 0.0)

    def _time_left_seconds(self, job: Job) -> int | None:
        if not (
            job.spec and job.spec.time_limit_seconds and job.phase in (*OWNED_PHASES, Phase.HANDED)
        ):
            return None
        return max(0, round(job.spec.time_limit_seconds - self.used_seconds(job)))

    def _gpu_problem(self, job: Job) -> str:
        snapshot = self.snapshot
        if snapshot is None or not job.is_live:
            return ""
        return lost_gpus(job, snapshot) or stray_process(
            job, self.inventory.workloads(snapshot), snapshot
        )

    def _waits_of(self, job: Job) -> tuple[tuple[str, ...], Why | None]:
        """Return why a job waits, first in the cluster and then here; and the first code."""
        local = self.waits.get(job.id, ())
        is_waiting = local and job.phase is Phase.QUEUED
        summary = self.deps.cluster.wait_reason(job, local[0]) if is_waiting else ""
        if summary:
            return (summary, *local), Why.of(WhyCode.NEEDS_NODE)
        return local, self._wait_codes.get(job.id) if is_waiting else None

    def folder_of(self, job_id: JobId) -> Path:
        """Return the job's state directory."""
        return self.deps.journal.folder / job_id

    def live_jobs(self) -> tuple[Job, ...]:
        """Return the jobs that may have processes, with their own ports in their URLs."""
        return tuple(map(self._with_port, self.job_table.occupying()))

    def _with_port(self, job: Job) -> Job:
        runner = self.runners.get(job.id)
        return job if runner is None else job.with_port(runner.port)

    async def submit(self, spec: JobSpec, owner: Owner, job_id: JobId | None = None) -> Job:
        """Persist and queue a job; idempotent per job id. Raises `JobRefused`."""
        job_id = job_id or self.new_id(self.unix_now())
        (job,) = await self.submit_all({job_id: spec}, owner)
        return job

    async def submit_all(self, specs: Mapping[JobId, JobSpec], owner: Owner) -> list[Job]:
        """Like `submit`, in one write. If one job is refused, none is submitted."""
        submission = Submission(self.deps, specs, owner)
        records: list[Submitted] = []

        def make_records() -> list[Submitted]:
            records.extend(submission.records(self.unix_now()))
            return records

        if submission.new_jobs():
            await self._check_open()
            await submission.check()
            try:
                await self.deps.journal.add_made(make_records)
            except StorageError as failed:
                raise JobRefused(f"job not submitted: {failed}") from None
        for record in records:
            self._notify("submitted", self.find(record.job), f"by {owner.user or owner.uid}")
        self._has_queue_changed = True
        if len(self.waits) < LONG_QUEUE_COUNT:  # otherwise submissions are scheduled in batches
            self.wake()
        return list(map(self.find, specs))

    async def settle(self, job_id: JobId) -> None:
        """Wait briefly for a scheduling pass to consider a new job."""
        with trio.move_on_after(2 * DECIDE_SECONDS):
            while self.find(job_id).phase is Phase.QUEUED and job_id not in self.waits:
                await self._pass_finished.wait()

    async def run_pass(self) -> None:
        """Wake the scheduler, and wait until a pass has ended."""
        self.wake()
        await self._pass_finished.wait()

    def find(self, job_id: JobId) -> Job:
        """Return a job by id. Raises `JobRefused` if it is unknown."""
        job = self.job_table.get(job_id)
        if job is None:
            raise JobRefused(f"no job {job_id} on this node", is_unknown=True)
        return job

    async def stop(
        self,
        job_id: JobId,
        purpose: StopPurpose,
        *,
        by: str,
        reason: str,
        promised_by_unix_seconds: float = 0.0,
        to_node: str = "",
        decision: str = "",
    ) -> Job:
        """Request a stop; a queued job ends immediately. Raises `JobRefused`."""
        await self.check_usable()
        request = StopRequest(
            purpose=purpose,
            by=by,
            reason=reason,
            promised_by_unix_seconds=promised_by_unix_seconds,
            to_node=to_node,
            decision=decision,
        )
        now = self.deps.unix_clock()
        if purpose is StopPurpose.CANCEL and job_id in self.journal.unreadable.cancellable:
            return await self._cancel_unreadable(self.find(job_id), request)
        try:
            await self.deps.journal.add_made(lambda: [stop_record(self.find(job_id), request, now)])
        except StorageError as failed:
            runner = self.runners.get(job_id)
            job = self.find(job_id)
            record = stop_record(job, request, now)
            if (
                runner is None
                or isinstance(record, Cancelled)
                or not runner.stop_without_record(record, str(failed))
            ):
                raise JobRefused(f"not stopped: {failed}") from None
            return job
        except InvalidJobTransition as contradicted:
            raise JobRefused(str(contradicted)) from None
        return self._announce_stop(job_id)

    async def _cancel_unreadable(self, job: Job, request: StopRequest) -> Job:
        """Kill whatever runs, and replace the job's records. That is right in every phase."""
        await self.kill(job)
        deadline = trio.current_time() + _CONFIRM_SECONDS
        while left := await _in_thread(self.adapter.why_not_dead, job):
            if trio.current_time() > deadline:
                raise JobRefused(f"job {job.id} is not cancelled yet: {left}. Try again.")
            await trio.sleep(_SHUTDOWN_POLL_SECONDS)
        try:
            await self.journal.rewrite_with(
                lambda: cancelled_unreadable(job, request, self.unix_now())
            )
        except StorageError as failed:
            raise JobRefused(f"not stopped: {failed}") from None
        return self._announce_stop(job.id)

    async def kill(self, job: Job) -> None:
        """Kill a job's processes at once, whether or not a runner watches them."""
        await _in_thread(self.adapter.kill, job)

    async def cancel_all(
        self, select: Callable[[], Sequence[JobId]], *, by: str, reason: str
    ) -> list[JobId]:
        """Cancel jobs in one write, so that none takes the GPUs of another. Raises `JobRefused`."""
        request = StopRequest(purpose=StopPurpose.CANCEL, by=by, reason=reason)
        changed = await self._change_all(
            select, lambda job: stop_record(job, request, self.unix_now())
        )
        for job_id in changed:
            self._announce_stop(job_id)
        return changed

    async def change_queued(self, record_of: Callable[[Job], AnyRecord | None]) -> None:
        """Persist the record of each queued job that has one. Raises `JobRefused`."""
        changed = await self._change_all(
            lambda: [job.id for job in self.job_table.held(Phase.QUEUED)], record_of
        )
        for job in map(self.find, changed):
            if job.phase is Phase.ENDED:
                self._announce_stop(job.id)
        self.wake()

    async def _change_all(
        self, select: Callable[[], Sequence[JobId]], record_of: Callable[[Job], AnyRecord | None]
    ) -> list[JobId]:
        """Persist a record for each selected job that accepts it, and return those jobs."""
        await self.check_usable()
        records: list[AnyRecord] = []

        def make_records() -> list[AnyRecord]:
            for job_id in select():
                with suppress(JobRefused, InvalidJobTransition):
                    if record := record_of(self.find(job_id)):
                        self.job_table.check(record)
                        records.append(record)
            return records

        try:
            await self.deps.journal.add_made(make_records)
        except StorageError as failed:
            raise JobRefused(f"no job was changed: {failed}") from None
        self._has_queue_changed = True
        return [record.job for record in records]

    def _announce_stop(self, job_id: JobId) -> Job:
        job = self.find(job_id)
        self._notify("stopping" if job.is_live else "ended", job, job.reason)
        if job.id in self.runners:
            self.runners[job.id].wake()
        if job.id in self.runners or len(self.waits) < LONG_QUEUE_COUNT:
            self.wake()
        else:  # like submissions, cancellations in a long queue are scheduled in batches
            self.waits.pop(job.id, None)
            self._has_queue_changed = True
        return job

    async def resume(
        self,
        job_id: JobId,
        *,
        by: str,
        may_restart: bool = False,
        file_variables: dict[str, str] | None = None,
    ) -> Job:
        """Queue a stopped or failed job again, perhaps with other files; persisted on return.

        Raises:
            JobRefused: the job cannot be resumed.
        """
        await self._check_open()
        now = self.deps.unix_clock()
        record_of = partial(resume_record, may_restart=may_restart, file_variables=file_variables)
        try:
            await self.deps.journal.add_made(lambda: [record_of(self.find(job_id), by, now)])
        except StorageError as failed:
            raise JobRefused(f"Job {job_id} was not resumed: {failed}") from None
        job = self.find(job_id)
        self._notify("queued again", job, job.reason)
        self.wake()
        return job

    async def set_priority(self, job_id: JobId, priority: int) -> Job:
        """Change a queued job's priority; persisted when this returns. Raises `JobRefused`."""
        await self.check_usable()
        try:
            await self.deps.journal.add_made(
                lambda: [self._priority_record(self.find(job_id), priority)]
            )
        except StorageError as failed:
            raise JobRefused(f"The priority of job {job_id} was not changed: {failed}") from None
        self._has_queue_changed = True
        return self.find(job_id)

    async def set_priorities(self, job_ids: Sequence[JobId], priority: int) -> list[JobId]:
        """Change the priority of several jobs, and return those that changed."""
        return await self._change_all(
            lambda: job_ids, lambda job: self._priority_record(job, priority)
        )

    def _priority_record(self, job: Job, priority: int) -> Reprioritized:
        check_readable(job)
        if job.phase is not Phase.QUEUED:
            name = f"Job {job.name} ({job.id})"
            raise JobRefused(f"{name} is {job.phase}. Only a queued job's priority can change.")
        self.check_not_moving(job)
        limits = self.limits_of(job.owner)
        if reason := why_priority_refused(priority, user_of(job.owner), limits):
            raise JobRefused(reason)
        return Reprioritized(
            job=job.id, epoch=job.came_epoch, at_unix_seconds=self.unix_now(), priority=priority
        )

    def check_not_moving(self, job: Job) -> None:
        """Refuse a change to a spec that another node may already have."""
        is_arriving = job.from_node and not job.is_settled
        if is_arriving or self.deps.cluster.is_migrating(job.id):
            raise JobRefused(
                f"Job {job.name} ({job.id}) is moving between nodes. Try again in a moment."
            )

    async def check_usable(self) -> None:
        """Wait briefly for the start, and raise `JobRefused` if jobs cannot be changed."""
        with trio.move_on_after(2 * DECIDE_SECONDS):  # the agent may still be starting
            await self.started.wait()
        if self.error:
            raise JobRefused(f"jobs cannot be submitted or changed: {self.error}")

    async def _check_open(self) -> None:
        await self.check_usable()
        if self.why_closed:
            raise JobRefused(
                f"job not accepted: {self.why_closed}. Use another node, or retry after the reboot."
            )

    async def _enforce_time_limits(self) -> None:
        for job in self.job_table.held(Phase.RUNNING):
            limit = job.spec.time_limit_seconds if job.spec else 0.0
            runner = self.runners.get(job.id)
            if not limit or runner is None or runner.has_exited:
                continue
            if self.used_seconds(job) >= limit:
                reason = time_limit_reason(limit)
                with suppress(JobRefused):  # the next pass retries
                    await self.stop(job.id, StopPurpose.END, by="esnode", reason=reason)

    async def _enforce_shared_memory(self) -> None:
        for job in self.job_table.held(Phase.RUNNING):
            if reason := self._shared_memory.to_stop.get(job.id):
                with suppress(JobRefused):  # the next pass retries
                    await self.stop(job.id, StopPurpose.END, by="esnode", reason=reason)

    async def _cancel_abandoned(self) -> None:
        """Cancel the interactive jobs whose client has gone, whether they run or wait."""
        for job_id in self.terminals.abandoned(
            self.job_table.held(*OWNED_PHASES), trio.current_time()
        ):
            with suppress(JobRefused):  # the next pass retries
                await self.stop(job_id, StopPurpose.CANCEL, by="esnode", reason=DISCONNECTED)

    async def _look_up_gpu_users(self) -> None:
        """Find the names under which processes outside the queue count in its order."""
        if self.snapshot is None or not self.others.now:
            return
        for workload in self.inventory.workloads(self.snapshot):
            for user in {user for gpu in workload.gpus for user in users_of(workload, gpu)}:
                await self.user_names.look_up(user)

    async def _decide(self) -> None:
        now = self.deps.unix_clock()
        queued = self.job_table.held(Phase.QUEUED)
        if not queued and not self.deps.scheduler.has_room_requests():
            self.waits = {}
            return
        if not self.deps.gate.is_open:
            reason = f"job starts are blocked on the node: {self.deps.gate.reason}"
            self.waits = {job.id: (reason,) for job in queued}
            self._wait_codes = dict.fromkeys(self.waits, Why.of(WhyCode.NODE_CLOSED))
            return
        for runner in self.runners.values():
            # The job has left its GPUs, but telemetry may still show its process. Without this, the
            # GPUs would look occupied, and the job that preempted it would lose its reservation.
            if runner.job.phase in (Phase.QUEUED, Phase.ENDED):
                self.deps.scheduler.freed(runner.gpus, now)
        decided = self.deps.scheduler.decide(self.job_table, self.snapshot, now)
        self.waits = dict(decided.waits)
        self._wait_codes = decided.wait_codes
        for request in decided.preemptions:
            await self._preempt(request)
        for chosen in decided.starts:
            await self._start(chosen)
        started = (self.job_table.get(chosen.job) for chosen in decided.starts)
        if any(job and job.is_live and job.shares_gpu for job in started):
            self.wake()  # other jobs can join a GPU only in the pass after its first job's start

    async def _preempt(self, request: PreemptionRequest) -> None:
        deps = self.deps
        waiting = request.leaving_job or self.job_table.get(request.for_job)
        if waiting is None or waiting.phase is not Phase.QUEUED:
            return
        permit = await deps.room_rules.ask(request, self.job_table, self.pids_of)
        if request.leaving_job is None:
            lines = self.waits.get(request.for_job, ())
            self.waits = {**self.waits, request.for_job: (*lines, request.pending_reason(permit))}
        if not permit.ticket:
            return
        deps.scheduler.made_room(request, deps.unix_clock())
        for target in request.victims:
            try:
                await self.stop(
                    target.job,
                    target.purpose,
                    by="esnode",
                    reason=f"{target.reason} (see `esnode why {permit.ticket}`)",
                    promised_by_unix_seconds=target.promised_by_unix_seconds,
                )
            except JobRefused as refused:
                log.warning("job_keeps_its_place", job=target.job, detail=str(refused))
        assert self._nursery is not None
        self._nursery.start_soon(deps.room_rules.follow, permit.ticket, request, self.job_table)

    def pids_of(self, job_id: JobId) -> tuple[int, ...]:
        """Return the job's pids from the last poll."""
        runner = self.runners.get(job_id)
        return () if runner is None or runner.seen is None else runner.seen.pids

    def _sharer_pids(self, job: Job) -> set[int]:
        """Return the processes of the other jobs on a job's shared GPU."""
        others = (other for other in self.live_jobs() if other.id != job.id)
        return {pid for other in others if other.gpus == job.gpus for pid in self.pids_of(other.id)}

    def saved_at(self, job_id: JobId) -> float | None:
        """Return the Unix time of the checkpoint from which a running job would resume, if any."""
        runner = self.runners.get(job_id)
        job = self.job_table.get(job_id)
        if runner is None or job is None:
            return None
        loss = stop_loss(JobView(job=job, seen=runner.seen))
        return None if loss and loss.starts_over else runner.saved_unix_seconds

    def stop_loss(self, job: Job) -> StopLoss | None:
        """Return what a stop would cost a job; None unless the job runs."""
        return stop_loss(self._view(job)) if job.is_live else None

    def unsaved_seconds(self, job: Job) -> float:
        """Return the run time that stopping the job now would lose, as far as evidence shows."""
        loss = self.stop_loss(job)
        if loss is None or not job.started_unix_seconds:
            return 0.0
        return loss.lost_seconds(
            started=job.started_unix_seconds, saved=self.saved_at(job.id), now=self.unix_now()
        )

    async def _start(self, chosen: ScheduledStart) -> None:
        job = self.job_table.get(chosen.job)
        if not self.deps.gate.is_open:
            return  # it closed during this pass
        if job is None or job.id in self.runners:
            return  # its last run is still being cleaned up: the next pass starts it
        starting = Starting(
            job=job.id,
            epoch=job.epoch,
            at_unix_seconds=self.deps.unix_clock(),
            attempt=job.attempt + 1,
            gpus=chosen.given.gpus,
            boot_id=chosen.given.boot_id,
        )
        try:
            await self.deps.journal.add(starting)
        except InvalidJobTransition:
            return  # stopped or migrated since it was scheduled
        except StorageError as failed:
            self.waits = {**self.waits, job.id: (f"cannot persist the job's start: {failed}",)}
            self._wait_codes = {**self._wait_codes, job.id: Why.of(WhyCode.NOT_PERSISTED)}
            return
        job = self.find(job.id)
        self._notify("started", job, ", ".join(f"GPU {uuid}" for uuid in job.gpus) or "no GPU")
        self._start_runner(job, chosen.given, None)

    def _start_runner(
        self, job: Job, allocation: JobAllocation | None, stored_usage: dict[str, Any] | None
    ) -> None:
        from esnode.jobs.process.runner import JobRunner, RunnerDependencies

        assert self._nursery is not None
        deps = self.deps
        runner = JobRunner(
            RunnerDependencies(
                journal=deps.journal,
                adapter=deps.adapter,
                gate=deps.gate,
                unix_clock=deps.unix_clock,
                read_boot_id=deps.read_boot_id,
                drain=deps.drain,
                lay_out=deps.cluster.restore_checkpoint,
                use_of=deps.meter.use_of,
                why_left_on_gpus=deps.why_left_on_gpus,
                other_work_on_gpus=deps.other_work_on_gpus,
                sharer_pids=self._sharer_pids,
                release=self._release,
            ),
            job.id,
        )
        self.runners[job.id] = runner
        runner.is_of_earlier_boot = allocation is None and runner.has_rebooted()
        if self._shutdown_monotonic_seconds is not None:
            runner.note_shutdown(self._shutdown_monotonic_seconds)
        deps.meter.begin(job, stored_usage)
        self._nursery.start_soon(self._run_attempt, runner, allocation)

    def _release(self, job: Job) -> None:
        """Let the next job start while this one's result is settled."""
        self.job_table.settling.add(job.id)
        self._mark_free(job.gpus)
        self.deps.cluster.note_freed_capacity()
        self.wake()

    def _mark_free(self, gpus: tuple[str, ...]) -> None:
        self.deps.scheduler.freed(gpus, self.deps.unix_clock())
        self.others.left(gpus)

    async def _run_attempt(self, runner: JobRunner, allocation: JobAllocation | None) -> None:
        await runner.run(allocation)
        job = runner.job
        if self.runners.get(job.id) is runner:
            del self.runners[job.id]
        self.deps.meter.end(job)
        if job.id in self.job_table.settling:
            self.job_table.settling.remove(job.id)
        else:
            self._mark_free(runner.gpus)
        if job.phase is not Phase.GONE:  # otherwise the reclaim already emitted an event
            kind = "ended" if job.phase is Phase.ENDED else "queued again"
            self._notify(kind, job, job.public_reason)
        self.wake()

    def _notify(self, kind: str, job: Job, line: str) -> None:
        log.info("job_" + kind.replace(" ", "_"), job=job.id, name=job.name, detail=line)
        is_over = job.phase is Phase.ENDED and job.result is not None
        self.event_counts[str(job.result) if is_over else kind] += 1
        self.deps.notify(kind, job, line)
