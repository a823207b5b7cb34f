"""A simulated machine for tests of power calibration, which measures what CPUs and fans draw."""

import math
import random
from dataclasses import dataclass

import trio
from trio.testing import MockClock

from esnode.model.readings.limits import EnforcedLimit, LimitRange
from esnode.model.readings.snapshot import GpuState, NodePower, PowerState, Snapshot
from esnode.power.calibration.analysis import analyze
from esnode.power.calibration.experiment import Experiment
from esnode.power.measure.device_draws import DeviceLoad
from esnode.power.plan.device_limits import PowerDevices
from tests.support.builders.samples import bare_gpu

CPU_WATTS, CPU_WATTS_MIN = 180, 150


@dataclass
class Machine:
    """A machine whose GPUs report a new limit at once, but draw the old power until they settle."""

    gpus: int = 2
    lowest: int = 200
    highest: int = 700
    settle: float = 1.2
    rest: int = 900
    overshoot: float = 0.0
    supply: float = 0.92
    meter_lag: float = 1.0
    has_meter: bool = True
    has_cpu: bool = False
    accepts_limits: bool = True
    least_draw: int = 0
    load_ends: float = math.inf
    fans_per_second: float = 0.0
    fans_watts: int = 0
    fans_seconds: float = 60.0
    meter_ratio: float = 1.0
    stuck_watts: int = 0
    demand: int = 2000
    pause_period: float = math.inf
    throttle_reasons: tuple = ()
    heat = 0.0

    def __post_init__(self):
        self.chance = random.Random(1)
        self.limits = [(-math.inf, self.highest)]
        self.names = [f"GPU-{index}" for index in range(self.gpus)]
        self.latest = Snapshot(taken_at_seconds=0, sequence=0)
        self.devices = PowerDevices(settle_seconds=2, rest_watts=None)
        self.devices.record_discovery(
            LimitRange(
                device=name, kind="gpu", minimum_watts=self.lowest, maximum_watts=self.highest
            )
            for name in self.names
        )
        if self.has_cpu:
            cpu = LimitRange(device="c", kind="cpu", minimum_watts=CPU_WATTS_MIN, maximum_watts=300)
            self.devices.record_discovery([cpu])
            self.devices.record_loads({"c": DeviceLoad(draw_watts=CPU_WATTS, is_capped=None)}, 0)

    def draw(self, at):
        limit = next(watts for when, watts in reversed(self.limits) if when + self.settle <= at)
        if at > self.load_ends or (at > 0 and at % self.pause_period > self.pause_period - 8):
            return 60
        return max(self.least_draw, min(self.demand, limit))

    async def set_limits(self, limits):
        if self.accepts_limits:
            self.limits.append((trio.current_time(), limits["GPU-0"]))

    async def read(self):
        limit, draw = self.limits[-1][1], self.draw(trio.current_time())
        peak = self.overshoot if self.chance.random() < 0.05 else self.chance.uniform(-0.02, 0.02)
        return [
            EnforcedLimit(
                device=name,
                enforced_watts=limit,
                requested_watts=limit,
                draw_watts=round(draw * (1 + peak)),
            )
            for name in self.names
        ]

    def snapshot(self):
        now = trio.current_time()
        if int(now) != self.latest.sequence:
            load = self.gpus * self.draw(now - self.meter_lag) + self.has_cpu * CPU_WATTS
            load += self.rest + now * self.fans_per_second
            kept = math.exp((self.latest.taken_at_seconds - now) / self.fans_seconds)
            self.heat = kept * self.heat + (1 - kept) * self.draw(now) / self.highest
            load += self.fans_watts * self.heat**3
            watts = load / self.supply * self.chance.uniform(0.99, 1.01)
            watts = self.stuck_watts or watts * self.meter_ratio
            node = NodePower(
                power_watts=watts, source="ipmi", is_estimated=not self.has_meter, age_seconds=0
            )
            reading = bare_gpu(throttle_reasons=self.throttle_reasons)
            self.latest = Snapshot(
                taken_at_seconds=now,
                sequence=int(now),
                power=PowerState(node=node),
                gpus=(GpuState(uuid="GPU-0", is_up=True, reading=reading),),
            )
        return self.latest

    def calibrate(self, *, repeats=False, hold_seconds=10):
        experiment = Experiment(
            self,
            set_limits=self.set_limits,
            snapshot=self.snapshot,
            clock=trio.current_time,
            hold_seconds=hold_seconds,
        )

        async def run():
            steps = await experiment.run()
            if repeats:
                await experiment.repeat_for_late_meter(steps)
            self.steps = steps
            return await finish(experiment, steps)

        return trio.run(run, clock=MockClock(autojump_threshold=0))


async def finish(experiment, steps):
    arguments = steps, experiment.parts, experiment.efficiency, 0.05
    return analyze(*arguments, await experiment.hold_full_load(analyze(*arguments)))
