"""Renders the summary, tables and warnings of `esnode cluster status`.

The input is the cluster status document, in which most figures are dictionaries with a `value` and
details of how well that is known. Terms:

- `asked` is the node whose agent produced the document.
- A rack's *verdict* sums up whether its budget is enforced, and how much it slows the jobs.
- A large cluster is *folded*: racks with problems are shown, and healthy ones only named.
- `usable_watts` is what new load can use without slowing the running jobs.
- `stranded_watts` is what unreachable nodes may still draw above their floors (their lowest caps).
- A member's *view* is the state that it believes each node to have.
"""

import re
from collections.abc import Sequence
from dataclasses import field
from typing import Any, cast

from cluster.base.members import ALL_STATES, RESPONDING_STATES, SILENT_STATES
from cluster.base.structs import dataclass
from esnode.base.text import UNKNOWN, percent, short_duration
from esnode.model.documents.cluster import (
    ClusterStatus,
    ClusterSummary,
    ClusterWarning,
    RackStatus,
    SiteRow,
)
from esnode.model.documents.verdict import RackVerdict
from esnode.views.text.cluster_text import (
    cell_text,
    count,
    figure,
    find,
    long_watts,
    partial_count,
    quantity,
    whole_figure,
)
from esnode.views.text.folding import (
    ROWS_MAX,
    TROUBLED_MAX,
    folded_warnings,
    names_line,
    summaries_note,
)
from esnode.views.text.free_gpus import counts_text, is_partial_sum
from esnode.views.text.power.draw import draw_mark
from esnode.views.text.power.freeze import freeze_line
from esnode.views.text.power.site_tree import fold_tree, indented_name, notes_of, overview_rows
from esnode.views.text.power.states import usable_prefix
from esnode.views.text.power.verdict import protection_counts, verdict_lines, work_lines, worst_work
from esnode.views.text.tables.columns import NODE_COLUMNS, RACK_COLUMNS, Column, Row
from esnode.views.text.tables.filter import Condition, SortOrder, sort_rows
from esnode.views.text.tables.rows import AnyRow
from esnode.views.text.tables.table import TableStyle, choose_columns, lay_out, with_left_out
from esnode.views.text.text import at_width, table

_RACKS_SHOWN_MAX = 4
_INDENT = " " * len(" power  ")
_SEVERITIES = {"critical": 0, "warning": 1, "info": 2}


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusOptions:
    """Display options of the status screen."""

    parts: tuple[str, ...] = ("summary", "racks", "nodes")
    style: TableStyle = field(default_factory=TableStyle)
    is_wide: bool = False
    columns: tuple[Column, ...] | None = None
    condition: Condition | None = None
    order: SortOrder | None = None

    @property
    def may_fold(self) -> bool:
        """Whether healthy racks may be folded away, because no option asks for a specific table."""
        is_shaped = self.is_wide or self.columns or self.condition or self.order
        return len(self.parts) > 1 and not is_shaped

    @property
    def table_columns(self) -> tuple[Column[Any], ...]:
        """The columns that --filter, --sort and --columns refer to."""
        return RACK_COLUMNS if self.parts == ("racks",) else NODE_COLUMNS


def render(document: ClusterStatus, options: StatusOptions) -> str:
    """Render the status screen: the summary, the domains, the racks, the nodes, the views and the
    warnings.

    `options.parts` selects the summary and the tables. Views and warnings are shown whenever the
    document has them. A large cluster gets the folded screen, if the options allow it.
    """
    is_large = len(document["nodes"]) > ROWS_MAX or "summarized_racks" in document
    if is_large and options.may_fold:
        return _folded_screen(document, options)

    blocks = []
    if "summary" in options.parts:
        blocks.append(summary(document, options.style))
    if "summary" in options.parts and _only_verdict(document) is None:
        blocks.append(rack_verdicts(document["racks"], options.style))
    is_filtered = options.condition is not None  # an empty result is then reported
    if "racks" in options.parts and not is_filtered and (domains := overview_rows(document)):
        blocks.append(domain_tree(domains, options.style))
    # An empty table of racks is shown only if the user has filtered that table alone.
    if "racks" in options.parts and (
        document["racks"] or (is_filtered and len(options.parts) == 1)
    ):
        is_asked = options.parts == ("racks",)
        blocks.append(table_of(document["racks"], RACK_COLUMNS, options, is_asked=is_asked))
    if "nodes" in options.parts and (document["nodes"] or is_filtered):
        blocks.append(table_of(document["nodes"], NODE_COLUMNS, options, is_asked=True))
    if "views" in document:
        blocks.append(views(document, options.style))
    if "summary" in options.parts or document["warnings"]:
        all_warnings = document["warnings"]
        blocks.append(
            warnings(
                list(folded_warnings(all_warnings)) if is_large else all_warnings, options.style
            )
        )
    return "\n\n".join(block for block in blocks if block)


def _folded_screen(document: ClusterStatus, options: StatusOptions) -> str:
    """Render the verdict and the problems, and only name what is healthy."""
    style = options.style
    all_warnings = document["warnings"]
    subjects = {warning["subject"] for warning in all_warnings if warning["severity"] != "info"}
    subjects |= {node["rack"] for node in document["nodes"] if node["name"] in subjects}
    subjects |= {rack["id"] for rack in document["racks"] if rack["state"] != "ok"}
    troubled = [rack for rack in document["racks"] if rack["id"] in subjects]
    # Racks of which no node answers ("dark") come first, then those whose budget is not enforced
    # (grade C).
    troubled.sort(key=lambda rack: (rack["state"] != "dark", rack["power"].get("grade") != "C"))
    verdicts = "" if _only_verdict(document) else rack_verdicts(document["racks"], style)
    domains, domain_notes = fold_tree(overview_rows(document), TROUBLED_MAX)
    healthy = [rack["id"] for rack in document["racks"] if rack["id"] not in subjects]
    rack_table = ""
    if troubled:
        rack_table = table_of(troubled[:TROUBLED_MAX], RACK_COLUMNS, options, is_asked=False)
    notes = (
        names_line("More racks with problems", [rack["id"] for rack in troubled[TROUBLED_MAX:]]),
        names_line("Healthy racks", healthy),
        summaries_note(document),
        "For more, run `esnode racks [RACK]` or `esnode nodes [NODE]`.",
    )
    blocks = (
        summary(document, style),
        verdicts,
        warnings(list(folded_warnings(all_warnings)), style),
        "\n".join([domain_tree(domains, style), *domain_notes] if domains else domain_notes),
        rack_table,
        views(document, style) if "views" in document else "",
        at_width("\n".join(filter(None, notes)), style.width),
    )
    return "\n\n".join(filter(None, blocks))


def _only_verdict(document: ClusterStatus) -> RackVerdict | None:
    """Return the verdict of a cluster that is one rack; the summary then shows it."""
    racks = document["racks"]
    is_whole = len(racks) == 1 and racks[0]["nodes"] == document["cluster"]["nodes"]
    return racks[0].get("verdict") if is_whole else None


def rack_verdicts(racks: Sequence[RackStatus], style: TableStyle) -> str:
    """Render each rack's verdict or, of many racks, their counts and the worst jobs."""
    verdicts = {rack["id"]: rack["verdict"] for rack in racks if "verdict" in rack}
    if len(verdicts) <= _RACKS_SHOWN_MAX:
        return "\n".join(_rack_verdict(name, verdict, style) for name, verdict in verdicts.items())
    lines = [f"RACKS  {protection_counts(verdicts.values(), style.paint)}"]
    lines += [f" rack {cell_text(name)}: {line}" for name, line in worst_work(verdicts)]
    return at_width("\n".join(lines), style.width)


def _rack_verdict(rack: str, verdict: RackVerdict, style: TableStyle) -> str:
    first, *details = verdict_lines(verdict, style.units, style.paint)
    lines = (f"RACK {cell_text(rack)}  {first}", *(f" {line}" for line in details))
    return at_width("\n".join(lines), style.width)


def domain_tree(domains: Sequence[SiteRow], style: TableStyle) -> str:
    """Render the tree of the budgets above racks."""

    def cells(domain: SiteRow) -> list[str]:
        watts = [domain["draw_watts"], domain["caps_watts"], domain["budget_watts"]]
        draw, caps, budget = (long_watts(value, style.units) for value in watts)
        notes = notes_of(domain, lambda value: long_watts(value, style.units))
        racks = domain["racks"]
        names = ",".join(racks) if len(racks) <= _RACKS_SHOWN_MAX else f"{len(racks)} racks"
        return [
            indented_name(domain),
            cell_text(names) or UNKNOWN,
            draw_mark(domain) + draw,
            caps,
            budget,
            cell_text(domain["grade"]),
            notes,
        ]

    head = ["DOMAIN", "RACKS", "DRAW", "CAPS", "BUDGET", "GRADE", "NOTE"]
    return table(head, list(map(cells, domains)), right=(2, 3, 4))


def selected_rows[RowT: AnyRow = AnyRow](
    rows: Sequence[RowT], options: StatusOptions
) -> list[RowT]:
    """Filter and sort rows."""
    condition = options.condition
    matching: list[Row] = [row for row in rows if condition is None or condition(row)]
    return cast("list[RowT]", sort_rows(matching, options.order))


def table_of[RowT: AnyRow = AnyRow](
    rows: Sequence[RowT], columns: Sequence[Column[RowT]], options: StatusOptions, *, is_asked: bool
) -> str:
    """Render a table. `is_asked` marks the one to which --filter, --sort and --columns apply."""
    shown = selected_rows(rows, options) if is_asked else list(rows)
    chosen = choose_columns(columns, options.columns if is_asked else None, is_wide=options.is_wide)
    if not shown:
        return "(no rows match --filter)"
    laid_out = lay_out(
        shown, chosen, options.style, is_fixed=is_asked and options.columns is not None
    )
    # The default columns are ranked so that a narrow screen loses only details.
    return with_left_out(laid_out, options.style) if options.is_wide else laid_out.text


def summary(document: ClusterStatus, style: TableStyle) -> str:
    """Render the cluster summary."""
    cluster = document["cluster"]
    state = cell_text(cluster["state"])
    head = (
        f"CLUSTER {cell_text(cluster.get('name'))} ({cell_text(cluster.get('id'))[:8]})  "
        f"{style.paint(state.upper() if state == 'isolated' else state, state)}"
    )
    asked = document.get("asked") or {}
    # Keep the time of day: the ISO 8601 date and the `T` are 11 characters.
    time = cell_text(document.get("generated_at"))[11:]
    title = f"{head}{_slowed(document)}{_view(cluster)}"
    origin = f"as seen by {cell_text(asked.get('name'))}  {time}".rstrip()
    # Colour codes take no columns. The 3 is the separator's width.
    color_length = len(style.paint(state, state)) - len(state)
    plain_length = len(title) - color_length + len(origin) + 3
    is_narrow = style.width is not None and plain_length > style.width
    separator = "\n " if is_narrow else "   "

    lines = [title + separator + origin, f" nodes  {_nodes(document)}"]
    if versions := _versions(cluster):
        # The versions stand beside the node counts if they fit, and otherwise below them.
        beside = f"{lines[-1]:<52}versions {versions}"
        fits = style.width is None or len(beside) <= style.width
        lines[-1:] = [beside] if fits else [lines[-1], f" agents {versions}"]
    if verdict := _only_verdict(document):
        lines.append(_labelled("power", _rack_power(document, verdict, style), style))
    else:
        lines.append(f" power  {_power(document, style)}")
    lines.append(f" gpus   {_gpus(cluster)}")
    if work := list(filter(None, [_work(cluster), *(work_lines(verdict) if verdict else ())])):
        lines.append(_labelled("work", work, style))
    lines += [f" {freeze_line(freeze)}" for freeze in cluster.get("freezes") or ()]
    return at_width("\n".join(lines), style.width)


def _slowed(document: ClusterStatus) -> str:
    """Qualify the cluster's state: a healthy cluster can still slow its jobs."""
    ratios = (find(rack, "verdict", "worst_slowdown_ratio") or 0.0 for rack in document["racks"])
    worst = max(ratios, default=0.0)
    return f", jobs up to {percent(worst)}% slower" if worst else ""


def _labelled(label: str, lines: Sequence[str], style: TableStyle) -> str:
    text = f" {label:<7}" + f"\n{_INDENT}".join(lines)
    return at_width(text, style.width, indent=len(_INDENT) + 2)


def _rack_power(document: ClusterStatus, verdict: RackVerdict, style: TableStyle) -> list[str]:
    """Render the power of a cluster that is one rack."""
    lines = list(verdict_lines(verdict, style.units, style.paint, with_work=False))
    power = document["cluster"]["power"]
    if reporting := partial_count(power["draw_watts"]):
        lines.append(f"{reporting} nodes reporting")
    if stranded := figure(power["stranded_watts"]["value"]):
        watts = long_watts(stranded, style.units)
        lines.append(f"unreachable nodes may draw {watts} above their floors")
    return lines


def _view(cluster: ClusterSummary) -> str:
    agreeing = find(cluster, "view", "agreeing")
    asked = find(cluster, "view", "asked")
    if figure(asked) is None or figure(agreeing) is None:
        return ""
    return f"  {count(agreeing)}/{count(asked)} nodes see the same members"


def _nodes(document: ClusterStatus) -> str:
    """Count the nodes by state. A cleanly stopped node is `stopped`, as in its row."""
    counts = document["cluster"]["nodes"]
    shown = {state: figure(counts.get(state)) or 0 for state in (*ALL_STATES, "stopped")}
    for row in document.get("nodes") or ():
        state = row.get("state")
        if row.get("is_stopped") and state in SILENT_STATES and shown[state] > 0:
            shown[state] -= 1
            shown["stopped"] += 1
    parts = [f"{count(number)} {state}" for state, number in shown.items() if number]
    return f"{count(counts.get('total'))}: {', '.join(parts) or UNKNOWN}"


def _versions(cluster: ClusterSummary) -> str:
    known = cluster.get("versions") or {}
    most_first = sorted(known.items(), key=lambda item: -(figure(item[1]) or 0.0))
    return ", ".join(f"{cell_text(version)} ×{count(nodes)}" for version, nodes in most_first)  # noqa: RUF001


def _power(document: ClusterStatus, style: TableStyle) -> str:
    """Render the cluster's power line: the draw, the caps, the usable watts and the age of the
    data.

    `whole_figure` is None for a value that is marked as estimated, such as a sum of caps that some
    nodes are missing from.
    """
    power = document["cluster"].get("power") or {}

    def formatted(name: str) -> str:
        return quantity(power.get(name), lambda value: long_watts(value, style.units))

    def is_known(name: str) -> bool:
        return figure(find(power, name, "value")) is not None

    total = document["cluster"]["power"]["total_draw_watts"]
    draw = total["value"]
    limit_watts = document["cluster"].get("limit_watts")
    reporting = partial_count(total)
    draw_text = quantity(total, lambda value: long_watts(value, style.units))
    parts = [f"at least {draw_text}" if reporting else draw_text]
    if is_known("budget_watts"):
        budget = whole_figure(power.get("budget_watts"))
        parts[0] += f" of {formatted('budget_watts')} budget"
        if limit_watts:  # the share of the budget would suggest room that the cluster does not have
            parts.append(f"limited to {long_watts(limit_watts, style.units)}")
        elif draw is not None and budget:
            parts[0] += f" ({percent(draw / budget)}%)"
        if draw is not None and budget and draw > budget:
            parts[0] = style.paint(parts[0], "critical")
    elif budgeted := _budgeted_racks(document, style):
        parts.append(budgeted)
    if reporting:
        parts.insert(1, f"{reporting} nodes reporting")

    if is_known("cap_watts"):
        is_whole = whole_figure(power.get("cap_watts")) is not None
        parts.append(f"caps {formatted('cap_watts')}{'' if is_whole else ' (some nodes only)'}")
        if any(find(rack, "verdict", "peak_watts") for rack in document["racks"]):
            parts[-1] += " (racks have peaks)"
    # What is left of the budgets says nothing while a limit or fallback applies.
    is_limited = limit_watts or any(
        find(rack, "verdict", "limit_watts") for rack in document["racks"]
    )
    if is_known("usable_watts") and is_known("budget_watts"):
        reserved = f", {formatted('reserved_watts')} reserved" if is_known("reserved_watts") else ""
        prefix = usable_prefix(*(rack.get("verdict") for rack in document["racks"]))
        parts.append(f"{prefix}{formatted('usable_watts')} usable{reserved}")
    elif is_known("headroom_watts") and is_known("budget_watts") and not is_limited:
        parts.append(f"{formatted('headroom_watts')} left")
    if figure(find(power, "stranded_watts", "value")):  # omit zero
        parts.append(f"unreachable nodes may draw {formatted('stranded_watts')} above their floors")

    # With summarized racks, not all nodes are listed, so the oldest reading is unknown.
    ages = [
        age
        for node in document["nodes"]
        if node["state"] in RESPONDING_STATES
        and (age := figure(find(node, "power", "draw_watts", "age_seconds"))) is not None
    ]
    if ages and "summarized_racks" not in document:
        parts.append(f"oldest reading {short_duration(max(ages))}")
    return _wrap_parts(parts, style.width)


def _budgeted_racks(document: ClusterStatus, style: TableStyle) -> str:
    """Draw against budget over the racks that have a budget; empty if there are none."""
    racks = [
        (draw, budget, rack["power"]["total_draw_watts"]["estimated"])
        for rack in document["racks"]
        if (draw := rack["power"]["total_draw_watts"]["value"]) is not None
        and (budget := whole_figure(find(rack, "power", "budget_watts")))
    ]
    if not 0 < len(racks) < len(document["racks"]):
        return ""
    draws, budgets, estimated = zip(*racks, strict=True)
    return (
        f"racks with a budget ({len(racks)}/{len(document['racks'])}): "
        f"{'~' if any(estimated) else ''}{long_watts(sum(draws), style.units)} of "
        f"{long_watts(sum(budgets), style.units)} ({percent(sum(draws) / sum(budgets))}%)"
    )


def _wrap_parts(parts: Sequence[str], width: int | None) -> str:
    """Join the parts, wrapping between them at the screen width."""
    lines = [parts[0]]
    for part in parts[1:]:
        beside = f"{lines[-1]}  {part}"
        if width is None or len(_INDENT) + len(beside) <= width:
            lines[-1] = beside
        else:
            lines.append(part)
    return f"\n{_INDENT}".join(lines)


def _gpus(cluster: ClusterSummary) -> str:
    gpus = cluster.get("gpus") or {}
    if figure(gpus.get("total")) is None:
        return UNKNOWN
    prefix = "at least " if is_partial_sum(gpus) else ""
    return f"{prefix}{count(gpus['total'])}: {counts_text(gpus)}"


def _work(cluster: ClusterSummary) -> str:
    """Format the job counts; empty if no agent reports any."""
    jobs = cluster.get("jobs") or {}
    names = ("running", "migrating", "held", "queued")
    if all(figure(jobs.get(name)) is None for name in names):
        return ""
    labels = {"held": "on unreachable nodes"}
    return ", ".join(f"{count(jobs.get(name))} {labels.get(name, name)}" for name in names)


def warnings(given: Sequence[ClusterWarning], style: TableStyle) -> str:
    """Render the warnings, most severe first."""

    def order(warning: ClusterWarning) -> tuple[int, str]:
        return _SEVERITIES.get(str(warning.get("severity")), 1), str(warning.get("subject"))

    lines = []
    for warning in sorted(given, key=order):
        severity = cell_text(warning.get("severity"))
        since = short_duration(warning.get("since_seconds"))
        age = f" (for {since})" if since != UNKNOWN else ""
        mark = "-" if severity == "info" else "!"
        subject = cell_text(warning.get("subject"))
        text = cell_text(warning.get("text"))
        prose = re.sub(r"`.*?`|\S*/\S*", "", text)  # a command or a path does not name the subject
        is_named = re.search(rf"(?<![\w-]){re.escape(subject)}(?![\w-])", prose)
        named = "" if subject in (UNKNOWN, "cluster") or is_named else f"{subject}: "
        lines.append(style.paint(f"{mark} {severity}: {named}{text}{age}", severity))
    return at_width("\n".join(lines), style.width)


def views(document: ClusterStatus, style: TableStyle) -> str:
    """Render the differences between each member's view and the local one."""
    all_views = document["views"]
    answered = [view for view in all_views if view.get("answered")]
    own_digest = cell_text(find(document, "cluster", "view", "digest"))
    agreeing = [view for view in answered if view.get("agrees", view.get("digest") == own_digest)]
    not_asked = [view for view in all_views if view.get("asked") is False]
    lines = [
        f"VIEWS  {len(answered)} of {len(all_views)} members answered, {len(agreeing)} see the same"
    ]
    if not_asked:
        lines[0] += f"; {len(not_asked)} not queried yet: run the command again"

    # List only the members that did not answer, or that see something different.
    for view in all_views:
        if view in not_asked:
            continue
        name = cell_text(view.get("name"))
        if not view.get("answered"):
            lines.append(style.paint(f" {name}: no answer", "warning"))
            continue
        if view in agreeing and not view.get("disagreements"):
            continue
        sees = ", ".join(
            f"{count(number)} {cell_text(state)}"
            for state, number in (view.get("sees") or {}).items()
            if figure(number)
        )
        lines.append(
            style.paint(
                f" {name}: hash {cell_text(view.get('digest'))[:8]}, sees {sees}", "warning"
            )
        )
        lines += [
            f"   {cell_text(disagreement.get('subject'))} is "
            f"{cell_text(disagreement.get('state'))} there, "
            f"{cell_text(disagreement.get('here'))} here"
            for disagreement in view.get("disagreements") or []
        ]
    return at_width("\n".join(lines), style.width)
