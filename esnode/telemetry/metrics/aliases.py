"""Metric aliases that keep other exporters' dashboards working.

``esnode-core``: a family with the same name gains an `index` label; one with a different name or
unit is exported in addition. Families that esnode-core never populated and that this agent does not
collect are omitted instead of being exported as 0.

``dcgm``: dcgm-exporter's names, units (MiB, MHz, percent, mJ) and labels.

esnode-core is this agent's predecessor, and dcgm-exporter is NVIDIA's exporter. An alias's
*successor* is the regular esnode metric that replaces it. A *reader* takes the `MetricsView` of one
scrape and yields (label values, value) pairs. The rows of the tables are:

- ``_legacy(name, Prometheus type, reader, successor)``
- ``_legacy_gpu(name, reader, successor[, type])``
- ``_dcgm_reading(name, HELP text, getter[, unit factor[, type]])``

In the lambdas, `s` is a `Snapshot`, `r` a `GpuReading` and `g` a `GpuState`.
"""

from collections.abc import Callable, Iterable, Iterator

from cluster.base.structs import replace
from esnode.model.readings.gpu import HARMFUL_THROTTLE_REASONS, THROTTLE_REASONS, GpuReading
from esnode.model.readings.gpu_detail import GpuDetail, GpuInstance
from esnode.model.readings.host import CPU_MODES
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.telemetry.metrics.aliases_detail import (
    DCGM_ACTIVITY,
    DCGM_DETAIL,
    ESNODE_DETAIL,
    ESNODE_MIG,
    activity_of,
    mig_resources,
    with_successor,
)
from esnode.telemetry.metrics.aliases_events import DCGM_XIDS, ESNODE_EVENTS, ESNODE_SWITCHES
from esnode.telemetry.metrics.meters import read_pue
from esnode.telemetry.metrics.model import (
    Kind,
    Labels,
    Metric,
    MetricsView,
    Sample,
    Value,
    as_text,
    each,
    gpu,
    one,
    source,
)

MEBIBYTE = 1 << 20

_THERMAL = ("sw_thermal_slowdown", "hw_thermal_slowdown")
_POWER = ("sw_power_cap", "hw_power_brake_slowdown")


def with_index(metric: Metric) -> Metric:
    """Add esnode-core's `index` label after `uuid` in a GPU family."""
    if metric.group != "gpu" or metric.labels[:1] != ("uuid",) or "index" in metric.labels:
        return metric

    def read(view: MetricsView) -> Iterator[Sample]:
        index = {state.uuid: as_text(state.index) for state in view.snapshot.gpus}
        for labels, value in metric.read(view):
            uuid, *others = labels
            yield (uuid, index.get(uuid, ""), *others), value

    return replace(metric, labels=("uuid", "index", *metric.labels[1:]), read=read)


def times(value: Value, factor: float) -> Value:
    """Scale a value and round off floating-point error, so 0.57 becomes exactly 57 percent."""
    return value if value is None or factor == 1 else round(value * factor, 6)


def _scaled(
    get: Callable[[GpuReading], float | None], factor: float
) -> Callable[[MetricsView], Iterable[Sample]]:
    return gpu(lambda reading: times(get(reading), factor))


def _legacy(
    name: str,
    kind: Kind,
    read: Callable[[MetricsView], Iterable[Sample]],
    successor: str,
    *,
    group: str,
    labels: Labels = (),
) -> Metric:
    """Declare an esnode-core alias. `successor` is the canonical family."""
    return Metric(
        name=f"esnode_{name}", kind=kind, group=group, labels=labels, read=read,
        help=f"Alias for esnode-core; use {successor}.",
    )  # fmt: skip


def _legacy_gpu(
    name: str,
    read: Callable[[MetricsView], Iterable[Sample]],
    successor: str,
    kind: Kind = "gauge",
    labels: Labels = (),
) -> Metric:
    return with_index(_legacy(name, kind, read, successor, group="gpu", labels=("uuid", *labels)))


def _cores_percent(view: MetricsView) -> Iterator[Sample]:
    if view.is_per_core:
        for cpu, ratio in view.snapshot.cpu_usage.core_utilization_ratios:
            yield (f"cpu{cpu}",), times(ratio, 100)


def _modes(snapshot: Snapshot) -> Iterator[Sample]:
    if snapshot.cpu is not None and snapshot.cpu.mode_seconds is not None:
        for mode, seconds in zip(CPU_MODES[:8], snapshot.cpu.mode_seconds, strict=False):
            yield (mode,), seconds


def _numa_percent(snapshot: Snapshot) -> Iterator[Sample]:
    for node, ratio in snapshot.cpu_usage.node_utilization_ratios:
        yield (str(node),), times(ratio, 100)


def _mounts(pick: Callable[[int, int, int], int]) -> Callable[[MetricsView], Iterable[Sample]]:
    """Return a reader with one series per mount. `pick` gets (size, free, available) bytes."""

    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for fs in snapshot.filesystems:
            yield (fs.mount.mountpoint,), pick(fs.size_bytes, fs.free_bytes, fs.available_bytes)

    return each(expand)


def _devices(attribute: str, factor: float = 1) -> Callable[[MetricsView], Iterable[Sample]]:
    """Return a reader of one `BlockDeviceReading` attribute, multiplied by `factor`."""

    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for device in snapshot.disk.devices if snapshot.disk else ():
            yield (device.device,), times(getattr(device, attribute), factor)

    return each(expand)


def _latency(snapshot: Snapshot) -> Iterator[Sample]:
    for disk in snapshot.rates.disks:
        yield (disk.device,), times(disk.latency_seconds, 1000)


def _flag(
    kind: str, subjects: Callable[[Snapshot], Iterable[str]]
) -> Callable[[MetricsView], Iterable[Sample]]:
    """Return a reader that yields, for each subject, whether it has a degradation flag."""

    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for subject in subjects(snapshot):
            yield (subject,), snapshot.health.has(kind, subject)

    return each(expand)


def _disks(snapshot: Snapshot) -> Iterator[str]:
    return (disk.device for disk in snapshot.rates.disks)


def _interfaces(snapshot: Snapshot) -> Iterator[str]:
    return (usage.interface for usage in snapshot.rates.interfaces)


def _throttled(snapshot: Snapshot) -> Iterator[Sample]:
    """esnode-core counts power capping as throttling; the `gpu_throttle` flag does not."""
    for state in snapshot.gpus:
        if state.reading is not None and (reasons := state.reading.throttle_reasons) is not None:
            yield (state.uuid,), not HARMFUL_THROTTLE_REASONS.isdisjoint(reasons)


def _gpus_with_error_counters(snapshot: Snapshot) -> Iterator[str]:
    for state in snapshot.gpus:
        if state.reading is not None and (state.reading.ecc or state.reading.remapped_rows):
            yield state.uuid


def _packages(attribute: str) -> Callable[[MetricsView], Iterable[Sample]]:
    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for zone in snapshot.power.zones:
            yield (zone.path,), getattr(zone, attribute)

    return each(expand)


def _core_zones(snapshot: Snapshot) -> Iterator[Sample]:
    for zone in snapshot.power.zones:
        if zone.zone == "core":
            yield (zone.path,), zone.power_watts


def _throttle(view: MetricsView) -> Iterator[Sample]:
    """Yield three series per GPU: whether heat, power or another cause lowers its clocks."""
    for state in view.snapshot.gpus:
        if state.reading is not None and state.reading.throttle_reasons is not None:
            active = state.reading.throttle_reasons
            is_thermal = any(reason in _THERMAL for reason in active)
            is_power = any(reason in _POWER for reason in active)
            is_other = any(reason not in (*_THERMAL, *_POWER, "gpu_idle") for reason in active)
            yield (state.uuid, "thermal"), is_thermal
            yield (state.uuid, "power"), is_power
            yield (state.uuid, "other"), is_other


def _retired_pages(reading: GpuReading) -> int | None:
    # A gauge, because a counter's OpenMetrics family name would collide with the canonical one.
    return sum(pages for _, pages in reading.retired_pages) if reading.retired_pages else None


def _token_dollars(snapshot: Snapshot) -> float | None:
    has_price = snapshot.power.energy_cost_currency == "USD"
    return snapshot.app.cost_per_million_tokens if has_price else None


def _fan(reading: GpuReading) -> float | None:
    return max(reading.fan_speed_ratios) if reading.fan_speed_ratios else None


ESNODE_CORE = (
    _legacy("cpu_load_avg_1m", "gauge", one(lambda s: s.cpu.load1 if s.cpu else None), "esnode_cpu_load1", group="cpu"),
    _legacy("cpu_load_avg_5m", "gauge", one(lambda s: s.cpu.load5 if s.cpu else None), "esnode_cpu_load5", group="cpu"),
    _legacy("cpu_load_avg_15m", "gauge", one(lambda s: s.cpu.load15 if s.cpu else None), "esnode_cpu_load15", group="cpu"),
    _legacy("cpu_usage_percent", "gauge", _cores_percent, "esnode_cpu_utilization_ratio", group="cpu", labels=("core",)),
    _legacy("cpu_time_seconds_total", "counter", each(_modes), "esnode_cpu_seconds_total", group="cpu", labels=("state",)),
    _legacy("numa_cpu_usage_percent", "gauge", each(_numa_percent), "esnode_numa_cpu_utilization_ratio", group="numa", labels=("node",)),
    _legacy("page_in_bytes_total", "counter", one(lambda s: s.memory.page_in_bytes_total if s.memory else None), "esnode_memory_page_in_bytes_total", group="memory"),
    _legacy("page_out_bytes_total", "counter", one(lambda s: s.memory.page_out_bytes_total if s.memory else None), "esnode_memory_page_out_bytes_total", group="memory"),
    _legacy("disk_total_bytes", "gauge", _mounts(lambda size, free, avail: size), "esnode_filesystem_size_bytes", group="filesystem", labels=("mount",)),
    _legacy("disk_used_bytes", "gauge", _mounts(lambda size, free, avail: size - avail), "esnode_filesystem_size_bytes", group="filesystem", labels=("mount",)),
    _legacy("disk_free_bytes", "gauge", _mounts(lambda size, free, avail: avail), "esnode_filesystem_avail_bytes", group="filesystem", labels=("mount",)),
    _legacy("disk_read_ops_total", "counter", _devices("reads_completed_total"), "esnode_disk_reads_completed_total", group="disk", labels=("device",)),
    _legacy("disk_write_ops_total", "counter", _devices("writes_completed_total"), "esnode_disk_writes_completed_total", group="disk", labels=("device",)),
    _legacy("disk_io_time_ms_total", "counter", _devices("io_time_seconds_total", 1000), "esnode_disk_io_time_seconds_total", group="disk", labels=("device",)),
    _legacy("disk_io_avg_latency_ms", "gauge", each(_latency), "esnode_disk_request_latency_seconds", group="disk", labels=("device",)),
    _legacy("disk_degradation_busy", "gauge", _flag("disk_busy", _disks), "esnode_degradation_flag", group="disk", labels=("device",)),
    _legacy("disk_degradation_latency", "gauge", _flag("disk_latency", _disks), "esnode_degradation_flag", group="disk", labels=("device",)),
    _legacy("network_tcp_retrans_total", "counter", one(lambda s: s.network.tcp_retransmitted_segments_total if s.network else None), "esnode_tcp_retransmitted_segments_total", group="network"),
    _legacy("network_degradation_drops", "gauge", _flag("network_drops", _interfaces), "esnode_degradation_flag", group="network", labels=("iface",)),
    _legacy("network_degradation_retrans", "gauge", one(lambda s: s.health.has("tcp_retransmissions") if s.network else None), "esnode_degradation_flag", group="network"),
    _legacy("swap_degradation_spike", "gauge", one(lambda s: s.health.has("swap") if s.memory else None), "esnode_degradation_flag", group="memory"),
    _legacy("cpu_package_power_watts", "gauge", _packages("power_watts"), "esnode_cpu_rapl_power_watts", group="power", labels=("package",)),
    _legacy("cpu_package_energy_joules_total", "counter", _packages("energy_joules_total"), "esnode_cpu_rapl_energy_joules_total", group="power", labels=("package",)),
    _legacy("cpu_core_power_watts", "gauge", each(_core_zones), "esnode_cpu_rapl_power_watts", group="power", labels=("core",)),
    _legacy("app_tokens_per_sec", "gauge", one(lambda s: s.app.tokens_per_second), "esnode_app_tokens_total", group="app"),
    _legacy("ai_cost_per_million_tokens_usd", "gauge", one(_token_dollars), "esnode_ai_cost_per_million_tokens", group="app"),
    _legacy("agent_scrape_duration_seconds", "gauge", source(lambda status, now: status.duration_seconds), "esnode_agent_collector_duration_seconds", group="agent", labels=("collector", "target")),
    _legacy("agent_errors_total", "counter", source(lambda status, now: status.errors_total), "esnode_agent_collector_errors_total", group="agent", labels=("collector", "target")),
    _legacy("pue_efficiency_percent", "gauge", read_pue(lambda p: 100 / p.ratio if p.ratio else None), "esnode_pue_ratio", group="meters"),
    _legacy("agent_running", "gauge", one(lambda s: 1), "up", group="agent"),
    _legacy_gpu("gpu_utilization_percent", _scaled(lambda r: r.utilization_ratio, 100), "esnode_gpu_utilization_ratio"),
    _legacy_gpu("gpu_fan_speed_percent", _scaled(_fan, 100), "esnode_gpu_fan_speed_ratio"),
    _legacy_gpu("gpu_clock_sm_mhz", _scaled(lambda r: r.clock_sm_hertz, 1e-6), "esnode_gpu_clock_hertz"),
    _legacy_gpu("gpu_clock_mem_mhz", _scaled(lambda r: r.clock_memory_hertz, 1e-6), "esnode_gpu_clock_hertz"),
    _legacy_gpu("gpu_clock_graphics_mhz", _scaled(lambda r: r.clock_graphics_hertz, 1e-6), "esnode_gpu_clock_hertz"),
    _legacy_gpu("gpu_encoder_utilization_percent", _scaled(lambda r: r.encoder_utilization_ratio, 100), "esnode_gpu_encoder_utilization_ratio"),
    _legacy_gpu("gpu_decoder_utilization_percent", _scaled(lambda r: r.decoder_utilization_ratio, 100), "esnode_gpu_decoder_utilization_ratio"),
    *map(with_index, ESNODE_EVENTS),
    ESNODE_SWITCHES,
    _legacy_gpu("gpu_retired_pages_total", gpu(_retired_pages), "esnode_gpu_retired_pages"),
    _legacy_gpu("gpu_ecc_mode", gpu(lambda r: r.is_ecc_enabled), "esnode_gpu_ecc_enabled"),
    _legacy_gpu("gpu_pcie_replay_errors_total", gpu(lambda r: r.pcie_replays_total), "esnode_gpu_pcie_replays_total", "counter"),
    _legacy_gpu("pcie_link_width", gpu(lambda r: r.pcie_link_width), "esnode_gpu_pcie_link_width"),
    _legacy_gpu("pcie_link_gen", gpu(lambda r: r.pcie_link_generation), "esnode_gpu_pcie_link_generation"),
    _legacy_gpu("gpu_throttle_reason", _throttle, "esnode_gpu_clocks_event_reason", labels=("reason",)),
    _legacy_gpu("gpu_degradation_throttle", each(_throttled), "esnode_degradation_flag"),
    _legacy_gpu("gpu_degradation_ecc", _flag("gpu_ecc", _gpus_with_error_counters), "esnode_degradation_flag"),
    *map(with_index, ESNODE_DETAIL),
    *ESNODE_MIG,
)  # fmt: skip


def _mig_utilization(instance: GpuInstance) -> Value:
    return times(dict(instance.activity).get("graphics"), 100)


def _compat(
    get: Callable[[GpuReading], Value], get_mig: Callable[[GpuInstance], Value] | None
) -> Callable[[MetricsView], Iterable[Sample]]:
    """Return a reader whose series are labelled with Kubernetes resource names."""

    # esnode-core gave all GPUs the same labels; the index keeps their series distinct.
    def read(view: MetricsView) -> Iterator[Sample]:
        for state in view.snapshot.gpus:
            if state.reading is not None:
                yield ("nvidia.com/gpu", as_text(state.index)), get(state.reading)
        if get_mig is not None:
            for labels, instance in mig_resources(view):
                yield labels, get_mig(instance)

    return read


KUBERNETES = tuple(
    _legacy(f"gpu_{name}_compat", "gauge", _compat(get, get_mig), f"esnode_gpu_{successor}", group="gpu", labels=("gpu", "index"))
    for name, get, get_mig, successor in (
        ("utilization_percent", lambda r: times(r.utilization_ratio, 100), _mig_utilization, "utilization_ratio"),
        ("memory_used_bytes", lambda r: r.memory_used_bytes, lambda instance: instance.memory_used_bytes, "memory_used_bytes"),
        ("temperature_celsius", lambda r: r.temperature_celsius, None, "temperature_celsius"),
        ("power_watts", lambda r: r.power_watts, None, "power_watts"),
    )
)  # fmt: skip

_DCGM_LABELS = ("gpu", "UUID", "pci_bus_id", "device", "modelName", "Hostname")


_DCGM_INSTANCE_LABELS = ("GPU_I_PROFILE", "GPU_I_ID")
"""Empty (absent to Prometheus) on a GPU without MIG instances."""


def _dcgm(
    name: str,
    text: str,
    get: Callable[[GpuState], Value],
    kind: Kind = "gauge",
    *,
    get_mig: Callable[[GpuInstance], Value] | None = None,
) -> Metric:
    """Declare a DCGM alias. With `get_mig`, a MIG GPU has one series per GPU instance."""

    def read(view: MetricsView) -> Iterator[Sample]:
        for state in view.snapshot.gpus:
            if state.reading is not None:
                identity = state.reading.identity
                labels = (
                    str(identity.index), identity.uuid, as_text(identity.pci_bus_id).upper(),
                    f"nvidia{identity.index}", identity.name, view.hostname,
                )  # fmt: skip
                instances = state.detail.instances if state.detail else None
                if get_mig is None:
                    yield labels, get(state)
                elif not instances:
                    yield (*labels, "", ""), get(state)
                else:
                    for instance in instances:
                        yield (
                            (*labels, instance.profile, str(instance.gpu_instance)),
                            get_mig(instance),
                        )

    names = _DCGM_LABELS if get_mig is None else (*_DCGM_LABELS, *_DCGM_INSTANCE_LABELS)
    return Metric(name=name, kind=kind, help=text, group="gpu", labels=names, read=read)


def with_latest_labels(metric: Metric) -> Metric:
    """Add dcgm-exporter's newer labels to a DCGM alias. Opt-in: labels identify a series."""
    uuid_at = metric.labels.index("UUID")

    def read(view: MetricsView) -> Iterator[Sample]:
        inventory = view.snapshot.gpu_inventory
        for labels, value in metric.read(view):
            version = inventory.inventory_of(labels[uuid_at]).driver_version if inventory else None
            yield (*labels, view.hostname, as_text(version)), value

    return replace(metric, labels=(*metric.labels, "hostname", "DCGM_FI_DRIVER_VERSION"), read=read)


def _dcgm_reading(
    name: str,
    text: str,
    get: Callable[[GpuReading], Value],
    factor: float = 1,
    kind: Kind = "gauge",
    *,
    get_mig: Callable[[GpuInstance], Value] | None = None,
) -> Metric:
    def scaled(state: GpuState) -> Value:
        return times(get(state.reading), factor) if state.reading else None

    return _dcgm(name, text, scaled, kind, get_mig=get_mig)


def _mig_used_mebibytes(instance: GpuInstance) -> Value:
    return times(instance.memory_used_bytes, 1 / MEBIBYTE)


def _mig_free_mebibytes(instance: GpuInstance) -> Value:
    if instance.memory_total_bytes is None or instance.memory_used_bytes is None:
        return None
    return times(instance.memory_total_bytes - instance.memory_used_bytes, 1 / MEBIBYTE)


def _reason_bits(reading: GpuReading) -> int | None:
    """Return the throttle reasons as a bit mask, in the order of `THROTTLE_REASONS`."""
    if reading.throttle_reasons is None:
        return None
    return sum(
        1 << THROTTLE_REASONS.index(reason)
        for reason in reading.throttle_reasons
        if reason in THROTTLE_REASONS
    )


def _rows(kind: str) -> Callable[[GpuReading], int | None]:
    return lambda reading: dict(reading.remapped_rows).get(kind)


def _of_detail(get: Callable[[GpuDetail], Value]) -> Callable[[GpuState], Value]:
    return lambda state: None if state.detail is None else get(state.detail)


DCGM = tuple(map(with_successor, (
    _dcgm_reading("DCGM_FI_DEV_SM_CLOCK", "SM clock frequency (in MHz).", lambda r: r.clock_sm_hertz, 1e-6),
    _dcgm_reading("DCGM_FI_DEV_MEM_CLOCK", "Memory clock frequency (in MHz).", lambda r: r.clock_memory_hertz, 1e-6),
    _dcgm_reading("DCGM_FI_DEV_GPU_TEMP", "GPU temperature (in C).", lambda r: r.temperature_celsius),
    _dcgm_reading("DCGM_FI_DEV_MEMORY_TEMP", "Memory temperature (in C).", lambda r: r.memory_temperature_celsius),
    _dcgm_reading("DCGM_FI_DEV_POWER_USAGE", "Power draw (in W).", lambda r: r.power_watts),
    _dcgm("DCGM_FI_DEV_TOTAL_ENERGY_CONSUMPTION", "Energy consumption (in mJ).", lambda g: None if g.energy_joules_total is None else int(g.energy_joules_total * 1000), "counter"),
    _dcgm_reading("DCGM_FI_DEV_PCIE_REPLAY_COUNTER", "PCIe retries.", lambda r: r.pcie_replays_total, 1, "counter"),
    _dcgm_reading("DCGM_FI_DEV_GPU_UTIL", "GPU utilization (in %).", lambda r: r.utilization_ratio, 100),
    _dcgm_reading("DCGM_FI_DEV_MEM_COPY_UTIL", "Memory utilization (in %).", lambda r: r.memory_utilization_ratio, 100),
    _dcgm_reading("DCGM_FI_DEV_ENC_UTIL", "Encoder utilization (in %).", lambda r: r.encoder_utilization_ratio, 100),
    _dcgm_reading("DCGM_FI_DEV_DEC_UTIL", "Decoder utilization (in %).", lambda r: r.decoder_utilization_ratio, 100),
    _dcgm_reading("DCGM_FI_DEV_FB_USED", "Framebuffer memory used (in MiB).", lambda r: r.memory_used_bytes, 1 / MEBIBYTE, get_mig=_mig_used_mebibytes),
    _dcgm_reading("DCGM_FI_DEV_FB_FREE", "Framebuffer memory free (in MiB).", lambda r: r.memory_free_bytes, 1 / MEBIBYTE, get_mig=_mig_free_mebibytes),
    _dcgm_reading("DCGM_FI_DEV_FB_RESERVED", "Framebuffer memory reserved (in MiB).", lambda r: r.memory_reserved_bytes, 1 / MEBIBYTE),
    _dcgm_reading("DCGM_FI_DEV_CLOCK_THROTTLE_REASONS", "Clock event reasons (bit mask).", _reason_bits),
    _dcgm_reading("DCGM_FI_DEV_POWER_MGMT_LIMIT", "Enforced power limit (in W).", lambda r: r.power_limit_enforced_watts),
    DCGM_XIDS,
    _dcgm_reading("DCGM_FI_DEV_CORRECTABLE_REMAPPED_ROWS", "Remapped rows for correctable errors.", _rows("corrected")),
    _dcgm_reading("DCGM_FI_DEV_UNCORRECTABLE_REMAPPED_ROWS", "Remapped rows for uncorrectable errors.", _rows("uncorrected")),
    _dcgm_reading("DCGM_FI_DEV_ROW_REMAP_FAILURE", "Whether remapping of rows has failed.", lambda r: r.is_remap_failed),
    *(_dcgm(name, text, _of_detail(get)) for name, text, get in DCGM_DETAIL),
    *(_dcgm(name, text, _of_detail(activity_of(unit)), get_mig=activity_of(unit)) for name, text, unit in DCGM_ACTIVITY),
)))  # fmt: skip
