"""A machine with individual GPUs, an unreliable driver and imperfect power sensors.

The checker sees the highest limit that may still affect each GPU. The agent sees only what the
driver reports.
"""

import math
import random
from collections import deque
from collections.abc import Callable
from dataclasses import field

from cluster.base.structs import dataclass
from esnode.drivers.base import DeviceFault, PowerLimitRefused
from esnode.drivers.limits.base import FoundDevices
from esnode.drivers.simulated.sensors import GpuSensors
from esnode.model.readings.limits import EnforcedLimit, LimitRange
from simulations.power.machine import FAILURE_RATIO, SETTLE_SECONDS, Machine
from simulations.power.operator import FLOOR_WATTS
from simulations.world import World

GPUS = 4
STUCK_GPU = "gpu0"
GPU_WATTS_MIN = 200
GPU_WATTS_MAX = 1120
REST_WATTS = 1040
SUPPLY_PERCENT = 92
"""With these figures, the machine spans exactly the floor and the range of its slot."""
READ_FAILURE_RATIO = 0.001
READ_BACK_SECONDS_MAX = 0.25
"""How long the driver may keep reporting the previous limit as enforced."""
SENSOR_NOISE_RATIO = 0.025
SENSOR_LAG_SECONDS_MAX = 1.0
OVERSHOOT_CHANCE = 0.02
OVERSHOOT_RATIO = 1.2
"""The probability and size of a reading that catches a short peak."""


@dataclass(slots=True, kw_only=True, eq=False)
class Gpu:
    """One GPU between two boots."""

    lag_seconds: float
    load_ratio: float = 1.0
    """Demand relative to the machine's average."""
    requested_watts: int = GPU_WATTS_MAX
    reported_watts: int = GPU_WATTS_MAX
    bmc_watts: int = GPU_WATTS_MAX
    """An out-of-band limit. It can be lifted at any time, so the checker does not rely on it."""
    settling_watts: list[int] = field(default_factory=list)
    draws: deque[tuple[float, float]] = field(default_factory=deque)
    """(time, watts) that the sensor has yet to report."""

    @property
    def bound_watts(self) -> int:
        """The highest limit that may still affect the draw."""
        return max([self.requested_watts, *self.settling_watts])


class GpuMachine(Machine):
    """A `Machine` whose cap is the sum of its GPUs' limits. A stuck machine has one stuck GPU."""

    def __init__(
        self, world: World, chance: random.Random, *, on_change: Callable[[Machine], None]
    ) -> None:
        super().__init__(world, chance, on_change=on_change)
        self.gpus = self._boot_gpus()

    def _boot_gpus(self) -> dict[str, Gpu]:
        return {
            f"gpu{index}": Gpu(lag_seconds=self._chance.uniform(0, SENSOR_LAG_SECONDS_MAX))
            for index in range(GPUS)
        }

    def reboot(self) -> None:
        """Reset every limit and close the power gate."""
        self.gpus = self._boot_gpus()
        super().reboot()

    def refresh(self) -> None:
        """Recompute the machine's cap and bound from its GPUs."""
        self.limit_watts = _above_floor(sum(gpu.requested_watts for gpu in self.gpus.values()))
        self._held = [_above_floor(sum(gpu.bound_watts for gpu in self.gpus.values()))]
        super().refresh()


class GpuDriver:
    """The `LimitDevices` back end of a `GpuMachine`."""

    name = "gpu"

    def __init__(self, machine: GpuMachine, world: World, chance: random.Random) -> None:
        self._machine = machine
        self._world = world
        self._chance = chance
        self._sensors = {
            device: GpuSensors(machine.sensors, machine.sensor_rng) for device in machine.gpus
        }

    def discover(self) -> FoundDevices:
        """List the GPUs."""
        return FoundDevices(devices=tuple(self._machine.gpus))

    def limit_range(self, device: str) -> LimitRange:
        """Return a GPU's limit range."""
        return LimitRange(
            device=device, kind="gpu", minimum_watts=GPU_WATTS_MIN, maximum_watts=GPU_WATTS_MAX
        )

    def enforced(self, device: str) -> EnforcedLimit:
        """Read a GPU's limits and power sensor; sometimes fails."""
        if self._chance.random() < READ_FAILURE_RATIO:
            raise DeviceFault("timed out")
        machine = self._machine
        gpu = self._machine.gpus[device]
        work = machine.demand_watts * SUPPLY_PERCENT / 100 / GPUS * gpu.load_ratio
        demand = GPU_WATTS_MIN + work if machine.is_gate_open else GPU_WATTS_MIN / 2
        draw = min(demand, gpu.bound_watts, gpu.bmc_watts)
        sensors = self._sensors[device]
        return EnforcedLimit(
            device=device,
            enforced_watts=min(gpu.reported_watts, gpu.bmc_watts),
            requested_watts=gpu.requested_watts,
            draw_watts=round(self._sense(gpu, sensors, draw)),
            is_held_back=sensors.is_throttled(is_throttled=draw < demand),
        )

    def set_limit(self, device: str, watts: int) -> None:
        """Write a limit. The write may be rejected, be ignored, or apply and still fail."""
        if self._chance.random() < FAILURE_RATIO:
            raise PowerLimitRefused("rejected")
        if self._machine.is_stuck and device == STUCK_GPU:
            return
        gpu = self._machine.gpus[device]
        gpu.settling_watts.append(gpu.requested_watts)
        settle_seconds = self._chance.uniform(*SETTLE_SECONDS)
        self._world.after(settle_seconds, self._settle, gpu, gpu.requested_watts)
        gpu.requested_watts = watts
        if self._chance.random() < 0.5:
            self._report(gpu)
        else:
            self._world.after(self._chance.uniform(0, READ_BACK_SECONDS_MAX), self._report, gpu)
        self._machine.refresh()
        if self._chance.random() < FAILURE_RATIO:
            raise DeviceFault("timed out")

    def _report(self, gpu: Gpu) -> None:
        gpu.reported_watts = gpu.requested_watts

    def _settle(self, gpu: Gpu, watts: int) -> None:
        gpu.settling_watts.remove(watts)
        self._machine.refresh()

    def _sense(self, gpu: Gpu, sensors: GpuSensors, draw_watts: float) -> float:
        now = self._world.now
        gpu.draws.append((now, draw_watts))
        while len(gpu.draws) > 1 and gpu.draws[1][0] <= now - gpu.lag_seconds:
            gpu.draws.popleft()
        peak = OVERSHOOT_RATIO if self._chance.random() < OVERSHOOT_CHANCE else 1.0
        is_mean = self._machine.sensors.gpu_mean_seconds  # the mean is the sensor's whole lag
        watts = sensors.draw_watts(draw_watts, now) if is_mean else gpu.draws[0][1]
        return watts * peak * self._chance.gauss(1.0, SENSOR_NOISE_RATIO)


def _above_floor(gpu_watts: int) -> int:
    return math.ceil((gpu_watts + REST_WATTS) * 100 / SUPPLY_PERCENT) - FLOOR_WATTS
