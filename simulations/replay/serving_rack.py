"""Closes the loop between simulated agents and the serving plant.

An agent sees its GPUs' sensors and processes, its node's meter, and its server's metrics.
"""

import random
from collections.abc import Callable, Iterable

from cluster.base.structs import replace
from esnode.drivers.simulated.demand_traces import DemandTrace, TraceColumn
from esnode.drivers.simulated.parts import H100
from esnode.drivers.simulated.sensors import IDEAL, Sensors
from esnode.model.readings.app import AppReading, TokenCount
from esnode.model.readings.snapshot import AppState, GpuState, Snapshot
from simulations.power.trace_node import TraceGpus
from simulations.power.trace_rack import TraceRack
from simulations.replay import serving_plant as model
from simulations.world import World

LAYOUT = DemandTrace(
    columns=tuple(
        TraceColumn(f"n{node}", gpu, f"job{node}")
        for node in range(1, model.NODES + 1)
        for gpu in range(model.GPUS)
    ),
    seconds=tuple(round(step * model.STEP_SECONDS, 1) for step in range(model.STEPS)),
    rows=(),
)
"""The plant's GPUs and steps. Its demand depends on the limits."""
_CLOCK_STEP_MEGAHERTZ = 15


class _PlantGpus(TraceGpus):
    """The GPUs of one node of the plant."""

    def __init__(
        self, world: World, plant: model.Plant, node: int, sensors: Sensors, rng: random.Random
    ) -> None:
        self._plant = plant
        self._node = node
        self.stepped_watts = [H100.limit_max_watts] * model.GPUS
        """The limits of the plant's last step."""
        super().__init__(world, model.GPUS, list, sensors, rng)
        self.has_process = lambda index: True

    def _load(self, index: int) -> tuple[float, bool]:
        return model.load_of(self._plant.phases[self._node], self.stepped_watts[index])

    def _draws_watts(self) -> Iterable[float]:
        return (self._load(index)[0] for index in range(model.GPUS))

    def snapshot(self, now: float) -> Snapshot:
        """Add a server's metrics."""
        snapshot = super().snapshot(now)
        replica = self._plant.nodes[self._node]
        if not isinstance(replica, model.Replica):
            return snapshot
        app = AppReading(
            endpoint="http://127.0.0.1:8000/metrics",
            engine="vllm",
            tokens=(
                TokenCount(model="", kind="prompt", tokens_total=replica.prompt_tokens_total),
                TokenCount(
                    model="", kind="generation", tokens_total=replica.generated_tokens_total
                ),
            ),
            requests_running=replica.requests - len(replica.waiting),
            requests_waiting=len(replica.waiting),
        )
        gpus = tuple(map(_with_highest_clock, snapshot.gpus))
        return replace(snapshot, gpus=gpus, app=AppState(endpoints=(app,)))

    def _megahertz(self, index: int) -> int:
        phases = self._plant.phases[self._node]
        watts = self.stepped_watts[index]
        megahertz = (
            model.clock_ratio(phases, watts, self._plant.clocks) * H100.clock_max_hertz / 1e6
        )
        return round(megahertz / _CLOCK_STEP_MEGAHERTZ) * _CLOCK_STEP_MEGAHERTZ


def _with_highest_clock(gpu: GpuState) -> GpuState:
    assert gpu.reading is not None
    reading = replace(gpu.reading, clock_sm_max_hertz=H100.clock_max_hertz)
    return replace(gpu, reading=reading)


class ServingRack(TraceRack):
    """Four agents on the plant."""

    def __init__(
        self,
        plant: model.Plant,
        budget_watts: int,
        *,
        peak_watts: int | None = None,
        seed: int = 1,
        sensors: Sensors = IDEAL,
    ) -> None:
        self._plant, self._gpus = plant, list[_PlantGpus]()
        super().__init__(LAYOUT, budget_watts, peak_watts=peak_watts, seed=seed, sensors=sensors)

    def _make_gpus(self, name: str, sensors: Sensors, rng: random.Random) -> TraceGpus:
        self._gpus.append(_PlantGpus(self.world, self._plant, len(self._gpus), sensors, rng))
        return self._gpus[-1]

    def play(self, progress: Callable[[float], None] = lambda seconds: None) -> list[list[int]]:
        """Run the plant under the agents' limits, and return the limits of each step."""

        def step(elapsed_seconds: float) -> None:
            for gpus in self._gpus:
                gpus.stepped_watts = list(gpus.limits_watts)
            self._plant.step([watts for gpus in self._gpus for watts in gpus.stepped_watts])
            progress(elapsed_seconds)

        return super().play(step)
