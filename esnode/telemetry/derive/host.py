"""CPU, disk, network and swap rates between two samples.

A `Span` is a pair of successive samples. The kernel's CPU times can step back slightly, which
Prometheus would take for a counter reset. The *served* values, which are exported, therefore never
follow such a step.
"""

from operator import le

from cluster.base.structs import replace
from esnode.model.readings.host import (
    CPU_MODES,
    BlockDeviceReading,
    CpuReading,
    CpuTimes,
    DiskReading,
    MemoryReading,
    NetworkReading,
    NumaReading,
)
from esnode.model.readings.sample import Reading, Sample
from esnode.model.readings.snapshot import CpuUsage, DiskUsage, InterfaceUsage, RatesState
from esnode.telemetry.derive.counters import (
    STEP_BACK_TOLERANCE_SECONDS,
    Span,
    SpanTracker,
    increase,
    rate_per_second,
    suppress_small_decrease,
)

MINIMUM_SENT_SEGMENTS = 50
"""The retransmission ratio is too noisy below this many sent segments per interval."""

_IDLE_MODES = (CPU_MODES.index("idle"), CPU_MODES.index("iowait"))
_COUNTED_MODES = CPU_MODES.index("guest")  # guest time is contained in user time


class HostDeriver:
    """Derives utilization and rates from successive host readings."""

    def __init__(self) -> None:
        self._cpu = SpanTracker[CpuReading]()
        self._disk = SpanTracker[DiskReading]()
        self._network = SpanTracker[NetworkReading]()
        self._memory = SpanTracker[MemoryReading]()
        self._cpu_before: Sample[CpuReading] | None = None
        self._served_cpu: CpuReading | None = None
        self._served_modes: CpuTimes | None = None
        self._served_cpus: dict[int, CpuTimes] = {}

    def derive_cpu(self, reading: Reading, *, now: float) -> tuple[CpuReading | None, CpuUsage]:
        """Return the CPU reading, with small counter decreases suppressed, and utilization."""
        span, _ = self._cpu.update(reading.cpu, now=now)
        usage = CpuUsage()
        if span is not None:
            numa = reading.numa.fresh(now) if reading.numa else None
            usage = cpu_usage(span, numa)
        return self._without_small_decreases(reading.cpu, now=now), usage

    def _without_small_decreases(
        self, sample: Sample[CpuReading] | None, *, now: float
    ) -> CpuReading | None:
        """Return the reading with small decreases of CPU time suppressed."""
        current = sample.fresh(now) if sample else None

        # An unchanged sample gets the reading that was already served, and a stale one gets None.
        if sample is None or current is None or sample is self._cpu_before:
            return self._served_cpu if current is not None else None
        self._cpu_before = sample
        if current.mode_seconds is not None:
            if self._served_modes is not None:
                modes = _monotonic_times(self._served_modes, current.mode_seconds)
                current = replace(current, mode_seconds=modes)
            self._served_modes = current.mode_seconds
        if current.cpu_mode_seconds:
            current = replace(
                current,
                cpu_mode_seconds=tuple(
                    (cpu, _monotonic_times(self._served_cpus.get(cpu, ()), times))
                    for cpu, times in current.cpu_mode_seconds
                ),
            )
            self._served_cpus = dict(current.cpu_mode_seconds)
        self._served_cpu = current
        return current

    def derive_rates(self, reading: Reading, *, now: float) -> RatesState:
        """Return disk, interface, TCP and swap rates."""
        disk, _ = self._disk.update(reading.disk, now=now)
        network, _ = self._network.update(reading.network, now=now)
        memory, _ = self._memory.update(reading.memory, now=now)
        return RatesState(
            disks=disk_usages(disk) if disk else (),
            interfaces=interface_usages(network) if network else (),
            tcp_retransmission_ratio=retransmission_ratio(network) if network else None,
            swap_pages_per_second=swap_pages_per_second(memory) if memory else None,
            tcp_retransmissions_per_second=_rate(network, "tcp_retransmitted_segments_total"),
            swap_in_pages_per_second=_rate(memory, "swap_in_pages_total"),
        )


def _rate(span: Span[NetworkReading] | Span[MemoryReading] | None, counter: str) -> float | None:
    if span is None:
        return None
    return rate_per_second(
        getattr(span.before, counter), getattr(span.after, counter), span.seconds
    )


def _monotonic_times(before: CpuTimes, now: CpuTimes) -> CpuTimes:
    # Hot path: 256 CPUs with ten modes, of which hardly any ever steps back.
    if len(before) != len(now) or all(map(le, before, now, strict=False)):
        return now
    return tuple(
        suppress_small_decrease(old, new, STEP_BACK_TOLERANCE_SECONDS)
        for old, new in zip(before, now, strict=True)
    )


def busy_ratio(before: CpuTimes, after: CpuTimes) -> float | None:
    """Return the non-idle fraction of time between two readings; ``None`` after a reset."""
    total = 0.0
    idle = 0.0
    for mode, (old, new) in enumerate(zip(before, after, strict=False)):
        if mode >= _COUNTED_MODES:
            break
        if old - new > STEP_BACK_TOLERANCE_SECONDS:
            return None
        delta = max(0.0, new - old)
        total += delta
        if mode in _IDLE_MODES:
            idle += delta
    return None if total <= 0 else min(1.0, max(0.0, 1.0 - idle / total))


def cpu_usage(span: Span[CpuReading], numa: NumaReading | None) -> CpuUsage:
    """Utilisation of the machine, each core and each NUMA node."""
    before = span.before
    after = span.after
    machine_ratio = None
    if before.mode_seconds and after.mode_seconds:
        machine_ratio = busy_ratio(before.mode_seconds, after.mode_seconds)
    old = dict(before.cpu_mode_seconds)
    cores: list[tuple[int, float]] = []
    for cpu, times in after.cpu_mode_seconds:
        ratio = busy_ratio(old[cpu], times) if cpu in old else None
        if ratio is not None:
            cores.append((cpu, ratio))

    # A NUMA node's utilisation is the mean over its CPUs.
    by_cpu = dict(cores)
    nodes: list[tuple[int, float]] = []
    for node in numa.nodes if numa else ():
        ratios = [by_cpu[cpu] for cpu in node.cpus if cpu in by_cpu]
        if ratios:
            nodes.append((node.node, sum(ratios) / len(ratios)))
    return CpuUsage(
        utilization_ratio=machine_ratio,
        core_utilization_ratios=tuple(cores),
        node_utilization_ratios=tuple(nodes),
    )


def _request_seconds(device: BlockDeviceReading) -> float | None:
    reads = device.read_time_seconds_total
    writes = device.write_time_seconds_total
    return None if reads is None or writes is None else reads + writes


def disk_usages(span: Span[DiskReading]) -> tuple[DiskUsage, ...]:
    """Return the busy ratio and mean latency of each device present in both samples."""
    usages = []
    old = {device.device: device for device in span.before.devices}
    for after in span.after.devices:
        before = old.get(after.device)
        if before is None:
            continue
        busy = increase(before.io_time_seconds_total, after.io_time_seconds_total)
        requests = increase(
            before.reads_completed_total + before.writes_completed_total,
            after.reads_completed_total + after.writes_completed_total,
        )
        waited = increase(_request_seconds(before), _request_seconds(after))
        latency = waited / requests if requests and waited is not None else None
        usages.append(
            DiskUsage(
                device=after.device,
                busy_ratio=None if busy is None else min(1.0, busy / span.seconds),
                latency_seconds=latency,
                requests_per_second=None if requests is None else requests / span.seconds,
            )
        )
    return tuple(usages)


def interface_usages(span: Span[NetworkReading]) -> tuple[InterfaceUsage, ...]:
    """Traffic and drops of each interface present in both samples."""
    usages = []
    old = {interface.interface: interface for interface in span.before.interfaces}
    for after in span.after.interfaces:
        before = old.get(after.interface)
        if before is None:
            continue
        usages.append(
            InterfaceUsage(
                interface=after.interface,
                receive_bytes_per_second=rate_per_second(
                    before.receive_bytes_total, after.receive_bytes_total, span.seconds
                ),
                transmit_bytes_per_second=rate_per_second(
                    before.transmit_bytes_total, after.transmit_bytes_total, span.seconds
                ),
                drops_per_second=rate_per_second(
                    before.receive_dropped_total + before.transmit_dropped_total,
                    after.receive_dropped_total + after.transmit_dropped_total,
                    span.seconds,
                ),
                overruns_per_second=rate_per_second(
                    before.receive_overruns_total, after.receive_overruns_total, span.seconds
                ),
                packets_per_second=rate_per_second(
                    before.receive_packets_total + before.transmit_packets_total,
                    after.receive_packets_total + after.transmit_packets_total,
                    span.seconds,
                ),
            )
        )
    return tuple(usages)


def retransmission_ratio(span: Span[NetworkReading]) -> float | None:
    """Return the fraction of TCP segments retransmitted; ``None`` if too few were sent."""
    retransmitted = increase(
        span.before.tcp_retransmitted_segments_total, span.after.tcp_retransmitted_segments_total
    )
    sent = increase(span.before.tcp_sent_segments_total, span.after.tcp_sent_segments_total)
    if retransmitted is None or sent is None or sent < MINIMUM_SENT_SEGMENTS:
        return None
    return min(1.0, retransmitted / sent)


def swap_pages_per_second(span: Span[MemoryReading]) -> float | None:
    """Return pages swapped in plus out per second."""
    before = span.before
    after = span.after
    read = rate_per_second(before.swap_in_pages_total, after.swap_in_pages_total, span.seconds)
    written = rate_per_second(before.swap_out_pages_total, after.swap_out_pages_total, span.seconds)
    return None if read is None or written is None else read + written
