"""Bounded model of one job migrating among two or three nodes.

Any sent message may arrive at any later time, repeatedly or never. An agent or host may crash
before or after each durable write, a write may fail, and a destination may decline. Time is
modelled only as timeouts firing.
"""

import hashlib
from collections.abc import Iterator, Mapping

from cluster.base.ids import NodeId
from cluster.base.signatures import KeyedHashKeyring
from cluster.base.structs import dataclass, replace
from cluster.migration.messages import Reply, encode_message
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.spec import JobSpec
from esnode.model.job_states import OWNED_PHASES, Phase
from simulations.migration.node import MigrationNode
from simulations.migration.types import AdmissionHooks, SentMessage
from simulations.model_checker import Event

JOB = JobId("0" * 26)
SPEC = JobSpec(name="work", command=("work",), checkpoint="app")
NEVER = "it could not run here"
_COUNTS = ("crashes", "reboots", "refusals", "declines", "waits")
_COUNT_BITS = 4


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The migrations and fault limits of one model check."""

    name: str
    summary: str
    nodes: int = 2
    moves: tuple[tuple[int, int], ...] = ((0, 1),)
    """Ordered (source, destination) pairs; each starts once its source owns the job."""
    crashes: int = 1
    reboots: int = 0
    refusals: int = 0
    """Maximum failed disk writes."""
    declines: int = 0
    waits: int = 2
    """Maximum timeouts."""
    holders: tuple[int, ...] = (1,)
    """In a recovery model, the nodes that hold the job's backup at the start."""
    recoveries: int = 1
    """In a recovery model, the maximum number of reclaims."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MigrationModelState:
    """A global state of the model."""

    nodes: tuple[MigrationNode, ...]
    prints: tuple[bytes, ...]
    """Fingerprint of each node."""
    said: Mapping[int, SentMessage]
    """All sent messages by number, in order of first transmission."""
    said_bits: int
    """The keys of `said` as a bit mask."""
    moves_begun: int
    crashes: int
    reboots: int
    refusals: int
    declines: int
    waits: int
    epoch: int = 1
    """Highest epoch that has run."""
    broken: str = ""


class MigrationModel:
    """State transitions and invariants of the migration model; a `BoundedModel`.

    `events` lists what may happen next, and `happen` applies one event to a copy of the node
    concerned. Each fault uses up one of the plan's allowances, which keeps the model finite.
    `broken` checks that the job has an owner, never has two, and loses no saved work.
    """

    def __init__(self, plan: Plan, *, make: type[MigrationNode] = MigrationNode) -> None:
        """Pass `make` to substitute a mutant node class."""
        self.plan = plan
        self._make = make
        keyring = KeyedHashKeyring()
        self._signers = [
            keyring.new_signer(lambda size, place=index: bytes([place + 1]) * size)  # type: ignore[misc]
            for index in range(plan.nodes)
        ]
        self.ids = [NodeId.of_public_key(signer.public_key) for signer in self._signers]
        self.places = {node_id: index for index, node_id in enumerate(self.ids)}
        self._numbers: dict[bytes, int] = {}
        """Message numbers, shared by all states."""

    def first(self) -> MigrationModelState:
        """Return the initial state: the first node has run one step of the job."""
        nodes = tuple(
            self._make(id=node_id, signer=signer)
            for node_id, signer in zip(self.ids, self._signers, strict=True)
        )
        nodes[0].submit(JOB, SPEC)
        nodes[0].mark_started(JOB)
        nodes[0].run(JOB)
        nodes[0].work(JOB)
        plan = self.plan
        return MigrationModelState(
            nodes=nodes,
            prints=tuple(map(_node_fingerprint, nodes)),
            said={},
            said_bits=0,
            moves_begun=0,
            crashes=plan.crashes,
            reboots=plan.reboots,
            refusals=plan.refusals,
            declines=plan.declines,
            waits=plan.waits,
        )

    def events(self, state: MigrationModelState) -> Iterator[Event]:
        """Yield the enabled events."""
        for index, node in enumerate(state.nodes):
            if not node.is_up:
                yield "restart", index, 0
                continue
            yield from self._node_events(state, index, node)
        for number, sent in enumerate(state.said.values()):
            if state.nodes[self.places[sent.to]].is_up:
                yield "arrive", self.places[sent.to], number
                if state.declines and not isinstance(sent.message, Reply):
                    yield "arrive-unwelcome", self.places[sent.to], number

    def _node_events(
        self, state: MigrationModelState, index: int, node: MigrationNode
    ) -> Iterator[Event]:
        job = node.job_table.get(JOB)
        moves = self.plan.moves
        if state.moves_begun < len(moves) and moves[state.moves_begun][0] == index:
            is_free = not node.is_leaving(JOB)
            if job is not None and job.phase in (Phase.QUEUED, Phase.RUNNING) and is_free:
                yield "begin", index, moves[state.moves_begun][1]
        if job is not None:
            yield from self._job_events(index, node, job)
        for digest, is_whole in node.staged.items():
            if not is_whole:
                yield "stage", index, int.from_bytes(digest)
        for which in _writes(node):
            yield "write", index, which
            if state.refusals:
                yield "refuse", index, which
            if state.crashes:
                yield "crash-written", index, which
        if state.crashes:
            yield "crash", index, 0
        if state.reboots:
            yield "reboot", index, 0
        if state.waits and (node.migrations or node.arrivals.reservations):
            yield "wait", index, 0

    def _job_events(self, index: int, node: MigrationNode, job: Job) -> Iterator[Event]:
        if node.may_start(job):
            yield "mark-started", index, 0
        if job.phase is Phase.RUNNING and JOB not in node.processes:
            yield "run", index, 0
            yield "tend", index, 0
        if job.phase is Phase.STOPPING:
            yield "end", index, 0

    def happen(self, state: MigrationModelState, event: Event) -> MigrationModelState:
        """Return the successor state."""
        what, index, which = event
        node = state.nodes[index].copy()
        spent: dict[str, int] = {}
        match what:
            case "arrive":
                node.receive(tuple(state.said.values())[which])
            case "arrive-unwelcome":
                node.judgement = AdmissionHooks(why_never=lambda job: NEVER)
                node.receive(tuple(state.said.values())[which])
                node.judgement = AdmissionHooks()
                spent["declines"] = state.declines - 1
            case "begin":
                node.begin(JOB, self.ids[which])
                spent["moves_begun"] = state.moves_begun + 1
            case "stage":
                node.stage(which.to_bytes(32))
            case "write" | "refuse" | "crash-written":
                spent = self._write(state, node, what, which)
            case "crash":
                node.crash()
                spent["crashes"] = state.crashes - 1
            case "reboot":
                node.reboot()
                spent["reboots"] = state.reboots - 1
            case "wait":
                due = [
                    migration.departure._late_at or 0.0 for migration in node.migrations.values()
                ]
                due += [
                    reservation.until_seconds for reservation in node.arrivals.reservations.values()
                ]
                node.pass_time(max(due, default=0.0))
                spent["waits"] = state.waits - 1
            case _:
                self._run(node, what)
        return self._after(state, index, node, spent)

    def _write(
        self, state: MigrationModelState, node: MigrationNode, what: str, number: int
    ) -> dict[str, int]:
        if what == "refuse":
            node.refuse(number)
            return {"refusals": state.refusals - 1}
        node.write(number)
        if what == "write":
            return {}
        node.crash()  # after the write, before any message is sent
        return {"crashes": state.crashes - 1}

    def _run(self, node: MigrationNode, what: str) -> None:
        match what:
            case "restart":
                node.restart()
                node.go_on()
            case "mark-started":
                node.mark_started(JOB)
            case "run":
                node.run(JOB)
                if node.processes[JOB].steps < node.processes[JOB].epoch:
                    node.work(JOB)
            case "tend":
                node.tend(JOB)
            case _:
                node.end(JOB)

    def _after(
        self, state: MigrationModelState, index: int, node: MigrationNode, spent: Mapping[str, int]
    ) -> MigrationModelState:
        """Return the state in which `node` has changed, with its outbox sent and
        `spent` applied.
        """
        messages = dict(state.said)
        message_bits = state.said_bits
        for sent in node.outbox:
            number = self._numbers.setdefault(_message_key(sent), len(self._numbers))
            if number not in messages:
                messages[number] = sent
                message_bits |= 1 << number
        node.outbox.clear()
        nodes = (*state.nodes[:index], node, *state.nodes[index + 1 :])
        prints = (*state.prints[:index], _node_fingerprint(node), *state.prints[index + 1 :])
        process = node.processes.get(JOB)
        before = state.nodes[index].processes.get(JOB)
        epoch = state.epoch
        broken = ""
        if process is not None and before is None:
            if process.epoch < epoch:
                broken = f"epoch {process.epoch} runs after epoch {epoch}"
            epoch = max(epoch, process.epoch)
        return replace(
            state,
            nodes=nodes,
            prints=prints,
            said=messages,
            said_bits=message_bits,
            epoch=epoch,
            broken=broken,
            **spent,
        )

    def broken(self, state: MigrationModelState) -> str:
        """Describe the violated invariant, or return an empty string."""
        if state.broken:
            return state.broken
        running = [index for index, node in enumerate(state.nodes) if JOB in node.processes]
        if len(running) > 1:
            return f"the job runs on nodes {running} at once"
        jobs = [node.job_table.get(JOB) for node in state.nodes]
        holders = [
            index for index, job in enumerate(jobs) if job is not None and job.phase in OWNED_PHASES
        ]
        if len(holders) > 1:
            return f"nodes {holders} hold the ownership token at once"
        if not holders and not any(job is not None and job.phase is Phase.HANDED for job in jobs):
            return "no node owns the job"
        return self._lost_work(state)

    def _lost_work(self, state: MigrationModelState) -> str:
        """Report a job that resumed from before its latest checkpoint."""
        saved = max(
            (folder.steps for node in state.nodes for folder in node.folders.values()), default=0
        )
        for index, node in enumerate(state.nodes):
            process = node.processes.get(JOB)
            if process is not None and process.steps < saved:
                return f"node {index} resumed from step {process.steps}, but {saved} were saved"
        return ""

    def fingerprint(self, state: MigrationModelState) -> bytes:
        """Return a key that identifies the state, ignoring `freedom`."""
        rest = (state.moves_begun, state.epoch, state.broken)
        return b"".join((*state.prints, repr(rest).encode()))

    def freedom(self, state: MigrationModelState) -> int:
        """Return a bit mask of deliverable messages and remaining faults."""
        bits = state.said_bits
        for name in _COUNTS:
            bits = bits << _COUNT_BITS | (1 << getattr(state, name)) - 1
        return bits


def _writes(node: MigrationNode) -> list[int]:
    """Return the migrations with a pending write; 0 denotes a reply's write."""
    writing = [
        migration.number for migration in node.migrations.values() if migration.writing is not None
    ]
    return [*writing, 0] if node.answering is not None else writing


def _message_key(sent: SentMessage) -> bytes:
    return b"".join(
        (sent.sender, sent.to, bytes([sent.migration_id]), encode_message(sent.message))
    )


def _node_fingerprint(node: MigrationNode) -> bytes:
    """Hash a node's state, omitting start counts and times, which affect no decision."""
    job = node.job_table.get(JOB)
    answering = node.answering
    parts: list[object] = [node.folders, node.staged, node.processes, node.is_up, node.trips_total]
    parts += [
        (reservation.epoch, reservation.source)
        for reservation in node.arrivals.reservations.values()
    ]
    if job is not None:
        parts += [job.phase, job.epoch, job.came_epoch, job.from_node, job.to_node, job.is_settled]
        parts += [job.right, job.data_digest, job.stop is None]
    for migration in node.migrations.values():
        departure = migration.departure
        writing = migration.writing
        parts += [migration.number, departure.step, departure._ends_as, migration.is_stopping]
        parts += [None if writing is None else writing.kind, departure._late_at is None]
    if answering is not None:
        parts += [answering.migration_id, answering.record.kind, answering.record.epoch]
    return hashlib.blake2b(repr(parts).encode(), digest_size=16).digest()


PLANS: Mapping[str, Plan] = {
    plan.name: plan
    for plan in (
        Plan(name="move", summary="one migration; one agent crash at any write", waits=1),
        Plan(
            name="move-refused",
            summary="one migration; a rejection, a failed write and an agent crash",
            declines=1,
            refusals=1,
            waits=1,
        ),
        Plan(
            name="move-reboot",
            summary="one migration; an agent crash and a reboot",
            reboots=1,
            waits=1,
        ),
        Plan(
            name="there-and-back",
            summary="migration to another node and back; one crash",
            moves=((0, 1), (1, 0)),
            waits=1,
        ),
        Plan(
            name="onward",
            summary="two consecutive migrations across three nodes; one crash",
            nodes=3,
            moves=((0, 1), (1, 2)),
            waits=1,
        ),
        Plan(
            name="move-worst",
            summary="one migration; two crashes, a reboot, a failed write and a rejection",
            crashes=2,
            reboots=1,
            refusals=1,
            declines=1,
        ),
    )
}
