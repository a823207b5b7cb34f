"""`esnode power capacity --by`: all racks, ranked by their gain.

Each rack's entry is the document that `esnode power capacity RACK` builds. Its *gain* is over the
best fixed limits, in points: a point is 1 % of the speed without caps.
"""

from collections.abc import Callable, Iterable, Iterator
from math import inf
from typing import TYPE_CHECKING

from esnode.base.inputs.errors import shortened_list
from esnode.base.text import UNKNOWN, kilowatts_text, percent_text, rounded_duration
from esnode.cli.power.capacity import verdict
from esnode.cli.power.capacity.screen import fallback_lines
from esnode.cli.shared.text import fitted
from esnode.model.documents.capacity import (
    CapacityRanking,
    RackCapacity,
    Recommendation,
    RecordedPeriod,
    SkippedRack,
)
from esnode.power.forecast.outlook import GROWTH_SPEED_RATIO
from esnode.sdk import InvalidRequest, Rejected
from esnode.views.text.text import table

if TYPE_CHECKING:
    from esnode.views.text.html_page import Page

_HEAD = (
    "Rack", "Nodes", "GPUs", "Coverage", "Budget", "Highest draw", "Above budget", "Gain",
    "More nodes", "Set-up",
)  # fmt: skip
_LEGEND = (
    "The gain is in points of speed over the best fixed limits for the same demand; a point is "
    "1 % of the speed without caps. Its range covers the measured speed curves. More nodes are "
    f"those that fit at {GROWTH_SPEED_RATIO:.0%} speed, beyond what such limits fit. For a rack's "
    "details and assumptions, add its name to the command."
)


def rank_racks(
    label: str, racks: Iterable[str], describe: Callable[[str], RackCapacity]
) -> CapacityRanking:
    """Return the document of all racks. A rack that cannot be predicted has a reason instead."""
    predicted = []
    skipped: list[SkippedRack] = []
    for rack in racks:
        try:
            predicted.append(describe(rack))
        except (InvalidRequest, Rejected) as error:
            skipped.append({"rack": rack, "reason": " ".join(error.lines)})
    if not predicted:
        raise InvalidRequest(*dict.fromkeys(entry["reason"] for entry in skipped))
    predicted.sort(key=_benefit, reverse=True)
    return {
        "schema": "esnode.power_capacities/1",
        "by": label,
        "racks": predicted,
        "skipped": skipped,
    }


def render_ranking(document: CapacityRanking) -> str:
    """Render the ranking."""
    header = [title.upper() for title in _HEAD]
    cells = table(header, list(map(_row, document["racks"])), right=range(1, 9))
    first, *conclusion = _conclusion(document)
    notes = "\n".join((*conclusion, "", *_notes(document)))
    return f"{first}\n\n{cells}\n\n{fitted(notes, indent=2)}"


def ranking_page(document: CapacityRanking) -> Page:
    """Return the ranking as an HTML page."""
    from esnode.views.text import html_page as html

    page = html.Page("Predicted gain of each rack", _conclusion(document))
    cells = html.table(_HEAD, map(_row, document["racks"]), right=range(1, 9))
    page.add("Racks", cells, html.paragraphs(_notes(document)))
    return page


def _recommendation(rack: RackCapacity) -> Recommendation:
    return rack["outlook"]["recommendation"]


def _benefit(rack: RackCapacity) -> tuple[float, int, float]:
    """Order racks by whole points of gain, and then by added nodes."""
    if (gain := _recommendation(rack)["best_fixed_gain"]) is None:
        return -inf, 0, 0
    return round(gain["points"]), _more_nodes(rack) or 0, gain["points"]


def _more_nodes(rack: RackCapacity) -> int | None:
    """Return how many more nodes the recommended set-up fits than the best fixed limits."""
    added = rack["outlook"]["added_nodes"]
    advice = _recommendation(rack)
    if not (advice["method"] and (gain := advice["best_fixed_gain"])):
        return None
    return added[gain["method"]] - added[gain["against"]]


def _name(rack: RackCapacity | SkippedRack) -> str:
    return rack["rack"] or "(no label)"


def _conclusion(document: CapacityRanking) -> Iterator[str]:
    """Yield what was read, and then the first rack with a recommendation, or why there is none."""
    racks = document["racks"]
    recordings = [rack["recording"] for rack in racks if rack["recording"]]
    times = [time for recording in recordings for time in (recording["from"], recording["to"])]
    period = f", from {min(times)} to {max(times)}" if times else ""
    yield f"Read {sum(len(rack['demand']) for rack in racks):,} nodes by {document['by']}{period}."
    if times:
        yield from verdict.short_record_warning(min(times), max(times))

    # A recommendation has a `method` if esnode would gain, and a `command` if it is also feasible.
    feasible = [rack for rack in racks if _recommendation(rack)["command"] and rack["rack"]]
    if best := next((rack for rack in feasible if not _recommendation(rack).get("is_set")), None):
        yield f"Begin with {_name(best)}."
        yield from verdict.recommendation(best)
    elif feasible:
        yield "Each rack that can gain already has its recommended budget and peak."
    elif any(_recommendation(rack)["method"] and rack["rack"] for rack in racks):
        yield "No set-up is recommended: the fallback is too low for each rack that would gain."
    elif any(rack.get("is_part_assumed") for rack in racks):
        yield "No set-up is recommended for a single rack; predict the domains named below."
    else:
        yield "esnode would not make any named rack faster than tuned caps."


def _notes(document: CapacityRanking) -> Iterator[str]:
    yield _LEGEND
    for rack in document["racks"]:
        yield from (f"{_name(rack)}: {line}" for line in fallback_lines(rack))
        yield from (f"! {_name(rack)}: {warning}" for warning in rack.get("warnings", ()))
    if unknown := [_name(rack) for rack in document["racks"] if verdict.unknown_demand(rack)]:
        yield (
            f"Demand is partly unknown in {shortened_list(sorted(unknown))}, so the figures there "
            "are for the highest possible demand."
        )
    for skipped in document["skipped"]:
        yield f"! {_name(skipped)} is left out: {skipped['reason']}"


def _row(rack: RackCapacity) -> list[str]:
    recording = rack["recording"]
    gain = _recommendation(rack)["best_fixed_gain"]
    more_nodes = _more_nodes(rack)
    return [
        _name(rack),
        str(len(rack["demand"])),
        str(sum(node["gpus"] or 0 for node in rack["demand"])),
        percent_text(recording["coverage_ratio"] if recording else None),
        kilowatts_text(rack["budget_watts"]),
        kilowatts_text(recording["highest_watts"]) if recording else UNKNOWN,
        _time_above_budget(rack, recording) if recording else UNKNOWN,
        verdict.gain_range(gain) if gain else UNKNOWN,
        UNKNOWN if more_nodes is None else str(more_nodes),
        _setup(rack),
    ]


def _time_above_budget(rack: RackCapacity, recording: RecordedPeriod) -> str:
    seconds = recording["above_budget_seconds"]
    if seconds:
        return rounded_duration(seconds)
    if verdict.has_minute_above_budget(rack):
        return "at least 1 min"
    return "possibly" if verdict.may_have_exceeded(rack) else "never"


def _setup(rack: RackCapacity) -> str:
    """Name the recommended set-up, or say why there is none."""
    outlook = rack["outlook"]
    recommended = _recommendation(rack)
    if rack.get("is_part_assumed"):
        return "row or feed binds"
    if not recommended["method"]:
        return "budget too low" if outlook["rows"][0]["missing_watts"] else "no gain"
    if not recommended["command"]:
        return "fallback too low"
    setup = "strict budget"
    if recommended["method"] == "peak":
        setup = f"peak of {kilowatts_text(outlook['peak_watts'])}"
    if outlook["is_after_calibration"]:
        setup += ", calibrated"
    if outlook["are_limits_lifted"]:
        setup += ", limits lifted"
    return setup
