"""Thermal controller: lowers power limits, checkpoints jobs and evicts them from hot GPUs.

`ThermalMonitor` decides what each GPU needs. This module carries those decisions out, in four
escalating steps, each of which is a *rule* of the guardrails:

1. `NO_NEW_WORK`: the monitor excludes the GPU from scheduling; this module only audits that.
2. `LESS_POWER`: lower its power limit. The *ceiling* is the limit that the policy asks for.
3. `DRAIN`: ask its jobs to checkpoint.
4. `STOP`: stop and requeue the jobs that are preemptible and restartable.

Each step is *proposed* to the executor, which checks the guardrails, writes the audit log and
issues a *ticket*. The ticket is closed with the step's result. Each of the first three steps is
authorized once for as long as the GPU needs it, at most for one overheating *episode*. Further
changes of the power limit need no new ticket.

Invariants:

- A GPU's original limit is on disk before the first reduction, so a restart can restore it.
- While the controller is *frozen* (not enforcing, paused, rate-limited, or settling after a start
  or a clock step), limits are neither lowered nor raised. Exiting leaves them in place. A rack's
  freeze (`esnode cluster freeze`) is unrelated, and does not stop this controller.
"""

import os
from collections.abc import Awaitable, Callable
from dataclasses import field
from functools import partial

import structlog
import trio

from cluster.base.files import CredentialsError
from cluster.base.structs import dataclass
from esnode.base.beat import next_snapshot
from esnode.base.state_file import NewerStateFile
from esnode.control.cooling import proposals
from esnode.control.cooling.limits import ThermalLimits
from esnode.control.cooling.monitor import ThermalMonitor
from esnode.control.cooling.policy import ThermalDecision
from esnode.control.cooling.proposals import HotJob
from esnode.control.cooling.state_store import (
    FILE,
    InvalidThermalState,
    load_thermal_state,
    save_thermal_state,
    set_aside,
)
from esnode.control.executor import ActionExecutor
from esnode.control.guardrails.types import ActionResult, Evidence, Execute, Proposal, Ticket
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import StopPurpose
from esnode.jobs.process.process_checks import why_job_protected
from esnode.model.documents.control import ThermalLimit
from esnode.model.job_states import Phase
from esnode.model.readings.thermal_severity import ThermalLevel

log = structlog.get_logger("esnode.heat")

FEATURE = "thermal"
POLL_SECONDS = 1.0
EFFECT_SECONDS = 30.0
"""A heat sink's time constant: a power reduction is measurable by then."""
STOP_SECONDS = 120.0
"""Extra wait beyond a job's drain, checkpoint and stop timeouts before the result is unknown."""
PERSIST_SECONDS = 30.0
"""Interval between state writes when only timers have changed."""


@dataclass(slots=True, eq=False)
class _Episode:
    """Thermal actions in progress on one GPU."""

    active_rules: set[str] = field(default_factory=set)
    """The steps that are authorized, and so are not proposed again."""
    warnings: set[str] = field(default_factory=set)
    """Warnings already emitted in this episode."""


class CoolingController:
    """Applies the thermal policy to this node's GPUs and jobs.

    Every second, `run` applies each GPU's decision, persists the thermal state, and writes the
    power limits, in that order. Until that write, a change to `limits` is only a claim in memory. A
    step whose result takes time to show is followed by a background task, which closes its ticket.

    Whenever the policy's ceiling is not applied, the monitor is given the limit that is, so that
    the policy's next step starts from the real limit.
    """

    def __init__(
        self,
        *,
        executor: ActionExecutor,
        monitor: ThermalMonitor,
        limits: ThermalLimits,
        workloads: WorkloadManager,
        interval_seconds: float,
        unix_clock: Callable[[], float],
        notify: Callable[[str], None],
    ) -> None:
        """`notify` receives warnings for the operator."""
        self.limits = limits
        self._executor = executor
        self._monitor = monitor
        self._workloads = workloads
        self._interval_seconds = interval_seconds
        self._unix_clock = unix_clock
        self._notify = notify
        self._folder = executor.folder
        self._episodes: dict[str, _Episode] = {}
        self._is_file_newer = False
        """A newer esnode wrote the state file. It is not overwritten, so no limit is lowered."""
        self._persisted_at = 0.0
        self._persisted_summary: object = None
        """What the last successful write held, without its timers; None before the first."""
        self._nursery: trio.Nursery | None = None
        self.next_poll = trio.Event()
        """Set when the next control cycle completes."""
        self.error = ""
        """Error from the last state write; empty on success."""

    def describe(self) -> list[ThermalLimit]:
        """Return the active thermal power limits as JSON."""
        decisions = {decision.gpu: decision for decision in self._monitor.decisions}
        indices = self.gpu_indices()
        return [
            {
                "gpu": gpu,
                "index": indices.get(gpu),
                "word": decisions[gpu].state_name if gpu in decisions else "unknown",
                "watts": hold.watts,
                "before_watts": hold.original_watts,
                "in_force_watts": self.limits.in_force_watts(gpu),
                "limited_by": self.limits.limited_by(gpu),
                "is_returning": hold.is_returning,
                "lines": list(decisions[gpu].details) if gpu in decisions else [],
            }
            for gpu, hold in self.limits.claims.items()
        ]

    def gpu_indices(self) -> dict[str, int | None]:
        """Return GPU indices by UUID."""
        snapshot = self._workloads.snapshot
        return {} if snapshot is None else {gpu.uuid: gpu.index for gpu in snapshot.gpus}

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Restore state and run until cancelled. Limits stay in place on exit."""
        await self._restore_state()
        damaged = self._folder / f"{FILE}.unreadable"
        if await trio.to_thread.run_sync(os.path.exists, damaged):
            self.limits.report_damaged_file(damaged)
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            while True:
                await next_snapshot(POLL_SECONDS)
                for decision in self._monitor.decisions:
                    await self._apply_decision(decision)
                # Persist first, or after a restart the reduction would look like an external write.
                # A failure does not hold these limits back: their originals are on disk already.
                await self._persist()
                for gpu, outcome in await self.limits.write():
                    await self._executor.audit_event(
                        f"GPU {gpu} thermal limit lifted: {outcome}", target=gpu
                    )
                completed = self.next_poll
                self.next_poll = trio.Event()
                completed.set()

    async def _restore_state(self) -> None:
        """Load the persisted state, and resume the power limits that it lists."""
        try:
            saved = await trio.to_thread.run_sync(
                load_thermal_state, self._folder, self._unix_clock()
            )
        except NewerStateFile:
            self._is_file_newer = True
            self.error = (
                f"{self._folder / FILE} needs a newer esnode; upgrade, or move the file and "
                "restart the agent"
            )
            self._monitor.restore(None)
            self._warn(f"thermal control sets no power limits: {self.error}")
            return
        except (InvalidThermalState, OSError) as error:
            message = (
                f"cannot read the saved thermal state ({error}): GPUs get no new jobs until they "
                "report a temperature, and lowered power limits stay in place"
            )
            self._monitor.restore(None)
            await trio.to_thread.run_sync(set_aside, self._folder)
            self._warn(message)
            return
        self._monitor.restore(saved.gpus)
        for state in saved.gpus:
            if state.ceiling_watts is not None:
                original_watts = dict(saved.original_limits).get(state.gpu)
                self.limits.resume(state.gpu, state.ceiling_watts, original_watts)
                self._episode_of(state.gpu).active_rules.add(proposals.LESS_POWER)
                log.info("heat_ceiling_held", gpu=state.gpu, ceiling_watts=state.ceiling_watts)

    async def _apply_decision(self, decision: ThermalDecision) -> None:
        """Take the four steps for one GPU, as far as its decision calls for them."""
        episode = self._episode_of(decision.gpu)
        evidence = proposals.evidence_of(
            decision, now=self._monitor.now or 0.0, interval_seconds=self._interval_seconds
        )
        await self._apply_exclusion(decision, episode, evidence)
        await self._apply_power_limit(decision, episode, evidence)
        jobs = self._jobs_on(decision.gpu)
        await self._apply_drain(decision, episode, evidence, jobs)
        if decision.must_evict:
            for job in jobs:
                await self._evict(decision, episode, evidence, job)

    async def _apply_exclusion(
        self, decision: ThermalDecision, episode: _Episode, evidence: tuple[Evidence, ...]
    ) -> None:
        """Audit the start and the end of an exclusion. The monitor itself excludes the GPU."""
        is_excluded = proposals.NO_NEW_WORK in episode.active_rules
        if decision.accepts_jobs:
            if is_excluded:
                episode.active_rules.remove(proposals.NO_NEW_WORK)
                await self._executor.audit_event(
                    f"GPU {decision.gpu} accepts new jobs again", target=decision.gpu
                )
            if decision.level is ThermalLevel.OK:  # an ignored GPU accepts jobs while it is hot
                episode.warnings.clear()
        elif not is_excluded and evidence and not self._is_gpu_down(decision):
            await self._run_if_authorized(
                episode, proposals.exclude_gpu(decision, evidence), self._record_exclusion
            )

    async def _apply_drain(
        self,
        decision: ThermalDecision,
        episode: _Episode,
        evidence: tuple[Evidence, ...],
        jobs: tuple[Job, ...],
    ) -> None:
        """Ask the jobs to checkpoint, once for each time that the GPU must be drained."""
        if not decision.must_drain:
            episode.active_rules.discard(proposals.DRAIN)
            return
        if proposals.DRAIN in episode.active_rules:
            return
        # Many jobs exit after a checkpoint, so signal only those that may be stopped.
        stoppable = tuple([job for job in jobs if not await self._why_unstoppable(job)])
        if stoppable:
            proposal = proposals.drain(decision, evidence, tuple(map(self._hot_job, stoppable)))
            await self._run_if_authorized(
                episode, proposal, partial(self._start_checkpoints, stoppable)
            )

    def _is_gpu_down(self, decision: ThermalDecision) -> bool:
        """Whether the temperature is missing because of a GPU fault, which is no thermal matter."""
        snapshot = self._workloads.snapshot
        if decision.state_name != "unknown" or snapshot is None:
            return False
        return not any(gpu.uuid == decision.gpu and gpu.is_up for gpu in snapshot.gpus)

    def _episode_of(self, gpu: str) -> _Episode:
        return self._episodes.setdefault(gpu, _Episode())

    async def _run_if_authorized(
        self, episode: _Episode, proposal: Proposal, action: Callable[[Ticket], Awaitable[None]]
    ) -> bool:
        """Run the action if the guardrails allow it; return whether they did."""
        verdict = await self._executor.authorize(proposal)
        if not isinstance(verdict, Execute):
            return False
        episode.active_rules.add(proposal.rule)
        await action(verdict.ticket)
        return True

    async def _record_exclusion(self, ticket: Ticket) -> None:
        await self._executor.record_result(
            ticket, ActionResult.DONE, read_back="excluded from scheduling", has_effect=True
        )

    async def _apply_power_limit(
        self, decision: ThermalDecision, episode: _Episode, evidence: tuple[Evidence, ...]
    ) -> None:
        """Move the GPU's limit to the ceiling, or start limiting the GPU if that is authorized.

        The monitor learns which thermal limit applies in the end; None means none.
        """
        gpu = decision.gpu
        target_watts = decision.ceiling_watts
        if self._is_frozen and self.limits.freeze(gpu):
            # The original limit was being restored. That is a raise, so it stops, and the episode
            # continues until the controller may act again.
            episode.active_rules.add(proposals.LESS_POWER)
        if proposals.LESS_POWER in episode.active_rules:
            self._adjust_limit(gpu, episode, target_watts)
            return
        if target_watts is None:
            return
        reason = self.limits.gpu_error(gpu)
        if reason:
            self._monitor.record_applied_limit(gpu, None)
            self._warn_once(episode, f"GPU {gpu}: cannot set a power limit: {reason}")
            return
        # Read the limit afresh: it is the proposal's evidence, and the original to restore.
        before_watts = await self.limits.poll(gpu)
        proposal = proposals.lower_power_limit(
            decision,
            evidence,
            in_force=proposals.limit_evidence(
                gpu, before_watts, age_seconds=0.0, interval_seconds=self._interval_seconds
            ),
            jobs=tuple(map(self._hot_job, self._jobs_on(gpu))),
        )
        # While the controller is frozen, the guardrails refuse this first reduction.
        if not await self._run_if_authorized(
            episode, proposal, partial(self._start_limiting, decision, before_watts)
        ):
            self._monitor.record_applied_limit(gpu, None)

    def _adjust_limit(self, gpu: str, episode: _Episode, target_watts: int | None) -> None:
        """Follow the ceiling of a GPU that is already limited. None lifts the limit."""
        limit_watts = self.limits.watts(gpu)
        if self._is_frozen:
            self._monitor.record_applied_limit(gpu, limit_watts)
            return
        if target_watts == limit_watts:
            return
        is_lifted = self.limits.update_target(gpu, target_watts)
        if is_lifted:
            episode.active_rules.remove(proposals.LESS_POWER)
            if target_watts is not None:
                # The ceiling has risen to the original limit, so recovery is complete.
                self._monitor.record_applied_limit(gpu, None)

    async def _start_limiting(
        self, decision: ThermalDecision, before_watts: int | None, ticket: Ticket
    ) -> None:
        """Claim the first reduction and persist it. `run` writes it at the end of this cycle."""
        gpu = decision.gpu
        target_watts = decision.ceiling_watts
        assert target_watts is not None
        assert before_watts is not None  # the guardrails reject unknown evidence
        self.limits.claim(gpu, target_watts, before_watts)
        if not await self._persist(is_urgent=True):
            # Without the original on disk, a restart would leave the GPU slow for good. Drop the
            # claim, which has not been written yet.
            self.limits.forget(gpu)
            self._monitor.record_applied_limit(gpu, None)
            self._episode_of(gpu).active_rules.discard(proposals.LESS_POWER)
            await self._executor.record_result(ticket, ActionResult.FAILED, read_back=self.error)
            return
        self._running_nursery().start_soon(
            self._record_limit_result, ticket, decision, before_watts
        )

    async def _record_limit_result(
        self, ticket: Ticket, decision: ThermalDecision, before_watts: int
    ) -> None:
        """Wait for a reduction to take effect, and close its ticket.

        Success means that the device enforces a lower limit. The temperatures are only recorded.
        """
        await trio.sleep(EFFECT_SECONDS)
        gpu = decision.gpu
        after = next((latest for latest in self._monitor.decisions if latest.gpu == gpu), None)
        in_force_watts = self.limits.in_force_watts(gpu)
        if in_force_watts is None:
            is_lower = None
            result = ActionResult.UNKNOWN
            read_back = f"power limit unknown, was {before_watts} W"
        else:
            is_lower = in_force_watts < before_watts
            result = ActionResult.DONE if is_lower else ActionResult.FAILED
            read_back = f"power limit {in_force_watts} W, was {before_watts} W"
        if refusal := self.limits.refusal(gpu):
            read_back += f"; {refusal}"
        await self._executor.record_result(
            ticket,
            result,
            read_back=read_back,
            effect=proposals.describe_effect(decision, after),
            has_effect=is_lower,
        )

    @property
    def _is_frozen(self) -> bool:
        """Whether limits must be neither lowered nor raised."""
        executor = self._executor
        return bool(executor.why_cannot_act(FEATURE)) or executor.guardrails.is_settling(
            executor.now
        )

    def _jobs_on(self, gpu: str) -> tuple[Job, ...]:
        return tuple(
            job for job in self._workloads.job_table.held(Phase.RUNNING) if gpu in job.gpus
        )

    def _hot_job(self, job: Job) -> HotJob:
        """Describe a job for a proposal."""
        spec = job.spec
        assert spec is not None
        reason = ""
        if not spec.is_preemptible:
            reason = "the job is not preemptible"
        elif not spec.may_run_again:
            reason = "the job is not restartable"
        return HotJob(
            id=job.id,
            name=spec.name,
            owner=job.owner.user or str(job.owner.uid),
            can_save=spec.checkpoint == "app",
            unstoppable_reason=reason,
        )

    async def _why_unstoppable(self, job: Job) -> str:
        """Return why a job must not be stopped; empty if it may be."""
        if reason := self._hot_job(job).unstoppable_reason:
            return reason
        return await trio.to_thread.run_sync(
            why_job_protected, job, self._workloads.pids_of(job.id)
        )

    async def _start_checkpoints(self, jobs: tuple[Job, ...], ticket: Ticket) -> None:
        self._running_nursery().start_soon(self._checkpoint_jobs, jobs, ticket)

    async def _checkpoint_jobs(self, jobs: tuple[Job, ...], ticket: Ticket) -> None:
        """Checkpoint the jobs concurrently, each with its own timeout, and close the ticket."""
        outcomes: dict[str, str] = {}

        async def checkpoint(job: Job) -> None:
            runner = self._workloads.runners.get(job.id)
            if runner is None or not self._hot_job(job).can_save:
                outcomes[job.name] = "does not support checkpoints"
            elif await runner.save():
                outcomes[job.name] = "checkpointed"
            elif runner.save_failure:
                outcomes[job.name] = "failed to checkpoint"
            else:
                outcomes[job.name] = "did not checkpoint in time"

        async with trio.open_nursery() as nursery:
            for job in jobs:
                nursery.start_soon(checkpoint, job)
        # `DONE` means that every job was asked. The summary says which jobs saved.
        summary = "; ".join(f"{name} {outcome}" for name, outcome in sorted(outcomes.items()))
        await self._executor.record_result(
            ticket, ActionResult.DONE, read_back=summary, has_effect=None
        )

    async def _evict(
        self, decision: ThermalDecision, episode: _Episode, evidence: tuple[Evidence, ...], job: Job
    ) -> None:
        """Stop and requeue a job if it may be stopped; otherwise warn the operator."""
        hot_job = self._hot_job(job)
        if reason := await self._why_unstoppable(job):
            message = (
                f"GPU {decision.gpu} is {decision.state_name} but "
                f"{hot_job.label} is not stopped: {reason}; "
                f"`esnode why {hot_job.name}` shows whether it can move instead; if not, check the "
                "GPU"
            )
            self._warn_once(episode, message)
            return
        verdict = await self._executor.authorize(proposals.stop(decision, evidence, hot_job))
        if isinstance(verdict, Execute):
            await self._stop(decision, job, verdict.ticket)

    async def _stop(self, decision: ThermalDecision, job: Job, ticket: Ticket) -> None:
        first_detail = "; ".join(decision.details[:1])
        reason = f"GPU {decision.gpu} is {decision.state_name}: {first_detail} ({ticket.id})"
        try:
            await self._workloads.stop(
                job.id,
                StopPurpose.REQUEUE,
                by=FEATURE,
                reason=reason,
                promised_by_unix_seconds=self._unix_clock() + proposals.RESTART_DEADLINE_SECONDS,
            )
        except JobRefused as refused:
            await self._executor.record_result(ticket, ActionResult.FAILED, read_back=str(refused))
            return
        self._running_nursery().start_soon(self._record_stop_result, job, ticket)

    async def _record_stop_result(self, job: Job, ticket: Ticket) -> None:
        """Wait for a job to stop, and close the ticket. A timeout gives an unknown result."""
        spec = job.spec
        assert spec is not None
        save_seconds = spec.drain_timeout_seconds + spec.checkpoint_timeout_seconds
        with trio.move_on_after(save_seconds + spec.stop_grace_seconds + STOP_SECONDS):
            while not self._has_attempt_ended(job):  # noqa: ASYNC110
                await trio.sleep(POLL_SECONDS)
        current = self._workloads.job_table.get(job.id)
        has_ended = self._has_attempt_ended(job)
        if current is None:
            read_back = "forgotten"
        elif has_ended and current.is_live:
            read_back = (
                f"the job is {current.phase} again, on {', '.join(current.gpus) or 'no GPU'}"
            )
        else:
            read_back = f"the job is {current.phase}"
        await self._executor.record_result(
            ticket,
            ActionResult.DONE if has_ended else ActionResult.UNKNOWN,
            read_back=read_back,
            effect=f"{', '.join(job.gpus)} released"
            if has_ended
            else "the job has not stopped yet",
            has_effect=has_ended,
        )

    def _has_attempt_ended(self, before: Job) -> bool:
        """Whether this attempt has ended, even if a later attempt is running."""
        current = self._workloads.job_table.get(before.id)
        return current is None or not current.is_live or current.attempt != before.attempt

    async def _persist(self, *, is_urgent: bool = False) -> bool:
        """Persist the thermal state if needed; return False on failure.

        A changed level, limit or flap count is written at once. The timers change in every cycle,
        so they alone cause a write only every `PERSIST_SECONDS`. `is_urgent` writes an unchanged
        state too, unless no GPU has ever been hot.
        """
        if self._is_file_newer:
            return False
        gpu_states = self._monitor.saved_states()
        original_watts = self.limits.original_watts
        gpu_states = self.limits.with_applied_limits(gpu_states)
        levels = [
            (state.gpu, state.level, state.ceiling_watts, state.flap_count) for state in gpu_states
        ]
        summary = (levels, dict(original_watts))
        now = self._executor.now
        is_due = bool(gpu_states) and now - self._persisted_at >= PERSIST_SECONDS
        if summary == self._persisted_summary and not is_due and not is_urgent:
            return True
        if self._persisted_summary is None and not gpu_states:
            return True  # a node whose GPUs have never been hot needs no file
        try:
            await trio.to_thread.run_sync(
                save_thermal_state,
                self._folder,
                gpu_states,
                dict(original_watts),
                self._unix_clock(),
            )
        except (CredentialsError, OSError) as error:
            if not self.error:
                self._warn(f"cannot save the thermal state: {error}")
            self.error = str(error)
            return False
        self.error = ""
        self._persisted_summary = summary
        self._persisted_at = now
        return True

    def _warn(self, message: str) -> None:
        log.warning("heat", detail=message)
        self._notify(message)

    def _warn_once(self, episode: _Episode, message: str) -> None:
        if message not in episode.warnings:
            episode.warnings.add(message)
            self._warn(message)

    def _running_nursery(self) -> trio.Nursery:
        assert self._nursery is not None
        return self._nursery
