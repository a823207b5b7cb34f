"""Recovers a GPU's demand from its recorded draw.

The draw of a capped GPU is only a lower bound on its demand.
"""

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from itertools import accumulate, groupby
from statistics import fmean, linear_regression, pstdev
from typing import TYPE_CHECKING, NamedTuple

from esnode.power.forecast.assumptions import IDLE_RATIO
from esnode.power.forecast.hold_rule import RAISE_SECONDS

if TYPE_CHECKING:
    from esnode.power.forecast.model import MeterLine

BUSY_RATIO = 0.9
"""Assumed demand of a capped GPU that was never seen uncapped, as a part of its maximum limit."""
FOLLOWED_RATIO = 1 - RAISE_SECONDS / 5
"""The part of a step of 5 s for which a GPU's limit has followed a rise in demand."""
_AT_LIMIT_RATIO = 0.97
"""A draw of this part of the limit counts as capped, even without a throttle flag."""
_ASSUMPTION_WEIGHT = 3
"""How many uncapped samples the assumption counts as."""
_RAMP_RATIO = 0.5
"""A reading below this part of the next one is a pause."""
_SLOPE_DEFAULT = 1.25
"""Inlet watts per GPU watt of an air-cooled node. Too high for a node whose fans add little."""
SLOPE_MIN = 1.0
SLOPE_MAX = 1.6
"""Inlet watts per GPU watt. The default fits the BMC readings of two air-cooled 8 x H100 nodes."""
_BASE_WATTS_PER_GPU = 1450 / 8
"""The intercept of the same fit."""
_SPREAD_RATIO_MIN = 0.1
"""The slope is fitted only if the GPUs' draw varies by more than this part of its mean."""
_RAMP_MS = 150_000
_RECENT_MS = 30_000
_SETTLED_MS_MIN = 45_000
_SHORT_RECORD_MS = 300_000
_CHANGE_RATIO = 0.08
"""A smaller change of the GPUs' draw, as a part of their maximum, hardly moves the fans."""


class GpuSample(NamedTuple):
    """One reading of a GPU."""

    draw_watts: float
    limit_watts: float
    is_throttled: bool = False
    """The driver reports that the power limit lowers the clocks."""
    job: str = ""

    def is_capped(self, highest_watts: float) -> bool:
        """Whether the GPU would have drawn more at its maximum limit."""
        is_at_limit = self.draw_watts >= _AT_LIMIT_RATIO * self.limit_watts
        # Some drivers set the flag on an idle GPU.
        is_throttled = self.is_throttled and self.draw_watts > IDLE_RATIO * highest_watts
        return self.limit_watts < highest_watts and (is_throttled or is_at_limit)


def estimate_demand(
    samples: Sequence[GpuSample],
    highest_watts: float,
    assumed_watts: float | None = None,
    unknown_ratio: float = BUSY_RATIO,
) -> list[float]:
    """Return the demand at each sample.

    A capped sample gets the mean demand of the samples with a higher draw, which is the
    Kaplan-Meier estimate for censored data. It starts from `assumed_watts`, if that is known, and
    otherwise from `unknown_ratio` of the maximum. The ratios 0 and 1 give the ends of its range.
    """
    demand = [sample.draw_watts for sample in samples]
    mean = min(highest_watts, assumed_watts or unknown_ratio * highest_watts)
    count = _ASSUMPTION_WEIGHT
    # From the highest draw down, so that `mean` covers the samples above the present one.
    for index in sorted(range(len(samples)), key=lambda index: -samples[index].draw_watts):
        if samples[index].is_capped(highest_watts):
            demand[index] = max(mean, demand[index])
        elif _is_ramp(samples, index, highest_watts):
            continue
        count += 1
        mean += (demand[index] - mean) / count
    return demand


def _is_ramp(samples: Sequence[GpuSample], index: int, highest_watts: float) -> bool:
    """Whether a reading averages a pause with the burst that then reached the GPU's limit."""
    return (
        0 < index < len(samples) - 1
        and samples[index - 1].draw_watts < _RAMP_RATIO * samples[index].draw_watts
        and samples[index + 1].is_capped(highest_watts)
    )


def typical_meter(gpu_count: int) -> MeterLine:
    """Return the meter line to assume for a node whose draw was not recorded."""
    from esnode.power.forecast.model import MeterLine

    return MeterLine(_BASE_WATTS_PER_GPU * gpu_count, _SLOPE_DEFAULT)


def fit_meter(gpu_watts: Sequence[float], node_watts: Sequence[float]) -> MeterLine:
    """Fit simultaneous readings. A steady load does not reveal the slope, so a default applies."""
    from esnode.power.forecast.model import MeterLine

    slope = _SLOPE_DEFAULT
    if pstdev(gpu_watts) > _SPREAD_RATIO_MIN * fmean(gpu_watts):
        slope = min(SLOPE_MAX, max(SLOPE_MIN, linear_regression(gpu_watts, node_watts).slope))
    return MeterLine(fmean(node_watts) - slope * fmean(gpu_watts), slope)


def is_too_short_to_fit(readings: Mapping[int, object]) -> bool:
    """Whether all these readings of a meter, by time in milliseconds, may trail the load."""
    return not readings or max(readings) - min(readings) < _SHORT_RECORD_MS


def fit_settled_meter(
    readings: Mapping[int, tuple[float, float]], highest_gpu_watts: float
) -> MeterLine:
    """Fit the GPUs' and the node's draw, by time in milliseconds, without the fans' ramps.

    For minutes after the load changes, the fans and the meter lag. After a job's start, the node
    would then seem to need less than it does.
    """
    times = sorted(readings)
    totals = list(accumulate((readings[time_ms][0] for time_ms in times), initial=0.0))

    def is_ramp(index: int) -> bool:
        """Whether the last half minute differs from the minutes before, or those are unknown."""
        first = bisect_left(times, times[index] - _RAMP_MS)
        middle = bisect_left(times, times[index] - _RECENT_MS)
        if first == middle:
            return True
        earlier_watts = (totals[middle] - totals[first]) / (middle - first)
        recent_watts = (totals[index + 1] - totals[middle]) / (index + 1 - middle)
        return abs(recent_watts - earlier_watts) > _CHANGE_RATIO * highest_gpu_watts

    runs = [list(run) for has_ramp, run in groupby(range(len(times)), is_ramp) if not has_ramp]
    # One change of the load leaves at most two runs, which a short record may cut off. A load that
    # keeps changing passes the test for many moments, at which the meter still lags.
    if len(runs) > 2:
        runs = [run for run in runs if times[run[-1]] - times[run[0]] >= _SETTLED_MS_MIN]
    settled = [readings[times[index]] for run in runs for index in run]
    return fit_meter(*zip(*(settled or readings.values()), strict=True))
