"""What the operating system says of itself, and of what it may run out of.

Kernel values in base units, nothing derived. A value that could not be read is ``None``, never
zero, and the reading's `absent` says why.
"""

from cluster.base.structs import dataclass
from esnode.readings.host import Absence

Texts = tuple[tuple[str, str], ...]
"""(name, text), sorted by name; what is not told is not there."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessorReading:
    """One CPU as its scheduler, its clock and its thermal monitor see it."""

    cpu: int
    package: str = ""
    core: str = ""
    frequency_hertz: int | None = None
    frequency_min_hertz: int | None = None
    """The lowest that its governor may choose."""
    frequency_max_hertz: int | None = None
    core_throttles_total: int | None = None
    """How often its core was slowed down for heat; the threads of a core count the same."""
    package_throttles_total: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RunQueueReading:
    """Threads on one CPU since boot (`/proc/schedstat`)."""

    cpu: int
    running_seconds_total: float
    waiting_seconds_total: float
    """Summed over threads that could run and had no CPU."""
    timeslices_total: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ArrayReading:
    """One software RAID."""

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


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskIdentity:
    """One whole block device: which disk it is that has to be taken out."""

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
    """One watchdog device, which restarts a machine that nobody feeds any more."""

    watchdog: str
    identity: str = ""
    state: str = ""
    """``active`` or ``inactive``."""
    texts: Texts = ()
    """Its options, status and the governor of its first warning."""
    boot_status: int | None = None
    """Not 0 when it was a watchdog that restarted the machine."""
    time_left_seconds: int | None = None
    timeout_seconds: int | None = None
    pretimeout_seconds: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ZoneReading:
    """One thermal zone of the firmware."""

    zone: str
    """Its number."""
    kind: str
    temperature_celsius: float


@dataclass(frozen=True, slots=True, kw_only=True)
class SystemReading:
    """Everything of it."""

    distribution: Texts = ()
    """`/etc/os-release`, names in lower case."""
    board: Texts = ()
    """Board, chassis and firmware (DMI); serial numbers are root's to read."""
    clock_source: str = ""
    """What the kernel tells the time by; anything but ``tsc`` makes programs slow."""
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
    """What changes seldom on one network interface."""

    interface: str
    texts: Texts = ()
    """Its addresses, duplex, state and what the operator calls it."""
    has_carrier: bool | None = None
    """Whether there is a signal; ``None`` for an interface that is down."""
    carrier_ups_total: int | None = None
    carrier_downs_total: int | None = None
    """How often the signal was lost: a cable, a transceiver or the other side."""
    carrier_changes_total: int | None = None
    unwanted_packets_total: int | None = None
    """Received, and for no protocol that is known."""
    queue_length_max: int | None = None
    """Packets that may wait to be sent."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BondReading:
    """Several links as one."""

    bond: str
    links: int
    links_up: int | None
    """Absent where the kernel does not say it of each link."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NfsReading:
    """Requests of this machine to its NFS servers (`/proc/net/rpc/nfs`)."""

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
    """Links, neighbours and file servers, as the host's network namespace has them."""

    links: tuple[LinkReading, ...] = ()
    bonds: tuple[BondReading, ...] = ()
    neighbours: tuple[tuple[str, int], ...] = ()
    """(interface, entries of the ARP table)."""
    udp_queues_bytes: tuple[tuple[str, str, int], ...] = ()
    """(``v4`` or ``v6``, ``rx`` or ``tx``, bytes that wait in all sockets)."""
    queue_drops: tuple[tuple[str, str, str, int], ...] = ()
    """(interface, queue, the driver's word, packets) of the queues of cards that lost any."""
    protocols_6: tuple[tuple[str, int], ...] = ()
    """(``Udp6_InErrors``, count) for every counter of `/proc/net/snmp6`."""
    nfs: NfsReading | None = None
    absent: tuple[Absence, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class UnitsReading:
    """The units of systemd."""

    states: tuple[tuple[str, int], ...] = ()
    """(state, how many units are in it)."""
    failed: tuple[str, ...] = ()
    """By name."""
    absent: tuple[Absence, ...] = ()
