"""Estimates a workload's speed from its GPUs' power limits, for `jobs`, `why` and `report`."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from esnode.migration._placement.speeds import speed_ratio
from esnode.power.capacity.demand import GpuSample
from esnode.readings.gpu import SW_POWER_CAP, GpuReading
from esnode.workloads.scheduler.curves import PowerCurve


class Speed(NamedTuple):
    """Speeds relative to the GPUs' default limits. The slowest GPU sets the pace."""

    is_capped: bool
    ratio: float
    static_ratio: float | None
    """Under static equal caps; None without a rack budget."""


def estimate_speed(
    readings: Sequence[GpuReading],
    curve: PowerCurve,
    static_position: float | None,
    limit_source: Callable[[str], str],
    own_limit: Callable[[str], int | None] = lambda uuid: None,
) -> Speed | None:
    """Return None if a limit or draw is unknown.

    `static_position` is how far a static cap lies from a GPU's lowest limit to its highest.
    A limit that the job asked for, `own_limit`, replaces the default: the job chose that speed.
    """
    is_any_capped = False
    ratio = 1.0
    static_ratio = 1.0
    for gpu in readings:
        draw = gpu.power_watts
        limit = gpu.power_limit_enforced_watts
        if draw is None or limit is None or not (highest := gpu.power_limit_max_watts):
            return None
        default = gpu.power_limit_default_watts or highest
        default = min(default, own_limit(gpu.identity.uuid) or default)
        full_speed = curve.work_ratio(default / highest) or 1.0
        if gpu.throttle_reasons is None:
            is_capped = GpuSample(draw, limit).is_capped(default)
        else:
            is_capped = limit < default and SW_POWER_CAP in gpu.throttle_reasons
        if is_capped:
            is_any_capped = True
            ratio = min(ratio, (speed_ratio(gpu, curve) or 0.0) / full_speed)
        if static_position is None:
            continue
        lowest = gpu.power_limit_min_watts or 0.0
        static = lowest + static_position * (highest - lowest)
        if is_capped and limit_source(gpu.identity.uuid) != "rack":
            static = min(static, limit)  # heat or a policy would lower a static cap too
        if is_capped or static < draw:
            static_ratio = min(static_ratio, curve.work_ratio(static / highest) / full_speed)
    if not readings:
        return None
    return Speed(is_any_capped, ratio, None if static_position is None else static_ratio)
