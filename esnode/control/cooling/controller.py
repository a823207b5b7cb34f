"""Thermal controller: lowers power limits, checkpoints jobs and evicts them from hot GPUs.

Each step passes the guardrails and is audited first. One overheating episode counts as one action,
from the first reduction until the original limit is restored. While the controller is paused,
rate-limited or settling, limits are neither lowered nor raised.
"""

import os
from collections.abc import Awaitable, Callable
from dataclasses import field
from functools import partial

import structlog
import trio

from cluster.base.files import CredentialsError
from cluster.base.structs import dataclass
from esnode.control.cooling import proposals as orders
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
from esnode.runtime.state_file import NewerStateFile
from esnode.runtime.timer import sleep_aligned
from esnode.workloads._model.job import Job, Phase
from esnode.workloads._model.records import StopPurpose
from esnode.workloads._process.process_checks import why_job_protected
from esnode.workloads.dependencies import JobRefused
from esnode.workloads.manager import WorkloadManager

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

    rules: dict[str, None] = field(default_factory=dict)
    logged: dict[str, None] = field(default_factory=dict)
    """Warnings already emitted in this episode."""


class CoolingController:
    """Applies the thermal policy to this node's GPUs and jobs."""

    def __init__(
        self,
        *,
        acting: ActionExecutor,
        heat: ThermalMonitor,
        limits: ThermalLimits,
        work: WorkloadManager,
        interval_seconds: float,
        unix_clock: Callable[[], float],
        tell: Callable[[str], None],
    ) -> None:
        """`tell` receives warnings for the operator."""
        self.limits = limits
        self._executor = acting
        self._monitor = heat
        self._work = work
        self._interval_seconds = interval_seconds
        self._unix_clock = unix_clock
        self._notify = tell
        self._folder = acting.folder
        self._open: dict[str, _Episode] = {}
        self._is_file_newer = False
        self._persisted_at = 0.0
        self._persisted: object = None
        self._nursery: trio.Nursery | None = None
        self.next_poll = trio.Event()
        """Set when the next control cycle completes."""
        self.error = ""
        """Error from the last state write; empty on success."""

    def describe(self) -> list[dict[str, object]]:
        """Return the active thermal power limits as JSON."""
        words = {decision.gpu: decision for decision in self._monitor.decisions}
        indices = self.gpu_indices()
        return [
            {
                "gpu": gpu,
                "index": indices.get(gpu),
                "word": words[gpu].word if gpu in words else "unknown",
                "watts": hold.watts,
                "before_watts": hold.before_watts,
                "in_force_watts": self.limits.in_force_watts(gpu),
                "limited_by": self.limits.limited_by(gpu),
                "is_returning": hold.is_returning,
                "lines": list(words[gpu].lines) if gpu in words else [],
            }
            for gpu, hold in self.limits.holds.items()
        ]

    def gpu_indices(self) -> dict[str, int | None]:
        """Return GPU indices by UUID."""
        snapshot = self._work.snapshot
        return {} if snapshot is None else {gpu.uuid: gpu.index for gpu in snapshot.gpus}

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Restore state and run until cancelled. Limits stay in place on exit."""
        await self._begin()
        damaged = self._folder / f"{FILE}.unreadable"
        if await trio.to_thread.run_sync(os.path.exists, damaged):
            self.limits.report_damaged_file(damaged)
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            while True:
                await sleep_aligned(POLL_SECONDS)
                for decision in self._monitor.decisions:
                    await self._apply_decision(decision)
                # Persist first, or after a restart the reduction would look like an external write.
                await self._persist()
                for gpu, line in await self.limits.write():
                    await self._executor.note(f"GPU {gpu} thermal limit lifted: {line}", target=gpu)
                looked = self.next_poll
                self.next_poll = trio.Event()
                looked.set()

    async def _begin(self) -> None:
        try:
            memory = await trio.to_thread.run_sync(
                load_thermal_state, self._folder, self._unix_clock()
            )
        except NewerStateFile:
            self._is_file_newer = True
            self.error = (
                f"{self._folder / FILE} needs a newer esnode; upgrade, or move the file and "
                "restart the agent"
            )
            self._monitor.begin(None)
            self._warn(f"thermal control sets no power limits: {self.error}")
            return
        except (InvalidThermalState, OSError) as error:
            line = (
                f"cannot read the saved thermal state ({error}): GPUs get no new jobs until they "
                "report a temperature, and lowered power limits stay in place"
            )
            self._monitor.begin(None)
            await trio.to_thread.run_sync(set_aside, self._folder)
            self._warn(line)
            return
        self._monitor.begin(memory.kept)
        for state in memory.kept:
            if state.ceiling_watts is not None:
                before = dict(memory.befores).get(state.gpu)
                self.limits.resume(state.gpu, state.ceiling_watts, before)
                self._opened(state.gpu).rules[orders.LESS_POWER] = None
                log.info("heat_ceiling_held", gpu=state.gpu, ceiling_watts=state.ceiling_watts)

    async def _apply_decision(self, decision: ThermalDecision) -> None:
        episode = self._opened(decision.gpu)
        facts = orders.evidence_of(
            decision, now=self._monitor.now or 0.0, interval_seconds=self._interval_seconds
        )
        if decision.is_taking_work:
            if episode.rules.pop(orders.NO_NEW_WORK, "none") is None:
                await self._executor.note(
                    f"GPU {decision.gpu} accepts new jobs again", target=decision.gpu
                )
            episode.logged.clear()
        elif orders.NO_NEW_WORK not in episode.rules and facts and not self._has_failed(decision):
            await self._ask(episode, orders.exclude_gpu(decision, facts), self._keep_away)
        await self._apply_power_limit(decision, episode, facts)
        jobs = self._jobs_on(decision.gpu)
        if not decision.must_drain:
            episode.rules.pop(orders.DRAIN, None)
        elif orders.DRAIN not in episode.rules:
            # Many jobs exit after a checkpoint, so signal only those that may be stopped.
            stoppable = tuple([job for job in jobs if not await self._stop_refusal(job)])
            if stoppable:
                proposal = orders.drain(decision, facts, tuple(map(self._hot_job, stoppable)))
                await self._ask(episode, proposal, partial(self._drain, stoppable))
        if decision.must_leave:
            for job in jobs:
                await self._send_away(decision, episode, facts, job)

    def _has_failed(self, decision: ThermalDecision) -> bool:
        """Whether the temperature is missing because of a GPU fault, which is no thermal matter."""
        snapshot = self._work.snapshot
        if decision.word != "unknown" or snapshot is None:
            return False
        return not any(gpu.uuid == decision.gpu and gpu.is_up for gpu in snapshot.gpus)

    def _opened(self, gpu: str) -> _Episode:
        return self._open.setdefault(gpu, _Episode())

    async def _ask(
        self, episode: _Episode, proposal: Proposal, do: Callable[[Ticket], Awaitable[None]]
    ) -> bool:
        """Run the action if the guardrails allow it; return whether they did."""
        verdict = await self._executor.authorize(proposal)
        if not isinstance(verdict, Execute):
            return False
        episode.rules[proposal.rule] = None
        await do(verdict.ticket)
        return True

    async def _keep_away(self, ticket: Ticket) -> None:
        await self._executor.done(
            ticket, ActionResult.DONE, read_back="excluded from scheduling", has_effect=True
        )

    async def _apply_power_limit(
        self, decision: ThermalDecision, episode: _Episode, facts: tuple[Evidence, ...]
    ) -> None:
        gpu = decision.gpu
        wished = decision.ceiling_watts
        if self._is_frozen and self.limits.freeze(gpu):
            episode.rules[orders.LESS_POWER] = None
        limit_watts = self.limits.watts(gpu)
        if orders.LESS_POWER in episode.rules:
            if self._is_frozen:
                self._monitor.settle(gpu, limit_watts)
            elif wished != limit_watts and self.limits.update_target(gpu, wished):
                episode.rules.pop(orders.LESS_POWER)
                if wished is not None:  # back at the original limit, so recovery is complete
                    self._monitor.settle(gpu, None)
            return
        if wished is None:
            return
        reason = self.limits.gpu_error(gpu)
        if reason:
            self._monitor.settle(gpu, None)
            self._warn_once(episode, f"GPU {gpu}: cannot set a power limit: {reason}")
            return
        before = await self.limits.poll(gpu)
        proposal = orders.lower_power_limit(
            decision,
            facts,
            in_force=orders.limit_evidence(
                gpu, before, age_seconds=0.0, interval_seconds=self._interval_seconds
            ),
            jobs=tuple(map(self._hot_job, self._jobs_on(gpu))),
        )
        if not await self._ask(episode, proposal, partial(self._lower, decision, before)):
            self._monitor.settle(gpu, None)

    async def _lower(
        self, decision: ThermalDecision, before_watts: int | None, ticket: Ticket
    ) -> None:
        gpu = decision.gpu
        wished = decision.ceiling_watts
        assert wished is not None
        assert before_watts is not None  # the guardrails reject unknown evidence
        self.limits.hold(gpu, wished, before_watts)
        if not await self._persist(is_urgent=True):
            self.limits.forget(gpu)
            self._monitor.settle(gpu, None)
            self._opened(gpu).rules.pop(orders.LESS_POWER, None)
            await self._executor.done(ticket, ActionResult.FAILED, read_back=self.error)
            return
        self._nursery_of().start_soon(self._see_effect, ticket, decision, before_watts)

    async def _see_effect(
        self, ticket: Ticket, decision: ThermalDecision, before_watts: int
    ) -> None:
        await trio.sleep(EFFECT_SECONDS)
        after = next(
            (
                thermal_decision
                for thermal_decision in self._monitor.decisions
                if thermal_decision.gpu == decision.gpu
            ),
            None,
        )
        in_force = self.limits.in_force_watts(decision.gpu)
        is_lower = None if in_force is None else in_force < before_watts
        refusal = self.limits.refusal(decision.gpu)
        shown = "unknown" if in_force is None else f"{in_force} W"
        await self._executor.done(
            ticket,
            ActionResult.UNKNOWN
            if is_lower is None
            else ActionResult.DONE
            if is_lower
            else ActionResult.FAILED,
            read_back=f"power limit {shown}, was {before_watts} W"
            + (f"; {refusal}" if refusal else ""),
            effect=orders.effect_line(decision, after),
            has_effect=is_lower,
        )

    @property
    def _is_frozen(self) -> bool:
        """Whether limits must be neither lowered nor raised."""
        executor = self._executor
        return bool(executor.rules_line(FEATURE)) or executor.rules.is_settling(executor.now)

    def _jobs_on(self, gpu: str) -> tuple[Job, ...]:
        return tuple(job for job in self._work.job_table.held(Phase.RUNNING) if gpu in job.gpus)

    def _hot_job(self, job: Job) -> HotJob:
        spec = job.spec
        assert spec is not None
        reason = "" if spec.is_preemptible else "the job is not preemptible"
        if not reason and not spec.may_run_again:
            reason = "the job is not restartable"
        return HotJob(
            id=job.id,
            name=spec.name,
            owner=job.owner.user or str(job.owner.uid),
            can_save=spec.checkpoint == "app",
            why_it_stays=reason,
        )

    async def _stop_refusal(self, job: Job) -> str:
        return self._hot_job(job).why_it_stays or await trio.to_thread.run_sync(
            why_job_protected, job, self._work.pids_of(job.id)
        )

    async def _drain(self, jobs: tuple[Job, ...], ticket: Ticket) -> None:
        self._nursery_of().start_soon(self._have_saved, jobs, ticket)

    async def _have_saved(self, jobs: tuple[Job, ...], ticket: Ticket) -> None:
        """Checkpoint the jobs concurrently, each with its own timeout."""
        last_reasons: dict[str, str] = {}

        async def ask(job: Job) -> None:
            runner = self._work.runners.get(job.id)
            if runner is None or not self._hot_job(job).can_save:
                last_reasons[job.name] = "does not support checkpoints"
            else:
                has_saved = await runner.save()
                why_not = (
                    "failed to checkpoint" if runner.save_failure else "did not checkpoint in time"
                )
                last_reasons[job.name] = "checkpointed" if has_saved else why_not

        async with trio.open_nursery() as nursery:
            for job in jobs:
                nursery.start_soon(ask, job)
        lines = "; ".join(f"{name} {line}" for name, line in sorted(last_reasons.items()))
        await self._executor.done(ticket, ActionResult.DONE, read_back=lines, has_effect=None)

    async def _send_away(
        self, decision: ThermalDecision, episode: _Episode, facts: tuple[Evidence, ...], job: Job
    ) -> None:
        hot = self._hot_job(job)
        if reason := await self._stop_refusal(job):
            line = (
                f"GPU {decision.gpu} is {decision.word} but "
                f"{hot.shown} is not stopped: {reason}; "
                f"`esnode why {hot.name}` shows whether it can move instead; if not, check the GPU"
            )
            self._warn_once(episode, line)
            return
        verdict = await self._executor.authorize(orders.stop(decision, facts, hot))
        if isinstance(verdict, Execute):
            await self._stop(decision, job, verdict.ticket)

    async def _stop(self, decision: ThermalDecision, job: Job, ticket: Ticket) -> None:
        line = (
            f"GPU {decision.gpu} is {decision.word}: {'; '.join(decision.lines[:1])} ({ticket.id})"
        )
        try:
            await self._work.stop(
                job.id,
                StopPurpose.REQUEUE,
                by=FEATURE,
                reason=line,
                promised_by_unix_seconds=self._unix_clock() + orders.RESTART_DEADLINE_SECONDS,
            )
        except JobRefused as refused:
            await self._executor.done(ticket, ActionResult.FAILED, read_back=str(refused))
            return
        self._nursery_of().start_soon(self._see_stopped, job, ticket)

    async def _see_stopped(self, job: Job, ticket: Ticket) -> None:
        spec = job.spec
        assert spec is not None
        patience = spec.drain_timeout_seconds + spec.checkpoint_timeout_seconds
        with trio.move_on_after(patience + spec.stop_grace_seconds + STOP_SECONDS):
            while True:
                if self._has_gone(job):
                    break
                await trio.sleep(POLL_SECONDS)
        now = self._work.job_table.get(job.id)
        is_gone = self._has_gone(job)
        again = now is not None and now.is_live and is_gone
        where = "" if now is None or not again else f" again, on {', '.join(now.gpus) or 'no GPU'}"
        await self._executor.done(
            ticket,
            ActionResult.DONE if is_gone else ActionResult.UNKNOWN,
            read_back="forgotten" if now is None else f"the job is {now.phase}{where}",
            effect=f"{', '.join(job.gpus)} released" if is_gone else "the job has not stopped yet",
            has_effect=is_gone,
        )

    def _has_gone(self, before: Job) -> bool:
        """Whether this attempt has ended, even if a later attempt is running."""
        now = self._work.job_table.get(before.id)
        return now is None or not now.is_live or now.attempt != before.attempt

    async def _persist(self, *, is_urgent: bool = False) -> bool:
        """Persist the thermal state if needed; return False on failure."""
        if self._is_file_newer:
            return False
        gpu_states = self._monitor.keep()
        original_watts = self.limits.original_watts
        gpu_states = self.limits.with_applied_limits(gpu_states)
        summary = [
            (state.gpu, state.level, state.ceiling_watts, state.flap_count) for state in gpu_states
        ]
        fact = (summary, dict(original_watts))
        now = self._executor.now
        is_due = bool(gpu_states) and now - self._persisted_at >= PERSIST_SECONDS
        if fact == self._persisted and not is_due and not is_urgent:
            return True
        if self._persisted is None and not gpu_states:
            return True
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
        self._persisted = fact
        self._persisted_at = now
        return True

    def _warn(self, line: str) -> None:
        log.warning("heat", detail=line)
        self._notify(line)

    def _warn_once(self, episode: _Episode, line: str) -> None:
        if line not in episode.logged:
            episode.logged[line] = None
            self._warn(line)

    def _nursery_of(self) -> trio.Nursery:
        assert self._nursery is not None
        return self._nursery
