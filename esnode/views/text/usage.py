"""The usage report as a table with notes, for `esnode report` and the web view."""

from collections.abc import Iterator, Mapping

from esnode.base.inputs.errors import shortened_list
from esnode.base.inputs.ranges import range_list
from esnode.base.text import UNKNOWN, number
from esnode.model.documents.report import ReportFigures, ReportRow, UsageReport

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


def usage_notes(document: UsageReport, headings: Mapping[str, str] = _HEADINGS) -> Iterator[str]:
    """Yield the period, and what the table's marks and gaps mean.

    `headings` has the table's own heading for each column that it has, by the CLI's column name.
    """
    total = document["total"]
    nodes = document["nodes"]
    # The times are UTC text in ISO 8601, which sorts chronologically.
    oldest_record = min(filter(None, (node["recorded_since"] for node in nodes)), default="")
    removed = document.get("removed", {})
    node_count = len(nodes) + len(document["unreachable"]) - len(removed)
    reporting = f"{len(nodes)}/{node_count}"
    start = max(oldest_record, document["since"])
    origin = " (the hour of the oldest record)" if start != document["since"] else ""
    yield f"GPU usage from {start}{origin} to {document['until']}; {reporting} nodes reporting."
    if removed:
        yield f"Removed nodes are not included: {shortened_list(list(removed), _NAMES_SHOWN)}."
    if late_nodes := [node["name"] for node in nodes if (node["recorded_since"] or "") > start]:
        yield f"The records of {shortened_list(late_nodes, _NAMES_SHOWN)} begin later."
    if total["idle_kilowatt_hours"] and document["by"] in ("node", "rack"):
        idle_hours = amount_text(total["idle_gpu_hours"])
        idle_energy = amount_text(total["idle_kilowatt_hours"])
        yield f"Idle GPUs account for {idle_hours} GPU-hours and {idle_energy} kWh of the total."
    if energies := [node for node in nodes if node.get("node_kilowatt_hours") is not None]:
        mark = "~" if any(node["is_node_estimated"] for node in energies) else ""
        amount = amount_text(sum(filter(None, (node["node_kilowatt_hours"] for node in energies))))
        who = "the node" if reporting == "1/1" else f"{len(energies)}/{node_count} nodes"
        yield f"The table covers only GPUs. With CPUs and the rest, {who} drew {mark}{amount} kWh."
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
    removed = document.get("removed", {})
    if removed:
        subject = "it was" if len(removed) == 1 else "they were"
        yield (
            f"the usage of {range_list(list(removed), 32)} is missing, because {subject} removed "
            f"from the cluster; reports that start after the hour of "
            f"{max(removed.values())} are not affected"
        )
    by_reason: dict[str, list[str]] = {}
    for name, reason in document["unreachable"].items():
        if name not in removed:
            by_reason.setdefault(reason, []).append(name)
    for reason, names in by_reason.items():
        if len(names) > _NAMES_SHOWN:
            yield f"{range_list(names, 32)} did not answer ({reason}); their usage is missing"
        else:
            yield from (f"{name} did not answer ({reason}); its usage is missing" for name in names)
    for node in document["nodes"]:
        if node["error"]:
            yield f"{node['name']}: {node['error']}"
