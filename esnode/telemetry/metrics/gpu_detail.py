"""Slowly polled GPU metrics: traffic, links, activity and MIG instances.

`GPU_DETAIL`, at the end of the file, declares the metric families. Each family has a *reader*: a
function that takes the `MetricsView` of one scrape and yields (label values, value) pairs. A value
of None is unknown, and produces no series.

The functions above the table build these readers. Each one iterates over one level of the hardware
and prepends that level's label, so that a row of the table supplies only the last step:

- `detail` and `detail_each` iterate over the GPUs, and add `uuid`.
- `_links` iterates over each GPU's NVLinks, and adds `uuid` and `link`.
- `instances` iterates over each GPU's MIG (Multi-Instance GPU) partitions, and adds `uuid` and
  `gpu_instance`. `compute_instances` goes one level deeper, and also adds `compute_instance`.

For example, `detail_each(lambda d: [(("module",), 700.0)])` yields `((uuid, "module"), 700.0)` for
every GPU. GPM is NVML's GPU Performance Monitoring interface.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from esnode.model.readings.gpu import GpuReading
from esnode.model.readings.gpu_detail import ComputeInstance, GpuDetail, GpuInstance, GpuLink
from esnode.telemetry.metrics.model import (
    Labels,
    MetricsView,
    Sample,
    Value,
    as_text,
    families,
    gpu_state,
)

Samples = Iterator[tuple[Labels, Value]]

_LANE_BYTES = {1: 250e6, 2: 500e6, 3: 984.6e6, 4: 1969e6, 5: 3938e6, 6: 7563e6}
"""Bytes per second per lane and direction, by generation (PCI-SIG rates minus encoding)."""


def detail(get: Callable[[GpuDetail], Value]) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read one series per GPU with a detail reading, labelled by UUID."""
    return detail_each(lambda gpu_detail: (((), get(gpu_detail)),))


def detail_each(
    expand: Callable[[GpuDetail], Iterable[tuple[Labels, Value]]],
) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read several series per GPU, labelled by UUID and the labels from `expand`."""

    def read(view: MetricsView) -> Iterator[Sample]:
        for uuid, reading in view.details:
            for labels, value in expand(reading):
                yield (uuid, *labels), value

    return read


def _links(
    count: Callable[[GpuLink], Iterable[tuple[Labels, float | None]]],
) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read one series per link if enabled, otherwise their sum with an empty `link` label."""

    def read(view: MetricsView) -> Iterator[Sample]:
        for uuid, reading in view.details:
            sums: dict[Labels, float] = {}
            for link in reading.links:
                for labels, value in count(link):
                    if value is None:
                        continue
                    if view.is_per_link:
                        yield (uuid, str(link.link), *labels), value
                    else:
                        sums[labels] = sums.get(labels, 0) + value
            for labels, value in sums.items():
                yield (uuid, "", *labels), value

    return read


def _link_info(view: MetricsView) -> Iterator[Sample]:
    for uuid, reading in view.details if view.is_per_link else ():
        for link in reading.links:
            labels = (link.link, link.state, link.version, link.peer_kind, link.peer)
            yield (uuid, *map(as_text, labels)), 1


def _neighbours(view: MetricsView) -> Iterator[Sample]:
    if not view.is_per_link:
        return
    # Topology is refreshed rarely and may refer to a removed GPU.
    present = {state.uuid for state in view.snapshot.gpus}
    for uuid, reading in view.details:
        for link in reading.neighbours:
            if link.uuid in present:
                nvlink = {True: "yes", False: "no", None: ""}[link.has_nvlink]
                yield (uuid, link.uuid, link.path, nvlink), 1


def pcie_utilization_ratio(reading: GpuReading, detail: GpuDetail) -> float | None:
    """Return traffic in the busier direction as a fraction of the link's current capacity."""
    lane_bytes_per_second = _LANE_BYTES.get(reading.pcie_link_generation or 0)
    sent = detail.pcie_transmit_bytes_per_second
    received = detail.pcie_receive_bytes_per_second
    if not lane_bytes_per_second or not reading.pcie_link_width or sent is None or received is None:
        return None
    return min(1.0, max(sent, received) / (lane_bytes_per_second * reading.pcie_link_width))


def _fabric(reading: GpuDetail) -> Samples:
    if reading.fabric is not None:
        fabric = reading.fabric
        clique = as_text(fabric.clique_id)
        yield (fabric.state, fabric.status, fabric.cluster_uuid, clique), 1


def _fabric_problems(reading: GpuDetail) -> Value:
    if reading.fabric is None or reading.fabric.problems is None:
        return None
    return len(reading.fabric.problems)


def _active_links(reading: GpuDetail) -> Value:
    known = [link for link in reading.links if link.state is not None]
    return sum(link.is_up for link in known) if known else None


def instances(
    expand: Callable[[GpuInstance], Iterable[tuple[Labels, Value]]],
) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read series per MIG GPU instance, labelled by GPU UUID, instance ID and `expand`."""

    def each(reading: GpuDetail) -> Samples:
        for instance in reading.instances or ():
            for labels, value in expand(instance):
                yield (str(instance.gpu_instance), *labels), value

    return detail_each(each)


def compute_instances(
    expand: Callable[[GpuInstance, ComputeInstance], tuple[Labels, Value]],
) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read one series per MIG compute instance, labelled by both instance IDs."""

    def each(instance: GpuInstance) -> Samples:
        for compute in instance.compute_instances:
            labels, value = expand(instance, compute)
            yield (str(compute.compute_instance), *labels), value

    return instances(each)


_family = partial(families, "gpu")

# Each `_family(...)` call takes the label names, and then one row for each metric with those labels:
#     (metric name without its prefix, Prometheus type, HELP text, reader)
# In the readers, `d` is a `GpuDetail` (the slowly polled reading). `g` is a `GpuState`, which also
# holds the regular reading and the counters that the agent integrates.
GPU_DETAIL = (
    *_family(
        ("uuid",),
        ("gpu_pcie_tx_bytes_per_second", "gauge", "PCIe transmit rate: the interval average on Hopper and later, otherwise a 20 ms sample.", detail(lambda d: d.pcie_transmit_bytes_per_second)),
        ("gpu_pcie_rx_bytes_per_second", "gauge", "PCIe receive rate.", detail(lambda d: d.pcie_receive_bytes_per_second)),
        ("gpu_pcie_tx_bytes_total", "counter", "Bytes sent over PCIe since the agent started, integrated from the rate.", gpu_state(lambda g: g.pcie_transmit_bytes_total)),
        ("gpu_pcie_rx_bytes_total", "counter", "Bytes received over PCIe since the agent started, integrated from the rate.", gpu_state(lambda g: g.pcie_receive_bytes_total)),
        ("gpu_pcie_utilization_ratio", "gauge", "PCIe traffic in the busier direction as a fraction of current link capacity.", gpu_state(lambda g: pcie_utilization_ratio(g.reading, g.detail) if g.reading and g.detail else None)),
        ("gpu_nvlinks", "gauge", "Number of NVLinks.", detail(lambda d: len(d.links) or None)),
        ("gpu_nvlinks_active", "gauge", "Number of NVLinks that are up, including those that sleep to save power.", detail(_active_links)),
        ("gpu_fabric_problems", "gauge", "Number of fault types reported by the fabric manager.", detail(_fabric_problems)),
        ("gpu_sram_threshold_exceeded", "gauge", "1 if uncorrectable SRAM errors exceed the vendor's threshold for returning the GPU.", detail(lambda d: d.is_sram_threshold_exceeded)),
        ("gpu_page_retirement_pending", "gauge", "1 if memory pages will be retired at the next reset.", detail(lambda d: d.is_retirement_pending)),
    ),
    *_family(("uuid", "severity"), ("gpu_pcie_errors_total", "counter", "Errors that the GPU's PCIe port reported: correctable, nonfatal, fatal.", detail_each(lambda d: [((errors.severity,), errors.errors_total) for errors in d.pcie_errors]))),
    *_family(
        ("uuid", "link"),
        ("gpu_nvlink_tx_bytes_total", "counter", "Bytes sent over NVLink; summed over links unless metrics_per_link is set.", _links(lambda link: [((), link.transmit_bytes_total)])),
        ("gpu_nvlink_rx_bytes_total", "counter", "Bytes received over NVLink; summed over links unless metrics_per_link is set.", _links(lambda link: [((), link.receive_bytes_total)])),
        ("gpu_nvlink_speed_bytes_per_second", "gauge", "NVLink capacity per direction; summed over links unless metrics_per_link is set.", _links(lambda link: [((), link.speed_bytes_per_second)])),
    ),
    *_family(("uuid", "link", "kind"), ("gpu_nvlink_errors_total", "counter", "NVLink errors by kind; summed over links unless metrics_per_link is set.", _links(lambda link: [((kind,), count) for kind, count in link.errors]))),
    *_family(("uuid", "link", "state", "version", "peer_kind", "peer"), ("gpu_nvlink_info", "info", "State and peer of each NVLink; requires metrics_per_link.", _link_info)),
    *_family(("uuid", "neighbour", "path", "nvlink"), ("gpu_neighbour_info", "info", "Topology path to each other GPU, as in nvidia-smi topo; requires metrics_per_link.", _neighbours)),
    *_family(("uuid", "state", "status", "cluster", "clique"), ("gpu_fabric_info", "info", "NVLink fabric registration of the GPU.", detail_each(_fabric))),
    *_family(("uuid", "unit"), ("gpu_activity_ratio", "gauge", "Fraction of time or capacity in use, by GPU unit (GPM: Hopper and later).", detail_each(lambda d: [((unit,), ratio) for unit, ratio in d.activity]))),
    *_family(("uuid", "scope"), ("gpu_scope_power_watts", "gauge", "Power draw by scope; module covers a superchip's GPU and CPU.", detail_each(lambda d: [((scope,), watts) for scope, watts in d.scope_power_watts]))),
    *_family(("uuid", "spare"), ("gpu_remap_banks", "gauge", "Memory banks by spare row availability.", detail_each(lambda d: [((spare,), banks) for spare, banks in d.remap_banks]))),
    *_family(
        ("uuid", "gpu_instance"),
        ("gpu_mig_utilization_ratio", "gauge", "Fraction of time that the MIG instance was active (GPM).", instances(lambda instance: [((), dict(instance.activity).get("graphics"))])),
        ("gpu_mig_memory_total_bytes", "gauge", "Total memory of the MIG instance.", instances(lambda instance: [((), instance.memory_total_bytes)])),
        ("gpu_mig_memory_used_bytes", "gauge", "Used memory of the MIG instance.", instances(lambda instance: [((), instance.memory_used_bytes)])),
        ("gpu_mig_bar1_total_bytes", "gauge", "BAR1 aperture of the instance.", instances(lambda instance: [((), instance.bar1_total_bytes)])),
        ("gpu_mig_bar1_used_bytes", "gauge", "BAR1 aperture of the instance in use.", instances(lambda instance: [((), instance.bar1_used_bytes)])),
    ),
    *_family(("uuid", "gpu_instance", "unit"), ("gpu_mig_activity_ratio", "gauge", "Fraction of the MIG instance's time or capacity in use, by unit (GPM).", instances(lambda instance: [((unit,), ratio) for unit, ratio in instance.activity]))),
    *_family(("uuid", "gpu_instance", "error", "location"), ("gpu_mig_ecc_errors_total", "counter", "Memory errors of the instance since the driver was loaded.", instances(lambda instance: [((count.error, count.location), count.errors_total) for count in instance.ecc]))),
    *_family(("uuid", "gpu_instance", "compute_instance"), ("gpu_mig_multiprocessors", "gauge", "Streaming multiprocessors of the instance.", compute_instances(lambda instance, compute: ((), compute.multiprocessor_count)))),
    *_family(("uuid", "gpu_instance", "compute_instance", "mig_uuid", "profile", "placement"), ("gpu_mig_info", "info", "Identity of each MIG instance; join on uuid and gpu_instance.", compute_instances(lambda instance, compute: ((compute.uuid, compute.profile, as_text(instance.placement)), 1)))),
)  # fmt: skip
