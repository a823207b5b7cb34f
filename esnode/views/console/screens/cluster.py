"""The Racks & Nodes screen, and the page of one node."""

from collections.abc import Mapping, Sequence

from cluster.base.members import UNREACHABLE_STATES
from cluster.base.structs import replace
from esnode.model.documents.cluster import ClusterSummary, MemberStatus, RackStatus
from esnode.views.console.graphics import Graphic, bar, gauge
from esnode.views.console.intents import Route, RowKey, RunCommand, Subject
from esnode.views.console.panels import Fact, Facts, Message, Page
from esnode.views.console.screens import charts, gpu, jobs
from esnode.views.console.screens.common import (
    alert_levels,
    cap_ignorers,
    draw_of,
    overloaded_racks,
    watts_of,
)
from esnode.views.console.store import STATUS, Unavailable, View
from esnode.views.console.table import Table
from esnode.views.console.theme import GREEN, MARKS, RED, level_of, marked
from esnode.views.text.cluster_text import count, long_watts, quantity
from esnode.views.text.folding import ROWS_MAX, folded_warnings
from esnode.views.text.free_gpus import counts_text
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import NODE_COLUMNS, RACK_COLUMNS, Column, Row

_WARNINGS = (fields.text("SUBJECT", "subject"), fields.prose("WARNING", "text"))
_BAR = "■ DRAW □ CAP"


def _node_column(column: Column[MemberStatus]) -> Column[MemberStatus]:
    """Keep CAP and UTIL on a narrow terminal, and let flags wrap between words.

    Terms:

    - A column's `keeps` is its priority. On a narrow screen, the lowest is hidden first.
    """
    if column.name == "FLAGS":
        return replace(
            column,
            write=lambda row, units: column.write(row, units).replace(",", " "),
            characters_min=14,
        )
    return replace(column, keeps=16) if column.name in ("CAP", "UTIL") else column


_NODE_COLUMNS = list(map(_node_column, NODE_COLUMNS))


def open_node(node: MemberStatus) -> Route:
    """Return the route to a node's page.

    The connected node needs no redirection of queries, so its route has only a subject.
    """
    subject = Subject(node["id"], node["name"])
    return Route("node", None, subject) if node["is_asked"] else Route("node", subject)


def _open_rack(rack: RackStatus) -> Route:
    return Route("cluster", subject=Subject(rack["id"], rack["id"]))


def _drain(node: MemberStatus) -> RunCommand:
    effect = "Its jobs migrate to other nodes, and it gets no new jobs. Undo with u."
    arguments = ("cluster", "drain", "--wait=0s", node["id"])
    return RunCommand(f"Drain node {node['name']}?", effect, arguments)


def _undrain(node: MemberStatus) -> RunCommand:
    effect = "The node accepts jobs again. Undo with d."
    return RunCommand(f"Undrain node {node['name']}?", effect, ("cluster", "undrain", node["id"]))


_DRAIN_KEYS = (
    RowKey("d", "Drain", _drain, writes=True),
    RowKey("u", "Undrain", _undrain, writes=True),
)


def _node_table(
    view: View, title: str, nodes: Sequence[MemberStatus], keys: Sequence[RowKey[MemberStatus]]
) -> Table[MemberStatus]:
    levels = alert_levels(view.store)
    offenders = cap_ignorers(view.store)
    return Table(
        title,
        _NODE_COLUMNS,
        nodes,
        level=lambda node: levels.get(node["name"]) or level_of(node["state"]),
        graphics={_BAR: lambda node: _power_bar(node, is_over=node["name"] in offenders)},
        keys=keys,
        caption="~ estimated  ? stale",
    )


def _power_bar(row: Row, *, is_over: bool) -> Graphic:
    cap = watts_of(row, "cap")
    is_silent = row["state"] in (*UNREACHABLE_STATES, "dark")
    scale = watts_of(row, "budget") or watts_of(row, "limit") or cap
    return bar(None if is_silent else draw_of(row)["value"], cap, scale, RED if is_over else GREEN)


def page(view: View) -> Page:
    """All racks and nodes, or those of the rack that the user has opened."""
    cluster = view.require_cluster()
    racks = cluster["racks"]
    nodes = cluster["nodes"]
    if opened := view.route.subject:
        racks = [rack for rack in racks if rack["id"] == opened.id]
        nodes = [node for node in nodes if node["rack"] == opened.id]
    overloaded = overloaded_racks(view.store)
    rack_keys = [] if opened else [RowKey("enter", "Open", _open_rack)]
    node_keys = [RowKey("enter", "Open", open_node), *_DRAIN_KEYS]
    warning_rows = cluster["warnings"]
    is_large = not opened and (len(nodes) > ROWS_MAX or "summarized_racks" in cluster)
    # In a large cluster, list only the nodes with warnings, and the troubled racks first.
    if is_large:
        subjects = {warning["subject"] for warning in warning_rows}
        nodes = [node for node in nodes if node["name"] in subjects]
        racks = sorted(racks, key=lambda rack: rack["state"] == "ok")
        warning_rows = list(folded_warnings(warning_rows, runs_max=3))
    warnings = Table("Warnings", _WARNINGS, warning_rows, level=lambda row: row["severity"])
    rack_table = Table(
        "Racks",
        RACK_COLUMNS,
        racks,
        level=lambda rack: "critical" if rack["id"] in overloaded else level_of(rack["state"]),
        graphics={_BAR: lambda rack: _power_bar(rack, is_over=rack["id"] in overloaded)},
        keys=rack_keys,
    )

    # A large cluster has its warnings above the tables, and a small one below them.
    title = "Nodes with warnings" if is_large else "Nodes"
    return [
        [_summary(cluster["cluster"], is_over=bool(overloaded))],
        [warnings] if warning_rows and is_large else [],
        [rack_table],
        [_node_table(view, title, nodes, node_keys)] if nodes or not is_large else [],
        [warnings] if warning_rows and not is_large else [],
        charts.rack_charts(view, opened and opened.id),
    ]


def _summary(cluster: ClusterSummary, *, is_over: bool) -> Facts:
    def counts(part: Mapping[str, int | None] | None) -> str:
        """Format the counts that are not zero; "none" if all are zero, and "-" if all are
        unknown.
        """
        known = {name: amount for name, amount in (part or {}).items() if amount is not None}
        shown = [
            f"{count(amount)} {name}"
            for name, amount in known.items()
            if amount and name != "total"
        ]
        return ", ".join(shown) or ("none" if known else "-")

    total = cluster["power"]["total_draw_watts"]
    draw = quantity(total, long_watts)
    budget = quantity(cluster["power"]["budget_watts"], long_watts)
    scale = watts_of(cluster, "budget")
    text = f"{draw} of {budget}" if scale else f"{draw}, no cluster-wide budget"
    if limit_watts := cluster.get("limit_watts"):
        text += f", limited to {long_watts(limit_watts)}"
    has_problems = any(
        amount for state, amount in cluster["nodes"].items() if level_of(state) in MARKS
    )
    if cluster["state"] == "isolated":
        level = "critical"
    elif has_problems:
        level = "warning"
    else:
        level = "ok"
    facts: list[Fact] = [
        ("Nodes", marked(counts(cluster["nodes"]), level)),
        ("Work", f"GPUs: {counts_text(cluster['gpus'])}   Jobs: {counts(cluster['jobs'])}"),
        ("Power", gauge(total["value"], scale, text, warns=False, is_critical=is_over)),
    ]
    return Facts(f"Cluster {cluster['name']}", facts)


def node_page(view: View) -> Page:
    """One node: what the cluster knows of it and, if it responds, its own details."""
    subject = view.route.node or view.route.subject
    assert subject is not None
    nodes = [node for node in view.require_cluster()["nodes"] if node["id"] == subject.id]
    if not nodes and "summarized_racks" in view.require_cluster():
        raise Unavailable(f"Looking for {subject.name} in the cluster.")
    if not nodes:
        raise Unavailable(f"{subject.name} is no longer a member of the cluster.")
    member = _node_table(view, "Member", nodes, _DRAIN_KEYS)
    member.caption = "1 to 8 now show this node"
    rows: Page = [[member]]
    if reason := view.why_missing(view.of_node(STATUS)):
        return [*rows, [Message("GPUs", reason)], [jobs.job_table(view, subject.id)]]
    return [
        *rows,
        [gpu.gpu_table(view)],
        [jobs.job_table(view, subject.id)],
        charts.charts(view, charts.NODE_DRAW, charts.GPU_UTIL, charts.GPU_HEAT),
    ]
