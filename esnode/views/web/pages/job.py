"""One job: its speed, why it is slow or waits, and its GPUs.

The web view first calls `read`, which fetches the page's JSON documents into a `Scene`, and then
`describe`, which computes the values of the template.
"""

import re
from collections.abc import Mapping
from datetime import datetime
from functools import partial
from typing import Any

from esnode.base.inputs.ranges import range_list
from esnode.base.text import percent_text
from esnode.model.documents.events import ClusterEvent
from esnode.model.documents.jobs import ClusterJob
from esnode.model.job_states import LIVE_JOB_STATES
from esnode.model.routes.cluster import TIMELINE
from esnode.model.routes.control import REPORT
from esnode.model.uncoded_text import job_step
from esnode.sdk.jobs.job_filter import NO_OWN_JOB
from esnode.views.text.jobs.table import job_title
from esnode.views.text.jobs.training import progress_text, rate_text
from esnode.views.text.usage import figure_cells
from esnode.views.web.charts import Line, time_chart
from esnode.views.web.gpu_charts import gpu_charts, read_node_history
from esnode.views.web.job_text import findings
from esnode.views.web.notices import describe_events, events_of
from esnode.views.web.scene import NotFound, Scene, together
from esnode.views.web.trends import Trends

_SHORT_ID_CHARACTERS = 8
_ID_END = re.compile("[0-9a-z]{8,26}")
_NAME_RUNS_MAX = 4
_EVENTS_READ = 1000
"""A move causes about a dozen events, and the page lists every move."""


async def read(scene: Scene) -> None:
    """Fetch the page's documents. Ended jobs are listed too, so the page outlasts its job."""
    rack = scene.address.rack
    await scene.read_cluster(*filter(None, [rack]))
    await scene.read_work(rack, with_ended=True)
    if not any("sweep_count" not in row for row in _rows(scene)):  # it is not on the first page
        subject = scene.address.subject
        job_id = subject if _ID_END.fullmatch(subject) else NO_OWN_JOB
        await scene.read_work(rack, with_ended=True, is_folded=False, job=job_id, limit="10000")
    if rows := _rows(scene):
        reads = [partial(scene.read_events, _EVENTS_READ, job=rows[0]["id"][:256])]
        if rows[0]["state"] in LIVE_JOB_STATES:
            names = [row["node_name"] for row in rows]
            node = scene.own_name if scene.own_name in names else names[0]
            reads.append(partial(read_node_history, scene, node))
        elif (rows[0]["started_at"] or rows[0]["ended_at"]) and scene.is_small:
            reads.append(partial(scene.read_usage, "job", "30d"))
        await together(*reads)


def describe(scene: Scene, trends: Trends) -> dict[str, Any]:
    """Return the values of `job.html`."""
    if not (rows := _rows(scene)):
        missing = "".join(f" The {note}." for note in scene.missing_jobs()[:3])
        where = "The cluster" if scene.is_small else "This rack"
        raise NotFound(f"{where} lists no job with the ID {scene.address.subject}.{missing}")
    # A Slurm job has a row for each of its nodes, and the slowest sets its pace.
    job = min(rows, key=lambda row: 1.0 if row["speed_ratio"] is None else row["speed_ratio"])
    node_names = {row["node_name"] for row in rows if row["state"] in LIVE_JOB_STATES}
    gpus = [
        gpu
        for gpu in scene.gpus
        if gpu["node_name"] in node_names and job["id"] in gpu.get("job_ids", ())
    ]
    charts = []
    if gpus:
        speed = Line("Speed", "draw", trends.points(("speed", job["id"]), job["speed_ratio"]))
        started = (
            datetime.fromisoformat(job["started_at"]).timestamp() if job["started_at"] else 0.0
        )
        charts = [
            time_chart(
                "Speed",
                [speed],
                percent_text,
                "Read while this page was open.",
                scene.clock,
                top=1.0,
            ),
            *gpu_charts(scene, trends, gpus, started),
        ]
    return {
        "title": job_title(job),
        "job": job,
        "rows": rows,
        "findings": list(
            dict.fromkeys(
                finding for row in rows for finding in findings(row, scene.power_fault(row))
            )
        ),
        "progress": f"{progress_text(job)}: {rate_text(job)}" if job.get("training") else "",
        "usage": _usage(scene, job["id"]),
        "silent_nodes": _silent_nodes(scene) if job.get("epoch", 1) > 1 else "",
        "moves": describe_events(scene, _moves(scene)),
        "gpus": gpus,
        "charts": charts,
        "events": events_of(scene),
    }


def _moves(scene: Scene) -> list[ClusterEvent]:
    """Return the job's completed migrations. Placing a queued job on a node is not a move."""
    timeline = scene.document_of("events", TIMELINE)
    events = timeline["events"] if timeline else []
    return [event for event in events if event["kind"] == "job" and job_step(event) == "moved"]


def _silent_nodes(scene: Scene) -> str:
    """Name the nodes whose events or usage are missing. Each node keeps only its own."""
    names = {
        name for key in ("events", "job") for name in scene.document(key).get("unreachable", ())
    }
    return range_list(sorted(names), _NAME_RUNS_MAX)


def _usage(scene: Scene, job_id: str) -> Mapping[str, str] | None:
    """Return the job's cells of `esnode report`, which cover all of its attempts."""
    report = scene.document_of("job", REPORT)
    rows = (row for row in (report["rows"] if report else ()) if row["id"] == job_id)
    return next(map(figure_cells, rows), None)


def _rows(scene: Scene) -> list[ClusterJob]:
    """Find the job by its ID, or by the end of it, which listings print."""
    subject = scene.address.subject
    ids = {job["id"] for job in scene.jobs}
    if subject not in ids and len(subject) >= _SHORT_ID_CHARACTERS:
        longer = [job_id for job_id in ids if job_id.endswith(subject)]
        subject = longer[0] if len(longer) == 1 else subject
    return [job for job in scene.jobs if job["id"] == subject]
