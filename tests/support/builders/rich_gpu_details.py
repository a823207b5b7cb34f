"""Builds a GPU's detailed, infrequent reading with every field set.

It has an NVLink that is down, a split MIG instance and an unhealthy fabric.
"""

from esnode.model.readings.gpu import EccCount
from esnode.model.readings.gpu_detail import (
    ACTIVE,
    ACTIVITY_UNITS,
    SWITCH,
    ComputeInstance,
    GpuDetail,
    GpuFabric,
    GpuInstance,
    GpuLink,
    GpuNeighbour,
    PcieErrors,
)
from esnode.model.readings.host import Absence

PCIE_ERRORS = (
    PcieErrors(severity="correctable", errors_total=3, kinds=(("RxErr", 3),)),
    PcieErrors(severity="fatal", errors_total=1, kinds=(("Undefined", 1),)),
)

LINKS = tuple(
    GpuLink(
        link=link,
        state=ACTIVE if link else "inactive",
        version="4.0",
        speed_bytes_per_second=26.562e9,
        peer="00000000:07:00.0",
        peer_kind=SWITCH,
        transmit_bytes_total=1000 + link,
        receive_bytes_total=2000 + link,
        errors=(("replay", 0), ("crc", link)),
    )
    for link in range(4)
)

FABRIC = GpuFabric(
    state="completed",
    status="success",
    cluster_uuid="00010203-0405-0607-0809-0a0b0c0d0e0f",
    clique_id=7,
    problems=("degraded_bandwidth",),
)


def gpu_instance(uuid: str) -> GpuInstance:
    return GpuInstance(
        gpu_instance=2,
        profile="3g.40gb",
        placement="0:4",
        memory_total_bytes=40448 << 20,
        memory_used_bytes=11091 << 20,
        bar1_total_bytes=24739 << 20,
        bar1_used_bytes=0,
        ecc=(EccCount(error="uncorrected", scope="volatile", location="sram", errors_total=2),),
        activity=tuple((unit, 0.25) for unit in ACTIVITY_UNITS),
        compute_instances=tuple(
            ComputeInstance(
                compute_instance=inner,
                uuid=f"MIG-{inner}-{uuid}",
                profile=f"{inner + 1}c.3g.40gb",
                multiprocessor_count=20 * (inner + 1),
                placement=f"{inner}:{inner + 1}",
            )
            for inner in range(2)
        ),
    )


def gpu_detail(uuid: str, neighbour: str) -> GpuDetail:
    return GpuDetail(
        uuid=uuid,
        activity=tuple((unit, 0.5) for unit in ACTIVITY_UNITS),
        pcie_transmit_bytes_per_second=2e9,
        pcie_receive_bytes_per_second=6.3008e9,
        pcie_errors=PCIE_ERRORS,
        links=LINKS,
        nvlink_transmit_bytes_per_second=1.5e9,
        nvlink_receive_bytes_per_second=0.5e9,
        fabric=FABRIC,
        scope_power_watts=(("module", 900.5),),
        is_retirement_pending=False,
        is_sram_threshold_exceeded=False,
        is_memory_unrepairable=False,
        is_repair_pending=False,
        remap_banks=(("max", 2559), ("high", 1)),
        neighbours=(GpuNeighbour(uuid=neighbour, path="SYS", has_nvlink=True),),
        instances=(gpu_instance(uuid),),
        absent=(Absence(what="links.errors.ecc_data", reason="NOT_SUPPORTED (3)"),),
    )
