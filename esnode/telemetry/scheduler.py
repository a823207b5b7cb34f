"""Poll each source at its own interval and cache the latest sample.

One task submits due reads to the worker pool. A source with a read in flight is skipped, so a hung
source never delays the others.

A *source* is one thing to read: a collector, or one *target* (a GPU, a mount or a URL) of a
*fan-out* collector, which first *discovers* its targets. A *round* reads the sources that are due
at the same time.
"""

from collections.abc import Callable
from typing import Any

import trio

from cluster.base.structs import dataclass, replace
from esnode.model.readings.sample import Reading
from esnode.model.readings.system import UnitsReading
from esnode.telemetry.collectors.base import Collector, Discovery, FanOutCollector
from esnode.telemetry.worker import Call, Clock, PollTiming, Worker, WorkerPool

STALE_INTERVALS = 3
"""A value becomes stale after this many intervals (two missed reads)."""

COALESCE_SECONDS = 0.005
"""Sources due within this window are read in the same round."""

DISCOVERY_POLL_SECONDS = 0.25
"""Poll interval during a slow discovery, so new targets need not wait for the next interval."""

SHARING_MAX = 8
"""Maximum slow sources that share the round's thread because their last read was fast. If one
hangs, it delays the rest once by tens of milliseconds.
"""

LISTING_SECONDS = 5.0
"""Minimum discovery interval while all targets respond. A failed read triggers discovery."""

_STARTING_UNIT_SECONDS = 5.0
"""The interval between listings of systemd's units while Fabric Manager is starting."""

# The fields of `Reading` that hold a collector's own sample, named like the collector.
_PART_FIELDS = frozenset({
    "cpu", "memory", "disk", "network", "numa", "power", "ipmi", "chassis", "gpu", "hardware",
    "rdma", "clock", "work", "kubelet", "job_files", "system", "network_detail", "units",
    "textfile",
})  # fmt: skip
# For each fan-out collector, the field of `Reading` that holds its samples by target.
_TARGET_FIELDS = {
    "filesystem": "filesystems",
    "gpu": "gpus",
    "gpu_detail": "gpu_details",
    "app": "apps",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduledCollector:
    """A collector with its polling interval and deadline."""

    collector: Collector[object] | FanOutCollector[object, Any]
    interval_seconds: float
    deadline_seconds: float
    is_slow: bool = False
    """Uses a subprocess or the network, so it gets its own thread unless its last read was fast."""

    @property
    def timing(self) -> PollTiming:
        """The timing parameters for this collector's workers."""
        return PollTiming(
            interval_seconds=self.interval_seconds,
            deadline_seconds=self.deadline_seconds,
            stale_after_seconds=STALE_INTERVALS * self.interval_seconds + self.deadline_seconds,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class CollectionPlan:
    """The enabled and disabled collectors of a configuration."""

    collectors: tuple[ScheduledCollector, ...] = ()
    disabled: tuple[str, ...] = ()


class _Source:
    """A worker's scheduling state."""

    def __init__(
        self,
        worker: Worker,
        planned: ScheduledCollector,
        read: Callable[[], object],
        due_at_seconds: float,
    ) -> None:
        self.worker = worker
        self.planned = planned
        self._timing = planned.timing
        self.read = read
        self.due_at_seconds = due_at_seconds
        self.ahead_seconds = 0.0
        """One-time offset that aligns the second read with the shared rounds."""
        self.is_failing = False
        self.is_carried_over = False
        """A target of the previous plan, which uses its old reader until rediscovered."""

    def begin(self, now: float) -> Call | None:
        """Return the due call and schedule the next at a fixed rate, skipping missed reads."""
        interval_seconds = self.planned.interval_seconds
        missed = int((now - self.due_at_seconds) / interval_seconds)
        self.due_at_seconds += (max(missed, 0) + 1) * interval_seconds - self.ahead_seconds
        self.ahead_seconds = 0.0
        return self.worker.begin(self.read, self._timing)


class _TargetDiscovery:
    """Runs a fan-out collector's discovery and holds the result until it is applied."""

    def __init__(self, collector: FanOutCollector[object, Any]) -> None:
        self.collector = collector
        self.found: Discovery[object, Any] | None = None

    def discover(self) -> object:
        """List the targets. Runs in a thread; late results are still applied."""
        discovery = self.collector.discover()
        self.found = discovery
        return discovery.part


class CollectorScheduler:
    """Polls the collectors of a plan, and serves their latest samples as a `Reading`.

    A *source* is a collector's own read, or one target of a fan-out collector; its key is the
    collector's name and the target, which is empty for the former. A *round* reads all sources that
    are due together. Each source has a `Worker`, which outlives plan changes, so that a hung call
    is never duplicated.
    """

    def __init__(
        self,
        *,
        clock: Clock,
        crew: WorkerPool | None = None,
        before_beat_seconds: float | None = None,
    ) -> None:
        """Run rounds `before_beat_seconds` before each aligned tick, or from the plan's start."""
        self._clock = clock
        self._lead_seconds = before_beat_seconds
        self._pool = crew or WorkerPool()
        self._workers: dict[tuple[str, str], Worker] = {}
        self._sources: dict[tuple[str, str], _Source] = {}
        self._discoveries: dict[str, _TargetDiscovery] = {}
        self._plan = CollectionPlan()
        self._started_at_seconds = 0.0
        """Time origin of this plan's rounds."""
        self._on_round: Callable[[], None] = lambda: None
        """Called when a round has ended."""

    def call_after_rounds(self, callback: Callable[[], None]) -> None:
        """Set the function that is called after each round of readings."""
        self._on_round = callback

    async def run(self, plan: CollectionPlan) -> None:
        """Poll the plan's sources until cancelled."""
        self._adopt_plan(plan)
        try:
            while True:
                await self._sleep_until_due()
                await self._read_due_sources()
        finally:
            for planned in plan.collectors:
                close = getattr(planned.collector, "close", None)
                if close is not None:
                    close()

    def reading(self) -> Reading:
        """Return the latest sample and status of every scheduled source."""
        now = self._clock()
        for source in self._sources.values():
            source.worker.harvest(now)
        # A finished discovery without its targets would look like a node that has none.
        for planned in self._plan.collectors:
            self._apply_discovery(planned)
        parts: dict[str, Any] = {field: {} for field in _TARGET_FIELDS.values()}
        statuses = []
        for (collector, target), source in self._sources.items():
            worker = source.worker
            statuses.append(worker.status)
            if worker.sample is None:
                continue
            if target:
                parts[_TARGET_FIELDS[collector]][target] = worker.sample
            elif collector in _PART_FIELDS:
                parts[collector] = worker.sample
        return Reading(sources=tuple(statuses), disabled=self._plan.disabled, **parts)

    def has_answered(self) -> bool:
        """Whether no source or newly discovered target is still pending its first read."""
        if any(status.state == "pending" for status in self.reading().sources):
            return False
        return all(discoverer.found is None for discoverer in self._discoveries.values())

    def _adopt_plan(self, plan: CollectionPlan) -> None:
        """Rebuild the schedule, retaining known targets until the next discovery."""
        self._plan = plan
        now = self._clock()
        self._started_at_seconds = now
        if self._lead_seconds is not None:
            self._started_at_seconds -= trio.current_time() + self._lead_seconds
        before = self._sources
        self._sources = {}
        self._discoveries = {}
        for planned in plan.collectors:
            collector: Any = planned.collector
            if hasattr(collector, "discover"):
                discoverer = _TargetDiscovery(collector)
                self._discoveries[collector.name] = discoverer
                discovery_interval = max(planned.interval_seconds, LISTING_SECONDS)
                listing = replace(planned, interval_seconds=discovery_interval)
                self._add(listing, "", discoverer.discover, now)
                for (name, target), source in before.items():
                    if name == collector.name and target:
                        later = now + planned.interval_seconds
                        replacement = _Source(source.worker, planned, source.read, later)
                        replacement.ahead_seconds = self._ahead_seconds(planned, later)
                        replacement.is_carried_over = True
                        self._sources[name, target] = replacement
            else:
                self._add(planned, "", collector.read, now)

    def _add(
        self,
        planned: ScheduledCollector,
        target: str,
        read: Callable[[], object],
        due_at_seconds: float,
    ) -> None:
        key = (planned.collector.name, target)
        worker = self._workers.get(key)
        if worker is None:
            worker = Worker(*key, clock=self._clock)
            self._workers[key] = worker
        source = _Source(worker, planned, read, due_at_seconds)
        self._sources[key] = source
        source.ahead_seconds = self._ahead_seconds(planned, due_at_seconds)

    def _ahead_seconds(self, planned: ScheduledCollector, first: float) -> float:
        """Return a first read's offset from the nearest round; aligned reads save CPU wakeups."""
        interval_seconds = planned.interval_seconds
        ahead_seconds = (first - self._started_at_seconds) % interval_seconds
        is_late = ahead_seconds > interval_seconds / 2
        return ahead_seconds - interval_seconds if is_late else ahead_seconds

    async def _sleep_until_due(self) -> None:
        now = self._clock()
        due = min((source.due_at_seconds for source in self._sources.values()), default=None)
        if any(
            discoverer.found is not None or self._sources[name, ""].worker.is_waiting
            for name, discoverer in self._discoveries.items()
        ):
            due = min(due or now, now + DISCOVERY_POLL_SECONDS)
        if due is None:
            await trio.sleep_forever()
        else:
            await trio.sleep(max(0.0, due - now))

    async def _read_due_sources(self) -> None:
        """Run one round. Slow sources that were quick last time share its thread, at its end."""
        calls: list[Call] = []
        trailing_calls: list[Call] = []
        now = self._clock()
        for source in self._sources.values():
            if source.due_at_seconds <= now + COALESCE_SECONDS:
                call = source.begin(now)
                if call is None:
                    continue
                if not source.planned.is_slow:
                    calls.append(call)
                elif source.worker.was_quick and len(trailing_calls) < SHARING_MAX:
                    trailing_calls.append(call)
                else:
                    self._pool.start(call)
        await self._pool.run([*calls, *trailing_calls])
        for planned in self._plan.collectors:
            self._apply_discovery(planned)
        self._schedule_discovery()
        self._follow_new_gpus()
        self._follow_fabric_manager()
        self._on_round()

    @property
    def is_reading(self) -> bool:
        """Whether a read is in flight. It may end, or pass its deadline, between two rounds."""
        return any(source.worker.is_waiting for source in self._sources.values())

    def _schedule_discovery(self) -> None:
        """Schedule discovery when a target fails or recovers, and at each read while it fails."""
        now = self._clock()
        for (name, target), source in self._sources.items():
            if not target:
                continue
            source.worker.harvest(now)
            was_failing = source.is_failing
            source.is_failing = source.worker.status.state not in ("ok", "pending")
            if source.is_failing or was_failing:
                listing = self._sources[name, ""]
                soon = now if source.is_failing is not was_failing else source.due_at_seconds
                listing.due_at_seconds = min(listing.due_at_seconds, soon)

    def _follow_new_gpus(self) -> None:
        """Let the detail collector discover a new GPU soon, because jobs wait for its reading."""
        listing = self._sources.get(("gpu_detail", ""))
        if listing is None or not any(
            name == "gpu"
            and target
            and not source.is_carried_over
            and ("gpu_detail", target) not in self._sources
            for (name, target), source in self._sources.items()
        ):
            return
        self._read_within(listing, DISCOVERY_POLL_SECONDS)

    def _follow_fabric_manager(self) -> None:
        """List the units again soon while Fabric Manager is starting, because jobs wait for it."""
        source = self._sources.get(("units", ""))
        if source is None:
            return
        source.worker.harvest(self._clock())
        sample = source.worker.sample
        units = sample.value if sample and source.worker.status.state == "ok" else None
        if isinstance(units, UnitsReading) and units.fabric_manager == "starting":
            self._read_within(source, _STARTING_UNIT_SECONDS)

    def _read_within(self, source: _Source, seconds: float) -> None:
        soon = self._clock() + seconds
        if soon < source.due_at_seconds:
            source.due_at_seconds = soon
            source.ahead_seconds = self._ahead_seconds(source.planned, soon)

    def _apply_discovery(self, planned: ScheduledCollector) -> None:
        """Apply a discovery result: add new targets and remove missing ones."""
        name = planned.collector.name
        discoverer = self._discoveries.get(name)
        if discoverer is None or discoverer.found is None:
            return
        found = discoverer.found
        discoverer.found = None
        for key in list(self._sources):
            collector_name, target = key
            if collector_name == name and target and target not in found.targets:
                del self._sources[key]
                # A hung call keeps its worker, so that it is not repeated if the target returns.
                if not self._workers[key].is_waiting:
                    del self._workers[key]
        now = self._clock()
        collector = discoverer.collector
        for target, selection in found.targets.items():
            # The default argument binds this iteration's `selection`.
            def read(wanted: Any = selection) -> object:
                return collector.read(wanted)

            source = self._sources.get((name, target))
            if source is None or source.is_carried_over:
                self._add(planned, target, read, now)
            else:
                source.read = read
