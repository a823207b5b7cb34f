"""Expensive NVML reads. Their state is separate because regular reads may run concurrently.

The regular read of a GPU covers power, temperature and the like. This module reads what is polled
less often: PCIe and NVLink traffic, activity from GPM (GPU Performance Monitoring), the NVLink
fabric, memory repairs, the topology, and MIG (Multi-Instance GPU) partitions.

Calls go through an `NvmlFieldReader`. Its `take(name, function, *arguments)` returns the result of
an NVML function. If the GPU cannot provide the value, it returns None and records `name` with the
reason in `absent`.
"""

from collections.abc import Mapping
from ctypes import byref
from dataclasses import field
from functools import wraps
from uuid import UUID

import pynvml

from cluster.base.structs import dataclass
from esnode.drivers.nvml.faults import name_code
from esnode.drivers.nvml.fields import FieldId, NvmlFieldReader, UnsupportedFields
from esnode.drivers.nvml.gpm import Sampler, activity_of
from esnode.drivers.nvml.identity import MODULE_POWER
from esnode.drivers.nvml.links import LinkCache, read_links
from esnode.drivers.nvml.mig import read_instances
from esnode.drivers.nvml.older_functions import older_fabric_info
from esnode.drivers.nvml.repairs import read_pending_repair, read_unrepairable
from esnode.model.readings.gpu_detail import GpuDetail, GpuFabric, GpuNeighbour, PcieErrors
from esnode.model.readings.host import Absence

NEIGHBOUR_READS = 60
"""Number of reads for which GPU topology is cached; only a reboot changes it."""

_KILO = 1000
_MILLI = 1000

_FABRIC_STATES = {1: "not_started", 2: "in_progress", 3: "completed"}
_FABRIC_PROBLEMS = (
    ("degraded_bandwidth", 0, 0x3, frozenset({1})),
    ("route_recovery", 2, 0x3, frozenset({1})),
    ("route_unhealthy", 4, 0x3, frozenset({1})),
    ("access_timeout_recovery", 6, 0x3, frozenset({1})),
    ("incorrect_configuration", 8, 0xF, frozenset(range(2, 16))),
)
"""(name, first bit, mask, values that mean a fault). Source: nvml.h, NVML_GPU_FABRIC_HEALTH_*."""

_PATHS = {0: "INTERNAL", 10: "PIX", 20: "PXB", 30: "PHB", 40: "NODE", 50: "SYS"}
"""Source: nvml.h, nvmlGpuTopologyLevel_t, with the words of ``nvidia-smi topo``."""

# A `FieldId` is (field ID, scope ID) for nvmlDeviceGetFieldValues. The field IDs are the
# NVML_FI_DEV_* constants of nvml.h. The part of a key after the dot becomes a label.
_PCIE_ERROR_FIELDS: dict[str, FieldId] = {
    "pcie_errors.correctable": (173, 0),  # PCIE_COUNT_CORRECTABLE_ERRORS
    "pcie_errors.nonfatal": (179, 0),  # PCIE_COUNT_NON_FATAL_ERROR
    "pcie_errors.fatal": (180, 0),  # PCIE_COUNT_FATAL_ERROR
}
"""Counters on recent GPUs, used if the kernel reports no AER statistics."""
_POWER_FIELDS: dict[str, FieldId] = {
    "scope_power_watts.module": MODULE_POWER,
    "scope_power_watts.memory": (185, 2),  # POWER_AVERAGE, in NVML_POWER_SCOPE_MEMORY
}
_REMAP_BANKS = ("max", "high", "partial", "low", "none")
"""The fields of NVML's histogram that counts memory banks by their remaining spare rows."""


@dataclass(slots=True)
class DetailCache:
    """Per-device state between detail reads. Not thread-safe."""

    unsupported: UnsupportedFields = field(default_factory=UnsupportedFields)
    """The fields that this GPU is known not to provide."""
    links: LinkCache = field(default_factory=LinkCache)
    samplers: dict[int | None, Sampler] = field(default_factory=dict)
    """The GPM sampler of each MIG GPU instance; that of the whole device has the key ``None``."""
    answer: pynvml.c_nvmlGpmMetricsGet_t = field(default_factory=pynvml.c_nvmlGpmMetricsGet_t)
    """The buffer into which NVML writes GPM results; all samplers share it."""
    neighbours: tuple[GpuNeighbour, ...] = ()
    neighbour_reads_left: int = 0
    """How many more reads may reuse `neighbours`."""
    other_count: int = 0
    """The number of other GPUs when `neighbours` was read."""
    neighbours_absent: tuple[Absence, ...] = ()

    def sampler(self, gpu_instance: int | None) -> Sampler:
        """Return an instance's sampler, creating it on first use."""
        if gpu_instance not in self.samplers:
            self.samplers[gpu_instance] = Sampler(self.answer, gpu_instance)
        return self.samplers[gpu_instance]

    def keep(self, *gpu_instances: int | None) -> None:
        """Keep only the samplers of these instances, and free the others, whose IDs may be reused.

        The NVML library must still be open.
        """
        for unused in [number for number in self.samplers if number not in gpu_instances]:
            self.samplers.pop(unused).free()


def read_detail(
    uuid: str,
    handle: pynvml.c_nvmlDevice_t,
    memory: DetailCache,
    *,
    others: Mapping[str, pynvml.c_nvmlDevice_t],
    has_instances: bool,
) -> GpuDetail:
    """Read a device's expensive metrics.

    `memory` is the device's cache, which this call updates. `others` holds the handles of the other
    GPUs by UUID. `has_instances` says whether the device is partitioned with MIG.

    Raises:
        DeviceGone: the device or the session is invalid.
    """
    fields = NvmlFieldReader(handle, memory.unsupported)
    gpm = memory.sampler(None).read(fields)
    transmit, receive = _read_pcie_traffic(fields, gpm)
    links = read_links(fields, memory.links)
    values = fields.take_field_values(_POWER_FIELDS | _PCIE_ERROR_FIELDS)
    instances = None
    if has_instances:
        instances = read_instances(
            fields,
            lambda instance_fields, instance_id: activity_of(
                memory.sampler(instance_id).read(instance_fields)
            ),
        )
    memory.keep(None, *(instance.gpu_instance for instance in instances or ()))
    return GpuDetail(
        uuid=uuid,
        activity=activity_of(gpm),
        pcie_transmit_bytes_per_second=transmit,
        pcie_receive_bytes_per_second=receive,
        pcie_errors=tuple(
            PcieErrors(severity=field_name.rpartition(".")[2], errors_total=int(values[field_name]))
            for field_name in _PCIE_ERROR_FIELDS
            if field_name in values
        ),
        links=links,
        nvlink_transmit_bytes_per_second=gpm.get("nvlink_transmit") if links else None,
        nvlink_receive_bytes_per_second=gpm.get("nvlink_receive") if links else None,
        fabric=_read_fabric(fields),
        scope_power_watts=tuple(
            (field_name.rpartition(".")[2], values[field_name] / _MILLI)
            for field_name in _POWER_FIELDS
            if values.get(field_name)  # parts without this scope may answer with success and 0
        ),
        is_retirement_pending=_read_retirement(fields),
        is_sram_threshold_exceeded=_read_sram_threshold(fields),
        is_memory_unrepairable=read_unrepairable(fields),
        is_repair_pending=read_pending_repair(fields),
        remap_banks=_read_remap_banks(fields),
        neighbours=_read_neighbours(fields, memory, others),
        instances=instances,
        absent=tuple(dict.fromkeys(fields.absent)),
    )


def _read_pcie_traffic(
    fields: NvmlFieldReader, gpm: Mapping[str, float]
) -> tuple[float | None, float | None]:
    """Return (TX, RX) rates from GPM, or else from a 20 ms sample per direction."""
    if "pcie_transmit" in gpm and "pcie_receive" in gpm:
        return gpm["pcie_transmit"], gpm["pcie_receive"]
    rates = [
        fields.take(field_name, pynvml.nvmlDeviceGetPcieThroughput, fields.handle, counter)
        for field_name, counter in (
            ("pcie_transmit_bytes_per_second", pynvml.NVML_PCIE_UTIL_TX_BYTES),
            ("pcie_receive_bytes_per_second", pynvml.NVML_PCIE_UTIL_RX_BYTES),
        )
    ]
    transmit, receive = (None if rate is None else float(rate * _KILO) for rate in rates)
    return transmit, receive


def _read_fabric(fields: NvmlFieldReader) -> GpuFabric | None:
    info = fields.take_newest("fabric", (_fabric_info, older_fabric_info), fields.handle)
    if info is None:
        return None
    state = _FABRIC_STATES.get(info.state)
    if state is None:
        fields.mark_absent("fabric", "the device is not part of a fabric")
        return None
    is_joined = state == "completed"
    mask = info.healthMask
    problems = tuple(
        name
        for name, first_bit, field_mask, bad_values in _FABRIC_PROBLEMS
        if ((mask >> first_bit) & field_mask) in bad_values
    )
    return GpuFabric(
        state=state,
        status=_name_status(info.status) if is_joined else "",
        cluster_uuid=_name_cluster(bytes(info.clusterUuid)) if is_joined else "",
        clique_id=info.cliqueId if is_joined else None,
        problems=problems if mask else None,
    )


@wraps(pynvml.nvmlDeviceGetGpuFabricInfoV, assigned=("__name__",))  # errors name the function
def _fabric_info(handle: pynvml.c_nvmlDevice_t) -> pynvml.c_nvmlGpuFabricInfo_v2_t:
    info = pynvml.c_nvmlGpuFabricInfo_v2_t()
    # Pass a pointer: the binding forwards it unchanged, and a struct would crash the process.
    pynvml.nvmlDeviceGetGpuFabricInfoV(handle, byref(info))
    return info


def _name_cluster(uuid: bytes) -> str:
    """Format the cluster UUID; empty for a single-node fabric."""
    return str(UUID(bytes=uuid)) if any(uuid) else ""


def _name_status(code: int) -> str:
    return "success" if code == pynvml.NVML_SUCCESS else name_code(code)


def _read_retirement(fields: NvmlFieldReader) -> bool | None:
    pending = fields.take(
        "is_retirement_pending", pynvml.nvmlDeviceGetRetiredPagesPendingStatus, fields.handle
    )
    return None if pending is None else bool(pending)


def _read_sram_threshold(fields: NvmlFieldReader) -> bool | None:
    status = pynvml.c_nvmlEccSramErrorStatus_v1_t()
    function = pynvml.nvmlDeviceGetSramEccErrorStatus
    if fields.take("is_sram_threshold_exceeded", function, fields.handle, byref(status)) is None:
        return None
    return bool(status.bThresholdExceeded)


def _read_remap_banks(fields: NvmlFieldReader) -> tuple[tuple[str, int], ...]:
    histogram = fields.take("remap_banks", pynvml.nvmlDeviceGetRowRemapperHistogram, fields.handle)
    if histogram is None:
        return ()
    return tuple((name, getattr(histogram, name)) for name in _REMAP_BANKS)


def _read_neighbours(
    fields: NvmlFieldReader, cache: DetailCache, others: Mapping[str, pynvml.c_nvmlDevice_t]
) -> tuple[GpuNeighbour, ...]:
    """Return paths to other GPUs, refreshed periodically or when their number changes."""
    cache.neighbour_reads_left -= 1
    has_error = any(absence.is_passing for absence in cache.neighbours_absent)
    if cache.other_count == len(others) and cache.neighbour_reads_left >= 0 and not has_error:
        fields.absent.extend(cache.neighbours_absent)
        return cache.neighbours
    cache.neighbour_reads_left = NEIGHBOUR_READS
    first_absent = len(fields.absent)
    fields = fields.of_parts()
    links = []
    for uuid, handle in others.items():
        level = fields.take(
            "neighbours", pynvml.nvmlDeviceGetTopologyCommonAncestor, fields.handle, handle
        )
        if level is None:
            continue
        status = fields.take(
            "neighbours.nvlink",
            pynvml.nvmlDeviceGetP2PStatus,
            fields.handle,
            handle,
            pynvml.NVML_P2P_CAPS_INDEX_NVLINK,
        )
        links.append(
            GpuNeighbour(
                uuid=uuid,
                path=_PATHS.get(level, f"level {level}"),
                has_nvlink=None if status is None else status == pynvml.NVML_P2P_STATUS_OK,
            )
        )
    cache.neighbours = tuple(links)
    cache.other_count = len(others)
    cache.neighbours_absent = tuple(fields.absent[first_absent:])
    return cache.neighbours
