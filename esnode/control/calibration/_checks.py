"""Judges each assumption about the hardware by a self-test's readings. No I/O."""

from collections.abc import Callable, Sequence
from itertools import accumulate, pairwise
from math import sqrt
from statistics import fmean, median, pstdev, stdev
from typing import Literal, TypedDict

from esnode.control.calibration._readings import DISK, EXIT, Phase, Reading, Readings
from esnode.control.calibration.analysis import Result
from esnode.power.measure.compliance import _STANDARD_ERRORS, _is_near_minimum
from esnode.power.measure.demand._gang_balance import CLOCK_EXPONENT
from esnode.power.measure.node_meter_check import _STUCK_RATIO
from esnode.power.measure.settling import ERROR_RATIO
from esnode.readings._speed_curves import DEFAULT, Points
from esnode.readings.interpolation import interpolate

POLL_SECONDS_MAX = 0.1
GPU_POLL_SECONDS_MAX = 0.05
BMC_SECONDS_MAX = 2.0
MODULE_FALL_RATIO_MIN = 0.8
MODULE_FALL_RATIO_MAX = 3.0
"""A module has at most two GPUs."""
CLOCK_DEMAND_RATIO_MIN = 0.85
CLOCK_DEMAND_RATIO_MAX = 2.5
"""The model overestimates at low limits: by a factor of two for a B300 at 43% of its draw."""
BUDGET_RATIO_MIN = 0.5
"""Budgets rarely leave a busy GPU less than this part of its uncapped draw."""
SENSOR_SECONDS = 0.1
"""NVIDIA's power sensor has a new value this often."""
STALL_SECONDS_MAX = 1.5
COST_RATIO_MAX = 0.01
SPEED_ERROR_MAX = 0.1
METER_DELAY_SECONDS_MAX = 60.0
SYNC_SECONDS_MAX = 1.0

Finding = tuple[bool | None, str]
"""Whether the assumption holds, or None if that was not measured, and the evidence."""
NO_STEPS: Finding = None, "the load printed no `step SECONDS` lines"
STOPPED: Finding = None, "the test stopped before this phase"


class Check(TypedDict):
    """The result for one assumption."""

    check: str
    assumption: str
    result: Literal["holds", "fails", "not measured"]
    evidence: str
    remedy: str | None


def _access(readings: Readings, result: Result | None) -> Finding:
    if result is None:
        return STOPPED
    if bad := sum(gpu.verdict in ("rejected", "unknown") for gpu in result.gpus):
        return False, f"{bad} GPU(s) rejected a limit or could not be read"
    if readings.is_bmc_failing:
        return False, "the BMC cannot be read"
    return True, f"{len(result.gpus)} GPU(s) were read and limited"


def _timing(seconds: Sequence[float]) -> str:
    return f"median {1000 * median(seconds):,.1f} ms, longest {1000 * max(seconds):,.1f} ms"


def _calls(readings: Readings, result: Result | None) -> Finding:
    if not (polls := [one for mode in readings.polls.values() for one in mode]):
        return STOPPED
    return median(polls) <= POLL_SECONDS_MAX, _timing(polls)


def _gpu_calls(readings: Readings, result: Result | None) -> Finding:
    if not (gpus := readings.gpu_polls):
        return STOPPED
    if not all(gpus):
        return None, "a GPU could not be read alone; upgrade and restart the power helper"
    seconds = median(slowest := max(gpus, key=median))
    text = f"the slowest GPU: {_timing(slowest)}"
    if len(gpus) > 1 and seconds and (together := readings.polls.get("steady")):
        text += f"; all {len(gpus)} at once take {median(together) / seconds:.1f} times as long"
    return seconds <= GPU_POLL_SECONDS_MAX, text


def _bmc_calls(readings: Readings, result: Result | None) -> Finding:
    return median(readings.bmc_polls) <= BMC_SECONDS_MAX, _timing(readings.bmc_polls)


def _stalls(readings: Readings, result: Result | None) -> Finding:
    seconds, mode = max(((max(p), mode) for mode, p in readings.polls.items()), default=(0, ""))
    text = f"the longest poll took {seconds:.2f} s, in load mode {mode}"
    if seconds > STALL_SECONDS_MAX:
        return False, text
    return (True, text) if readings.named(EXIT) else STOPPED


def _overhead(readings: Readings, result: Result | None) -> Finding:
    names = "silent", "polling", "writing"
    rounds = zip(*([p.step for p in readings.named(name)] for name in names), strict=False)
    if len(steps := [one for one in rounds if all(one)]) < 3:
        return NO_STEPS if result else STOPPED
    polls, writes = ([one[at] / one[0] - 1 for one in steps] for at in (1, 2))
    worse = max(polls, writes, key=fmean)
    error = 3 * stdev(worse) / len(worse) ** 0.5
    count = sum(
        a.limit_watts != b.limit_watts
        for p in readings.named("writing")
        for a, b in pairwise(p.gpus[0])
    )
    text = f"step time {fmean(polls):+.1%} with polls, {fmean(writes):+.1%} with {count} writes"
    if error > max(COST_RATIO_MAX, fmean(worse)):
        return None, f"{text}, but it varies by {error:.1%}; use a steadier load"
    if min(fmean(polls), fmean(writes)) < -max(COST_RATIO_MAX, error):
        return None, f"{text}; polls cannot speed a job up, so use a steadier load"
    return fmean(worse) <= COST_RATIO_MAX and (True if count else None), text


def _settling(readings: Readings, result: Result | None) -> Finding:
    if result is None:
        return STOPPED
    if over := [gpu for gpu in result.gpus if gpu.verdict == "exceeded"]:
        text = f"a GPU drew {over[0].low_draw_watts} W at {over[0].lowest_limit_watts} W"
        return False, f"{text}, so its settle time is unknown"
    if (down := result.measured.settle_seconds) is None:
        return None, "the GPUs did not take their lowest limit"
    up = []
    for before, phase in pairwise(readings.named("curve")):
        for gpu, samples in enumerate(phase.gpus):
            draw = phase.draw_watts(gpu)
            limit = phase.limit_watts(gpu)
            allowed = limit * (1 + ERROR_RATIO)
            if phase.level_ratio == 0 and phase.mode == "memory":
                if not _is_near_minimum(limit, draw):
                    return False, f"a GPU drew {draw:.0f} W at {limit} W under memory-bound load"
                allowed = max(allowed, draw * (1 + ERROR_RATIO))
                down = max(down, next(s.at_seconds for s in samples if s.draw_watts <= allowed))
            elif phase.level_ratio > before.level_ratio:
                up.append(next(s.at_seconds for s in samples if s.draw_watts >= 0.95 * draw))
    text = f"down in {down:.2f} s" + (f", up in {max(up):.2f} s (not judged)" if up else "")
    return down <= readings.settle_seconds, f"{text}; power_settle is {readings.settle_seconds:g} s"


def _highest_ratio(gpus: Sequence[Sequence[Reading]], seconds: float) -> float:
    """Return the highest mean of these GPUs' draw over `seconds`, as a part of their limits."""
    polls = list(zip(*gpus, strict=False))
    polls = polls[len(polls) // 4 :]  # while the limit settles
    ratios = [sum(s.draw_watts for s in one) / sum(s.limit_watts for s in one) for one in polls]
    span = polls[-1][0].at_seconds - polls[0][0].at_seconds
    count = min(len(polls), max(1, round(len(polls) * seconds / (span or 1))))
    sums = [0.0, *accumulate(ratios)]
    return max(b - a for a, b in zip(sums, sums[count:], strict=False)) / count


def _pulses(readings: Readings, result: Result | None) -> Finding:
    if not (phases := readings.named("pulse")):
        return (None, "the load has no pulsed mode") if result else STOPPED
    windows = 0, 1, 10
    each = [max(_highest_ratio([g], w) for p in phases for g in p.gpus) for w in windows]
    summed = [max(_highest_ratio(p.gpus, w) for p in phases) for w in windows]
    one, together = (", ".join(f"{ratio:.0%}" for ratio in row) for row in (each, summed))
    text = f"highest instant, 1 s and 10 s draw: {one} of the limit; all GPUs: {together}"
    if each[0] < BUDGET_RATIO_MIN:
        return None, f"{text}; the pulses did not load the GPUs"
    return not any(_is_excess_proven(gpu) for phase in phases for gpu in phase.gpus), text


def _is_excess_proven(samples: Sequence[Reading]) -> bool:
    """Whether a mean exceeds the limit by more than the readings' scatter explains.

    The agent ignores such ripple too: a sensor that samples part of the time aliases with pulses.
    """
    settled = samples[len(samples) // 4 :]
    deviation = pstdev(sample.draw_watts / sample.limit_watts for sample in settled)
    span = settled[-1].at_seconds - settled[0].at_seconds
    for seconds in (1, 10):
        count = max(1.0, min(seconds, span) / SENSOR_SECONDS)
        error = _STANDARD_ERRORS * deviation / sqrt(count)
        if _highest_ratio([samples], seconds) - error > 1 + ERROR_RATIO:
            return True
    return False


def _throttling(readings: Readings, result: Result | None) -> Finding:
    if not (curve := readings.named("curve", "steady")):
        return STOPPED
    top = curve[0]
    shown = []
    slowed = [p for p in readings.named("pulse") if p.step > 1.2 * top.step > 0]
    for phase in (*curve[1:], *slowed):
        for gpu in range(len(phase.gpus)):
            if phase.limit_watts(gpu) < 0.85 * top.draw_watts(gpu):
                samples = phase.steady(gpu)
                seen = (s.is_throttled or s.draw_watts >= 0.95 * s.limit_watts for s in samples)
                shown.append((fmean(seen), phase.mode))
    if not shown:
        return None, "no limit was well below the load's draw"
    ratio, mode = min(shown)
    return ratio >= 0.1, f"shown in at least {ratio:.0%} of the polls, in load mode {mode}"


def _points(phases: Sequence[Phase]) -> Points:
    """Return the speeds at the limits below the draw of the first phase."""
    if len(phases) < 3 or phases[0].level_ratio < 1 or not all(phase.step for phase in phases):
        return ()
    top = phases[0]
    points = {}
    for phase in phases[1:]:
        power = min(phase.limit_watts(n) / max(1, top.draw_watts(n)) for n in range(len(top.gpus)))
        points[round(power, 2)] = round(min(1.0, top.step / phase.step), 2)
    return tuple(sorted(point for point in points.items() if point[0] < 1))


def measured_curve(readings: Readings, result: Result) -> Points:
    """Return a value for `power_speed_curve`; empty if the uncapped speed is unknown."""
    if result.is_capped or len(points := _points(readings.named("curve", "steady"))) < 2:
        return ()
    powers, speeds = zip(*points, strict=True)
    if powers[0] <= BUDGET_RATIO_MIN and speeds[0] >= 1 - ERROR_RATIO:
        return ()  # the steps do not wait for the GPUs
    return (*zip(powers, accumulate(speeds, max), strict=True), (1.0, 1.0))


def _speed(readings: Readings, result: Result | None) -> Finding:
    if result is None:
        return STOPPED
    if not any(phase.step for phase in readings.phases):
        return NO_STEPS
    if not (points := measured_curve(readings, result)):
        return None, "needs an uncapped run, and step times that follow the limit"
    model = readings.speed_curve or DEFAULT
    points += _points(readings.named("curve", "memory"))
    if not (used := [point for point in points if BUDGET_RATIO_MIN <= point[0] < 1]):
        return None, "no limit was between half of the uncapped draw and all of it"
    power, speed = min(used, key=lambda point: point[1] - interpolate(model, point[0]))
    assumed = interpolate(model, power)
    text = f"at {power:.0%} of the uncapped draw, speed is {speed:.0%}; assumed {assumed:.0%}"
    if speed >= assumed - SPEED_ERROR_MAX:
        return True, text
    if readings.is_load_built_in:
        return None, f"{text}. Matrix products are the worst case; give a typical job after --"
    return False, text


def _clocks(readings: Readings, result: Result | None) -> Finding:
    """Check the clock model by which the agent balances the GPUs of a synchronous job."""
    if result is None or not (curve := readings.named("curve", "steady")):
        return STOPPED
    ratios: list[float] = []
    used: list[float] = []
    for gpu, fastest in enumerate(readings.clock_max_megahertz):
        demand = curve[0].draw_watts(gpu)
        points = sorted(
            (phase.limit_watts(gpu), median(clocks))
            for phase in curve[1:]
            if phase.limit_watts(gpu) < 0.85 * demand
            if (clocks := [s.clock_megahertz for s in phase.steady(gpu) if s.clock_megahertz])
        )
        if not (points and fastest):
            return None, "a GPU reported no clock at a limit well below its draw"
        (low, slow), (high, fast) = points[0], points[-1]
        if high > 1.2 * low and fast <= slow:
            return False, f"a GPU ran at {slow:,.0f} MHz at {low} W, and {fast:,.0f} at {high} W"
        for watts, clock in points:
            ratios.append(watts / min(1, clock / fastest) ** CLOCK_EXPONENT / demand)
            if watts >= BUDGET_RATIO_MIN * demand:
                used.append(ratios[-1])
    if not ratios:
        return None, "the agent recorded no maximum clock"
    if min(ratios) < CLOCK_DEMAND_RATIO_MIN:
        return False, f"clocks imply only {min(ratios):.0%} of the draw at the highest limit"
    if result.is_capped:
        return None, "the run was capped, so the uncapped draw is unknown"
    if not used:
        return None, "no throttling limit was above half of the uncapped draw"
    text = f"clocks imply {min(used):.0%} to {max(used):.0%} of the draw at the highest limit"
    return max(used) <= CLOCK_DEMAND_RATIO_MAX, text


def _module(readings: Readings, result: Result | None) -> Finding:
    if len(phases := readings.named("module")) < 2:
        return STOPPED
    (high, low), falls = phases, []
    for gpu in range(len(high.gpus)):
        top = high.gpus[gpu][-1]
        bottom = low.gpus[gpu][-1]
        is_fresh = len({s.module_draw_watts for s in low.gpus[gpu]}) > 1
        if not (top.module_draw_watts and bottom.module_draw_watts and is_fresh):
            return None, "a module gave no new reading; gpu_detail_interval must be at most 10 s"
        if (limit := top.module_limit_watts) and top.module_draw_watts > limit * (1 + ERROR_RATIO):
            return False, f"a module drew {top.module_draw_watts:,.0f} W at a limit of {limit:,} W"
        if top.module_draw_watts < high.draw_watts(gpu) * (1 - ERROR_RATIO):
            return False, f"a module drew {top.module_draw_watts:,.0f} W, less than its GPU"
        if (fall := high.draw_watts(gpu) - low.draw_watts(gpu)) < 0.1 * high.draw_watts(gpu):
            return None, "a GPU's draw did not fall at its lowest limit"
        falls.append((top.module_draw_watts - bottom.module_draw_watts, fall))
    module, fall = min(falls, key=lambda one: one[0] / one[1])
    text = f"a module's draw fell by {module:,.0f} W when its GPU's fell by {fall:,.0f} W"
    if module > MODULE_FALL_RATIO_MAX * fall:
        return None, f"{text}, so its other load changed too"
    return module >= MODULE_FALL_RATIO_MIN * fall, text


def _meter(readings: Readings, result: Result | None) -> Finding:
    if result is None:
        return STOPPED
    if not (meter := readings.meter):
        return None, "nothing measures the whole node"
    shown = [reading.node_watts for reading in meter]
    gpus = [reading.gpus_watts for reading in meter]
    change = max(shown) - min(shown)
    swing = max(gpus) - min(gpus)
    text = f"the meter moved by {change:,.0f} W, and the GPUs' draw by {swing:,.0f} W"
    if change < _STUCK_RATIO * swing:
        if meter[-1].at_seconds - meter[0].at_seconds < METER_DELAY_SECONDS_MAX:
            return None, f"{text}, in under a minute; use a longer --hold"
        return False, text
    if fmean(shown) < fmean(gpus):
        return False, f"the meter showed {fmean(shown):,.0f} W for GPUs of {fmean(gpus):,.0f} W"
    delay = result.node_meter["delay_seconds"] if result.node_meter else None
    if delay is not None and delay > METER_DELAY_SECONDS_MAX:
        return False, f"the node meter is {delay:.0f} s behind the GPUs"
    return True, text


def _reserve(readings: Readings, result: Result | None) -> Finding:
    if result is None:
        return STOPPED
    if (rest := result.measured.rest_watts) is None:
        return None, "there was no usable reading of the whole node"
    if rest > readings.reserve_watts:
        if result.is_upper_bound:  # it proves no excess
            return None, "the steps were too short for the node meter; use a longer --hold"
        rest = result.metered_rest_watts or rest
    text = f"non-GPU draw is {rest:,} W, and the reserve {readings.reserve_watts:,} W"
    is_final = result.has_levelled_off and not result.is_rest_understated
    if rest <= readings.reserve_watts and not is_final:
        return None, f"{text}, but the fans may not have reached full speed"
    return rest <= readings.reserve_watts, text


def _disk(readings: Readings, result: Result | None) -> Finding:
    if not (syncs := [one for p in readings.phases if p.name == DISK for one in p.sync_seconds]):
        return (None, "no file could be written in the working directory") if result else STOPPED
    return max(syncs) < SYNC_SECONDS_MAX, f"the longest took {max(syncs):.3f} s"


CHECKS: dict[str, tuple[Callable[[Readings, Result | None], Finding], str, str]] = {
    "access": (
        _access,
        "The agent can read and limit the hardware",
        "Run `esnode diagnostics` as the agent's user; it names the missing permission.",
    ),
    "calls": (
        _calls,
        "The median poll of all GPUs takes under 100 ms",
        "Enable persistence mode, and stop other programs that poll the GPUs.",
    ),
    "gpu_calls": (
        _gpu_calls,
        "The median poll of one GPU takes under 50 ms",
        "Enable persistence mode. If only one GPU is slow, check `esnode events` and reset it.",
    ),
    "bmc_calls": (
        _bmc_calls,
        "The median read of the BMC takes under 2 s",
        "Stop other programs that poll the BMC, or add a node meter. A peak may gain less.",
    ),
    "stalls": (
        _stalls,
        "The driver never stalls for over 1.5 s",
        "Job starts and budget cuts wait during a stall. Update the driver, or pin less memory.",
    ),
    "overhead": (
        _overhead,
        "Polls and writes cost a job under 1%",
        "Subtract this from the predicted gain, and keep static caps if none remains.",
    ),
    "settling": (
        _settling,
        "The lowest limit is reached within power_settle",
        "Set power_settle to the measured time. If that is unknown, repeat with a longer --hold, "
        "and check the GPU's power sensor and firmware.",
    ),
    "pulses": (
        _pulses,
        "Each second's draw stays within 5% of the limit",
        "Cover the excess with `esnode power margin set`.",
    ),
    "throttling": (
        _throttling,
        "Throttling shows in the flag or the draw",
        "Throttled GPUs would lose power. Keep static caps, or `esnode cluster freeze`.",
    ),
    "speed": (
        _speed,
        "Speed is at most 10 points below the assumed curve",
        "Predictions are too high for this load. If it is typical, set its power_speed_curve.",
    ),
    "clocks": (
        _clocks,
        "Clocks fall with the limit, and reveal a throttled GPU's demand",
        "Remove clock locks (`nvidia-smi -rgc`). Otherwise, the GPUs of a synchronous job may be "
        "balanced poorly; the budget still holds.",
    ),
    "module": (
        _module,
        "A superchip keeps its module limit, and its draw falls with the GPU's",
        "Add the difference, for each module, to power_rest_watts and the floor.",
    ),
    "meter": (
        _meter,
        "The node meter follows the whole node's draw within 60 s",
        "Reset the BMC, or configure a meter that covers every supply. Until then, set no peak.",
    ),
    "reserve": (
        _reserve,
        "The reserve covers the non-GPU draw",
        "Use the measured power_rest_watts and floor.",
    ),
    "disk": (
        _disk,
        "fsync takes under 1 s beside a large write",
        "Move state_dir to a disk that jobs do not write to.",
    ),
}


def evaluate(readings: Readings, result: Result | None) -> list[Check]:
    """Return the checks for this hardware. `result` is None if the test stopped early."""
    checks = []
    applies = {"bmc_calls": bool(readings.bmc_polls), "module": readings.has_modules}
    for name, (measure, assumption, remedy) in CHECKS.items():
        if not applies.get(name, True):
            continue
        holds, evidence = measure(readings, result)
        checks.append(
            Check(
                check=name,
                assumption=assumption,
                result="not measured" if holds is None else "holds" if holds else "fails",
                evidence=evidence,
                remedy=remedy if holds is False else None,
            )
        )
    return checks
