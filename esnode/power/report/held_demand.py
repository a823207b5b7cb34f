"""Applies the agent's demand rule to a recording, which has gaps and shows no processes.

An agent does not lower a GPU's limit as soon as its draw falls. It *holds* the highest recent draw
as the GPU's demand (`DemandHold`), so that a job's pauses do not cost it its power. To predict what
the agents would have done, the capacity model runs recorded samples through the same rule. A
*window* is a stretch of samples without a gap.
"""

from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import NamedTuple

from esnode.model.gpu_models import MODELS
from esnode.model.readings.limits import LimitRange
from esnode.power.forecast.assumptions import IDLE_RATIO
from esnode.power.forecast.demand import BUSY_RATIO, GpuSample, estimate_demand
from esnode.power.forecast.hold_rule import RAISE_SECONDS
from esnode.power.forecast.model import DemandStep
from esnode.power.measure.demand.gpu_uses import GpuUse
from esnode.power.measure.demand.hold import HOLD_SECONDS, START_SECONDS, DemandHold

_UNUSED_RATIO = 0.13
"""Of the maximum limit. An unused H100 draws about 70 W, and one with an idle process 120 W."""
_IDLE_SPREAD_RATIO = 1.15
"""An unused GPU draws at most this multiple of its model's idle draw."""


class Reading(NamedTuple):
    """A GPU's demand at one time."""

    seconds: float
    watts: float
    job: str


def demand_steps(
    samples: Sequence[GpuSample],
    times_ms: Sequence[int],
    highest_watts: float,
    assumed_watts: float | None = None,
    interval_ms: int = 0,
    *,
    followed_ratio: float = 0.0,
    is_reserve_off: bool = False,
    unknown_ratio: float = BUSY_RATIO,
) -> list[DemandStep]:
    """Turn a GPU's samples, at ascending times and `interval_ms` apart, into model input.

    A limit follows a rise after `RAISE_SECONDS`, and for at least `followed_ratio` of each step.
    `estimate_demand` explains `assumed_watts` and `unknown_ratio`.
    """
    demand = estimate_demand(samples, highest_watts, assumed_watts, unknown_ratio)
    readings = [
        Reading(at_ms / 1000, watts, sample.job)
        for at_ms, watts, sample in zip(times_ms, demand, samples, strict=False)
    ]
    return list(
        _held_steps(
            readings,
            highest_watts,
            interval_ms / 1000,
            followed_ratio,
            assumed_watts,
            is_reserve_off=is_reserve_off,
        )
    )


def present_work_count(samples: Sequence[GpuSample], highest_watts: float) -> int:
    """Count the latest samples that show the same job, or the same unused GPU, as the last one."""
    unused_watts = _unused_watts(highest_watts)
    uses = [_use(Reading(0, sample.draw_watts, sample.job), unused_watts) for sample in samples]
    return sum(1 for _ in takewhile(lambda use: use == uses[-1], reversed(uses)))


def _held_steps(
    readings: Sequence[Reading],
    highest_watts: float,
    interval_seconds: float,
    followed_ratio: float,
    busy_watts: float | None,
    *,
    is_reserve_off: bool,
) -> Iterator[DemandStep]:
    """Yield each reading with the demand that an agent would have held at that time.

    `busy_watts` is what the work draws between its pauses, if an agent remembers that.
    """
    limits = LimitRange(
        device="gpu", kind="gpu", minimum_watts=1, maximum_watts=round(highest_watts)
    )
    unused_watts = _unused_watts(highest_watts)
    previous = [readings[0]._replace(watts=busy_watts)] if readings and busy_watts else []
    for window in _windows(readings, max(HOLD_SECONDS, 2 * interval_seconds)):
        hold = DemandHold(limits)
        hold.is_short = is_reserve_off
        previous_use = _use(window[0], unused_watts)
        hold.set_use(previous_use)
        # The work began earlier, so it is past its start and has already reached its highest draw.
        earlier_watts = _earlier_watts(window, previous, highest_watts, unused_watts)
        for now in (window[0].seconds - 2 * START_SECONDS, window[0].seconds):
            hold.observe(earlier_watts, is_throttled=False, now=now)
        previous_seconds = window[0].seconds
        for reading in window:
            use = _use(reading, unused_watts)
            is_burst = use == previous_use and use.is_open and reading.watts > (hold.watts or 0)
            hold.set_use(use)
            hold.observe(reading.watts, is_throttled=is_burst, now=reading.seconds)
            seconds = reading.seconds - previous_seconds
            yield DemandStep(
                reading.watts,
                float(hold.watts or 0),
                reading.job,
                use.is_open,
                recent_watts=float(hold.recent_watts or 0),
                late_ratio=min(RAISE_SECONDS / seconds, 1 - followed_ratio) if seconds else 0.0,
                seconds=seconds,
            )
            previous_use = use
            previous_seconds = reading.seconds
        previous = window


def _unused_watts(highest_watts: float) -> float:
    """Return the highest draw of a GPU that no process has open."""
    idle = [model.idle_watts for model in MODELS.values() if model.default_watts == highest_watts]
    return max(_UNUSED_RATIO * highest_watts, _IDLE_SPREAD_RATIO * max(idle, default=0))


def _use(reading: Reading, unused_watts: float) -> GpuUse:
    """Infer a process from a job's label or from the draw."""
    if reading.job:
        return GpuUse(is_open=True, pids=frozenset({hash(reading.job)}))
    return GpuUse(is_open=reading.watts > unused_watts)


def _windows(readings: Sequence[Reading], gap_seconds: float) -> list[list[Reading]]:
    """Split the readings at every gap that is longer than this."""
    windows: list[list[Reading]] = []
    for reading in readings:
        if not windows or reading.seconds - windows[-1][-1].seconds > gap_seconds:
            windows.append([])
        windows[-1].append(reading)
    return windows


def _earlier_watts(
    window: Sequence[Reading],
    previous: Sequence[Reading],
    highest_watts: float,
    unused_watts: float,
) -> float:
    """Estimate the highest draw before a window from what the same work draws in it.

    A window is shorter than the hold. If it shows only a pause, the previous window stands in.
    """
    use = _use(window[0], unused_watts)
    end_seconds = window[0].seconds + HOLD_SECONDS
    same_work = takewhile(lambda reading: _use(reading, unused_watts) == use, window)
    watts = max(reading.watts for reading in same_work if reading.seconds <= end_seconds)
    if use.is_open and watts <= IDLE_RATIO * highest_watts:
        same_job = [reading.watts for reading in previous if reading.job == window[0].job]
        return max([watts, *same_job])
    return watts
