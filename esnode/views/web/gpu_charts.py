"""Charts of GPUs, for the pages of nodes and jobs."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Literal, NamedTuple

from esnode.base.text import number, percent_text, size
from esnode.insights.history.minutes import series
from esnode.model.documents.gpus import GpuRow
from esnode.model.documents.history import HistoryDocument
from esnode.model.routes.node import DEMAND, HISTORY, MINUTE_HISTORY
from esnode.views.text.cluster_text import long_watts
from esnode.views.web.charts import Chart, Line, time_chart
from esnode.views.web.scene import Scene, together
from esnode.views.web.trends import Trends, source_note, stored_series

_LINES_MAX = 8


class _Measure(NamedTuple):
    title: str
    key: Literal["power_watts", "utilization_ratio", "memory_used_bytes", "temperature_celsius"]
    metric: str
    write: Callable[[float | None], str]
    top: float = 0.0
    unit: int = 1


_MEASURES = (
    _Measure("GPU draw", "power_watts", series.GPU_DRAW, long_watts),
    _Measure("GPU utilization", "utilization_ratio", series.GPU_UTILIZATION, percent_text, 1.0),
    _Measure("GPU memory", "memory_used_bytes", series.GPU_MEMORY, size, unit=1024**3),
    _Measure(
        "GPU temperature",
        "temperature_celsius",
        series.GPU_TEMPERATURE,
        partial(number, unit="°C"),
        100.0,
    ),
)
_FINE_PERIODS = ("15m", "3h")
"""In longer periods, a point covers several minutes anyway."""


async def read_node_history(scene: Scene, node: str, *more_minutes: str) -> None:
    """Fetch a node's minute history, and the finer records of the node that serves the page."""
    power = (series.NODE_DRAW, series.NODE_ESTIMATE, series.NODE_CAP, series.GPU_DRAW)
    metrics = (*power, *(measure.metric for measure in _MEASURES[1:]))
    reads = [partial(scene.read_minutes, node, (*metrics, *more_minutes))]
    if node == scene.own_name and scene.address.period in _FINE_PERIODS:
        reads.append(partial(scene.read_history, "history", "/v1/history", metrics))
        reads.append(partial(scene.read_history, "demand", "/v1/demand", power))
    await together(*reads)


def history_of(scene: Scene, *metrics: str) -> HistoryDocument | None:
    """Return the finest store that has any of the metrics."""
    for name, route in (("history", HISTORY), ("demand", DEMAND), ("minutes", MINUTE_HISTORY)):
        document = scene.document_of(name, route)
        if document and any(stored["name"] in metrics for stored in document.get("series", ())):
            return document
    return None


def gpu_charts(
    scene: Scene, trends: Trends, gpus: Sequence[GpuRow], since_unix_seconds: float = 0.0
) -> list[Chart]:
    """Chart the draw, utilization, memory and temperature, with one line for each GPU."""
    if not gpus:
        return []
    charts = []
    for measure in _MEASURES:
        history = history_of(scene, measure.metric)
        lines = []
        for position, gpu in enumerate(gpus[:_LINES_MAX]):
            stored = stored_series(history, measure.metric, uuid=gpu["uuid"])
            points = trends.points((gpu["uuid"], measure.key), gpu[measure.key], stored)
            points = [(time, value) for time, value in points if time >= since_unix_seconds]
            lines.append(Line(f"GPU {number(gpu['index'])}", f"gpu{position}", points))
        note = source_note(scene, history)
        if len(gpus) > _LINES_MAX:
            note += f" Only the first {_LINES_MAX} GPUs are charted."
        charts.append(
            time_chart(
                measure.title,
                lines,
                measure.write,
                note,
                scene.clock,
                top=measure.top,
                unit=measure.unit,
            )
        )
    return charts
