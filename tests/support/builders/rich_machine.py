"""Readings of a machine's hardware and workloads, with every field set to a fixed value."""

from esnode.model.readings.hardware import (
    ClockReading,
    FanReading,
    HardwareReading,
    KernelReading,
    MemoryErrorsReading,
    NvmeHealth,
    NvmeReading,
    PcieErrorsReading,
    RdmaPortReading,
    RdmaReading,
)
from esnode.model.readings.snapshot import (
    ClockState,
    GpuJob,
    GpuJobs,
    GroupUse,
    ProcessUse,
    WorkState,
)
from esnode.model.readings.system import (
    ArrayReading,
    BondReading,
    DiskIdentity,
    LinkReading,
    NetworkDetail,
    NfsReading,
    ProcessorReading,
    RunQueueReading,
    SystemReading,
    UnitsReading,
    WatchdogReading,
    ZoneReading,
)
from esnode.model.readings.textfile import TextfileFamily, TextfileReading, TextfileStatus
from esnode.model.readings.work import GroupReading, ProcessReading
from esnode.telemetry.metrics.aliases_node import PORT_COUNTERS
from esnode.telemetry.metrics.aliases_system import PROTOCOL_COUNTERS_6
from tests.support.builders.rich_host import ABSENT, AWKWARD, CPU


def memory_errors(place: str, label: str = "") -> MemoryErrorsReading:
    return MemoryErrorsReading(
        controller="0",
        place=place,
        label=label,
        corrected_errors_total=3,
        uncorrected_errors_total=1,
    )


HARDWARE = HardwareReading(
    memory_errors=(
        memory_errors(""),
        memory_errors("unknown"),
        memory_errors("csrow0"),
        memory_errors("dimm3", "CPU_SrcID#0_Ha#0_Chan#0_DIMM#0"),
    ),
    drives=(
        NvmeReading(
            device="nvme0",
            model="PM9A3",
            serial="S64GNE0R",
            firmware="GDC5602Q",
            state="live",
            health=NvmeHealth(
                warnings=("spare_low",),
                spare_ratio=0.05,
                spare_threshold_ratio=0.1,
                wear_ratio=1.03,
                unsafe_shutdowns_total=17,
                media_errors_total=2,
            ),
        ),
    ),
    pcie=(
        PcieErrorsReading(
            device="0000:3b:00.0",
            kind="network",
            corrected_errors_total=7,
            nonfatal_errors_total=1,
            fatal_errors_total=0,
        ),
    ),
    chips=(("platform_coretemp_0", "coretemp"), ("nvme_nvme0", "nvme")),
    temperatures=CPU.temperatures,
    fans=(FanReading(chip="nct6779", sensor="fan2", label=AWKWARD, fan_speed_rpm=1098),),
    kernel=KernelReading(
        hostname="gpu07",
        domain="(none)",
        release="6.8.0-45",
        version="#45-Ubuntu",
        machine="x86_64",
    ),
    taint_bits=(1 << 0) | (1 << 12),
    absent=ABSENT,
)

RDMA = RdmaReading(
    ports=(
        RdmaPortReading(
            device="mlx5_0",
            port="1",
            link_layer="InfiniBand",
            state_number=4,
            physical_state_number=5,
            rate_bytes_per_second=5e10,
            receive_bytes_total=4_000,
            transmit_bytes_total=8_000,
            receive_packets_total=10,
            transmit_packets_total=20,
            counters=(
                ("port_rcv_data", 1000),
                ("port_xmit_data", 2000),
                *((name, 3 + number) for number, name in enumerate(PORT_COUNTERS.values())),
            ),
            wide_counters=(("port_rcv_data_64", 1000),),
            hardware_counters=(("out_of_sequence", 5), ("rx_read_requests", 6)),
        ),
    ),
    adapters=(("mlx5_0", "MT4129", "28.39.1002", "MT_0000000838"),),
    absent=ABSENT,
)

SYSTEM = SystemReading(
    distribution=(("id", "ubuntu"), ("pretty_name", "Ubuntu 24.04.2 LTS"), ("version_id", "24.04")),
    board=(("bios_version", "2.2.4"), ("product_name", "DGX H100"), ("sys_vendor", "NVIDIA")),
    clock_source="tsc",
    clock_sources=("tsc", "hpet"),
    file_handles=1024,
    file_handles_max=1_631_329,
    entropy_available_bits=256,
    entropy_pool_bits=256,
    processors=tuple(
        ProcessorReading(
            cpu=cpu,
            package="0",
            core=str(cpu // 2),
            frequency_hertz=2_000_000_000 + cpu * 1_000_000,
            frequency_min_hertz=800_000_000,
            frequency_max_hertz=3_700_000_000,
            core_throttles_total=5,
            package_throttles_total=30,
        )
        for cpu in range(4)
    ),
    run_queues=(
        RunQueueReading(
            cpu=0, running_seconds_total=2.5, waiting_seconds_total=0.25, timeslices_total=400
        ),
    ),
    arrays=(
        ArrayReading(
            array="md0",
            state="recovering",
            disks_active=1,
            disks_failed=1,
            disks_spare=1,
            disks_required=2,
            size_bytes=4_096_000,
            synced_bytes=1_024_000,
        ),
    ),
    disks=(
        DiskIdentity(
            device="nvme0n1",
            major="259",
            minor="0",
            model="PM9A3",
            serial="S64GNE0R",
            revision="GDC5602Q",
            path="pci-0000:65:00.0-nvme-1",
            wwn="eui.36344730",
        ),
    ),
    watchdogs=(
        WatchdogReading(
            watchdog="watchdog0",
            identity="iTCO_wdt",
            state="active",
            texts=(("options", "0x8180"), ("status", "0x8000")),
            boot_status=1,
            time_left_seconds=9,
            timeout_seconds=10,
            pretimeout_seconds=5,
        ),
    ),
    zones=(ZoneReading(zone="0", kind="x86_pkg_temp", temperature_celsius=61.5),),
    absent=ABSENT,
)

NETWORK_DETAIL = NetworkDetail(
    links=(
        LinkReading(
            interface="eth0",
            texts=(("address", "02:fc:00:00:00:01"), ("duplex", "full"), ("ifalias", AWKWARD)),
            has_carrier=True,
            carrier_ups_total=3,
            carrier_downs_total=2,
            carrier_changes_total=5,
            unwanted_packets_total=7,
            queue_length_max=1000,
        ),
    ),
    bonds=(BondReading(bond="bond0", links=2, links_up=1),),
    neighbours=(("eth0", 12),),
    queue_drops=(("eth0", "3", "rx_drops", 41),),
    udp_queues_bytes=(("v4", "rx", 512), ("v4", "tx", 256), ("v6", "rx", 128), ("v6", "tx", 64)),
    protocols_6=tuple((name, 8 + number) for number, name in enumerate(PROTOCOL_COUNTERS_6)),
    nfs=NfsReading(
        connections_total=45,
        datagrams_total=1,
        messages_total=69,
        calls_total=1234,
        retransmissions_total=3,
        authentication_refreshes_total=2,
        requests=(("3", "GetAttr", 17), ("4", "Read", 98)),
    ),
    absent=ABSENT,
)

UNITS = UnitsReading(
    states=(("active", 200), ("failed", 1)),
    failed=("nvidia-fabricmanager.service",),
    fabric_manager="failed",
    absent=ABSENT,
)

TEXTFILE = TextfileReading(
    families=(
        TextfileFamily(
            name="smart_wear_ratio", kind="gauge", help="Wear.", samples=(('disk="nvme0"', "0.25"),)
        ),
    ),
    files=(TextfileStatus(file="smart.prom", modified_time_seconds=1.7e9, is_served=True),),
    absent=ABSENT,
)

CLOCK = ClockReading(
    is_synchronized=True,
    offset_seconds=-0.000012,
    maximum_error_seconds=0.0125,
    estimated_error_seconds=0.00025,
    frequency_ratio=1.0000125,
    tai_offset_seconds=37,
    status_bits=0x2001,
    loop_constant=7,
    tick_seconds=0.01,
    unix_seconds=1_700_086_400.5,
    wall_lead_seconds=1_700_000_000.0,
    absent=ABSENT,
)

CLOCK_STATE = ClockState(steps_total=1, last_step_seconds=-2.5)

GROUP = GroupReading(
    kind="systemd", name="vllm.service", cpu_seconds_total=1234.5, memory_bytes=64 << 30
)
PROCESS = ProcessReading(
    pid=812,
    started_ticks_count=5500,
    name="python3 \\ (worker)",
    cpu_seconds_total=1200.25,
    memory_bytes=60 << 30,
)

WORK = WorkState(
    groups=(GroupUse(group=GROUP, energy_joules_total=5000.5),),
    processes=(ProcessUse(process=PROCESS, energy_joules_total=4900.5),),
    slices=(
        GroupReading(
            kind="slice", name="system.slice", cpu_seconds_total=2000.5, memory_bytes=70 << 30
        ),
    ),
    unlisted_count=41,
    active_energy_joules_total=6000.5,
    idle_energy_joules_total=9000.5,
    absent=ABSENT,
)

GPU_JOBS = GpuJobs(
    jobs=(
        GpuJob(
            uuid="GPU-0",
            kind="kubernetes",
            job_id="llama",
            namespace="team-a",
            pod="llama-0",
            container="vllm",
            user="1000",
            mig_uuid="MIG-265a219d-a49f",
            age_seconds=4.25,
            pod_uid="7d1f0c52-6a3e-4b8a-9f10-2c5d8e7a9b31",
        ),
    ),
    unplaced=("nvidia9",),
)
