"""The text and the HTML page of `esnode power capacity`.

The capacity document predicts a rack's speed with more nodes, under five *methods* of keeping the
budget, which `_MEANINGS` explains. Its `outlook` describes the recommended set-up, with one of its
`rows` for each number of nodes; the first row is the present rack. The module `verdict` words the
conclusions. The nodes' *floors* are their lowest caps, which must fit the budget.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from esnode.base.text import (
    UNKNOWN,
    counted,
    kilowatts_text,
    number,
    percent_text,
    rounded_duration,
    sentence_list,
    watts_text,
)
from esnode.cli.power.capacity import verdict
from esnode.cli.power.capacity.verdict import NAMES
from esnode.cli.shared.since import parse_since
from esnode.cli.shared.text import fitted
from esnode.model.documents.capacity import CapacityRow, DrawPoint, Method, RackCapacity, speed_of
from esnode.views.text.bars import ratio_bars
from esnode.views.text.text import labelled, table

if TYPE_CHECKING:
    from esnode.views.text.html_page import Page

_BASIS = (
    "Speeds are relative to no caps, and are means over the demand that was read.",
    "Added nodes are assumed to have the same hardware and load as the existing ones.",
)
_POINT = "A point is 1% of the speed without any caps."
_COLUMNS: dict[Method, str] = {
    "static": "STATIC",
    "strict": "ESNODE",
    "tuned_static": "TUNED",
    "best_fixed": "FIXED",
    "peak": "PEAK",
}
_MEANINGS: dict[Method, str] = {
    "static": "Equal, fixed GPU limits that keep the budget even if fans and CPUs draw their most",
    "strict": "The same guarantee (a strict budget), but unused watts move to busy GPUs",
    "tuned_static": "Equal, fixed GPU limits, raised until a fully busy rack draws the budget",
    "best_fixed": (
        "Fixed limits, raised until a fully busy rack draws the peak; they keep the budget only "
        "for this demand"
    ),
    "peak": "The draw may briefly reach {peak}; each minute's mean stays within the budget",
}
_FEED_FORMS = {
    "ordinary": "Within one feed's ratings",
    "a": "All feeds, within one breaker's rating",
    "b": "All feeds, with brief overload",
}
_HEADINGS = {
    **{
        column: NAMES[key].capitalize().replace("Esnode", "esnode")
        for key, column in _COLUMNS.items()
    },
    "GPU WATTS": "Watts per busy GPU",
    "IF ALL BUSY": "Speed if all are busy",
}


def render_capacity(document: RackCapacity) -> str:
    """Render the whole capacity document, as `--wide` shows it."""
    head, cells = _table(document)
    answer, *advice = _answer_first(document)
    chart = _speed_chart(document, _methods(document))
    sections = [
        _lines(f"CAPACITY of {_subject(document)}"),
        _lines(*_second_feed_lines(document)),  # present only if asked for
        "\n".join(filter(None, (_lines(answer), chart, _lines(*advice)))),
        _lines(*document["strict_budget_advice"]),
        _lines(*verdict.what_was_read(document)),
        table(head, cells, right=range(len(head) - 1)),
        _lines(
            *verdict.recorded_draw(document),
            *verdict.comparisons(document),
            *fallback_lines(document),
        ),
        _lines(*_demand_lines(document)),
        labelled(_legend(document)),
        _lines(*_BASIS, _POINT, *_range_lines(document)),
    ]
    if assumptions := document.get("assumptions"):
        rows = [[item["subject"], item["option"], item["text"]] for item in assumptions]
        sections.append(table(("ASSUMED", "CHANGE WITH", "VALUE"), rows))
    return "\n\n".join(filter(None, sections))


def render_summary(document: RackCapacity) -> str:
    """Render the answer, its warnings and the next step."""
    outlook = document["outlook"]
    answer, *advice = _answer_first(document, with_steps=False)
    methods: list[Method] = ["tuned_static", "strict"]
    if (outlook["recommendation"]["method"] or outlook["method"]) == "peak":
        methods = ["best_fixed", "peak"]
    elif outlook["method"] == "peak":  # the given peak is not recommended
        methods.append("peak")
    chart = _speed_chart(document, methods)
    # An indented line continues a warning.
    warnings = [line for line in _demand_lines(document) if line.startswith(("!", " "))]
    sections = [
        _lines(f"CAPACITY of {_subject(document)}"),
        _lines(*_second_feed_lines(document)),
        "\n".join(filter(None, (_lines(answer), chart, _lines(*advice)))),
        # A recommended peak is the way out already, and `--wide` has the other.
        _lines(*([] if methods == ["best_fixed", "peak"] else document["strict_budget_advice"])),
        _lines(
            *fallback_lines(document),
            *verdict.caveats(document),
            *verdict.what_was_read(document),
            *verdict.recorded_draw(document),
            *warnings,
        ),
        _lines(
            *verdict.next_steps(document),
            "Add --wide for all steps, node counts, set-ups and assumptions.",
        ),
    ]
    return "\n\n".join(filter(None, sections))


def capacity_page(document: RackCapacity) -> Page:
    """Return the capacity document as an HTML page."""
    from esnode.views.text import html_page as html

    notes = _demand_lines(document)
    answer, *advice = _answer_first(document)
    page = html.Page(f"Predicted capacity of {_subject(document)}", [answer], is_headline=True)
    speeds = [
        (name, round(100 * speed)) for name, speed in _present_speeds(document, _methods(document))
    ]
    page.add(_speed_heading(document), html.speed_bars(speeds))
    page.add("What to do", html.paragraphs([*advice, *document["strict_budget_advice"]]))
    # Notes that start with "! " are cautions, and go here. The others go under Assumptions.
    cautions = (f"Caution: {line[2:]}" for line in notes if line.startswith("! "))
    basis = (*verdict.what_was_read(document), *verdict.recorded_draw(document), *cautions)
    page.add("What this rests on", html.paragraphs(basis))
    page.add("With a feed lost", html.paragraphs(fallback_lines(document)))
    page.add("With a second feed", html.paragraphs(_second_feed_lines(document)))

    methods = _methods(document)
    legend = _legend(document)
    rows = document["outlook"]["rows"]
    setups = [
        [_HEADINGS[column], verdict.speed_range(document["outlook"], name), text]
        for name, (column, text) in zip(methods, legend, strict=False)
    ]
    page.add(
        "Ways to keep the budget",
        html.table(("Set-up", "Speed", "What it does"), setups, right=(1,)),
        html.paragraphs(
            [*verdict.comparisons(document), " ".join((_POINT, *_range_lines(document)))]
        ),
    )
    page.add("Demand against the budget", *_draw_chart(document))

    # Node counts without a speed cannot be charted.
    rows = [row for row in rows if row["speed_ratio"] is not None]
    colours = {
        "static": html.PALE_GREY,
        "strict": html.PALE_BLUE,
        "tuned_static": html.GREY,
        "best_fixed": html.RED,
        "peak": html.BLUE,
    }
    work = {
        NAMES[name]: (
            colours[name],
            [(row["nodes"], row["nodes"] * (speed_of(row, name) or 0)) for row in rows],
        )
        for name in methods
    }
    nodes = [row["nodes"] for row in rows]
    chart = html.line_chart(
        work, x_title="Nodes", y_title="Work, in uncapped nodes", x_labels=nodes
    )
    head, cells = _table(document)
    cells = [[cell.replace("floors do not fit", "too many") for cell in row] for row in cells]
    _, total_work_meaning = legend[-1]
    page.add(
        "Work against the number of nodes",
        chart if len(rows) > 1 else "",
        html.table(
            [_HEADINGS.get(title, title.capitalize()) for title in head],
            cells,
            right=range(len(head) - 1),
        ),
        html.paragraphs([f"Total work: {total_work_meaning}."]),
    )

    assumed = [
        [item["subject"], item["text"], item["option"]] for item in document.get("assumptions", ())
    ]
    page.add(
        "Assumptions",
        html.table(("Subject", "Assumed value", "Option to change it"), assumed) if assumed else "",
        html.paragraphs([*_BASIS, *(line for line in notes if not line.startswith("! "))]),
    )
    return page


def _answer_first(document: RackCapacity, *, with_steps: bool = True) -> list[str]:
    """Order the recommendation. It leads with the nodes that fit or, if none does, the gain."""
    lines = list(verdict.recommendation(document, with_steps=with_steps))
    outlook = document["outlook"]
    added = outlook.get("added_nodes")
    is_feasible = bool(outlook.get("recommendation", {}).get("command"))
    if added and not any(added.values()) and is_feasible and lines[1:]:
        no_room, gain, *steps = lines
        lines = [gain, no_room, *steps]
    answer, *advice = lines or [""]
    return [f"{verdict.unknown_demand(document)} {answer}".strip(), *advice]


def _speed_chart(document: RackCapacity, methods: list[Method]) -> str:
    labels = {NAMES[method]: verdict.speed_range(document["outlook"], method) for method in methods}
    bars = [(name, speed, labels[name]) for name, speed in _present_speeds(document, methods)]
    return f"{_speed_heading(document)}:\n{ratio_bars(bars)}" if bars else ""


def _present_speeds(document: RackCapacity, methods: list[Method]) -> list[tuple[str, float]]:
    """Return the speed of the present nodes under each set-up that fits."""
    row = document["outlook"]["rows"][0]
    speeds = ((NAMES[method], speed_of(row, method)) for method in methods)
    return [(name, speed) for name, speed in speeds if speed is not None]


def _speed_heading(document: RackCapacity) -> str:
    count = document["outlook"]["rows"][0]["nodes"]
    nodes = "1 node" if count == 1 else f"{count:,} nodes"
    heading = f"Speed of {nodes}, relative to no caps"
    points = document.get("speed_error_points")
    return f"{heading} (±{points} points)" if points else heading


def _lines(*lines: str) -> str:
    return fitted("\n".join(lines), indent=2)


def _draw_chart(document: RackCapacity) -> tuple[str, str]:
    """Return the chart of the draw against the budget, and its notes."""
    from esnode.views.text import html_page as html

    def points(draws: list[DrawPoint]) -> html.Points:
        return [(parse_since(draw["at"]), draw["watts"]) for draw in draws]

    recording = document.get("recording")
    series = {}
    notes = []
    if not recording or any(node["estimated_ratio"] for node in document["demand"]):
        series["Without caps (sampled estimate)"] = (
            html.PALE_BLUE,
            points(document["uncapped_draw"]),
        )
    if recording:
        draws = recording["highest_draws"]
        # The last value is repeated at the end of the recording, so that its interval is drawn.
        series["Highest draw"] = html.BLUE, points([*draws, {**draws[-1], "at": recording["to"]}])
        step = rounded_duration(recording["step_seconds"])
        notes.append(f"Each interval shows its highest mean over {step}. A gap has no readings.")

    # The budget and the peak are horizontal lines from the first time to the last.
    times = sorted(at for _, line_points in series.values() for at, _ in line_points)
    for name, colour, watts in (
        ("Budget", html.RED, document["budget_watts"]),
        ("Peak", html.PALE_GREY, document["peak_watts"]),
    ):
        if watts:
            series[name] = colour, [(at, watts) for at in times[:1] + times[-1:]]
    return html.power_chart(series), html.paragraphs(notes)


def _second_feed_lines(document: RackCapacity) -> Iterator[str]:
    for row in document.get("second_feed", ()):
        peak = f" with a peak of {watts_text(row['peak_watts'])}" if row["peak_watts"] else ""
        subject = f"{_FEED_FORMS[row['form']]} ({watts_text(row['budget_watts'])}{peak})"
        if row["one_feed_speed_ratio"] is None:
            yield f"{subject}: the floors do not fit one feed."
            continue
        text = f"{subject}: {counted(row['nodes'], 'node')} at {percent_text(row['speed_ratio'])}"
        if row["form"] != "ordinary" or row["one_feed_speed_ratio"] != row["speed_ratio"]:
            text += f", or {percent_text(row['one_feed_speed_ratio'])} with a feed lost"
        if row["form"] == "b":
            text += ". A lost feed can overload the other breaker for seconds"
        yield f"{text}."
    if "second_feed" in document and "origin" in document:
        yield (
            "A recording shows no phases or banks. A node that is alone on one gains little from "
            "brief overload."
        )


def fallback_lines(document: RackCapacity) -> Iterator[str]:
    """Yield what the rack can do with a feed lost."""
    if not (fallback := document.get("fallback")):
        return
    opening = f"With a feed lost ({watts_text(fallback['watts'])})"
    room = fallback["added_nodes_max"]
    if room is None:
        yield f"{opening}, the floors do not fit: they need {watts_text(fallback['lowest_watts'])}."
    else:
        plural = "" if room == 1 else "s"
        yield (
            f"{opening}, the present nodes run at {percent_text(fallback['speed_ratio'])}, or "
            f"{percent_text(fallback['full_load_speed_ratio'])} if all are busy. At their lowest "
            f"limits, {room or 'no'} more node{plural} would fit within the fallback."
        )
    if speed := fallback["added_speed_ratio"]:
        added_count = fallback["added_nodes"]
        yield f"With {added_count} more and a feed lost, nodes run at {percent_text(speed)}."


def _range_lines(document: RackCapacity) -> Iterator[str]:
    if gain := document["outlook"].get("recommendation", {}).get("gain"):
        curves = gain["points_by_curve"]
        yield f"A range covers {len(curves)} measured curves of GPU speed against power."
        yield "Bursts between readings, as in LLM serving, are missed; such work would slow more."


def _subject(document: RackCapacity) -> str:
    name = f"rack {document['rack']}" if document["rack"] else "the recorded nodes"
    if ":" in name:  # another kind of domain, such as row:a
        name = document["rack"]
    peak = f", peak {watts_text(document['peak_watts'])}" if document["peak_watts"] else ""
    return f"{name} at {watts_text(document['budget_watts'])}{peak}"


def _methods(document: RackCapacity) -> list[Method]:
    """Return the methods to show: the first two always, and the others if they have a result."""
    row = document["outlook"]["rows"][0]
    return [key for index, key in enumerate(NAMES) if index < 2 or speed_of(row, key) is not None]


def _table(document: RackCapacity) -> tuple[list[str], list[list[str]]]:
    """Return the header and the cells of the table of node counts."""
    rows = document["outlook"]["rows"]
    fallback = document.get("fallback")
    methods = _methods(document)

    def exceeds_fallback(row: CapacityRow) -> bool:
        if not fallback:
            return False
        room = fallback["added_nodes_max"]
        return room is None or row["added_nodes"] > room

    fitting = [row for row in rows if not (row["missing_watts"] or exceeds_fallback(row))]
    best = max(fitting, key=lambda row: row["total_work_nodes"] or 0, default=None)

    def remark(row: CapacityRow) -> str:
        if row["missing_watts"]:
            return f"floors do not fit: {watts_text(row['missing_watts'])} missing"
        if exceeds_fallback(row):
            return "floors exceed the fallback"
        if document["enforcement_problem"] and not row["added_nodes"]:
            return "not enforced now"
        return "most work" if row is best and len(fitting) > 1 else ""

    cells = [
        [
            str(row["nodes"]),
            f"+{row['added_nodes']}" if row["added_nodes"] else "none",
            *(percent_text(speed_of(row, name)) for name in methods),
            number(row["gpu_watts"]),
            UNKNOWN if row["total_work_nodes"] is None else f"{row['total_work_nodes']:.2f}",
            percent_text(row["full_load_speed_ratio"]),
            remark(row),
        ]
        for row in rows
    ]
    speeds = (_COLUMNS[name] for name in methods)
    return ["NODES", "ADDED", *speeds, "GPU WATTS", "TOTAL WORK", "IF ALL BUSY", ""], cells


def _legend(document: RackCapacity) -> list[tuple[str, str]]:
    outlook = document["outlook"]
    methods = _methods(document)
    peak = kilowatts_text(outlook["peak_watts"] or 0)
    legend = [(_COLUMNS[name], _MEANINGS[name].format(peak=peak)) for name in methods]
    method = outlook.get("method", methods[-1])
    shown = "esnode without a peak" if method == "strict" else NAMES[method]
    return [
        *legend,
        ("GPU WATTS", "The mean draw of a busy GPU"),
        ("IF ALL BUSY", "The speed if every GPU demands its maximum"),
        ("TOTAL WORK", f"Nodes times speed. The last three columns describe {shown}"),
    ]


def _demand_lines(document: RackCapacity) -> list[str]:
    """Say where the demand came from, with a `!` before each line that weakens the result."""
    nodes = document["demand"]
    lines = []
    if recorded := [node for node in nodes if node["source"] == "history"]:
        start = min(node["from"] or "" for node in recorded)
        end = max(node["to"] or "" for node in recorded)
        lines.append(f"Recorded demand of {len(recorded)}/{len(nodes)} nodes, {start} to {end}.")
        lines += verdict.short_record_warning(start, end)
    else:
        lines.append("! No demand is recorded, so this rests on a single reading.")
    if origin := document.get("origin"):
        lines.append(f"Source: {origin}.")
    lines += (f"! {warning}" for warning in document.get("warnings", ()))

    # Nodes without a recording share a line if they have the same source and reason.
    groups: dict[tuple[str, str | None], list[str]] = {}
    for node in nodes if "origin" not in document else ():  # a recording's warnings name them
        if node["source"] != "history":
            groups.setdefault((node["source"], node["reason"]), []).append(node["node"])
    for (source, reason), names in groups.items():
        basis = "! Full load assumed for"
        if source == "present":  # without any record, the first line has warned already
            basis = "! Present demand of" if recorded else "Present demand of"
        lines.append(f"{basis} {sentence_list(names)}: {reason}.")
    if serving := [node for node in nodes if node.get("serving_gpus")]:
        count = sum(node["serving_gpus"] for node in serving)
        where = sentence_list([node["node"] for node in serving])
        lines.append(f"Includes the present serving reserve of {counted(count, 'GPU')} on {where}.")
    if problem := document["enforcement_problem"]:
        lines.append(f"! Rack {document['rack']}: {problem}.")
        lines.append(
            "  The prediction assumes enforced caps; `esnode power status` shows the real draw."
        )
    if document["is_full_load_assumed"]:
        lines.append("! The GPUs were idle, so full load is assumed instead.")
    if document.get("has_meters") is False:
        lines.append("Under a peak, nodes without a node or rack meter count their whole reserve.")

    # A fraction below 1% is shown as 1%, because 0% would deny the estimate.
    capped = [
        f"{node['node']} ({percent_text(max(0.01, node['estimated_ratio']))} of samples)"
        for node in nodes
        if node["estimated_ratio"]
    ]
    if capped:
        lines.append(f"Demand is estimated where the draw was capped: {sentence_list(capped)}.")
    return lines
