"""The Timeline screen."""

from esnode.model.codes import EventCode
from esnode.model.documents.events import ClusterEvent
from esnode.model.routes import cluster as cluster_routes
from esnode.model.uncoded_text import event_code
from esnode.views.console.panels import Page
from esnode.views.console.screens.common import few
from esnode.views.console.store import Query, View
from esnode.views.console.table import Table
from esnode.views.console.theme import level_of
from esnode.views.text.event_filter import MigrationFolder
from esnode.views.text.events import what_and_why
from esnode.views.text.gpu_names import named_gpus
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS, Column

TIMELINE = Query.of(cluster_routes.TIMELINE, query={"limit": 500}, seconds=5)
OWN_EVENTS = Query.of(cluster_routes.CLUSTER_EVENTS)
_COLUMNS: tuple[Column[ClusterEvent], ...] = (
    fields.text("UTC", lambda row: row["at"][5:19].replace("T", " "), keeps=1),
    fields.age("AGE", "at", keeps=ALWAYS),
    fields.text("NODE", lambda row: row.get("node", row["subject"]), keeps=ALWAYS),
    fields.prose(
        "EVENT",
        lambda row: named_gpus(": ".join(filter(None, what_and_why(row))), {}),
        keeps=ALWAYS,
        characters_min=50,
    ),
    fields.text("DETAIL", lambda row: what_and_why(row)[1], is_wide=True),
)
"""`at[5:19]` is the month, the day and the time of an ISO 8601 timestamp."""


def _level(event: ClusterEvent) -> str:
    if event["kind"] in ("heat", "rca"):
        is_routine = event_code(event) in (EventCode.THERMAL_RECOVERED, EventCode.GPU_CAPPED)
        return "info" if is_routine else "warning"
    return level_of(event.get("after"))


def page(view: View) -> Page:
    """The events of all nodes, newest first. If that query fails, this node's own."""
    document = view.read(TIMELINE)
    caption = "all nodes, newest first"
    if not document:
        query = OWN_EVENTS if view.store.entries[TIMELINE].error else TIMELINE
        document = view.require(query)
        caption = "as seen by this node, newest first"
    events = filter(MigrationFolder(document["events"]).is_shown, document["events"])
    rows = list(events)[::-1]
    silent = [
        f"No events from {node}: {why}" for node, why in document.get("unreachable", {}).items()
    ]
    table = Table(
        "Events",
        _COLUMNS,
        rows,
        caption=caption,
        notes=few(silent),
        identity=lambda row: (row.get("node"), row["id"]),
        level=_level,
    )
    return [[table]]
