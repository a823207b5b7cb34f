"""Derives a node's power settings from the samples of a calibration. No I/O.

Power control needs three figures for a node: the non-GPU draw, for which a *reserve* is set aside;
the *floor*, which is the node's draw with every GPU at its lowest limit; and the *settle time* that
the draw needs to follow a lower limit.

A calibration alternates between *high* steps, with the GPUs at their highest allowed limit, and
*low* steps, at their lowest. The second half of each step counts as *steady*. The *rest* is the
node's non-GPU draw. A figure that was not measured is None.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import field
from statistics import fmean, median
from typing import Literal

from cluster.base.structs import dataclass
from esnode.model.documents.power import NodeMeterStatus
from esnode.model.readings.limits import LimitRange
from esnode.power.calibration.full_load import HOLD_SECONDS_MIN, FullLoad
from esnode.power.measure.compliance import allows, floor_share_watts, is_near_minimum
from esnode.power.measure.settling import ERROR_RATIO
from esnode.power.measure.supply import Chassis, Efficiency
from esnode.power.plan.split import NodePart, floor_watts

AVERAGE_SECONDS = 1.0
"""The draw has settled once it is within the limit, and stays there on average for this long."""
SETTLE_SECONDS_MIN = 0.1
REST_SPREAD_RATIO = 0.2
"""Non-GPU draw that appears to rise by more when the GPUs slow down indicates a lagging meter."""
_LATE_METER = (
    "The node meter lags behind the GPUs or is stuck, so floor and power_rest_watts are unknown. "
    "Use a --hold of several minutes."
)
_PARTIAL_METER = (
    "The node meter shows hardly more than the GPUs draw, so floor and power_rest_watts are "
    "unknown. Check that it covers every power supply, and check power_supply_efficiency."
)
_QUICK_RUN = (
    "The GPUs were not held at full load, so the fans may run faster than measured. To lower the "
    f"reserve, use a --hold of at least {HOLD_SECONDS_MIN:g}s."
)
_UPPER_BOUND = (
    "The steps were too short for the node meter, so floor and non-GPU draw are only upper bounds, "
    f"and the reserve is not changed. Run uncapped, with a --hold of {HOLD_SECONDS_MIN:g}s or more."
)
_FINAL_SAMPLES = 5
"""The last samples of a low step, whose median is the draw at which the GPU has settled."""
_REST_RATIO_MIN = 0.03
"""A smaller non-GPU draw, relative to the GPUs' draw, is implausible."""
_RESPONSE_RATIO_MIN = 1.1
"""A GPU that misses its lowest limit must draw this much more at its highest."""

Verdict = Literal["obeyed", "exceeded", "rejected", "unknown"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """One reading of one GPU."""

    at_seconds: float
    draw_watts: float
    limit_watts: int
    """The higher of the requested and enforced limits."""


@dataclass(slots=True, kw_only=True)
class Step:
    """A period with all GPUs at their lowest, or at their highest allowed, limit."""

    is_low: bool
    steady_from_seconds: float
    written_seconds: dict[str, float] = field(default_factory=dict)
    """When each GPU accepted its lowest limit."""
    samples: dict[str, list[Sample]] = field(default_factory=dict)
    rest_watts: list[float] = field(default_factory=list)
    """Steady meter readings, less supply losses and the draw of devices that have a limit."""
    hot_gpus: set[str] = field(default_factory=set)
    """The GPUs that reported thermal throttling."""
    is_rest_fitted: bool = False
    """The meter was too slow for the step, so `rest_watts` is the upper bound of a fitted line."""

    def steady_watts(self, gpu: str, since_seconds: float = -math.inf) -> list[float]:
        """Return a GPU's steady readings."""
        since_seconds = max(since_seconds, self.steady_from_seconds)
        return [
            sample.draw_watts
            for sample in self.samples.get(gpu, [])
            if sample.at_seconds >= since_seconds
        ]


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuResult:
    """The worst figures of one GPU over all steps."""

    uuid: str
    verdict: Verdict
    lowest_limit_watts: int
    low_draw_watts: int | None = None
    high_draw_watts: int | None = None
    settle_seconds: float | None = None
    overshoot_ratio: float | None = None
    """The highest steady reading above the limit, as a fraction of the limit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Parameters:
    """The figures that rack power control needs for a node."""

    floor_watts: int | None
    settle_seconds: float | None
    rest_watts: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """The outcome of a complete calibration."""

    gpus: list[GpuResult]
    measured: Parameters
    recommended: Parameters
    """The measured figures plus the margin."""
    warnings: list[str]
    node_meter: NodeMeterStatus | None = None
    is_capped: bool = False
    """A limit below the default held the load back even in the high steps."""
    is_rest_understated: bool = False
    """The fans may not have reached the speed of full load."""
    has_levelled_off: bool = False
    """The non-GPU draw was flat after minutes of full load. Agents before 0.6.0 never set it."""
    metered_rest_watts: int | None = None
    """The non-GPU draw at full load, if the meter was too slow for the steps."""
    is_upper_bound: bool = False
    """The meter was too slow for the whole run, so the floor and non-GPU draw may be far lower."""


def analyze(
    steps: Sequence[Step],
    parts: Sequence[NodePart],
    efficiency: Efficiency,
    margin_ratio: float,
    full_load: FullLoad | None = None,
) -> Result:
    """Return the result for the devices in `parts`.

    `rest` in a name means the node's non-GPU draw: the meter's reading minus the GPUs' draw.
    """
    gpus = [_analyze_gpu(steps, part.range) for part in parts if part.range.kind == "gpu"]
    highest_rest_watts, _ = _rest_watts(steps)
    meter_problem = _meter_problem(steps)
    is_fitted = any(step.is_rest_fitted for step in steps)
    metered_rest = None
    if full_load and full_load.rest_watts:
        if is_fitted:
            # The steps gave only an upper bound, whereas a slow meter has caught up by now.
            highest_rest_watts = full_load.rest_watts
            metered_rest = math.ceil(full_load.rest_watts)
        else:
            highest_rest_watts = max(highest_rest_watts, full_load.rest_watts)
    # A non-GPU draw that is implausibly small means that the meter misses part of the node.
    gpus_watts = sum(gpu.high_draw_watts or 0 for gpu in gpus)
    if not meter_problem and highest_rest_watts < _REST_RATIO_MIN * gpus_watts:
        meter_problem = _PARTIAL_METER
    rest = None if meter_problem else highest_rest_watts
    settle = _worst([gpu.settle_seconds for gpu in gpus])
    excess = sum(map(_excess_watts, gpus))

    def with_margin(factor: float) -> Parameters:
        rest_watts = None if rest is None else math.ceil(rest * factor)
        floor = None
        if rest_watts is not None and all(gpu.verdict != "unknown" for gpu in gpus):
            chassis = Chassis(rest_watts=rest_watts + excess, efficiency=efficiency)
            floor = floor_watts(parts, chassis)
        settle_seconds = None
        if settle is not None:
            settle_seconds = max(SETTLE_SECONDS_MIN, round(settle * factor, 2))
        return Parameters(floor_watts=floor, settle_seconds=settle_seconds, rest_watts=rest_watts)

    # Each of these warnings is a reason why the fans may have run slower than they can.
    cap_warnings = list(_cap_warnings(steps, parts))
    warnings = [*cap_warnings, *_heat_warnings(steps, full_load)]
    if not (meter_problem or cap_warnings):
        load_problem = full_load.problem if full_load else _QUICK_RUN
        if load_problem:
            warnings.append(load_problem)

    is_upper_bound = is_fitted and metered_rest is None and not meter_problem
    meter_warning = _UPPER_BOUND if is_upper_bound else meter_problem
    return Result(
        gpus=gpus,
        measured=with_margin(1.0),
        recommended=with_margin(1.0 + margin_ratio),
        warnings=[*warnings, meter_warning] if meter_warning else warnings,
        is_capped=bool(cap_warnings),
        is_rest_understated=bool(warnings),
        has_levelled_off=bool(full_load and full_load.has_levelled_off),
        metered_rest_watts=metered_rest,
        is_upper_bound=is_upper_bound,
    )


def _excess_watts(gpu: GpuResult) -> int:
    """Return what a GPU adds to the floor by drawing more than its lowest limit."""
    lowest = gpu.lowest_limit_watts
    return floor_share_watts(lowest, gpu.low_draw_watts or 0) - lowest


def is_meter_late(steps: Sequence[Step]) -> bool:
    """Whether the node meter lagged behind these steps."""
    return _meter_problem(steps) == _LATE_METER


def _rest_watts(steps: Sequence[Step]) -> tuple[float, list[float]]:
    """Return the highest non-GPU draw of any step, and that of each step under load."""
    rests = [(step.is_low, fmean(step.rest_watts)) for step in steps if step.rest_watts]
    under_load = [watts for is_low, watts in rests if not is_low]
    highest = max(watts for _, watts in rests) if under_load else 0.0
    return highest, under_load


def lowest_limits(parts: Sequence[NodePart]) -> Mapping[str, int]:
    """Return the lowest limit of each GPU."""
    return {
        part.range.device: part.range.minimum_watts for part in parts if part.range.kind == "gpu"
    }


def _analyze_gpu(steps: Sequence[Step], limits: LimitRange) -> GpuResult:
    """Decide whether a GPU obeyed its limits, and how fast.

    The verdict is "unknown" without readings, "rejected" if the lowest limit was not written,
    "exceeded" if a step's mean draw was above its limit, and otherwise "obeyed".
    """
    gpu, lowest_watts = limits.device, limits.minimum_watts
    if not all(step.steady_watts(gpu) for step in steps):
        return GpuResult(uuid=gpu, verdict="unknown", lowest_limit_watts=lowest_watts)
    low_steps = [step for step in steps if step.is_low]
    high_steps = [step for step in steps if not step.is_low]
    low_watts = max(fmean(_settled_watts(step, gpu)) for step in low_steps)
    high_watts = max(fmean(step.steady_watts(gpu)) for step in high_steps)
    reachable_watts = float(lowest_watts)
    responds = high_watts >= _RESPONSE_RATIO_MIN * low_watts
    misses_limit = not allows(lowest_watts, low_watts)
    is_near = is_near_minimum(lowest_watts, low_watts, limits.maximum_watts)
    if misses_limit and responds and is_near:
        # Some GPUs cannot quite reach their lowest limit. If the draw does respond to the limit,
        # the GPU is measured against the draw that it reaches.
        reachable_watts = low_watts

    # For each step, every settled draw as a fraction of the limit.
    ratios = []
    for step in steps:
        limit = (
            reachable_watts
            if step.is_low
            else max(sample.limit_watts for sample in step.samples[gpu])
        )
        ratios.append([watts / limit for watts in _settled_watts(step, gpu)])

    verdict: Verdict = "obeyed"
    if not all(gpu in step.written_seconds for step in low_steps):
        verdict = "rejected"
    elif max(map(fmean, ratios)) > 1.0 + ERROR_RATIO:
        verdict = "exceeded"
    settle_seconds = None
    if verdict == "obeyed":
        settle_seconds = _worst([_settle_seconds(step, gpu, reachable_watts) for step in low_steps])
    overshoot_ratio = None
    if verdict != "rejected":
        overshoot_ratio = round(max(0.0, max(map(max, ratios)) - 1.0), 3)
    return GpuResult(
        uuid=gpu,
        verdict=verdict,
        lowest_limit_watts=lowest_watts,
        low_draw_watts=round(low_watts),
        high_draw_watts=round(high_watts),
        settle_seconds=settle_seconds,
        overshoot_ratio=overshoot_ratio,
    )


def _settled_watts(step: Step, gpu: str) -> list[float]:
    """Return the steady readings, without those of a short step in which the draw still fell."""
    if not step.is_low:
        return step.steady_watts(gpu)
    samples = step.samples[gpu]
    final_watts = median(sample.draw_watts for sample in samples[-_FINAL_SAMPLES:])
    allowed = final_watts * (1.0 + ERROR_RATIO)
    settled = next(sample for sample in samples if sample.draw_watts <= allowed)
    return step.steady_watts(gpu, settled.at_seconds)


def _settle_seconds(step: Step, gpu: str, limit_watts: float) -> float | None:
    """Return the time from the write until the draw stayed within the limit; None if never."""
    allowed = limit_watts * (1.0 + ERROR_RATIO)
    samples = step.samples[gpu]
    for index, sample in enumerate(samples):
        if sample.limit_watts > limit_watts or sample.draw_watts > allowed:
            continue
        end = sample.at_seconds + AVERAGE_SECONDS
        if (
            fmean(later.draw_watts for later in samples[index:] if later.at_seconds <= end)
            <= allowed
        ):
            return round(max(0.0, sample.at_seconds - step.written_seconds[gpu]), 2)
    return None


def _worst(values: Sequence[float | None]) -> float | None:
    """Return the highest value; None if any is unknown."""
    known = [value for value in values if value is not None]
    return max(known) if len(known) == len(values) else None


def _cap_warnings(steps: Sequence[Step], parts: Sequence[NodePart]) -> Iterator[str]:
    """Yield one warning if a limit below the default held a GPU back in the high steps."""
    for part in parts:
        gpu = part.range.device
        default = part.range.default_watts or part.range.maximum_watts
        if not (high := [step for step in steps if not step.is_low and step.steady_watts(gpu)]):
            continue
        limit = max(step.samples[gpu][-1].limit_watts for step in high)
        draw = max(fmean(step.steady_watts(gpu)) for step in high)
        # The limit was clearly below the default, and the draw came close to it.
        if limit < 0.95 * default and draw >= 0.9 * limit:
            yield (
                f"The run was capped at {limit} W of {default} W per GPU, so the fans ran slower "
                "than at full load. To lower the reserve, calibrate a node that is not capped."
            )
            return


def _heat_warnings(steps: Sequence[Step], full_load: FullLoad | None) -> Iterator[str]:
    hot = {gpu for step in steps for gpu in step.hot_gpus}
    if full_load:
        hot |= full_load.hot_gpus
    if hot:
        yield (
            f"{len(hot)} GPU(s) were thermally throttled, so the figures may be too low. "
            "Check the cooling, then calibrate again."
        )


def _meter_problem(steps: Sequence[Step]) -> str:
    """Return why the meter's readings give no non-GPU draw; empty if they do."""
    rest_watts, under_load = _rest_watts(steps)
    if rest_watts <= 0:
        return (
            "Non-GPU draw is unknown: there was no usable reading of the whole node's power. "
            "Enable IPMI or configure a node meter; a slow meter needs a longer --hold. "
            "Under a budget, the node's cap must also be steady."
        )
    draws = [sum(fmean(step.steady_watts(gpu) or [0.0]) for gpu in step.samples) for step in steps]
    allowed = REST_SPREAD_RATIO * max(under_load)
    if (swing := max(draws) - min(draws)) > ERROR_RATIO * max(draws):
        allowed = min(allowed, swing / 2)  # a stuck meter shows the whole swing as other load
    return _LATE_METER if rest_watts > max(under_load) + allowed else ""
