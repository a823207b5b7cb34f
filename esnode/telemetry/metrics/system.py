"""OS, network link and systemd metrics.

A `_family` call in the table takes a collector and label names, then one row per metric: (name
without ``esnode_``, Prometheus type, HELP text, reader). A *reader* takes the `MetricsView` of one
scrape and yields (label values, value) pairs. None produces no series.

`_BASIC` lists the metrics that `esnode metrics basic` shows.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial

from esnode.model.readings.host import NetworkReading
from esnode.model.readings.snapshot import Snapshot
from esnode.model.readings.system import (
    ArrayReading,
    LinkReading,
    NetworkDetail,
    NfsReading,
    SystemReading,
    UnitsReading,
    WatchdogReading,
)
from esnode.telemetry.metrics.model import Metric, MetricsView, Sample, Value, each, families, one

_BASIC = frozenset({"raid_disks", "systemd_failed_unit", "network_carrier_losses_total"})
_family = partial(families, basic=_BASIC)
Read = Callable[[MetricsView], Iterable[Sample]]

TCP_SOCKETS = ("inuse", "orphan", "tw", "alloc")
CONNTRACK_FAILURES = ("drop", "early_drop", "insert_failed", "invalid")
"""Conntrack failure counters: table full or invalid packets."""
HUGE_PAGES = {"Total": "total", "Free": "free", "Rsvd": "reserved", "Surp": "surplus"}


def of_system(expand: Callable[[SystemReading], Iterable[Sample]]) -> Read:
    """Read series from the OS reading."""
    return each(lambda s: expand(s.system) if s.system else ())


def of_network(expand: Callable[[NetworkDetail], Iterable[Sample]]) -> Read:
    """Read series from the slowly polled network reading."""
    return each(lambda s: expand(s.network_detail) if s.network_detail else ())


def of_units(expand: Callable[[UnitsReading], Iterable[Sample]]) -> Read:
    """Read series from the systemd unit reading."""
    return each(lambda s: expand(s.units) if s.units else ())


def of_arrays(get: Callable[[ArrayReading], Value]) -> Read:
    """Read one series per software RAID array."""
    return of_system(lambda system: (((array.array,), get(array)) for array in system.arrays))


def of_watchdogs(get: Callable[[WatchdogReading], Value]) -> Read:
    """Read one series per watchdog."""
    return of_system(
        lambda system: (((watchdog.watchdog,), get(watchdog)) for watchdog in system.watchdogs)
    )


def of_links(get: Callable[[LinkReading], Value]) -> Read:
    """Read one series per network interface."""
    return of_network(lambda network: (((link.interface,), get(link)) for link in network.links))


def of_nfs(get: Callable[[NfsReading], Value]) -> Read:
    """Read one NFS client series, if NFS is in use."""
    return of_network(lambda network: (((), get(network.nfs)),) if network.nfs else ())


def one_of_system(get: Callable[[SystemReading], Value]) -> Read:
    """Read one unlabelled series from the OS reading."""
    return one(lambda s: get(s.system) if s.system else None)


def named(get: Callable[[NetworkReading], Iterable[tuple[str, int]]], name: str) -> Read:
    """Read a network counter by its kernel name."""
    return one(lambda s: _find(get(s.network), name) if s.network else None)


def named_6(name: str) -> Read:
    """Read an IPv6 counter by its kernel name."""
    return one(lambda s: _find(s.network_detail.protocols_6, name) if s.network_detail else None)


def _find(counts: Iterable[tuple[str, int]], name: str) -> Value:
    return next((count for counter, count in counts if counter == name), None)


def array_disks(system: SystemReading) -> Iterator[Sample]:
    """Yield RAID disk counts by array and state."""
    for array in system.arrays:
        yield (array.array, "active"), array.disks_active
        yield (array.array, "failed"), array.disks_failed
        yield (array.array, "spare"), array.disks_spare


def core_throttles(system: SystemReading) -> Iterator[Sample]:
    """Yield throttle counts by package and core; a core's threads share one counter."""
    by_core = {
        (cpu.package, cpu.core): cpu.core_throttles_total for cpu in system.processors if cpu.core
    }
    yield from by_core.items()


def package_throttles(system: SystemReading) -> Iterator[Sample]:
    """Yield throttle counts by CPU package."""
    by_package = {
        (cpu.package,): cpu.package_throttles_total for cpu in system.processors if cpu.package
    }
    yield from by_package.items()


def _throttles(system: SystemReading) -> Iterator[Sample]:
    for scope, expand in (("core", core_throttles), ("package", package_throttles)):
        counts = [int(count) for _, count in expand(system) if count is not None]
        yield (scope,), sum(counts) if counts else None


def _frequency(system: SystemReading) -> Value:
    frequencies = [
        cpu.frequency_hertz for cpu in system.processors if cpu.frequency_hertz is not None
    ]
    return sum(frequencies) / len(frequencies) if frequencies else None


def _waits(system: SystemReading) -> Value:
    queues = system.run_queues
    return sum(queue.waiting_seconds_total for queue in queues) if queues else None


def _identity(texts: Iterable[tuple[str, str]], names: tuple[str, ...]) -> Iterable[Sample]:
    """Return an info series with the named texts as its labels; none if there are no texts."""
    attributes = dict(texts)
    return ((tuple(attributes.get(name, "") for name in names), 1),) if attributes else ()


def _huge_pages(snapshot: Snapshot) -> Iterator[Sample]:
    for name, count in snapshot.memory.huge_pages if snapshot.memory else ():
        if name in HUGE_PAGES:
            yield (HUGE_PAGES[name],), count


def _sockets(snapshot: Snapshot) -> Iterator[Sample]:
    for name, count in snapshot.network.sockets if snapshot.network else ():
        protocol, _, state = name.partition("_")
        if protocol == "TCP" and state in TCP_SOCKETS:
            yield (state,), count


def _conntrack_failures(snapshot: Snapshot) -> Iterator[Sample]:
    for name, count in snapshot.network.tracking if snapshot.network else ():
        if name in CONNTRACK_FAILURES:
            yield (name,), count


def _queues(network: NetworkDetail) -> Iterator[Sample]:
    waiting: Counter[str] = Counter()
    for _, direction, count in network.udp_queues_bytes:
        waiting[direction] += count
    yield from (((direction,), count) for direction, count in waiting.items())


def _clock_source(system: SystemReading) -> Iterator[Sample]:
    if system.clock_source:
        yield (system.clock_source,), 1


def _entropy_bytes(system: SystemReading) -> Value:
    return None if system.entropy_available_bits is None else system.entropy_available_bits / 8


def _array_states(system: SystemReading) -> Iterator[Sample]:
    for array in system.arrays:
        yield (array.array, array.state), 1


def _disks(system: SystemReading) -> Iterator[Sample]:
    for disk in system.disks:
        yield (disk.device, disk.model, disk.serial, disk.path), 1


def _watchdogs(system: SystemReading) -> Iterator[Sample]:
    for watchdog in system.watchdogs:
        yield (watchdog.watchdog, watchdog.identity, watchdog.state), 1


def thermal_zones(system: SystemReading) -> Iterator[Sample]:
    """Yield each thermal zone's temperature."""
    for zone in system.zones:
        yield (zone.zone, zone.kind), zone.temperature_celsius


def arp_entries(network: NetworkDetail) -> Iterator[Sample]:
    """Yield the size of each interface's ARP table."""
    for interface, count in network.neighbours:
        yield (interface,), count


def _link_identities(network: NetworkDetail) -> Iterator[Sample]:
    for link in network.links:
        texts = dict(link.texts)
        labels = (texts.get(name, "") for name in ("address", "duplex", "ifalias"))
        yield (link.interface, *labels), 1


def bond_links(network: NetworkDetail) -> Iterator[Sample]:
    """Yield the number of links in each bond."""
    for bond in network.bonds:
        yield (bond.bond,), bond.links


def bond_links_up(network: NetworkDetail) -> Iterator[Sample]:
    """Yield the number of links that are up in each bond."""
    for bond in network.bonds:
        yield (bond.bond,), bond.links_up


def _queue_drops(network: NetworkDetail) -> Iterator[Sample]:
    for interface, queue, counter, count in network.queue_drops:
        yield (interface, queue, counter), count


def nfs_requests(network: NetworkDetail) -> Iterator[Sample]:
    """Yield the count of NFS requests by version and operation."""
    for version, operation, count in network.nfs.requests if network.nfs else ():
        yield (version, operation), count


def unit_states(units: UnitsReading) -> Iterator[Sample]:
    """Yield the number of systemd units in each state."""
    for state, count in units.states:
        yield (state,), count


def _failed_units(units: UnitsReading) -> Iterator[Sample]:
    for name in units.failed:
        yield (name,), 1


SYSTEM: tuple[Metric, ...] = (
    *_family("system", ("id", "version", "name"), ("os_info", "info", "Linux distribution and version.", of_system(lambda s: _identity(s.distribution, ("id", "version_id", "pretty_name"))))),
    *_family("system", ("vendor", "product", "serial", "bios_version"), ("machine_info", "info", "Machine identity from DMI; the serial number requires root or CAP_DAC_READ_SEARCH.", of_system(lambda s: _identity(s.board, ("sys_vendor", "product_name", "product_serial", "bios_version"))))),
    *_family("system", ("source",), ("clock_source_info", "info", "Current kernel clock source; on x86, sources other than tsc slow programs down.", of_system(_clock_source))),
    *_family(
        "system", (),
        ("file_handles", "gauge", "Open files, all processes.", one_of_system(lambda s: s.file_handles)),
        ("file_handles_max", "gauge", "System-wide limit on open files.", one_of_system(lambda s: s.file_handles_max)),
        ("entropy_available_bytes", "gauge", "Entropy in the kernel's pool; always full since Linux 5.18.", one_of_system(_entropy_bytes)),
        ("cpu_frequency_hertz", "gauge", "Mean CPU frequency.", one_of_system(_frequency)),
        ("cpu_waiting_seconds_total", "counter", "Time that threads waited for a CPU, summed over threads, since boot.", one_of_system(_waits)),
    ),
    *_family("system", ("scope",), ("cpu_throttles_total", "counter", "Thermal throttling events of CPU cores or packages since boot.", of_system(_throttles))),
    *_family("system", ("array", "state"), ("raid_disks", "gauge", "Disks of a software RAID (state: active, failed, spare).", of_system(array_disks))),
    *_family("system", ("array", "state"), ("raid_state", "gauge", "1 for the state of a software RAID: active, inactive, recovering, resync, check, broken, or another state that the kernel reports.", of_system(_array_states))),
    *_family(
        "system", ("array",),
        ("raid_disks_required", "gauge", "Disks required by the array; it is degraded if fewer are active.", of_arrays(lambda a: a.disks_required)),
        ("raid_size_bytes", "gauge", "Size of the array.", of_arrays(lambda a: a.size_bytes)),
        ("raid_synced_bytes", "gauge", "Bytes of the array that are in sync; below its size during a rebuild or check.", of_arrays(lambda a: a.array_synced_bytes)),
    ),
    *_family("system", ("device", "model", "serial", "path"), ("disk_info", "info", "Identity of a whole disk, as udev found it.", of_system(_disks))),
    *_family("system", ("watchdog", "identity", "state"), ("watchdog_info", "info", "Identity and state of each watchdog.", of_system(_watchdogs))),
    *_family(
        "system", ("watchdog",),
        ("watchdog_boot_status", "gauge", "Non-zero if the watchdog caused the last reboot.", of_watchdogs(lambda w: w.boot_status)),
        ("watchdog_timeout_seconds", "gauge", "Watchdog timeout.", of_watchdogs(lambda w: w.timeout_seconds)),
    ),
    *_family("system", ("zone", "type"), ("thermal_zone_celsius", "gauge", "Temperatures of the firmware's thermal zones.", of_system(thermal_zones))),
)  # fmt: skip

NETWORK_DETAIL: tuple[Metric, ...] = (
    *_family(
        "network", ("iface",),
        ("network_carrier", "gauge", "1 if the link has a carrier; absent when the interface is down.", of_links(lambda i: i.has_carrier)),
        ("network_carrier_losses_total", "counter", "Carrier losses, caused by the cable, transceiver or link partner.", of_links(lambda i: i.carrier_downs_total)),
        ("network_rx_unwanted_packets_total", "counter", "Packets received that had no protocol handler.", of_links(lambda i: i.unwanted_packets_total)),
        ("network_queue_length_max", "gauge", "Transmit queue capacity in packets.", of_links(lambda i: i.queue_length_max)),
        ("arp_entries", "gauge", "Neighbours in the ARP table.", of_network(arp_entries)),
    ),
    *_family("network", ("iface", "address", "duplex", "alias"), ("network_info", "info", "Identity of a network interface.", of_network(_link_identities))),
    *_family(
        "network", ("bond",),
        ("bond_links", "gauge", "Configured links of the bond.", of_network(bond_links)),
        ("bond_links_up", "gauge", "Active links of the bond; it is degraded if any configured link is down.", of_network(bond_links_up)),
    ),
    *_family("network", ("direction",), ("udp_queues_bytes", "gauge", "Bytes queued in all UDP sockets (direction: rx, tx).", of_network(_queues))),
    *_family("network", ("iface", "queue", "drop"), ("network_queue_drops_total", "counter", "Packets dropped per NIC queue, by driver counter name; queues without drops are omitted.", of_network(_queue_drops))),
    *_family("network", ("state",), ("tcp_sockets", "gauge", "TCP sockets (state: inuse, orphan, tw for TIME_WAIT, alloc).", each(_sockets))),
    *_family(
        "network", (),
        ("sockets", "gauge", "Sockets of all kinds.", named(lambda n: n.sockets, "sockets_used")),
        ("tcp_memory_bytes", "gauge", "Memory used by TCP buffers.", named(lambda n: n.sockets, "TCP_mem_bytes")),
        ("tracked_connections", "gauge", "Entries in the conntrack table.", named(lambda n: n.tracking, "entries")),
        ("tracked_connections_max", "gauge", "Capacity of the conntrack table; new connections are dropped when it is full.", one(lambda s: s.network.tracked_connections_max if s.network else None)),
        ("nfs_calls_total", "counter", "Requests to NFS servers since boot.", of_nfs(lambda n: n.calls_total)),
        ("nfs_retransmissions_total", "counter", "Retransmitted NFS requests; indicates a slow server or network.", of_nfs(lambda n: n.retransmissions_total)),
    ),
    *_family("network", ("reason",), ("tracked_connections_lost_total", "counter", "Conntrack failures (reason: drop, early_drop, insert_failed, invalid).", each(_conntrack_failures))),
    *_family("network", ("version", "operation"), ("nfs_requests_total", "counter", "Requests to NFS servers by operation.", of_network(nfs_requests))),
)  # fmt: skip

HUGE = _family("memory", ("state",), ("memory_huge_pages", "gauge", "Huge pages of the default size (state: total, free, reserved, surplus).", each(_huge_pages)))  # fmt: skip

UNITS = (
    *_family("units", ("state",), ("systemd_units", "gauge", "Number of systemd units by state.", of_units(unit_states))),
    *_family("units", ("name",), ("systemd_failed_unit", "gauge", "1 for each failed systemd unit; absent if none has failed.", of_units(_failed_units))),
)  # fmt: skip
