"""What a strict budget costs, and the two ways to get that speed back.

A *strict* budget has no peak. It bounds the sum of the caps, and each cap sets aside the node's
*reserve*: the most that its fans and CPUs could draw. A *calibration* replaces the default reserve
by a measured one, and the budget stays strict. A *peak* lets the GPUs use whatever the reserve
leaves, at the price of seconds above the budget. So no peak is as safe as a strict budget, and the
advice always states its conditions.

`power capacity`, the previews of `budget set` and `site plan`, and `why` all print this advice.
"""

import shlex
from collections.abc import Iterable, Mapping
from dataclasses import replace
from math import ceil, floor, inf
from typing import Literal, NamedTuple

from cluster.base.ids import NodeId
from cluster.power.feeds import BREAKER_RATIO
from esnode.base.text import counted, watts_text
from esnode.power.forecast.calibration import freed_watts_max
from esnode.power.forecast.demand import SLOPE_MAX, SLOPE_MIN
from esnode.power.forecast.domain_part import Setting
from esnode.power.forecast.forecast import Forecast, gain_over
from esnode.power.forecast.model import work_watts
from esnode.power.forecast.outlook import with_lower_reserves
from esnode.power.forecast.prediction_cache import PredictionCache
from esnode.power.forecast.premises import with_meter_slope
from esnode.power.forecast.rack import Demands, is_metered, node_slots
from esnode.sdk.forecast.demand import NodeReading, known_demands
from esnode.sdk.forecast.demand_range import least_demands
from esnode.sdk.forecast.scenario import Scenario

NOTABLE_RATIO = 0.02
"""A strict budget that slows a fully busy rack by less than this gets no advice."""
_WORK_SECONDS_MIN = 120
"""Fans and meters follow a load late, so a shorter record of work supports no gain."""
_ERROR_POINTS = 2.0
"""What a gain's range allows for the forecast's own error, beside the spread of the curves."""
_LEAST_RECOVERED_RATIO = 0.5
"""A calibration's load can heat a node more than the recorded work did, and so free fewer watts."""


class StatedGain(NamedTuple):
    """A gain of speed, in whole points. A figure is None if it is not known.

    Without `points`, the gain is only a range or an upper bound. Without `high_points`, its error
    is unknown.
    """

    points: int | None
    low_points: int | None
    high_points: int | None

    def __str__(self) -> str:
        if self.points is None and self.low_points is not None:
            return f"{self.low_points} to {self.high_points} points of speed"
        count = self.high_points if self.points is None else self.points
        assert count is not None  # a cost has an estimate or a bound
        bound = "at most" if self.points is None else "about"
        spread = "" if self.low_points is None else f" ({self.low_points} to {self.high_points})"
        return f"{bound} {counted(count, 'point')} of speed{spread}"


class StrictCost(NamedTuple):
    """The figures of the advice. A gain is None if no readings support one."""

    full_load_slowdown_ratio: float
    has_work: bool
    """Whether enough work is recorded to state a gain."""
    can_calibrate: bool
    calibration_gain: StatedGain | None
    peak_watts: int | None
    """None if the breakers leave no room for a peak."""
    peak_gain: StatedGain | None


def strict_cost(
    setting: Setting,
    readings: Mapping[NodeId, NodeReading],
    rating_watts: int | None = None,
    cache: PredictionCache | None = None,
    *,
    lifts_limits: bool = False,
) -> StrictCost | None:
    """Return None for a budget that has a peak, costs next to nothing, or is below the floors.

    Without the breakers' full rating, the peak is the usual 1.25 times the budget. With
    `lifts_limits`, the site's own GPU limits no longer apply.
    """
    if setting.peak_watts or setting.budget_watts < setting.layout.lowest_budget_watts:
        return None
    scenario = Scenario(
        setting,
        readings,
        site_limits="lifted" if lifts_limits else "kept",
        is_thinned=True,
        cache=cache,
    )
    strict, demands = scenario.expected, scenario.demands
    slowdown_ratio = strict.at_full_load().slowdown_ratio() or 0.0
    if slowdown_ratio < NOTABLE_RATIO:
        return None
    has_work = _work_seconds(demands) >= _WORK_SECONDS_MIN

    is_error_known = all(reading.is_error_known for reading in readings.values())
    uncalibrated = {key: readings[key] for key in demands if not readings[key].is_calibrated}
    calibration_gain = None
    if has_work and uncalibrated:
        calibration_gain = _calibration_gain(strict, uncalibrated, is_error_known=is_error_known)

    peak_watts = rating_watts or round(BREAKER_RATIO * setting.budget_watts)
    # Beside a fallback, a peak would rely on the agents' reaction to a lost feed.
    has_room = peak_watts > setting.budget_watts and setting.burst_peak_watts == inf
    peak_gain = None
    if has_work and has_room:
        peaked = strict.under(setting._replace(peak_watts=peak_watts))
        peak_gain = _peak_gain(peaked, strict, is_error_known=is_error_known)
        if peak_gain and (least := least_demands(readings)):
            least = scenario.prepared(least)
            after, before = (replace(end, demands=least) for end in (peaked, strict))
            peak_gain = _between(peak_gain, _stated_gain(after, before))
    return StrictCost(
        full_load_slowdown_ratio=slowdown_ratio,
        has_work=has_work,
        can_calibrate=bool(uncalibrated),
        calibration_gain=calibration_gain,
        peak_watts=peak_watts if has_room else None,
        peak_gain=peak_gain,
    )


def strict_advice(
    name: str,
    setting: Setting,
    readings: Mapping[NodeId, NodeReading],
    *,
    rating_watts: int | None = None,
    peak_step: str,
    is_in_force: bool,
    load: Literal["present", "recorded"] = "present",
    lifts_limits: bool = False,
    cache: PredictionCache | None = None,
) -> list[str]:
    """Return the cost of a strict budget and its ways out, a line each; empty if there is no cost.

    `peak_step` tells the reader how to set a peak, and may contain `{watts}`. `is_in_force` says
    that the rack is capped now. `load` says what the `readings` cover: the jobs that run now, or a
    whole period. Their gains differ if the work has changed.
    """

    def sentence(gain: StatedGain | None) -> str:
        subject = "With the present GPU limits lifted, the" if lifts_limits else "The"
        return f"{subject} {load} load would gain {gain}." if gain else ""

    cost = strict_cost(setting, readings, rating_watts, cache, lifts_limits=lifts_limits)
    if cost is None:
        return []
    lines = [
        f"The budget of {name} is strict, so it always sets aside a reserve for fans and CPUs. "
        "If every GPU demanded its maximum power, work would run "
        f"{cost.full_load_slowdown_ratio:.0%} slower."
    ]
    if cost.can_calibrate:
        step = _calibration_step(setting, readings.values(), is_in_force=is_in_force)
        lines.append(
            "- Calibrate that reserve, which is an uncalibrated default; the budget stays strict. "
            f"{step} {sentence(cost.calibration_gain)}"
        )
    if cost.peak_watts:
        step = peak_step.replace("{watts}", str(cost.peak_watts))
        excess = (
            f"no contract or PDU alarm forbids seconds above {watts_text(setting.budget_watts)}"
        )
        # An assumed rating is only an example. A lower peak may gain as much.
        lines.append(
            f"- Allow a peak, if the breakers are rated for {watts_text(cost.peak_watts)} and "
            f"{excess}: {step}."
            if rating_watts
            else f"- Allow a peak, up to the breakers' full rating, if {excess}. For the usual "
            f"rating of {BREAKER_RATIO:g} times the budget, {step}."
        )
        if not is_metered(known_demands(readings)):
            lines[-1] += " A fully busy rack gains only with a power meter."
        lines[-1] += f" {sentence(cost.peak_gain)}"
        if cost.peak_gain and cost.calibration_gain:
            lines[-1] += " The two gains overlap."
    if len(lines) > 1 and not cost.has_work:
        lines.append(
            f"To see the gain, run `esnode power capacity {shlex.quote(name)} --budget "
            f"{setting.budget_watts}W` once the usual work has run for a few minutes."
        )
    return [line.rstrip() for line in lines]


def peak_command(name: str, budget_watts: int, *, has_breaker: bool) -> str:
    """Return the `peak_step` for a budget that is set by the command."""
    peak = "breaker" if has_breaker else "{watts}W"
    return f"run `esnode power budget set {shlex.quote(name)} {budget_watts}W --peak {peak}`"


def excess_notice(name: str, setting: Setting, strict_step: str) -> str:
    """Say that a peak lets the draw exceed the stated watts."""
    return (
        f"With the peak, {name} will draw more than {watts_text(setting.budget_watts)} for "
        f"seconds at a time. If a contract or a PDU's alarm allows no excess, {strict_step}."
    )


def may_exceed_budget(setting: Setting, readings: Mapping[NodeId, NodeReading]) -> bool:
    """Whether a budget has a peak, and its loads could draw more than the budget or are unknown."""
    if not setting.peak_watts:
        return False
    watts: float = setting.layout.charged_watts
    for slot in node_slots(setting.layout):
        reading = readings.get(slot.node_id) if slot.node_id else None
        watts += reading.demand.highest_watts if reading and reading.demand else inf
        watts -= slot.floor_watts
    return watts > setting.budget_watts


def _peak_gain(peaked: Forecast, strict: Forecast, *, is_error_known: bool) -> StatedGain | None:
    """The range covers every plausible slope of the meters, which a steady load does not show."""
    gain = _stated_gain(peaked, strict)
    if gain is None or not is_error_known:
        return gain and gain._replace(low_points=None, high_points=None)
    variants = (
        replace(peaked, demands=with_meter_slope(peaked.demands, slope))
        for slope in (SLOPE_MIN, SLOPE_MAX)
    )
    gains = [gain, *filter(None, (_stated_gain(variant, strict) for variant in variants))]
    return gain._replace(
        low_points=min(other.low_points or 0 for other in gains),
        high_points=max(other.high_points or 0 for other in gains),
    )


def _between(most: StatedGain, least: StatedGain | None) -> StatedGain:
    """Join the gains at both ends of a demand that is partly unknown.

    Each end is a forecast, so the range also allows for the forecast's error.
    """
    low, high = sorted((most.points or 0, (least and least.points) or 0))
    if low == high:
        return most
    return StatedGain(None, max(0, floor(low - _ERROR_POINTS)), ceil(high + _ERROR_POINTS))


def _calibration_gain(
    strict: Forecast, uncalibrated: Mapping[NodeId, NodeReading], *, is_error_known: bool
) -> StatedGain | None:
    """Return only an upper bound, unless the meters have shown every node's draw at full load."""
    freed_watts = {}
    for key, reading in uncalibrated.items():
        if reading.other_draw is None or not _has_node_meter(reading):
            return None
        freed_watts[key] = freed_watts_max(strict.demands[key], reading.other_draw)
    layout, demands = with_lower_reserves(strict.setting.layout, strict.demands, freed_watts)
    after = replace(strict, demands=demands).under(strict.setting._replace(layout=layout))
    gain = _stated_gain(after, strict, _LEAST_RECOVERED_RATIO)
    if gain is None or (is_error_known and all(map(_shows_full_reserve, uncalibrated.values()))):
        return gain
    return gain._replace(points=None, low_points=None)


def _shows_full_reserve(reading: NodeReading) -> bool:
    """Whether the meter saw full load. A capped CPU's share of the draw is not recorded."""
    has_capped_cpu = bool(reading.floor_parts and reading.floor_parts["cpus_watts"])
    return bool(reading.other_draw and reading.other_draw.is_at_full_load and not has_capped_cpu)


def _calibration_step(
    setting: Setting, readings: Iterable[NodeReading], *, is_in_force: bool
) -> str:
    """A calibration lowers the reserve only on a node with a meter, and without a cap."""
    nodes = [reading for reading in readings if reading.demand and not reading.is_calibrated]
    if not any(_has_node_meter(node) or node.is_meter_assumed for node in nodes):
        return (
            "That needs a node meter. Without one, add up the ratings of a node's other parts, and "
            "set the total as `power_rest_watts`."
        )
    when = "before you set the budget"
    if is_in_force:
        demands = [node.demand for node in nodes if node.demand]
        needed_watts = max(demand.highest_watts - demand.floor_watts for demand in demands)
        fits = needed_watts <= setting.layout.spare_watts(setting.budget_watts)
        when = "while the other nodes are idle" if fits else "outside this budget and its caps"
    name = node_to_calibrate(nodes)
    return (
        f"On one node of each kind, such as {name}, {when}, run `esnode cluster drain {name}` and "
        "`esnode power calibrate --apply -- LOAD_COMMAND`, which must load all GPUs and the CPUs "
        f"for 25 minutes. {after_calibration(name)}"
    )


def node_to_calibrate(uncalibrated: Iterable[NodeReading]) -> str:
    """Return one node's name, quoted for a shell. Only a node with a meter lowers its reserve."""
    node = min(uncalibrated, key=lambda reading: (not _has_node_meter(reading), reading.name))
    return shlex.quote(node.name)


def after_calibration(name: str) -> str:
    """Return the steps that apply a calibration, and return its node to service."""
    return (
        "Give the printed settings to the others, restart the agents, and run "
        f"`esnode cluster undrain {name}`."
    )


def _has_node_meter(reading: NodeReading) -> bool:
    has_meter = reading.demand is not None and reading.demand.meter is not None
    return has_meter and not (reading.is_meter_assumed or reading.follows_rack_meter)


def _work_seconds(demands: Demands) -> float:
    """Return the longest time for which any GPU's work is recorded."""
    gpus = (gpu for node in demands.values() for gpu in node.gpus)
    return max(
        (sum(step.seconds for step in gpu.steps if work_watts(gpu, step)) for gpu in gpus),
        default=0.0,
    )


def _stated_gain(after: Forecast, before: Forecast, least_ratio: float = 1.0) -> StatedGain | None:
    gain = gain_over(after.planned, before.planned)
    if gain is None:
        return None
    return StatedGain(
        points=round(gain.points),
        low_points=floor(least_ratio * min(gain.by_curve) - _ERROR_POINTS),
        high_points=ceil(max(gain.by_curve) + _ERROR_POINTS),
    )
