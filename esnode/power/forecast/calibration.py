"""How much of a node's reserve a calibration can free, according to the node's meter.

A calibration measures the non-GPU draw at full load. Fans speed up by a curve that differs between
servers, so readings at a lighter load do not predict that draw. They only bound it, because it does
not fall as the load rises.
"""

from collections.abc import Mapping, Sequence
from itertools import groupby, pairwise
from statistics import fmean, median
from typing import NamedTuple

from esnode.power.forecast.assumptions import SUPPLY_EFFICIENCY_RATIO
from esnode.power.forecast.model import NodeDemand

MARGIN_RATIO = 0.05
"""The default of `esnode power calibrate --margin`."""
_FULL_RATIO = 0.95
"""GPUs are at full load while they draw this part of their maximum."""
_FULL_MS = 240_000
"""The fans need minutes of full load to reach their final speed."""
_GAP_MS_MAX = 60_000
_LATEST_COUNT = 60
"""A preview reads only this many readings. Using no more gives every command the same bound."""


class OtherDraw(NamedTuple):
    """What a node's meter shows beyond its GPUs, at the inlet."""

    watts: float
    is_at_full_load: bool = False


def other_draw(
    readings: Mapping[int, tuple[float, float]], highest_gpu_watts: float
) -> OtherDraw | None:
    """Return the non-GPU draw at full load if that was recorded, or else the latest one.

    `readings` has the draw of all GPUs and of the whole node, by Unix milliseconds.
    """

    def is_full(time_ms: int) -> bool:
        return readings[time_ms][0] >= _FULL_RATIO * highest_gpu_watts

    if not (times := sorted(readings)):
        return None
    full_runs = (list(run) for is_run_full, run in groupby(times, is_full) if is_run_full)
    longest_run = max(full_runs, key=_recorded_ms, default=[])
    is_at_full_load = _recorded_ms(longest_run) >= _FULL_MS
    chosen = longest_run[len(longest_run) // 2 :] if is_at_full_load else times[-_LATEST_COUNT:]
    pairs = (readings[time_ms] for time_ms in chosen)
    others = [node_watts - gpu_watts / SUPPLY_EFFICIENCY_RATIO for gpu_watts, node_watts in pairs]
    # A late meter inflates the mean after the load falls, and the median under bursts.
    return OtherDraw(max(0.0, min(fmean(others), median(others))), is_at_full_load)


def _recorded_ms(times: Sequence[int]) -> int:
    gaps_ms = (later - earlier for earlier, later in pairwise(times))
    return sum(gap_ms for gap_ms in gaps_ms if gap_ms <= _GAP_MS_MAX)


def freed_watts_max(node: NodeDemand, other: OtherDraw) -> int:
    """Return the most by which a calibration lowers a node's floor, at the inlet."""
    highest_gpu_watts = sum(gpu.highest_watts for gpu in node.gpus)
    reserve_watts = node.highest_watts - highest_gpu_watts / SUPPLY_EFFICIENCY_RATIO
    # The floor has no part for the range of a capped CPU, which `reserve_watts` includes.
    floor_reserve_watts = (
        node.lowest_watts - sum(gpu.lowest_watts for gpu in node.gpus) / SUPPLY_EFFICIENCY_RATIO
    )
    freed_watts = reserve_watts - (1 + MARGIN_RATIO) * other.watts
    return max(0, round(min(freed_watts, floor_reserve_watts)))
