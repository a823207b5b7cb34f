"""Simulated NVLink, PCIe, activity and MIG metrics.

All derive from achieved throughput, so they reflect power capping and thermal throttling.

`done_ratio` is that throughput, as a fraction of the unthrottled GPU at full load.
"""

from collections.abc import Iterable
from functools import lru_cache

from esnode.drivers.simulated.machine import Gpu, Machine
from esnode.drivers.simulated.parts import CURVES, MODULE_CPU_WATTS, PARTS, GpuModel
from esnode.drivers.simulated.physics import (
    link_bytes_per_second,
    memory_used_bytes,
    operate,
    performance_ratio,
)
from esnode.drivers.simulated.slices import Slice, slices_of
from esnode.model.gpu_models import GPUS_PER_MODULE
from esnode.model.readings.gpu import EccCount
from esnode.model.readings.gpu_detail import (
    ACTIVE,
    SWITCH,
    Activity,
    ComputeInstance,
    GpuDetail,
    GpuFabric,
    GpuInstance,
    GpuLink,
    GpuNeighbour,
    PcieErrors,
)
from esnode.model.readings.host import Absence

SWITCHES = 4
"""NVSwitches of a chassis, which share the links of each GPU."""
PCIE_TRANSMIT_BYTES = 0.2e9
PCIE_RECEIVE_BYTES = 1e9
"""Bytes per second at full load; fitted values."""
BANKS = 2560
"""Captured from an H100 with driver 590.48.01."""

NO_ACTIVITY = Absence(
    what="activity", reason="this model has no GPM counters, which require Hopper or later"
)
NO_LINKS = Absence(what="links", reason="this model has no NVLink")

_TENSOR_RATIOS = {"compute": 0.6, "mixed": 0.3, "decode": 0.1}
_OCCUPANCY_RATIO = 0.5


def read_detail(gpu: Gpu, machine: Machine, *, has_instances: bool) -> GpuDetail:
    """Return a GPU's detailed metrics. `machine` supplies inlet temperature and topology."""
    model = PARTS[gpu.part]
    operation = operate(gpu, machine.inlet_celsius)
    # The part of its full throughput that the GPU achieves, which scales the activity and PCIe.
    done_ratio = gpu.load.ratio * (performance_ratio(gpu, operation) or 0.0)
    traffic = link_bytes_per_second(gpu, operation) * model.links
    is_joined = model.links > 0 and model.has_activity
    absent = () if model.has_activity else (NO_ACTIVITY,)
    fabric = None
    if is_joined:
        fabric = GpuFabric(state="completed", status="success", clique_id=0, problems=())
    scope_power_watts: tuple[tuple[str, float], ...] = ()
    if model.module_watts:
        scope_power_watts = (("module", _module_draw_watts(gpu, machine)),)
    instances = _instances(gpu, model, done_ratio) if has_instances and gpu.mig_profiles else None
    return GpuDetail(
        uuid=gpu.uuid,
        activity=_activity(gpu, model, done_ratio),
        pcie_transmit_bytes_per_second=PCIE_TRANSMIT_BYTES * done_ratio,
        pcie_receive_bytes_per_second=PCIE_RECEIVE_BYTES * done_ratio,
        pcie_errors=tuple(
            PcieErrors(severity=severity, errors_total=0)
            for severity in ("correctable", "nonfatal", "fatal")
        ),
        links=_links(gpu.part, int(gpu.link_bytes), gpu.link_errors_total),
        nvlink_transmit_bytes_per_second=traffic if model.links else None,
        nvlink_receive_bytes_per_second=traffic if model.links else None,
        fabric=fabric,
        scope_power_watts=scope_power_watts,
        is_retirement_pending=False,
        is_sram_threshold_exceeded=False,
        remap_banks=(("max", BANKS), ("high", 0), ("partial", 0), ("low", 0), ("none", 0)),
        neighbours=tuple(_neighbours(gpu, machine)),
        instances=instances,
        absent=absent if model.links else (*absent, NO_LINKS),
    )


def _module_draw_watts(gpu: Gpu, machine: Machine) -> float:
    module = gpu.index // GPUS_PER_MODULE
    gpus = (other for other in machine.gpus if other.index // GPUS_PER_MODULE == module)
    return MODULE_CPU_WATTS + sum(
        operate(other, machine.inlet_celsius).draw_watts for other in gpus
    )


def _activity(gpu: Gpu, model: GpuModel, done_ratio: float) -> Activity:
    if not model.has_activity:
        return ()
    busy_ratio = gpu.load.ratio if done_ratio else 0.0
    tensor_ratio = _TENSOR_RATIOS[gpu.load.kind] * done_ratio
    memory_ratio = CURVES[gpu.load.kind].memory_utilization_ratio * done_ratio
    ratios = {
        "graphics": busy_ratio,
        "sm": busy_ratio,
        "sm_occupancy": _OCCUPANCY_RATIO * busy_ratio,
        "tensor": tensor_ratio,
        "dram": memory_ratio,
        "integer": 0.1 * done_ratio,
        "fp64": 0.0,
        "fp32": 0.2 * done_ratio,
        "fp16": 0.05 * done_ratio,
    }
    return tuple((name, round(ratio, 4)) for name, ratio in ratios.items())


@lru_cache(maxsize=8)  # constant while the GPU is idle
def _links(part_name: str, carried_bytes: int, errors_total: int) -> tuple[GpuLink, ...]:
    model = PARTS[part_name]
    return tuple(
        GpuLink(
            link=number,
            state=ACTIVE,
            version=model.link_version,
            speed_bytes_per_second=model.link_bytes_per_second,
            peer=f"00000000:{7 + number % SWITCHES:02x}:00.0",
            peer_kind=SWITCH,
            transmit_bytes_total=carried_bytes,
            receive_bytes_total=carried_bytes,
            errors=(("replay", 0), ("recovery", 0), ("crc", 0 if number else errors_total)),
        )
        for number in range(model.links)
    )


def _neighbours(gpu: Gpu, machine: Machine) -> Iterable[GpuNeighbour]:
    """Yield paths to the other GPUs, with half on each NUMA node as in `readout.identify`."""

    def node(index: int) -> int:
        return 2 * index // len(machine.gpus)

    for other in machine.gpus:
        if other.uuid != gpu.uuid:
            yield GpuNeighbour(
                uuid=other.uuid,
                path="NODE" if node(other.index) == node(gpu.index) else "SYS",
                has_nvlink=PARTS[other.part].links > 0 and PARTS[gpu.part].links > 0,
            )


def _instances(gpu: Gpu, model: GpuModel, done_ratio: float) -> tuple[GpuInstance, ...]:
    """Return the MIG instances, all equally loaded."""
    activity = _activity(gpu, model, done_ratio)
    used = memory_used_bytes(gpu)
    return tuple(_instance(mig_slice, model, activity, used) for mig_slice in slices_of(gpu))


def _instance(
    mig_slice: Slice, model: GpuModel, activity: Activity, used_bytes: int
) -> GpuInstance:
    usable = model.memory_total_bytes - model.memory_reserved_bytes
    return GpuInstance(
        gpu_instance=mig_slice.gpu_instance,
        profile=mig_slice.profile,
        placement=f"{mig_slice.first}:{mig_slice.memory_slices}",
        memory_total_bytes=int(usable * mig_slice.memory_ratio),
        memory_used_bytes=int(used_bytes * mig_slice.memory_ratio),
        bar1_total_bytes=int(model.bar1_total_bytes * mig_slice.memory_ratio),
        bar1_used_bytes=0,
        ecc=(EccCount(error="uncorrected", scope="volatile", location="sram", errors_total=0),),
        activity=activity,
        compute_instances=(
            ComputeInstance(
                compute_instance=0,
                uuid=mig_slice.uuid,
                profile=mig_slice.profile,
                multiprocessor_count=mig_slice.multiprocessor_count,
                placement=f"0:{mig_slice.profile.partition('g')[0]}",
            ),
        ),
    )
