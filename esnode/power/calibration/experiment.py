"""Steps loaded GPUs between their highest allowed and lowest limits, and records their draw.

This is the measuring part of `esnode power calibrate`. Each *step* keeps one limit for the *hold*
time, and the second half of that time counts as *steady*. The steps show whether and how fast the
GPUs obey a limit. The node's meter, minus the GPUs' draw, gives the non-GPU draw, called
`rest_watts`.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping
from statistics import fmean

import trio

from esnode.model.documents.power import NodeMeterStatus
from esnode.model.readings.limits import EnforcedLimit
from esnode.model.readings.power import METER_AGE_SECONDS_MAX
from esnode.model.readings.snapshot import Snapshot
from esnode.model.readings.thermal_severity import SLOWDOWN_BITS
from esnode.power.calibration import CalibrationError
from esnode.power.calibration.analysis import Result, Sample, Step, is_meter_late, lowest_limits
from esnode.power.calibration.full_load import (
    FULL_RATIO,
    HOLD_SECONDS_MIN,
    WINDOW_SECONDS,
    FullLoad,
)
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.plan.draw_feedback import NodeDrawTracker

STEPS = 6
_LONG_HOLD_SECONDS = 53.0
"""Half of it outlasts a typical BMC's delay, and it is no multiple of a usual refresh period."""
SAMPLE_SECONDS = 0.025
_FULL_LOAD_POLL_SECONDS = 0.47
"""No multiple of a sensor's period."""
WRITE_SECONDS = 5.0
"""How long a step waits for the GPUs to accept a limit."""
LOAD_SECONDS = 180.0
"""How long the load may take to start, for example to read a model."""
EXPLAIN_SECONDS = 8.0
"""After this long, the progress line says why a GPU is not loaded."""
CHANGE_RATIO = 0.02
"""After a larger change of the limits, the meter and the GPUs' sensors disagree for a while."""
HOLDS_MAX = 3
"""A step is extended to at most this many hold times while the limits change."""
LOADED_RATIO = 1.2
"""A GPU must draw this multiple of its lowest limit and of its idle draw, to prove that limit."""


class Experiment:
    """One series of steps, on GPUs that the client keeps loaded.

    The calibrator calls `run` for the steps, `allow_for_meter_delay` and `repeat_for_late_meter` to
    get usable readings from a slow node meter, and then `hold_full_load`. `progress` describes the
    current activity to the operator.
    """

    def __init__(
        self,
        writer: CapWriter,
        *,
        set_limits: Callable[[Mapping[str, int]], Awaitable[None]],
        snapshot: Callable[[], Snapshot | None],
        clock: Callable[[], float],
        hold_seconds: float,
    ) -> None:
        """`set_limits` submits upper bounds to the arbiter, so the node's cap still applies."""
        self._writer = writer
        self._set_limits = set_limits
        self._snapshot = snapshot
        self._clock = clock
        self._hold_seconds = hold_seconds
        self._is_quick = hold_seconds < HOLD_SECONDS_MIN
        self.parts = writer.devices.parts()
        self.efficiency = writer.devices.efficiency
        self._lowest = lowest_limits(self.parts)
        self._highest = {
            part.range.device: part.range.maximum_watts
            for part in self.parts
            if part.range.device in self._lowest
        }
        self._total_limit_watts = 0
        self._changed_seconds = 0.0
        """When the limits last changed notably. The step's hold time counts from then."""
        self._steady: dict[str, tuple[float, int]] = {}
        """The sum and count of each GPU's steady readings since the limits last changed."""
        self.progress = "waiting for the load to reach every GPU"
        self.is_waiting_for_load = True

    async def run(self) -> list[Step]:
        """Run all steps, or raise `CalibrationError` if the load is too light."""
        await self._wait_for_load()
        return await self._run_steps(STEPS, "step")

    async def repeat_for_late_meter(self, steps: list[Step]) -> bool:
        """If the meter lagged, add two long steps that replace its readings, and return True."""
        if self._hold_seconds >= _LONG_HOLD_SECONDS or not is_meter_late(steps):
            return False
        self._hold_seconds = _LONG_HOLD_SECONDS
        for step in steps:
            step.rest_watts = []
        steps += await self._run_steps(2, "the node meter lags; long step")
        return True

    async def hold_full_load(self, result: Result) -> FullLoad | None:
        """Load the GPUs until the non-GPU draw is flat; None if that would show nothing."""
        if self._is_quick or result.is_capped or result.measured.rest_watts is None:
            return None
        self.progress = "full load until the non-GPU draw levels off: 5 to 20 minutes"
        full_load = FullLoad()
        while not full_load.is_over:
            await self._watch_window(full_load)
        return full_load

    async def _watch_window(self, full_load: FullLoad) -> None:
        """Measure one window of the full load, and add it to `full_load`."""
        draws: dict[str, list[float]] = {gpu: [] for gpu in self._lowest}
        meter_loads: list[float] = []
        end = self._clock() + WINDOW_SECONDS
        while self._clock() < end:
            for limit in await self._read():
                if (draw := self._draw(limit)) is not None:
                    draws[limit.device].append(draw)
            snapshot = self._snapshot()
            full_load.hot_gpus |= _hot_gpus(snapshot)
            meter = snapshot.power.node if snapshot else None
            if meter and not meter.is_estimated and meter.age_seconds <= METER_AGE_SECONDS_MAX:
                meter_loads.append(self._without_cpus(meter.power_watts))
            await trio.sleep(_FULL_LOAD_POLL_SECONDS)

        # The load was full if every GPU drew nearly its default limit. One without readings counts
        # as 0 W.
        means = {gpu: fmean(watts or [0.0]) for gpu, watts in draws.items()}
        ranges = (part.range for part in self.parts if part.range.device in means)
        is_full = all(
            means[gpu.device] >= FULL_RATIO * (gpu.default_watts or gpu.maximum_watts)
            for gpu in ranges
        )
        rest_watts = fmean(meter_loads) - sum(means.values()) if meter_loads else None
        full_load.add(rest_watts, is_full=is_full)

    def _without_cpus(self, meter_watts: float) -> float:
        """Return the supplies' load, less the CPUs that have a limit and a known draw."""
        devices = self._writer.devices
        cpus = [part.range.device for part in self.parts if part.range.kind == "cpu"]
        return devices.efficiency.load_watts(meter_watts) - (devices.draws.total_watts(cpus) or 0.0)

    async def _run_steps(self, count: int, name: str) -> list[Step]:
        steps = []
        for number in range(1, count + 1):
            is_low = number % 2 == 0
            level = "lowest" if is_low else "highest allowed"
            self.progress = f"{name} {number}/{count}: GPUs at their {level} limit"
            steps.append(await self._hold(is_low=is_low))
            await self._wait_for_load()  # a load that ended would look like an obeyed limit
        return steps

    def allow_for_meter_delay(self, steps: list[Step], tracker: NodeDrawTracker) -> NodeMeterStatus:
        """Describe the meter. If it is too slow for the steps, use the line fitted to it."""
        devices = self._writer.devices
        now = self._clock()
        meter = tracker.describe_meter(devices, now)
        delay = meter["delay_seconds"]
        if meter["problem"] or delay is None:
            return meter
        lag_seconds = 2 * delay + (meter["period_seconds"] or 0.0)
        if lag_seconds <= max(2.0, self._hold_seconds / 2):
            return meter  # the meter has caught up before the steady half of a step
        cpus = [part.range.device for part in self.parts if part.range.kind == "cpu"]
        for step in steps:
            draws = [step.steady_watts(gpu) for gpu in self._lowest]
            step.rest_watts = []
            step.is_rest_fitted = True
            if all(draws):
                limited = sum(map(fmean, draws)) + (devices.draws.total_watts(cpus) or 0.0)
                watts = sum(tracker.meter.estimator.fit.predict(limited, now))  # errs upwards
                step.rest_watts.append(devices.efficiency.load_watts(watts) - limited)
        return meter

    async def _wait_for_load(self) -> None:
        """Set the highest limits, and wait until every GPU draws enough to test its lowest one."""
        self.is_waiting_for_load = True
        started_at = self._clock()
        while True:
            await self._set_limits(self._highest)
            reason = next(self._unloaded_gpus(await self._read()), "")
            if not reason:
                self.is_waiting_for_load = False
                return
            if self._clock() - started_at >= LOAD_SECONDS:
                raise CalibrationError(f"after {LOAD_SECONDS:g} s, {reason}")
            if self._clock() - started_at >= EXPLAIN_SECONDS:
                self.progress = f"waiting up to {LOAD_SECONDS:g} s: {reason}"
            await trio.sleep(10 * SAMPLE_SECONDS)

    def _unloaded_gpus(self, limits: list[EnforcedLimit]) -> Iterator[str]:
        """Yield the cause for each GPU that draws too little to test its lowest limit."""
        by_gpu = {limit.device: limit for limit in limits}
        for gpu in self._lowest:
            limit = by_gpu.get(gpu)
            needed = LOADED_RATIO * self._writer.devices.least_draw_watts(gpu)
            if limit is None or (draw := self._draw(limit)) is None:
                yield f"{gpu} does not report its draw; see `esnode diagnostics`"
            elif draw < needed:
                advice = "use a heavier load on every GPU, or check its power sensor"
                if (limit.enforced_watts or needed) < needed:
                    advice = "its power limit is too low; see `esnode power status --gpus`"
                elif gpu in _hot_gpus(self._snapshot()):
                    advice = "it is thermally throttled; check the cooling"
                yield f"{gpu} draws less than {needed:.0f} W: {advice}"

    async def _hold(self, *, is_low: bool) -> Step:
        """Run one step. A high step needs no write: `_wait_for_load` has set its limits."""
        step = Step(is_low=is_low, steady_from_seconds=float("inf"))
        if is_low:
            await self._set_limits(self._lowest)
            deadline = self._clock() + WRITE_SECONDS
            while len(step.written_seconds) < len(self._lowest) and self._clock() < deadline:
                await self._sample(step)
        step.steady_from_seconds = self._clock() + self._hold_seconds / 2
        self._changed_seconds = self._clock()
        previous = self._snapshot()
        self._steady = {}
        deadline = self._clock() + HOLDS_MAX * self._hold_seconds
        while self._clock() < min(self._changed_seconds + self._hold_seconds, deadline):
            await self._sample(step)
            if (snapshot := self._snapshot()) is not None and snapshot is not previous:
                previous = snapshot
                step.hot_gpus |= _hot_gpus(snapshot)
                self._sample_meter(step, snapshot)
        return step

    async def _sample(self, step: Step) -> None:
        """Poll the GPUs once, and add their draws to the step."""
        started_at = self._clock()
        limits = await self._read()
        now = self._clock()
        if not step.is_low:
            self._watch_limits(limits, now)
        for limit in limits:
            gpu = limit.device
            draw = self._draw(limit)
            if limit.reported_watts is None:
                continue
            if (limit.requested_watts or limit.reported_watts) <= self._lowest[gpu]:
                step.written_seconds.setdefault(gpu, started_at)
            if draw is not None:
                sample = Sample(at_seconds=now, draw_watts=draw, limit_watts=limit.reported_watts)
                step.samples.setdefault(gpu, []).append(sample)
                if now >= self._changed_seconds + self._hold_seconds / 2:
                    total_watts, count = self._steady.get(gpu, (0.0, 0))
                    self._steady[gpu] = total_watts + draw, count + 1
        await trio.sleep(SAMPLE_SECONDS)

    def _watch_limits(self, limits: list[EnforcedLimit], now: float) -> None:
        """Record when the limits move, as they do while the node regains power from its peers."""
        total = sum(limit.reported_watts or 0 for limit in limits)
        if abs(total - self._total_limit_watts) > CHANGE_RATIO * total:
            self._total_limit_watts = total
            self._changed_seconds = now
            self._steady = {}

    def _sample_meter(self, step: Step, snapshot: Snapshot) -> None:
        """Add the non-GPU draw to the step, if the meter's reading is from its steady half."""
        meter = snapshot.power.node
        if meter is None or meter.is_estimated:
            return
        since = self._changed_seconds + self._hold_seconds / 2
        if len(self._steady) == len(self._lowest) and self._clock() - meter.age_seconds >= since:
            gpus_watts = sum(total / count for total, count in self._steady.values())
            step.rest_watts.append(self._without_cpus(meter.power_watts) - gpus_watts)

    async def _read(self) -> list[EnforcedLimit]:
        return [limit for limit in await self._writer.read() if limit.device in self._lowest]

    def _draw(self, limit: EnforcedLimit) -> float | None:
        """Return the instantaneous draw, or else the slower figure of the telemetry."""
        if limit.draw_watts is not None:
            return limit.draw_watts
        load = self._writer.devices.draws.snapshot_loads.get(limit.device)
        return None if load is None else load.draw_watts


def _hot_gpus(snapshot: Snapshot | None) -> set[str]:
    return {
        gpu.uuid
        for gpu in (snapshot.gpus if snapshot else ())
        if gpu.reading and set(SLOWDOWN_BITS).intersection(gpu.reading.throttle_reasons or ())
    }
