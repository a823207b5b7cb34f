"""Compares other power allocation policies on the same demand trace.

All policies drive the same machines with the same call delays and failures, on a network no worse
than esnode's. They are simplified, untuned versions with one priority class; unpublished parameters
are our choice. None guarantees the budget at every instant or tolerates crashes, so no crashes are
injected.

* central: knows all demand instantly; lowers caps, waits for them to settle, then raises others.
  No policy that respects the budget can be faster.
* dynamo: Q. Wu et al., ISCA 2016. Polls draw every 3 s. Above 99% of the limit, caps the largest
  consumers to reach 95%; below 90%, removes all caps.
* penelope: T. Srivastava et al., ICPP 2022. Each second a node pools its unused power or, if
  capped, takes from its own pool or part of a random peer's (more if below its initial cap).
"""

import random
from collections.abc import Callable, Sequence

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.power.fair_share import target
from cluster.power.rows import PowerDemand
from cluster.power.units import SHARES_TOTAL, watts_of
from simulations.power.machine import MAXIMUM_WATTS, Machine
from simulations.power.node import SETTLE_SECONDS
from simulations.power.site import BUDGET_RATIO
from simulations.world import World

WARM_SECONDS = 20.0
TRACE_SECONDS = 140.0
SHIFT_SECONDS = 15.0
"""Interval between rack-wide demand shifts; single nodes change in between."""
CHANGE_SECONDS = 3.0
STEP_SECONDS = 0.05
HOP_SECONDS = (0.0005, 0.005)

POLL_SECONDS = 3.0
CAP_ABOVE = 0.99
CAP_TO = 0.95
UNCAP_BELOW = 0.90

EXCHANGE_SECONDS = 1.0
AT_CAP_RATIO = 0.95
POOL_PART_RATIO = 0.1
PIECE_WATTS_MIN = 40
"""Smallest worthwhile transfer at this scale."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Trace:
    """Power demand of each machine over time."""

    count: int
    """Number of machines. All have one priority, since some policies support no more."""
    steps: tuple[tuple[float, tuple[int, ...]], ...]
    """Start time and per-machine demand of each step."""
    shifts: tuple[float, ...]

    @property
    def budget_watts(self) -> int:
        """The allocatable budget."""
        return int(BUDGET_RATIO * MAXIMUM_WATTS * self.count)

    def ideal(self, demands: Sequence[int]) -> list[int]:
        """Return the ideal allocation for these demands."""
        ids = [NodeId(index.to_bytes(16)) for index in range(self.count)]
        wants = {
            node_id: PowerDemand(demand_watts=demand, maximum_watts=MAXIMUM_WATTS)
            for node_id, demand in zip(ids, demands, strict=True)
        }
        target_shares = target(SHARES_TOTAL, wants, self.budget_watts)
        return [
            min(MAXIMUM_WATTS, watts_of(target_shares[node_id], self.budget_watts))
            for node_id in ids
        ]


def draw_trace(count: int, seed: int) -> Trace:
    """Generate a trace with a rack-wide shift every 15 s and random single-node changes."""
    chance = random.Random(f"trace {count} {seed}")
    demands = [int(chance.uniform(0.1, 1.0) * MAXIMUM_WATTS) for _ in range(count)]
    steps = [(0.0, tuple(demands))]
    shifts = []
    at = WARM_SECONDS / 2
    next_shift = WARM_SECONDS
    while at < TRACE_SECONDS:
        if at >= next_shift:
            order = chance.sample(range(count), count)
            for rank, index in enumerate(order):
                low, high = (0.0, 0.15) if rank < count // 2 else (0.9, 1.0)
                demands[index] = int(chance.uniform(low, high) * MAXIMUM_WATTS)
            steps.append((next_shift, tuple(demands)))
            shifts.append(next_shift)
            next_shift += SHIFT_SECONDS
        else:
            demands[chance.randrange(count)] = int(chance.uniform(0.0, 1.0) * MAXIMUM_WATTS)
            steps.append((at, tuple(demands)))
        at = min(at + chance.expovariate(1 / CHANGE_SECONDS), max(next_shift, at))
    return Trace(count=count, steps=tuple(steps), shifts=tuple(shifts))


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyResult:
    """A policy's performance on a trace."""

    goodput_ratio: float
    """Energy delivered within the budget, relative to a zero-latency controller."""
    to_90_percent_seconds: tuple[float | None, ...]
    """Time to cover 90% of the shortfall after each shift."""
    over_seconds: float
    """Time for which the caps exceeded the budget."""
    drew_over_seconds: float
    """Time for which the draw exceeded the budget."""
    worst_over_watts: int
    """Peak draw above the budget."""


class Meter:
    """Samples a rack every 50 ms and compares it with the ideal allocation."""

    def __init__(self, trace: Trace, world: World, machines: Sequence[Machine]) -> None:
        self._trace = trace
        self._world = world
        self._machines = machines
        self._ideal = trace.ideal(trace.steps[0][1])
        self._served = self._possible = 0.0
        self._over_seconds = self._drew_over_seconds = 0.0
        self._worst_over_watts = 0
        self._current_shift: tuple[float, int] | None = None
        """Start time and initial shortfall of the current shift."""
        self._to_90: list[float | None] = []
        world.after(STEP_SECONDS, self._sample)

    def demands_changed(self, demands: Sequence[int], *, is_shift: bool) -> None:
        """Recompute the ideal allocation for new demands."""
        self._ideal = self._trace.ideal(demands)
        if is_shift:
            if self._current_shift is not None:
                self._to_90.append(None)
            self._current_shift = self._world.now, self._missing_watts()

    def _missing_watts(self) -> int:
        return sum(
            max(0, min(machine.demand_watts, ideal) - machine.limit_watts)
            for machine, ideal in zip(self._machines, self._ideal, strict=True)
        )

    def _sample(self) -> None:
        self._world.after(STEP_SECONDS, self._sample)
        if self._current_shift is not None:
            started_seconds, initial_missing_watts = self._current_shift
            if self._missing_watts() <= 0.1 * initial_missing_watts:
                self._to_90.append(round(self._world.now - started_seconds, 3))
                self._current_shift = None
        if self._world.now < WARM_SECONDS:
            return
        budget = self._trace.budget_watts
        served = sum(min(machine.demand_watts, machine.limit_watts) for machine in self._machines)
        self._served += min(served, budget) * STEP_SECONDS
        for machine, ideal in zip(self._machines, self._ideal, strict=True):
            self._possible += min(machine.demand_watts, ideal) * STEP_SECONDS
        over = sum(machine.draw_watts for machine in self._machines) - budget
        self._worst_over_watts = max(self._worst_over_watts, over)
        self._drew_over_seconds += STEP_SECONDS if over > 0 else 0.0
        if sum(machine.bound_watts for machine in self._machines) > budget:
            self._over_seconds += STEP_SECONDS

    def result(self) -> PolicyResult:
        """Return the measurements."""
        return PolicyResult(
            goodput_ratio=round(self._served / max(1.0, self._possible), 4),
            to_90_percent_seconds=tuple(self._to_90),
            over_seconds=round(self._over_seconds, 2),
            drew_over_seconds=round(self._drew_over_seconds, 2),
            worst_over_watts=self._worst_over_watts,
        )


class Rack:
    """Machines that replay a demand trace under one policy."""

    def __init__(self, trace: Trace, seed: int, rule: type[AllocationPolicy]) -> None:
        self.trace = trace
        self.world = World(seed)
        self.chance = self.world.chance("contrast")
        self.machines = [
            Machine(self.world, self.world.chance(f"machine {index}"), on_change=lambda _: None)
            for index in range(trace.count)
        ]
        first = trace.budget_watts // trace.count
        for machine, demand in zip(self.machines, trace.steps[0][1], strict=True):
            machine.limit_watts = first
            machine.demand_watts = demand
            machine.is_gate_open = True
            machine.refresh()
        self.meter = Meter(trace, self.world, self.machines)
        self._wanted: dict[int, int] = {}
        self._policy = rule(self)
        for at, demands in trace.steps[1:]:
            self.world.at(at, self._change, demands, at in trace.shifts)

    def _change(self, demands: Sequence[int], is_shift: bool) -> None:
        for machine, demand in zip(self.machines, demands, strict=True):
            machine.demand_watts = demand
        self.meter.demands_changed(demands, is_shift=is_shift)
        self._policy.demands_changed()

    def set_limit(self, place: int, watts: int) -> None:
        """Set a machine's limit, retrying on failure."""

        def done(limit_watts: int) -> None:
            if limit_watts != watts and self._wanted[place] == watts:
                self.machines[place].set_limit(watts, done)

        self._wanted[place] = watts
        hop = self.chance.uniform(*HOP_SECONDS)
        self.world.after(hop, lambda: self.machines[place].set_limit(watts, done))

    def play(self) -> PolicyResult:
        """Replay the trace and return the measurements."""
        self.world.run_until(TRACE_SECONDS)
        return self.meter.result()


class AllocationPolicy:
    """Base allocation policy, which never changes limits."""

    def __init__(self, rack: Rack) -> None:
        self.rack = rack

    def demands_changed(self) -> None:
        """Handle a demand change. Policies that poll draw ignore it."""


class Central(AllocationPolicy):
    """An omniscient controller that lowers caps before raising others."""

    def __init__(self, rack: Rack) -> None:
        super().__init__(rack)
        self._round = 0

    def demands_changed(self) -> None:
        """Start a reallocation, abandoning the previous one."""
        self._round += 1
        aims = self.rack.trace.ideal([machine.demand_watts for machine in self.rack.machines])
        for index, (machine, aim) in enumerate(zip(self.rack.machines, aims, strict=True)):
            if aim < machine.limit_watts:
                self.rack.set_limit(index, aim)
        self.rack.world.after(SETTLE_SECONDS + 0.04, self._raise, self._round, aims)

    def _raise(self, number: int, aims: Sequence[int]) -> None:
        if number != self._round:
            return
        if any(
            machine.limit_watts > aim for machine, aim in zip(self.rack.machines, aims, strict=True)
        ):
            self.rack.world.after(0.03, self._raise, number, aims)  # a call has failed
            return
        for index, (machine, aim) in enumerate(zip(self.rack.machines, aims, strict=True)):
            if aim > machine.limit_watts:
                self.rack.set_limit(index, aim)


class Dynamo(AllocationPolicy):
    """Polls draw every 3 s and applies Dynamo's three-band algorithm."""

    def __init__(self, rack: Rack) -> None:
        super().__init__(rack)
        rack.world.after(rack.chance.uniform(0, POLL_SECONDS), self._poll)
        for index in range(len(rack.machines)):
            rack.set_limit(index, MAXIMUM_WATTS)

    def _poll(self) -> None:
        rack = self.rack
        limit = self.rack.trace.budget_watts
        rack.world.after(POLL_SECONDS, self._poll)
        draws = [machine.draw_watts for machine in rack.machines]
        total = sum(draws)
        if total > CAP_ABOVE * limit:
            for index, cap in enumerate(_cut_from_largest(draws, int(total - CAP_TO * limit))):
                if cap < draws[index]:
                    rack.set_limit(index, cap)
        elif total < UNCAP_BELOW * limit:
            for index, machine in enumerate(rack.machines):
                if machine.limit_watts < MAXIMUM_WATTS:
                    rack.set_limit(index, MAXIMUM_WATTS)


def _cut_from_largest(draws: Sequence[int], cut: int) -> list[int]:
    """Lower the largest draws to a common level that saves `cut` watts."""
    low = 0
    high = max(draws, default=0)
    while low < high:
        level = (low + high + 1) // 2
        if sum(max(0, draw - level) for draw in draws) >= cut:
            low = level
        else:
            high = level - 1
    return [min(draw, low) for draw in draws]


class Penelope(AllocationPolicy):
    """Nodes pool unused power; a capped node asks one random pool each second."""

    def __init__(self, rack: Rack) -> None:
        super().__init__(rack)
        self._first = rack.trace.budget_watts // rack.trace.count
        self._caps = [self._first for _ in rack.machines]
        self._pools = [0 for _ in rack.machines]
        for index in range(len(rack.machines)):
            rack.world.after(rack.chance.uniform(0, EXCHANGE_SECONDS), self._decide, index)

    def _decide(self, index: int) -> None:
        rack = self.rack
        rack.world.after(EXCHANGE_SECONDS, self._decide, index)
        draw = rack.machines[index].draw_watts
        cap = self._caps[index]
        if draw < AT_CAP_RATIO * cap:
            spare = int(cap - draw / AT_CAP_RATIO)
            if spare >= PIECE_WATTS_MIN:
                self._set(index, cap - spare)
                rack.world.after(SETTLE_SECONDS, self._pool, index, spare)
        elif cap < MAXIMUM_WATTS:
            if self._pools[index]:
                self._take(index, index)
            else:
                donor = rack.chance.choice([at for at in range(len(self._caps)) if at != index])
                there_and_back = 2 * rack.chance.uniform(*HOP_SECONDS)
                rack.world.after(there_and_back, self._take, donor, index)

    def _pool(self, index: int, watts: int) -> None:
        self._pools[index] += watts

    def _take(self, pool: int, index: int) -> None:
        pool_watts = self._pools[pool]
        piece = max(PIECE_WATTS_MIN, int(pool_watts * POOL_PART_RATIO))
        if pool == index:
            piece = pool_watts
        elif self._caps[index] < self._first:
            piece = max(piece, self._first - self._caps[index])
        piece = min(piece, pool_watts, MAXIMUM_WATTS - self._caps[index])
        if piece > 0:
            self._pools[pool] -= piece
            self._set(index, self._caps[index] + piece)

    def _set(self, index: int, watts: int) -> None:
        self._caps[index] = watts
        self.rack.set_limit(index, watts)


CONTRASTS: dict[str, Callable[[Trace, int], PolicyResult]] = {
    "central": lambda trace, seed: Rack(trace, seed, Central).play(),
    "dynamo": lambda trace, seed: Rack(trace, seed, Dynamo).play(),
    "penelope": lambda trace, seed: Rack(trace, seed, Penelope).play(),
}
