"""Vendor-neutral GPU readings, in base units.

``None`` means unavailable; `GpuReading.absent` gives the reason and driver return code per field.
"""

from cluster.base.structs import dataclass
from esnode.model.readings.gpu_capabilities import (
    GpuCapabilities,
    LimitControl,
    limit_control,
    measures_draw,
)
from esnode.model.readings.gpu_work import MPS_SERVER, is_background
from esnode.model.readings.host import Absence

EVERYTHING = "everything"
"""`Absence.what` of a device that is not queried at all."""
_BUSY_RATIO = 0.1
"""Utilization at which a GPU counts as in use; less may be monitoring overhead."""
_IDLE_PERFORMANCE_STATE = 8
"""From P8 on, clocks are so low that drawing a desktop takes much of the time. Work wakes a GPU."""
_DESKTOP_OVERHEAD_BYTES = 1024**3
"""Beside a desktop, this much memory without an owner is frame buffers and unlisted programs."""
# Below this temperature, an idle GPU's thermal slowdown flag is taken to be false.
EXCLUSIVE = "EXCLUSIVE_PROCESS"
PROHIBITED = "PROHIBITED"
"""The compute modes that admit one process, and none."""
_COLD_CELSIUS = 55
_UNKNOWN_LIMIT_WATTS_MAX = 5000.0
"""The highest plausible draw of a GPU that reports no limit."""
_JOB_KINDS = ("esnode", "slurm", "kubernetes")


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuIdentity:
    """GPU properties that are constant while the driver is loaded. `uuid` is the key."""

    uuid: str
    index: int
    """The driver's enumeration order: may change between boots, so never a key."""
    name: str
    vendor: str
    pci_bus_id: str | None = None
    """``domain:bus:device.function`` in lower case, e.g. ``00000000:18:00.0``."""
    serial: str | None = None
    vbios_version: str | None = None
    architecture: str | None = None
    minor_number: int | None = None
    numa_node: int | None = None
    pci_device_id: str | None = None
    pci_subsystem_id: str | None = None
    board_id: int | None = None
    is_mig_supported: bool | None = None
    is_superchip: bool = False
    """Shares a module with a CPU (Grace Hopper); the energy counter then covers the module."""


def sysfs_address(pci_bus_id: str) -> str:
    """Return a PCI address as sysfs writes it. NVML writes a wider domain."""
    domain, _, rest = pci_bus_id.lower().partition(":")
    return f"{domain.lstrip('0'):0>4}:{rest}"


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuInventory:
    """Result of GPU discovery: driver versions, and accessible and lost devices."""

    driver: str
    """Back end: ``nvml``, ``amdgpu``, ``intel`` or ``simulated``; several are joined by ``+``."""
    driver_version: str | None = None
    library_version: str | None = None
    cuda_version: str | None = None
    gpus: tuple[GpuIdentity, ...] = ()
    hidden: tuple[GpuIdentity, ...] = ()
    """The accessible devices that `visible_devices` excludes from `gpus`."""
    lost: tuple[Absence, ...] = ()
    """Devices that the driver counts but cannot open (`what` is ``gpu:INDEX``)."""
    found_count: int = 0
    """Devices enumerated by the driver, including lost ones."""
    absent: tuple[Absence, ...] = ()
    """Entries of `visible_devices` that name no device (`what` is ``visible_devices:ENTRY``), and
    back ends that cannot be used beside others (``driver:NAME``)."""
    parts: tuple[GpuInventory, ...] = ()
    """Inventory of each back end, if several have devices."""
    has_nvswitches: bool = False
    """Whether this host's driver manages NVSwitches. Those of an NVL72 rack are in other trays."""
    is_nvlink_disabled: bool = False
    """The driver was loaded with `NVreg_NvLinkDisable=1`, so CUDA needs no fabric."""

    def inventory_of(self, uuid: str) -> GpuInventory:
        """Return the inventory of the back end that owns the device."""
        return next(
            (part for part in self.parts if any(gpu.uuid == uuid for gpu in part.gpus)), self
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class EccCount:
    """One error counter of the device."""

    error: str
    """``corrected`` or ``uncorrected``, which includes AMD's deferred errors."""
    scope: str
    """``volatile`` (since driver load) or ``aggregate`` (life of the device)."""
    location: str
    """``total``, ``device_memory``, ``l2_cache``, ``sram`` ..."""
    errors_total: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessOwner:
    """The service, job, pod, container or session that a process belongs to."""

    kind: str
    """``systemd``, ``slurm``, ``kubernetes``, ``container``, ``session``, ``esnode``, or
    ``process`` if unmanaged.
    """
    name: str
    """Unit name, job ID or pod UID."""

    @property
    def display_name(self) -> str:
        """A display name such as ``Slurm job 42``."""
        if self.kind in ("systemd", "process"):
            return self.name
        prefixes = {"slurm": "Slurm job ", "kubernetes": "pod ", "esnode": "job "}
        return prefixes.get(self.kind, f"{self.kind} ") + self.name


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuProcess:
    """One process that holds a context on the device."""

    pid: int
    kind: str
    """``compute`` or ``graphics``."""
    name: str | None
    """From `/proc/PID/comm`; ``None`` when the process is gone or in another pid namespace."""
    memory_used_bytes: int | None
    owner: ProcessOwner | None = None
    """``None`` if unknown or the same as the agent's."""
    user: str = ""
    """The uid of its owner; empty when the process is gone or in another pid namespace."""
    has_graphics_context: bool = False
    """Set for a compute process that also draws, as compositors and browsers do."""


SW_POWER_CAP = "sw_power_cap"
"""Throttle reason of a GPU that is running at its power limit."""
DEFAULT_MEMORY_LIMIT_CELSIUS = 95.0
"""Commonly quoted for HBM; assumed if the device reports no limit."""

THROTTLE_REASONS = (
    "gpu_idle",
    "applications_clocks_setting",
    "sw_power_cap",
    "hw_slowdown",
    "sync_boost",
    "sw_thermal_slowdown",
    "hw_thermal_slowdown",
    "hw_power_brake_slowdown",
    "display_clocks_setting",
)
"""All clock event reasons, bit 0 upwards (nvml.h, nvmlClocksEventReasons)."""

HARMFUL_THROTTLE_REASONS = frozenset(
    {
        "sw_power_cap",
        "hw_slowdown",
        "sw_thermal_slowdown",
        "hw_thermal_slowdown",
        "hw_power_brake_slowdown",
    }
)
"""Reasons that reduce performance; the others indicate idleness or an operator's setting."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuReading:
    """A point-in-time reading of one GPU."""

    identity: GpuIdentity
    runtime_ids: tuple[str, ...] = ()
    """The card's names in ROCm (one per partition) or Level Zero; empty if unknown."""
    utilization_ratio: float | None = None
    memory_utilization_ratio: float | None = None
    """Fraction of time that memory was read or written, not the fraction allocated."""
    encoder_utilization_ratio: float | None = None
    decoder_utilization_ratio: float | None = None
    memory_total_bytes: int | None = None
    memory_used_bytes: int | None = None
    memory_free_bytes: int | None = None
    memory_reserved_bytes: int | None = None
    bar1_total_bytes: int | None = None
    bar1_used_bytes: int | None = None
    temperature_celsius: float | None = None
    memory_temperature_celsius: float | None = None
    slowdown_celsius: float | None = None
    shutdown_celsius: float | None = None
    temperature_margin_celsius: float | None = None
    """Distance to the device's own thermal limit (T.Limit); falls towards 0 as it heats."""
    is_memory_in_margin: bool = False
    """The margin also covers the memory, by the device's own limit."""
    memory_limit_celsius: float = DEFAULT_MEMORY_LIMIT_CELSIUS
    """The memory's maximum operating temperature, if it is not part of the margin."""
    partition_devices: tuple[str, ...] = ()
    """Platform devices of an AMD card's partitions, such as ``amdgpu_xcp_3``."""
    is_secondary_die: bool = False
    """Draw and power limit are part of another GPU's, as on the second die of an MI250."""
    power_average_watts: float | None = None
    """Averaged by the device, over 1 s on most parts since Ampere."""
    power_instant_watts: float | None = None
    power_limit_default_watts: float | None = None
    power_limit_min_watts: float | None = None
    power_limit_max_watts: float | None = None
    power_limit_requested_watts: float | None = None
    power_limit_enforced_watts: float | None = None
    energy_joules_total: float | None = None
    """Hardware counter since driver load; covers the whole module on a superchip."""
    clock_sm_hertz: float | None = None
    clock_memory_hertz: float | None = None
    clock_graphics_hertz: float | None = None
    clock_video_hertz: float | None = None
    clock_sm_max_hertz: float | None = None
    clock_memory_max_hertz: float | None = None
    clock_graphics_max_hertz: float | None = None
    clock_video_max_hertz: float | None = None
    performance_state: int | None = None
    """P-state: 0 is the fastest, 15 the slowest."""
    throttle_reasons: tuple[str, ...] | None = None
    """The active ones of `THROTTLE_REASONS`, in its order; ``()`` is "none active"."""
    violation_seconds_total: tuple[tuple[str, float], ...] = ()
    """(policy, seconds throttled), as reported by the device."""
    fan_speed_ratios: tuple[float, ...] = ()
    """One per fan; empty for parts without fans of their own."""
    is_ecc_enabled: bool | None = None
    ecc: tuple[EccCount, ...] = ()
    retired_pages: tuple[tuple[str, int], ...] = ()
    """(cause, pages) on parts before Ampere."""
    remapped_rows: tuple[tuple[str, int], ...] = ()
    """(kind, rows): ``corrected``, ``uncorrected``."""
    is_remap_pending: bool | None = None
    recovery_action: int | None = None
    """What the driver asks for, as nvmlDeviceGpuRecoveryAction_t; 0 for nothing."""
    is_remap_failed: bool | None = None
    pcie_link_generation: int | None = None
    pcie_link_generation_max: int | None = None
    pcie_link_width: int | None = None
    pcie_link_width_max: int | None = None
    pcie_replays_total: int | None = None
    is_persistence_enabled: bool | None = None
    is_mig_enabled: bool | None = None
    compute_mode: str | None = None
    """As `nvidia-smi` names it; None if the driver does not say."""
    processes: tuple[GpuProcess, ...] | None = None
    """``None`` when the driver cannot list them; ``()`` when there are none."""
    unlisted_process_count: int = 0
    """Processes omitted from `processes`, which keeps the largest by memory."""
    unlisted_processes: tuple[GpuProcess, ...] = ()
    """Those processes, without their owners. Each job on a shared GPU needs its own figures."""
    absent: tuple[Absence, ...] = ()
    """Unavailable fields, with the driver's return code."""
    is_suspended: bool = False
    """The GPU is powered down for lack of work, so its sensors were not read."""
    is_limit_read_only: bool = False
    """The driver takes no power limit, or cannot confirm one. See `capabilities`."""
    are_memory_owners_hidden: bool = False
    """The platform cannot list every user of the memory. See `capabilities`."""

    @property
    def capabilities(self) -> GpuCapabilities:
        """What the GPU can do."""
        low = self.power_limit_min_watts
        high = self.power_limit_max_watts
        limit = limit_control(
            low, high, self.why_no_limit, self.absent, is_read_only=self.is_limit_read_only
        )
        return GpuCapabilities(
            limit=limit,
            lowest_limit_watts=high if limit is LimitControl.FIRMWARE else low,
            has_draw=measures_draw(self.power_watts, self.absent),
            has_memory_owners=not self.are_memory_owners_hidden,
        )

    @property
    def takes_one_process(self) -> bool:
        """Whether the driver refuses a second process. An MPS server admits many clients."""
        return self.compute_mode == EXCLUSIVE and not self.has_mps_server

    @property
    def has_mps_server(self) -> bool:
        """Whether NVIDIA's Multi-Process Service runs on the GPU."""
        return any((process.name or "").startswith(MPS_SERVER) for process in self.processes or ())

    @property
    def slowdown_reasons(self) -> tuple[str, ...] | None:
        """The throttle reasons, less the thermal one that some drivers set on a cold, idle GPU."""
        reasons = self.throttle_reasons
        celsius = self.temperature_celsius
        if reasons and "gpu_idle" in reasons and celsius is not None and celsius < _COLD_CELSIUS:
            return tuple(reason for reason in reasons if reason != "sw_thermal_slowdown")
        return reasons

    @property
    def work_utilization_ratio(self) -> float | None:
        """The utilization that indicates work: 0 for a GPU that is suspended or at idle clocks."""
        ratio = self.utilization_ratio
        is_at_rest = ratio is not None and (self.performance_state or 0) >= _IDLE_PERFORMANCE_STATE
        return 0.0 if self.is_suspended or is_at_rest else ratio

    @property
    def process_count(self) -> int | None:
        """The number of processes with a context on the device, including unlisted ones."""
        return None if self.processes is None else len(self.processes) + self.unlisted_process_count

    @property
    def work_processes(self) -> tuple[GpuProcess, ...]:
        """The processes that occupy the GPU: all but those of an idle desktop.

        Small graphics processes count only if no other process explains the GPU's load.
        """
        processes = self.processes or ()
        work = tuple(filter(_is_work, processes))
        is_busy = (self.work_utilization_ratio or 0.0) >= _BUSY_RATIO
        return processes if is_busy and not work else work

    @property
    def has_work(self) -> bool:
        """Whether anything occupies the GPU, including processes that are not listed."""
        is_busy = (self.work_utilization_ratio or 0.0) >= _BUSY_RATIO
        are_all_unlisted = self.unlisted_process_count > 0 and not self.processes
        return is_busy or are_all_unlisted or bool(self.work_processes)

    @property
    def desktop_memory_bytes(self) -> int:
        """The memory that desktop processes use, as opposed to work.

        On a GPU without work, memory that no process is listed for counts too: if it is small
        enough to be a display's overhead, or if the driver cannot attribute memory to processes.
        """
        work = self.work_processes
        processes = self.processes or ()
        desktop = [process for process in processes if process not in work]
        listed_bytes = sum(process.memory_used_bytes or 0 for process in desktop)
        if self.has_work or self.memory_used_bytes is None:
            return listed_bytes
        # Some drivers count their reserved memory as used.
        unlisted_bytes = self.memory_used_bytes - (self.memory_reserved_bytes or 0) - listed_bytes
        has_display = any(process.kind == "graphics" for process in desktop)
        is_overhead = has_display and unlisted_bytes <= _DESKTOP_OVERHEAD_BYTES
        if is_overhead or not self.capabilities.has_memory_owners:
            return listed_bytes + max(0, unlisted_bytes)
        return listed_bytes

    @property
    def why_no_limit(self) -> Absence | None:
        """The reason why the power limit range is unknown, if one was reported.

        A transient reason does not imply that the device lacks power limit support.
        """
        fields = ("power_limit_max_watts", "power_limit_min_watts")
        missing = [field for field in fields if getattr(self, field) is None]
        if not missing:
            return None
        return next(
            (absence for absence in self.absent if absence.what in (*missing, EVERYTHING)), None
        )

    @property
    def plausible_watts_max(self) -> float:
        """The highest draw that is not a sensor fault. Brief peaks do exceed the highest limit."""
        limit = max(self.power_limit_max_watts or 0.0, self.power_limit_default_watts or 0.0)
        if not limit:
            return _UNKNOWN_LIMIT_WATTS_MAX
        return 2 * max(limit, self.power_limit_enforced_watts or 0.0)

    @property
    def power_watts(self) -> float | None:
        """The average power draw if available, otherwise the instantaneous draw."""
        if self.power_average_watts is not None:
            return self.power_average_watts
        return self.power_instant_watts


def _is_work(process: GpuProcess) -> bool:
    """Whether a process occupies its GPU even without load."""
    if process.owner is not None and process.owner.kind in _JOB_KINDS:
        return True
    return not is_background(
        process.name or "",
        process.memory_used_bytes or 0,
        has_graphics_context=process.kind == "graphics" or process.has_graphics_context,
    )
