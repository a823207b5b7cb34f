"""Estimate CPU energy per cgroup and process.

As in Kepler (docs/design, power attribution), package energy is split by utilization into active
and idle parts, and the active part is apportioned by CPU time. This underestimates vector-heavy
workloads. All workloads are accounted, so totals do not drop when one re-enters the exported top N.

A *unit* is a cgroup or a process. Only the largest units are exported, to limit the number of
series.
"""

import heapq
from collections.abc import Hashable, Iterable, Iterator, Mapping

from cluster.base.structs import dataclass
from esnode.model.readings.sample import Reading
from esnode.model.readings.snapshot import GroupUse, PowerState, ProcessUse, WorkState
from esnode.model.readings.work import GroupReading, ProcessReading, WorkReading
from esnode.telemetry.derive.counters import Span, SpanTracker, increase

HYSTERESIS_FACTOR = 1.5
"""Hysteresis for the top N, so that similar workloads do not alternate."""
MEMORY_WEIGHT = 0.5
"""Ranking weight of memory relative to CPU time."""
_ENERGY_ZONES = ("package", "dram")


@dataclass(frozen=True, slots=True, kw_only=True)
class _CpuConsumption:
    """CPU energy and time consumed in one interval."""

    joules: float
    cpu_seconds: float
    cpus: int
    seconds: float

    @property
    def active_joules(self) -> float:
        """The load-dependent part of the energy."""
        return self.joules * min(1.0, self.cpu_seconds / (self.seconds * self.cpus))


class CgroupDeriver:
    """Ranks cgroups and processes and attributes CPU energy to them."""

    def __init__(self) -> None:
        self._span = SpanTracker[WorkReading]()
        self._joules_before: float | None = None
        self._active_joules: float | None = None
        self._idle_joules: float | None = None
        self._joules: dict[Hashable, float] = {}
        self._exported: frozenset[Hashable] = frozenset()
        self._state = WorkState()

    def derive(
        self, reading: Reading, power: PowerState, *, count_max: int, now: float
    ) -> WorkState:
        """Update all energy totals and return the top `count_max` cgroups and processes."""
        span, is_new = self._span.update(reading.work, now=now)
        work = reading.work.fresh(now) if reading.work else None
        if work is None:
            self._state = WorkState()
            return self._state
        if not is_new:
            return self._state
        cpus = len(reading.cpu.value.cpu_mode_seconds) if reading.cpu else 0
        deltas = _cpu_deltas(span, cpus)
        consumption = self._consumption(span, power, cpus)
        if consumption is not None:
            self._apportion(consumption, deltas)

        # Forget the energy of the cgroups and processes that have ended.
        present = {_key(unit) for unit in _units(work)}
        self._joules = {key: joules for key, joules in self._joules.items() if key in present}
        groups = self._largest(work.groups, deltas, count_max)
        processes = self._largest(work.processes, deltas, count_max)
        self._exported = frozenset({*map(_key, groups), *map(_key, processes)})
        self._state = WorkState(
            groups=tuple(
                GroupUse(group=group_reading, energy_joules_total=self._energy_of(group_reading))
                for group_reading in groups
            ),
            processes=tuple(
                ProcessUse(
                    process=process_reading, energy_joules_total=self._energy_of(process_reading)
                )
                for process_reading in processes
            ),
            slices=work.slices,
            unlisted_count=len(work.groups) - len(groups),
            active_energy_joules_total=self._active_joules,
            idle_energy_joules_total=self._idle_joules,
            absent=work.absent,
        )
        return self._state

    def _consumption(
        self, span: Span[WorkReading] | None, power: PowerState, cpus: int
    ) -> _CpuConsumption | None:
        """Return CPU consumption since the last reading; ``None`` if it is not measured."""
        zones = [zone for zone in power.zones if zone.zone in _ENERGY_ZONES]
        total = sum(zone.energy_joules_total for zone in zones) if zones else None
        before = self._joules_before
        self._joules_before = total
        joules = increase(before, total)
        if span is None or joules is None or not cpus:
            return None
        used = increase(span.before.cpu_seconds_total, span.after.cpu_seconds_total)
        if used is None:
            return None
        return _CpuConsumption(joules=joules, cpu_seconds=used, cpus=cpus, seconds=span.seconds)

    def _apportion(self, consumption: _CpuConsumption, deltas: Mapping[Hashable, float]) -> None:
        """Add an interval's active energy to each workload, in proportion to its CPU time."""
        active = consumption.active_joules
        self._active_joules = (self._active_joules or 0.0) + active
        self._idle_joules = (self._idle_joules or 0.0) + consumption.joules - active
        for key, seconds in deltas.items():
            share = (
                min(1.0, seconds / consumption.cpu_seconds) if consumption.cpu_seconds > 0 else 0.0
            )
            self._joules[key] = self._joules.get(key, 0.0) + active * share

    def _energy_of(self, unit: GroupReading | ProcessReading) -> float | None:
        return self._joules.get(_key(unit))

    def _largest[Unit: (GroupReading, ProcessReading)](
        self, units: Iterable[Unit], deltas: Mapping[Hashable, float], count_max: int
    ) -> list[Unit]:
        """Return the workloads with the largest shares of CPU time and memory."""
        units = list(units)
        seconds = sum(deltas.get(_key(unit), 0.0) for unit in units) or 1.0
        memory = sum(unit.memory_bytes or 0 for unit in units) or 1

        def weight(unit: Unit) -> tuple[float, str]:
            share = deltas.get(_key(unit), 0.0) / seconds
            share += MEMORY_WEIGHT * (unit.memory_bytes or 0) / memory
            return share * (HYSTERESIS_FACTOR if _key(unit) in self._exported else 1.0), unit.name

        return heapq.nlargest(count_max, units, key=weight)


def _cpu_deltas(span: Span[WorkReading] | None, cpus: int) -> dict[Hashable, float]:
    """Return each workload's CPU seconds in the span; new workloads count from zero.

    A newly seen workload whose total exceeds the span's CPU capacity must be older, so that total
    becomes its baseline.
    """
    if span is None:
        return {}
    before: dict[Hashable, float] = {
        _key(unit): unit.cpu_seconds_total for unit in _units(span.before)
    }
    deltas = {}
    for unit in _units(span.after):
        key = _key(unit)
        total = unit.cpu_seconds_total
        is_newer = total <= span.seconds * cpus
        baseline = before.get(key, 0.0 if is_newer else total)
        deltas[key] = increase(baseline, total) or 0.0
    return deltas


def _units(work: WorkReading) -> Iterator[GroupReading | ProcessReading]:
    yield from work.groups
    yield from work.processes


def _key(unit: GroupReading | ProcessReading) -> Hashable:
    if isinstance(unit, GroupReading):
        return (unit.kind, unit.name)
    return (unit.pid, unit.started_ticks_count)
