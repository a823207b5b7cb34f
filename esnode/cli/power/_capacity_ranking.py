"""`esnode power capacity --by`: all racks, ranked by their gain."""

from collections.abc import Callable, Iterable, Iterator
from math import inf
from typing import TYPE_CHECKING, Any

from esnode.cli.power import _capacity_verdict as verdict
from esnode.cli.power._capacity_verdict import Document
from esnode.cli.power.capacity_screen import _fallback_lines
from esnode.cli.shared.text import UNKNOWN, fitted, table
from esnode.power.capacity._outlook import GROWTH_SPEED_RATIO
from esnode.sdk import InvalidRequest, Rejected

if TYPE_CHECKING:
    from esnode.display.html_page import Page

_HEAD = (
    "Rack",
    "Nodes",
    "GPUs",
    "Coverage",
    "Budget",
    "Highest draw",
    "Above budget",
    "Gain",
    "More nodes",
    "Set-up",
)
_LEGEND = (
    "The gain is in points of speed over static caps that are tuned to the budget; a point is 1 % "
    "of the speed without caps. Its range covers the measured speed curves. More nodes are those "
    f"that fit at {GROWTH_SPEED_RATIO:.0%} speed, beyond what such caps fit. For a rack's details "
    "and assumptions, add its name to the command."
)


def rank_racks(
    label: str, racks: Iterable[str], describe: Callable[[str], dict[str, Any]]
) -> dict[str, Any]:
    """Return the document of all racks. A rack that cannot be predicted has a reason instead."""
    found = []
    skipped = []
    for rack in racks:
        try:
            found.append(describe(rack))
        except (InvalidRequest, Rejected) as error:
            skipped.append({"rack": rack, "reason": " ".join(error.lines)})
    if not found:
        raise InvalidRequest(*dict.fromkeys(one["reason"] for one in skipped))
    found.sort(key=_benefit, reverse=True)
    return {"schema": "esnode.power_capacities/1", "by": label, "racks": found, "skipped": skipped}


def render_ranking(document: Document) -> str:
    """Render the ranking."""
    cells = table(
        [one.upper() for one in _HEAD], list(map(_row, document["racks"])), right=range(1, 9)
    )
    first, *conclusion = _conclusion(document)
    notes = "\n".join((*conclusion, "", *_notes(document)))
    return f"{first}\n\n{cells}\n\n{fitted(notes, indent=2)}"


def ranking_page(document: Document) -> "Page":
    """Return the ranking as an HTML page."""
    from esnode.display import html_page as html

    page = html.Page("Predicted gain of each rack", _conclusion(document))
    cells = html.table(_HEAD, map(_row, document["racks"]), right=range(1, 9))
    page.add("Racks", cells, html.paragraphs(_notes(document)))
    return page


def _chosen(rack: Document) -> Any:
    return rack["outlook"]["recommendation"]


def _benefit(rack: Document) -> tuple[float, int, float]:
    """Order racks by whole points of gain, and then by added nodes."""
    if (gain := _chosen(rack)["gain"]) is None:
        return -inf, 0, 0
    return round(gain["points"]), _more_nodes(rack) or 0, gain["points"]


def _more_nodes(rack: Document) -> int | None:
    """Return how many more nodes the recommended set-up fits than tuned static caps."""
    added = rack["outlook"].get("added_nodes")
    method = _chosen(rack)["method"]
    return added[method] - added["tuned_static"] if added and method else None


def _name(rack: Document) -> str:
    return rack["rack"] or "(no label)"


def _conclusion(document: Document) -> Iterator[str]:
    racks = document["racks"]
    times = [one["recording"][key] for one in racks if one["recording"] for key in ("from", "to")]
    period = f", from {min(times)} to {max(times)}" if times else ""
    yield f"Read {sum(len(one['demand']) for one in racks):,} nodes by {document['by']}{period}."
    if times:
        yield from verdict.short_record_warning(min(times), max(times))
    if best := next((one for one in racks if _chosen(one)["command"] and one["rack"]), None):
        yield f"Begin with {_name(best)}."
        yield from verdict.recommendation(best)
    elif any(_chosen(one)["method"] and one["rack"] for one in racks):
        yield "No set-up is recommended: the fallback is too low for each rack that would gain."
    elif any(one.get("is_part_assumed") for one in racks):
        yield "No set-up is recommended for a single rack; predict the domains named below."
    else:
        yield "esnode would not make any named rack faster than tuned static caps."


def _notes(document: Document) -> Iterator[str]:
    yield _LEGEND
    for rack in document["racks"]:
        yield from (f"{_name(rack)}: {line}" for line in _fallback_lines(rack))
        yield from (f"! {_name(rack)}: {warning}" for warning in rack.get("warnings", ()))
    yield from (f"! {_name(one)} is left out: {one['reason']}" for one in document["skipped"])


def _row(rack: Document) -> list[str]:
    read = rack["recording"]
    outlook = rack["outlook"]
    chosen = _chosen(rack)
    setup = "budget too low" if outlook["rows"][0]["missing_watts"] else "no gain"
    if rack.get("is_part_assumed"):
        setup = "row or feed binds"
    elif chosen["method"] and not chosen["command"]:
        setup = "fallback too low"
    elif chosen["method"]:
        is_peak = chosen["method"] == "peak"
        setup = (
            f"peak of {verdict.kilowatts(outlook['peak_watts'])}" if is_peak else "strict budget"
        )
        setup += ", calibrated" * outlook["is_after_calibration"]
        setup += ", limits lifted" * outlook["are_limits_lifted"]
    above = read and read["above_budget_seconds"]
    return [
        _name(rack),
        str(len(rack["demand"])),
        str(sum(node["gpus"] or 0 for node in rack["demand"])),
        verdict.percent(read and read["coverage_ratio"]),
        verdict.kilowatts(rack["budget_watts"]),
        verdict.kilowatts(read["highest_watts"]) if read else UNKNOWN,
        verdict.duration(above) if above else "never" if read else UNKNOWN,
        verdict.gain_range(chosen["gain"]) if chosen["gain"] else UNKNOWN,
        UNKNOWN if (count := _more_nodes(rack)) is None else str(count),
        setup,
    ]
