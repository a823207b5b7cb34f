"""Aliases with node_exporter's names, labels and units.

Unknown values are omitted where node_exporter reports 0, such as a link in state "unknown". Source:
node_exporter 1.5 to 1.9; tests/e2e/interop compares with a running instance.
"""

from collections import Counter
from collections.abc import Callable, Iterator

from esnode.model.readings.hardware import ClockReading, MemoryErrorsReading, RdmaPortReading
from esnode.model.readings.host import CPU_MODES, BlockDeviceReading, CpuReading, FilesystemReading
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.metrics.alias_rows import Read, node_row
from esnode.telemetry.metrics.model import Metric, Sample, Value, each, one

MEMORY_SIZES = (
    "MemTotal", "MemFree", "MemAvailable", "Buffers", "Cached", "SwapCached", "Active", "Inactive",
    "Active(anon)", "Inactive(anon)", "Active(file)", "Inactive(file)", "Unevictable", "Mlocked",
    "SwapTotal", "SwapFree", "Dirty", "Writeback", "AnonPages", "Mapped", "Shmem", "KReclaimable",
    "Slab", "SReclaimable", "SUnreclaim", "KernelStack", "PageTables", "NFS_Unstable", "Bounce",
    "WritebackTmp", "CommitLimit", "Committed_AS", "VmallocTotal", "VmallocUsed", "VmallocChunk",
    "Percpu", "HardwareCorrupted", "AnonHugePages", "ShmemHugePages", "ShmemPmdMapped",
    "FileHugePages", "FilePmdMapped", "Hugepagesize", "Hugetlb", "DirectMap4k", "DirectMap2M",
    "DirectMap1G", "Balloon", "SecPageTables", "Zswap", "Zswapped", "CmaTotal", "CmaFree",
    "Unaccepted", "GPUActive", "GPUReclaim",
)  # fmt: skip
# The columns of /proc/net/dev, in order.
_RECEIVED = ("bytes", "packets", "errs", "drop", "fifo", "frame", "compressed", "multicast")
_SENT = ("bytes", "packets", "errs", "drop", "fifo", "colls", "carrier", "compressed")
_NETSTAT_GAUGES = ("Ip_Forwarding", "Tcp_CurrEstab")
PROTOCOL_COUNTERS = (
    *_NETSTAT_GAUGES,
    "Icmp_InErrors", "Icmp_InMsgs", "Icmp_OutMsgs", "IpExt_InOctets", "IpExt_OutOctets",
    "TcpExt_ListenDrops", "TcpExt_ListenOverflows", "TcpExt_SyncookiesFailed",
    "TcpExt_SyncookiesRecv", "TcpExt_SyncookiesSent", "TcpExt_TCPSynRetrans", "TcpExt_TCPTimeouts",
    "TcpExt_TCPOFOQueue", "TcpExt_TCPRcvQDrop",
    "Tcp_ActiveOpens", "Tcp_InErrs", "Tcp_InSegs", "Tcp_OutRsts", "Tcp_OutSegs", "Tcp_PassiveOpens",
    "Tcp_RetransSegs", "Udp_InDatagrams", "Udp_InErrors", "Udp_NoPorts", "Udp_OutDatagrams",
    "Udp_RcvbufErrors", "Udp_SndbufErrors", "UdpLite_InErrors",
)  # fmt: skip
# Maps (resource, line) of /proc/pressure to node_exporter's name. "some" is the time in which at
# least one task waited, and "full" the time in which all tasks did.
_PRESSURE = {
    ("cpu", "some"): "cpu_waiting", ("io", "some"): "io_waiting", ("io", "full"): "io_stalled",
    ("memory", "some"): "memory_waiting", ("memory", "full"): "memory_stalled",
    ("irq", "full"): "irq_stalled",
}  # fmt: skip
# Maps node_exporter's InfiniBand names to the counter files in sysfs.
PORT_COUNTERS = {
    "link_downed_total": "link_downed",
    "link_error_recovery_total": "link_error_recovery",
    "multicast_packets_received_total": "multicast_rcv_packets",
    "multicast_packets_transmitted_total": "multicast_xmit_packets",
    "port_constraint_errors_received_total": "port_rcv_constraint_errors",
    "port_constraint_errors_transmitted_total": "port_xmit_constraint_errors",
    "port_discards_received_total": "port_rcv_discards",
    "port_discards_transmitted_total": "port_xmit_discards",
    "port_errors_received_total": "port_rcv_errors",
    "port_packets_received_total": "port_rcv_packets",
    "port_packets_transmitted_total": "port_xmit_packets",
    "port_transmit_wait_total": "port_xmit_wait",
    "unicast_packets_received_total": "unicast_rcv_packets",
    "unicast_packets_transmitted_total": "unicast_xmit_packets",
    "symbol_error_total": "symbol_error",
}
_RAPL_ZONES = ("package", "core", "uncore", "dram", "psys")


def _cpu(get: Callable[[CpuReading], Value]) -> Read:
    return one(lambda s: get(s.cpu) if s.cpu else None)


def _cpu_seconds(modes: dict[int, str]) -> Read:
    """Read CPU time by CPU and mode; `modes` maps /proc/stat columns to labels."""

    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for cpu, seconds in snapshot.cpu.cpu_mode_seconds if snapshot.cpu else ():
            for column, mode in modes.items():
                if column < len(seconds):
                    yield (str(cpu), mode), seconds[column]

    return each(expand)


def _pressure(selector: tuple[str, str]) -> Read:
    def get(cpu: CpuReading) -> Value:
        stalls = {
            (reading.resource, reading.kind): reading.stalled_seconds_total
            for reading in cpu.pressure
        }
        return stalls.get(selector)

    return _cpu(get)


def _named(name: str, attribute: str, part: str) -> Read:
    """Read a counter by its kernel name."""

    def get(snapshot: Snapshot) -> Value:
        reading = getattr(snapshot, part)
        return None if reading is None else dict(getattr(reading, attribute)).get(name)

    return one(get)


def _paged(attribute: str) -> Read:
    """Read a paging counter in KiB, the kernel's unit."""

    def get(snapshot: Snapshot) -> Value:
        count = getattr(snapshot.memory, attribute) if snapshot.memory else None
        return None if count is None else count // 1024

    return one(get)


def _vmstat(attribute: str) -> Read:
    return one(lambda s: getattr(s.memory, attribute) if s.memory else None)


_CPU = (
    node_row("cpu_seconds_total", _cpu_seconds(dict(enumerate(CPU_MODES[:8]))), "cpu_seconds_total", group="cpu", labels=("cpu", "mode")),
    node_row("cpu_guest_seconds_total", _cpu_seconds({8: "user", 9: "nice"}), "cpu_seconds_total", group="cpu", labels=("cpu", "mode")),
    node_row("load1", _cpu(lambda c: c.load1), "cpu_load1", group="cpu"),
    node_row("load5", _cpu(lambda c: c.load5), "cpu_load5", group="cpu"),
    node_row("load15", _cpu(lambda c: c.load15), "cpu_load15", group="cpu"),
    node_row("boot_time_seconds", _cpu(lambda c: c.boot_time_seconds), "boot_time_seconds", group="cpu"),
    node_row("intr_total", _cpu(lambda c: c.interrupts_total), "cpu_interrupts_total", group="cpu"),
    node_row("context_switches_total", _cpu(lambda c: c.context_switches_total), "cpu_context_switches_total", group="cpu"),
    node_row("forks_total", _cpu(lambda c: c.forks_total), "cpu_forks_total", group="cpu"),
    node_row("procs_running", _cpu(lambda c: c.processes_running), "cpu_processes_running", group="cpu"),
    node_row("procs_blocked", _cpu(lambda c: c.processes_blocked), "cpu_processes_blocked", group="cpu"),
    *(node_row(f"pressure_{name}_seconds_total", _pressure(key), "pressure_stalled_seconds_total", group="cpu") for key, name in _PRESSURE.items()),
)  # fmt: skip

_MEMORY_ROWS = (
    *(node_row(f"memory_{name.replace('(', '_').rstrip(')')}_bytes", _named(name, "sizes", "memory"), group="memory") for name in MEMORY_SIZES),
    node_row("vmstat_pgpgin", _paged("page_in_bytes_total"), "memory_page_in_bytes_total", group="memory", kind="untyped"),
    node_row("vmstat_pgpgout", _paged("page_out_bytes_total"), "memory_page_out_bytes_total", group="memory", kind="untyped"),
    node_row("vmstat_pswpin", _vmstat("swap_in_pages_total"), "swap_in_pages_total", group="memory", kind="untyped"),
    node_row("vmstat_pswpout", _vmstat("swap_out_pages_total"), "swap_out_pages_total", group="memory", kind="untyped"),
    node_row("vmstat_pgfault", _vmstat("page_faults_total"), "memory_page_faults_total", group="memory", kind="untyped"),
    node_row("vmstat_pgmajfault", _vmstat("major_page_faults_total"), "memory_major_page_faults_total", group="memory", kind="untyped"),
    node_row("vmstat_oom_kill", _vmstat("oom_kills_total"), "memory_oom_kills_total", group="memory", kind="untyped"),
)  # fmt: skip


def _disk(get: Callable[[BlockDeviceReading], Value]) -> Read:
    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for device in snapshot.disk.devices if snapshot.disk else ():
            yield (device.device,), get(device)

    return each(expand)


def _filesystem(get: Callable[[FilesystemReading], Value]) -> Read:
    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for fs in snapshot.filesystems:
            yield (fs.mount.device, fs.mount.filesystem_type, fs.mount.mountpoint), get(fs)

    return each(expand)


def _interface(attribute: str) -> Read:
    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for interface in snapshot.network.interfaces if snapshot.network else ():
            yield (interface.interface,), getattr(interface, attribute)

    return each(expand)


def _column(number: int) -> Read:
    """Read a column of `/proc/net/dev` for each interface."""

    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for interface in snapshot.network.interfaces if snapshot.network else ():
            yield (interface.interface,), interface.columns[number]

    return each(expand)


def _softnet(attribute: str) -> Read:
    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for cpu in snapshot.network.softnet if snapshot.network else ():
            yield (str(cpu.cpu),), getattr(cpu, attribute)

    return each(expand)


_DISK = tuple(
    node_row(f"disk_{name}", _disk(get), successor, group="disk", labels=("device",))
    for name, get, successor in (
        ("reads_completed_total", lambda d: d.reads_completed_total, "disk_reads_completed_total"),
        ("reads_merged_total", lambda d: d.reads_merged_total, "disk_reads_merged_total"),
        ("read_bytes_total", lambda d: d.read_bytes_total, "disk_read_bytes_total"),
        ("read_time_seconds_total", lambda d: d.read_time_seconds_total, "disk_read_time_seconds_total"),
        ("writes_completed_total", lambda d: d.writes_completed_total, "disk_writes_completed_total"),
        ("writes_merged_total", lambda d: d.writes_merged_total, "disk_writes_merged_total"),
        ("written_bytes_total", lambda d: d.written_bytes_total, "disk_written_bytes_total"),
        ("write_time_seconds_total", lambda d: d.write_time_seconds_total, "disk_write_time_seconds_total"),
        ("io_now", lambda d: d.io_in_progress, "disk_io_in_progress"),
        ("io_time_seconds_total", lambda d: d.io_time_seconds_total, "disk_io_time_seconds_total"),
        ("io_time_weighted_seconds_total", lambda d: d.io_weighted_seconds_total, "disk_io_weighted_seconds_total"),
        ("discards_completed_total", lambda d: d.discards_completed_total, "disk_discards_completed_total"),
        ("discards_merged_total", lambda d: d.discards_merged_total, ""),
        ("discarded_sectors_total", lambda d: None if d.discarded_bytes_total is None else d.discarded_bytes_total // 512, "disk_discarded_bytes_total"),
        ("discard_time_seconds_total", lambda d: d.discard_time_seconds_total, "disk_discard_time_seconds_total"),
        ("flush_requests_time_seconds_total", lambda d: d.flush_time_seconds_total, "disk_flush_time_seconds_total"),
        ("flush_requests_total", lambda d: d.flush_requests_total, "disk_flush_requests_total"),
    )
)  # fmt: skip

_FILESYSTEM = tuple(
    node_row(f"filesystem_{name}", _filesystem(get), successor, group="filesystem", labels=("device", "fstype", "mountpoint"))
    for name, get, successor in (
        ("size_bytes", lambda f: f.size_bytes, "filesystem_size_bytes"),
        ("free_bytes", lambda f: f.free_bytes, "filesystem_free_bytes"),
        ("avail_bytes", lambda f: f.available_bytes, "filesystem_avail_bytes"),
        ("files", lambda f: f.inodes_total, "filesystem_files"),
        ("files_free", lambda f: f.inodes_free, "filesystem_files_free"),
        ("readonly", lambda f: f.mount.read_only, "filesystem_read_only"),
    )
)  # fmt: skip

_NETWORK = (
    *(node_row(f"network_receive_{name}_total", _column(at), group="network", labels=("device",)) for at, name in enumerate(_RECEIVED)),
    *(node_row(f"network_transmit_{name}_total", _column(at), group="network", labels=("device",)) for at, name in enumerate(_SENT, start=8)),
    node_row("network_up", _interface("is_up"), "network_up", group="network", labels=("device",)),
    node_row("network_mtu_bytes", _interface("mtu_bytes"), "network_mtu_bytes", group="network", labels=("device",)),
    node_row("network_speed_bytes", _interface("speed_bytes_per_second"), "network_speed_bytes_per_second", group="network", labels=("device",)),
    *(node_row(f"netstat_{name}", _named(name, "protocols", "network"), group="network", kind="gauge" if name in _NETSTAT_GAUGES else "untyped") for name in PROTOCOL_COUNTERS),
    node_row("softnet_processed_total", _softnet("processed_total"), "softnet_processed_total", group="network", labels=("cpu",)),
    node_row("softnet_dropped_total", _softnet("dropped_total"), "softnet_dropped_total", group="network", labels=("cpu",)),
    node_row("softnet_times_squeezed_total", _softnet("squeezed_total"), "softnet_squeezed_total", group="network", labels=("cpu",)),
)  # fmt: skip


def _edac(get: Callable[[MemoryErrorsReading], Value], *, is_by_row: bool) -> Read:
    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for reading in snapshot.hardware.memory_errors if snapshot.hardware else ():
            if is_by_row and reading.place.startswith(("csrow", "unknown")):
                yield (reading.controller, reading.place.removeprefix("csrow")), get(reading)
            elif not is_by_row and not reading.place:
                yield (reading.controller,), get(reading)

    return each(expand)


def _port(get: Callable[[RdmaPortReading], Value]) -> Read:
    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for port in snapshot.rdma.ports if snapshot.rdma else ():
            yield (port.device, port.port), get(port)

    return each(expand)


def _port_counter(name: str, factor: int = 1) -> Read:
    def get(port: RdmaPortReading) -> Value:
        count = dict(port.counters).get(name)
        return None if count is None else count * factor

    return _port(get)


def _adapters(snapshot: Snapshot) -> Iterator[Sample]:
    for device, kind, firmware, board in snapshot.rdma.adapters if snapshot.rdma else ():
        yield (board, device, firmware, kind), 1


def _drives(snapshot: Snapshot) -> Iterator[Sample]:
    for drive in snapshot.hardware.drives if snapshot.hardware else ():
        yield (drive.device, drive.firmware, drive.model, drive.serial, drive.state), 1


def _chips(snapshot: Snapshot) -> Iterator[Sample]:
    for chip, driver in snapshot.hardware.chips if snapshot.hardware else ():
        if driver:
            yield (chip, driver), 1


def _temperatures(attribute: str) -> Read:
    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for sensor in snapshot.hardware.temperatures if snapshot.hardware else ():
            yield (sensor.chip, sensor.sensor), getattr(sensor, attribute)

    return each(expand)


def _fans(snapshot: Snapshot) -> Iterator[Sample]:
    for fan in snapshot.hardware.fans if snapshot.hardware else ():
        yield (fan.chip, fan.sensor), fan.fan_speed_rpm


def _sensor_labels(snapshot: Snapshot) -> Iterator[Sample]:
    if (hardware := snapshot.hardware) is None:
        return
    for sensor in hardware.temperatures:
        if sensor.label:
            yield (sensor.chip, sensor.label, sensor.sensor), 1
    for fan in hardware.fans:
        if fan.label:
            yield (fan.chip, fan.label, fan.sensor), 1


def _power(*, is_average: bool) -> Read:
    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for sensor in snapshot.power_reading.sensors if snapshot.power_reading else ():
            if sensor.is_average == is_average:
                yield (sensor.chip, sensor.sensor), sensor.power_watts

    return each(expand)


def _rapl(zone_name: str) -> Read:
    """Read the raw, wrapping energy counter, as node_exporter does."""

    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        counts: Counter[str] = Counter()
        for zone in snapshot.power_reading.zones if snapshot.power_reading else ():
            if zone.zone == zone_name:
                is_numbered = zone.zone == "package" and zone.socket is not None
                index = zone.socket if is_numbered else counts[zone.zone]
                counts[zone.zone] += 1
                path = f"/sys/class/powercap/{zone.path}"
                yield (str(index), path), zone.energy_microjoules / 1e6

    return each(expand)


def _uname(snapshot: Snapshot) -> Iterator[Sample]:
    kernel = snapshot.hardware.kernel if snapshot.hardware else None
    if kernel is not None:
        yield (
            kernel.domain, kernel.machine, kernel.hostname, kernel.release, "Linux", kernel.version,
        ), 1  # fmt: skip


def _clock(get: Callable[[ClockReading], Value]) -> Read:
    return one(lambda s: get(s.clock_reading) if s.clock_reading else None)


def _sources(snapshot: Snapshot) -> Iterator[Sample]:
    for status in snapshot.sources:
        if not status.target and status.state != "pending":
            yield (status.collector,), status.state in ("ok", "unavailable")


def _durations(snapshot: Snapshot) -> Iterator[Sample]:
    for status in snapshot.sources:
        if not status.target:
            yield (status.collector,), status.duration_seconds


_MACHINE = (
    node_row("uname_info", each(_uname), "kernel_info", group="hardware", labels=("domainname", "machine", "nodename", "release", "sysname", "version")),
    node_row("edac_correctable_errors_total", _edac(lambda e: e.corrected_errors_total, is_by_row=False), "edac_errors_total", group="hardware", labels=("controller",)),
    node_row("edac_uncorrectable_errors_total", _edac(lambda e: e.uncorrected_errors_total, is_by_row=False), "edac_errors_total", group="hardware", labels=("controller",)),
    node_row("edac_csrow_correctable_errors_total", _edac(lambda e: e.corrected_errors_total, is_by_row=True), "edac_row_errors_total", group="hardware", labels=("controller", "csrow")),
    node_row("edac_csrow_uncorrectable_errors_total", _edac(lambda e: e.uncorrected_errors_total, is_by_row=True), "edac_row_errors_total", group="hardware", labels=("controller", "csrow")),
    node_row("nvme_info", each(_drives), "nvme_info", group="hardware", labels=("device", "firmware_revision", "model", "serial", "state")),
    node_row("hwmon_chip_names", each(_chips), "hwmon_chip_info", group="hardware", labels=("chip", "chip_name")),
    node_row("hwmon_sensor_label", each(_sensor_labels), "hwmon_temperature_celsius", group="hardware", labels=("chip", "label", "sensor")),
    node_row("hwmon_temp_celsius", _temperatures("temperature_celsius"), "hwmon_temperature_celsius", group="hardware", labels=("chip", "sensor")),
    node_row("hwmon_temp_crit_celsius", _temperatures("critical_celsius"), group="hardware", labels=("chip", "sensor")),
    node_row("hwmon_fan_rpm", each(_fans), "hwmon_fan_speed_rpm", group="hardware", labels=("chip", "sensor")),
    node_row("hwmon_power_watt", _power(is_average=False), "hwmon_power_watts", group="power", labels=("chip", "sensor")),
    node_row("hwmon_power_average_watt", _power(is_average=True), "hwmon_power_watts", group="power", labels=("chip", "sensor")),
    *(node_row(f"rapl_{zone}_joules_total", _rapl(zone), "cpu_rapl_energy_joules_total", group="power", labels=("index", "path")) for zone in _RAPL_ZONES),
)  # fmt: skip

_RDMA = (
    node_row("infiniband_info", each(_adapters), "rdma_info", group="rdma", labels=("board_id", "device", "firmware_version", "hca_type")),
    node_row("infiniband_state_id", _port(lambda p: p.state_number), "rdma_up", group="rdma", labels=("device", "port")),
    node_row("infiniband_physical_state_id", _port(lambda p: p.physical_state_number), "rdma_up", group="rdma", labels=("device", "port")),
    node_row("infiniband_rate_bytes_per_second", _port(lambda p: p.rate_bytes_per_second), "rdma_rate_bytes_per_second", group="rdma", labels=("device", "port")),
    node_row("infiniband_port_data_received_bytes_total", _port_counter("port_rcv_data", 4), "rdma_rx_bytes_total", group="rdma", labels=("device", "port")),
    node_row("infiniband_port_data_transmitted_bytes_total", _port_counter("port_xmit_data", 4), "rdma_tx_bytes_total", group="rdma", labels=("device", "port")),
    *(node_row(f"infiniband_{name}", _port_counter(file), group="rdma", labels=("device", "port")) for name, file in PORT_COUNTERS.items()),
)  # fmt: skip

_CLOCK = (
    node_row("time_seconds", _clock(lambda c: c.unix_seconds), group="clock"),
    node_row("timex_sync_status", _clock(lambda c: c.is_synchronized), "clock_synchronized", group="clock"),
    node_row("timex_offset_seconds", _clock(lambda c: c.offset_seconds), "clock_offset_seconds", group="clock"),
    node_row("timex_maxerror_seconds", _clock(lambda c: c.maximum_error_seconds), "clock_maximum_error_seconds", group="clock"),
    node_row("timex_estimated_error_seconds", _clock(lambda c: c.estimated_error_seconds), "clock_estimated_error_seconds", group="clock"),
    node_row("timex_frequency_adjustment_ratio", _clock(lambda c: c.frequency_ratio), group="clock"),
    node_row("timex_status", _clock(lambda c: c.status_bits), group="clock"),
    node_row("timex_loop_time_constant", _clock(lambda c: c.loop_constant), group="clock"),
    node_row("timex_tai_offset_seconds", _clock(lambda c: c.tai_offset_seconds), group="clock"),
    node_row("timex_tick_seconds", _clock(lambda c: c.tick_seconds), group="clock"),
)  # fmt: skip

_AGENT = (
    node_row("scrape_collector_success", each(_sources), "agent_collector_success", group="agent", labels=("collector",)),
    node_row("scrape_collector_duration_seconds", each(_durations), "agent_collector_duration_seconds", group="agent", labels=("collector",)),
)  # fmt: skip

NODE: tuple[Metric, ...] = (
    *_CPU, *_MEMORY_ROWS, *_DISK, *_FILESYSTEM, *_NETWORK, *_MACHINE, *_RDMA, *_CLOCK, *_AGENT,
)  # fmt: skip
