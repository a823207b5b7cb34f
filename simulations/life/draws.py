"""What the simulated servers can draw under their GPU limits."""

from collections.abc import Iterable

from esnode.drivers.simulated.machine import Gpu
from esnode.drivers.simulated.parts import SUPPLY_EFFICIENCY_RATIO
from simulations.life.hardware import MODEL


def limit_watts(gpu: Gpu) -> int:
    """Return the highest limit that a GPU enforces or is about to."""
    return max(gpu.limit_in_force_watts, *(pending.watts for pending in gpu.limits_pending), 0)


def wall_watts(limits: Iterable[int]) -> float:
    """Return the most that machines can draw under these GPU limits."""
    return sum(watts + MODEL.chassis_share_watts for watts in limits) / SUPPLY_EFFICIENCY_RATIO
