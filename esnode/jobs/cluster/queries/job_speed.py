"""Estimates a workload's speed from its GPUs' power limits, for `jobs`, `why` and `report`.

A `PowerCurve` describes how a workload slows down under a power limit: `work_ratio` maps a limit,
as a fraction of the GPU's highest limit, to a fraction of full speed. For comparison, the estimate
also gives the speed under *static caps*: fixed, equal limits that fit the same rack budget, as an
operator would set them without esnode.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from esnode.jobs.inventory.capping import is_power_capped
from esnode.jobs.placement.rules.curves import PowerCurve
from esnode.model.readings.gpu import GpuReading
from esnode.power.forecast.uncapped_draw import BUSY_RATIO

_NOISE_RATIO = 0.02
"""A measured slowdown below this fraction does not count as capping."""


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
    *,
    is_measured: bool = False,
) -> Speed | None:
    """Estimate the speed of a workload on these GPUs; None if a limit or draw is unknown.

    `static_position` locates the static cap between a GPU's lowest limit (0) and its highest (1).
    `limit_source` returns what sets the limit of the GPU with a given UUID. `own_limit` returns the
    limit that the GPU's job asked for. That limit replaces the default, because the job chose that
    speed.

    `is_measured` says that the curve was measured on this workload. Such a curve is trusted even if
    the GPU reports no throttling, because a limit can clip brief peaks that a sample misses.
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
        is_capped = is_power_capped(gpu, default)
        limited_ratio = min(1.0, curve.work_ratio(limit / highest)) / full_speed
        if is_measured and (gpu.utilization_ratio or 0.0) >= BUSY_RATIO:
            is_capped = is_capped or limited_ratio < 1 - _NOISE_RATIO
        if is_capped:
            is_any_capped = True
            ratio = min(ratio, limited_ratio)
        if static_position is None:
            continue
        lowest = gpu.capabilities.lowest_limit_watts or 0.0
        static = lowest + static_position * (highest - lowest)
        if is_capped and limit_source(gpu.identity.uuid) != "rack":
            static = min(static, limit)  # heat or a policy would lower a static cap too
        if is_capped or static < draw:
            static_ratio = min(static_ratio, curve.work_ratio(static / highest) / full_speed)
    if not readings:
        return None
    return Speed(is_any_capped, ratio, None if static_position is None else static_ratio)
