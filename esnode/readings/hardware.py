"""What the kernel says of memory modules, RDMA ports, drives, buses, fans and its own clock.

Kernel values in base units, nothing derived. A value that could not be read is ``None``, never
zero, and the reading's `absent` says why.
"""

from cluster.base.structs import dataclass
from esnode.readings.host import Absence, TemperatureReading

Counters = tuple[tuple[str, int], ...]
"""(the kernel's own name, value), sorted by name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryErrorsReading:
    """Memory errors at one place, as EDAC counts them since its driver was loaded."""

    controller: str
    """Number of the memory controller, e.g. ``0``."""
    place: str = ""
    """Empty for the whole controller, else ``csrow0`` or ``dimm3``; ``unknown`` for errors that
    the controller could not place. Rows and modules are two views of the same errors."""
    label: str = ""
    """What is printed beside the slot, where firmware or the operator told the driver."""
    corrected_errors_total: int | None = None
    uncorrected_errors_total: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class NvmeHealth:
    """What a drive says of itself, since it was made."""

    warnings: tuple[str, ...]
    """What it is worried about: ``spare_low``, ``temperature``, ``reliability_degraded``,
    ``read_only``, ``backup_failed`` or ``persistent_memory``."""
    spare_ratio: float
    """What is left of the blocks that replace worn ones."""
    spare_threshold_ratio: float
    """Below it the drive warns."""
    wear_ratio: float
    """Of the life that its maker promises; it may live on above 1."""
    unsafe_shutdowns_total: int
    media_errors_total: int
    """How often data could not be had back whole."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NvmeReading:
    """One NVMe controller."""

    device: str
    model: str
    serial: str
    firmware: str
    state: str
    """``live``, ``resetting``, ``connecting``, ``deleting`` or ``dead``."""
    health: NvmeHealth | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PcieErrorsReading:
    """Advanced error reporting of one PCIe function, since boot."""

    device: str
    """``0000:3b:00.0``."""
    kind: str
    """``network``, ``storage`` or ``bridge``."""
    corrected_errors_total: int | None = None
    nonfatal_errors_total: int | None = None
    fatal_errors_total: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class FanReading:
    """One fan of a hwmon chip."""

    chip: str
    sensor: str
    label: str
    fan_speed_rpm: int


@dataclass(frozen=True, slots=True, kw_only=True)
class KernelReading:
    """What uname(2) says."""

    hostname: str
    domain: str
    release: str
    version: str
    machine: str


@dataclass(frozen=True, slots=True, kw_only=True)
class HardwareReading:
    """Parts of the machine that change seldom."""

    memory_errors: tuple[MemoryErrorsReading, ...] = ()
    drives: tuple[NvmeReading, ...] = ()
    pcie: tuple[PcieErrorsReading, ...] = ()
    chips: tuple[tuple[str, str], ...] = ()
    """(stable name, driver) of every hwmon chip."""
    temperatures: tuple[TemperatureReading, ...] = ()
    """Of all hwmon chips, the processors' too."""
    fans: tuple[FanReading, ...] = ()
    kernel: KernelReading | None = None
    taint_bits: int | None = None
    """The kernel's taint flags as a bit mask (kernel documentation, tainted-kernels)."""
    absent: tuple[Absence, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class RdmaPortReading:
    """One port of an InfiniBand, RoCE or iWARP adapter."""

    device: str
    port: str
    link_layer: str
    """``InfiniBand`` or ``Ethernet`` (RoCE)."""
    state_number: int | None = None
    """1 down, 2 initialising, 3 armed, 4 active, 5 deferred (InfiniBand specification)."""
    physical_state_number: int | None = None
    """5 is a link that is up."""
    rate_bytes_per_second: float | None = None
    receive_bytes_total: int | None = None
    transmit_bytes_total: int | None = None
    receive_packets_total: int | None = None
    transmit_packets_total: int | None = None
    counters: Counters = ()
    """The files of `counters`, raw: data in words of four bytes."""
    wide_counters: Counters = ()
    """The files of `counters_ext`, which some adapters have beside 32-bit ones."""
    hardware_counters: Counters = ()
    """The files of `hw_counters`: what the driver counts of RDMA itself."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RdmaReading:
    """All ports of RDMA adapters."""

    ports: tuple[RdmaPortReading, ...] = ()
    adapters: tuple[tuple[str, str, str, str], ...] = ()
    """(device, type, firmware, board)."""
    absent: tuple[Absence, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ClockReading:
    """The kernel's clock discipline (adjtimex(2)) and where its wall clock stands."""

    is_synchronized: bool | None = None
    offset_seconds: float | None = None
    """What is still to be corrected."""
    maximum_error_seconds: float | None = None
    estimated_error_seconds: float | None = None
    frequency_ratio: float | None = None
    """1 plus the correction in force."""
    tai_offset_seconds: int | None = None
    status_bits: int | None = None
    """The STA_* bits."""
    loop_constant: int | None = None
    tick_seconds: float | None = None
    unix_seconds: float | None = None
    """The wall clock at the time of the read."""
    wall_lead_seconds: float | None = None
    """Wall clock less time since boot. Slewing moves both alike, so it changes by steps only."""
    absent: tuple[Absence, ...] = ()
