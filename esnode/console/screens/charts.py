"""Charts of a node's main values: from its history if that is on, else from this session."""

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from statistics import fmean
from typing import NamedTuple, cast

from esnode.console.panels import Chart
from esnode.console.store import STATUS, Query, Store, View
from esnode.console.theme import SERIES
from esnode.display.cluster_text import figure, find, long_watts
from esnode.display.fields import byte_rate
from esnode.display.text import UNKNOWN, number, size
from esnode.readings.schemas.status import NodeStatus

HOUR, DAY = 3600, 86400
RANGES = (0, DAY, HOUR)
"""Chart ranges in seconds, in reverse order of the `h` key."""
Combine = Callable[[list[float]], float]
as_percent = partial(number, unit="%")
as_celsius = partial(number, unit="°C")


class Signal(NamedTuple):
    """A field of the status document, and the metric that holds its history."""

    title: str
    field: str
    write: Callable[[float], str]
    metric: str = ""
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
_SIGNALS = (CPU, MEMORY, NODE_DRAW, GPU_UTIL, GPU_DRAW, GPU_HEAT, TOKENS, RECEIVED, SENT)


def over_gpus(status: NodeStatus, field: str, combine: Combine) -> float | None:
    """Combine a field over the GPUs that report it."""
    known = [value for gpu in status["gpus"] if (value := figure(gpu.get(field))) is not None]
    return combine(known) if known else None


def sample_status(store: Store) -> None:
    """Record the connected node's values, so that charts fill while other screens are open."""
    if status := cast("NodeStatus | None", store.entries[STATUS].document):
        for signal in _SIGNALS:
            store.sample(STATUS, signal.title, signal.read(status))
        for gpu in status["gpus"]:
            store.sample(STATUS, gpu["uuid"], gpu.get("util_percent"))


def history(view: View, signal: Signal, seconds: int, points: int = 120) -> list[float | None]:
    """Return evenly spaced values from the node's history; empty if there are none."""
    path = f"/v1/history?metric=esnode_{signal.metric}&points={points}"
    query = Query(path, "esnode.history/", seconds=seconds / points, window_seconds=seconds)
    document = view.get(view.of_node(query))
    if not document.get("series"):
        return []
    start, step = document["from_ms"], document["step_ms"]
    scale = 100 if signal.metric.endswith("_ratio") else 1
    buckets = defaultdict(list)
    for series in document["series"]:
        for at, value in series["points"]:
            if value is not None:
                buckets[(at - start) // step].append(scale * value)
    combine, count = signal.per_gpu or fmean, min(points, (document["to_ms"] - start) // step) + 1
    return [combine(buckets[at]) if at in buckets else None for at in range(count)]


def _top(signal: Signal, status: NodeStatus) -> float | None:
    if signal is GPU_DRAW:
        return max(
            (find(gpu, "power_limit", "max_watts") or 0 for gpu in status["gpus"]), default=0
        )
    if signal is MEMORY:
        return figure(status["mem_total_bytes"])
    return 100 if signal.write in (as_percent, as_celsius) else None


def charts(view: View, *signals: Signal) -> list[Chart]:
    """Return a chart for each signal that has data."""
    status, seconds = view.status, view.history_seconds
    result = []
    for at, signal in enumerate(signals):
        live = view.store.sample(view.of_node(STATUS), signal.title, signal.read(status))
        stored = history(view, signal, seconds) if signal.metric and seconds else []
        chart = Chart(
            f"{signal.title} {signal.text(status)}",
            stored or live,
            signal.write,
            top=_top(signal, status),
            style=SERIES[at % len(SERIES)],
            is_stretched=bool(stored),
            caption=f"last {seconds // HOUR} h" if stored else "live",
        )
        if any(value is not None for value in chart.values):
            result.append(chart)
    return result
