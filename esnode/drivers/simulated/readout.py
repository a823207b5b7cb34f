"""Converts simulated state to sensor readings.

Unlike `truth`, readings are rounded, include a lagging average and can be stuck.
"""

import hashlib
from collections.abc import Callable
from functools import lru_cache

from cluster.base.structs import replace
from esnode.drivers.simulated.machine import NEEDS_RESET, PERSISTENCE_OFF, Gpu, Machine
from esnode.drivers.simulated.parts import CURVES, PARTS, GpuModel
from esnode.drivers.simulated.physics import (
    OperatingPoint,
    clock_sm_hertz,
    fan_ratio,
    lowest_limit_watts,
    memory_used_bytes,
    operate,
    throttle_reasons,
    utilization_ratio,
)
from esnode.model.gpu_models import GPUS_PER_MODULE
from esnode.model.readings.gpu import SW_POWER_CAP, EccCount, GpuIdentity, GpuProcess, GpuReading
from esnode.model.readings.host import Absence
from esnode.model.readings.limits import EnforcedLimit, round_up

PCIE_LINK_WIDTH = 16
MEMORY_LOAD_CELSIUS = 6.0
"""Extra memory temperature above the core at full utilization; fitted."""

_ACTION_GPU_RESET = 1
VBIOS_VERSION = "96.00.00.00.01"

_FAN_RATIO_MIN = 0.3
_DISPLAY_SERVER = GpuProcess(pid=4_200_000, kind="graphics", name="Xorg", memory_used_bytes=4 << 20)
"""Its PID is above the kernel's highest, so that no real process can be signalled."""

NO_FAN = Absence(what="fan_speed_ratios", reason="this model has no fans")
NO_MEMORY_SENSOR = Absence(
    what="memory_temperature_celsius", reason="this model has no memory temperature sensor"
)
SPLIT = tuple(
    Absence(what=what, reason="unavailable while MIG is on; see the per-instance metrics")
    for what in (
        "utilization_ratio",
        "memory_utilization_ratio",
        "encoder_utilization_ratio",
        "decoder_utilization_ratio",
    )
)
NO_MIG = Absence(what="is_mig_enabled", reason="this model does not support MIG")


def identify(machine: Machine, gpu: Gpu) -> GpuIdentity:
    """Return a GPU's identity, which is stable for the life of the state file."""
    model = PARTS[gpu.part]
    digits = hashlib.sha256(gpu.uuid.encode()).hexdigest()
    slot = 0x18 + 0x10 * (gpu.index % 8)
    return GpuIdentity(
        uuid=gpu.uuid,
        index=gpu.index,
        name=model.name,
        vendor="nvidia",
        pci_bus_id=f"{gpu.index // 8:08x}:{slot:02x}:00.0",
        serial=str(10**12 + int(digits[:9], 16)),
        vbios_version=VBIOS_VERSION,
        architecture=model.architecture,
        minor_number=gpu.index,
        numa_node=2 * gpu.index // len(machine.gpus),
        pci_device_id=model.pci_device_id,
        board_id=(gpu.index // 8 << 16) + (slot << 8),
        is_mig_supported=model.is_mig_supported,
    )


@lru_cache(maxsize=256)
def nameplate(identity: GpuIdentity, part_key: str) -> GpuReading:
    """Return a reading with only the board's constant fields."""
    model = PARTS[part_key]
    return GpuReading(
        identity=identity,
        encoder_utilization_ratio=0.0,
        decoder_utilization_ratio=0.0,
        memory_total_bytes=model.memory_total_bytes,
        memory_reserved_bytes=model.memory_reserved_bytes,
        bar1_total_bytes=model.bar1_total_bytes,
        bar1_used_bytes=1024 * 1024,
        slowdown_celsius=model.slowdown_celsius,
        shutdown_celsius=model.shutdown_celsius,
        power_limit_default_watts=float(model.limit_default_watts),
        power_limit_min_watts=float(model.limit_min_watts),
        power_limit_max_watts=float(model.limit_max_watts),
        clock_sm_max_hertz=model.clock_max_hertz,
        clock_memory_max_hertz=model.clock_memory_hertz,
        clock_graphics_max_hertz=model.clock_max_hertz,
        clock_video_max_hertz=model.clock_video_max_hertz,
        is_ecc_enabled=True,
        remapped_rows=(("corrected", 0), ("uncorrected", 0)),
        is_remap_pending=False,
        is_remap_failed=False,
        recovery_action=0,
        pcie_link_generation=model.pcie_link_generation,
        pcie_link_generation_max=model.pcie_link_generation,
        pcie_link_width=PCIE_LINK_WIDTH,
        pcie_link_width_max=PCIE_LINK_WIDTH,
        pcie_replays_total=0,
        is_persistence_enabled=True,
        compute_mode="DEFAULT",
        is_mig_enabled=False if model.is_mig_supported else None,
        absent=_absent(model),
    )


def read_limit(gpu: Gpu, *, inlet_celsius: float) -> EnforcedLimit:
    """Return a GPU's reported power limits and instantaneous draw."""
    operation = operate(gpu, inlet_celsius)
    *_, instant_watts = _sensors(gpu, operation)
    is_throttled = SW_POWER_CAP in throttle_reasons(gpu, operation)
    module_watts = PARTS[gpu.part].module_watts
    return EnforcedLimit(
        device=gpu.uuid,
        enforced_watts=round_up(float(gpu.limit_in_force_watts)),
        requested_watts=gpu.limit_requested_watts,
        draw_watts=round_up(instant_watts),
        is_held_back=is_throttled,
        module=f"module-{gpu.index // GPUS_PER_MODULE}" if module_watts else "",
        module_watts=module_watts,
        clock_megahertz=round(clock_sm_hertz(gpu, operation) / 1e6) if is_throttled else None,
    )


def read_out(
    gpu: Gpu,
    identity: GpuIdentity,
    *,
    inlet_celsius: float,
    read_process_name: Callable[[int], str | None],
) -> GpuReading:
    """Return a GPU's sensor and counter readings."""
    model = PARTS[gpu.part]
    operation = operate(gpu, inlet_celsius)
    busy_ratio = utilization_ratio(gpu)
    curve = CURVES[gpu.load.kind]
    is_idle = busy_ratio == 0.0
    memory_used = memory_used_bytes(gpu)
    temperature, average, instant = _sensors(gpu, operation)
    # Real GPUs set their clock in steps of 15 MHz.
    clock = round(clock_sm_hertz(gpu, operation) / 15e6) * 15e6
    memory_celsius = _memory_celsius(
        model, temperature, busy_ratio * curve.memory_utilization_ratio
    )
    reading = replace(
        nameplate(identity, gpu.part),
        utilization_ratio=round(busy_ratio, 2),
        memory_utilization_ratio=round(busy_ratio * curve.memory_utilization_ratio, 2),
        memory_used_bytes=memory_used,
        memory_free_bytes=model.memory_total_bytes - model.memory_reserved_bytes - memory_used,
        temperature_celsius=temperature,
        memory_temperature_celsius=memory_celsius,
        temperature_margin_celsius=model.max_operating_celsius - temperature,
        power_average_watts=average,
        power_instant_watts=instant,
        power_limit_requested_watts=float(gpu.limit_requested_watts),
        power_limit_enforced_watts=float(gpu.limit_in_force_watts),
        power_limit_min_watts=float(lowest_limit_watts(gpu)),
        is_persistence_enabled=PERSISTENCE_OFF not in gpu.faults,
        energy_joules_total=round(gpu.energy_joules, 3),
        clock_sm_hertz=clock,
        clock_memory_hertz=model.clock_memory_idle_hertz if is_idle else model.clock_memory_hertz,
        clock_graphics_hertz=clock,
        clock_video_hertz=min(model.clock_video_max_hertz, clock),
        performance_state=model.idle_performance_state if is_idle else 0,
        throttle_reasons=throttle_reasons(gpu, operation),
        violation_seconds_total=(
            ("power", gpu.power_violation_seconds),
            ("thermal", gpu.thermal_violation_seconds),
        ),
        recovery_action=_ACTION_GPU_RESET if NEEDS_RESET in gpu.faults else 0,
        ecc=_ecc_counts(gpu),
        processes=_processes(gpu, memory_used, read_process_name),
    )
    if model.is_workstation_card:
        reading = replace(
            reading,
            fan_speed_ratios=(round(max(_FAN_RATIO_MIN, fan_ratio(gpu, inlet_celsius)), 2),),
            processes=(*(reading.processes or ()), _DISPLAY_SERVER),
        )
    return _as_split(reading) if gpu.mig_profiles else reading


def _as_split(reading: GpuReading) -> GpuReading:
    """Remove the values that NVML omits in MIG mode."""
    return replace(
        reading,
        is_mig_enabled=True,
        utilization_ratio=None,
        memory_utilization_ratio=None,
        encoder_utilization_ratio=None,
        decoder_utilization_ratio=None,
        absent=(*reading.absent, *SPLIT),
    )


def _sensors(gpu: Gpu, operation: OperatingPoint) -> tuple[float, float, float]:
    """Temperature, average and instantaneous power, as the sensors give them."""
    if gpu.stuck is not None:
        temperature = gpu.stuck.temperature_celsius
        average = gpu.stuck.power_average_watts
        instant = gpu.stuck.power_instant_watts
    else:
        temperature = gpu.temperature_celsius
        average = gpu.power_average_watts
        instant = operation.draw_watts
    return float(round(temperature)), round(average, 3), round(instant, 3)


def _memory_celsius(model: GpuModel, celsius: float, memory_busy_ratio: float) -> float | None:
    offset = model.memory_temperature_offset_celsius
    if offset is None:
        return None
    return float(round(celsius + offset + MEMORY_LOAD_CELSIUS * memory_busy_ratio))


def _absent(model: GpuModel) -> tuple[Absence, ...]:
    absent = [] if model.is_workstation_card else [NO_FAN]
    if model.memory_temperature_offset_celsius is None:
        absent.append(NO_MEMORY_SENSOR)
    if not model.is_mig_supported:
        absent.append(NO_MIG)
    return tuple(absent)


def _ecc_counts(gpu: Gpu) -> tuple[EccCount, ...]:
    counts = (
        ("corrected", "volatile", gpu.ecc_corrected_volatile_total),
        ("corrected", "aggregate", gpu.ecc_corrected_aggregate_total),
        ("uncorrected", "volatile", gpu.ecc_uncorrected_volatile_total),
        ("uncorrected", "aggregate", gpu.ecc_uncorrected_aggregate_total),
    )
    return tuple(
        EccCount(error=error, scope=scope, location="total", errors_total=count)
        for error, scope, count in counts
    )


def _processes(
    gpu: Gpu, memory_used: int, read_process_name: Callable[[int], str | None]
) -> tuple[GpuProcess, ...]:
    if gpu.load.sharers and utilization_ratio(gpu) > 0.0:
        return tuple(
            GpuProcess(pid=pid, kind="compute", name=read_process_name(pid), memory_used_bytes=used)
            for pid, used in gpu.load.sharers
        )
    pid = gpu.load.owner_pid
    if pid is None or utilization_ratio(gpu) == 0.0:
        return ()
    name = read_process_name(pid)
    process = GpuProcess(pid=pid, kind="compute", name=name, memory_used_bytes=memory_used)
    return (process,)
