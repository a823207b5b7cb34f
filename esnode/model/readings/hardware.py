"""Kernel readings for EDAC, RDMA, NVMe, PCIe, fans and the clock.

Values are in base units. Unreadable ones are ``None``, never zero; `absent` gives the reason.
"""

from cluster.base.structs import dataclass
from esnode.model.readings.host import Absence, TemperatureReading

Counters = tuple[tuple[str, int], ...]
"""(the kernel's own name, value), sorted by name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryErrorsReading:
    """EDAC error counts for one location since driver load."""

    controller: str
    """Number of the memory controller, e.g. ``0``."""
    place: str = ""
    """Empty for the whole controller, else ``csrow0``, ``dimm3`` or ``unknown``. Rows and DIMMs
    count the same errors.
    """
    label: str = ""
    """Slot label, if set by the firmware or an operator."""
    corrected_errors_total: int | None = None
    uncorrected_errors_total: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class NvmeHealth:
    """SMART health data of an NVMe drive; counters cover its lifetime."""

    warnings: tuple[str, ...]
    """Critical warnings: ``spare_low``, ``temperature``, ``reliability_degraded``, ``read_only``,
    ``backup_failed`` or ``persistent_memory``.
    """
    spare_ratio: float
    """Remaining spare capacity."""
    spare_threshold_ratio: float
    """The drive warns below this spare capacity."""
    wear_ratio: float
    """Fraction of rated endurance used; can exceed 1."""
    unsafe_shutdowns_total: int
    media_errors_total: int
    """Unrecovered data integrity errors."""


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
    """Kernel identity, as in uname(2)."""

    hostname: str
    domain: str
    release: str
    version: str
    machine: str


@dataclass(frozen=True, slots=True, kw_only=True)
class HardwareReading:
    """Slowly changing hardware state: error counters, drives and sensors."""

    memory_errors: tuple[MemoryErrorsReading, ...] = ()
    drives: tuple[NvmeReading, ...] = ()
    pcie: tuple[PcieErrorsReading, ...] = ()
    chips: tuple[tuple[str, str], ...] = ()
    """(stable name, driver) of every hwmon chip."""
    temperatures: tuple[TemperatureReading, ...] = ()
    """All hwmon chips, including CPUs."""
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
    """5 means LinkUp."""
    rate_bytes_per_second: float | None = None
    receive_bytes_total: int | None = None
    transmit_bytes_total: int | None = None
    receive_packets_total: int | None = None
    transmit_packets_total: int | None = None
    counters: Counters = ()
    """Raw values from `counters`; data counters are in 4-byte words."""
    wide_counters: Counters = ()
    """64-bit values from `counters_ext`, on some adapters."""
    hardware_counters: Counters = ()
    """Driver-specific values from `hw_counters`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RdmaReading:
    """All ports of RDMA adapters."""

    ports: tuple[RdmaPortReading, ...] = ()
    adapters: tuple[tuple[str, str, str, str], ...] = ()
    """(device, type, firmware, board)."""
    absent: tuple[Absence, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ClockReading:
    """Kernel clock discipline (adjtimex(2)) and wall time."""

    is_synchronized: bool | None = None
    offset_seconds: float | None = None
    """Remaining offset to be corrected."""
    maximum_error_seconds: float | None = None
    estimated_error_seconds: float | None = None
    frequency_ratio: float | None = None
    """1 plus the current frequency correction."""
    tai_offset_seconds: int | None = None
    status_bits: int | None = None
    """The STA_* bits."""
    loop_constant: int | None = None
    tick_seconds: float | None = None
    unix_seconds: float | None = None
    """The wall clock at the time of the read."""
    wall_lead_seconds: float | None = None
    """Wall time minus time since boot. Changes only on a step, since slewing affects both."""
    absent: tuple[Absence, ...] = ()
