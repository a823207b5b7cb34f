"""The sentences that open the text and the page of `esnode power capacity`.

`NAMES` lists the ways to keep a budget that are compared. Gains are in points: a point is 1 %
of the speed without caps. The first row of a document's `outlook` describes the present nodes.

A *strict* budget bounds the sum of the caps at all times.
"""

from collections.abc import Iterator
from datetime import datetime, timedelta

from cluster.power.domain_ids import domain_id_of, domain_kind
from esnode.base.text import (
    UNKNOWN,
    counted,
    kilowatts_text,
    percent_text,
    rounded_duration,
    watts_text,
)
from esnode.model.documents.capacity import (
    Alternative,
    CapacityGain,
    CapacityOutlook,
    Method,
    RackCapacity,
    speed_of,
)
from esnode.power.forecast.outlook import GAIN_POINTS_MIN
from esnode.power.forecast.work_tally import BUSIEST_RATIO

_SHORT_RECORD = timedelta(hours=23)
"""Less than a day, because `--since 1d` covers slightly less."""
NAMES: dict[Method, str] = {
    "static": "static caps",
    "strict": "esnode",
    "tuned_static": "tuned caps",
    "best_fixed": "the best fixed limits",
    "peak": "esnode with the peak",
}
_PLAUSIBLE_WATTS_MIN = 500
"""A smaller budget was probably meant in kilowatts_text."""
_AMPLE_SPEED_RATIO = 0.985
"""Caps that leave more than this fraction of the speed leave nothing to gain."""
_CASES = {
    "uncalibrated": "Without calibration",
    "metered": "With a rack or node meters, if the nodes' other parts draw typical power",
    "unmetered": "Without a rack or node meters",
    "limits_kept": "With the present GPU limits kept",
    "least_demand": "At the lowest demand that the readings allow",
}
"""The words for the premises in `outlook["alternatives"]` that are shown.

`calibrated` is not among them. It extends the meters' lines to full load, which can miss either
way, so the advice on a strict budget states only a bound for that gain. `least_demand` covers
`never_capped`.
"""


def gain_range(gain: CapacityGain) -> str:
    """Format a gain's range over the measured speed curves."""
    low = round(gain["low_points"])
    high = round(gain["high_points"])
    return " to ".join(f"{points:+}" if points else "0" for points in sorted({low, high}))


def _minute(time: str) -> str:
    """Shorten an ISO 8601 time to "YYYY-MM-DD HH:MM"."""
    return time[:16].replace("T", " ")


def _was_overloaded(document: RackCapacity) -> bool:
    if has_minute_above_budget(document):
        return True
    return bool(document["recording"] and document["recording"]["above_budget_seconds"])


def speed_range(outlook: CapacityOutlook, method: Method) -> str:
    """Format the present nodes' speed, as a range if their demand is partly unknown."""
    ends = [outlook["rows"][0], *_least_demand(outlook)]
    speeds = sorted(speed for end in ends if (speed := speed_of(end, method)) is not None)
    return " to ".join(dict.fromkeys(map(percent_text, speeds))) or UNKNOWN


def _least_demand(outlook: CapacityOutlook) -> list[Alternative]:
    return [case for case in outlook.get("alternatives", ()) if case["case"] == "least_demand"]


def unknown_demand(document: RackCapacity) -> str:
    """Say which demand is unknown, if that changes a speed or the nodes that fit."""
    outlook = document["outlook"]
    if not any(
        case["added_nodes"] != outlook["added_nodes"]
        or any(" to " in speed_range(outlook, method) for method in NAMES)
        for case in _least_demand(outlook)
    ):
        return ""
    nodes = document["demand"]
    unread_gpus_count = sum(node.get("unread_gpus", 0) for node in nodes)
    unread_nodes_count = sum(node["source"] == "assumed" for node in nodes)
    counts = ((unread_nodes_count, "node"), (unread_gpus_count, "GPU"))
    unread = " and ".join(counted(count, noun) for count, noun in counts if count)
    causes = [f"readings of {unread} are missing"] if unread else []
    if not unread or outlook["are_limits_lifted"] or any(node["estimated_ratio"] for node in nodes):
        causes.append("power limits held GPUs back")
    return (
        f"Demand is partly unknown, because {' and '.join(causes)}. "
        "The advice is for the highest possible demand."
    )


def may_have_exceeded(document: RackCapacity) -> bool:
    """Whether the draw may have been above the budget at times that the readings do not show."""
    recording = document["recording"]
    return bool(recording and (recording.get("highest_watts_max") or 0) > document["budget_watts"])


def has_minute_above_budget(document: RackCapacity) -> bool:
    """Whether the agents recorded an overload that the sum of the slots may not show."""
    minute = document["recording"] and document["recording"].get("highest_minute")
    return bool(minute and minute["watts"] > document["budget_watts"])


def what_was_read(document: RackCapacity) -> Iterator[str]:
    """Yield the nodes, GPUs, period and coverage, if anything was recorded."""
    if recording := document.get("recording"):
        yield (
            f"Read {counted(recording['nodes'], 'node')} with "
            f"{counted(recording['gpus'], 'GPU')}, from {_minute(recording['from'])} to "
            f"{_minute(recording['to'])} UTC. Readings cover "
            f"{percent_text(recording['coverage_ratio'])} of that period."
        )


def recorded_draw(document: RackCapacity) -> Iterator[str]:
    """Yield the highest draw and the time above the budget."""
    recording = document.get("recording")
    if not recording:
        return
    if recording["metered_ratio"] > 0.95:
        basis = "metered"
    elif recording["metered_ratio"] > 0.05:
        basis = "partly metered"
    else:
        basis = "estimated from the GPUs"
    above = recording["above_budget_seconds"]
    bound = "its assumed part" if document.get("is_part_assumed") else "the budget"
    verdict = f"above {bound} for {rounded_duration(above)}" if above else f"never above {bound}"
    noun = domain_kind(domain_id_of(document["rack"])) if document["rack"] else "rack"
    highest = kilowatts_text(recording["highest_watts"])
    gaps = ""
    if recording["coverage_ratio"] < 0.99:
        verdict = verdict if above else f"not seen above {bound}"
        gaps = " The draw during gaps is unknown; a missing GPU or node counts at its mean."
    verdict = f"was {verdict}"
    if highest_watts_max := recording.get("highest_watts_max"):
        highest = f"{highest} to {kilowatts_text(highest_watts_max)}"
        gaps = ""
        if above:
            verdict = f"was above {bound} for at least {rounded_duration(above)}"
        elif may_have_exceeded(document):
            verdict = f"may have been above {bound}"
    if minute := recording.get("highest_minute"):
        side = "above" if has_minute_above_budget(document) else "within"
        slots_verdict = f", and were above it for {rounded_duration(above)}" if above else ""
        yield (
            f"The whole {noun} drew {kilowatts_text(minute['watts'])} for a minute, at about "
            f"{_minute(minute['at'])} UTC, which is {side} {bound}. Its slots together drew at "
            f"most {highest} ({basis}){slots_verdict}. The prediction omits any equipment without "
            "a slot: see `unaccounted` in `esnode power status`."
        )
        return
    yield (
        f"The highest draw was {highest} ({basis}), at "
        f"{_minute(recording['highest_at'])} UTC. The {noun} {verdict}.{gaps}"
    )


def growth(outlook: CapacityOutlook) -> Iterator[str]:
    """Yield how many nodes esnode can add, beside the best fixed limits."""
    if not (added := outlook.get("added_nodes")):
        return
    speed = percent_text(outlook["growth_speed_ratio"])
    if not any(added.values()):
        # The first row is for the present number of nodes.
        present = (speed_of(outlook["rows"][0], method) for method in NAMES)
        best = max((ratio for ratio in present if ratio is not None), default=None)
        if best is not None and round(best, 2) < outlook["growth_speed_ratio"]:
            is_range = any(" to " in speed_range(outlook, method) for method in NAMES)
            premise = "at the highest possible demand, " if is_range else ""
            yield (
                f"No more nodes fit: {premise}the present nodes reach at most {percent_text(best)} "
                f"speed, below the target of {speed}."
            )
        else:
            yield f"No more nodes fit at {speed} speed, with esnode or with fixed limits."
        return

    # Name the peak only if it fits more nodes than the strict budget does.
    strict_count = added["strict"]
    best_count = max(strict_count, added["peak"] or 0)
    setup = "a strict budget" if best_count else "esnode"
    if best_count > strict_count:
        setup = f"a peak of {kilowatts_text(outlook['peak_watts'])}"
        setup += f" ({strict_count or 'none'} with a strict budget)"
    fixed = NAMES["best_fixed"]
    fixed_count = added["best_fixed"] or 0
    # Lead with whatever fits most, so that the nodes do not falsely read as a gain of esnode.
    most = max(best_count, fixed_count)
    nodes = "1 more node fits" if most == 1 else f"{most or 'No'} more nodes fit"
    if fixed_count > best_count:
        yield f"{nodes} at {speed} speed with {fixed}, but {best_count or 'none'} with {setup}."
    elif best_count and fixed_count == best_count:
        yield f"{nodes} at {speed} speed, both with {fixed} and with {setup}."
    else:
        yield (
            f"{nodes} at {speed} speed with {setup}; {fixed} fit {fixed_count or 'no'} more at "
            "that speed."
        )


def _benefit(outlook: CapacityOutlook) -> str:
    """Compare the recommended set-up with the best fixed limits."""
    advice = outlook["recommendation"]
    if (gain := advice.get("best_fixed_gain") or advice["gain"]) is None:
        return ""
    points = round(gain["points"])
    if points >= GAIN_POINTS_MIN:
        return (
            f"The gain over {NAMES[gain['against']]} is {counted(points, 'point')} of speed "
            f"(range: {gain_range(gain)})."
        )
    added = outlook["added_nodes"]
    later = "It pays off once you add nodes."
    if gain["against"] != "best_fixed":
        return later
    comparison = f"are {counted(-points, 'point')} faster" if points < 0 else "do as well"
    caveat = (
        f"The best fixed limits {comparison}, but they keep the budget only while demand stays as "
        "it was."
    )
    if added[gain["method"]] <= added["best_fixed"]:
        return caveat
    return f"{later} {caveat}" if points < 0 else later


def recommendation(document: RackCapacity, *, with_steps: bool = True) -> Iterator[str]:
    """Yield the nodes that can be added, and the set-up to choose or why there is none."""
    outlook = document["outlook"]
    # The first row is for the present number of nodes.
    row = outlook["rows"][0]
    advice = outlook["recommendation"]
    if not (row["missing_watts"] or document.get("is_part_assumed")):
        yield from growth(outlook)

    # The first case that applies decides. A recommendation has a `method` if esnode would gain, and
    # a `command` if that set-up is also feasible.
    if row["missing_watts"]:
        yield (
            f"With {counted(row['nodes'], 'node')}, the budget is "
            f"{watts_text(row['missing_watts'])} too low even for the floors: the GPUs' lowest "
            "limits, plus a reserve for all other parts."
        )
        if unread_count := sum(node.get("unread_gpus", 0) for node in document["demand"]):
            yield f"The floors include {counted(unread_count, 'GPU')} without readings."
        if (watts := document["budget_watts"]) < _PLAUSIBLE_WATTS_MIN:
            yield f"The budget is in watts; did you mean {watts}kW?"
        elif "origin" in document and not outlook.get("is_after_calibration"):
            yield "Check that reserve, which is the non-GPU draw below; --rest changes it."
    elif document.get("is_part_assumed"):
        yield "No set-up is recommended for this rack alone: a budget above it binds first."
    elif advice["method"] and not advice["command"]:
        fallback = document["fallback"]
        assert fallback is not None  # the budget itself covers the floors
        yield (
            "No set-up is recommended: the fallback must be at least "
            f"{watts_text(fallback['lowest_watts'])}. Use fewer nodes or larger feeds."
        )
    elif advice["method"]:
        setup = "a strict budget"
        if advice["method"] == "peak":
            setup = f"a peak of {kilowatts_text(outlook['peak_watts'])}"
        benefit = _benefit(outlook)
        if advice.get("is_set"):
            yield f"The recommended set-up is already set: {setup}. {benefit}"
        else:
            yield f"Recommended: esnode with {setup}. {benefit}"
        for number, step in enumerate(advice["steps"] if with_steps else (), 1):
            yield f"{number}. {step}" if len(advice["steps"]) > 1 else step
    else:
        yield from _no_gain(document)
        if _was_overloaded(document):
            yield "The rack does need caps of either kind to keep this budget."
        if outlook["are_limits_lifted"]:
            yield "The present GPU limits hold work back; compare them with tuned caps."


def _no_gain(document: RackCapacity) -> Iterator[str]:
    """Explain a result without a recommendation: by the nodes that fit, or by its premise."""
    outlook = document["outlook"]
    fits = {method: count or 0 for method, count in outlook["nodes_that_fit"].items()}
    method: Method = "peak" if fits["peak"] > fits["strict"] else "strict"
    if fits[method] > max(fits["tuned_static"], outlook["rows"][0]["nodes"]):
        yield (
            f"If {percent_text(document['fit_speed_ratio'])} speed is enough, {NAMES[method]} fits "
            f"{fits[method]} nodes in all, and tuned caps fit {fits['tuned_static']}."
        )
        return
    cases = {other["case"]: other for other in outlook["alternatives"]}
    premise = "With the default reserve, " if "calibrated" in cases else ""
    if (metered := cases.get("metered")) and _gains_with_a_peak(metered):
        premise = "Without a rack or node meters, "
    yield f"{premise}esnode would not beat tuned caps, even with a peak."


def _gains_with_a_peak(case: Alternative) -> bool:
    """Whether, in this case, a peak is faster or fits more nodes than tuned caps."""
    peak_speed = case["peak_speed_ratio"] or 0
    static_speed = case["tuned_static_speed_ratio"] or 0
    points = round(100 * (peak_speed - static_speed))
    added = case["added_nodes"]
    return points > GAIN_POINTS_MIN or added["peak"] > added["tuned_static"]


def next_steps(document: RackCapacity) -> Iterator[str]:
    """Yield what to do now. A site without agents gets only the first step of its rollout."""
    advice = document["outlook"].get("recommendation", {})
    due = [step for step in advice.get("steps", []) if step not in advice.get("later_steps", [])]
    for index, step in enumerate(due[:1] if "origin" in document else due):
        yield f"{'Then' if index else 'Next'}: {step}"


def caveats(document: RackCapacity) -> Iterator[str]:
    """Yield the premises and costs without which the brief answer would mislead."""
    outlook = document["outlook"]
    row = outlook["rows"][0]
    yield from _premises(outlook)
    if worst := row.get("worst_job_speed_ratio"):
        yield f"The slowest job runs at {percent_text(worst)}. Short jobs and bursts can lose more."
    if outlook["method"] == "peak" and document["peak_watts"] is None:
        yield "The breakers must be rated for the proposed peak. A contract may forbid it."
    for case in outlook.get("alternatives", ()):
        speed = percent_text(case["peak_speed_ratio"])
        if case["case"] == "unmetered" and outlook["method"] == "peak" and row["speed_ratio"]:
            is_slower = speed != percent_text(row["speed_ratio"])
            cost = f"; without them, the speed is {speed}" if is_slower else ""
            yield f"This assumes a rack meter or node meters{cost}."
    for assumption in document.get("assumptions", ()):
        if assumption["option"] == "--rest":
            yield f"Non-GPU draw (--rest): {assumption['text']}."


def comparisons(document: RackCapacity) -> Iterator[str]:
    """Yield esnode against the best fixed limits, and then the results under other premises."""
    outlook = document["outlook"]
    row = outlook["rows"][0]
    yield from _premises(outlook)
    if (busiest := row.get("busiest_period_speed_ratio")) and row["speed_ratio"]:
        yield (
            f"With {counted(row['nodes'], 'node')}, {NAMES[outlook['method']]} runs at "
            f"{percent_text(row['speed_ratio'])} speed on average, and at "
            f"{percent_text(busiest)} in the busiest {percent_text(BUSIEST_RATIO)} of the time. "
            f"The slowest job runs at {percent_text(row['worst_job_speed_ratio'])}; "
            "one that lasts only seconds can lose more."
        )
    yield from _gains(document)
    yield from _nodes_that_fit(document)
    yield from _alternatives(outlook)


def _premises(outlook: CapacityOutlook) -> Iterator[str]:
    """Yield the changes to the rack that the results assume, if any."""
    premises = []
    caveat = ""
    if outlook.get("is_after_calibration"):
        premises.append("after calibration")
        caveat += " The calibrated reserve is estimated from the meters, and may turn out higher."
    if outlook.get("are_limits_lifted"):
        premises.append("with the present GPU limits lifted")
        caveat += " Demand above those limits is estimated."
    if premises:
        yield f"These results apply {', and '.join(premises)}.{caveat}"


def _gains(document: RackCapacity) -> Iterator[str]:
    """Compare the strict budget, and then the peak, with the best fixed limits for each."""
    outlook = document["outlook"]
    row = outlook["rows"][0]
    for gain in outlook.get("gains", ()):
        method = gain["method"]
        baseline = gain["against"]
        if baseline != ("best_fixed" if method == "peak" else "tuned_static"):
            continue
        points = round(gain["points"])
        subject = f"With {counted(row['nodes'], 'node')}, {NAMES[method]}"
        other = NAMES[baseline]
        spread = f"Range: {gain_range(gain)}."
        if points > GAIN_POINTS_MIN:
            yield f"{subject} is {points} points faster than {other}. {spread}"
        elif points < -GAIN_POINTS_MIN:
            yield f"{subject} is {-points} points slower than {other}. {spread}"
            if (method, baseline) == ("strict", "tuned_static"):
                yield "In exchange, it keeps the budget even if fans and CPUs draw their most."
        elif (speed_of(row, baseline) or 0) > _AMPLE_SPEED_RATIO:
            demand = "nearly all demand" if _was_overloaded(document) else "the demand"
            yield f"{subject} gains nothing over {other}: the budget covers {demand}."
            break  # those limits suffice, so a further comparison adds nothing
        else:
            yield f"{subject} gains nothing over {other}: too little power is unused when needed."


def _nodes_that_fit(document: RackCapacity) -> Iterator[str]:
    fits = document["outlook"].get("nodes_that_fit")
    if not fits:
        return
    counts = [
        f"{fits[key]} with {name}" for key, name in NAMES.items() if fits.get(key) is not None
    ]
    # The first two methods need no meters.
    metered = f" Relying on meters: {', '.join(counts[2:])}." if len(counts) > 2 else ""
    speed = percent_text(document["fit_speed_ratio"])
    yield f"Nodes that fit at {speed} speed: {', '.join(counts[:2])}.{metered}"
    if fits["strict"] and not fits["static"]:
        yield (
            f"With static caps, even a single node runs below {speed} speed, because its busy "
            "GPUs cannot use the watts of its idle GPUs."
        )


def _alternatives(outlook: CapacityOutlook) -> Iterator[str]:
    """Yield the speeds under each other premise, and the added nodes if they differ."""
    for case in outlook.get("alternatives", ()):
        if case["case"] not in _CASES:
            continue
        speeds = ((speed_of(case, key), name) for key, name in NAMES.items())
        text = ", ".join(
            f"{percent_text(ratio)} with {name}" for ratio, name in speeds if ratio is not None
        )
        missing = f"the budget is {watts_text(case['missing_watts'])} below what esnode reserves"
        added = case.get("added_nodes")
        if text and added and added != outlook.get("added_nodes"):
            speed = percent_text(outlook["growth_speed_ratio"])
            text += f". More nodes at {speed}: {added['strict']} with esnode"
            if added["peak"] is not None:
                text += f", {added['peak']} with the peak"
        yield f"{_CASES[case['case']]}: {text or missing}."


def short_record_warning(start: str, end: str) -> Iterator[str]:
    """Warn if the recorded period does not cover the daily cycle of the load."""
    if (span := datetime.fromisoformat(end) - datetime.fromisoformat(start)) < _SHORT_RECORD:
        yield (
            f"! The record spans only {rounded_duration(span.total_seconds())}, and may miss "
            "the busiest hours. Decide on a day or more."
        )
