"""What a preview adds to its table: the site's own limits, a peak, and compute-bound work."""

from collections.abc import Iterable, Iterator, Mapping
from math import ceil

from cluster.base.ids import NodeId
from cluster.power.ledger.commands import MILLION
from esnode.base.text import sentence_list, watts_text
from esnode.power.forecast.forecast import Forecast, gain_over
from esnode.power.forecast.rack import is_metered, node_slots
from esnode.sdk.forecast.demand import NodeReading
from esnode.sdk.forecast.strict_budget import strict_advice

_NOTABLE_RATIO = 0.03
"""Compute-bound work is mentioned if its slowdown exceeds the typical one by this much."""
_KEPT_RATIO = 0.99
"""GPU limits count as kept if they stay at or above this part of the site's."""
_PEAK_STEP_WATTS = 100


def compute_bound_note(expected: Forecast) -> Iterator[str]:
    """Give the slowdown of a job with `load: compute`, unless the site has measured its curve."""
    if all(node.speed_curve for node in expected.demands.values()):
        return
    busy = expected.at_full_load()
    typical = busy.slowdown_ratio() or 0.0
    compute = busy.with_load("compute").slowdown_ratio() or 0.0
    if compute > typical + _NOTABLE_RATIO:
        yield (
            "These figures are for typical training. Compute-bound work on every GPU slows by "
            f"about {compute:.0%}."
        )


def peak_advice(
    name: str,
    expected: Forecast,
    readings: Mapping[NodeId, NodeReading],
    rating_watts: int | None,
    *,
    is_in_force: bool,
) -> Iterable[str]:
    """Say what a strict budget costs, or else what a higher peak would gain."""
    if expected.setting.peak_watts:
        return breaker_note(expected, rating_watts)
    return strict_advice(
        name,
        expected.setting,
        readings,
        rating_watts=rating_watts,
        peak_step="add `--peak breaker`" if rating_watts else "add `--peak {watts}W`",
        is_in_force=is_in_force,
    )


def breaker_note(expected: Forecast, rating_watts: int | None) -> Iterator[str]:
    """Give the speed with the breaker's rating as the peak, if that is faster."""
    setting = expected.setting
    if not rating_watts or rating_watts <= (setting.peak_watts or setting.budget_watts):
        return

    peaked = expected.under(setting._replace(peak_watts=rating_watts))
    effects = []
    for load, without_rating, with_rating in (
        ("at the present load", expected, peaked),
        ("at full load", expected.at_full_load(), peaked.at_full_load()),
    ):
        planned = without_rating.slowdown_ratio()
        possible = with_rating.slowdown_ratio()
        # Compare the slowdowns as they are printed, in whole percent.
        if planned is not None and possible is not None and round(possible, 2) < round(planned, 2):
            effects.append(f"{possible:.0%} {load}")
    if effects:
        yield f"With `--peak breaker`, the slowdown would be {' and '.join(effects)}."


def site_limit_warnings(
    expected: Forecast, readings: Mapping[NodeId, NodeReading], rating_watts: int | None
) -> Iterator[str]:
    """Say whether the budget lowers the site's GPU limits, and what lifting them would gain."""
    if not (names := [reading.name for reading in readings.values() if reading.limited]):
        return
    busy = expected.at_full_load(fills_slots=False)
    site_watts = busy.now.gpu_watts or 0.0
    planned_watts = busy.planned.gpu_watts or 0.0
    if planned_watts < _KEPT_RATIO * site_watts:
        yield (
            f"! At full load, this lowers GPU limits from the site's {watts_text(site_watts)} to "
            f"{watts_text(planned_watts)}. "
            f"{_peak_advice(expected, readings, site_watts, rating_watts)}"
        )
    lifting = gain_over(expected.lifted, expected.planned)
    points = round(lifting.points) if lifting else 0
    gain = ""
    if points > 1:
        gain = f"; without them, the present load would run {points} points faster"
    yield (
        f"! The site's own GPU limits stay in force on {sentence_list(names)}{gain}. No GPU rises "
        "above them unless you set `power_raise_limits = true` and every node enforces."
    )


def _peak_advice(
    expected: Forecast,
    readings: Mapping[NodeId, NodeReading],
    site_watts: float,
    rating_watts: int | None,
) -> str:
    """Name the peak that covers the site's limits, and say whether it would keep them."""
    setting = expected.setting
    layout = setting.layout
    slots = node_slots(layout)
    highest = {
        key: reading.demand.highest_watts for key, reading in readings.items() if reading.demand
    }
    above_floors = [
        max(0.0, highest[slot.node_id] - slot.floor_watts)
        for slot in slots
        if slot.node_id and slot.node_id in highest
    ]
    # Slots without a reading count as the mean of the others.
    allowed_watts = layout.charged_watts + sum(above_floors) * len(slots) / len(above_floors)
    # Add the margin, which is in parts per million of the result.
    needed_watts = allowed_watts * MILLION / (MILLION - layout.charged_margin_ppm)
    peak_watts = _PEAK_STEP_WATTS * ceil(needed_watts / _PEAK_STEP_WATTS)
    opening = f"With fans and CPUs, the site's limits already allow {allowed_watts / 1000:,.1f} kW"
    option = f"`--peak {peak_watts / 1000:g}kW`"
    if rating_watts and peak_watts > rating_watts:
        return f"{opening}; a peak that keeps them would exceed the breaker's rating."
    if not is_metered(expected.demands):
        return f"{opening}; {option} would permit them, but needs a rack or node meters."
    peaked = expected.under(setting._replace(peak_watts=peak_watts))
    peaked_watts = peaked.at_full_load(fills_slots=False).planned.gpu_watts or 0.0
    if peaked_watts >= _KEPT_RATIO * site_watts:
        return f"{opening}; {option} keeps them, if the breaker can carry that."
    return (
        f"{opening}; {option} permits them, if the breaker can carry that. But by the present "
        f"draw, the budget would still hold them to {watts_text(peaked_watts)}. Agents "
        "overestimate that draw for some minutes after they start."
    )
