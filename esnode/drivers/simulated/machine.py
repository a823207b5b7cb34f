"""State and event types of the simulated machine.

Times are the host's CLOCK_BOOTTIME, which all processes share and which cannot be set back.

The state of a `Machine` changes in two ways: with time, as `physics` computes, and by an `Event`,
which `changes` applies. The constants below name the faults that can be injected. An *Xid* is the
code with which NVIDIA's driver reports a GPU error.
"""

from msgspec import UNSET, UnsetType

from cluster.base.structs import dataclass

LOST = "lost"
MISSING = "missing"
HANG = "hang"
REFUSE_LIMIT = "refuse-limit"
FORGET_LIMIT = "forget-limit"
HIGH_FLOOR = "high-floor"
SENSOR_STUCK = "sensor-stuck"
METER_LOST = "meter-lost"
METER_STUCK = "meter-stuck"
SUPPLY_FAILED = "supply-failed"
NEEDS_RESET = "needs-reset"
POWER_BRAKE = "power-brake"
PERSISTENCE_OFF = "persistence-off"
XID = "xid"
ECC_CORRECTED = "ecc-corrected"
ECC_UNCORRECTED = "ecc-uncorrected"
NVLINK = "nvlink"
CLEAR = "clear"

STANDING_FAULTS = (
    LOST,
    MISSING,
    HANG,
    REFUSE_LIMIT,
    SENSOR_STUCK,
    METER_LOST,
    METER_STUCK,
    HIGH_FLOOR,
    SUPPLY_FAILED,
    NEEDS_RESET,
    POWER_BRAKE,
    PERSISTENCE_OFF,
)
"""Faults that last until they are cleared."""

COUNTED_FAULTS = (XID, ECC_CORRECTED, ECC_UNCORRECTED, NVLINK)
"""Faults that happen once and carry a number."""

FAULT_KINDS = (*STANDING_FAULTS, *COUNTED_FAULTS, FORGET_LIMIT, CLEAR)

XIDS_KEPT = 16


class ChangeRefused(ValueError):
    """The change is invalid for this machine."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """The workload on one GPU."""

    ratio: float = 0.0
    """Requested fraction of the GPU's unthrottled throughput."""
    kind: str = "compute"
    """Which curve: ``compute``, ``mixed`` or ``decode``."""
    owner_pid: int | None = None
    memory_bytes: int | None = None
    """``None`` lets memory follow the ratio."""
    sharers: tuple[tuple[int, int], ...] | UnsetType = UNSET
    """The PID and memory of each process, if the GPU is shared. Replaces `owner_pid`.

    Otherwise the key is not stored, because a state file must have exactly the reader's keys."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SweepPoint:
    """One step of a measured power sweep. Power is a fraction of the highest limit."""

    limit_ratio: float
    draw_ratio: float
    speed_ratio: float


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingLimit:
    """An accepted limit that has not taken effect yet."""

    watts: int
    takes_effect_seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Xid:
    """An Xid error reported by the driver."""

    code: int
    at_seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class StuckSensors:
    """The frozen values that stuck sensors report."""

    temperature_celsius: float
    power_instant_watts: float
    power_average_watts: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Gpu:
    """One simulated GPU at the machine's `at_seconds`."""

    uuid: str
    index: int
    part: str
    """The key of its model in `parts.PARTS`."""
    limit_requested_watts: int
    limit_in_force_watts: int
    limits_pending: tuple[PendingLimit, ...] = ()
    """In time order; the last is the requested limit."""
    load: Load = Load()
    cooling_ratio: float = 1.0
    """Heat dissipation relative to healthy cooling."""
    temperature_celsius: float
    power_average_watts: float
    energy_joules: float = 0.0
    power_violation_seconds: float = 0.0
    """Total time throttled by the power limit."""
    thermal_violation_seconds: float = 0.0
    """Total time throttled by heat."""
    faults: tuple[str, ...] = ()
    is_shut_down: bool = False
    """Thermal shutdown, which lasts until a reboot."""
    stuck: StuckSensors | None = None
    ecc_corrected_volatile_total: int = 0
    ecc_uncorrected_volatile_total: int = 0
    ecc_corrected_aggregate_total: int = 0
    ecc_uncorrected_aggregate_total: int = 0
    link_bytes: float = 0.0
    """Bytes per NVLink and direction since boot."""
    link_errors_total: int = 0
    """CRC errors, all on the first link."""
    mig_profiles: tuple[str, ...] = ()
    """Empty if MIG is disabled."""
    xids: tuple[Xid, ...] = ()
    """The last `XIDS_KEPT`, oldest first."""
    # Unset fields are not stored, so files of earlier versions stay valid.
    clock_limit_megahertz: int | UnsetType = UNSET
    sweep: tuple[SweepPoint, ...] | UnsetType = UNSET
    """Replaces the curve of the load's kind. Ordered by limit."""
    lowest_limit_watts: int | UnsetType = UNSET
    """Set for a model whose lowest limit was another in earlier releases."""
    stuck_meter_watts: float | UnsetType = UNSET
    """The value that the machine's meter repeats while this GPU has the fault `METER_STUCK`."""

    @property
    def is_lost(self) -> bool:
        """Whether the device has left the bus, by a fault or by its own thermal shutdown."""
        return self.is_shut_down or LOST in self.faults or MISSING in self.faults


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """The whole machine at one instant; everything later follows from it by `physics`."""

    spec: str
    """The GPU models and their counts, such as ``h100x8``."""
    seed: str
    """Determines UUIDs, serial numbers and boot IDs."""
    boot_number: int
    boot_seconds: float
    """When the simulated machine came up, on the host's clock."""
    host_boot_id: str
    """The boot of the real host that `at_seconds` belongs to."""
    at_seconds: float
    """The instant that this state describes."""
    inlet_celsius: float
    keeps_limits: bool
    """Whether power limits survive a reboot, as when a BMC stores them."""
    gpus: tuple[Gpu, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Created:
    """The machine was built: the first event of every history."""

    spec: str
    seed: str
    host_boot_id: str
    inlet_celsius: float


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitSet:
    """A GPU accepted a power limit."""

    gpu: str
    watts: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ClockLimitSet:
    """A GPU's SM clock was capped, or the cap was removed."""

    gpu: str
    megahertz: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class SweepSet:
    """A GPU replays a measured power sweep; without points, its built-in curves."""

    gpu: str
    points: tuple[SweepPoint, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadSet:
    """A GPU's load changed."""

    gpu: str
    load: Load


@dataclass(frozen=True, slots=True, kw_only=True)
class InletSet:
    """The inlet temperature changed."""

    inlet_celsius: float


@dataclass(frozen=True, slots=True, kw_only=True)
class CoolingSet:
    """A GPU's cooling efficiency changed."""

    gpu: str
    cooling_ratio: float


@dataclass(frozen=True, slots=True, kw_only=True)
class MigSet:
    """A GPU's MIG configuration changed."""

    gpu: str
    profiles: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultInjected:
    """A fault was injected or cleared (`CLEAR`)."""

    gpu: str
    kind: str
    count: int | None = None
    """The Xid code, or how many ECC errors."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rebooted:
    """The machine rebooted."""

    host_boot_id: str
    is_host_reboot: bool
    """The real host rebooted, so its clock started again from zero."""
    keeps_limits: bool | None = None
    """Changes `Machine.keeps_limits`, for this reboot and those after it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Repaired:
    """The store repaired its files; the machine is unchanged."""

    what: str


Event = (
    Created
    | LimitSet
    | ClockLimitSet
    | SweepSet
    | LoadSet
    | InletSet
    | CoolingSet
    | MigSet
    | FaultInjected
    | Rebooted
    | Repaired
)

EVENT_NAMES: dict[str, type[Event]] = {
    "created": Created,
    "limit": LimitSet,
    "clock": ClockLimitSet,
    "sweep": SweepSet,
    "load": LoadSet,
    "inlet": InletSet,
    "cooling": CoolingSet,
    "mig": MigSet,
    "fault": FaultInjected,
    "reboot": Rebooted,
    "repair": Repaired,
}
"""Persisted event names, which must not change."""
