"""node_exporter aliases for OS, network link and systemd metrics.

An *alias* exports a value under the name that node_exporter uses, so that its dashboards keep
working. The tuples below list the kernel's names of the values that have an alias.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping

from esnode.model.readings.snapshot import Snapshot
from esnode.model.readings.system import (
    NetworkDetail,
    ProcessorReading,
    RunQueueReading,
    SystemReading,
    UnitsReading,
)
from esnode.telemetry.metrics.alias_rows import Read, node_row
from esnode.telemetry.metrics.model import Metric, Sample, Value, each, one
from esnode.telemetry.metrics.system import (
    arp_entries,
    array_disks,
    bond_links,
    bond_links_up,
    core_throttles,
    named,
    named_6,
    nfs_requests,
    of_arrays,
    of_links,
    of_network,
    of_nfs,
    of_system,
    of_units,
    of_watchdogs,
    one_of_system,
    package_throttles,
    thermal_zones,
    unit_states,
)
from esnode.telemetry.metrics.textfile import has_error, of_files

SOCKET_COUNTS = (
    "sockets_used", "TCP_inuse", "TCP_orphan", "TCP_tw", "TCP_alloc", "TCP_mem", "TCP_mem_bytes",
    "UDP_inuse", "UDP_mem", "UDP_mem_bytes", "UDPLITE_inuse", "RAW_inuse", "FRAG_inuse",
    "FRAG_memory", "TCP6_inuse", "UDP6_inuse", "UDPLITE6_inuse", "RAW6_inuse", "FRAG6_inuse",
    "FRAG6_memory",
)  # fmt: skip
PROTOCOL_COUNTERS_6 = (
    "Icmp6_InErrors", "Icmp6_InMsgs", "Icmp6_OutMsgs", "Ip6_InOctets", "Ip6_OutOctets",
    "Udp6_InDatagrams", "Udp6_InErrors", "Udp6_NoPorts", "Udp6_OutDatagrams", "Udp6_RcvbufErrors",
    "Udp6_SndbufErrors", "UdpLite6_InErrors",
)  # fmt: skip
TRACKING_COUNTERS = (
    "found", "invalid", "ignore", "insert", "insert_failed", "drop", "early_drop", "search_restart",
)  # fmt: skip
_ARRAY_STATES = ("active", "inactive", "recovering", "resync", "check")
_HUGE_PAGES = ("Total", "Free", "Rsvd", "Surp")
_OS_LABELS = (
    "build_id", "id", "id_like", "image_id", "image_version", "name", "pretty_name", "variant",
    "variant_id", "version", "version_codename", "version_id",
)  # fmt: skip
_BOARD_LABELS = (
    "bios_date", "bios_release", "bios_vendor", "bios_version", "board_asset_tag", "board_name",
    "board_serial", "board_vendor", "board_version", "chassis_asset_tag", "chassis_serial",
    "chassis_vendor", "chassis_version", "product_family", "product_name", "product_serial",
    "product_sku", "product_uuid", "product_version", "system_vendor",
)  # fmt: skip
_DISK_LABELS = ("device", "major", "minor", "model", "path", "revision", "serial", "wwn")
_LINK_LABELS = ("address", "broadcast", "device", "duplex", "ifalias", "operstate")
_WATCHDOG_LABELS = ("name", "options", "identity", "state", "status", "pretimeout_governor")
_VERSION = re.compile(r"\d+(\.\d+)?")

NOT_SERVED: Mapping[tuple[str, ...], str] = {
    ("systemd_system_running", "systemd_version", "systemd_unit_*", "systemd_socket_*", "systemd_timer_*", "systemd_service_*"): "would add thousands of series; `node_systemd_unit_state` lists failed units and `node_systemd_units` counts all units",
    ("hwmon_in_*", "hwmon_curr_*", "hwmon_humidity*", "hwmon_energy_*", "hwmon_pwm_*", "hwmon_intrusion_*", "hwmon_freq_*"): "desktop board voltages and fan controls; servers expose these through the BMC",
    ("hwmon_fan_*", "hwmon_temp_*"): "configured limits and alarms; readings and the critical temperature are exported",
    ("cooling_device_*",): "one series per CPU; `node_cpu_core_throttles_total` shows their effect",
    ("cpu_isolated", "cpu_scaling_governor", "cpu_frequency_*"): "static settings; `node_cpu_scaling_frequency_hertz` has the current frequency",
    ("network_address_assign_type", "network_device_id", "network_dormant", "network_flags", "network_iface_*", "network_name_assign_type", "network_net_dev_group", "network_protocol_type"): "kernel-internal interface identifiers; see `node_network_info`",
    ("disk_ata_*", "disk_device_mapper_info", "disk_filesystem_info"): "static disk settings",
    ("watchdog_fw_version", "watchdog_nowayout", "watchdog_access_cs0"): "static watchdog settings",
    ("selinux_*",): "static setting",
    ("timex_pps_*",): "requires a pulse-per-second reference clock, which GPU servers lack",
    ("time_zone_offset_seconds",): "all timestamps are Unix times",
    ("infiniband_legacy_*",): "32-bit counters of adapters older than ConnectX-4",
    ("power_supply_*",): "batteries; a server's power supplies are in `esnode_bmc_supply_ok`",
    ("bcache_*", "btrfs_*", "xfs_*", "zfs_*"): "filesystem-specific internals; space, I/O time and errors are exported for all filesystems",
    ("nfsd_*", "ipvs_*", "fibrechannel_*", "tape_*", "drbd_*"): "for file servers, load balancers and storage networks, not GPU nodes",
    ("exporter_build_info",): "use `esnode_agent_build_info`",
    ("softnet_received_rps*", "softnet_flow_limit*", "softnet_backlog_len", "softnet_cpu_collision*", "filesystem_mount_info", "os_support_end_*", "nvme_namespace_*", "arp_states"): "added after node_exporter 1.5, the version that the aliases are tested against",
}  # fmt: skip
"""node_exporter families without an alias, and the reason; * matches any suffix.

Documentation only: an alias that matches a pattern is still exported.
"""


def _cpus(get: Callable[[ProcessorReading], Value]) -> Read:
    return of_system(lambda system: (((str(cpu.cpu),), get(cpu)) for cpu in system.processors))


def _queues(get: Callable[[RunQueueReading], Value]) -> Read:
    return of_system(
        lambda system: (((str(queue.cpu),), get(queue)) for queue in system.run_queues)
    )


def _distribution(system: SystemReading) -> Iterator[Sample]:
    attributes = dict(system.distribution)
    if attributes:
        yield tuple(attributes.get(name, "") for name in _OS_LABELS), 1


def _version(system: SystemReading) -> Iterator[Sample]:
    attributes = dict(system.distribution)
    version = _VERSION.match(attributes.get("version_id", ""))
    if version is not None:
        yield (
            (attributes.get("id", ""), attributes.get("id_like", ""), attributes.get("name", "")),
            float(version[0]),
        )


def _board(system: SystemReading) -> Iterator[Sample]:
    attributes = dict(system.board)
    if attributes:
        attributes["system_vendor"] = attributes.get("sys_vendor", "")
        yield tuple(attributes.get(name, "") for name in _BOARD_LABELS), 1


def _array_states(system: SystemReading) -> Iterator[Sample]:
    for array in system.arrays:
        for state in dict.fromkeys((*_ARRAY_STATES, array.state)):
            yield (array.array, state), array.state == state


def _watchdogs(system: SystemReading) -> Iterator[Sample]:
    for watchdog in system.watchdogs:
        attributes = dict(watchdog.texts)
        rest = (attributes.get("status", ""), attributes.get("pretimeout_governor", ""))
        options = attributes.get("options", "")
        yield (watchdog.watchdog, options, watchdog.identity, watchdog.state, *rest), 1


def _links(network: NetworkDetail) -> Iterator[Sample]:
    for link in network.links:
        attributes = {**dict(link.texts), "device": link.interface}
        yield tuple(attributes.get(name, "") for name in _LINK_LABELS), 1


def _nfs_packets(network: NetworkDetail) -> Iterable[Sample]:
    if network.nfs is None:
        return ()
    return (("tcp",), network.nfs.messages_total), (("udp",), network.nfs.datagrams_total)


def _huge_pages(name: str) -> Read:
    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for state, count in snapshot.memory.huge_pages if snapshot.memory else ():
            if state == name:
                yield (), count

    return each(expand)


def _device_errors(snapshot: Snapshot) -> Iterator[Sample]:
    """Yield an error flag per mount; device labels are empty if the mount never responded."""
    for status in snapshot.sources:
        if status.collector == "filesystem" and status.target and status.state != "pending":
            mounts = (
                filesystem.mount
                for filesystem in snapshot.filesystems
                if filesystem.mount.mountpoint == status.target
            )
            mount = next(mounts, None)
            device = (mount.device, mount.filesystem_type) if mount else ("", "")
            yield (*device, status.target), status.state != "ok"


def _current_clock_source(system: SystemReading) -> Iterator[Sample]:
    if system.clock_source:
        yield ("0", system.clock_source), 1


def _available_clock_sources(system: SystemReading) -> Iterator[Sample]:
    for name in system.clock_sources:
        yield ("0", name), 1


def _disks(system: SystemReading) -> Iterator[Sample]:
    for disk in system.disks:
        yield tuple(getattr(disk, name) for name in _DISK_LABELS), 1


def _udp_queues(network: NetworkDetail) -> Iterator[Sample]:
    for version, queue, queued_bytes in network.udp_queues_bytes:
        yield (queue, version), queued_bytes


def _tracked_connections_max(snapshot: Snapshot) -> Iterator[Sample]:
    if snapshot.network:
        yield (), snapshot.network.tracked_connections_max


def _failed_units(units: UnitsReading) -> Iterator[Sample]:
    for name in units.failed:
        yield (name, "failed", ""), 1


_SYSTEM = (
    node_row("os_info", of_system(_distribution), "os_info", group="system", labels=_OS_LABELS),
    node_row("os_version", of_system(_version), "os_info", group="system", labels=("id", "id_like", "name")),
    node_row("dmi_info", of_system(_board), "machine_info", group="system", labels=_BOARD_LABELS),
    node_row("time_clocksource_current_info", of_system(_current_clock_source), "clock_source_info", group="system", labels=("device", "clocksource")),
    node_row("time_clocksource_available_info", of_system(_available_clock_sources), group="system", labels=("device", "clocksource")),
    node_row("filefd_allocated", one_of_system(lambda s: s.file_handles), "file_handles", group="system"),
    node_row("filefd_maximum", one_of_system(lambda s: s.file_handles_max), "file_handles_max", group="system"),
    node_row("entropy_available_bits", one_of_system(lambda s: s.entropy_available_bits), "entropy_available_bytes", group="system"),
    node_row("entropy_pool_size_bits", one_of_system(lambda s: s.entropy_pool_bits), group="system"),
    node_row("cpu_scaling_frequency_hertz", _cpus(lambda p: p.frequency_hertz), "cpu_frequency_hertz", group="system", labels=("cpu",)),
    node_row("cpu_scaling_frequency_min_hertz", _cpus(lambda p: p.frequency_min_hertz), group="system", labels=("cpu",)),
    node_row("cpu_scaling_frequency_max_hertz", _cpus(lambda p: p.frequency_max_hertz), group="system", labels=("cpu",)),
    node_row("cpu_core_throttles_total", of_system(core_throttles), "cpu_throttles_total", group="system", labels=("package", "core")),
    node_row("cpu_package_throttles_total", of_system(package_throttles), "cpu_throttles_total", group="system", labels=("package",)),
    node_row("schedstat_running_seconds_total", _queues(lambda q: q.running_seconds_total), group="system", labels=("cpu",)),
    node_row("schedstat_waiting_seconds_total", _queues(lambda q: q.waiting_seconds_total), "cpu_waiting_seconds_total", group="system", labels=("cpu",)),
    node_row("schedstat_timeslices_total", _queues(lambda q: q.timeslices_total), group="system", labels=("cpu",)),
    node_row("thermal_zone_temp", of_system(thermal_zones), "thermal_zone_celsius", group="system", labels=("zone", "type")),
    node_row("disk_info", of_system(_disks), "disk_info", group="system", labels=_DISK_LABELS),
    node_row("md_disks", of_system(array_disks), "raid_disks", group="system", labels=("device", "state")),
    node_row("md_disks_required", of_arrays(lambda a: a.disks_required), "raid_disks_required", group="system", labels=("device",)),
    node_row("md_state", of_system(_array_states), "raid_state", group="system", labels=("device", "state")),
    node_row("md_blocks", of_arrays(lambda a: a.size_bytes // 1024), "raid_size_bytes", group="system", labels=("device",)),
    node_row("md_blocks_synced", of_arrays(lambda a: a.synced_bytes // 1024), "raid_synced_bytes", group="system", labels=("device",)),
    node_row("watchdog_info", of_system(_watchdogs), "watchdog_info", group="system", labels=_WATCHDOG_LABELS),
    node_row("watchdog_bootstatus", of_watchdogs(lambda w: w.boot_status), "watchdog_boot_status", group="system", labels=("name",)),
    node_row("watchdog_timeleft_seconds", of_watchdogs(lambda w: w.time_left_seconds), group="system", labels=("name",)),
    node_row("watchdog_timeout_seconds", of_watchdogs(lambda w: w.timeout_seconds), "watchdog_timeout_seconds", group="system", labels=("name",)),
    node_row("watchdog_pretimeout_seconds", of_watchdogs(lambda w: w.pretimeout_seconds), group="system", labels=("name",)),
)  # fmt: skip

_NETWORK = (
    node_row("network_info", of_network(_links), "network_info", group="network", labels=_LINK_LABELS),
    node_row("network_carrier", of_links(lambda i: i.has_carrier), "network_carrier", group="network", labels=("device",)),
    node_row("network_carrier_changes_total", of_links(lambda i: i.carrier_changes_total), group="network", labels=("device",)),
    node_row("network_carrier_up_changes_total", of_links(lambda i: i.carrier_ups_total), group="network", labels=("device",)),
    node_row("network_carrier_down_changes_total", of_links(lambda i: i.carrier_downs_total), "network_carrier_losses_total", group="network", labels=("device",)),
    node_row("network_receive_nohandler_total", of_links(lambda i: i.unwanted_packets_total), "network_rx_unwanted_packets_total", group="network", labels=("device",)),
    node_row("network_transmit_queue_length", of_links(lambda i: i.queue_length_max), "network_queue_length_max", group="network", labels=("device",)),
    node_row("arp_entries", of_network(arp_entries), "arp_entries", group="network", labels=("device",)),
    node_row("bonding_slaves", of_network(bond_links), "bond_links", group="network", labels=("master",)),
    node_row("bonding_active", of_network(bond_links_up), "bond_links_up", group="network", labels=("master",)),
    node_row("udp_queues", of_network(_udp_queues), "udp_queues_bytes", group="network", labels=("queue", "ip")),
    *(node_row(f"sockstat_{name}", named(lambda n: n.sockets, name), group="network") for name in SOCKET_COUNTS),
    *(node_row(f"netstat_{name}", named_6(name), group="network", kind="untyped") for name in PROTOCOL_COUNTERS_6),
    node_row("nf_conntrack_entries", named(lambda n: n.tracking, "entries"), "tracked_connections", group="network"),
    node_row("nf_conntrack_entries_limit", each(_tracked_connections_max), "tracked_connections_max", group="network"),
    *(node_row(f"nf_conntrack_stat_{name}", named(lambda n: n.tracking, name), group="network") for name in TRACKING_COUNTERS),
    node_row("nfs_connections_total", of_nfs(lambda n: n.connections_total), group="network"),
    node_row("nfs_packets_total", of_network(_nfs_packets), group="network", labels=("protocol",)),
    node_row("nfs_rpcs_total", of_nfs(lambda n: n.calls_total), "nfs_calls_total", group="network"),
    node_row("nfs_rpc_retransmissions_total", of_nfs(lambda n: n.retransmissions_total), "nfs_retransmissions_total", group="network"),
    node_row("nfs_rpc_authentication_refreshes_total", of_nfs(lambda n: n.authentication_refreshes_total), group="network"),
    node_row("nfs_requests_total", of_network(nfs_requests), "nfs_requests_total", group="network", labels=("proto", "method")),
)  # fmt: skip

NODE_SYSTEM: tuple[Metric, ...] = (
    *(node_row(f"memory_HugePages_{name}", _huge_pages(name), "memory_huge_pages", group="memory") for name in _HUGE_PAGES),
    node_row("filesystem_device_error", each(_device_errors), "agent_collector_success", group="filesystem", labels=("device", "fstype", "mountpoint")),
    *_SYSTEM,
    *_NETWORK,
    node_row("textfile_mtime_seconds", of_files(lambda f: f.modified_time_seconds), "textfile_modified_time_seconds", group="textfile", labels=("file",)),
    node_row("textfile_scrape_error", one(has_error), "textfile_served", group="textfile"),
    node_row("systemd_units", of_units(unit_states), "systemd_units", group="units", labels=("state",)),
    node_row("systemd_unit_state", of_units(_failed_units), "systemd_failed_unit", group="units", labels=("name", "state", "type")),
)  # fmt: skip
