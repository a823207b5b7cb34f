"""One node: its GPUs with their users, its jobs, and its charts.

The web view first calls `read`, which fetches the page's JSON documents into a `Scene`, and then
`describe`, which computes the values of the template.
"""

from functools import partial
from typing import Any

from esnode.base.text import percent_text
from esnode.insights.history.minutes import series
from esnode.model.documents.cluster import MemberStatus
from esnode.power.forecast import record
from esnode.views.text.cluster_text import find, long_watts
from esnode.views.text.tables.columns import is_silent_row
from esnode.views.web.charts import Chart, Line, draw_lines, time_chart
from esnode.views.web.gpu_charts import gpu_charts, history_of, read_node_history
from esnode.views.web.job_text import by_attention
from esnode.views.web.notices import alerts_of, events_of
from esnode.views.web.scene import NotFound, Scene, together
from esnode.views.web.trends import Trends, recent_value, source_note, stored_series

_JOBS_MAX = 50
_HOST_SERIES = {
    "CPU": series.HOST_CPU,
    "Memory": series.HOST_MEMORY,
    "Fullest disk": series.HOST_DISK,
}


async def read(scene: Scene) -> None:
    """Fetch the page's documents."""
    name = scene.address.subject
    await scene.read_cluster(name)
    member = _find(scene)
    if scene.cluster and member is None:
        return
    reads = [
        partial(scene.read_work, member["rack"] if member else "", node=name),
        partial(scene.read_events, node=name),
    ]
    if member is None or not is_silent_row(member):
        reads.append(partial(read_node_history, scene, name, *_HOST_SERIES.values()))
    await together(*reads)


def describe(scene: Scene, trends: Trends) -> dict[str, Any]:
    """Return the values of `node.html`."""
    name = scene.address.subject
    member = _find(scene)
    if member is None and (scene.cluster or name != scene.own_name):
        raise NotFound(f"There is no node named {name} here.")
    gpus = [gpu for gpu in scene.gpus if gpu["node_name"] == name]
    is_silent = member is not None and is_silent_row(member)
    charts = []
    if not is_silent:
        charts = [
            _power_chart(scene, trends, member),
            *gpu_charts(scene, trends, gpus),
            host_chart(scene, trends, member),
        ]
    return {
        "title": name,
        "node": member,
        "is_silent": is_silent,
        "gpus": gpus,
        "why_no_gpus": scene.document("gpus").get("unreachable", {}).get(name),
        "jobs": by_attention(scene.jobs)[:_JOBS_MAX],
        "alerts": alerts_of(scene, lambda alert: alert["node"] == name),
        "charts": charts,
        "events": events_of(scene),
    }


def _find(scene: Scene) -> MemberStatus | None:
    """Return the page's node.

    A replaced machine's row can linger under the same name, so the one that reports is preferred.
    """
    nodes = scene.cluster["nodes"] if scene.cluster else ()
    named = (node for node in nodes if node["name"] == scene.address.subject)
    return min(named, key=is_silent_row, default=None)


def _power_chart(scene: Scene, trends: Trends, member: MemberStatus | None) -> Chart:
    name = scene.address.subject
    metrics = (record.NODE_DRAW, record.NODE_ESTIMATE)
    history = history_of(scene, *metrics)
    draw = scene.document("status").get("node_power_watts")
    estimated = stored_series(history, record.NODE_ESTIMATE)
    is_estimated = recent_value(estimated) is not None
    if member is not None:
        draw = member["power"]["draw_watts"]["value"]
        is_estimated = find(member, "power", "draw_watts", "estimated") is True
    draws = trends.points((name, "draw"), draw, stored_series(history, *metrics))
    cap = find(member, "power", "cap_watts", "value")
    stored_caps = stored_series(history_of(scene, record.NODE_CAP), record.NODE_CAP)
    lines = [
        *draw_lines(draws, estimated, is_estimated_now=is_estimated),
        Line("Cap", "caps", trends.points((name, "cap"), cap, stored_caps), is_bound=True),
    ]
    return time_chart("Node power", lines, long_watts, source_note(scene, history), scene.clock)


def host_chart(scene: Scene, trends: Trends, member: MemberStatus | None) -> Chart:
    """Chart a node's CPU and memory use."""
    history = history_of(scene, *_HOST_SERIES.values())
    present = {
        series.HOST_CPU: find(member, "cpu_utilization_ratio", "value"),
        series.HOST_MEMORY: find(member, "memory_used_ratio", "value"),
    }
    lines = []
    for position, (title, metric) in enumerate(_HOST_SERIES.items()):
        key = scene.address.subject, metric
        stored = stored_series(history, metric)
        value = present.get(metric)
        # No status has the disks, and a standalone node has no member status.
        if member is None or metric not in present:
            value = recent_value(stored)
        points = trends.points(key, value, stored)
        lines.append(Line(title, f"gpu{position}", points))
    note = source_note(scene, history)
    return time_chart("Host use", lines, percent_text, note, scene.clock, top=1.0)
