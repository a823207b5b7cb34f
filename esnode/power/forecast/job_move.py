"""Forecasts what a job's departure or arrival does to the other work in its rack. No I/O.

The demands come from gossip: one step for each GPU, with its present limit as the ceiling. Gossip
does not say which GPUs share a job, so each counts alone.
"""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from esnode.power.forecast.demand import BUSY_RATIO
from esnode.power.forecast.domain_part import Setting
from esnode.power.forecast.model import DemandStep, gpu_speed, work_watts
from esnode.power.forecast.nested import JointPrediction
from esnode.power.forecast.premises import lifted
from esnode.power.forecast.rack import Demands

_ERROR_RATIO_MAX = 0.05
"""If the forecast misses the rack's present mean speed by more, something that it does not model
sets the limits: a row, a freeze, heat, priorities or the site."""

_Gpu = tuple[NodeId, int]


class Departure(NamedTuple):
    """What a job would get by staying, and what the rack's other work gains if it leaves."""

    limit_ratio: float
    """The limit of the job's GPUs once the watts have settled, as a part of their maximum."""
    freed_gpus: float
    """The work that the others gain, in GPUs at full speed."""


class Arrival(NamedTuple):
    """What a new job would get, and what the rack's other work would pay."""

    limit_ratio: float
    """The limit of the job's GPUs, as a part of their maximum."""
    lost_gpus: float
    """The work that the others lose, in GPUs at full speed."""
    worst_loss_ratio: float
    """The most that any one GPU loses, of its full speed."""


class RackLoad(NamedTuple):
    """A rack's present demand, and the budgets of the rack and its circuits."""

    demands: Demands
    settings: Mapping[str, Setting]

    def departure(self, node_id: NodeId, positions: Collection[int]) -> Departure | None:
        """Forecast the rack without the job on these GPUs of a node.

        None if the forecast does not explain the rack's present limits.
        """
        limits = self._limits(self.demands)
        job_gpus = [(node_id, position) for position in positions]
        if not job_gpus or not limits.keys() >= set(job_gpus) or not self._explains(limits):
            return None
        before = _speeds(self.demands, limits)
        demands = _with_step(self.demands, node_id, positions, DemandStep(0.0, 0.0))
        after = _speeds(demands, self._limits(demands))
        gpus = self.demands[node_id].gpus
        return Departure(
            min(limits[node_id, position] / gpus[position].highest_watts for position in positions),
            sum(speed - before[gpu] for gpu, speed in after.items()),
        )

    def arrival(
        self, node_id: NodeId, allocated: Collection[int], gpu_count: int, demand_ratio: float
    ) -> Arrival | None:
        """Forecast a job on free GPUs of a node, each of which wants this part of its maximum.

        The `allocated` GPUs count as busy, because a job that has just arrived draws nothing yet.
        None if too few are free, or the forecast does not explain the rack's present limits.
        """
        gpus = self.demands[node_id].gpus if node_id in self.demands else ()
        unused = [position for position, gpu in enumerate(gpus) if not gpu.steps[-1].has_process]
        free = [position for position in unused if position not in allocated]
        if not 0 < gpu_count <= len(free) or not self._explains(self._limits(self.demands)):
            return None
        taken = free[:gpu_count]
        highest_watts = gpus[taken[0]].highest_watts

        def busy(ratio: float) -> DemandStep:
            # A throttled GPU asks for its maximum.
            return DemandStep(ratio * highest_watts, highest_watts, has_process=True)

        starting = [
            position
            for position, gpu in enumerate(gpus)
            if position in allocated and not work_watts(gpu, gpu.steps[-1])
        ]
        demands = _with_step(self.demands, node_id, starting, busy(BUSY_RATIO))
        before = _speeds(demands, self._limits(demands))
        demands = _with_step(demands, node_id, taken, busy(demand_ratio))
        limits = self._limits(demands)
        after = _speeds(demands, limits)
        losses = [max(0.0, speed - after[gpu]) for gpu, speed in before.items()]
        limit_watts = min(limits[node_id, position] for position in taken)
        return Arrival(limit_watts / highest_watts, sum(losses), max(losses, default=0.0))

    def _explains(self, limits: Mapping[_Gpu, float]) -> bool:
        """Whether the present work runs about as fast as under these forecast limits."""
        expected = _speeds(self.demands, limits)
        present_limits = {
            (node_id, position): gpu.ceiling_watts
            for node_id, node in self.demands.items()
            for position, gpu in enumerate(node.gpus)
        }
        error = sum(expected.values()) - sum(_speeds(self.demands, present_limits).values())
        return abs(error) <= _ERROR_RATIO_MAX * len(expected)

    def _limits(self, demands: Demands) -> dict[_Gpu, float]:
        prediction = JointPrediction(lifted(demands), self.settings)
        return {
            (node_id, position): watts
            for node_id in demands
            for position, watts in enumerate(prediction.last_limits(node_id))
        }


def _with_step(
    demands: Demands, node_id: NodeId, positions: Collection[int], step: DemandStep
) -> Demands:
    """Give some of a node's GPUs another demand. Each keeps the `load` of its job."""
    gpus = tuple(
        replace(gpu, steps=[step._replace(load=gpu.steps[-1].load)])
        if position in positions
        else gpu
        for position, gpu in enumerate(demands[node_id].gpus)
    )
    return {**demands, node_id: replace(demands[node_id], gpus=gpus)}


def _speeds(demands: Demands, limits: Mapping[_Gpu, float]) -> dict[_Gpu, float]:
    """Return the speed of each GPU that has work."""
    return {
        (node_id, position): gpu_speed(
            gpu, gpu.steps[-1], limits[node_id, position], node.speed_curve
        )
        for node_id, node in demands.items()
        for position, gpu in enumerate(node.gpus)
        if work_watts(gpu, gpu.steps[-1])
    }
