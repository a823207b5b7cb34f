"""Closes the loop between simulated agents and the training plant.

An agent sees its GPUs' draws, throttle flags, noisy clocks and processes, and its node's meter.
"""

import random
from collections.abc import Callable, Iterable

from cluster.base.structs import replace
from esnode.drivers.simulated.demand_traces import DemandTrace, TraceColumn
from esnode.drivers.simulated.sensors import IDEAL, Sensors
from esnode.model.readings.gpu import GpuProcess, GpuReading
from esnode.model.readings.limits import EnforcedLimit
from simulations.power.trace_node import TraceGpus
from simulations.power.trace_rack import TraceRack
from simulations.replay.training.case import GPUS, Case
from simulations.replay.training.plant import HIGHEST_MEGAHERTZ, STEP_SECONDS, STEPS, Plant
from simulations.world import World


def layout_of(case: Case, steps: int = STEPS) -> DemandTrace:
    """Return the plant's GPUs and steps. Its demand depends on the limits."""
    jobs = {node: job.name for job in case.jobs for node in job.nodes}
    return DemandTrace(
        columns=tuple(
            TraceColumn(f"n{node + 1}", gpu, jobs.get(node, f"(idle{node + 1})"))
            for node in range(case.nodes)
            for gpu in range(GPUS)
        ),
        seconds=tuple(round(step * STEP_SECONDS, 1) for step in range(steps)),
        rows=(),
    )


class _PlantGpus(TraceGpus):
    """The GPUs of one node of the plant."""

    def __init__(
        self, world: World, plant: Plant, node: int, sensors: Sensors, rng: random.Random
    ) -> None:
        self._plant = plant
        self._first = GPUS * node
        self._has_job = any(node in job.nodes for job in plant.case.jobs)
        super().__init__(world, GPUS, list, sensors, rng)

    def _load(self, index: int) -> tuple[float, bool]:
        reading = self._plant.readings[self._first + index]
        return reading.watts, reading.is_throttled

    def _draws_watts(self) -> Iterable[float]:
        return (reading.watts for reading in self._plant.readings[self._first : self._first + GPUS])

    def _megahertz(self, index: int) -> int:
        return self._plant.read_megahertz(self._first + index)

    def _reading(self, index: int, limit: EnforcedLimit) -> GpuReading:
        rank = GpuProcess(pid=100 + index, kind="compute", name="python", memory_used_bytes=None)
        return replace(
            super()._reading(index, limit),
            clock_sm_max_hertz=HIGHEST_MEGAHERTZ * 1e6,
            processes=(rank,) if self._has_job and self._plant.gpu_watts else (),
        )


class TrainingRack(TraceRack):
    """One agent for each node of the plant."""

    def __init__(
        self,
        plant: Plant,
        budget_watts: int,
        *,
        peak_watts: int | None = None,
        seed: int = 1,
        sensors: Sensors = IDEAL,
        has_gangs: bool = True,
        steps: int = STEPS,
    ) -> None:
        self._plant, self._has_gangs, self._gpus = plant, has_gangs, list[_PlantGpus]()
        layout = layout_of(plant.case, steps)
        super().__init__(layout, budget_watts, peak_watts=peak_watts, seed=seed, sensors=sensors)

    def _make_gpus(self, name: str, sensors: Sensors, rng: random.Random) -> TraceGpus:
        self._gpus.append(_PlantGpus(self.world, self._plant, len(self._gpus), sensors, rng))
        return self._gpus[-1]

    def _gang(self, node: str) -> str:
        return super()._gang(node) if self._has_gangs else ""

    def play(self, progress: Callable[[float], None] = lambda seconds: None) -> list[list[int]]:
        """Run the plant under the agents' limits, and return the limits of each step."""

        def step(elapsed_seconds: float) -> None:
            self._plant.step([watts for gpus in self._gpus for watts in gpus.limits_watts])
            progress(elapsed_seconds)

        return super().play(step)
