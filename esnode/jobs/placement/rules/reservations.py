"""Tracks capacity during a scheduling pass, so that no GPU, CPU or watt is allocated twice.

Each node has three views: `plain` includes this pass's placements, `kept` adds reservations, and
`future` is `kept` after pending preemptions finish. Transferable power is shared across a rack.

A *room* is the set of views of one node, and a *need* is a job's resource request. *Transferable*
power is the part of the rack's budget that any of its nodes could still obtain, so what one node
takes is deducted from the others.
"""

from collections.abc import Sequence
from dataclasses import field

from cluster.base.structs import dataclass, replace
from esnode.jobs.placement.rules.filters import (
    Fit,
    apply_allocation,
    fit,
    free_gpus,
    reserve_free_resources,
    usable_gpus,
)
from esnode.jobs.placement.rules.machine import NodeCapacity, release, throttle_jobs
from esnode.jobs.placement.rules.queueing import ready_at_seconds
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.jobs.placement.rules.scoring import Candidate, candidate


@dataclass(slots=True)
class NodeReservations:
    """The three views of one node."""

    plain: NodeCapacity
    kept: NodeCapacity
    future: NodeCapacity
    asides: list[ResourceRequest] = field(default_factory=list)
    """Jobs with a reservation on the node, in queue order."""
    is_claimed: bool = False
    """Whether a job has claimed capacity that preemption is freeing."""
    known: dict[int, Candidate | Fit] = field(default_factory=dict)
    """Filter results for `kept`, by shape number; cleared on every change."""

    @property
    def being_preempted(self) -> tuple[str, ...]:
        """Jobs that are already being stopped or throttled."""
        return tuple(job.job for job in self.plain.running if job.is_stopping or job.is_pressed)


class ReservationTable:
    """The capacity of all nodes during one pass.

    `candidates` and `fits` filter the nodes for a job. The results are cached by the job's *shape*,
    which is its request without the queue attributes. A pass then takes capacity with `place` (a
    start), `place_within` (a backfill), `keep_one` (a reservation) or `claim` (a preemption).
    """

    def __init__(self, machines: Sequence[NodeCapacity], now: float) -> None:
        self._now = now
        self.rooms = [
            NodeReservations(plain=machine, kept=machine, future=_without_stopping(machine))
            for machine in sorted(machines, key=lambda node: node.node)
        ]
        self._by_node = {reservations.plain.node: reservations for reservations in self.rooms}
        self._racks: dict[str, list[NodeReservations]] = {}
        for reservations in self.rooms:
            self._racks.setdefault(reservations.plain.rack, []).append(reservations)
        self._shapes: dict[ResourceRequest, int] = {}
        self._refused: dict[int, None] = {}
        """The numbers of the shapes that fit no node."""

    def candidates(self, need: ResourceRequest) -> list[Candidate]:
        """Return the feasible nodes; a rejected shape stays rejected for the pass."""
        shape = need.shape
        number = self.number_of(shape)
        if number in self._refused:
            return []
        results = (_cached_fit(reservations, shape, number) for reservations in self.rooms)
        feasible = [result for result in results if isinstance(result, Candidate)]
        if not feasible:
            self._refused[number] = None
        return feasible

    def fits(self, need: ResourceRequest) -> list[Fit]:
        """Return each node's filter result, in the order of `rooms`."""
        shape = need.shape
        number = self.number_of(shape)
        results = [_cached_fit(reservations, shape, number) for reservations in self.rooms]
        return [result.fitted if isinstance(result, Candidate) else result for result in results]

    def number_of(self, shape: ResourceRequest) -> int:
        """Intern a shape as an integer, for faster lookups."""
        return self._shapes.setdefault(shape, len(self._shapes))

    def room_of(self, node: str) -> NodeReservations:
        """Return a node's views."""
        return self._by_node[node]

    def place(self, need: ResourceRequest, room: NodeReservations, fitted: Fit) -> None:
        """Allocate the job in all three views."""
        self._draw_from_rack(room, fitted.added_watts)
        room.plain = apply_allocation(need, room.plain, fitted, self._now)
        room.kept = apply_allocation(need, room.kept, fitted, self._now)
        room.future = apply_allocation(need, room.future, fitted, self._now)
        room.known.clear()

    def passing(self, need: ResourceRequest, room: NodeReservations) -> tuple[Fit, float] | None:
        """Return a backfill allocation and the time at which the reservation needs it."""
        if not room.asides or room.is_claimed:
            return None
        fitted = fit(need, room.plain)
        if fitted.packing is None:
            return None
        return fitted, min(self._ready_at(request, room.plain) for request in room.asides)

    def place_within(self, need: ResourceRequest, room: NodeReservations, fitted: Fit) -> None:
        """Backfill the job and rebuild the node's reservations."""
        self._draw_from_rack(room, fitted.added_watts)
        room.plain = apply_allocation(need, room.plain, fitted, self._now)
        room.kept = room.plain
        for request in room.asides:
            room.kept = reserve_free_resources(request, room.kept, self._now)
        room.future = _without_stopping(room.kept)
        room.known.clear()

    def keep_one(self, need: ResourceRequest) -> str:
        """Reserve on the node missing the fewest GPUs; return its name, or an empty string."""
        missing: list[tuple[int, int]] = []
        for number, reservations in enumerate(self.rooms):
            if (
                len(usable_gpus(need, reservations.plain)) >= need.gpu_count
                and not reservations.is_claimed
            ):
                free = len(free_gpus(need, reservations.kept))
                missing.append((max(0, need.gpu_count - free), number))
        for _, number in sorted(missing):
            reservations = self.rooms[number]
            empty = release(reservations.plain, [job.job for job in reservations.plain.running])
            if fit(need, empty).packing is not None:
                self._set_aside(need, reservations)
                return reservations.plain.shown
        return ""

    def claim(self, need: ResourceRequest, room: NodeReservations, future: NodeCapacity) -> bool:
        """Claim capacity that preemption will free; return whether the job will fit."""
        fitted = fit(need, future)
        if fitted.packing is None:
            return False
        self._draw_from_rack(room, fitted.added_watts)
        left = replace(
            future.power,
            obtainable_watts=room.future.power.obtainable_watts,
            transferable_watts=room.future.power.transferable_watts,
        )
        room.future = apply_allocation(need, replace(future, power=left), fitted, self._now)
        room.kept = apply_allocation(need, room.kept, fitted, self._now)
        room.is_claimed = True
        room.known.clear()
        return True

    def _set_aside(self, request: ResourceRequest, reservations: NodeReservations) -> None:
        after = reserve_free_resources(request, reservations.kept, self._now).committed_watts or 0.0
        self._draw_from_rack(reservations, after - (reservations.kept.committed_watts or 0.0))
        reservations.kept = reserve_free_resources(request, reservations.kept, self._now)
        reservations.future = reserve_free_resources(request, reservations.future, self._now)
        reservations.asides.append(request)
        reservations.known.clear()

    def _ready_at(self, request: ResourceRequest, machine: NodeCapacity) -> float:
        usable = [gpu.uuid for gpu in usable_gpus(request, machine)]
        missing = request.gpu_count - len(free_gpus(request, machine))
        return ready_at_seconds(machine, usable, missing)

    def _draw_from_rack(self, reservations: NodeReservations, watts: float) -> None:
        """Deduct transferred power from the rack's pool. Call before updating the node."""
        power = reservations.kept.power
        committed = reservations.kept.committed_watts
        if power.obtainable_watts is None or committed is None or power.transferable_watts <= 0:
            return
        own = max(0.0, power.obtainable_watts - power.transferable_watts - committed)
        taken = min(power.transferable_watts, max(0.0, watts - own))
        if taken <= 0:
            return
        for rack_peer in self._racks[reservations.plain.rack]:
            is_target = rack_peer is reservations
            rack_peer.plain = _with_less(rack_peer.plain, taken, is_recipient=is_target)
            rack_peer.kept = _with_less(rack_peer.kept, taken, is_recipient=is_target)
            rack_peer.future = _with_less(rack_peer.future, taken, is_recipient=is_target)
            rack_peer.known.clear()


def _cached_fit(
    reservations: NodeReservations, shape: ResourceRequest, number: int
) -> Candidate | Fit:
    cached = reservations.known.get(number)
    if cached is None:
        fitted = fit(shape, reservations.kept)
        cached = fitted if fitted.packing is None else candidate(shape, reservations.kept, fitted)
        reservations.known[number] = cached
    return cached


def _without_stopping(machine: NodeCapacity) -> NodeCapacity:
    stopping = [job.job for job in machine.running if job.is_stopping]
    pressed = [job.job for job in machine.running if job.is_pressed]
    after = release(machine, stopping) if stopping else machine
    return throttle_jobs(after, pressed) if pressed else after


def _with_less(machine: NodeCapacity, taken: float, *, is_recipient: bool) -> NodeCapacity:
    power = machine.power
    deducted = min(taken, power.transferable_watts)
    obtainable = power.obtainable_watts
    if not is_recipient and obtainable is not None:
        obtainable = max(0.0, obtainable - deducted)
    spare = power.spare_watts
    reduced = replace(
        power,
        obtainable_watts=obtainable,
        transferable_watts=power.transferable_watts - deducted,
        spare_watts=None if spare is None else max(0.0, spare - deducted),
    )
    return replace(machine, power=reduced)
