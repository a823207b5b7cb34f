"""Charts of a node's main values: from its history if that is on, else from this session.

A chart has two possible sources. *History* is the agent's stored time series. *Live* values are the
samples that this console has taken since it started.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from itertools import dropwhile
from statistics import fmean
from typing import NamedTuple

from esnode.base.text import UNKNOWN, number, size
from esnode.model.documents.cluster import RackStatus
from esnode.model.documents.status import NodeStatus
from esnode.model.routes.node import HISTORY
from esnode.views.console.panels import Chart
from esnode.views.console.screens.common import draw_of, overloaded_racks, watts_of
from esnode.views.console.store import CLUSTER, STATUS, Query, Store, View
from esnode.views.console.theme import GREEN, SERIES
from esnode.views.text.cluster_text import STALE_AFTER_SECONDS, figure, find, long_watts
from esnode.views.text.tables.columns import Row
from esnode.views.text.tables.fields import byte_rate

HOUR = 3600
DAY = 86400
RANGES = (0, DAY, HOUR)
"""Chart ranges in seconds, in reverse order of the `h` key."""
_POINTS = 120
"""The number of points that a chart requests from the history."""
_POINTS_MIN = 15
"""The shortest series that is stretched to a chart's width."""
_RACK_CHARTS_MAX = 3
Combine = Callable[[list[float]], float]
as_percent = partial(number, unit="%")
as_celsius = partial(number, unit="°C")


class Signal(NamedTuple):
    """A field of the status document, and the metric that holds its history."""

    title: str
    field: str
    """The dotted path of the value in the status document, or in each of its GPUs."""
    write: Callable[[float], str]
    """Formats a value."""
    metric: str = ""
    """The metric's name without `esnode_`; empty if there is no history."""
    per_gpu: Combine | None = None
    """Combines the values of all GPUs."""

    def read(self, status: NodeStatus) -> float | None:
        """Return the current value."""
        if self.per_gpu is None:
            return figure(status.get(self.field))
        return over_gpus(status, self.field, self.per_gpu)

    def text(self, status: NodeStatus) -> str:
        """Format the current value."""
        return UNKNOWN if (value := self.read(status)) is None else self.write(value)


CPU = Signal("CPU", "cpu_util_percent", as_percent, "cpu_utilization_ratio")
MEMORY = Signal("Memory", "mem_used_bytes", size, "memory_used_bytes")
NODE_DRAW = Signal("Draw", "node_power_watts", long_watts, "node_power_watts")
GPU_UTIL = Signal("GPU util", "util_percent", as_percent, "gpu_utilization_ratio", fmean)
GPU_DRAW = Signal("GPU avg", "power_watts", long_watts, "gpu_power_watts", fmean)
GPU_HEAT = Signal("GPU max", "temperature_celsius", as_celsius, "gpu_temperature_celsius", max)
TOKENS = Signal("Tokens/s", "app_tokens_per_sec", number, "app_tokens_per_second")
RECEIVED = Signal("Rx", "net_rx_bytes_per_sec", byte_rate)
SENT = Signal("Tx", "net_tx_bytes_per_sec", byte_rate)
_GPU_CAP = Signal(
    "GPU cap", "power_limit.enforced_watts", long_watts, "gpu_power_limit_watts", fmean
)
_NODE_CAP = Signal("Cap", "", long_watts, "power_cap_watts")
_SIGNALS = (_GPU_CAP, CPU, MEMORY, NODE_DRAW, GPU_UTIL, GPU_DRAW, GPU_HEAT, TOKENS, RECEIVED, SENT)


def over_gpus(status: NodeStatus, field: str, combine: Combine) -> float | None:
    """Combine a field over the GPUs that report it."""
    values = (figure(find(gpu, *field.split("."))) for gpu in status["gpus"])
    known = [value for value in values if value is not None]
    return combine(known) if known else None


def sample_status(store: Store) -> None:
    """Record the connected node's values, so that charts fill while other screens are open."""
    if status := store.document(STATUS):
        for signal in _SIGNALS:
            store.sample(STATUS, signal.title, signal.read(status))
        for gpu in status["gpus"]:
            store.sample(STATUS, gpu["uuid"], gpu.get("util_percent"))


def history(view: View, signal: Signal, seconds: int, points: int = _POINTS) -> list[float | None]:
    """Return evenly spaced values from the node's history; empty if there are none."""
    parameters: dict[str, str | int] = {"metric": f"esnode_{signal.metric}", "points": points}
    query = Query.of(HISTORY, query=parameters, seconds=seconds / points)
    query = query._replace(window_seconds=seconds)
    document = view.read(view.of_node(query))
    if not (document and document.get("series") and document["step_ms"]):
        return []
    start = document["from_ms"]
    step = document["step_ms"]
    scale = 100 if signal.metric.endswith("_ratio") else 1
    buckets = defaultdict(list)
    for series in document["series"]:
        for time_ms, value in series["points"]:
            buckets[(time_ms - start) // step].append(scale * value)
    combine = signal.per_gpu or fmean
    count = min(points, (document["to_ms"] - start) // step) + 1
    return [combine(buckets[index]) if index in buckets else None for index in range(count)]


def _top(signal: Signal, status: NodeStatus) -> float | None:
    """Return the top of a chart's scale; None to fit it to the values."""
    if signal is GPU_DRAW:
        return max(
            (find(gpu, "power_limit", "max_watts") or 0 for gpu in status["gpus"]), default=0
        )
    if signal is MEMORY:
        return figure(status["mem_total_bytes"])
    return 100 if signal.write in (as_percent, as_celsius) else None


def _caps(view: View, signal: Signal, seconds: int) -> list[float | None]:
    """Return the caps on a signal: from history or, if `seconds` is 0, from this session."""
    if signal not in (GPU_DRAW, NODE_DRAW):
        return []
    cap = _GPU_CAP if signal is GPU_DRAW else _NODE_CAP
    opened = view.route.node
    cluster = view.store.cluster
    if cap is _GPU_CAP:
        live = view.store.sample(view.of_node(STATUS), cap.title, cap.read(view.status))
    else:  # only the members of a cluster have a node cap
        node_id = opened.id if opened else find(cluster, "asked", "id")
        nodes = [node for node in cluster["nodes"] if node["id"] == node_id] if cluster else []
        live = []
        if nodes:
            _, live = sample_power(view.store, nodes[0], "cap")

    # Without a history of the cap, its latest value stands in.
    if not seconds:
        return live
    return history(view, cap, seconds) or live[-1:]


def live_chart(
    view: View,
    title: str,
    values: Sequence[float | None],
    limits: Sequence[float | None],
    limit_name: str = "cap",
) -> Chart:
    """Chart the watts that this session has sampled."""
    limit = limits[-1] if limits else None
    # Pad a short series with unknown values on the left.
    return Chart(
        title,
        [*[None] * (_POINTS_MIN - len(values)), *values],
        long_watts,
        is_stretched=True,
        step_seconds=view.store.interval_seconds,
        limits=limits,
        caption=f"─ {limit_name}" if limit else "live",
    )


def charts(view: View, *signals: Signal) -> list[Chart]:
    """Return a chart for each signal that has data.

    A chart shows the stored history if there is enough of it, and otherwise this session's samples.
    """
    status = view.status
    seconds = view.history_seconds
    result = []
    for index, signal in enumerate(signals):
        live = view.store.sample(view.of_node(STATUS), signal.title, signal.read(status))
        stored = history(view, signal, seconds) if signal.metric and seconds else []
        stored = list(dropwhile(lambda value: value is None, stored))
        if len(stored) < min(_POINTS_MIN, len(live) + 1):
            stored = []  # too short to say more than the samples do
        caps = _caps(view, signal, seconds if stored else 0)
        chart = live_chart(view, f"{signal.title} {signal.text(status)}", stored or live, caps)
        chart.write = signal.write
        chart.top = _top(signal, status)
        chart.style = SERIES[index % len(SERIES)]
        if stored:
            chart.values = stored
            chart.step_seconds = seconds / _POINTS
            legend = "─ cap, " if any(caps) else ""
            chart.caption = f"{legend}up to {seconds // HOUR} h"
        if any(value is not None for value in chart.values):
            result.append(chart)
    return result


def _shown_racks(store: Store) -> list[RackStatus]:
    """Return the racks that get a chart: overloaded ones first, then this node's."""
    if not (cluster := store.cluster):
        return []
    overloaded = overloaded_racks(store)
    own_rack = cluster["asked"]["rack"]
    racks = sorted(
        cluster["racks"], key=lambda rack: (rack["id"] not in overloaded, rack["id"] != own_rack)
    )
    return list(racks[:_RACK_CHARTS_MAX])


def sample_power(store: Store, row: Row, limit: str) -> list[list[float | None]]:
    """Record a rack's or a node's draw and its `budget` or `cap`, and return both series."""
    draw = draw_of(row)
    is_stale = (draw["age_seconds"] or 0) > STALE_AFTER_SECONDS
    return [
        store.sample(CLUSTER, f"draw {row['id']}", None if is_stale else draw["value"]),
        store.sample(CLUSTER, f"{limit} {row['id']}", watts_of(row, limit)),
    ]


def sample_racks(store: Store) -> None:
    """Record the power of racks and of this node, so that charts fill on any screen."""
    for rack in _shown_racks(store):
        sample_power(store, rack, "budget")
    for node in store.cluster["nodes"] if store.cluster else ():
        if node["is_asked"]:
            sample_power(store, node, "cap")


def rack_charts(view: View, only: str | None = None) -> list[Chart]:
    """Chart the draw of one rack, or of a few, against the budget."""
    cluster = view.store.cluster
    result = []
    racks = cluster["racks"] if cluster and only else _shown_racks(view.store)
    for rack in racks:
        if only in (None, rack["id"]):
            draws, budgets = sample_power(view.store, rack, "budget")
            title = f"Rack {rack['id']} draw {long_watts(draws[-1])}"
            chart = live_chart(view, title, draws, budgets, "budget")
            chart.style = GREEN
            chart.marks_excess = True
            result.append(chart)
    return result
