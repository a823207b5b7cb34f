"""The migration back end for esnode's own jobs, and the loop that requests their evacuation.

Every cause except an operator's drain needs a permit from the guardrails.

An *evacuation* moves a job away because of its node's conditions. The *cause* is a drain, a GPU
fault, heat, a power shortage (the rack's budget slows the job down) or a policy. The *guardrails*
are the control plane's rules for automatic actions: they grant or refuse a *permit*, and write the
audit log.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol

import structlog
import trio

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.migration.causes import Cause
from cluster.migration.effects import MigrationStep
from cluster.migration.policy import (
    DAY_MAX,
    HOUR_SECONDS,
    BlockedMigration,
    EvictionRequest,
    MigrationCandidate,
    MigrationCause,
    MigrationProposal,
    NodeConditions,
    propose,
    why_not_worth,
    why_too_soon,
)
from esnode.base.beat import next_snapshot
from esnode.base.state_file import StateFile
from esnode.jobs.cluster.evacuation.claims import GpuClaims, MustLeave
from esnode.jobs.cluster.evacuation.evictions import (
    Authorize,
    BackendLoad,
    EvictionRefused,
    Evictions,
    Outcome,
)
from esnode.jobs.cluster.evacuation.local_restarts import LocalRestarts
from esnode.jobs.cluster.evacuation.power_gain import RackForecasts, estimate_gain
from esnode.jobs.cluster.queue.cluster_scheduler import ClusterScheduler
from esnode.jobs.cluster.queue.node_selection import NodeOption
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.outbound import BY, OutboundMigration
from esnode.jobs.migration.outbound_manager import OutboundManager, why_drain_waits, why_immovable
from esnode.jobs.migration.replicas import original_of
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.placement.decisions import JobActionPermit
from esnode.model.job_states import LIVE_PHASES, OWNED_PHASES, Phase

log = structlog.get_logger("esnode.jobs")

POLL_SECONDS = 2.0
RETRY_SECONDS = 15.0
"""Retry delay after finding no destination."""
_SEARCHES_PER_RETRY = 4
"""With more waiting jobs than this, the delay grows, which bounds the requests to peers."""
AUTOMATIC_CAUSES = tuple(c.word for c in (Cause.FAULT, Cause.HEAT, Cause.SHORTAGE, Cause.POLICY))
"""Causes of automatic migrations, which are rate limited per hour."""
MOVE_SECONDS = 30.0
"""Assumed migration duration until one has been measured."""
_NO_DESTINATION = "no other node can run the job"


class EvacuationGuardrails(Protocol):
    """Authorizes evacuations and audits their outcome."""

    async def ask(self, migration: MigrationProposal, job: Job, to: str) -> JobActionPermit:
        """Request a permit for the proposed migration (`wish`) to the node named `to`."""
        ...

    def would_refuse(self, migration: MigrationProposal) -> bool:
        """Whether `ask` would refuse a migration now. Records nothing."""
        ...

    async def follow(
        self, leave: JobActionPermit, trip: OutboundMigration | None, why_not: str
    ) -> None:
        """Wait for the outcome of a migration, and record it under its permit (`leave`).

        `trip` is the migration. If it never started, `trip` is None and `why_not` says why.
        """
        ...


@dataclass(slots=True, kw_only=True, eq=False)
class Evacuator:
    """Moves esnode's own jobs off this node when its conditions call for that.

    `run` turns the node's conditions into proposals, and passes them to `evictions`, which applies
    the node-wide limits. For each proposal that may proceed, `evictions` calls back `start`. That
    migrates the job to the best peer or, if only its GPU is the cause, restarts it on other local
    GPUs. `load`, `candidate`, `retry_seconds` and `start` implement `MigrationBackend`.
    """

    work: WorkloadManager
    outbound: OutboundManager
    scheduler: ClusterScheduler
    condition: Callable[[], NodeConditions]
    """Returns the node's current conditions: a drain, hot or failing GPUs, a power shortage."""
    rules: EvacuationGuardrails
    clock: Callable[[], float]
    unix_clock: Callable[[], float]
    held: tuple[BlockedMigration, ...] = ()
    """Blocked evacuations, with reasons."""
    history_file: StateFile[list[float]] | None = None
    """Keeps the start times of the last hour's automatic migrations across restarts."""
    is_enforcing: Callable[[], bool] = lambda: True
    """Whether the migration controller may act. If not, no marker is written to shared storage."""
    restarts: LocalRestarts | None = None
    """Restarts a job on other GPUs of this node; None if that is not available."""
    claims: GpuClaims | None = None
    """Claims GPUs in the cluster's order; without it, a job moves only to GPUs that are free."""
    forecasts: RackForecasts | None = None
    """Without them, a move for power counts only the speed of the job that moves."""
    uncooled_gpus: Callable[[], Collection[str]] = tuple
    """Returns the GPUs that stay hot although their power limit can go no lower."""
    evictions: Evictions = field(init=False)
    """Shared with the scheduler integration and policies."""
    _restored_unix_seconds: list[float] = field(default_factory=list, init=False)
    """The start times that were loaded from `history_file`."""
    _lacking_files: set[JobId] = field(default_factory=set, init=False)
    """The jobs that a drain has left running, because they could not start again."""
    _nursery: trio.Nursery | None = field(default=None, init=False)

    def __post_init__(self) -> None:
        self.evictions = Evictions(
            self.condition, lambda: self.outbound.peers.has_others(), self.clock, self.unix_clock
        )
        self.evictions.backends.append(self)

    async def run(self) -> None:
        """Evacuate jobs as needed until cancelled."""
        await self.work.started.wait()
        async with trio.open_nursery() as self._nursery:
            if self.history_file:
                stored = await self.history_file.load()
                self._restored_unix_seconds = [min(at, self.unix_clock()) for at in stored]
                self._nursery.start_soon(self._persist_history, self.history_file)
            while True:
                proposals = []
                if self.work.job_table.held(*OWNED_PHASES):
                    conditions = self.condition()
                    # Only a drain moves a queued job, and a queue can be long.
                    phases = OWNED_PHASES if conditions.drain_reason else LIVE_PHASES
                    proposals = propose(conditions, list(map(self._describe, self._jobs(phases))))
                for proposal in proposals:
                    if self.claims and self.claims.is_due(JobId(proposal.job)):
                        self.evictions.retry_now(proposal.job)
                refused = await self.evictions.request_all(self, proposals)
                self._lacking_files &= {request.job for request, _ in refused}
                await self._renew_claims([request for request, _ in refused])
                self.held = tuple(
                    request.as_blocked(self._with_claim(request, reason))
                    for request, reason in refused
                )
                await next_snapshot(POLL_SECONDS)

    async def _renew_claims(self, refused: Sequence[EvictionRequest]) -> None:
        """Claim GPUs for the running jobs that must leave, and lack only a destination."""
        if self.claims is None:
            return
        urgent = [request for request in refused if self._must_leave(request)]
        leaving = []
        for request in self.evictions.unhindered(self, urgent):
            job = self.work.find(JobId(request.job))
            leaving.append(
                MustLeave(
                    job=job,
                    may_migrate=not self._why_no_migration(job),
                    avoided_gpus=self._bad_gpus()
                    if self._may_restart(job, request.cause)
                    else None,
                )
            )
        await self.claims.renew(leaving, is_delayed=bool(urgent) and self.evictions.is_busy)

    def _must_leave(self, request: EvictionRequest) -> bool:
        """A job can stay where it is only short of power, or where a lower limit may cool it."""
        job = self.work.job_table.get(JobId(request.job))
        if job is None or job.phase is not Phase.RUNNING or not job.gpus:
            return False
        if job.id in self._lacking_files:
            return False
        if request.cause is Cause.HEAT and self._may_limit_cool(job):
            return False
        is_urgent = request.cause in (Cause.DRAIN, Cause.FAULT, Cause.HEAT)
        return is_urgent and not self.rules.would_refuse(request.as_proposal())

    def _may_limit_cool(self, job: Job) -> bool:
        """No limit helps a GPU that is at its lowest already, or that the heat has shut down."""
        work = self.work
        if work.snapshot is None:
            return True
        machine = self.scheduler.local_scheduler.machine(
            work.job_table, work.snapshot, work.unix_now()
        )
        answering = {gpu.uuid for gpu in machine.gpus if gpu.is_up}
        return answering.difference(self.uncooled_gpus()).issuperset(job.gpus)

    def _with_claim(self, request: EvictionRequest, reason: str) -> str:
        claim = self.claims.describe(JobId(request.job)) if self.claims else ""
        if not claim:
            return reason
        # The claim names the nodes that can run the job once they have room.
        return "; ".join(filter(None, (claim, reason.removesuffix(_NO_DESTINATION).rstrip("; "))))

    def _bad_gpus(self) -> set[str]:
        conditions = self.condition()
        return {*conditions.hot, *conditions.failing, *conditions.drained_gpus}

    async def _persist_history(self, file: StateFile[list[float]]) -> None:
        logged_error = ""
        while True:
            if file.error and file.error != logged_error:
                log.warning("migration_history_unusable", detail=file.error)
            logged_error = file.error
            since = self.unix_clock() - HOUR_SECONDS
            await file.save([at for at in self._moved_unix_seconds() if at > since])
            await next_snapshot(POLL_SECONDS)

    def load(self) -> BackendLoad:
        """Count the jobs and migrations."""
        active_count = self.outbound.leaving_count
        if self.restarts is not None:
            active_count += len(self.restarts.active)
        return BackendLoad(len(self._jobs()), active_count, self._moved_unix_seconds())

    def _moved_unix_seconds(self) -> list[float]:
        """Return the start times of the automatic migrations that count toward the hourly limit.

        A migration counts once it can no longer be aborted, unless the job came back.
        """
        return self._restored_unix_seconds + [
            move.began_unix_seconds
            for move in (*self.outbound.past, *self.outbound.migrations.values())
            if move.cause in AUTOMATIC_CAUSES
            and not move.departure.is_abortable
            and move.departure.outcome in (None, MigrationStep.RELEASED)
        ]

    def candidate(self, proposal: EvictionRequest) -> MigrationCandidate:
        """Describe the job. The result's `why_fixed` says why it cannot move; empty if it can."""
        job = self.work.job_table.get(JobId(proposal.job))
        if job is None or job.spec is None:
            return MigrationCandidate(job=proposal.job, why_fixed="the job has left this node")
        candidate = self._describe(job)
        if self.restarts is not None and job.id in self.restarts.active:
            return replace(candidate, why_fixed="the job is restarting on other GPUs of its node")
        if self._may_restart(job, proposal.cause):  # needs no cluster and no transfer
            candidate = replace(candidate, why_fixed="")
        reason = candidate.why_fixed or self._why_loss_too_high(job, proposal.cause)
        return replace(candidate, why_fixed=reason)

    def _why_loss_too_high(self, job: Job, cause: Cause) -> str:
        """A job does not start over to gain power, or while a lower limit may still cool its GPU.

        The verdict can be wrong, because a program may resume by itself. It therefore holds back
        no move that an operator or a failing GPU asks for.
        """
        loss = self.work.stop_loss(job)
        if loss is None or not loss.is_unwanted_restart:
            return ""
        if cause is Cause.SHORTAGE:
            return f"the job is not moved for power, because it {loss.effect}"
        if cause is Cause.HEAT and set(job.gpus).isdisjoint(self.uncooled_gpus()):
            return f"the job moves only if the lowest limit does not cool its GPU; it {loss.effect}"
        return ""

    def why_held(self, job_id: JobId) -> str:
        """Return what prevents a move that the node's conditions call for; empty if nothing."""
        is_restarting = self.restarts is not None and job_id in self.restarts.active
        if is_restarting or job_id in self.outbound.migrations:
            return ""
        held = [blocked for blocked in self.held if blocked.job == job_id]
        if not self.outbound.peers.has_others():  # only another node could relieve a shortage
            held = [blocked for blocked in held if blocked.cause is not MigrationCause.SHORT]
        return held[0].reason if held else ""

    def _may_restart(self, job: Job, cause: Cause) -> bool:
        if cause is Cause.DRAIN:  # the conditions come last, because a drained queue can be long
            return self.may_restart_for_drain(job) and not self.condition().drain_reason
        return cause in (Cause.HEAT, Cause.FAULT) and self._is_restartable(job)

    def may_restart_for_drain(self, job: Job) -> bool:
        """Whether a job may leave a drained GPU for other GPUs of this node."""
        return self._is_restartable(job) and not self._why_no_more_restarts(job)

    def _is_restartable(self, job: Job) -> bool:
        return (
            job.id not in self.outbound.migrations
            and self.restarts is not None
            and self.restarts.may_restart(job)
        )

    def _why_no_more_restarts(self, job: Job) -> str:
        """A drain has no rate limit, so nothing else would end the retries of a failing save."""
        count = len(self.restarts.restart_times(job.id)) if self.restarts else 0
        if count < DAY_MAX:
            return ""
        return f"a restart on this node was tried {count} times within a day, which is the limit"

    def _why_no_migration(self, job: Job) -> str:
        if job.phase is Phase.RUNNING and (reason := why_immovable(job)):
            return reason
        return self.outbound.refusal_reason(job) or self.outbound.why_paused(job.id)

    def retry_seconds(self) -> float:
        """Return the delay after a failed `start`."""
        return RETRY_SECONDS * max(1.0, len(self.held) / _SEARCHES_PER_RETRY)

    async def start(self, proposal: EvictionRequest, authorize: Authorize | None) -> Outcome:
        """Start a migration to the best peer, else a local restart, or raise `EvictionRefused`."""
        job = self.work.job_table.get(JobId(proposal.job))
        cause = proposal.cause
        assert job is not None
        assert self._nursery is not None
        await self._check_files(job, cause)
        try:
            destination, effect = await self._destination(job, cause)
        except EvictionRefused as refused:
            if self._may_restart(job, cause):
                return await self._restart(job, proposal, str(refused))
            if reason := self._why_no_more_restarts(job):
                raise EvictionRefused(f"{reason}; {refused}") from None
            raise
        if effect:
            proposal = replace(proposal, evidence=f"{proposal.evidence}; {effect}")
        permit = JobActionPermit()
        if authorize:
            await authorize()
        else:
            permit = await self.rules.ask(proposal.as_proposal(), job, destination.name)
            if permit.refusal:
                raise EvictionRefused(permit.refusal)
        try:
            move = await self.outbound.begin(
                job,
                NodeId(bytes.fromhex(destination.node)),
                cause=cause.word,
                reason=f"{cause.word}: {proposal.evidence}",
                by=f"policy {proposal.evidence}" if cause is Cause.POLICY else BY,
            )
        except (JobRefused, ValueError) as refused:
            await self.rules.follow(permit, None, str(refused))
            raise EvictionRefused(str(refused)) from None
        self._nursery.start_soon(self.rules.follow, permit, move, "")
        await move.reserved.wait()
        if move.departure.is_over and move.departure.outcome is not MigrationStep.RELEASED:
            raise EvictionRefused(move.departure.reason)
        return partial(_outcome, move, f"job {job.name} migrated to {destination.name}")

    async def _check_files(self, job: Job, cause: Cause) -> None:
        """Raise `EvictionRefused` if a drain would stop a healthy job that is then held."""
        self._lacking_files.discard(job.id)
        if cause is not Cause.DRAIN or not job.is_live:
            return
        conditions = self.condition()
        # A drain hides these causes, for which the job should save while it still can.
        is_at_risk = not {*conditions.failing, *conditions.hot}.isdisjoint(job.gpus)
        if not is_at_risk and (reason := await why_drain_waits(job)):
            self._lacking_files.add(job.id)
            raise EvictionRefused(reason)

    async def _restart(self, job: Job, proposal: EvictionRequest, why_no_peer: str) -> Outcome:
        """Start a restart on other local GPUs, or raise `EvictionRefused`."""
        restarts = self.restarts
        assert restarts is not None
        assert self._nursery is not None
        avoided = self._bad_gpus()
        try:
            gpus = restarts.choose_gpus(job, avoided)
        except EvictionRefused as refused:
            raise EvictionRefused(f"{refused}; {why_no_peer}") from None
        new_count = sum(gpu.uuid not in job.gpus for gpu in gpus)
        if self.claims and not self.claims.may_take(job.id, self.scheduler.queue.own_id, new_count):
            reason = "this node's free GPUs are reserved for jobs ahead in the queue"
            raise EvictionRefused(f"{reason}; {why_no_peer}")
        target = f"GPU {', '.join(str(gpu.index) for gpu in gpus)} of this node"
        permit = await self.rules.ask(proposal.as_proposal(), job, target)
        if permit.refusal:
            raise EvictionRefused(permit.refusal)
        try:  # again: another job may have started while the permit was audited
            restarts.reserve(job, restarts.choose_gpus(job, avoided))
        except EvictionRefused as refused:
            await self.rules.follow(permit, None, str(refused))
            raise
        reason = f"{proposal.cause.word}: {proposal.evidence}"
        results, outcome = trio.open_memory_channel[tuple[bool, str]](1)

        async def restart() -> None:
            results.send_nowait(await restarts.restart(job, reason, permit))

        self._nursery.start_soon(restart)
        return outcome.receive

    async def _destination(self, job: Job, cause: Cause) -> tuple[NodeOption, str]:
        """Return the best destination and any effect on other jobs, or raise `EvictionRefused`."""
        if reason := self._why_no_migration(job):
            raise EvictionRefused(reason)
        ready_node = self.claims.ready_node(job.id) if self.claims else ""
        ranked = await self.scheduler.rank_nodes(job, include=ready_node)
        options = [option for option in ranked if not option.is_own]
        if self.claims:
            options = self.claims.in_turn(job, options)
        best = _best_option(options)
        effect = await self._require_gain(job, best) if cause is Cause.SHORTAGE else ""
        # The preflight check can write a marker to shared storage, so a dry run skips it.
        if cause in (Cause.DRAIN, Cause.POLICY) or self.is_enforcing():
            checked = _best_option(await self.scheduler.preflight(job, options))
            if cause is Cause.SHORTAGE and checked.node != best.node:
                effect = await self._require_gain(job, checked)
            best = checked
        return best, effect

    async def _require_gain(self, job: Job, destination: NodeOption) -> str:
        """Describe the gain of a move for power. Raise `EvictionRefused` if it is not worth it."""
        if self.work.is_capped_by_own_limits(job):
            raise EvictionRefused("the job runs at its own power limit, so no node is faster")
        if job.shares_gpu:
            raise EvictionRefused("the job shares its GPU, so the gain of a move is unknown")
        candidate = self._describe(job)
        since = self.condition().short_since_seconds
        short_seconds = 0.0 if since is None else self.clock() - since
        if reason := why_too_soon(candidate, short_seconds):  # spares the destination a forecast
            raise EvictionRefused(reason)
        gain = await estimate_gain(self.scheduler, self.forecasts, job, destination)
        if reason := why_not_worth(
            speed_here=gain.speed_here,
            speed_there=gain.speed_there,
            others_gain=gain.others_gain,
            job=candidate,
            short_seconds=short_seconds,
        ):
            raise EvictionRefused(reason)
        return gain.describe(destination.name)

    def _jobs(self, phases: Collection[Phase] = OWNED_PHASES) -> list[Job]:
        return [
            job
            for job in self.work.job_table.held(*phases)
            if job.spec is not None and original_of(job, self.work.job_table) is None
        ]

    def _describe(self, job: Job) -> MigrationCandidate:
        assert job.spec is not None
        now = self.clock()
        unix_now = self.unix_clock()
        moves = list(job.moved_unix_seconds)
        if self.restarts is not None:
            moves += self.restarts.restart_times(job.id)
        return MigrationCandidate(
            job=job.id,
            gpus=job.gpus,
            priority=job.spec.priority,
            is_running=job.is_live,
            why_fixed=self._why_no_migration(job),
            moved_at_seconds=tuple(now - (unix_now - at) for at in moves),
            move_seconds=self._move_seconds(),
            work_seconds_lost=self.work.unsaved_seconds(job),
        )

    def _move_seconds(self) -> float:
        """Estimate migration duration, including the stop, from recent migrations."""
        durations = [
            sum(migration.step_seconds.values())
            for migration in self.outbound.past
            if migration.departure.outcome is MigrationStep.RELEASED
            and migration.down_since_unix_seconds is not None
        ]
        if not durations:
            return MOVE_SECONDS
        recent = durations[-5:]
        return max(MOVE_SECONDS / 3, sum(recent) / len(recent))


def _best_option(options: list[NodeOption]) -> NodeOption:
    """Return the best destination, or raise `EvictionRefused`."""
    best = next((option for option in options if option.score is not None), None)
    if best is None:
        reasons = "; ".join(f"{option.name}: {option.reason}" for option in options[:3])
        raise EvictionRefused(f"{_NO_DESTINATION}{reasons and ': '}{reasons}")
    return best


async def _outcome(move: OutboundMigration, success: str) -> tuple[bool, str]:
    await move.decided.wait()
    has_moved = move.departure.outcome is MigrationStep.RELEASED
    return has_moved, success if has_moved else move.departure.reason
