"""Takes a calibrated node through the self-test's load modes and limits. `_checks` judges them."""

import os
import tempfile
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

import trio

from esnode.control.calibration import CalibrationError
from esnode.control.calibration._readings import DISK, EXIT, MeterReading, Phase, Reading, Readings
from esnode.control.calibration.experiment import SAMPLE_SECONDS, WRITE_SECONDS, Experiment
from esnode.readings.limits import EnforcedLimit

LEVELS = (1.0, 0.0, 0.25, 0.5, 0.75)
_LEVELS_WITHOUT_STEPS = (1.0, 0.0, 0.5)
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
        await trio.to_thread.run_sync(write, abandon_on_cancel=True)
    except OSError as error:
        raise CalibrationError(f"cannot write in the state directory: {error.strerror}") from None


class SelfTest(Experiment):
    """An experiment that times its polls, and has further phases."""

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
        self._seconds = min(self._hold_seconds, HOLD_SECONDS_MAX)
        self._load_mode = ""
        self._has_steps = False
        self._steps: list[float] = []
        self._top: dict[str, int] = {}
        self._unanswered_since: float | None = None
        self._bmc: object = None
        self._metered_since = 0.0

    def record_load(self, mode: str, step_seconds: Sequence[float]) -> None:
        """Record the mode that the load last confirmed, if any, and its new step times."""
        self._load_mode = mode
        self._has_steps |= bool(step_seconds)
        self._steps += step_seconds[: SAMPLES_MAX - len(self._steps)]

    async def run_phases(self, settle_seconds: float | None) -> None:
        """Run the phases that the load supports, each long enough for the measured settle time."""
        seconds = max(self._seconds, 5 * (settle_seconds or 0))
        has_modes = bool(self._load_mode)
        self.mode = "steady"
        for mode in ("steady", "memory") if has_modes else ("steady",):
            if not has_modes or await self._switch(mode):
                for level in LEVELS if self._has_steps else _LEVELS_WITHOUT_STEPS:
                    await self._phase("curve", level, seconds / 2)
        if has_modes:
            await self._switch("steady")
        await self._wait_for_load()
        await self._read_each_gpu()
        for level in LEVELS[:2] if self.readings.has_modules else ():
            await self._phase("module", level, max(seconds, MODULE_SECONDS))
        for name in ("silent", "polling", "writing") * 4 if self._has_steps else ():
            await self._phase(name, 0.75, seconds / 2)
        for mode in (*PULSES, "pin") if has_modes else ():
            if await self._switch(mode):
                await self._phase(mode.partition("-")[0], 0.3, seconds)
        for mode in (EXIT, DISK):
            if await self._switch(mode):
                await self._phase(mode, 0.0, self._seconds / 2)
        if snapshot := self._snapshot():
            readings = (gpu.reading for gpu in snapshot.gpus if gpu.reading)
            self.readings.models = sorted({one.identity.name for one in readings})
            if inventory := snapshot.gpu_inventory:
                self.readings.driver_version = inventory.driver_version
            self.readings.is_bmc_failing = any(
                one.collector == "ipmi" and one.state in ("failed", "stalled")
                for one in snapshot.sources
            )

    async def _read_each_gpu(self) -> None:
        self.progress = "self-test: timing each GPU"
        for gpu in self._lowest:
            load = self._writer.devices.draws.snapshot_loads.get(gpu)
            seconds = []
            hertz = load.clock_max_hertz if load else None
            self.readings.clock_max_megahertz.append(hertz and hertz / 1e6)
            for _ in range(GPU_POLLS):
                started = self._clock()
                limits = await self._writer.read(gpu)
                if len(limits) == 1 and limits[0].enforced_watts:  # an older helper reads all
                    seconds.append(round(self._clock() - started, 4))
                await trio.sleep(SAMPLE_SECONDS)
            self.readings.gpu_polls.append(seconds)

    def _module_draw_watts(self, uuid: str) -> float | None:
        gpus = snapshot.gpus if (snapshot := self._snapshot()) else ()
        detail = next((gpu.detail for gpu in gpus if gpu.uuid == uuid), None)
        return dict(detail.scope_power_watts).get("module") if detail else None

    async def _switch(self, mode: str) -> bool:
        self.mode = mode
        self.progress = f"self-test: switching the load to {mode}"
        deadline = self._clock() + MODE_SECONDS
        while self._load_mode != mode and self._clock() < deadline:
            await self._read()
            await trio.sleep(POLL_SECONDS)
        return self._load_mode == mode

    async def _phase(self, name: str, level: float, seconds: float) -> None:
        self.progress = f"self-test: {name} phase, limits at {level:.0%} of their range"
        limits = self._highest
        if level < 1:
            limits = {
                gpu: round(low + level * (self._top.get(gpu, low) - low))
                for gpu, low in self._lowest.items()
            }
        await self._set_limits(limits)
        deadline = self._clock() + WRITE_SECONDS
        while self._clock() < deadline:
            if all((one.requested_watts or 0) <= limits[one.device] for one in await self._read()):
                break
            await trio.sleep(SAMPLE_SECONDS)
        gpus: dict[str, list[Reading]] = {gpu: [] for gpu in limits}
        phase = Phase(name=name, mode=self.mode, level_ratio=level, gpus=list(gpus.values()))
        self._steps, started, count = phase.step_seconds, self._clock(), 0
        while (now := self._clock()) < started + seconds:
            if name == DISK:
                await self._sync()
                phase.sync_seconds.append(round(self._clock() - now, 4))
            if name == "writing" and count % 2 == 0:
                await self._set_limits({gpu: w - count // 2 % 2 for gpu, w in limits.items()})
            await self._record(gpus, started, is_writing=name == "writing")
            pauses = {"silent": seconds, "pulse": 1.3 * SAMPLE_SECONDS}  # no divisor of a pulse
            await trio.sleep(pauses.get(name, POLL_SECONDS))
            count += 1
        self._steps = []
        self.readings.phases.append(phase)

    async def _record(
        self, gpus: dict[str, list[Reading]], started: float, *, is_writing: bool
    ) -> None:
        for one in await self._read():
            if (draw := self._draw(one)) is None or one.enforced_watts is None:
                continue
            flag = one.is_held_back
            load = self._writer.devices.draws.snapshot_loads.get(one.device)
            if flag is None and load:
                flag = load.is_capped
            at = round(self._clock() - started, 3)
            limit = one.requested_watts or one.enforced_watts
            limit = limit if is_writing else min(limit, one.enforced_watts)  # which lags
            clock = one.clock_megahertz
            if clock is None and load and load.clock_hertz:
                clock = round(load.clock_hertz / 1e6)
            module = self._module_draw_watts(one.device), one.module_watts
            gpus[one.device].append(Reading(at, draw, limit, flag, clock, *module))

    async def _read(self) -> list[EnforcedLimit]:
        """Time each poll. One that timed out counts on until every GPU answers again."""
        since = self._clock() if self._unanswered_since is None else self._unanswered_since
        limits = await super()._read()
        known = {one.device: one.enforced_watts for one in limits if one.enforced_watts}
        self._unanswered_since = None if len(known) == len(self._lowest) else since
        self._top |= {gpu: max(watts, self._top.get(gpu, 0)) for gpu, watts in known.items()}
        polls = self.readings.polls.setdefault(self.mode, [])
        seconds = self._clock() - since
        if len(polls) < SAMPLES_MAX or seconds > POLL_SECONDS:
            polls.append(round(seconds, 4))
        self.readings.has_modules |= any(one.module for one in limits)
        self._record_meter(limits)
        if (snapshot := self._snapshot()) and (bmc := snapshot.ipmi) and bmc is not self._bmc:
            self._bmc = bmc
            if bmc.total_call_seconds is not None:
                self.readings.bmc_polls.append(round(bmc.total_call_seconds, 3))
        return limits

    def _record_meter(self, limits: Sequence[EnforcedLimit]) -> None:
        """Record the meter once a second, even if telemetry distrusts its reading."""
        snapshot = self._snapshot()
        meter = snapshot and (snapshot.power.lagging or snapshot.power.node)
        draws = [draw for limit in limits if (draw := self._draw(limit)) is not None]
        if not meter or meter.is_estimated or len(draws) < len(self._lowest):
            return
        readings = self.readings.meter
        if not readings:
            self._metered_since = self._clock()
        at = round(self._clock() - self._metered_since)
        if len(readings) < SAMPLES_MAX and not (readings and readings[-1].at_seconds == at):
            readings.append(MeterReading(at, round(meter.power_watts), round(sum(draws))))
