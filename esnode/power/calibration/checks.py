"""Checks each assumption about the hardware against a self-test's readings. No I/O.

Power capping relies on assumptions about GPUs, drivers and meters, such as that a lower limit takes
effect within seconds. The self-test runs a load on the node in *phases*, each with one load mode
and one limit, and records `Readings`. A *step time* is how long one iteration of that load takes.
The *reserve*, or `rest`, is the power set aside for everything but the capped devices. A *module*
is a superchip, whose own limit covers its GPUs and its CPU.

`CHECKS` lists the assumptions, each with a function and a remedy. A function takes the readings and
the calibration's result, which is None if the test stopped early, and returns a `Finding`. A check
whose readings prove nothing says "not measured", never "holds".
"""

from collections.abc import Callable, Sequence
from itertools import accumulate, pairwise
from math import sqrt
from statistics import fmean, median, pstdev, stdev
from typing import Literal, TypedDict

from esnode.base.text import watts_text
from esnode.model.interpolation import interpolate
from esnode.model.speed_curves import DEFAULT, Points
from esnode.power.calibration.analysis import Result
from esnode.power.calibration.readings import DISK, EXIT, Phase, Reading, Readings
from esnode.power.measure.compliance import STANDARD_ERRORS, allows, is_near_minimum
from esnode.power.measure.demand.gang_balance import CLOCK_EXPONENT
from esnode.power.measure.node_meter_check import STUCK_RATIO
from esnode.power.measure.settling import ERROR_RATIO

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

_LOWEST_CLOCK_RATIO = 0.3
"""Of the maximum. Equal clocks below this can be the bottom of the range instead of a lock."""
_THROTTLING_LIMIT_RATIO = 0.85
"""A limit below this part of a GPU's uncapped draw certainly throttles it."""
_REACHED_RATIO = 0.95
"""A draw of this part of a limit, or of the final draw, has reached it."""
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


def _check_access(readings: Readings, result: Result | None) -> Finding:
    if result is None:
        return STOPPED
    if failed_count := sum(gpu.verdict in ("rejected", "unknown") for gpu in result.gpus):
        return False, f"{failed_count} GPU(s) rejected a limit or could not be read"
    if readings.is_bmc_failing:
        return False, "the BMC cannot be read"
    return True, f"{len(result.gpus)} GPU(s) were read and limited"


def _format_timing(seconds: Sequence[float]) -> str:
    return f"median {1000 * median(seconds):,.1f} ms, longest {1000 * max(seconds):,.1f} ms"


def _check_poll_time(readings: Readings, result: Result | None) -> Finding:
    polls = [seconds for mode_polls in readings.polls.values() for seconds in mode_polls]
    if not polls:
        return STOPPED
    return median(polls) <= POLL_SECONDS_MAX, _format_timing(polls)


def _check_gpu_poll_time(readings: Readings, result: Result | None) -> Finding:
    if not (gpus := readings.gpu_polls):
        return STOPPED
    if not all(gpus):
        return None, "a GPU could not be read alone"
    slowest = max(gpus, key=median)
    seconds = median(slowest)
    text = f"the slowest GPU: {_format_timing(slowest)}"
    if len(gpus) > 1 and seconds and (together := readings.polls.get("steady")):
        text += f"; all {len(gpus)} at once take {median(together) / seconds:.1f} times as long"
    return seconds <= GPU_POLL_SECONDS_MAX, text


def _check_bmc_poll_time(readings: Readings, result: Result | None) -> Finding:
    return median(readings.bmc_polls) <= BMC_SECONDS_MAX, _format_timing(readings.bmc_polls)


def _check_stalls(readings: Readings, result: Result | None) -> Finding:
    longest_by_mode = [(max(polls), mode) for mode, polls in readings.polls.items()]
    seconds, mode = max(longest_by_mode, default=(0, ""))
    text = f"the longest poll took {seconds:.2f} s, in load mode {mode}"
    if seconds > STALL_SECONDS_MAX:
        return False, text
    # The test has covered every load mode only once the load has exited.
    return (True, text) if readings.named(EXIT) else STOPPED


def _check_overhead(readings: Readings, result: Result | None) -> Finding:
    """Compare the step times of rounds without polls, with polls, and with writes.

    A cost is the relative increase in step time. The check is inconclusive if the noise exceeds
    both the tolerance and the cost, or if the cost is clearly negative.
    """
    step_times = [
        [phase.step for phase in readings.named(name)] for name in ("silent", "polling", "writing")
    ]
    rounds = [times for times in zip(*step_times, strict=False) if all(times)]
    # Fewer rounds give no usable standard error.
    if len(rounds) < 3:
        return NO_STEPS if result else STOPPED
    poll_costs = [polling / silent - 1 for silent, polling, _ in rounds]
    write_costs = [writing / silent - 1 for silent, _, writing in rounds]
    worse_costs = max(poll_costs, write_costs, key=fmean)
    error = 3 * stdev(worse_costs) / len(worse_costs) ** 0.5  # three standard errors
    write_count = sum(
        before.limit_watts != after.limit_watts
        for phase in readings.named("writing")
        for before, after in pairwise(phase.gpus[0])
    )
    text = (
        f"step time {fmean(poll_costs):+.1%} with polls, "
        f"{fmean(write_costs):+.1%} with {write_count} writes"
    )

    if error > max(COST_RATIO_MAX, fmean(worse_costs)):
        return None, f"{text}, but it varies by {error:.1%}; use a steadier load"
    if min(fmean(poll_costs), fmean(write_costs)) < -max(COST_RATIO_MAX, error):
        return None, f"{text}; polls cannot speed a job up, so use a steadier load"
    if fmean(worse_costs) > COST_RATIO_MAX:
        return False, text
    if not write_count:
        return None, text  # no write took effect, so their cost is unknown
    return True, text


def _check_settling(readings: Readings, result: Result | None) -> Finding:
    """Check how soon the draw follows a reduction. The time of a raise is only reported."""
    if result is None:
        return STOPPED
    for gpu_result in result.gpus:
        if gpu_result.verdict == "exceeded":
            text = f"a GPU drew {gpu_result.low_draw_watts} W at {gpu_result.lowest_limit_watts} W"
            return False, f"{text}, so its settle time is unknown"
    down_seconds = result.measured.settle_seconds
    if down_seconds is None:
        return None, "the GPUs did not take their lowest limit"

    # In the phases of the curve, time the drop to the lowest limit under memory-bound load, and
    # each raise.
    up_seconds = []
    for before, phase in pairwise(readings.named("curve")):
        for gpu, samples in enumerate(phase.gpus):
            draw = phase.draw_watts(gpu)
            limit = phase.limit_watts(gpu)
            allowed = limit * (1 + ERROR_RATIO)
            if phase.level_ratio == 0 and phase.mode == "memory":
                # The steps have shown what this GPU draws at its lowest limit, and accepted that.
                is_as_before = allows(result.gpus[gpu].low_draw_watts or 0, draw)
                if not (is_as_before or is_near_minimum(limit, draw, maximum_watts=0)):
                    return False, f"a GPU drew {draw:.0f} W at {limit} W under memory-bound load"
                allowed = max(allowed, draw * (1 + ERROR_RATIO))
                settled = next(sample for sample in samples if sample.draw_watts <= allowed)
                down_seconds = max(down_seconds, settled.at_seconds)
            elif phase.level_ratio > before.level_ratio:
                risen = next(
                    sample for sample in samples if sample.draw_watts >= _REACHED_RATIO * draw
                )
                up_seconds.append(risen.at_seconds)
    text = f"down in {down_seconds:.2f} s"
    if up_seconds:
        text += f", up in {max(up_seconds):.2f} s (not judged)"
    return (
        down_seconds <= readings.settle_seconds,
        f"{text}; power_settle is {readings.settle_seconds:g} s",
    )


def _highest_ratio(gpus: Sequence[Sequence[Reading]], seconds: float) -> float:
    """Return the highest mean of these GPUs' draw over `seconds`, as a part of their limits."""
    polls = list(zip(*gpus, strict=False))
    polls = polls[len(polls) // 4 :]  # skip the time in which the limit settles
    ratios = [
        sum(sample.draw_watts for sample in poll) / sum(sample.limit_watts for sample in poll)
        for poll in polls
    ]
    span_seconds = polls[-1][0].at_seconds - polls[0][0].at_seconds
    window = min(len(polls), max(1, round(len(polls) * seconds / (span_seconds or 1))))
    # The sum over each window is the difference of two prefix sums.
    sums = [0.0, *accumulate(ratios)]
    return max(end - start for start, end in zip(sums, sums[window:], strict=False)) / window


def _check_pulses(readings: Readings, result: Result | None) -> Finding:
    """Check that no GPU exceeds its limit under a pulsed load, and report the highest draws."""
    if not (phases := readings.named("pulse")):
        return (None, "the load has no pulsed mode") if result else STOPPED
    # The averaging windows in seconds; 0 stands for a single reading.
    windows = (0, 1, 10)
    per_gpu = [
        max(_highest_ratio([gpu], seconds) for phase in phases for gpu in phase.gpus)
        for seconds in windows
    ]
    summed = [max(_highest_ratio(phase.gpus, seconds) for phase in phases) for seconds in windows]
    per_gpu_text = ", ".join(f"{ratio:.0%}" for ratio in per_gpu)
    summed_text = ", ".join(f"{ratio:.0%}" for ratio in summed)
    text = (
        f"highest instant, 1 s and 10 s draw: {per_gpu_text} of the limit; all GPUs: {summed_text}"
    )
    if per_gpu[0] < BUDGET_RATIO_MIN:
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
        error = STANDARD_ERRORS * deviation / sqrt(count)
        if _highest_ratio([samples], seconds) - error > 1 + ERROR_RATIO:
            return True
    return False


def _check_throttling(readings: Readings, result: Result | None) -> Finding:
    """Check that a throttled GPU shows it, by its flag or by drawing at its limit."""
    if not (curve := readings.named("curve", "steady")):
        return STOPPED
    uncapped = curve[0]
    shown_ratios = []
    slowed = [pulsed for pulsed in readings.named("pulse") if pulsed.step > 1.2 * uncapped.step > 0]
    for phase in (*curve[1:], *slowed):
        for gpu in range(len(phase.gpus)):
            if phase.limit_watts(gpu) < _THROTTLING_LIMIT_RATIO * uncapped.draw_watts(gpu):
                is_shown = (
                    sample.is_throttled or sample.draw_watts >= _REACHED_RATIO * sample.limit_watts
                    for sample in phase.steady(gpu)
                )
                shown_ratios.append((fmean(is_shown), phase.mode))
    if not shown_ratios:
        return None, "no limit was well below the load's draw"
    ratio, mode = min(shown_ratios)
    return ratio >= 0.1, f"shown in at least {ratio:.0%} of the polls, in load mode {mode}"


def _speed_points(phases: Sequence[Phase]) -> Points:
    """Return (power, speed) pairs, relative to the first phase, at limits below its draw."""
    if len(phases) < 3 or phases[0].level_ratio < 1 or not all(phase.step for phase in phases):
        return ()
    uncapped = phases[0]
    points = {}
    for phase in phases[1:]:
        power = min(
            phase.limit_watts(gpu) / max(1, uncapped.draw_watts(gpu))
            for gpu in range(len(uncapped.gpus))
        )
        points[round(power, 2)] = round(min(1.0, uncapped.step / phase.step), 2)
    return tuple(sorted((power, speed) for power, speed in points.items() if power < 1))


def measured_curve(readings: Readings, result: Result) -> Points:
    """Return a value for `power_speed_curve`; empty if the uncapped speed is unknown."""
    if result.is_capped:
        return ()
    points = _speed_points(readings.named("curve", "steady"))
    if len(points) < 2:
        return ()
    powers, speeds = zip(*points, strict=True)
    if powers[0] <= BUDGET_RATIO_MIN and speeds[0] >= 1 - ERROR_RATIO:
        return ()  # the steps do not wait for the GPUs
    # More power never slows a job, so a dip in the speeds is noise.
    return (*zip(powers, accumulate(speeds, max), strict=True), (1.0, 1.0))


def _check_speed(readings: Readings, result: Result | None) -> Finding:
    """Compare the measured speeds with the curve that predictions assume, at its worst point."""
    if result is None:
        return STOPPED
    if not any(phase.step for phase in readings.phases):
        return NO_STEPS
    if not (points := measured_curve(readings, result)):
        return None, "needs an uncapped run, and step times that follow the limit"

    # Only limits that a budget is likely to set, and that throttle, are judged.
    model = readings.speed_curve or DEFAULT
    points += _speed_points(readings.named("curve", "memory"))
    relevant = [(power, speed) for power, speed in points if BUDGET_RATIO_MIN <= power < 1]
    if not relevant:
        return None, "no limit was between half of the uncapped draw and all of it"

    def lead_over_model(point: tuple[float, float]) -> float:
        power, speed = point
        return speed - interpolate(model, power)

    power, speed = min(relevant, key=lead_over_model)
    assumed = interpolate(model, power)
    text = f"at {power:.0%} of the uncapped draw, speed is {speed:.0%}; assumed {assumed:.0%}"
    if speed >= assumed - SPEED_ERROR_MAX:
        return True, text
    if readings.is_load_built_in:
        return None, f"{text}. Matrix products are the worst case; give a typical job after --"
    return False, text


def _check_clocks(readings: Readings, result: Result | None) -> Finding:
    """Check the clock model by which the agent balances the GPUs of a synchronous job."""
    if result is None or not (curve := readings.named("curve", "steady")):
        return STOPPED
    # The demand that each clock implies, as a part of the real one: at every throttling limit, and
    # at those that a budget is likely to set.
    ratios: list[float] = []
    relevant_ratios: list[float] = []
    for gpu, fastest in enumerate(readings.clock_max_megahertz):
        demand = curve[0].draw_watts(gpu)
        # A limit that the GPU cannot reach says nothing about its clock.
        least_watts = result.gpus[gpu].low_draw_watts or 0
        points = [
            (watts, clock)
            for watts, clock in _clocks_by_limit(curve[1:], gpu, demand)
            if allows(watts, least_watts)
        ]
        if not (points and fastest):
            return None, "a GPU reported no clock at a limit well below its draw"
        # The lowest and the highest limit in watts, each with its clock in MHz.
        low, slow = points[0]
        high, fast = points[-1]
        # A limit that is 20% higher must give a higher clock.
        if high > 1.2 * low and fast <= slow:
            if result.is_capped and slow < _LOWEST_CLOCK_RATIO * fastest:
                return None, "the run was capped, and a GPU stayed near its lowest clock"
            return (
                False,
                f"a GPU ran at {slow:,.0f} MHz at {low} W, and {fast:,.0f} at {high} W",
            )
        for watts, clock in points:
            # By the model, the draw is the demand times the relative clock to the exponent.
            ratios.append(watts / min(1, clock / fastest) ** CLOCK_EXPONENT / demand)
            if watts >= BUDGET_RATIO_MIN * demand:
                relevant_ratios.append(ratios[-1])

    if not ratios:
        return None, "the agent recorded no maximum clock"
    if min(ratios) < CLOCK_DEMAND_RATIO_MIN:
        return False, f"clocks imply only {min(ratios):.0%} of the draw at the highest limit"
    if result.is_capped:
        return None, "the run was capped, so the uncapped draw is unknown"
    if not relevant_ratios:
        return None, "no throttling limit was above half of the uncapped draw"
    text = (
        f"clocks imply {min(relevant_ratios):.0%} to {max(relevant_ratios):.0%} of the draw at the "
        "highest limit"
    )
    return max(relevant_ratios) <= CLOCK_DEMAND_RATIO_MAX, text


def _clocks_by_limit(
    phases: Sequence[Phase], gpu: int, demand_watts: float
) -> list[tuple[int, float]]:
    """Return a GPU's median clock at each limit that throttles it, lowest limit first."""
    points: list[tuple[int, float]] = []
    for phase in phases:
        if phase.limit_watts(gpu) >= _THROTTLING_LIMIT_RATIO * demand_watts:
            continue
        clocks = [sample.clock_megahertz for sample in phase.steady(gpu) if sample.clock_megahertz]
        if clocks:
            points.append((phase.limit_watts(gpu), median(clocks)))
    return sorted(points)


def _check_module(readings: Readings, result: Result | None) -> Finding:
    """Check that a superchip's module keeps its limit, and that its draw follows its GPU's."""
    if len(phases := readings.named("module")) < 2:
        return STOPPED
    high, low = phases

    # For each GPU, by how many watts the module's draw and the GPU's draw fell.
    falls = []
    for gpu in range(len(high.gpus)):
        top = high.gpus[gpu][-1]
        bottom = low.gpus[gpu][-1]
        # A reading that never changed during the phase may date from before it.
        is_fresh = len({sample.module_draw_watts for sample in low.gpus[gpu]}) > 1
        if not (top.module_draw_watts and bottom.module_draw_watts and is_fresh):
            return None, "a module gave no new reading; gpu_detail_interval must be at most 10 s"
        if (limit := top.module_limit_watts) and top.module_draw_watts > limit * (1 + ERROR_RATIO):
            return (
                False,
                f"a module drew {watts_text(top.module_draw_watts)} at a limit of "
                f"{watts_text(limit)}",
            )
        if top.module_draw_watts < high.draw_watts(gpu) * (1 - ERROR_RATIO):
            return False, f"a module drew {watts_text(top.module_draw_watts)}, less than its GPU"
        # A fall below a tenth is too small to compare.
        if (gpu_fall := high.draw_watts(gpu) - low.draw_watts(gpu)) < 0.1 * high.draw_watts(gpu):
            return None, "a GPU's draw did not fall at its lowest limit"
        falls.append((top.module_draw_watts - bottom.module_draw_watts, gpu_fall))

    # Judge the module that followed its GPU least.
    module_fall, gpu_fall = min(falls, key=lambda pair: pair[0] / pair[1])
    text = (
        f"a module's draw fell by {watts_text(module_fall)} when its GPU's fell by "
        f"{watts_text(gpu_fall)}"
    )
    if module_fall > MODULE_FALL_RATIO_MAX * gpu_fall:
        return None, f"{text}, so its other load changed too"
    return module_fall >= MODULE_FALL_RATIO_MIN * gpu_fall, text


def _check_meter(readings: Readings, result: Result | None) -> Finding:
    """Check that the node meter follows the GPUs' draw, includes it, and is not too late."""
    if result is None:
        return STOPPED
    if not (meter := readings.meter):
        return None, "nothing measures the whole node"
    meter_watts = [reading.node_watts for reading in meter]
    gpu_watts = [reading.gpus_watts for reading in meter]
    meter_swing = max(meter_watts) - min(meter_watts)
    gpu_swing = max(gpu_watts) - min(gpu_watts)
    text = (
        f"the meter moved by {watts_text(meter_swing)}, and the GPUs' draw by "
        f"{watts_text(gpu_swing)}"
    )
    if meter_swing < STUCK_RATIO * gpu_swing:
        if meter[-1].at_seconds - meter[0].at_seconds < METER_DELAY_SECONDS_MAX:
            return None, f"{text}, in under a minute; use a longer --hold"
        return False, text
    # The whole node cannot draw less than its GPUs.
    if fmean(meter_watts) < fmean(gpu_watts):
        return (
            False,
            f"the meter showed {watts_text(fmean(meter_watts))} for GPUs of "
            f"{watts_text(fmean(gpu_watts))}",
        )
    delay = result.node_meter["delay_seconds"] if result.node_meter else None
    if delay is not None and delay > METER_DELAY_SECONDS_MAX:
        return False, f"the node meter is {delay:.0f} s behind the GPUs"
    return True, text


def _check_reserve(readings: Readings, result: Result | None) -> Finding:
    if result is None:
        return STOPPED
    if (rest := result.measured.rest_watts) is None:
        return None, "there was no usable reading of the whole node"
    if rest > readings.reserve_watts:
        if result.is_upper_bound:  # an upper bound above the reserve proves no excess
            return None, "the steps were too short for the node meter; use a longer --hold"
        rest = result.metered_rest_watts or rest
    text = (
        f"non-GPU draw is {watts_text(rest)}, and the reserve {watts_text(readings.reserve_watts)}"
    )
    is_final = result.has_levelled_off and not result.is_rest_understated
    if rest <= readings.reserve_watts and not is_final:
        return None, f"{text}, but the fans may not have reached full speed"
    return rest <= readings.reserve_watts, text


def _check_disk(readings: Readings, result: Result | None) -> Finding:
    syncs = [
        seconds for phase in readings.phases if phase.name == DISK for seconds in phase.sync_seconds
    ]
    if not syncs:
        return (None, "no file could be written in the working directory") if result else STOPPED
    return max(syncs) < SYNC_SECONDS_MAX, f"the longest took {max(syncs):.3f} s"


# Each check's function, the assumption that it tests, and the remedy if that fails.
CHECKS: dict[str, tuple[Callable[[Readings, Result | None], Finding], str, str]] = {
    "access": (
        _check_access,
        "The agent can read and limit the hardware",
        "Run `esnode diagnostics` as the agent's user; it names the missing permission.",
    ),
    "calls": (
        _check_poll_time,
        "The median poll of all GPUs takes under 100 ms",
        "Enable persistence mode, and stop other programs that poll the GPUs.",
    ),
    "gpu_calls": (
        _check_gpu_poll_time,
        "The median poll of one GPU takes under 50 ms",
        "Enable persistence mode. If only one GPU is slow, check `esnode events` and reset it.",
    ),
    "bmc_calls": (
        _check_bmc_poll_time,
        "The median read of the BMC takes under 2 s",
        "Stop other programs that poll the BMC, or add a node meter. A peak may gain less.",
    ),
    "stalls": (
        _check_stalls,
        "The driver never stalls for over 1.5 s",
        "Job starts and budget cuts wait during a stall. Update the driver, or pin less memory.",
    ),
    "overhead": (
        _check_overhead,
        "Polls and writes cost a job under 1%",
        "Subtract this from the predicted gain, and keep static caps if none remains.",
    ),
    "settling": (
        _check_settling,
        "The lowest limit is reached within power_settle",
        "Set power_settle to the measured time. If that is unknown, repeat with a longer --hold, "
        "and check the GPU's power sensor and firmware.",
    ),
    "pulses": (
        _check_pulses,
        "Each second's draw stays within 5% of the limit",
        "Cover the excess with `esnode power margin set`.",
    ),
    "throttling": (
        _check_throttling,
        "Throttling shows in the flag or the draw",
        "Throttled GPUs would lose power. Keep static caps, or `esnode cluster freeze`.",
    ),
    "speed": (
        _check_speed,
        "Speed is at most 10 points below the assumed curve",
        "Predictions are too high for this load. If it is typical, set its power_speed_curve.",
    ),
    "clocks": (
        _check_clocks,
        "Clocks fall with the limit, and reveal a throttled GPU's demand",
        "Remove clock locks (`nvidia-smi -rgc`). Otherwise, the GPUs of a synchronous job may be "
        "balanced poorly; the budget still holds.",
    ),
    "module": (
        _check_module,
        "A superchip keeps its module limit, and its draw falls with the GPU's",
        "Add the difference, for each module, to power_rest_watts and the floor.",
    ),
    "meter": (
        _check_meter,
        "The node meter follows the whole node's draw within 60 s",
        "Reset the BMC, or configure a meter that covers every supply. Until then, set no peak.",
    ),
    "reserve": (
        _check_reserve,
        "The reserve covers the non-GPU draw",
        "Use the measured power_rest_watts and floor.",
    ),
    "disk": (
        _check_disk,
        "fsync takes under 1 s beside a large write",
        "Move state_dir to a disk that jobs do not write to.",
    ),
}


def _result_word(holds: bool | None) -> Literal["holds", "fails", "not measured"]:
    if holds is None:
        return "not measured"
    return "holds" if holds else "fails"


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
                result=_result_word(holds),
                evidence=evidence,
                remedy=remedy if holds is False else None,
            )
        )
    return checks
