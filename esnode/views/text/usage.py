"""The usage report as a table with notes, for `esnode report` and the web view."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from esnode.base.inputs.errors import shortened_list
from esnode.base.inputs.ranges import range_list
from esnode.base.text import UNKNOWN, number
from esnode.model.documents.report import (
    ReportCopy,
    ReportFigures,
    ReportNode,
    ReportRow,
    UsageReport,
)

_NAMES_SHOWN = 5
_AT_LEAST = ">="
_UNKNOWN_RATIO = 0.01
"""A smaller part without readings, such as an agent's restart, does not mark a row."""
_FIGURES = (
    "GPU-H",
    "UNUSED H",
    "CHARGE",
    "KWH",
    "COST",
    "CO2 KG",
    "CAPPED H",
    "SLOWDOWN",
    "SAVED KWH",
)
_OPTIONAL_FIGURES = ("CHARGE", "COST", "CO2 KG", "SAVED KWH")
"""These need a price, a carbon intensity or a policy. An empty column is omitted."""
_LATENCY_HEADINGS = ("TTFT MS", "TPOT MS")
_HEADINGS = {name: name for name in (*_FIGURES, *_LATENCY_HEADINGS)}
_LATENCY_NOTE = (
    "TTFT and TPOT are the inference servers' own mean times to the first token, and for each "
    "later token."
)


def usage_table(document: UsageReport) -> tuple[list[str], list[list[str]], range]:
    """Return the header, the rows and the numeric columns."""
    by = document["by"]
    labels = ["JOB", "KIND", "ID", "USER"] if by == "job" else [by.upper()]
    rows = [[*row_labels(row)[: len(labels)], *_figures(row)] for row in document["rows"]]
    rows.append(["TOTAL", *[""] * (len(labels) - 1), *_figures(document["total"])])
    header = [*labels, *_FIGURES]
    if _has_latency(document):
        position = header.index("CAPPED H") + 1
        header[position:position] = _LATENCY_HEADINGS
        latencies = [*map(_latencies, document["rows"]), (None, None)]  # the total has no latencies
        for cells, pair in zip(rows, latencies, strict=True):
            cells[position:position] = (
                number(seconds and 1000 * seconds, digits=0) for seconds in pair
            )
    shown = [
        position
        for position, heading in enumerate(header)
        if heading not in _OPTIONAL_FIGURES or any(row[position] != UNKNOWN for row in rows)
    ]
    header, *rows = ([cells[position] for position in shown] for cells in (header, *rows))
    return header, rows, range(len(labels), len(header))


def _latencies(row: ReportRow) -> tuple[float | None, float | None]:
    return row.get("first_token_seconds"), row.get("next_token_seconds")


def _has_latency(document: UsageReport) -> bool:
    if document["by"] == "account":  # a bill
        return False
    return any(_latencies(row) != (None, None) for row in document["rows"])


def row_labels(row: ReportRow) -> list[str]:
    """Return a row's name, kind, ID and user."""
    if row["kind"] in ("idle", "unobserved", "unmanaged"):
        return [f"({row['kind']})", "", "", ""]
    # An esnode job is shown by the last 8 characters of its ID.
    job_id = (row["id"] or "")[-8:] if row["kind"] == "esnode" else row["id"] or ""
    is_repeated = job_id == row["name"] or not job_id
    kind = "pod" if row["kind"] == "kubernetes" else row["kind"]
    return [row["name"] or "(unknown)", kind, "" if is_repeated else job_id, row["user"] or UNKNOWN]


def unused_hours_text(row: ReportFigures) -> str:
    """Format the unused GPU-hours, marked if they are only a lower bound."""
    return _partial_sum(row, row.get("unused_gpu_hours"), row.get("use_unknown_gpu_hours"))


def _partial_sum(row: ReportFigures, value: float | None, unknown_hours: float | None) -> str:
    """Format a sum, marked as a lower bound if it leaves out a notable part of the row's time."""
    is_partial = value is not None and (unknown_hours or 0.0) > _UNKNOWN_RATIO * row["gpu_hours"]
    return (_AT_LEAST if is_partial else "") + amount_text(value)


def figure_cells(row: ReportFigures) -> dict[str, str]:
    """Return a row's or the total's figures, by column name."""
    return dict(zip(_FIGURES, _figures(row), strict=True))


def _figures(row: ReportFigures) -> list[str]:
    def apportioned(value: float | None, unknown_hours: float = 0.0) -> str:
        estimate_mark = "~" if row["is_estimated"] and value is not None else ""
        return estimate_mark + _partial_sum(row, value, unknown_hours)

    def money(value: float | None, unknown_hours: float = 0.0) -> str:
        currency = f" {row['currency']}" if row["currency"] and value is not None else ""
        return apportioned(value, unknown_hours) + currency

    unmetered_hours = row["unmetered_gpu_hours"]
    slowdown = row["slowdown_ratio"]
    mark = "*" if row.get("is_slowdown_measured") else ""
    return [
        apportioned(row["gpu_hours"]),
        unused_hours_text(row),
        money(row.get("charge")),
        apportioned(row["energy_kilowatt_hours"], unmetered_hours),
        money(row["cost"], unmetered_hours),
        apportioned(row["carbon_kilograms"], unmetered_hours),
        _partial_sum(row, row["capped_gpu_hours"], row.get("capped_unknown_gpu_hours")),
        UNKNOWN if slowdown is None else f"{mark}{slowdown:.0%}",
        amount_text(row["saved_kilowatt_hours"]),
    ]


def amount_text(value: float | None) -> str:
    """Format with two decimals, or more if a small amount would look like zero."""
    if value and abs(value) < 0.0001:
        return "-0.0001" if value < 0 else "0.0001"
    return number(value, digits=4 if value and abs(value) < 0.01 else 2)


def _sources(document: UsageReport) -> list[ReportNode]:
    return [*document["nodes"], *document.get("copies", ())]


def oldest_record(document: UsageReport) -> str:
    """Return the hour of the oldest record on any node; empty if there is none."""
    # The times are UTC text in ISO 8601, which sorts chronologically.
    return min(filter(None, (node["recorded_since"] for node in _sources(document))), default="")


class WholeNodes(NamedTuple):
    """The energy of the whole nodes, including their GPUs, as text."""

    kilowatt_hours: str
    cost: str
    """Empty unless all of that energy has a price in one currency."""
    who: str


def whole_nodes(document: UsageReport) -> WholeNodes | None:
    """Add up the nodes whose energy is known; None if there are none."""
    sources = _sources(document)
    known = [node for node in sources if node.get("node_kilowatt_hours") is not None]
    if not known:
        return None
    mark = "~" if any(node["is_node_estimated"] for node in known) else ""
    energy = sum(node["node_kilowatt_hours"] or 0.0 for node in known)
    costs = [cost for node in known if (cost := node.get("node_cost")) is not None]
    currency, *other_currencies = {node.get("currency") for node in known}
    cost_text = ""
    if len(costs) == len(known) and not other_currencies:
        cost_text = f"{mark}{amount_text(sum(costs))} {currency or ''}".rstrip()
    names = {node["name"] for node in sources}
    names |= document["unreachable"].keys() - document.get("removed", {}).keys()
    known_count = len({node["name"] for node in known})
    who = "the node" if len(names) == 1 else f"{known_count}/{len(names)} nodes"
    return WholeNodes(mark + amount_text(energy), cost_text, who)


def copy_notes(document: UsageReport) -> Iterator[str]:
    """Yield which usage comes from copies, up to when each is complete, and what is lost."""
    answered = {node["name"] for node in document["nodes"]}
    copies = [copy for copy in document.get("copies", ()) if copy["complete_until"]]
    last_ends = _copied_until(document)

    def loss(copy: ReportCopy, end: str) -> str:
        if copy["is_final"]:
            return ""
        if copy["name"] in answered or copy["complete_until"] != last_ends[copy["name"]]:
            return f"Usage from {end} until the node began a new usage file is lost."
        if copy["is_node_down"]:
            return f"Usage after {end} is lost unless the node returns with its disk."
        return f"Usage after {end} is lost, because the copy does not end with a clean stop."

    for copy in copies[:_NAMES_SHOWN]:
        usage = "earlier usage" if copy["name"] in answered else "usage"
        yield (
            f"The {usage} of {copy['name']} comes from a copy on {copy['holder']}, which is "
            f"complete up to {copy['complete_until']}. {loss(copy, 'that time')}"
        ).rstrip()
    if others := copies[_NAMES_SHOWN:]:
        names = range_list(list(dict.fromkeys(copy["name"] for copy in others)), 32)
        earliest = min(copy["complete_until"] or "" for copy in others)
        yield f"The usage of {names} comes from copies, all complete at least up to {earliest}."
        names_by_loss: dict[str, list[str]] = {}
        for copy in others:
            if text := loss(copy, "the copy's end"):
                names_by_loss.setdefault(text, []).append(copy["name"])
        for text, losing in names_by_loss.items():
            yield f"For {range_list(list(dict.fromkeys(losing)), 32)}: {text}"


def _copied_until(document: UsageReport) -> dict[str, str]:
    """Return, by node, up to when its last complete copy reaches. Copies are in that order."""
    copies = document.get("copies", ())
    return {copy["name"]: copy["complete_until"] for copy in copies if copy["complete_until"]}


def usage_notes(document: UsageReport, headings: Mapping[str, str] = _HEADINGS) -> Iterator[str]:
    """Yield the period, and what the table's marks and gaps mean.

    `headings` has the table's own heading for each column that it has, by the CLI's column name.
    """
    total = document["total"]
    nodes = document["nodes"]
    removed = document.get("removed", {})
    node_count = len(nodes) + len(document["unreachable"]) - len(removed)
    reporting = f"{len(nodes)}/{node_count}"
    start = max(oldest_record(document), document["since"])
    origin = " (the hour of the oldest record)" if start != document["since"] else ""
    yield f"GPU usage from {start}{origin} to {document['until']}; {reporting} nodes reporting."
    yield from copy_notes(document)
    copied = {copy["name"] for copy in document.get("copies", ())}
    if left_out := [name for name in removed if name not in copied]:
        yield f"Removed nodes are not included: {shortened_list(left_out, _NAMES_SHOWN)}."
    late_nodes = [
        node["name"]
        for node in nodes
        if (node["recorded_since"] or "") > start and node["name"] not in copied
    ]
    if late_nodes:
        yield f"The records of {shortened_list(late_nodes, _NAMES_SHOWN)} begin later."
    if total["idle_kilowatt_hours"] and document["by"] in ("node", "rack", "day"):
        idle_hours = amount_text(total["idle_gpu_hours"])
        idle_energy = amount_text(total["idle_kilowatt_hours"])
        yield f"Idle GPUs account for {idle_hours} GPU-hours and {idle_energy} kWh of the total."
    if whole := whole_nodes(document):
        cost = f", which cost {whole.cost}" if whole.cost else ""
        yield (
            f"The table covers only GPUs. With CPUs and the rest, {whole.who} drew "
            f"{whole.kilowatt_hours} kWh{cost}."
        )
    else:
        yield "The table covers only GPUs, without CPUs and the rest of each node."

    if total.get("unused_gpu_hours"):
        yield (
            f"{headings['UNUSED H']} is time in which a job held a GPU at under 1% utilization "
            "for 60 s or more."
        )
    if any(_AT_LEAST in cell for row in (total, *document["rows"]) for cell in _figures(row)):
        yield ">= marks a sum that leaves out time without readings, as under MIG or in an outage."
    yield from slowdown_lines(total)
    if _has_latency(document) and "TTFT MS" in headings:
        yield _LATENCY_NOTE
    if any(row["is_estimated"] for row in document["rows"]):
        yield "~ is estimated: the GPU was shared or partitioned, or had no usable energy counter."
    if any(row.get("is_slowdown_measured") for row in document["rows"]):
        yield "* marks a slowdown that was measured on the job itself, not estimated."
    if total["unmetered_gpu_hours"]:
        yield f"Energy is missing for {amount_text(total['unmetered_gpu_hours'])} GPU-hours."
    if total.get("charge") is None and any(row.get("charge") for row in document["rows"]):
        yield (
            f"The total {headings['CHARGE']} needs gpu_price_per_hour, in one currency, "
            "on every node."
        )
    if document["by"] == "account":
        if total["idle_gpu_hours"]:
            billed = amount_text(total["gpu_hours"] - total["idle_gpu_hours"])
            yield f"The total includes idle GPUs. Without them, it is {billed} GPU-hours."
    elif total["energy_kilowatt_hours"] is not None:
        if total["cost"] is None:
            yield "Cost needs energy_price_per_kilowatt_hour, in one currency, on every node."
        if total["carbon_kilograms"] is None and "CO2 KG" in headings:
            yield "CO2 needs carbon_intensity_grams_per_kilowatt_hour on every node."


def slowdown_lines(total: ReportFigures) -> Iterator[str]:
    """Yield what power limits cost. The report does not know what tuned caps would have cost."""
    if (slowdown := total["slowdown_ratio"]) is None:
        return
    yield f"Power limits slowed work by an estimated {slowdown:.0%}."
    is_under_budget = total["gained_gpu_hours"] is not None
    if is_under_budget and round(slowdown, 2):
        yield "Tuned caps can be faster than a budget. Compare them with `esnode power capacity`."


def usage_warnings(document: UsageReport) -> Iterator[str]:
    """Yield why the report is incomplete."""
    copied = _copied_until(document)
    for name, reason in document["unreachable"].items():
        if name in copied:
            is_removed = name in document.get("removed", {})
            cause = f"did not answer ({reason})"
            if is_removed:
                cause = f"kept running after its last copy, and was {reason}"
            yield f"{name} {cause}; its usage is missing after {copied[name]}"
    removed = {name: at for name, at in document.get("removed", {}).items() if name not in copied}
    if removed:
        subject = "it was" if len(removed) == 1 else "they were"
        yield (
            f"the usage of {range_list(list(removed), 32)} is missing, because {subject} removed "
            f"from the cluster; reports that start after the hour of "
            f"{max(removed.values())} are not affected"
        )
    by_reason: dict[str, list[str]] = {}
    for name, reason in document["unreachable"].items():
        if name not in removed and name not in copied:
            by_reason.setdefault(reason, []).append(name)
    for reason, names in by_reason.items():
        if len(names) > _NAMES_SHOWN:
            yield f"{range_list(names, 32)} did not answer ({reason}); their usage is missing"
        else:
            yield from (f"{name} did not answer ({reason}); its usage is missing" for name in names)
    for node in _sources(document):
        if node["error"]:
            yield f"{node['name']}: {node['error']}"
