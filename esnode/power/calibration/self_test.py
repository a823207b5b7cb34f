"""Takes a calibrated node through the self-test's load modes and limits. `checks` evaluates them.

A *phase* holds one load mode at one limit *level*, from 0 (the lowest limit) to 1 (the highest).

The self-test checks the assumptions that power capping makes about a node's hardware. The load runs
in the operator's command, in a *mode* such as ``steady``, ``memory`` (memory-bound), ``pin`` (pins
host memory) or ``pulse-50`` (bursts of about 50 ms). A load may print its *step times*, the
duration of each iteration, which show its speed.
"""

import os
import tempfile
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

import trio

from esnode.base.thread_pools import thread_pool
from esnode.model.readings.limits import EnforcedLimit
from esnode.power.calibration import CalibrationError
from esnode.power.calibration.experiment import SAMPLE_SECONDS, WRITE_SECONDS, Experiment
from esnode.power.calibration.readings import DISK, EXIT, MeterReading, Phase, Reading, Readings

LEVELS = (1.0, 0.0, 0.25, 0.5, 0.75)
_LEVELS_WITHOUT_STEPS = (1.0, 0.0, 0.5)
"""A load that prints no step times gives no speed curve, so fewer levels are enough."""
PULSES = ("pulse-5", "pulse-50", "pulse-500")
POLL_SECONDS = 0.1
"""At least the rate of an agent under a budget."""
MODE_SECONDS = 60.0
"""How long a load may take to change its mode; pinning memory is slow."""
HOLD_SECONDS_MAX = 20.0
"""Only the calibration's own steps gain from more."""
SAMPLES_MAX = 20_000
GPU_POLLS = 15
MODULE_SECONDS = 25.0
"""Over two periods of the default `gpu_detail_interval`."""


async def sync_file(folder: Path) -> None:
    """Write and sync one block, as the ledger does."""

    def write() -> None:
        with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
            file.write(bytes(4096))
            os.fsync(file.fileno())

    try:
        await trio.to_thread.run_sync(write, abandon_on_cancel=True, limiter=thread_pool(__name__))
    except OSError as error:
        raise CalibrationError(f"cannot write in the state directory: {error.strerror}") from None


class SelfTest(Experiment):
    """An experiment that times its polls, and has further phases.

    The command runs the load. It reads the wanted `mode` from this object, and reports back through
    `record_load`. Everything that is measured goes into `readings`.
    """

    def __init__(
        self, *arguments: Any, sync: Callable[[], Awaitable[None]], **options: Any
    ) -> None:
        super().__init__(*arguments, **options)
        devices = self._writer.devices
        self.readings = Readings(
            settle_seconds=devices.settle_seconds, reserve_watts=devices.chassis.rest_watts
        )
        self.mode = "full"
        """What the load should do now."""
        self._sync = sync
        self._phase_seconds = min(self._hold_seconds, HOLD_SECONDS_MAX)
        self._load_mode = ""
        self._has_steps = False
        self._step_seconds: list[float] = []
        """Where step times are appended: the running phase's list."""
        self._highest_seen_watts: dict[str, int] = {}
        self._unanswered_since: float | None = None
        self._last_bmc_reading: object = None
        self._metered_since = 0.0

    def record_load(self, mode: str, step_seconds: Sequence[float]) -> None:
        """Record the mode that the load last confirmed, if any, and its new step times."""
        self._load_mode = mode
        self._has_steps |= bool(step_seconds)
        self._step_seconds += step_seconds[: SAMPLES_MAX - len(self._step_seconds)]

    async def run_phases(self, settle_seconds: float | None) -> None:
        """Run the phases that the load supports, each long enough for the measured settle time."""
        seconds = max(self._phase_seconds, 5 * (settle_seconds or 0))
        has_modes = bool(self._load_mode)

        # Step through the limits under each kind of load, to measure the speed curve.
        self.mode = "steady"
        for mode in ("steady", "memory") if has_modes else ("steady",):
            if not has_modes or await self._switch_mode(mode):
                for level in LEVELS if self._has_steps else _LEVELS_WITHOUT_STEPS:
                    await self._run_phase("curve", level, seconds / 2)
        if has_modes:
            await self._switch_mode("steady")
        await self._wait_for_load()
        await self._read_each_gpu()

        if self.readings.has_modules:
            for level in LEVELS[:2]:
                await self._run_phase("module", level, max(seconds, MODULE_SECONDS))
        if self._has_steps:
            # The overhead of polls and writes is measured in four alternating rounds.
            for name in ("silent", "polling", "writing") * 4:
                await self._run_phase(name, 0.75, seconds / 2)
        if has_modes:
            for mode in (*PULSES, "pin"):
                if await self._switch_mode(mode):
                    # A mode such as "pulse-50" belongs to the phase "pulse".
                    name, _, _ = mode.partition("-")
                    await self._run_phase(name, 0.3, seconds)
        for mode in (EXIT, DISK):
            if await self._switch_mode(mode):
                await self._run_phase(mode, 0.0, self._phase_seconds / 2)
        self._record_hardware()

    def _record_hardware(self) -> None:
        """Record the GPU models, the driver's version and whether the BMC fails."""
        if snapshot := self._snapshot():
            readings = (gpu.reading for gpu in snapshot.gpus if gpu.reading)
            self.readings.models = sorted({reading.identity.name for reading in readings})
            if inventory := snapshot.gpu_inventory:
                self.readings.driver_version = inventory.driver_version
            self.readings.is_bmc_failing = any(
                source.collector == "ipmi" and source.state in ("failed", "stalled")
                for source in snapshot.sources
            )

    async def _read_each_gpu(self) -> None:
        """Time reads of each GPU alone, and record its highest clock."""
        self.progress = "self-test: timing each GPU"
        for gpu in self._lowest:
            load = self._writer.devices.draws.snapshot_loads.get(gpu)
            seconds = []
            hertz = load.clock_max_hertz if load else None
            self.readings.clock_max_megahertz.append(hertz and hertz / 1e6)
            for _ in range(GPU_POLLS):
                started = self._clock()
                limits = await self._writer.read(gpu)
                if limits and limits[0].enforced_watts:
                    seconds.append(round(self._clock() - started, 4))
                await trio.sleep(SAMPLE_SECONDS)
            self.readings.gpu_polls.append(seconds)

    def _module_draw_watts(self, uuid: str) -> float | None:
        gpus = snapshot.gpus if (snapshot := self._snapshot()) else ()
        detail = next((gpu.detail for gpu in gpus if gpu.uuid == uuid), None)
        return dict(detail.scope_power_watts).get("module") if detail else None

    async def _switch_mode(self, mode: str) -> bool:
        """Ask the load for a mode, and return whether it has confirmed that in time."""
        self.mode = mode
        self.progress = f"self-test: switching the load to {mode}"
        deadline = self._clock() + MODE_SECONDS
        while self._load_mode != mode and self._clock() < deadline:
            await self._read()
            await trio.sleep(POLL_SECONDS)
        return self._load_mode == mode

    async def _run_phase(self, name: str, level: float, seconds: float) -> None:
        """Set the limits to a level, and record every GPU for this many seconds.

        `level` runs from 0, the lowest limit, to 1, the highest.
        """
        self.progress = f"self-test: {name} phase, limits at {level:.0%} of their range"
        limits = self._highest
        if level < 1:
            limits = {
                gpu: round(low + level * (self._highest_seen_watts.get(gpu, low) - low))
                for gpu, low in self._lowest.items()
            }
        await self._set_limits(limits)

        # Wait until the limits have been written.
        deadline = self._clock() + WRITE_SECONDS
        while self._clock() < deadline:
            if all(
                (poll.requested_watts or 0) <= limits[poll.device] for poll in await self._read()
            ):
                break
            await trio.sleep(SAMPLE_SECONDS)

        gpus: dict[str, list[Reading]] = {gpu: [] for gpu in limits}
        phase = Phase(name=name, mode=self.mode, level_ratio=level, gpus=list(gpus.values()))
        self._step_seconds = phase.step_seconds
        started = self._clock()
        poll_count = 0
        while (now := self._clock()) < started + seconds:
            if name == DISK:
                await self._sync()
                phase.sync_seconds.append(round(self._clock() - now, 4))
            if name == "writing" and poll_count % 2 == 0:
                offset_watts = (
                    poll_count // 2 % 2
                )  # alternate by one watt, so that each write is real
                await self._set_limits({gpu: watts - offset_watts for gpu, watts in limits.items()})
            await self._record(gpus, started, is_writing=name == "writing")
            # The pause between polls of a pulsed load divides none of the pulses' periods.
            pauses = {"silent": seconds, "pulse": 1.3 * SAMPLE_SECONDS}
            await trio.sleep(pauses.get(name, POLL_SECONDS))
            poll_count += 1
        self._step_seconds = []
        self.readings.phases.append(phase)

    async def _record(
        self, gpus: dict[str, list[Reading]], started: float, *, is_writing: bool
    ) -> None:
        """Poll the GPUs and append a reading to each. Telemetry fills in what a poll lacks."""
        for poll in await self._read():
            if (draw := self._draw(poll)) is None or poll.enforced_watts is None:
                continue
            is_throttled = poll.is_held_back
            load = self._writer.devices.draws.snapshot_loads.get(poll.device)
            if is_throttled is None and load:
                is_throttled = load.is_capped
            at_seconds = round(self._clock() - started, 3)
            limit = poll.requested_watts or poll.enforced_watts
            if not is_writing:
                limit = min(limit, poll.enforced_watts)  # the enforced limit lags behind a raise
            clock = poll.clock_megahertz
            if clock is None and load and load.clock_hertz:
                clock = round(load.clock_hertz / 1e6)
            gpus[poll.device].append(
                Reading(
                    at_seconds=at_seconds,
                    draw_watts=draw,
                    limit_watts=limit,
                    is_throttled=is_throttled,
                    clock_megahertz=clock,
                    module_draw_watts=self._module_draw_watts(poll.device),
                    module_limit_watts=poll.module_watts,
                )
            )

    async def _read(self) -> list[EnforcedLimit]:
        """Poll the GPUs and time that. After a timeout, the time runs until all answer again."""
        since = self._clock() if self._unanswered_since is None else self._unanswered_since
        limits = await super()._read()
        enforced_watts = {
            limit.device: limit.enforced_watts for limit in limits if limit.enforced_watts
        }
        self._unanswered_since = None if len(enforced_watts) == len(self._lowest) else since
        self._highest_seen_watts |= {
            gpu: max(watts, self._highest_seen_watts.get(gpu, 0))
            for gpu, watts in enforced_watts.items()
        }

        # Once the list is full, only slow polls are still recorded.
        poll_seconds = self.readings.polls.setdefault(self.mode, [])
        seconds = self._clock() - since
        if len(poll_seconds) < SAMPLES_MAX or seconds > POLL_SECONDS:
            poll_seconds.append(round(seconds, 4))
        self.readings.has_modules |= any(limit.module for limit in limits)
        self._record_meter(limits)

        # A new BMC reading is a new object, so each is timed once.
        if (
            (snapshot := self._snapshot())
            and (bmc := snapshot.ipmi)
            and bmc is not self._last_bmc_reading
        ):
            self._last_bmc_reading = bmc
            if bmc.total_call_seconds is not None:
                self.readings.bmc_polls.append(round(bmc.total_call_seconds, 3))
        return limits

    def _record_meter(self, limits: Sequence[EnforcedLimit]) -> None:
        """Record the meter once a second, even if telemetry distrusts its reading."""
        snapshot = self._snapshot()
        meter = snapshot and (snapshot.power.lagging or snapshot.power.node)
        draws = [draw for limit in limits if (draw := self._draw(limit)) is not None]
        # The meter can be compared with the GPUs only if every GPU has reported its draw.
        if not meter or meter.is_estimated or len(draws) < len(self._lowest):
            return
        readings = self.readings.meter
        if not readings:
            self._metered_since = self._clock()
        at_seconds = round(self._clock() - self._metered_since)
        if len(readings) < SAMPLES_MAX and not (readings and readings[-1].at_seconds == at_seconds):
            readings.append(MeterReading(at_seconds, round(meter.power_watts), round(sum(draws))))
