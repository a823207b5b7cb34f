"""The Alerts screen."""

from esnode.model.documents.cluster import Alert
from esnode.views.console.intents import Route, RowKey
from esnode.views.console.panels import Page
from esnode.views.console.screens.charts import rack_charts
from esnode.views.console.screens.cluster import open_node
from esnode.views.console.screens.common import few
from esnode.views.console.store import CLUSTER, STATUS, View
from esnode.views.console.table import Table
from esnode.views.text.alert_advice import full_advice
from esnode.views.text.alerts import alert_place, alert_text
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS

_NAMES_MAX = 3
_COLUMNS = (
    fields.text("SEVERITY", "severity", keeps=1),
    fields.text("WHERE", "where", keeps=ALWAYS),
    fields.seconds("AGE", "age_seconds", keeps=ALWAYS),
    fields.prose("ALERT", "text", keeps=ALWAYS),
    fields.text("NEXT", "next_step", is_wide=True),
    fields.text("CODE", "code", is_wide=True),
    fields.text("ALL", "places", is_wide=True),
)


class _AlertRow(Alert):
    """The alerts that differ only in their place."""

    id: tuple[str, str, str]
    where: str
    places: str
    text: str


def page(view: View) -> Page:
    """Every active alert with its next step, worst first."""
    cluster = view.cluster
    if not cluster:
        view.require(STATUS)
    nodes = {node["name"]: node for node in cluster["nodes"]} if cluster else {}
    notes = [
        f"{name} has more conditions; `esnode cluster alerts` lists all."
        for name, node in nodes.items()
        if node.get("omitted_condition_count")
    ]
    if not cluster and view.store.entries[CLUSTER].error_code != "no-cluster":
        notes.append(f"Only this node: {view.why_missing(CLUSTER)}")

    def open_place(row: _AlertRow) -> Route | None:
        if row["node"] in nodes:
            return open_node(nodes[row["node"]])
        return Route("power") if row["rack"] else None

    table = Table(
        "Alerts",
        _COLUMNS,
        _rows(view.store.alerts),
        caption=f"{'all nodes' if cluster else 'this node'}, worst first",
        empty="No active alerts.",
        notes=few(notes, "info"),
        level=lambda row: row["severity"],
        footnote=lambda row: full_advice(row) and f"Next: {full_advice(row)}",
        keys=[RowKey("o", "Open", open_place)],
    )
    return [[table], rack_charts(view)]


def _rows(alerts: list[Alert]) -> list[_AlertRow]:
    """Nodes share a row if their alerts have the same text and next step."""
    groups: dict[tuple[str | None, ...], list[Alert]] = {}
    for alert in alerts:
        key = alert["severity"], alert["code"], alert_text(alert), alert["next_step"]
        groups.setdefault(key, []).append(alert)
    rows: list[_AlertRow] = []
    for first, *others in groups.values():
        places = sorted({alert_place(alert) for alert in (first, *others)})
        joined = ",".join(places)
        where = joined if len(places) < _NAMES_MAX else f"{places[0]} +{len(places) - 1}"
        identity = first["code"], joined, first["subject"]
        text = alert_text(first)
        rows.append({**first, "id": identity, "where": where, "places": joined, "text": text})
    return rows
