"""EDAC, NVMe, RDMA, hwmon and clock metrics.

A `_family` call in the table takes a collector and label names, then one row per metric: (name
without ``esnode_``, Prometheus type, HELP text, reader). A *reader* takes the `MetricsView` of one
scrape and yields (label values, value) pairs. None produces no series.

`_BASIC` lists the metrics that `esnode metrics basic` shows.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from esnode.model.readings.hardware import (
    ClockReading,
    HardwareReading,
    MemoryErrorsReading,
    RdmaPortReading,
    RdmaReading,
)
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.metrics.model import Metric, MetricsView, Sample, Value, each, families, one

_BASIC = frozenset({"edac_errors_total", "rdma_up", "clock_synchronized"})
_PORT_STATE_ACTIVE = 4

PORT_ERRORS = (
    "symbol_error", "link_error_recovery", "link_downed", "port_rcv_errors",
    "port_rcv_remote_physical_errors", "port_rcv_switch_relay_errors", "port_rcv_constraint_errors",
    "port_xmit_constraint_errors", "port_xmit_discards", "port_rcv_discards",
    "local_link_integrity_errors", "excessive_buffer_overrun_errors", "VL15_dropped",
)  # fmt: skip
"""Counters that do not increase on a healthy link. Source: ABI/stable/sysfs-class-infiniband."""

RDMA_EVENTS = (
    "out_of_sequence", "packet_seq_err", "duplicate_request", "implied_nak_seq_err",
    "local_ack_timeout_err", "rnr_nak_retry_err", "out_of_buffer", "req_cqe_error",
    "resp_cqe_error", "req_remote_access_errors", "resp_remote_access_errors",
    "rx_icrc_encapsulated", "np_cnp_sent", "np_ecn_marked_roce_packets", "rp_cnp_handled",
    "rp_cnp_ignored", "roce_adp_retrans", "roce_adp_retrans_to", "roce_slow_restart",
)  # fmt: skip
"""mlx5 loss, retry and congestion counters. Source: NVIDIA, "Understanding mlx5 Linux counters"."""

TAINTS = (
    "proprietary_module", "forced_module", "wrong_processor", "forced_unload", "machine_check",
    "bad_page", "user_request", "died", "acpi_override", "warning", "staging_driver",
    "firmware_workaround", "out_of_tree_module", "unsigned_module", "soft_lockup", "live_patched",
)  # fmt: skip
"""By bit. Source: kernel documentation, admin-guide/tainted-kernels."""

_family = partial(families, basic=_BASIC)
Read = Callable[[MetricsView], Iterable[Sample]]


def _hardware(expand: Callable[[HardwareReading], Iterable[Sample]]) -> Read:
    return each(lambda s: expand(s.hardware) if s.hardware else ())


def _rdma(expand: Callable[[RdmaReading], Iterable[Sample]]) -> Read:
    return each(lambda s: expand(s.rdma) if s.rdma else ())


def _port(get: Callable[[RdmaPortReading], Value]) -> Read:
    return _rdma(lambda rdma: (((port.device, port.port), get(port)) for port in rdma.ports))


def _port_counts(names: tuple[str, ...], attribute: str) -> Read:
    def expand(rdma: RdmaReading) -> Iterator[Sample]:
        for port in rdma.ports:
            for name, value in getattr(port, attribute):
                if name in names:
                    yield (port.device, port.port, name.lower()), value

    return _rdma(expand)


def _clock(get: Callable[[ClockReading], Value]) -> Read:
    return one(lambda s: get(s.clock_reading) if s.clock_reading else None)


def _errors(place: Callable[[MemoryErrorsReading], tuple[str, ...] | None]) -> Read:
    """Read memory errors by controller, the labels from `place`, and error type."""

    def expand(hardware: HardwareReading) -> Iterator[Sample]:
        for reading in hardware.memory_errors:
            labels = place(reading)
            if labels is not None:
                yield (reading.controller, *labels, "corrected"), reading.corrected_errors_total
                yield (reading.controller, *labels, "uncorrected"), reading.uncorrected_errors_total

    return _hardware(expand)


def _pcie(hardware: HardwareReading) -> Iterator[Sample]:
    for device in hardware.pcie:
        yield (device.device, device.kind, "corrected"), device.corrected_errors_total
        yield (device.device, device.kind, "nonfatal"), device.nonfatal_errors_total
        yield (device.device, device.kind, "fatal"), device.fatal_errors_total


def _taints(hardware: HardwareReading) -> Iterator[Sample]:
    if hardware.taint_bits is not None:
        for bit, name in enumerate(TAINTS):
            if hardware.taint_bits >> bit & 1:
                yield (name,), 1


def _health(attribute: str) -> Read:
    """Read a SMART attribute of each drive that reports health data."""

    def expand(hardware: HardwareReading) -> Iterator[Sample]:
        for drive in hardware.drives:
            if drive.health:
                yield (drive.device,), getattr(drive.health, attribute)

    return _hardware(expand)


def _softnet(attribute: str) -> Read:
    """Read a softnet counter, summed over the CPUs."""

    def expand(snapshot: Snapshot) -> Value:
        cpus = snapshot.network.softnet if snapshot.network else ()
        return sum(getattr(cpu, attribute) for cpu in cpus) if cpus else None

    return one(expand)


def _drive_identities(hardware: HardwareReading) -> Iterator[Sample]:
    for drive in hardware.drives:
        yield (drive.device, drive.model, drive.serial, drive.firmware), 1


def _drive_states(hardware: HardwareReading) -> Iterator[Sample]:
    for drive in hardware.drives:
        yield (drive.device, drive.state), 1


def _drive_warnings(hardware: HardwareReading) -> Iterator[Sample]:
    for drive in hardware.drives:
        for warning in drive.health.warnings if drive.health else ():
            yield (drive.device, warning), 1


def _temperatures(hardware: HardwareReading) -> Iterator[Sample]:
    for sensor in hardware.temperatures:
        yield (sensor.chip, sensor.sensor, sensor.label), sensor.temperature_celsius


def _fans(hardware: HardwareReading) -> Iterator[Sample]:
    for fan in hardware.fans:
        yield (fan.chip, fan.sensor, fan.label), fan.fan_speed_rpm


def _kernel(hardware: HardwareReading) -> Iterator[Sample]:
    if kernel := hardware.kernel:
        yield (kernel.release, kernel.version, kernel.machine), 1


def _is_port_active(port: RdmaPortReading) -> Value:
    return None if port.state_number is None else port.state_number == _PORT_STATE_ACTIVE


EDAC = (
    *_family("hardware", ("controller", "error"), ("edac_errors_total", "counter", "Memory errors by controller (error: corrected, uncorrected) since the EDAC driver was loaded.", _errors(lambda e: None if e.place else ()))),
    *_family("hardware", ("controller", "row", "error"), ("edac_row_errors_total", "counter", "Memory errors by chip-select row; row is unknown if the controller could not locate the error.", _errors(lambda e: (e.place,) if e.place.startswith(("csrow", "unknown")) else None))),
    *_family("hardware", ("controller", "dimm", "label", "error"), ("edac_dimm_errors_total", "counter", "Memory errors by DIMM, with its slot label.", _errors(lambda e: (e.place, e.label) if e.place.startswith(("dimm", "rank")) else None))),
)  # fmt: skip

HARDWARE: tuple[Metric, ...] = (
    *EDAC,
    *_family("hardware", ("device", "model", "serial", "firmware"), ("nvme_info", "info", "Identity of an NVMe drive.", _hardware(_drive_identities))),
    *_family("hardware", ("device", "state"), ("nvme_state", "gauge", "1 for the NVMe controller's current state: live, resetting, connecting, deleting, dead.", _hardware(_drive_states))),
    *_family(
        "hardware", ("device",),
        ("nvme_wear_ratio", "gauge", "Fraction of the NVMe drive's rated endurance used; can exceed 1.", _health("wear_ratio")),
        ("nvme_spare_ratio", "gauge", "Fraction of spare capacity remaining.", _health("spare_ratio")),
        ("nvme_spare_threshold_ratio", "gauge", "Spare capacity below which the drive raises a warning.", _health("spare_threshold_ratio")),
        ("nvme_media_errors_total", "counter", "Unrecovered data integrity errors over the drive's lifetime.", _health("media_errors_total")),
        ("nvme_unsafe_shutdowns_total", "counter", "Power losses without a shutdown notification.", _health("unsafe_shutdowns_total")),
    ),
    *_family("hardware", ("device", "warning"), ("nvme_warning", "gauge", "1 for each active NVMe critical warning: spare_low, temperature, reliability_degraded, read_only, backup_failed, persistent_memory.", _hardware(_drive_warnings))),
    *_family("hardware", ("device", "kind", "error"), ("pcie_errors_total", "counter", "PCIe errors since boot (error: corrected, nonfatal, fatal) of network cards, drives, and any bridges with errors.", _hardware(_pcie))),
    *_family("hardware", ("chip", "driver"), ("hwmon_chip_info", "info", "Stable name and driver of each hwmon chip.", _hardware(lambda h: ((chip, 1) for chip in h.chips)))),
    *_family("hardware", ("chip", "sensor", "label"), ("hwmon_temperature_celsius", "gauge", "Temperature by hwmon sensor.", _hardware(_temperatures))),
    *_family("hardware", ("chip", "sensor", "label"), ("hwmon_fan_speed_rpm", "gauge", "Fan speed by hwmon sensor.", _hardware(_fans))),
    *_family("hardware", ("release", "version", "machine"), ("kernel_info", "info", "Version of the running kernel.", _hardware(_kernel))),
    *_family("hardware", ("reason",), ("kernel_tainted", "gauge", "1 for each kernel taint flag that is set; NVIDIA's driver taints the kernel.", _hardware(_taints))),
)  # fmt: skip

RDMA = (
    *_family("rdma", ("device", "type", "firmware", "board"), ("rdma_info", "info", "Identity of an InfiniBand or RoCE adapter.", _rdma(lambda f: ((adapter, 1) for adapter in f.adapters)))),
    *_family(
        "rdma", ("device", "port"),
        ("rdma_up", "gauge", "1 when the port's link is active.", _port(_is_port_active)),
        ("rdma_rate_bytes_per_second", "gauge", "Link speed; a lower speed than on similar ports suggests a bad cable.", _port(lambda p: p.rate_bytes_per_second)),
        ("rdma_rx_bytes_total", "counter", "Bytes received on the port, including non-RDMA traffic.", _port(lambda p: p.receive_bytes_total)),
        ("rdma_tx_bytes_total", "counter", "Bytes sent.", _port(lambda p: p.transmit_bytes_total)),
        ("rdma_rx_packets_total", "counter", "Packets received.", _port(lambda p: p.receive_packets_total)),
        ("rdma_tx_packets_total", "counter", "Packets sent.", _port(lambda p: p.transmit_packets_total)),
        ("rdma_tx_wait_ticks_total", "counter", "Ticks in which the port had data but could not transmit; indicates congestion.", _port(lambda p: dict(p.counters).get("port_xmit_wait"))),
    ),
    *_family("rdma", ("device", "port", "error"), ("rdma_errors_total", "counter", "Port errors by kernel counter name, including link_downed.", _port_counts(PORT_ERRORS, "counters"))),
    *_family("rdma", ("device", "port", "event"), ("rdma_events_total", "counter", "Losses, retries and congestion that the adapter's driver counts.", _port_counts(RDMA_EVENTS, "hardware_counters"))),
)  # fmt: skip

CLOCK = _family(
    "clock", (),
    ("clock_synchronized", "gauge", "1 if the kernel reports its clock as synchronized.", _clock(lambda c: c.is_synchronized)),
    ("clock_offset_seconds", "gauge", "Remaining clock offset to be corrected.", _clock(lambda c: c.offset_seconds)),
    ("clock_estimated_error_seconds", "gauge", "Clock error estimated by the time daemon (chrony, ntpd).", _clock(lambda c: c.estimated_error_seconds)),
    ("clock_maximum_error_seconds", "gauge", "Maximum clock error; grows while the clock is not synchronized.", _clock(lambda c: c.maximum_error_seconds)),
    ("clock_steps_total", "counter", "Wall clock steps larger than 5 ms since the agent started.", one(lambda s: s.clock.steps_total)),
    ("clock_last_step_seconds", "gauge", "Size of the last wall clock step; positive is forward.", one(lambda s: s.clock.last_step_seconds)),
)  # fmt: skip

SOFTNET = _family(
    "network", (),
    ("softnet_processed_total", "counter", "Packets processed from network receive queues, all CPUs.", _softnet("processed_total")),
    ("softnet_dropped_total", "counter", "Packets dropped because a CPU's backlog was full.", _softnet("dropped_total")),
    ("softnet_squeezed_total", "counter", "Times packet processing ran out of budget with packets still queued.", _softnet("squeezed_total")),
)  # fmt: skip

MACHINE = (*HARDWARE, *RDMA, *CLOCK, *SOFTNET)
