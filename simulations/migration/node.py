"""A simulated node running the real migration protocol and job journal.

Disk state survives crashes and reboots. Job processes survive an agent crash but not a reboot. As
in the agent, at most one write per migration and one for a reply are pending.
"""

import copy
from dataclasses import dataclass, field, replace

from cluster.base.ids import NodeId
from cluster.base.signatures import Signer
from cluster.migration.destination import (
    InboundResponse,
    JobOwnership,
    MigrationDestination,
    Progress,
)
from cluster.migration.effects import (
    Effect,
    Input,
    JobStopped,
    MigrationCancelled,
    MigrationEnded,
    MigrationPlan,
    PersistFailed,
    PersistOutcome,
    SendRequest,
    Stop,
    TransferOwnership,
    WritePersisted,
)
from cluster.migration.messages import Question, Reply, Superseded
from cluster.migration.ownership import sign_ownership_token
from cluster.migration.source import MigrationSource
from esnode.jobs.migration.job_wire import encode_job
from esnode.jobs.migration.ownership import (
    departure_of,
    end_record,
    handed_record,
    ownership_of,
    ownership_token_for,
    record_of,
)
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import InvalidJobTransition, Job
from esnode.jobs.model.outcome import AttemptEnd, attempt_end_record
from esnode.jobs.model.records import (
    AnyRecord,
    HandedOver,
    ReclaimedByPeer,
    Starting,
    StopPurpose,
    Submitted,
)
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.state import JobTable
from esnode.jobs.model.stored_spec import encode_stored_spec
from esnode.jobs.stopping import StopRequest, stop_record
from esnode.model.job_states import Phase
from simulations.migration.types import (
    AdmissionHooks,
    Folder,
    PendingReply,
    Process,
    SentMessage,
    SimulatedMigration,
    saved_by,
)


@dataclass(slots=True, kw_only=True, eq=False)
class MigrationNode:
    """A migration source and destination, driven one event at a time.

    The protocol is the agent's own: a `MigrationSource` for each entry of `migrations`, and the
    `MigrationDestination` in `arrivals`, whose ownership and admission callbacks this class
    implements. The caller decides when things happen. It delivers what is in `outbox`, ends each
    pending write with `write` or `refuse`, moves the jobs on, and injects crashes.
    """

    id: NodeId
    signer: Signer
    judgement: AdmissionHooks = field(default_factory=AdmissionHooks)
    job_table: JobTable = field(default_factory=JobTable)
    """Persisted job state."""
    folders: dict[str, Folder] = field(default_factory=dict)
    staged: dict[bytes, bool] = field(default_factory=dict)
    """Whether each received checkpoint is complete, by digest."""
    processes: dict[str, Process] = field(default_factory=dict)
    migrations: dict[int, SimulatedMigration] = field(default_factory=dict)
    """Outbound migrations by number. One that is only settling does not block the job's next."""
    answering: PendingReply | None = None
    is_up: bool = True
    """Whether its agent runs."""
    now: float = 0.0
    decreed: dict[str, int] = field(default_factory=dict)
    trips_total: int = 0
    outbox: list[SentMessage] = field(default_factory=list)
    arrivals: MigrationDestination = field(init=False)

    def __post_init__(self) -> None:
        self.arrivals = self._new_arrivals()

    def known(self, job: str) -> JobOwnership | None:
        """Return the job's persisted ownership state."""
        return ownership_of(self.job_table.get(JobId(job)))

    def decreed_epoch(self, job: str) -> int:
        """Return the epoch at which an operator reassigned the job, or 0."""
        return self.decreed.get(job, 0)

    def why_no_place(self, job: str, source: NodeId, work: bytes) -> str:
        """Return why the job cannot be placed now; empty if it can."""
        return self.judgement.why_no_place(job)

    def why_never(self, source: NodeId, work: bytes) -> str:
        """Return why the job can never run here; empty if it can."""
        return self.judgement.why_never("")

    def drop_place(self, job: str) -> None:
        """Release the job's reservation."""
        self.judgement.drop_place(job)

    def progress_of(self, digest: bytes) -> Progress:
        """Return the progress of a checkpoint transfer."""
        return Progress(is_complete=self.staged.get(digest, False))

    def submit(self, job: JobId, spec: JobSpec) -> None:
        """Submit and persist a job."""
        self._put(
            Submitted(
                job=job,
                epoch=1,
                at_unix_seconds=self.now,
                spec=encode_stored_spec(spec),
                uid=1000,
                gid=1000,
                waits_since_unix_seconds=self.now,
            )
        )

    def begin(self, job: JobId, to: NodeId, stop_seconds: float = 60.0) -> None:
        """Start migrating a job."""
        held = self.job_table.get(job)
        assert held is not None
        plan = MigrationPlan(
            job=job,
            epoch=held.epoch,
            to=to,
            decision=f"d{self.trips_total}",
            reason="simulated migration",
            work=encode_job(held, self.now),
            stop_seconds=stop_seconds,
        )
        self._start(MigrationSource(plan))

    def receive(self, sent: SentMessage) -> None:
        """Handle a message."""
        if isinstance(sent.message, Reply):
            migration = self._migration_of(sent)
            if migration is not None:
                self._turn(migration, sent.message)
        elif self.answering is None:
            self._answer(sent, self.arrivals.receive(sent.message, sent.sender, self.now))

    def write(self, number: int) -> None:
        """Complete the pending write of a migration, or of the reply if `number` is 0."""
        if number == 0:
            self._written_answer()
            return
        migration = self.migrations[number]
        record = migration.writing
        migration.writing = None
        assert record is not None
        try:
            self._put(record)
        except InvalidJobTransition as contradicted:
            if isinstance(record, HandedOver):
                self._turn(migration, PersistFailed(reason=str(contradicted)))
                return
        self._turn(migration, WritePersisted(signed_token=migration.given))

    def refuse(self, number: int) -> None:
        """Fail a pending write."""
        if number == 0:
            self.answering = None
            return
        migration = self.migrations[number]
        migration.writing = None
        self._turn(migration, PersistFailed(reason="the disk is full"))

    def pass_time(self, now: float) -> None:
        """Advance the clock and fire due timers."""
        self.now = max(self.now, now)
        if not self.is_up:
            return
        self.arrivals.advance(self.now)
        for migration in tuple(self.migrations.values()):
            due = migration.departure.deadline()
            if migration.writing is None and due is not None and due <= self.now:
                self._carry_out(migration, migration.departure.advance(self.now))

    def stage(self, digest: bytes) -> None:
        """Mark a checkpoint as fully received."""
        self.staged[digest] = True

    def may_start(self, job: Job) -> bool:
        """Whether this node would start a job now."""
        return self.is_up and job.phase is Phase.QUEUED and not self.is_leaving(job.id)

    def is_leaving(self, job: str) -> bool:
        """Return whether the job has an undecided outbound migration."""
        return any(
            migration.departure.plan.job == job and not migration.departure.outcome
            for migration in self.migrations.values()
        )

    def mark_started(self, job: JobId) -> None:
        """Persist the start record, which permits the job to run."""
        held = self.job_table.get(job)
        assert held is not None
        self._put(
            Starting(
                job=job,
                epoch=held.epoch,
                at_unix_seconds=self.now,
                attempt=held.attempt + 1,
                boot_id="boot",
            )
        )

    def run(self, job: JobId) -> None:
        """Restore the job's checkpoint and start its process."""
        held = self.job_table.get(job)
        assert held is not None
        folder = self.folders.get(job)
        if held.data_digest and (folder is None or folder.epoch < held.came_epoch):
            steps = int.from_bytes(bytes.fromhex(held.data_digest))
            folder = Folder(epoch=held.came_epoch, steps=steps)
        elif folder is None:
            folder = Folder(epoch=held.came_epoch, steps=0)
        self.folders[job] = folder
        self.processes[job] = Process(epoch=held.epoch, steps=folder.steps)

    def work(self, job: JobId, steps: int = 1) -> None:
        """Advance the job's process by `steps`."""
        process = self.processes[job]
        self.processes[job] = replace(process, steps=process.steps + steps)

    def end(self, job: JobId) -> None:
        """Checkpoint and stop the process, then persist its exit."""
        self.save(job)
        self.processes.pop(job, None)
        self.tend(job)

    def save(self, job: JobId) -> None:
        """Checkpoint the job's process."""
        process = self.processes.get(job)
        if process is not None:
            self.folders[job] = replace(self.folders[job], steps=process.steps)

    def tend(self, job: JobId) -> None:
        """Persist the exit of a job whose process is gone."""
        held = self.job_table.get(job)
        assert held is not None
        end = AttemptEnd(reason="the job exited", is_own=False)
        self._put(attempt_end_record(held, end, now_unix_seconds=self.now))
        self.advance()

    def advance(self) -> None:
        """Advance the migrations whose job has stopped."""
        for migration in tuple(self.migrations.values()):
            held = self.job_table.get(JobId(migration.departure.plan.job))
            if not migration.is_stopping or held is None or held.is_live:
                continue
            migration.is_stopping = False
            if held.phase is Phase.QUEUED:
                self._turn(
                    migration, JobStopped(checkpoint=saved_by(held, self.folders.get(held.id)))
                )
            else:
                self._turn(migration, MigrationCancelled(reason="the job exited"))

    def obey(self, record: AnyRecord) -> None:
        """Persist a reclaim, then kill the local process if the job was reassigned."""
        self._put(record)
        if isinstance(record, ReclaimedByPeer):
            self.processes.pop(record.job, None)
        for migration in tuple(self.migrations.values()):
            plan = migration.departure.plan
            if plan.job == record.job and migration.writing is None:
                later = Superseded(job=plan.job, epoch=plan.epoch, later_epoch=record.epoch)
                self._turn(migration, later)

    def crash(self) -> None:
        """Crash the agent; job processes keep running."""
        self.is_up = False
        self.migrations.clear()
        self.answering = None
        self.outbox.clear()

    def reboot(self) -> None:
        """Crash the agent and kill all job processes."""
        self.crash()
        self.processes.clear()

    def restart(self) -> None:
        """Restart the agent."""
        self.is_up = True
        self.arrivals = self._new_arrivals()

    def go_on(self) -> None:
        """Resume the outbound migrations recorded in the journal."""
        for job in tuple(self.job_table):
            departure = departure_of(job, now_unix_seconds=self.now)
            if departure is not None:
                self._start(departure)

    def copy(self) -> MigrationNode:
        """Return an independently mutable copy."""
        other = copy.copy(self)
        other.job_table = copy.copy(self.job_table)
        other.job_table._jobs = dict(self.job_table._jobs)
        other.folders, other.staged = dict(self.folders), dict(self.staged)
        other.processes = dict(self.processes)
        other.outbox = []
        other.migrations = {
            number: replace(migration, departure=copy.copy(migration.departure))
            for number, migration in self.migrations.items()
        }
        for migration in other.migrations.values():
            migration.departure._effects = []
        places = self.arrivals._places
        other.arrivals = other._new_arrivals()
        other.arrivals._places = dict(places)
        return other

    def _new_arrivals(self) -> MigrationDestination:
        return MigrationDestination(
            own_id=lambda: self.id,
            ownership=self,
            admission=self,
            progress_of=lambda job, digest: self.progress_of(digest),
        )

    def _put(self, record: AnyRecord) -> None:
        self.job_table.apply(record)

    def _answer(self, sent: SentMessage, answer: InboundResponse) -> None:
        if answer.fetch is not None:
            self.staged.setdefault(answer.fetch.stage.digest, False)
        if answer.record is None:
            self._send(sent.sender, sent.migration_id, answer.reply)
            return
        self.answering = PendingReply(
            to=sent.sender,
            migration_id=sent.migration_id,
            reply=answer.reply,
            taken=answer.record,
            record=record_of(answer.record, now_unix_seconds=self.now),
        )

    def _written_answer(self) -> None:
        answering = self.answering
        self.answering = None
        assert answering is not None
        try:
            self._put(answering.record)
        except InvalidJobTransition:
            return  # no answer, as in the agent
        self.arrivals.confirm_persisted(answering.taken)
        self._send(answering.to, answering.migration_id, answering.reply)

    def _start(self, departure: MigrationSource) -> None:
        self.trips_total += 1
        migration = SimulatedMigration(number=self.trips_total, departure=departure)
        self.migrations[migration.number] = migration
        self._carry_out(migration, departure.start(self.now))

    def _migration_of(self, sent: SentMessage) -> SimulatedMigration | None:
        migration = self.migrations.get(sent.migration_id)
        return migration if migration is not None and migration.writing is None else None

    def _turn(self, migration: SimulatedMigration, reply: Input) -> None:
        """Give a migration an input, and execute its effects."""
        self._carry_out(migration, migration.departure.receive(reply, self.now))

    def _carry_out(self, migration: SimulatedMigration, effects: list[Effect]) -> None:
        plan = migration.departure.plan
        for effect in effects:
            match effect:
                case SendRequest(to=to, message=message):
                    self._send(to, migration.number, message)
                case Stop(reason=reason):
                    self._stop(migration, reason)
                case TransferOwnership(data_digest=data_digest):
                    signed = sign_ownership_token(
                        ownership_token_for(plan, self.id, data_digest), self.signer
                    )
                    migration.given = signed
                    migration.writing = handed_record(plan, signed, "", now_unix_seconds=self.now)
                case PersistOutcome(kind=what, reason=reason):
                    migration.given = None
                    migration.writing = end_record(
                        what, JobId(plan.job), plan.epoch, reason, now_unix_seconds=self.now
                    )
                case MigrationEnded():
                    self.migrations.pop(migration.number, None)

    def _stop(self, migration: SimulatedMigration, reason: str) -> None:
        plan = migration.departure.plan
        held = self.job_table.get(JobId(plan.job))
        if held is not None and held.phase is Phase.RUNNING:
            to = plan.to.hex()
            by = "esnode"
            order = StopRequest(
                purpose=StopPurpose.MOVE, by=by, reason=reason, to_node=to, decision=plan.decision
            )
            self._put(stop_record(held, order, self.now))
        migration.is_stopping = True
        self.advance()

    def _send(self, to: NodeId, migration_id: int, message: Question | Reply) -> None:
        self.outbox.append(
            SentMessage(sender=self.id, to=to, migration_id=migration_id, message=message)
        )
