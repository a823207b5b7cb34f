"""Metrics of root-cause analysis, failure risk and local history."""

from collections.abc import Callable, Iterable

from esnode.telemetry.metrics.model import HistoryStats, MetricsView, Sample, Value, families


def _history(get: Callable[[HistoryStats], Value]) -> Callable[[MetricsView], Iterable[Sample]]:
    return lambda view: [((), get(view.history))] if view.history else ()


INSIGHTS = (
    *families("aiops", ("cause", "confidence"), ("rca_detections_total", "counter", "GPU slowdowns since the agent started, by most likely cause. The confidence label is fixed per cause.", lambda view: view.aiops.detections_total if view.aiops else ())),
    *families("aiops", ("uuid",), ("gpu_failure_risk_score", "gauge", "Recent hardware problems of the GPU, from 0 to 100: warning from 40, critical from 70. Not a probability.", lambda view: view.aiops.risk_scores if view.aiops else ())),
    *families(
        "history",
        (),
        ("history_up", "gauge", "0 while the local history cannot be written; /status gives the reason.", _history(lambda stats: not stats.error)),
        ("history_size_bytes", "gauge", "Size of the local history database.", _history(lambda stats: stats.size_bytes)),
        ("history_dropped_series", "gauge", "Series that the local history omits because of its series limit.", _history(lambda stats: stats.dropped_count)),
    ),
)  # fmt: skip
