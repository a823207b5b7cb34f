"""Asks placement who starts on this machine, and keeps places for jobs of other nodes.

Pure. Its own file because it is the line between what the agent knows and what placement decides
by. It must not know how a place is chosen.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import field
from typing import Any

from cluster.base.structs import dataclass, replace
from esnode.readings.snapshot import Snapshot
from esnode.workloads.adapters import Given
from esnode.workloads.decisions import Chosen, Decided, RoomMaking
from esnode.workloads.explain import explain_job
from esnode.workloads.ids import JobId
from esnode.workloads.job import LIVE, Job, Phase
from esnode.workloads.machine import (
    NodeName,
    PowerRoom,
    cpus_of,
    machine_of,
    need_of,
    oldest_age_seconds,
)
from esnode.workloads.outcome import again_in_seconds
from esnode.workloads.preemption import room_of, why_not_preempted, with_yields
from esnode.workloads.scheduler.decide import Decision, Placed, Preempt, decide
from esnode.workloads.scheduler.decide import Waiting as NoPlace
from esnode.workloads.scheduler.filters import set_aside
from esnode.workloads.scheduler.machine import GpuPlace, MachinePlace
from esnode.workloads.scheduler.patience import Pace
from esnode.workloads.scheduler.preemption import History, Policy, Preemption
from esnode.workloads.scheduler.request import Need
from esnode.workloads.state import Book

PREEMPTIONS_KEPT = 200


@dataclass(slots=True, kw_only=True, eq=False)
class LocalPlacer:
    """The placer of one machine."""

    node: Callable[[], NodeName]
    power: Callable[[], PowerRoom]
    boot_id: Callable[[], str]
    refusals: Callable[[], Mapping[str, str]] = dict
    """GPUs that take no new work, with why."""
    why_held_back: Callable[[], Mapping[JobId, str]] = dict
    """Jobs that are not to be started here now, with why: they may be going to another node."""
    pace_elsewhere: Callable[[JobId], Pace] = lambda _: Pace()
    """How fast a job with patience could go on another node, as far as that was looked for."""
    saved_at: Callable[[JobId], float | None] = lambda _: None
    """When a job that runs has last saved its state; None where nobody knows."""
    kept: dict[JobId, Job] = field(default_factory=dict)
    """Jobs of other nodes for which a place is kept here, as if they ran."""
    policy: Policy = field(default_factory=Policy)
    why_no_preemption: Callable[[], str] = lambda: "control_preemption is off"
    """Why nobody is made to go; empty where somebody may be."""
    preemptions: deque[Preemption] = field(default_factory=lambda: deque(maxlen=PREEMPTIONS_KEPT))
    _freed: dict[str, float] = field(default_factory=dict)
    """When it was proved that a job has left a GPU."""
    _room_for: dict[JobId, str] = field(default_factory=dict)
    """On which node room is being made for a job."""
    _latest: tuple[Sequence[Need], Sequence[Decision]] = ((), ())
    """What was asked in the last pass, and what came of it."""

    def freed(self, gpus: Sequence[str], now_unix_seconds: float) -> None:
        """Nothing of a job is on these any more: proved, whatever an older reading shows."""
        self._freed |= dict.fromkeys(gpus, now_unix_seconds)

    def decide(self, book: Book, snapshot: Snapshot | None, now_unix_seconds: float) -> Decided:
        """One pass."""
        now = now_unix_seconds
        queued = book.held(Phase.QUEUED)
        if snapshot is None:
            return Decided(waits={job.id: ("the machine is not read yet",) for job in queued})
        here = {job.id for job in queued}
        self._room_for = {job: node for job, node in self._room_for.items() if job in here}
        waits: dict[JobId, tuple[str, ...]] = {}
        ready = []
        held_back = self.why_held_back()
        for job in queued:
            if job.id in held_back:
                waits[job.id] = (held_back[job.id],)
            elif (left := again_in_seconds(job, now)) > 0.0:
                waits[job.id] = (f"is tried again in {left:.0f} s: {job.reason}",)
            else:
                ready.append(self._need(job))
        machine = self.machine(book, snapshot, now)
        history, why_not = self._history(), self.why_no_preemption()
        may_ask = not why_not
        asked = machine if may_ask else _with_nobody_to_ask(machine)
        decisions = decide(ready, [asked], history, now, policy=self.policy)
        starts: list[Chosen] = []
        rooms: list[RoomMaking | None] = []
        self._latest = ready, decisions
        age_seconds = oldest_age_seconds(snapshot)
        priorities = {need.job: need.priority for need in ready}
        why_off = why_not if why_not.endswith("off") else ""
        for decision in decisions:
            job_id = JobId(decision.job)
            match decision:
                case Placed():
                    self._room_for.pop(job_id, None)
                    starts.append(self._chosen(decision, machine, snapshot))
                case NoPlace():
                    waits[job_id] = decision.lines + why_not_preempted(
                        priorities[job_id], machine, book, history, self.policy, now, why_off
                    )
                case Preempt():
                    rooms.append(room_of(decision, book, age_seconds=age_seconds))
                    waits[job_id] = decision.lines
        if not may_ask and not why_off:
            rooms += [
                room_of(one, book, age_seconds=age_seconds)
                for one in decide(ready, [machine], history, now, policy=self.policy)
                if isinstance(one, Preempt) and JobId(one.job) in waits
            ]
        made = tuple(room for room in rooms if room is not None)
        return Decided(starts=tuple(starts), rooms=made, waits=waits)

    def _need(self, job: Job) -> Need:
        """What a job that waits here needs, with what is known of it beyond its spec."""
        pace = self.pace_elsewhere(job.id)
        return replace(
            need_of(job),
            room_node=self._room_for.get(job.id, ""),
            pace_elsewhere=pace.work,
            fastest_elsewhere=pace.name,
        )

    def made_room(self, room: RoomMaking, now_unix_seconds: float) -> None:
        """It is being done: the place is for whom it was made, and who went is spared next time."""
        self._room_for[room.for_job] = room.node
        self.preemptions += [
            Preemption(job=one.job, node=room.node, at_seconds=now_unix_seconds)
            for one in room.makings
        ]

    def explain(
        self, job: Job, book: Book, snapshot: Snapshot | None, now_unix_seconds: float
    ) -> dict[str, Any]:
        """Why a job has its place, or has none, as a document."""
        now = now_unix_seconds
        machine = None if snapshot is None else self.machine(book, snapshot, now)
        if machine is not None and job.phase is Phase.QUEUED:
            for need in _kept_for(job.id, *self._latest):
                machine = set_aside(need, machine, now)
        return explain_job(job, need_of(job), machine, now)

    def machine(self, book: Book, snapshot: Snapshot, now: float) -> MachinePlace:
        """The machine, by what is seen of it and what the journal has given away."""
        jobs = (*book.held(*LIVE), *self.kept.values())
        machine = machine_of(snapshot, jobs, self.power(), self.refusals(), self.node())
        # A proof that is still to come is of before the clock was set back: it says nothing.
        freed = {uuid: at for uuid, at in self._freed.items() if at <= now}
        ages = {gpu.uuid: gpu.age_seconds or 0.0 for gpu in snapshot.gpus}
        return replace(
            machine,
            # Whoever is still on the way here has nothing to give up.
            running=tuple(
                replace(
                    one,
                    is_preemptible=one.is_preemptible and one.job not in self.kept,
                    saved_at_seconds=self.saved_at(JobId(one.job)),
                )
                for one in machine.running
            ),
            gpus=tuple(
                _left(gpu) if now - ages[gpu.uuid] < freed.get(gpu.uuid, 0.0) else gpu
                for gpu in machine.gpus
            ),
        )

    def keep_place(
        self, job: Job, book: Book, snapshot: Snapshot | None, now_unix_seconds: float
    ) -> tuple[str, ...]:
        """Keep a place for another node's job, if it could be started now; else why not.

        What waits here goes first, as if the job were queued here as well.
        """
        if snapshot is None:
            return ("the machine is not read yet",)
        machine = self.machine(book, snapshot, now_unix_seconds)
        needs = [*self._ready(book, now_unix_seconds), need_of(job)]
        for decision in decide(needs, [_with_nobody_to_ask(machine)], History(), now_unix_seconds):
            match decision:
                case Placed() if decision.job == job.id:
                    self.kept[job.id] = replace(job, phase=Phase.RUNNING, gpus=decision.gpus)
                    return ()
                case NoPlace() if decision.job == job.id:
                    return decision.lines
                case _:
                    pass
        return ("it has no place now",)

    def machine_with_yields(self, book: Book, snapshot: Snapshot, now: float) -> MachinePlace:
        """The machine, and on which of its GPUs somebody would make room, by the rules of now."""
        machine = self.machine(book, snapshot, now)
        is_any = not self.why_no_preemption()
        return with_yields(machine, self._history(), self.policy, now) if is_any else machine

    def promise_room(
        self, job: Job, book: Book, snapshot: Snapshot | None, now_unix_seconds: float
    ) -> tuple[str, ...]:
        """Take another node's job for which others here would make room; else why not.

        Nobody has to go before it is here, and then by the rules.
        """
        why_not = self.why_no_preemption()
        if why_not or snapshot is None:
            return (why_not or "the machine is not read yet",)
        machine = self.machine(book, snapshot, now_unix_seconds)
        kept = [need_of(one) for one in self.kept.values() if not one.gpus and one.id != job.id]
        promised = [one for one in kept if one.gpu_count]
        needs = [*self._ready(book, now_unix_seconds), *promised, need_of(job)]
        made = decide(needs, [machine], self._history(), now_unix_seconds, policy=self.policy)
        if any(isinstance(one, Preempt) and one.job == job.id for one in made):
            self.kept[job.id] = replace(job, phase=Phase.RUNNING)
            return ()
        return ("nobody there would make room for it now",)

    def _ready(self, book: Book, now: float) -> list[Need]:
        """What waits here and may be started now."""
        held_back = self.why_held_back()
        queued = [one for one in book.held(Phase.QUEUED) if one.id not in held_back]
        return [self._need(one) for one in queued if not again_in_seconds(one, now)]

    def _history(self) -> History:
        return History(preemptions=tuple(self.preemptions))

    def drop_place(self, job_id: JobId) -> None:
        """The place is not kept any more."""
        self.kept.pop(job_id, None)

    def expect(self, job_id: JobId) -> None:
        """A job comes for the place that is kept for it, if one is: then it goes first.

        One that was only promised that others would make room comes as any other does.
        """
        kept = self.kept.get(job_id)
        if kept is not None and (kept.gpus or not need_of(kept).gpu_count):
            self._room_for[job_id] = self.node().id

    def _chosen(self, placed: Placed, machine: MachinePlace, snapshot: Snapshot) -> Chosen:
        nodes = {
            gpu.numa_node
            for gpu in machine.gpus
            if gpu.uuid in placed.gpus and gpu.numa_node is not None
        }
        given = Given(gpus=placed.gpus, cpus=cpus_of(nodes, snapshot), boot_id=self.boot_id())
        return Chosen(job=JobId(placed.job), given=given)


def _kept_for(job: JobId, needs: Sequence[Need], decisions: Sequence[Decision]) -> list[Need]:
    """Whose places were kept before it was the turn of a job that found none."""
    kept: list[str] = []
    for one in decisions:
        if one.job == job:
            of = {need.job: need for need in needs}
            return [of[other] for other in kept] if isinstance(one, NoPlace) else []
        if isinstance(one, NoPlace) and one.kept_on:
            kept.append(one.job)
    return []


def _with_nobody_to_ask(machine: MachinePlace) -> MachinePlace:
    """Nothing is set aside for who would need it."""
    running = tuple(replace(one, is_preemptible=False) for one in machine.running)
    return replace(machine, running=running)


def _left(gpu: GpuPlace) -> GpuPlace:
    """A GPU whose reading is older than the proof that its job has gone."""
    return replace(
        gpu, foreign="", memory_used_bytes=gpu.memory_baseline_bytes or 0, utilization_ratio=0.0
    )
