"""The Racks & Nodes screen, and the page of one node."""

from collections.abc import Mapping

from esnode.console.graphics import Graphic, bar, gauge
from esnode.console.intents import Route, RowKey, RunCommand, Subject
from esnode.console.panels import Fact, Facts, Message, Page
from esnode.console.screens import charts, gpu, jobs
from esnode.console.store import STATUS, Unavailable, View
from esnode.console.table import Table
from esnode.console.theme import level_of, marked
from esnode.display import fields
from esnode.display.cluster_text import count, find, long_watts, quantity
from esnode.display.columns import NODE_COLUMNS, RACK_COLUMNS, Row
from esnode.readings.schemas.cluster import ClusterSummary

_WARNINGS = (fields.text("SUBJECT", "subject"), fields.prose("WARNING", "text"))


def open_node(node: Row) -> Route:
    """Return the route to a node's page."""
    subject = Subject(node["id"], node["name"])
    return Route("node", None, subject) if node["is_asked"] else Route("node", subject)


def _open_rack(rack: Row) -> Route:
    return Route("cluster", subject=Subject(rack["id"], rack["id"]))


def _drain(node: Row) -> RunCommand:
    effect = "Its jobs migrate to other nodes, and it gets no new jobs. Undo with u."
    arguments = ("cluster", "drain", "--wait=0s", node["id"])
    return RunCommand(f"Drain node {node['name']}?", effect, arguments)


def _undrain(node: Row) -> RunCommand:
    effect = "The node accepts jobs again. Undo with d."
    return RunCommand(f"Undrain node {node['name']}?", effect, ("cluster", "undrain", node["id"]))


_DRAIN_KEYS = (
    RowKey("d", "Drain", _drain, writes=True),
    RowKey("u", "Undrain", _undrain, writes=True),
)


def watts_of(row: Row, name: str) -> float | None:
    """Return a power figure of a node, a rack or the cluster."""
    watts: float | None = find(row, "power", f"{name}_watts", "value")
    return watts


def _power_bar(row: Row) -> Graphic:
    cap = watts_of(row, "cap")
    is_silent = row["state"] in ("suspect", "failed", "left", "removed", "dark")
    scale = watts_of(row, "budget") or watts_of(row, "limit") or cap
    return bar(None if is_silent else watts_of(row, "draw"), cap, scale)


def page(view: View) -> Page:
    """All racks and nodes, or those of the rack that the user has opened."""
    cluster = view.require_cluster()
    racks, nodes = cluster["racks"], cluster["nodes"]
    if opened := view.route.subject:
        racks = [rack for rack in racks if rack["id"] == opened.id]
        nodes = [node for node in nodes if node["rack"] == opened.id]
    bars = {"■ DRAW □ CAP": _power_bar}
    rack_keys = [] if opened else [RowKey("enter", "Open", _open_rack)]
    node_keys = [RowKey("enter", "Open", open_node), *_DRAIN_KEYS]
    warnings = Table("Warnings", _WARNINGS, cluster["warnings"], level=lambda row: row["severity"])
    return [
        [_summary(cluster["cluster"])],
        [warnings] if warnings.rows else [],
        [Table("Racks", RACK_COLUMNS, racks, graphics=bars, keys=rack_keys)],
        [
            Table(
                "Nodes",
                NODE_COLUMNS,
                nodes,
                graphics=bars,
                keys=node_keys,
                caption="~ estimated  ? stale",
            )
        ],
    ]


def _summary(cluster: ClusterSummary) -> Facts:
    def counts(part: Mapping[str, int | None] | None) -> str:
        known = {name: n for name, n in (part or {}).items() if n is not None}
        shown = [f"{count(n)} {name}" for name, n in known.items() if n and name != "total"]
        return ", ".join(shown) or ("none" if known else "-")

    draw = quantity(cluster["power"]["draw_watts"], long_watts)
    budget = quantity(cluster["power"]["budget_watts"], long_watts)
    scale = watts_of(cluster, "budget")
    text = f"{draw} of {budget}" if scale else f"{draw}, no cluster-wide budget"
    facts: list[Fact] = [
        (
            "Nodes",
            marked(f"{cluster['state']}: {counts(cluster['nodes'])}", level_of(cluster["state"])),
        ),
        ("Work", f"GPUs: {counts(cluster['gpus'])}   Jobs: {counts(cluster['jobs'])}"),
        ("Power", gauge(watts_of(cluster, "draw"), scale, text, warns=False)),
    ]
    return Facts(f"Cluster {cluster['name']}", facts)


def node_page(view: View) -> Page:
    """One node: what the cluster knows of it and, if it responds, its own details."""
    subject = view.route.node or view.route.subject
    assert subject is not None
    nodes = [node for node in view.require_cluster()["nodes"] if node["id"] == subject.id]
    if not nodes:
        raise Unavailable(f"{subject.name} is no longer a member of the cluster.")
    caption = "1 to 8 now show this node"
    rows: Page = [[Table("Member", NODE_COLUMNS, nodes, keys=_DRAIN_KEYS, caption=caption)]]
    if reason := view.why_missing(view.of_node(STATUS)):
        return [*rows, [Message("GPUs", reason)], [jobs.job_table(view, subject.id)]]
    return [
        *rows,
        [gpu.gpu_table(view)],
        [jobs.job_table(view, subject.id)],
        charts.charts(view, charts.NODE_DRAW, charts.GPU_UTIL, charts.GPU_HEAT),
    ]
