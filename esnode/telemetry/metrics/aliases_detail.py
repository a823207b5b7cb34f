"""Aliases of the slowly polled GPU metrics; see `aliases`.

Each alias exports a `GpuDetail` value under the name that esnode-core or dcgm-exporter uses. Its
*successor* is the regular esnode metric that replaces it. MIG (Multi-Instance GPU) divides a GPU
into *GPU instances*, and each of those into *compute instances*.
"""

from collections.abc import Callable, Iterable, Iterator

from cluster.base.structs import replace
from esnode.model.readings.gpu_detail import SWITCH, ComputeInstance, GpuDetail, GpuInstance
from esnode.model.readings.snapshot import GpuState
from esnode.telemetry.metrics.gpu_detail import detail, pcie_utilization_ratio
from esnode.telemetry.metrics.model import (
    Kind,
    Labels,
    Metric,
    MetricsView,
    Sample,
    Value,
    as_text,
    gpu_state,
)

Expand = Callable[[GpuInstance, ComputeInstance], Iterable[tuple[Labels, Value]]]


def _errors(*severities: str) -> Callable[[GpuDetail], Value]:
    def count(reading: GpuDetail) -> Value:
        counts = [
            entry.errors_total for entry in reading.pcie_errors if entry.severity in severities
        ]
        return sum(counts) if counts else None

    return count


def _switch_errors(reading: GpuDetail) -> Value:
    """Sum GPU-side errors on links to NVSwitches; switch-side counters need a different API."""
    links = [link for link in reading.links if link.peer_kind == SWITCH and link.errors]
    return sum(count for link in links for _, count in link.errors) if links else None


def _pcie_percent(state: GpuState) -> Value:
    if state.reading is None or state.detail is None:
        return None
    ratio = pcie_utilization_ratio(state.reading, state.detail)
    return None if ratio is None else round(ratio * 100, 6)


def legacy_gpu(
    name: str, kind: Kind, read: Callable[[MetricsView], Iterable[Sample]], successor: str
) -> Metric:
    """Declare a per-GPU esnode-core alias."""
    return Metric(
        name=f"esnode_{name}", kind=kind, group="gpu", labels=("uuid",), read=read,
        help=f"Alias for esnode-core; use esnode_{successor}.",
    )  # fmt: skip


def _mig(view: MetricsView) -> Iterator[tuple[GpuState, GpuInstance, ComputeInstance]]:
    """Yield each MIG compute instance, with its GPU and its GPU instance."""
    for state in view.snapshot.gpus:
        for instance in (state.detail.instances if state.detail else None) or ():
            for compute in instance.compute_instances:
                yield state, instance, compute


def _legacy_mig(
    name: str,
    expand: Expand,
    successor: str,
    kind: Kind = "gauge",
    labels: Labels = ("mig",),
) -> Metric:
    """Declare an esnode-core alias with the series that `expand` gives for each compute
    instance.
    """

    def read(view: MetricsView) -> Iterator[Sample]:
        for state, instance, compute in _mig(view):
            for own_labels, value in expand(instance, compute):
                yield (state.uuid, as_text(state.index), *own_labels), value

    return Metric(
        name=f"esnode_mig_{name}", kind=kind, group="gpu", read=read,
        labels=("gpu_uuid", "gpu_index", *labels),
        help=f"Alias for esnode-core; use esnode_gpu_mig_{successor}.",
    )  # fmt: skip


def _value(get: Callable[[GpuInstance, ComputeInstance], Value]) -> Expand:
    """Return an `Expand` with one series, labelled by the compute instance's UUID."""
    return lambda instance, compute: [((compute.uuid,), get(instance, compute))]


def _percent(instance: GpuInstance) -> Value:
    ratio = dict(instance.activity).get("graphics")
    return None if ratio is None else round(ratio * 100, 6)


def _uncorrected(instance: GpuInstance) -> Value:
    counts = [count.errors_total for count in instance.ecc if count.error == "uncorrected"]
    return sum(counts) if counts else None


def _mig_info(instance: GpuInstance, compute: ComputeInstance) -> Iterator[Sample]:
    yield (compute.uuid, compute.profile, as_text(instance.placement)), 1


def _gpu_instance_info(instance: GpuInstance, compute: ComputeInstance) -> Iterator[Sample]:
    if compute is instance.compute_instances[0]:  # once for each GPU instance
        yield (str(instance.gpu_instance), instance.profile, as_text(instance.placement)), 1


def _compute_instance_info(instance: GpuInstance, compute: ComputeInstance) -> Iterator[Sample]:
    ids = (str(instance.gpu_instance), str(compute.compute_instance))
    yield (*ids, compute.profile, as_text(compute.placement)), 1


ESNODE_DETAIL = (
    legacy_gpu("gpu_pcie_correctable_errors_total", "counter", detail(_errors("correctable")), "gpu_pcie_errors_total"),
    legacy_gpu("gpu_pcie_uncorrectable_errors_total", "counter", detail(_errors("nonfatal", "fatal")), "gpu_pcie_errors_total"),
    legacy_gpu("gpu_nvswitch_errors_total", "counter", detail(_switch_errors), "gpu_nvlink_errors_total"),
    legacy_gpu("pcie_bandwidth_percent", "gauge", gpu_state(_pcie_percent), "gpu_pcie_utilization_ratio"),
)  # fmt: skip

ESNODE_MIG = (
    _legacy_mig("utilization_percent", _value(lambda instance, compute: _percent(instance)), "utilization_ratio"),
    _legacy_mig("memory_used_bytes", _value(lambda instance, compute: instance.memory_used_bytes), "memory_used_bytes"),
    _legacy_mig("memory_total_bytes", _value(lambda instance, compute: instance.memory_total_bytes), "memory_total_bytes"),
    _legacy_mig("sm_count", _value(lambda instance, compute: compute.multiprocessor_count), "multiprocessors"),
    _legacy_mig("ecc_uncorrected_total", _value(lambda instance, compute: _uncorrected(instance)), "ecc_errors_total", "counter"),
    _legacy_mig("bar1_total_bytes", _value(lambda instance, compute: instance.bar1_total_bytes), "bar1_total_bytes"),
    _legacy_mig("bar1_used_bytes", _value(lambda instance, compute: instance.bar1_used_bytes), "bar1_used_bytes"),
    _legacy_mig("info", _mig_info, "info", "info", ("mig", "profile", "placement")),
    _legacy_mig("gpu_instance_info", _gpu_instance_info, "info", "info", ("gi", "profile", "placement")),
    _legacy_mig("compute_instance_info", _compute_instance_info, "info", "info", ("gi", "ci", "profile", "placement")),
)  # fmt: skip


def mig_resources(view: MetricsView) -> Iterator[tuple[Labels, GpuInstance]]:
    """(Kubernetes resource name, ``GPU.INSTANCE``) of each GPU instance, for the _compat families."""
    for state in view.snapshot.gpus:
        for instance in (state.detail.instances if state.detail else None) or ():
            number = f"{as_text(state.index)}.{instance.gpu_instance}"
            yield (f"nvidia.com/gpu-{instance.profile}-mig", number), instance


def activity_of(unit: str) -> Callable[[GpuDetail | GpuInstance], Value]:
    """Return a getter for one activity ratio of a GPU or MIG instance."""
    return lambda instance: dict(instance.activity).get(unit)


def _link_megabytes(reading: GpuDetail) -> Value:
    """Return MB/s in both directions combined. DCGM's value is a rate despite its declared type."""
    sent = reading.nvlink_transmit_bytes_per_second
    received = reading.nvlink_receive_bytes_per_second
    return None if sent is None or received is None else round((sent + received) / 1e6, 3)


DCGM_DETAIL: tuple[tuple[str, str, Callable[[GpuDetail], Value]], ...] = (
    ("DCGM_FI_DEV_NVLINK_BANDWIDTH_TOTAL", "NVLink bandwidth of all links (in MB/s).", _link_megabytes),
    ("DCGM_FI_PROF_PCIE_TX_BYTES", "Data sent over PCIe (in B/s).", lambda d: d.pcie_transmit_bytes_per_second),
    ("DCGM_FI_PROF_PCIE_RX_BYTES", "Data received over PCIe (in B/s).", lambda d: d.pcie_receive_bytes_per_second),
    ("DCGM_FI_PROF_NVLINK_TX_BYTES", "Data sent over NVLink (in B/s).", lambda d: d.nvlink_transmit_bytes_per_second),
    ("DCGM_FI_PROF_NVLINK_RX_BYTES", "Data received over NVLink (in B/s).", lambda d: d.nvlink_receive_bytes_per_second),
)  # fmt: skip
"""(name, help, value)."""

DCGM_ACTIVITY = (
    ("DCGM_FI_PROF_GR_ENGINE_ACTIVE", "Ratio of time the graphics engine is active.", "graphics"),
    ("DCGM_FI_PROF_SM_ACTIVE", "Ratio of cycles an SM has at least 1 warp assigned.", "sm"),
    ("DCGM_FI_PROF_SM_OCCUPANCY", "Ratio of warps resident on an SM.", "sm_occupancy"),
    ("DCGM_FI_PROF_PIPE_TENSOR_ACTIVE", "Ratio of cycles the tensor pipe is active.", "tensor"),
    ("DCGM_FI_PROF_DRAM_ACTIVE", "Ratio of cycles the device memory interface is active.", "dram"),
    ("DCGM_FI_PROF_PIPE_FP64_ACTIVE", "Ratio of cycles the fp64 pipe is active.", "fp64"),
    ("DCGM_FI_PROF_PIPE_FP32_ACTIVE", "Ratio of cycles the fp32 pipe is active.", "fp32"),
    ("DCGM_FI_PROF_PIPE_FP16_ACTIVE", "Ratio of cycles the fp16 pipe is active.", "fp16"),
)  # fmt: skip
"""(name, help, unit) of DCGM profiling fields, which GPM provides without a profiling lock."""

_DCGM_SUCCESSORS = {
    "DEV_SM_CLOCK": "gpu_clock_hertz",
    "DEV_MEM_CLOCK": "gpu_clock_hertz",
    "DEV_GPU_TEMP": "gpu_temperature_celsius",
    "DEV_MEMORY_TEMP": "gpu_memory_temperature_celsius",
    "DEV_POWER_USAGE": "gpu_power_watts",
    "DEV_TOTAL_ENERGY_CONSUMPTION": "gpu_energy_joules_total",
    "DEV_PCIE_REPLAY_COUNTER": "gpu_pcie_replays_total",
    "DEV_GPU_UTIL": "gpu_utilization_ratio",
    "DEV_MEM_COPY_UTIL": "gpu_memory_utilization_ratio",
    "DEV_ENC_UTIL": "gpu_encoder_utilization_ratio",
    "DEV_DEC_UTIL": "gpu_decoder_utilization_ratio",
    "DEV_FB_USED": "gpu_memory_used_bytes",
    "DEV_FB_FREE": "gpu_memory_free_bytes",
    "DEV_FB_RESERVED": "gpu_memory_reserved_bytes",
    "DEV_CLOCK_THROTTLE_REASONS": "gpu_clocks_event_reason",
    "DEV_POWER_MGMT_LIMIT": "gpu_power_limit_watts",
    "DEV_XID_ERRORS": "gpu_xid_last_timestamp_seconds",
    "DEV_CORRECTABLE_REMAPPED_ROWS": "gpu_remapped_rows",
    "DEV_UNCORRECTABLE_REMAPPED_ROWS": "gpu_remapped_rows",
    "DEV_ROW_REMAP_FAILURE": "gpu_row_remap_failed",
    "DEV_NVLINK_BANDWIDTH_TOTAL": "gpu_nvlink_tx_bytes_total",
    "PROF_PCIE_TX_BYTES": "gpu_pcie_tx_bytes_per_second",
    "PROF_PCIE_RX_BYTES": "gpu_pcie_rx_bytes_per_second",
    "PROF_NVLINK_TX_BYTES": "gpu_nvlink_tx_bytes_total",
    "PROF_NVLINK_RX_BYTES": "gpu_nvlink_rx_bytes_total",
}
"""Canonical family by field name without ``DCGM_FI_``; activity fields share one family."""


def with_successor(metric: Metric) -> Metric:
    """Append the canonical family's name to a DCGM alias's help text."""
    successor = _DCGM_SUCCESSORS.get(metric.name.removeprefix("DCGM_FI_"), "gpu_activity_ratio")
    return replace(metric, help=f"{metric.help.removesuffix('.')}; use esnode_{successor}.")
