"""The document of `esnode power capacity`.

The document predicts the speed of a rack's work under a budget, for its present nodes and for added
ones, under each method of `Outlook`.

Speeds are ratios to the speed without caps, and a gain is their difference in percentage *points*.
The top level of the document describes the rack as it is. The `outlook` describes the recommended
set-up, and lists alternatives to it. Where demand is unknown, all figures are for the upper end of
its range, and the alternative `least_demand` is for the lower end.
"""

import math
import shlex
from collections.abc import Callable, Mapping
from typing import get_args

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.feeds import BREAKER_RATIO
from cluster.power.ledger.layout import Layout
from esnode.base.text import watts_text
from esnode.base.times import utc_text
from esnode.model.documents.capacity import (
    CapacityGain,
    CapacityOutlook,
    CapacityRow,
    DemandSource,
    FallbackCapacity,
    Method,
    MethodSpeeds,
    RackCapacity,
    RackSizes,
    RecordedPeriod,
)
from esnode.model.documents.power import DomainStatus
from esnode.model.speed_curves import MEASURED
from esnode.power.forecast.comparison import FULL_SPEED_RATIO, Comparison
from esnode.power.forecast.domain_part import Setting
from esnode.power.forecast.outlook import (
    GROWTH_SPEED_RATIO,
    SPEED_ERROR_POINTS,
    Outlook,
    calibrated,
)
from esnode.power.forecast.prediction_cache import PredictionCache
from esnode.power.forecast.premises import is_held_by_site_limits, lifted, with_meters
from esnode.power.forecast.rack import (
    Demands,
    at_full_load,
    is_metered,
    node_slots,
    thinned,
    uncapped_watts,
    with_room_for,
)
from esnode.power.forecast.sampling import spread
from esnode.power.forecast.track import RackDraw
from esnode.sdk.forecast.capacity_feeds import compare_forms
from esnode.sdk.forecast.demand import NodeReading, known_demands
from esnode.sdk.forecast.demand_range import least_demands, with_unread_nodes_busy
from esnode.sdk.forecast.highest_minute import HighestMinute
from esnode.sdk.forecast.lost_feed import LostFeed, fitting_counts
from esnode.sdk.forecast.scenario import Scenario, demands_as_read, forecast_lost_feed
from esnode.sdk.forecast.strict_budget import (
    after_calibration,
    node_to_calibrate,
    peak_command,
    strict_advice,
)

_ROWS_MAX = 17
_METER_ERROR_RATIO = 1.05
_DRAWS_MAX = 400
_NO_FALLBACK = LostFeed()
_PAIRS: tuple[tuple[Method, Method], ...] = (
    ("strict", "static"),
    ("strict", "tuned_static"),
    ("peak", "tuned_static"),
    ("peak", "best_fixed"),
)
"""The gains that the document reports, each as (method, baseline)."""


def describe_capacity(
    rack: str,
    layout: Layout,
    budget_watts: int,
    peak_watts: int | None,
    readings: Mapping[NodeId, NodeReading],
    added: int | None,
    enforcement_problem: str | None = None,
    *,
    on_progress: Callable[[str], None] = lambda line: None,
    draw: RackDraw | None = None,
    minute: HighestMinute | None = None,
    lost_feed: LostFeed = _NO_FALLBACK,
    is_present: bool = False,
    present: DomainStatus | None = None,
) -> RackCapacity:
    """Predict each number of nodes, up to `added` more or the first that does not fit.

    `is_present` says that the rack has this budget, peak and fallback now. `present` is the rack's
    status, if it has a budget now.
    """
    setting = lost_feed.before(layout, budget_watts, peak_watts)
    nodes = [
        readings.get(slot.node_id) or NodeReading(name=slot.name, reason="not in the cluster")
        for slot in node_slots(layout)
        if slot.node_id is not None
    ]
    cache = PredictionCache()

    # An idle rack shows nothing about its demand, so assume that every GPU is busy.
    strict = Scenario(
        Setting(layout, budget_watts), readings, site_limits="as_read", is_thinned=True, cache=cache
    )
    is_idle = strict.expected.planned.speed_ratio is None
    readings = with_unread_nodes_busy(layout, readings)
    instants_ms = max((reading.instants_ms for reading in readings.values()), key=len)
    draws = list(zip(instants_ms, uncapped_watts(layout, demands_as_read(readings)), strict=False))
    demands = (at_full_load if is_idle else thinned)(demands_as_read(readings))

    # Predict the rack as it is configured, under its demand and under full load.
    expected = Comparison(
        layout,
        budget_watts,
        peak_watts,
        demands,
        lambda count: on_progress(f"predicting {count} nodes"),
        cache,
        burst_peak_watts=setting.burst_peak_watts,
    )
    busy = Comparison(layout, budget_watts, peak_watts, at_full_load(demands))

    # Predict the best set-up that the site could reach.
    best, outlook = _describe_outlook(
        rack,
        setting,
        readings,
        added=added,
        is_idle=is_idle,
        on_progress=on_progress,
        lost_feed=lost_feed,
        is_present=is_present,
        cache=cache,
    )
    fallback = None
    if lost_feed.watts:
        all_feeds = setting._replace(layout=best.layout)
        fallback = _describe_fallback(lost_feed, all_feeds, best.demands, added or 0)
    method: Method = "peak" if expected.has_peak else "strict"
    sizes = _describe_sizes(layout, budget_watts, expected, busy, added, method, lost_feed)
    # The measured error covers neither an assumed load nor an estimated reserve.
    is_assumed = is_idle or outlook["is_after_calibration"]
    is_error_known = not is_assumed and all(reading.is_error_known for reading in nodes)
    document: RackCapacity = {
        "schema": "esnode.power_capacity/1",
        "rack": rack,
        "budget_watts": budget_watts,
        "peak_watts": peak_watts,
        "is_peak_usable": None if peak_watts is None else True,
        "has_meters": is_metered(demands),
        "added_nodes_max": max(fitting_counts(layout, budget_watts), default=None),
        "is_full_load_assumed": is_idle,
        "enforcement_problem": enforcement_problem,
        "demand": [_describe_node(reading, draw) for reading in nodes],
        "rows": sizes["rows"],
        "nodes_that_fit": sizes["nodes_that_fit"],
        "fit_speed_ratio": FULL_SPEED_RATIO,
        "speed_error_points": SPEED_ERROR_POINTS if is_error_known else None,
        "outlook": outlook,
        "fallback": fallback,
        "recording": draw and _describe_recording(draw, minute, layout, budget_watts, nodes),
        "uncapped_draw": [
            {"at": utc_text(time_ms / 1000), "watts": round(watts)}
            for time_ms, watts in spread(draws, _DRAWS_MAX)
        ],
    }
    name = rack or "RACK"
    rating_watts = present.get("rating_watts") if present else None
    document["strict_budget_advice"] = strict_advice(
        name,
        setting,
        readings,
        rating_watts=rating_watts or best.peak_watts,  # one document proposes one peak
        peak_step=peak_command(name, budget_watts, has_breaker=bool(rating_watts)),
        is_in_force=present is not None,
        load="recorded",
        lifts_limits=outlook["are_limits_lifted"],
        cache=cache,
    )
    if lost_feed.rating is not None:
        document["second_feed"] = compare_forms(
            best.layout,
            lost_feed,
            best.demands,
            lambda count: on_progress(f"predicting {count} nodes"),
        )
    return document


def _describe_fallback(
    lost_feed: LostFeed, all_feeds: Setting, demands: Demands, added: int
) -> FallbackCapacity:
    """Predict the speed with a feed lost."""
    layout, watts, *_ = lost_feed.after(all_feeds)
    room = lost_feed.added_nodes_max(layout, watts)

    def speed(nodes: Demands, count: int) -> float | None:
        if room is None or count > room:
            return None
        return _rounded(forecast_lost_feed(lost_feed, all_feeds, nodes, count).planned.speed_ratio)

    return {
        "watts": watts,
        "lowest_watts": layout.lowest_budget_watts,
        "speed_ratio": speed(demands, 0),
        "full_load_speed_ratio": speed(at_full_load(demands), 0),
        "added_nodes_max": room,
        "added_nodes": added,
        "added_speed_ratio": speed(demands, added) if added else None,
    }


def _describe_sizes(
    layout: Layout,
    budget_watts: int,
    expected: Comparison,
    busy: Comparison,
    added: int | None,
    method: Method,
    lost_feed: LostFeed,
) -> RackSizes:
    def nodes_that_fit(name: Method) -> int | None:
        nodes = expected.nodes_at_full_speed(name)
        if nodes is None or not lost_feed.watts:
            return nodes
        return min(nodes, lost_feed.nodes_max(layout, budget_watts))

    fitting = fitting_counts(layout, budget_watts)
    counts = range((len(fitting) if added is None else added) + 1)
    shown = {*spread(counts, _ROWS_MAX), *(count for count in fitting[-1:] if count in counts)}
    return {
        "rows": [
            _row(layout, budget_watts, expected, busy, count, method) for count in sorted(shown)
        ],
        "nodes_that_fit": {name: nodes_that_fit(name) for name in get_args(Method)},
    }


def _describe_outlook(
    rack: str,
    setting: Setting,
    readings: Mapping[NodeId, NodeReading],
    *,
    added: int | None,
    is_idle: bool,
    on_progress: Callable[[str], None],
    lost_feed: LostFeed,
    is_present: bool,
    cache: PredictionCache,
) -> tuple[Outlook, CapacityOutlook]:
    """Predict the rack with the site's limits lifted, and then under other premises.

    Calibration is a premise only if the floors need it: the meters merely suggest its result.

    Return the main prediction and the `outlook` section of the document.
    """
    layout, budget_watts, peak_watts, burst_peak_watts = setting
    prepare = at_full_load if is_idle else thinned
    demands = prepare(known_demands(readings))
    uncalibrated = {
        key: node
        for key, node in demands.items()
        if readings[key].is_calibrated is False and not readings[key].follows_rack_meter
    }

    calibrated_layout, _ = calibrated(layout, demands, uncalibrated)
    lowest_watts = calibrated_layout.lowest_budget_watts
    can_calibrate = lowest_watts < layout.lowest_budget_watts
    must_calibrate = can_calibrate and budget_watts < layout.lowest_budget_watts

    def outlook(
        node_demands: Demands, peak: int | None, *, is_calibrated: bool = must_calibrate
    ) -> Outlook:
        slots, nodes = calibrated(layout, node_demands, uncalibrated if is_calibrated else {})
        return Outlook(
            slots,
            budget_watts,
            peak,
            nodes,
            lambda count: on_progress(f"predicting {count} nodes"),
            cache,
            burst_peak_watts=burst_peak_watts,
        )

    # Each alternative changes one premise of the main prediction.
    best = outlook(lifted(demands), peak_watts)
    alternatives = {}
    if must_calibrate:
        alternatives["uncalibrated"] = outlook(
            lifted(demands), best.peak_watts, is_calibrated=False
        )
    elif can_calibrate:
        alternatives["calibrated"] = outlook(lifted(demands), best.peak_watts, is_calibrated=True)
    if any(is_held_by_site_limits(node) for node in demands.values()):
        alternatives["limits_kept"] = outlook(demands, best.peak_watts)
    if any(reading.is_limit_guessed for reading in readings.values()):
        alternatives["never_capped"] = outlook(prepare(demands_as_read(readings)), best.peak_watts)
    if not is_idle and (least := least_demands(readings)):
        alternatives["least_demand"] = outlook(lifted(thinned(least)), best.peak_watts)
    if not is_metered(demands):
        alternatives["metered"] = outlook(with_meters(lifted(demands)), peak_watts)
    unmetered = {
        key: replace(node, meter=None)
        for key, node in demands.items()
        if readings[key].is_meter_assumed
    }
    if unmetered:
        alternatives["unmetered"] = outlook(lifted({**demands, **unmetered}), best.peak_watts)

    # Build the command that sets the recommended budget.
    chosen_method = best.best_method()
    shown_method: Method = "peak" if peak_watts or chosen_method == "peak" else "strict"
    busy = Comparison(best.layout, budget_watts, best.peak_watts, at_full_load(best.demands))
    command = f"esnode power budget set {shlex.quote(rack or 'RACK')} {budget_watts}W"
    breaker_command = f"{command} --breaker AMPS --volts V --phases N --peak breaker"
    if chosen_method == "peak":
        command += f" --peak {best.peak_watts}W"

    # `limit_watts` is the most that the caps may total: the peak if one is chosen, or else the
    # budget.
    limit_watts = (chosen_method == "peak" and best.peak_watts) or budget_watts
    lost_watts = lost_feed.caps_watts(limit_watts)
    has_fallback = lost_watts < limit_watts
    if has_fallback and lost_feed.peak_watts is None:  # a new budget keeps the breakers' ratings
        feeds = shlex.quote(",".join(lost_feed.feeds) or "A,B")
        fallback = f" --fallback {lost_watts}W --feeds {feeds}"
        command += fallback
        breaker_command += fallback
    is_feasible = chosen_method and lost_watts >= best.layout.lowest_budget_watts
    chosen_peak_watts = best.peak_watts if chosen_method == "peak" else None
    is_set = is_present and bool(chosen_method) and chosen_peak_watts == peak_watts

    baseline: Method = "tuned_static" if chosen_method == "strict" else "best_fixed"

    # List the operator's steps, in order.
    steps = []
    if must_calibrate:
        steps.append(f"Run {_calibration_step(readings, uncalibrated)}")
    if chosen_method == "peak" and unmetered:
        steps.append(
            "Unless every node has a power meter, configure the rack's PDU as a meter with "
            '`role = "rack"`. The prediction assumes one or the other.'
        )
    if has_fallback and not lost_feed.feeds:
        steps.append("Configure a meter for each feed, and use their IDs for A,B below.")
    if limit_watts > (lost_feed.peak_watts or BREAKER_RATIO * lost_watts):
        steps.append(
            f"Check that the breakers and UPSs can carry {watts_text(limit_watts)} with a feed "
            "lost, until the fallback applies."
        )
    if chosen_method == "peak" and not is_set and lost_feed.peak_watts is None:
        steps.append(
            f"Run `{breaker_command}`, with the figures of the circuit. The prediction needs a "
            f"rating of {watts_text(best.peak_watts)} or more; `--peak {best.peak_watts}W` in "
            "place of those options sets exactly that. First check that no contract or PDU alarm "
            f"forbids seconds above {watts_text(budget_watts)}."
        )
    elif not is_set:
        steps.append(f"Run `{command}`.")
    if "limits_kept" in alternatives:
        steps.append(
            'On every node, set `power_raise_limits = true` along with `power_control = "enforce"`.'
        )
    later_steps = []
    if can_calibrate and not must_calibrate:
        step = _calibration_step(readings, uncalibrated)
        later_steps.append(f"Later, to check the default reserve, run {step}")

    return best, {
        "is_after_calibration": must_calibrate,
        "are_limits_lifted": "limits_kept" in alternatives,
        "peak_watts": best.peak_watts,
        "method": shown_method,
        **_describe_sizes(best.layout, budget_watts, best, busy, added, shown_method, lost_feed),
        "growth_speed_ratio": GROWTH_SPEED_RATIO,
        "added_nodes": _added_nodes(best, lost_feed, limit_watts),
        "gains": [gain for pair in _PAIRS if (gain := _describe_gain(best, *pair))],
        "recommendation": {
            "method": chosen_method,
            "gain": _describe_gain(best, chosen_method or "peak", "tuned_static"),
            "best_fixed_gain": _describe_gain(best, chosen_method or "peak", baseline),
            "command": command if is_feasible else None,
            "steps": steps + later_steps if is_feasible else [],
            "later_steps": later_steps if is_feasible else [],
            "is_set": is_set,
        },
        "alternatives": [
            {
                "case": case,
                "missing_watts": max(0, other.layout.lowest_budget_watts - budget_watts),
                **_speeds(other, 0),
                "added_nodes": _added_nodes(other, lost_feed, limit_watts),
            }
            for case, other in alternatives.items()
        ],
    }


def _calibration_step(readings: Mapping[NodeId, NodeReading], uncalibrated: Demands) -> str:
    name = node_to_calibrate(readings[key] for key in uncalibrated)
    return (
        f"`esnode power calibrate --self-test --apply` on one node of each kind, such as {name}, "
        f"after `esnode cluster drain {name}`. For about half an hour, that node needs "
        '`power_control = "enforce"`, no GPU caps, and a circuit that carries its full load. '
        f"{after_calibration(name)}"
    )


def _added_nodes(outlook: Outlook, lost_feed: LostFeed, limit_watts: int) -> dict[Method, int]:
    """Count the nodes that each method can add. Their floors must also fit a fallback."""
    room = lost_feed.added_nodes_max(outlook.layout, limit_watts) or 0
    counts = {method: outlook.added_nodes(method) for method in get_args(Method)}
    return {method: count and min(count, room) for method, count in counts.items()}


def _describe_gain(outlook: Outlook, method: Method, baseline: Method) -> CapacityGain | None:
    if (gain := outlook.gain(method, baseline)) is None:
        return None
    by_curve = [round(points, 2) for points in gain.by_curve]
    return {
        "method": method,
        "against": baseline,
        "points": round(gain.points, 2),
        "low_points": min(by_curve),
        "high_points": max(by_curve),
        "points_by_curve": dict(zip(MEASURED, by_curve, strict=True)),
    }


def _describe_recording(
    draw: RackDraw,
    minute: HighestMinute | None,
    layout: Layout,
    budget_watts: int,
    nodes: list[NodeReading],
) -> RecordedPeriod:
    """Describe the whole period. Static loads count at their maximum."""
    static = sum(slot.floor_watts for slot in layout.slots if slot.is_static)
    watts = draw.watts
    stride = math.ceil(len(watts) / _DRAWS_MAX)
    read_counts = [
        len(node.demand.gpus) - node.unread_gpu_count
        for node in nodes
        if node.demand and node.period_ms
    ]
    maxima = ((step, max(watts[step : step + stride])) for step in range(0, len(watts), stride))
    steps_above_budget = sum(value > max(0, budget_watts - static) for value in watts)

    def time(step: int) -> str:
        return utc_text((draw.start_ms + step * draw.step_ms) / 1000)

    highest_watts_max = draw.highest_watts_max
    period: RecordedPeriod = {
        "nodes": len(read_counts),
        "gpus": sum(read_counts),
        "from": time(0),
        "to": time(len(watts)),
        "coverage_ratio": round(sum(draw.coverage.values()) / len(nodes), 4),
        "metered_ratio": round(draw.metered_ratio, 4),
        "step_seconds": draw.step_ms // 1000,
        "highest_watts": round(static + max(watts)),
        "highest_watts_max": round(static + highest_watts_max) if highest_watts_max else None,
        "highest_at": time(watts.index(max(watts))),
        "above_budget_seconds": steps_above_budget * draw.step_ms // 1000,
        "highest_draws": [
            {"at": time(step), "watts": round(static + highest) if highest else None}
            for step, highest in maxima
        ],
    }
    # Meters differ a little, which matters only if the verdict on the budget depends on it.
    explained_watts = _METER_ERROR_RATIO * period["highest_watts"]
    if not steps_above_budget:
        explained_watts = min(explained_watts, budget_watts)
    if minute and minute.watts > explained_watts:
        at = utc_text(minute.at_ms / 1000)
        period["highest_minute"] = {"at": at, "watts": round(minute.watts)}
    return period


def _describe_node(reading: NodeReading, draw: RackDraw | None) -> DemandSource:
    start = end = None
    if reading.period_ms:
        start, end = (utc_text(time_ms / 1000) for time_ms in reading.period_ms)
    gpus = reading.demand.gpus if reading.demand else ()
    return {
        "node": reading.name,
        "source": reading.source,
        "reason": reading.reason or None,
        "from": start,
        "to": end,
        "estimated_ratio": _rounded(reading.capped_ratio),
        "gpus": len(gpus) if reading.demand else None,
        "unread_gpus": reading.unread_gpu_count,
        "coverage_ratio": _rounded(draw.coverage.get(reading.name) if draw else None),
        "serving_gpus": sum(gpu.reserve_watts > 0 for gpu in gpus),
    }


def _row(
    layout: Layout,
    budget_watts: int,
    expected: Comparison,
    busy: Comparison,
    added: int,
    method: Method,
) -> CapacityRow:
    nodes = len(node_slots(layout)) + added
    prediction = expected.predict(method, added)
    speed = prediction.speed_ratio
    watts = prediction.gpu_watts
    return {
        "nodes": nodes,
        "added_nodes": added,
        "missing_watts": max(0, with_room_for(layout, added).lowest_budget_watts - budget_watts),
        "gpu_watts": None if watts is None else round(watts),
        "speed_ratio": _rounded(speed),
        "busiest_period_speed_ratio": _rounded(prediction.busiest_speed_ratio),
        "worst_job_speed_ratio": _rounded(prediction.worst_job_speed_ratio),
        "total_work_nodes": _rounded(None if speed is None else speed * nodes),
        "full_load_speed_ratio": _rounded(busy.predict(method, added).speed_ratio),
        **_speeds(expected, added),
    }


def _speeds(expected: Comparison, added: int) -> MethodSpeeds:
    def speed(method: Method) -> float | None:
        return _rounded(expected.predict(method, added).speed_ratio)

    return {
        "static_speed_ratio": speed("static"),
        "strict_speed_ratio": speed("strict"),
        "tuned_static_speed_ratio": speed("tuned_static"),
        "best_fixed_speed_ratio": speed("best_fixed"),
        "peak_speed_ratio": speed("peak"),
    }


def _rounded(value: float | None) -> float | None:
    return None if value is None else round(value, 4)
