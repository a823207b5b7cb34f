"""OS, network link and systemd readings.

Values are in base units. Unreadable ones are ``None``, never zero; `absent` gives the reason.
"""

from typing import Literal

from cluster.base.structs import dataclass
from esnode.model.readings.host import Absence

Texts = tuple[tuple[str, str], ...]
"""(name, text), sorted by name; unavailable entries are omitted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessorReading:
    """Topology, frequency and throttle counters of one CPU."""

    cpu: int
    package: str = ""
    core: str = ""
    frequency_hertz: int | None = None
    frequency_min_hertz: int | None = None
    """The governor's lower bound."""
    frequency_max_hertz: int | None = None
    core_throttles_total: int | None = None
    """Thermal throttling events; shared by the threads of a core."""
    package_throttles_total: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RunQueueReading:
    """Scheduler statistics of one CPU since boot (`/proc/schedstat`)."""

    cpu: int
    running_seconds_total: float
    waiting_seconds_total: float
    """Summed over runnable threads."""
    timeslices_total: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ArrayReading:
    """The state of a software RAID array."""

    array: str
    """``md0``."""
    state: str
    """``active``, ``inactive``, ``recovering``, ``resync`` or ``check``."""
    disks_active: int
    disks_failed: int
    disks_spare: int
    disks_required: int
    size_bytes: int
    synced_bytes: int
    sync_total_bytes: int = 0
    """The value of `synced_bytes` at which a running sync ends: one member's size in RAID 5."""

    @property
    def array_synced_bytes(self) -> int:
        """Sync progress scaled to `size_bytes`."""
        if not self.sync_total_bytes:
            return self.synced_bytes
        return self.size_bytes * self.synced_bytes // self.sync_total_bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskIdentity:
    """The identity of a physical disk."""

    device: str
    major: str
    minor: str
    model: str = ""
    serial: str = ""
    revision: str = ""
    path: str = ""
    wwn: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchdogReading:
    """The state of a watchdog device."""

    watchdog: str
    identity: str = ""
    state: str = ""
    """``active`` or ``inactive``."""
    texts: Texts = ()
    """Options, status and pretimeout governor."""
    boot_status: int | None = None
    """Non-zero if the watchdog caused the last reboot."""
    time_left_seconds: int | None = None
    timeout_seconds: int | None = None
    pretimeout_seconds: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ZoneReading:
    """One thermal zone of the firmware."""

    zone: str
    """Zone number."""
    kind: str
    temperature_celsius: float


@dataclass(frozen=True, slots=True, kw_only=True)
class SystemReading:
    """OS identity, resource limits and device state."""

    distribution: Texts = ()
    """`/etc/os-release`, names in lower case."""
    board: Texts = ()
    """DMI data; serial numbers are readable only by root."""
    clock_source: str = ""
    """On x86, sources other than ``tsc`` slow programs down."""
    clock_sources: tuple[str, ...] = ()
    file_handles: int | None = None
    file_handles_max: int | None = None
    entropy_available_bits: int | None = None
    entropy_pool_bits: int | None = None
    processors: tuple[ProcessorReading, ...] = ()
    run_queues: tuple[RunQueueReading, ...] = ()
    arrays: tuple[ArrayReading, ...] = ()
    disks: tuple[DiskIdentity, ...] = ()
    watchdogs: tuple[WatchdogReading, ...] = ()
    zones: tuple[ZoneReading, ...] = ()
    absent: tuple[Absence, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkReading:
    """Slowly changing state of a network interface."""

    interface: str
    texts: Texts = ()
    """Addresses, duplex, operational state and alias."""
    has_carrier: bool | None = None
    """``None`` if the interface is down."""
    carrier_ups_total: int | None = None
    carrier_downs_total: int | None = None
    carrier_changes_total: int | None = None
    unwanted_packets_total: int | None = None
    """Received packets without a protocol handler."""
    queue_length_max: int | None = None
    """Transmit queue capacity in packets."""
    is_wired: bool = False
    """Whether the interface is a port of an adapter, and neither virtual nor wireless."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BondReading:
    """Link counts of a bonded interface."""

    bond: str
    links: int
    links_up: int | None
    """``None`` if any link's state is unknown."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NfsReading:
    """NFS client counters (`/proc/net/rpc/nfs`)."""

    connections_total: int
    datagrams_total: int
    messages_total: int
    """Over TCP."""
    calls_total: int
    retransmissions_total: int
    authentication_refreshes_total: int
    requests: tuple[tuple[str, str, int], ...] = ()
    """(version of the protocol, operation, count)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkDetail:
    """Link, ARP, UDP and NFS statistics of the host's network namespace."""

    links: tuple[LinkReading, ...] = ()
    bonds: tuple[BondReading, ...] = ()
    neighbours: tuple[tuple[str, int], ...] = ()
    """(interface, entries of the ARP table)."""
    udp_queues_bytes: tuple[tuple[str, str, int], ...] = ()
    """(``v4`` or ``v6``, ``rx`` or ``tx``, bytes queued in all sockets)."""
    queue_drops: tuple[tuple[str, str, str, int], ...] = ()
    """(interface, queue, driver counter name, packets) of NIC queues with drops."""
    protocols_6: tuple[tuple[str, int], ...] = ()
    """(``Udp6_InErrors``, count) for every counter of `/proc/net/snmp6`."""
    nfs: NfsReading | None = None
    absent: tuple[Absence, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class UnitsReading:
    """Counts of systemd units by state, and the failed units."""

    states: tuple[tuple[str, int], ...] = ()
    """(state, count)."""
    failed: tuple[str, ...] = ()
    """Unit names."""
    absent: tuple[Absence, ...] = ()
    fabric_manager: Literal["starting", "failed"] | None = None
    """The state of NVIDIA's Fabric Manager unit; ``None`` if it is active, stopped or absent, or
    if another Fabric Manager runs instead."""
