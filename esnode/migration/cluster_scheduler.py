"""Looks for the best node for jobs that wait here.

Its own file because this is the cluster's placement: each job is taken in where it was submitted,
and goes to where it is best off before it is ever started. Whoever is asked answers for itself and
keeps the place that it offers, so nobody is chosen twice for one GPU. It must not know how a job is
handed over.
"""

import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import field

import structlog
import trio

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from esnode.migration.job_wire import encode_owner
from esnode.migration.machine_wire import decode_machine
from esnode.migration.node_selection import (
    FreeGpus,
    Option,
    better_ones,
    candidates,
    fastest_of,
    rank,
    room_makers,
    why_patient,
    would_make_room,
)
from esnode.migration.outbound_manager import Mover
from esnode.migration.peers import AskFailed, Neighbour, Neighbours
from esnode.migration.replicas import original_of
from esnode.runtime.timer import next_beat
from esnode.workloads.dependencies import JobRefused
from esnode.workloads.ids import JobId
from esnode.workloads.job import Job, Owner, Phase
from esnode.workloads.local_scheduler import LocalPlacer
from esnode.workloads.machine import need_of
from esnode.workloads.manager import Workloads
from esnode.workloads.scheduler.machine import MachinePlace
from esnode.workloads.scheduler.patience import Pace, is_patient
from esnode.workloads.scheduler.queueing import order
from esnode.workloads.scheduler.request import Need

log = structlog.get_logger("esnode.jobs")

MACHINE = "machine"
"""The kind of question by which a node is asked what it has."""
ASKED = "the other nodes are asked whether it is better off there"
LOOK_SECONDS = 1.0
ASK_SECONDS = 1.5
"""How long a job waits for the others' answers before it is started here."""
AGAIN_SECONDS = (5.0, 10.0, 20.0, 30.0)
"""After how long a job that waits is looked for a place again; the last one for ever."""
AT_ONCE_MAX = 4
OFFERS_MAX = 3
"""To so many nodes a job is offered, one after another, before it is looked anew."""
PATIENT_SECONDS = 5.0
"""After how long it is looked again for faster GPUs than are free."""
FIRST_LOOK_SECONDS = 15.0
"""So long a job with patience waits for the first look, if the other nodes are not heard yet."""
BEGIN_SECONDS = 30.0
"""A job that somebody chose this node for is not sent on before it has had the time to begin."""
LOOKED_MAX = 500
"""Of so many jobs it is known why they went where they are."""
STALE_SECONDS = 1.0
"""What a node said of itself is used for so long: many jobs are often submitted together."""


@dataclass(slots=True)
class _Sought:
    tries: int = 0
    next_at: float = 0.0
    is_looked_for: bool = False
    """Whether the first look is over."""
    pace: Pace = field(default_factory=Pace)
    """How fast it could go on another node, if it has patience."""
    made_no_room: set[str] = field(default_factory=set)
    """Nodes that refused to make room for it after all."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Asked:
    own: MachinePlace | None = None
    others: tuple[MachinePlace, ...] = ()
    silent: tuple[str, ...] = ()
    not_asked_count: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Looked:
    """What was found when a place was last looked for."""

    options: tuple[Option, ...]
    silent: tuple[str, ...]
    """Nodes that did not answer."""
    not_asked_count: int
    """The others: too small or full by what they tell, or too many to be asked at once."""
    at_seconds: float


@dataclass(slots=True, kw_only=True, eq=False)
class Seeker:
    """The seeker of one node."""

    work: Workloads
    placer: LocalPlacer
    neighbours: Neighbours
    mover: Mover
    clock: Callable[[], float]
    unix_clock: Callable[[], float]
    rng: random.Random
    why_closed: Callable[[], str]
    """Why this node takes no new work; empty where it does."""
    _sought: dict[JobId, _Sought] = field(default_factory=dict)
    _looked: dict[JobId, Looked] = field(default_factory=dict)
    """The latest last."""
    _free: FreeGpus = field(default_factory=FreeGpus)
    _asking: dict[JobId, str] = field(default_factory=dict)
    _busy: set[JobId] = field(default_factory=set)
    _machines: dict[tuple[NodeId, bytes], tuple[float, MachinePlace]] = field(default_factory=dict)
    """By node and by whose work was asked about."""
    _woken: trio.Event = field(default_factory=trio.Event)
    _ready_at: float | None = None
    """Since when jobs may leave this node; None before."""

    def why_held_back(self) -> Mapping[JobId, str]:
        """Jobs that are not to be started before the others have been asked."""
        jobs = self.work.book.held(Phase.QUEUED)
        return {**{job.id: ASKED for job in jobs if self._waits_for_look(job)}, **self._asking}

    def pace_elsewhere(self, job: JobId) -> Pace:
        """How fast a job with patience could go on another node, by the last look."""
        sought = self._sought.get(job)
        return Pace() if sought is None else sought.pace

    def looked_for(self, job: JobId) -> Looked | None:
        """What was last found for a job, wherever that is by now; None where nobody looked."""
        return self._looked.get(job)

    def wake(self) -> None:
        """A job has come."""
        for job in self._due():
            if job.id not in self._sought:
                self._hold_back(job)
        self._woken.set()

    async def run(self) -> None:
        """Look for places until cancelled."""
        await self.work.begun.wait()
        limiter = trio.CapacityLimiter(AT_ONCE_MAX)
        async with trio.open_nursery() as nursery:
            while True:
                self._woken = trio.Event()
                self._hear_of_room()
                for job in self._due():
                    self._hold_back(job)
                    self._busy.add(job.id)
                    nursery.start_soon(self._seek, job.id, limiter)
                self._forget()
                with trio.move_on_at(next_beat(LOOK_SECONDS)):
                    await self._woken.wait()

    async def look(self, job: Job, *, with_full: bool = False, include: str = "") -> list[Option]:
        """Every machine that could be asked about a job, the best first."""
        if job.spec is None:  # what was declined here is not known here
            return []
        asked = await self._ask_about(job, are_full_asked=with_full, known=include)
        return rank(need_of(job), asked.own, asked.others, self.unix_clock())

    async def destinations(self, job: Job) -> tuple[MachinePlace, ...]:
        """The current capacity of the other nodes that are candidates for a job."""
        return (await self._ask_about(job)).others

    async def _ask_about(
        self, job: Job, *, are_full_asked: bool = False, known: str = ""
    ) -> _Asked:
        """Find where a job could have a place: this machine, if it takes work, and others."""
        own = self.neighbours.own()
        if own is None:
            return _Asked()
        need = need_of(job)
        others, turn = self.neighbours.others(), self.rng.randrange(256)
        chosen = candidates(need, own, others, turn, are_full_asked=are_full_asked, known=known)
        machines = await self._ask_all(chosen, job.owner)
        snapshot = self.work.snapshot
        own_machine = None
        if snapshot is not None and not self.why_closed():
            now = self.unix_clock()
            own_machine = self.placer.machine_with_yields(self.work.book, snapshot, now)
        told = [one.node for one in machines]
        return _Asked(
            own=own_machine,
            others=tuple(machines),
            silent=tuple(one.name for one in chosen if one.node_id.hex() not in told),
            not_asked_count=sum(one.is_here for one in others) - len(chosen),
        )

    # -- one job ----------------------------------------------------------------------------------

    def _due(self) -> list[Job]:
        """Jobs that wait here, and may go elsewhere."""
        own = self.neighbours.own()
        if own is None or self.neighbours.why_not_now() or self.work.trouble:
            return []
        if not any(one.is_here for one in self.neighbours.others()):
            return []
        now = self.clock()
        return [
            job
            for job in self.work.book.held(Phase.QUEUED)
            if job.id not in self._busy
            and self._sought.get(job.id, _Sought()).next_at <= now
            and self._may_leave(job)
        ]

    def _may_leave(self, job: Job) -> bool:
        return (
            not self._has_just_come(job)
            and original_of(job, self.work.book) is None
            and not self.mover.why_not(job)
        )

    def _hear_of_room(self) -> None:
        """Where GPUs have become free, whoever comes first is looked a place for at once."""
        now = self.clock()
        if not self._free.are_more(self.neighbours.others(), now):
            return
        jobs = [job for job in self.work.book.held(Phase.QUEUED) if self._may_leave(job)]
        for need in order(map(need_of, jobs), self.unix_clock())[:AT_ONCE_MAX]:
            if (sought := self._sought.get(JobId(need.job))) is not None:
                sought.next_at = min(sought.next_at, now)

    def _has_just_come(self, job: Job) -> bool:
        """Else two nodes that look equal to each other would pass it to and fro."""
        since = self.unix_clock() - job.submitted_unix_seconds
        return bool(job.from_node) and 0.0 <= since < BEGIN_SECONDS

    def _hold_back(self, job: Job) -> None:
        """Until its first answers are there; later looks do not keep it from a place here."""
        if job.id not in self._sought and not job.from_node and not job.attempt:
            self._asking[job.id] = ASKED

    def _waits_for_look(self, job: Job) -> bool:
        """Whether it has patience, and nobody knows yet what for: as after a start of the agent."""
        assert job.spec is not None
        sought, now = self._sought.get(job.id), self.unix_clock()
        if not is_patient(need_of(job), now) or job.spec.is_pinned or self._has_just_come(job):
            return False
        is_ready = self.mover.is_ready
        if (sought is not None and sought.is_looked_for) or (is_ready and self.mover.why_not(job)):
            return False
        if self._ready_at is None and is_ready:
            self._ready_at = self.clock()
        ready_seconds = 0.0 if self._ready_at is None else self.clock() - self._ready_at
        since = min(ready_seconds, now - job.waits_since_unix_seconds)
        return since < FIRST_LOOK_SECONDS and self.neighbours.has_others()

    async def _seek(self, job_id: JobId, limiter: trio.CapacityLimiter) -> None:
        sought = self._sought.setdefault(job_id, _Sought())
        wait = AGAIN_SECONDS[min(sought.tries, len(AGAIN_SECONDS) - 1)]
        sought.tries += 1
        sought.next_at = self.clock() + wait * self.rng.uniform(0.8, 1.2)
        try:
            async with limiter:
                job = self.work.book.get(job_id)
                if job is None or job.phase is not Phase.QUEUED:
                    return
                # Whoever found no place the first time may come before others elsewhere.
                asked = await self._ask_about(
                    job, are_full_asked=sought.tries > 1, known=sought.pace.node
                )
                now = self.unix_clock()
                sought.pace = self._pace(sought.pace, need_of(job), asked.others, now)
                need = replace(
                    need_of(job),
                    pace_elsewhere=sought.pace.work,
                    fastest_elsewhere=sought.pace.name,
                )
                options = tuple(rank(need, asked.own, asked.others, now))
                self._looked.pop(job_id, None)
                self._looked[job_id] = Looked(
                    options=options,
                    silent=asked.silent,
                    not_asked_count=asked.not_asked_count,
                    at_seconds=self.clock(),
                )
                too_slow, _ = why_patient(need, asked.own, asked.others, now)
                if too_slow:
                    sought.next_at = min(sought.next_at, self.clock() + PATIENT_SECONDS)
                sought.is_looked_for = True
                fast = [one for one in options if one.node not in too_slow]
                await self._send(job_id, better_ones(fast))
                if sought.tries > 1 and all(one.score is None for one in options):
                    await self._send_for_room(job_id, sought, asked)
        except Exception:  # in what others say, or of one job: it stays here, and all others go on
            log.exception("job_not_sought", job=job_id)
        finally:
            self._asking.pop(job_id, None)
            self._busy.discard(job_id)
            self.work.wake()

    def _pace(self, before: Pace, need: Need, others: Sequence[MachinePlace], now: float) -> Pace:
        """The best that another node could offer a job with patience, if it were empty.

        A node that does not answer just now is believed for as long as it takes part.
        """
        if not is_patient(need, now):
            return Pace()
        found = fastest_of(need, others, now)
        here = [one.node_id.hex() for one in self.neighbours.others() if one.is_here]
        is_silent = before.node in here and before.node not in [one.node for one in others]
        return before if is_silent and before.work > found.work else found

    async def _send_for_room(self, job_id: JobId, sought: _Sought, asked: _Asked) -> None:
        """To where jobs of lower priority make room for it, if nobody does here; once."""
        job = self.work.book.get(job_id)
        if job is None or job.from_node:
            return
        need = need_of(job)
        if asked.own is not None and would_make_room(need, asked.own):
            return
        makers = room_makers(need, asked.others)
        makers.sort(key=lambda one: one.node in sought.made_no_room)
        for machine in makers[:OFFERS_MAX]:
            reason = f"comes before others at {machine.shown}"
            if await self._offer(job_id, machine.node, reason, is_room_wanted=True):
                return
            sought.made_no_room.add(machine.node)

    async def _send(self, job_id: JobId, options: Sequence[Option]) -> None:
        """To the best node that keeps a place for it; else it stays."""
        for option in options[:OFFERS_MAX]:
            reason = f"is better off at {option.name}"
            if self.work.waits.get(job_id):
                reason = f"has a place at {option.name}"
            if await self._offer(job_id, option.node, reason):
                return

    async def _offer(
        self, job_id: JobId, node: str, reason: str, *, is_room_wanted: bool = False
    ) -> bool:
        """Whether nobody else is to be offered it: that node has a place for it, or it stays."""
        job = self.work.book.get(job_id)
        if job is None or job.phase is not Phase.QUEUED or self.mover.why_not(job):
            return True
        try:
            to = NodeId(bytes.fromhex(node))
            trip = await self.mover.begin(
                job, to, cause="placement", reason=reason, is_room_wanted=is_room_wanted
            )
        except (JobRefused, ValueError) as refused:
            log.debug("job_not_sent", job=job_id, detail=str(refused))
            return True
        self._asking.pop(job_id, None)  # from here on the mover holds it
        await trip.reserved.wait()
        return not trip.departure.is_over

    async def _ask_all(self, asked: Sequence[Neighbour], owner: Owner) -> list[MachinePlace]:
        question = encode_owner(owner)
        found: dict[NodeId, MachinePlace] = {}

        async def ask(one: Neighbour) -> None:
            kept = self._machines.get((one.node_id, question))
            if kept is not None and self.clock() - kept[0] < STALE_SECONDS:
                found[one.node_id] = kept[1]
                return
            try:
                machine = decode_machine(await self.neighbours.ask(one.node_id, MACHINE, question))
            except (AskFailed, Malformed, ArithmeticError) as failed:
                log.debug("machine_unknown", node=one.name, detail=str(failed))
                return
            # What it is called is not its own to say.
            machine = _named(machine, one)
            self._machines[one.node_id, question] = (self.clock(), machine)
            found[one.node_id] = machine

        with trio.move_on_after(ASK_SECONDS):
            async with trio.open_nursery() as nursery:
                for one in asked:
                    nursery.start_soon(ask, one)
        return [found[node_id] for node_id in sorted(found)]

    def _forget(self) -> None:
        """Jobs that wait here no more, and machines of long ago."""
        waiting = {job.id for job in self.work.book.held(Phase.QUEUED)}
        self._sought = {job: one for job, one in self._sought.items() if job in waiting}
        while len(self._looked) > LOOKED_MAX:
            del self._looked[next(iter(self._looked))]
        oldest = self.clock() - STALE_SECONDS
        self._machines = {key: one for key, one in self._machines.items() if one[0] > oldest}


def _named(machine: MachinePlace, neighbour: Neighbour) -> MachinePlace:
    return replace(machine, node=neighbour.node_id.hex(), name=neighbour.name, rack=neighbour.rack)
