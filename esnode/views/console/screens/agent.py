"""The Agent Status screen."""

from esnode.base.text import duration, short_duration
from esnode.base.times import utc_text
from esnode.model.documents.status_rows import CollectorErrorRow
from esnode.views.console.panels import Fact, Facts, Page
from esnode.views.console.screens.common import degradation, node_draw, state, with_gpu_indices
from esnode.views.console.screens.draw import with_current_draw
from esnode.views.console.store import CLUSTER, STATUS, View
from esnode.views.console.table import Table
from esnode.views.console.theme import level_of, marked
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS, Column

_ERRORS: tuple[Column[CollectorErrorRow], ...] = (
    fields.age("AGE", lambda row: row["unix_ms"] and row["unix_ms"] / 1000),
    fields.prose("COLLECTOR", "collector"),
    fields.prose("MESSAGE", "message"),
)
_CONDITIONS = (
    fields.age("FOR", "since_unix_seconds"),
    fields.text("CONDITION", "flag", keeps=ALWAYS),
    fields.prose("MESSAGE", "text"),
)
_COLLECTORS = (
    fields.text("COLLECTOR", "collector", keeps=ALWAYS),
    fields.text("TARGET", "target", keeps=8, is_flexible=True, characters_min=16),
    fields.text("STATE", "state", keeps=ALWAYS),
    fields.seconds("AGE", "age_seconds"),
    fields.seconds("EVERY", "interval_seconds", keeps=1),
    fields.milliseconds("TOOK", "duration_seconds", keeps=2),
    fields.numeric("ERRORS", "errors_total", keeps=3),
    fields.prose("REASON", "reason"),
)


def page(view: View) -> Page:
    """The agent, its cluster membership, its errors and its collectors."""
    status = view.status
    scraped = status["last_scrape_unix_ms"] / 1000
    running = ("YES", "ok") if status["healthy"] else ("WARN: a collector or GPU fails", "warning")
    if view.store.entries[view.of_node(STATUS)].error:
        running = ("NO ANSWER", "critical")
    facts: list[Fact] = [
        ("Running", marked(*running)),
        ("Version", f"{status['agent_version']}, up {duration(status['uptime_seconds'])}"),
        (
            "Last scrape",
            f"{utc_text(scraped)}, {short_duration(fields.seconds_since(scraped))} ago",
        ),
        ("Degradation", degradation(status)),
        ("Node draw", node_draw(with_current_draw(view))),
    ]
    sources = [
        row | {"target": with_gpu_indices(status, row["target"])} for row in status["sources"]
    ]
    sources.sort(key=lambda row: level_of(row["state"]) in ("ok", "info"))
    conditions = Table(
        "Conditions", _CONDITIONS, status.get("conditions", []), level=lambda row: row["severity"]
    )
    return [
        [Facts("Agent", facts), Facts("Membership", _membership(view))],
        [conditions] if conditions.rows else [],
        [Table("Recent errors", _ERRORS, status["last_errors"], level=lambda _: "critical")],
        [Table("Collectors", _COLLECTORS, sources)],
    ]


def _membership(view: View) -> list[Fact]:
    cluster = view.cluster
    if not cluster:
        is_alone = view.store.entries[CLUSTER].error_code == "no-cluster"
        return [("Mode", "STANDALONE" if is_alone else "-"), ("Cluster", view.why_missing(CLUSTER))]
    node_id = view.route.node.id if view.route.node else cluster["asked"]["id"]
    node = {node["id"]: node for node in cluster["nodes"]}[node_id]
    # For an opened node, show when it was last heard. For the connected one, show when it last
    # heard any peer.
    others = [node] if view.route.node else [row for row in cluster["nodes"] if row is not node]
    contact_ages = [
        row["last_heard_seconds"] for row in others if row["last_heard_seconds"] is not None
    ]
    return [
        ("Mode", f"CLUSTER {cluster['cluster']['name']} ({cluster['cluster']['id'][:8]})"),
        ("Node", f"{node['name']} ({node_id[:8]}) in rack {node['rack']}"),
        ("Address", node["address"] or "-"),
        ("State", state(node["state"])),
        ("Last contact", f"{short_duration(min(contact_ages))} ago" if contact_ages else "-"),
    ]
