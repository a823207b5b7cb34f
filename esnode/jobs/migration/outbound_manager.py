"""Starts, resumes and tracks outbound migrations, and decides whether a job may migrate.

A migration reserves capacity on the destination, stops the job, transfers its checkpoint, and then
*commits* by sending a signed ownership token. Until the commit it can be aborted, and the job stays
here. It ends as `RELEASED` (the destination has the job), `REOWNED` (the destination declined the
job) or `ABORTED`.
"""

from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import structlog
import trio

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.migration.causes import Cause
from cluster.migration.effects import MigrationPlan, MigrationStep
from esnode.base.user_checks import check_user_files, files_deadline
from esnode.federation.peers import PeerAccess
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.checkpoint_receiver import (
    needs_checkpoint_transfer,
    why_not_transferable,
)
from esnode.jobs.migration.counters import MigrationCounters
from esnode.jobs.migration.failures import FailedMigrations
from esnode.jobs.migration.job_wire import JobTooLarge, encode_job, versions_of
from esnode.jobs.migration.outbound import (
    BY,
    CheckpointProvider,
    MigrationDependencies,
    OutboundMigration,
)
from esnode.jobs.migration.ownership import departure_of
from esnode.jobs.migration.replicas import ReplacementJobs, may_overlap
from esnode.jobs.model.caller import caller_process
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.process.file_versions import Versions
from esnode.jobs.process.project_access import has_lost_file, would_be_held
from esnode.jobs.process.runnable import named_paths
from esnode.model.job_states import Phase

if TYPE_CHECKING:
    from cluster.migration.source import MigrationSource

log = structlog.get_logger("esnode.jobs")

HISTORY_MAX = 200
PATHS_SECONDS = 5.0
DESCRIBE_SECONDS = 1800.0
"""Allowance for hashing a large checkpoint, added to the drain, save and stop timeouts."""
FAULT_SECONDS = 5.0
"""Delay before resuming from the journal after an internal error."""
RESUMED = "resumed"
"""The cause of a migration resumed after a restart; the original cause is in its reason."""

_URGENT_CAUSES = (Cause.DRAIN.word, Cause.FAULT.word, Cause.HEAT.word)
"""A job leaves for these causes even if it then lacks a file. A drain asks `why_drain_waits`."""

_NOT_HERE = {
    Phase.GONE: "the job has migrated to {to}",
    Phase.HANDED: "the job is being handed to {to}",
    Phase.ENDED: "the job has ended",
    Phase.UNREADABLE: "the job is unreadable until its agent is upgraded",
}
EXPIRED = "the destination's certificate has expired; see `esnode cluster alerts`"


def _keeps_files(job: Job) -> bool:
    caller = caller_process(dict(job.spec.environment) if job.spec else {})
    return bool(caller.scripts or caller.project)


async def why_drain_waits(job: Job) -> str:
    """Return why a drain must not stop a running job, which could not start again; else empty."""
    if not job.is_live or not _keeps_files(job) or why_immovable(job):
        return ""
    with files_deadline(PATHS_SECONDS):
        if not await check_user_files(would_be_held, job):
            return ""
        # Other users can read this, so it must not name the file.
        return (
            "the job could not start again, because one of its submitted files was deleted, "
            "renamed or replaced. Restore the file, or stop the job"
        )
    return "checking the job's files timed out"


async def _check_restartable(job: Job) -> None:
    """Raise `JobRefused` if the job would be held after the move, or would lack a file."""
    if _keeps_files(job) and await check_user_files(has_lost_file, job):
        # Other users can read this, so it must not name the file.
        raise JobRefused(
            f"job {job.id} cannot migrate: one of its submitted files was deleted, or was edited "
            "and has no stored copy. Restore the file, or stop and resume the job to run the "
            "present files"
        )


def why_immovable(job: Job) -> str:
    """Return why a job may not move, to another node or to other GPUs; empty if it may."""
    assert job.spec is not None
    if job.spec.is_pinned:
        return "the job is pinned to its node (placement.pinned)"
    if job.phase is Phase.STOPPING:
        return "the job is stopping"
    if job.is_live and job.spec.is_interactive:
        return "the job is interactive, and would lose its terminal"
    if job.is_live and not job.spec.may_move:
        return (
            "the job has neither `checkpoint.class: app` nor `idempotent: true`; it would "
            "lose its work. A program that resumes with an option needs --checkpoint and "
            "--resume-args"
        )
    return ""


@dataclass(slots=True, kw_only=True, eq=False)
class OutboundManager:
    """Manages this node's outbound migrations.

    `begin` checks that a job may move, and runs an `OutboundMigration` for it. A job has at most
    one migration whose outcome is open. `run` first resumes the migrations that the journal shows
    as unfinished. Finished ones are kept in `past`.
    """

    work: WorkloadManager
    peers: PeerAccess
    clock: Callable[[], float]
    unix_clock: Callable[[], float]
    checkpoint_of: CheckpointProvider
    """Checks and offers the checkpoints of migrating jobs."""
    notify: Callable[[str, JobId, str], None]
    """Emits a job event, given its kind, the job and a message."""
    migrations: dict[JobId, OutboundMigration] = field(default_factory=dict)
    """Active migrations, by job."""
    past: deque[OutboundMigration] = field(default_factory=lambda: deque(maxlen=HISTORY_MAX))
    counts: MigrationCounters = field(default_factory=MigrationCounters)
    copies: ReplacementJobs = field(init=False)
    """Replacements of replicated model servers."""
    _nursery: trio.Nursery | None = None
    _failures: FailedMigrations = field(init=False, default_factory=FailedMigrations)

    def __post_init__(self) -> None:
        self.copies = ReplacementJobs(work=self.work, unix_clock=self.unix_clock)

    async def run(self, cleared: trio.Event) -> None:
        """Run migrations until cancelled, starting once `cleared` confirms job ownership."""
        await self.work.started.wait()
        await cleared.wait()
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            self._resume_all()
            await trio.sleep_forever()

    @property
    def is_ready(self) -> bool:
        """Whether job ownership is confirmed, so that migrations may start."""
        return self._nursery is not None

    def why_held_back(self) -> Mapping[JobId, str]:
        """Return the status of each migrating job."""
        return {
            job: migration.line
            for job, migration in self.migrations.items()
            if not migration.departure.outcome
        }

    @property
    def unanswered(self) -> frozenset[JobId]:
        """Jobs whose destination has not acknowledged the commit."""
        return frozenset(
            job for job, migration in self.migrations.items() if migration.is_unanswered
        )

    @property
    def leaving_count(self) -> int:
        """The number of migrations that have not committed yet."""
        return sum(migration.departure.is_abortable for migration in self.migrations.values())

    def why_paused(self, job: JobId) -> str:
        """Return why automatic migration of the job is backing off; empty if it is not."""
        return self.copies.why_paused(job) or self._failures.why_paused(job, self.unix_clock())

    def why_avoided(self, job: JobId, node: NodeId) -> str:
        """Return why the job is not offered to a node that keeps refusing it; empty if it is."""
        return self._failures.why_avoided(job, node, self.unix_clock())

    def wake(self) -> None:
        """Notify active migrations of a job state change."""
        for migration in self.migrations.values():
            migration.wake()

    async def begin(
        self,
        job: Job,
        to: NodeId,
        *,
        cause: str,
        reason: str,
        by: str = BY,
        is_room_wanted: bool = False,
    ) -> OutboundMigration:
        """Start a migration; if it fails, the job continues on this node.

        A replicated server keeps running until its replacement is ready. `cause` is a metric label
        and `reason` a message. `is_room_wanted` lets the destination preempt.

        Raises:
            JobRefused: the job cannot migrate.
        """
        job = self.work.job_table.get(job.id) or job  # the job may have started since the search
        if refusal := self.refusal_reason(job) or self._why_not_to(to):
            raise JobRefused(f"job {job.id} cannot migrate: {refusal}")
        if not may_overlap(job):
            return await self._send(job, to, cause, reason, by, is_room_wanted=is_room_wanted)
        copy = await self.copies.make(job)
        self.copies.placing[copy.id] = None
        try:
            return await self._send(copy, to, cause, reason, by, is_room_wanted=is_room_wanted)
        finally:
            self.copies.placing.pop(copy.id, None)  # a concurrent request may have removed it

    def _why_not_to(self, node_id: NodeId) -> str:
        """Return why no job may migrate to a node; empty if jobs may."""
        peer = next((peer for peer in self.peers.others() if peer.node_id == node_id), None)
        if peer is None:
            return ""
        if peer.why_unsupported:
            return f"{peer.name}: {peer.why_unsupported}"
        return EXPIRED if peer.has_expired else ""

    async def _send(
        self, job: Job, to: NodeId, cause: str, reason: str, by: str, *, is_room_wanted: bool
    ) -> OutboundMigration:
        from cluster.migration.source import MigrationSource

        assert job.spec is not None
        paths, versions = await self._files_of(job, cause)
        saved_bytes = await self.checkpoint_of.expected_bytes(job)
        current = self.work.job_table.get(job.id) or job  # it may have changed during the I/O
        if refusal := self.refusal_reason(current):
            raise JobRefused(f"job {job.id} cannot migrate: {refusal}")
        try:
            now = self.unix_clock()
            work = encode_job(
                job, now, paths, saved_bytes, is_room_wanted=is_room_wanted, versions=versions
            )
        except JobTooLarge as large:
            raise JobRefused(f"job {job.id} cannot migrate: {large}") from None
        spec = job.spec
        plan = MigrationPlan(
            job=job.id,
            epoch=job.epoch,
            to=to,
            decision=self.work.new_id(self.unix_clock()),
            reason=reason,
            work=work,
            stop_seconds=spec.stop_grace_seconds
            + (spec.checkpoint_timeout_seconds if spec.checkpoint == "app" else 0.0)
            + (spec.drain_timeout_seconds if spec.adapter == "engine" else 0.0)
            + DESCRIBE_SECONDS,
        )
        return self._begin(MigrationSource(plan), by, cause)

    async def _files_of(self, job: Job, cause: str) -> tuple[tuple[str, ...], Versions]:
        """Return the files that the destination must have. Raises `JobRefused`."""
        assert job.spec is not None
        with files_deadline(PATHS_SECONDS):
            has_run = bool(job.history.attempts)
            versions = await versions_of(job.spec, job.owner, has_run=has_run)
            if job.is_live and cause not in _URGENT_CAUSES:
                await _check_restartable(job)
            return await check_user_files(named_paths, job.spec), versions
        raise JobRefused(
            f"job {job.id} cannot migrate: checking the paths in its command timed out"
        )

    def refusal_reason(self, job: Job) -> str:
        """Return why a job cannot migrate; empty if it can."""
        if self.work.error or self._nursery is None:
            return self.work.error or "the agent is still starting"
        if self.peers.own() is None:
            return "the job's node is not in a cluster"
        if job.id in self.why_held_back():
            return f"the job {self.migrations[job.id].line}"
        if not job.is_held or job.spec is None:
            to = job.to_name or job.to_node or "another node"
            return _NOT_HERE.get(job.phase, f"the job is {job.phase}").format(to=to)
        if reason := why_immovable(job):
            return reason
        if may_overlap(job):
            return self.copies.refusal_reason(job)
        if needs_checkpoint_transfer(job) and (reason := why_not_transferable(job.spec)):
            return reason
        return ""

    def _resume_all(self) -> None:
        """Resume the migrations recorded in the journal."""
        for job in self.work.job_table:
            self._resume(job)

    def _resume(self, job: Job) -> None:
        try:
            departure = departure_of(job, now_unix_seconds=self.unix_clock())
        except Malformed:
            line = (
                f"job {job.id}: the ownership token is unreadable; an operator has to "
                "reclaim the job"
            )
            log.error("job_right_unreadable", detail=line)
            return
        if departure is None:
            return
        by = BY if job.stop is None else job.stop.by
        migration = self._begin(departure, by, RESUMED)
        if job.phase is Phase.HANDED:
            migration.down_since_unix_seconds = job.ended_unix_seconds

    def _begin(self, departure: MigrationSource, by: str, cause: str) -> OutboundMigration:
        assert self._nursery is not None
        deps = MigrationDependencies(
            work=self.work,
            peers=self.peers,
            clock=self.clock,
            unix_clock=self.unix_clock,
            checkpoint_of=self.checkpoint_of,
            notify=self._emit_event,
        )
        migration = OutboundMigration(deps, departure, cause=cause, by=by)
        migration.began_unix_seconds = self.unix_clock()
        self.migrations[migration.job] = migration
        self._nursery.start_soon(self._run_migration, migration)
        return migration

    async def _run_migration(self, migration: OutboundMigration) -> None:
        try:
            await migration.run()
        except Exception:  # recover this job from the journal, as after a crash
            log.exception("job_trip_failed", job=migration.job)
            migration.reserved.set()
            migration.decided.set()
            await trio.sleep(FAULT_SECONDS)
            if self.migrations.get(migration.job) is not migration:
                return  # a newer migration has started
            del self.migrations[migration.job]
            if (job := self.work.job_table.get(migration.job)) is not None:
                self._resume(job)
            self.work.wake()
            return
        if self.migrations.get(migration.job) is migration:
            del self.migrations[migration.job]
        self.past.append(migration)
        self.counts.add(migration)
        self._record_failure(migration)
        self.work.wake()

    def _record_failure(self, migration: OutboundMigration) -> None:
        departure = migration.departure
        if departure.outcome in (MigrationStep.ABORTED, MigrationStep.REOWNED):
            self._failures.add(
                migration.job,
                departure.plan.to,
                departure.reason,
                self.unix_clock(),
                is_costly=migration.has_stopped or migration.is_unsaved,
            )
        self._failures.keep_only({job.id for job in self.work.job_table if job.is_held})

    def _is_routine_refusal(self, migration: OutboundMigration) -> bool:
        """Whether a node refused a queued job, or an automatic migration for the second time."""
        departure = migration.departure
        return (
            migration.by == BY
            and departure.outcome is MigrationStep.ABORTED
            and not (migration.has_stopped or migration.is_unsaved)
            and (
                migration.cause == "placement"
                or self._failures.has_refused(migration.job, departure.plan.to)
            )
        )

    def _emit_event(self, migration: OutboundMigration, message: str) -> None:
        outcome = migration.departure.outcome
        if outcome and migration.is_reported:
            return
        migration.is_reported = outcome is not None
        name = self.peers.name_of(migration.departure.plan.to)
        is_placement = migration.cause == "placement"
        move = ": ".join(filter(None, (f"to {name}", migration.departure.plan.reason)))
        released = ("placed", f"on {name}") if is_placement else ("moved", move)
        events_by_outcome = {
            MigrationStep.RELEASED: released,
            MigrationStep.REOWNED: ("came back", f"{name} declined it: {message}"),
            MigrationStep.ABORTED: ("not moved", f"to {name}: {message}"),
        }
        kind, text = events_by_outcome[outcome] if outcome else ("moving", message)
        if outcome and migration.loss:
            text += f"; {migration.loss}"
        log.info("job_" + kind.replace(" ", "_"), job=migration.job, detail=text)
        if not self._is_routine_refusal(migration):
            self.notify(kind, migration.job, text)
        self.work.wake()
