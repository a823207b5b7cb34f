"""GPU, NVSwitch and kernel event metrics.

A `_gpu` or `_kernel` call in the table takes label names, then one row per metric: (name without
``esnode_``, Prometheus type, HELP text, reader). A *reader* takes the `MetricsView` of one scrape
and yields (label values, value) pairs. None produces no series.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from esnode.telemetry.events.counters import (
    EventCount,
    EventStats,
    event_counts,
    sxid_counts,
    xid_counts,
)
from esnode.telemetry.metrics.model import MetricsView, Sample, Value, families

Pick = Callable[[tuple[EventCount, ...]], Iterable[EventCount]]


def _counted(
    pick: Pick, get: Callable[[EventCount], Value], *labels: str
) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read one series for each counter that `pick` selects, labelled by the named attributes."""

    def read(view: MetricsView) -> Iterator[Sample]:
        for count in () if view.events is None else pick(view.events.counts):
            yield tuple(str(getattr(count, label)) for label in labels), get(count)

    return read


def _one(get: Callable[[EventStats], Value]) -> Callable[[MetricsView], Iterable[Sample]]:
    def read(view: MetricsView) -> Iterator[Sample]:
        if view.events is not None:
            yield (), get(view.events)

    return read


def _total(count: EventCount) -> Value:
    return count.events_total


def _last(count: EventCount) -> Value:
    return round(count.last_at_unix_seconds, 3)


_of_gpus = partial(event_counts, of_gpus=True)
_of_node = partial(event_counts, of_gpus=False)
_gpu = partial(families, "gpu")
_kernel = partial(families, "kernel_log")

EVENTS = (
    *_gpu(
        ("uuid", "xid"),
        ("gpu_xid_errors_total", "counter", "Xid errors by GPU and code (see `esnode xid NUMBER`); persists across agent restarts.", _counted(xid_counts, _total, "device", "code")),
        ("gpu_xid_last_timestamp_seconds", "gauge", "Unix time of the last Xid with this code.", _counted(xid_counts, _last, "device", "code")),
    ),
    *_gpu(
        ("uuid", "event"),
        ("gpu_events_total", "counter", "GPU events by kind; persists across agent restarts.", _counted(_of_gpus, _total, "device", "kind")),
        ("gpu_event_last_timestamp_seconds", "gauge", "Unix time of the last event of this kind.", _counted(_of_gpus, _last, "device", "kind")),
    ),
    *_kernel(
        ("pci_bus_id", "sxid"),
        ("nvswitch_sxid_errors_total", "counter", "SXid errors by NVSwitch and code; persists across agent restarts.", _counted(sxid_counts, _total, "device", "code")),
        ("nvswitch_sxid_last_timestamp_seconds", "gauge", "Unix time of the last SXid with this code.", _counted(sxid_counts, _last, "device", "code")),
    ),
    *_kernel(
        ("event",),
        ("kernel_events_total", "counter", "Hardware and memory events in the kernel log, by kind; persists across agent restarts.", _counted(_of_node, _total, "kind")),
        ("kernel_event_last_timestamp_seconds", "gauge", "Unix time of the last event of this kind.", _counted(_of_node, _last, "kind")),
    ),
    *_kernel(
        (),
        ("kernel_log_gaps_total", "counter", "Times the kernel overwrote log messages before the agent read them.", _one(lambda e: e.kernel_log_gaps_total)),
        ("kernel_log_lost_messages_total", "counter", "Kernel log messages lost to overwriting, counted from sequence numbers where available.", _one(lambda e: e.kernel_log_lost_messages_total)),
    ),
)  # fmt: skip
