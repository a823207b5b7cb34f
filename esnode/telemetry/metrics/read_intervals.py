"""Says in a counter's help text if it can be older than `scrape_interval`.

A rate over a window that is shorter than the time between two reads would show false zeros.
"""

from cluster.base.structs import replace
from esnode.telemetry.metrics.gpu_detail import GPU_DETAIL
from esnode.telemetry.metrics.model import Metric
from esnode.telemetry.metrics.system import NETWORK_DETAIL

_HARDWARE = "Read at most every 30 s."
_GPU_DETAIL = "Read every gpu_detail_interval."
_GPU_COUNTERS = "Read at most every 5 s."
_ECC = "Read at most every 5 s, or each minute on a GPU without volatile counts."

_BY_GROUP = {"hardware": _HARDWARE, "system": _HARDWARE, "work": "Read at most every 15 s."}
_BY_NAME = {
    **{metric.name: _HARDWARE for metric in NETWORK_DETAIL},
    **{metric.name: _GPU_DETAIL for metric in GPU_DETAIL},
    "esnode_gpu_pcie_replays_total": _GPU_COUNTERS,
    "esnode_gpu_violation_seconds_total": _GPU_COUNTERS,
    "esnode_gpu_ecc_errors_total": _ECC,
    "esnode_gpu_ecc_location_errors_total": _ECC,
}


def with_read_intervals(*metrics: Metric) -> tuple[Metric, ...]:
    """Return the families, with a further sentence for each counter that is read less often."""
    return tuple(map(_with_read_interval, metrics))


def _with_read_interval(metric: Metric) -> Metric:
    sentence = _BY_NAME.get(metric.name) or _BY_GROUP.get(metric.group)
    if metric.kind != "counter" or sentence is None:
        return metric
    return replace(metric, help=f"{metric.help} {sentence}")
