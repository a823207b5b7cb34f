"""A snapshot with every field set, awkward strings, and eight GPUs, of which one is down.

The values are fixed, so that tests can state their expected results.
"""

from dataclasses import replace

from esnode.model.readings.events import GpuFault
from esnode.model.readings.fabric_start import FabricManagerStart
from esnode.model.readings.host import Absence
from esnode.model.readings.ignoring.entries import IgnoredConditions
from esnode.model.readings.sample import SourceStatus
from esnode.model.readings.snapshot import (
    AppState,
    CpuUsage,
    DegradationFlag,
    DiskUsage,
    HealthState,
    InterfaceUsage,
    NodePower,
    PowerState,
    RaplZoneState,
    RatesState,
    Snapshot,
)
from esnode.telemetry.events.counters import EventCount, EventStats
from esnode.telemetry.metrics import (
    AgentStats,
    ClusterStats,
    ControlStats,
    DroppedSeries,
    JobStats,
    MetricsView,
    RackPowerStats,
)
from esnode.telemetry.metrics.model import AiopsStats, HistoryStats, PolicyStats
from tests.support.builders.meters import meter_stats
from tests.support.builders.rich_gpus import INVENTORY, LOST_GPU, gpu_identity, gpu_state, gpu_uuid
from tests.support.builders.rich_host import (
    APP,
    AWKWARD,
    CPU,
    DISK,
    IPMI,
    MEMORY,
    NETWORK,
    NUMA,
    POWER_READING,
    interface,
    mounted,
)
from tests.support.builders.rich_machine import (
    CLOCK,
    CLOCK_STATE,
    GPU_JOBS,
    HARDWARE,
    NETWORK_DETAIL,
    RDMA,
    SYSTEM,
    TEXTFILE,
    UNITS,
    WORK,
)

__all__ = [
    "AWKWARD",
    "CPU",
    "DISK",
    "MEMORY",
    "NETWORK",
    "NOW_SECONDS",
    "NUMA",
    "gpu_identity",
    "gpu_uuid",
    "interface",
    "mounted",
    "rich_snapshot",
    "rich_view",
    "without_gpu",
]

NOW_SECONDS = 1000.0

SOURCES = (
    SourceStatus(
        collector="cpu",
        state="ok",
        duration_seconds=0.001,
        last_success_at_seconds=999.5,
        interval_seconds=5.0,
    ),
    SourceStatus(
        collector="filesystem",
        target="/mnt/nfs",
        state="stalled",
        reason="no answer within 2 s; waiting for it to come back",
        duration_seconds=0.002,
        last_success_at_seconds=900.0,
        last_error_at_seconds=990.0,
        stalled_since_seconds=990.0,
        interval_seconds=5.0,
        errors_total=3,
        stalls_total=2,
    ),
    SourceStatus(
        collector="ipmi", state="unavailable", reason="no ipmitool", interval_seconds=30.0
    ),
)


RATES = RatesState(
    disks=(
        DiskUsage(
            device="nvme0n1", busy_ratio=0.9, latency_seconds=0.0625, requests_per_second=40.0
        ),
    ),
    interfaces=(
        InterfaceUsage(
            interface="lo",
            receive_bytes_per_second=9e9,
            transmit_bytes_per_second=9e9,
            drops_per_second=0.0,
            overruns_per_second=0.0,
            packets_per_second=9e5,
        ),
        InterfaceUsage(
            interface="eth0",
            receive_bytes_per_second=1000.0,
            transmit_bytes_per_second=2000.0,
            drops_per_second=3.0,
            overruns_per_second=3.0,
            packets_per_second=30.0,
        ),
    ),
    tcp_retransmission_ratio=0.03,
    swap_pages_per_second=300.0,
    tcp_retransmissions_per_second=30.0,
    swap_in_pages_per_second=200.0,
)

POWER = PowerState(
    absent=(Absence(what="psu", reason="a power supply has no power reading"),),
    node=NodePower(
        power_watts=5200.0,
        source="dcmi",
        is_estimated=False,
        age_seconds=12.5,
        interval_seconds=5.0,
    ),
    lagging=NodePower(
        power_watts=450.0,
        source="hwmon",
        is_estimated=False,
        age_seconds=1.0,
        interval_seconds=60.0,
    ),
    node_energy_joules_total=1_000_000.5,
    zones=tuple(
        RaplZoneState(
            path=f"intel-rapl:{socket}{inner}",
            zone=zone,
            socket=socket,
            power_watts=watts + socket,
            energy_joules_total=4000.0 + socket,
        )
        for zone, inner, watts in (("package", "", 200.0), ("core", ":0", 150.0))
        for socket in (0, 1)
    ),
    energy_cost_total=0.125,
    energy_cost_currency="USD",
    carbon_grams_total=98.5,
    envelope_watts=5000.0,
    is_envelope_exceeded=True,
)

APP_STATE = AppState(
    endpoints=(APP,),
    tokens_per_second=20.0,
    tokens_per_joule=0.004,
    cost_per_million_tokens=9.5,
    carbon_grams_per_token=0.0125,
    window_seconds=60.0,
)

HEALTH = HealthState(
    flags=(
        DegradationFlag(kind="disk_busy", subject="nvme0n1", detail="busy 90% of the time"),
        DegradationFlag(
            kind="network_drops", subject="eth0", detail="3.0 packets dropped a second"
        ),
        DegradationFlag(
            kind="gpu_ecc", subject=gpu_uuid(0), detail="new uncorrected memory errors"
        ),
    ),
    score=3,
)


IGNORED_FLAG = DegradationFlag(kind="disk_busy", subject="sdz", detail="busy 95% of the time")


def rich_snapshot() -> Snapshot:
    return Snapshot(
        taken_at_seconds=NOW_SECONDS,
        sequence=7,
        sources=SOURCES,
        disabled=("app",),
        cpu=CPU,
        cpu_usage=CpuUsage(
            utilization_ratio=0.29,
            core_utilization_ratios=((0, 0.29), (1, 0.5)),
            node_utilization_ratios=((0, 0.29), (1, 0.5)),
        ),
        memory=MEMORY,
        disk=DISK,
        filesystems=(mounted("/"), mounted(AWKWARD, "/dev/sda1")),
        network=NETWORK,
        rates=RATES,
        numa=NUMA,
        hardware=HARDWARE,
        rdma=RDMA,
        system=SYSTEM,
        network_detail=NETWORK_DETAIL,
        units=UNITS,
        textfile=TEXTFILE,
        clock_reading=CLOCK,
        clock=CLOCK_STATE,
        work=WORK,
        gpu_jobs=GPU_JOBS,
        power_reading=POWER_READING,
        ipmi=IPMI,
        power=POWER,
        gpu_inventory=INVENTORY,
        gpus=(*(gpu_state(index) for index in range(7)), LOST_GPU),
        app=APP_STATE,
        faults=(
            GpuFault(
                gpu=LOST_GPU.uuid,
                line="Xid 79: reboot the node",
                symptom="Xid 79",
                is_lost=True,
                xid=79,
            ),
        ),
        health=replace(HEALTH, ignored_flags=(IGNORED_FLAG,)),
        tags=(("row", "7"), ("remark", AWKWARD)),
        ignored=IgnoredConditions(
            entries=("disk_busy:sdz",), gpu_indices=((gpu_state(0).uuid, 0),)
        ),
        fabric_manager_start=FabricManagerStart(began_at_seconds=1.0, ended_at_seconds=20.0),
    )


AGENT_STATS = AgentStats(
    version="0.1.0",
    python_version="3.11.7",
    start_time_seconds=1_800_000_000.25,
    resident_memory_bytes=40_000_000,
    cpu_seconds_total=12.5,
    tick_lateness_seconds=0.0005,
    ticks_skipped_total=1,
    config_reloads_total=2,
    config_reload_failures_total=3,
    config_last_reload_successful=False,
    event_clients=4,
    requests_refused_total=((("tcp",), 2),),
    controller_failures_total=((("timeline",), 3),),
    conditions=((("overheating", "warning", "GPU-0"), 1),),
    controllers_failing=((("timeline",), True),),
    nvml_calls_total=((("agent",), 1200),),
    nvml_call_seconds_total=((("agent",), 2.4),),
    is_nvml_slow=False,
)


JOB_STATS = JobStats(
    training=(
        (
            ("slurm", "812", "train"),
            {"total": 40, "joules_per_step": 295.0, "done_ratio": 0.4, "remaining_seconds": 30},
        ),
    ),
    unused_seconds=((("slurm", "812", "train"), 90),),
    moves_under_way=1,
    places_kept=2,
    moves_total=((("released", "thermal"), 3),),
    move_seconds_total=((("stopping",), 1.5),),
    move_bytes_total=10**9,
    move_downtime_seconds_total=4.5,
    other_gpus=((("slurm",), 2),),
    other_power_watts=((("slurm",), 900.0),),
    states=((("queued",), 1), (("running",), 2)),
    turns_total=((("started",), 3),),
    energy_joules_total=5.0,
    has_error=False,
)
CONTROL_STATS = ControlStats(
    policy=PolicyStats(
        violations_total=((("hot", "GPU-GPU-1", "violation"), 4),),
        enforced_total=((("hot", "GPU-GPU-1", "success"), 1),),
        gpus=((("thermal", "hot", "firing"), 1),),
        notifications_total=((("delivered",), 2),),
        errors=(((), 0),),
        saved_joules=(((), 5e6),),
    ),
    modes=((("thermal", "observe"), False), (("thermal", "enforce"), True)),
    is_paused=((("thermal",), False),),
    actions_total=((("thermal", "enforce", "done"), 3),),
    skipped_total=((("thermal", "cooldown"), 40),),
    budgets_remaining=((("thermal",), 57),),
)
RACK_POWER_STATS = RackPowerStats(
    unmet_conditions=((("rack:r01", "forgets_budget", "info"), 1),),
    currents_amperes=((("rack:r01", "pdu-a", "bank1"), 13.1),),
    continuous_ratings_amperes=((("rack:r01", "pdu-a", "bank1"), 16.0),),
    ratings_amperes=((("rack:r01", "pdu-a", "bank1"), 20.0),),
    state="enforcing",
    cap_wanted_watts=3200,
    cap_watts=3195,
    bound_watts=3195,
    floor_watts=900,
    demand_watts=3900,
    shares_watts=((("rack:r01",), 3200),),
    is_gate_open=True,
    is_refusing=False,
    throttle_watts=0,
    has_disk_error=False,
    counts=(("Credited", 4), ("Debited", 3), ("cap_writes", 9), ("sent", 120)),
    budgets_watts=((("rack:r01",), 52000),),
    limits_watts=((("rack:r01",), 40000),),
    limits_met=((("rack:r01",), True),),
    next_limits_watts=((("rack:r01",), 35000),),
    next_limits_start=((("rack:r01",), 1800000000),),
    peaks_watts=((("rack:r01",), 65000),),
    guarantees=((("rack:r01", "minute"), True), (("rack:r01", "peak"), False)),
    allowance_watts=6500,
    work_seconds=(
        ("uncapped", 9),
        ("done", 8),
        ("budgeted", 7),
        ("budgeted_done", 6),
        ("static", 5),
    ),
    shadows=((("rack:r01",), False),),
    predicted_cap_watts=6400,
    predicted_slowdowns=((("kept",), 0.1),),
    predicted_gains=((("kept",), 0.2),),
    predicted_gains_over_fixed=((("kept",), 0.05),),
    serving_reserve_watts=560,
    caps_watts=((("rack:r01",), 50000),),
    draws_watts=((("rack:r01",), 41000),),
    floors_watts=((("rack:r01",), 9000),),
    grades=((("rack:r01", "A"), True), (("rack:r01", "B"), False), (("rack:r01", "C"), False)),
    total_draws_watts=((("rack:r01",), 41500),),
    complete_draws=((("rack:r01",), True),),
    headrooms_watts=((("rack:r01",), 6500),),
    bindings=((("rack:r01",), True),),
    cap_domains=((("rack:r01",), True),),
    stranded_watts=((("rack:r01",), 0),),
    epochs=((("rack:r01",), 1),),
    slots=((("rack:r01", "enforcing"), 9), (("rack:r01", "static"), 1)),
)
CLUSTER_STATS = ClusterStats(
    identity=("lab", "c1" * 16, "node-07", "07" * 16, "r01"),
    members=((("alive",), 11), (("failed",), 1)),
    is_isolated=False,
    failed_members=((("node-09",), 0),),
    stopped_rack_peers=1,
    epoch=3,
    health_score=0,
    suspicions_total=4,
    refutations_total=3,
    failures_total=1,
    pauses_total=1,
    round_trip_median_seconds=0.0004,
    round_trip_max_seconds=0.002,
    loop_lag_seconds=0.001,
    signature_checks_total=12_345,
    operator_records=2,
    operator_key_end_times_seconds=((("ups",), 1_830_000_000),),
    certificate_end_time_seconds=1_860_000_000.0,
    view_comparisons_total=((("equal",), 900), (("different",), 12)),
    state_ages_seconds=((("node-08",), 0.4),),
    datagrams_total=((("received", "probe"), 500), (("sent", "state"), 700)),
    datagram_bytes_total=((("received", "probe"), 90_000), (("sent", "state"), 250_000)),
    datagram_errors_total=((("icmp-econnrefused",), 2),),
    rejected_total=((("replayed",), 1),),
    stream_requests_total=((("caller", "answered"), 9), (("called", "refused"), 1)),
)
EVENT_STATS = EventStats(
    counts=tuple(
        EventCount(device=device, kind=kind, code=code, events_total=times, last_at_unix_seconds=at)
        for device, kind, code, times, at in (
            (gpu_uuid(0), "xid", 31, 4, 1_795_000_010.0),
            (gpu_uuid(0), "xid", 79, 1, 1_795_000_020.5),
            (gpu_uuid(1), "ecc_single_bit", None, 7, 1_795_000_030.25),
            ("0000:c3:00", "sxid", 24007, 2, 1_795_000_040.0),
            ("", "oom_kill", None, 3, 1_795_000_050.0),
        )
    ),
    is_listening=True,
    kernel_log_gaps_total=1,
    kernel_log_lost_messages_total=250,
)


def rich_view(snapshot: Snapshot | None = None) -> MetricsView:
    """Return the data from which `/metrics` is rendered, with every optional metric enabled."""
    return MetricsView(
        snapshot=snapshot or rich_snapshot(),
        agent=AGENT_STATS,
        cluster=CLUSTER_STATS,
        rack_power=RACK_POWER_STATS,
        jobs=JOB_STATS,
        control=CONTROL_STATS,
        events=EVENT_STATS,
        aiops=AiopsStats(
            detections_total=((("NetworkLatency", "0.8"), 2),), risk_scores=((("GPU-0",), 15),)
        ),
        meters=meter_stats(1300, 1000),
        history=HistoryStats(size_bytes=4096, dropped_count=0),
        dropped=DroppedSeries(total={"esnode_filesystem_size_bytes": 3}),
        hostname="node-07",
        is_per_core=True,
        is_per_process=True,
        is_per_link=True,
    )


def without_gpu(snapshot: Snapshot, uuid: str) -> Snapshot:
    """Return the snapshot without the GPU that has this UUID."""
    inventory = snapshot.gpu_inventory
    assert inventory is not None
    return replace(
        snapshot,
        gpus=tuple(state for state in snapshot.gpus if state.uuid != uuid),
        gpu_inventory=replace(
            inventory, gpus=tuple(gpu for gpu in inventory.gpus if gpu.uuid != uuid)
        ),
        health=HealthState(),
    )
