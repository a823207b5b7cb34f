"""Builds the scheduler's inputs from telemetry and the journal, afresh for every pass.

The result is a `NodeCapacity`, called the *machine*. A *holder* of a GPU is a workload that uses it
or has it allocated. Node power is measured at the *inlet*, the AC side of the power supplies. If
the rack has a power budget, the node has a *cap*, and each job is *guaranteed* its minimum power
per GPU.
"""

from collections.abc import Mapping, Sequence

from cluster.base.structs import dataclass, replace
from cluster.status.conditions import ConditionKind
from esnode.jobs.inventory.gpu_memory import process_bytes, reports_process_memory
from esnode.jobs.inventory.holders import describe_holders
from esnode.jobs.inventory.workloads import Workload, list_workloads
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.state import JobTable
from esnode.jobs.placement.rules.filters import BASELINE_SLACK_BYTES, taken
from esnode.jobs.placement.rules.gpu_speed import unlisted_peak
from esnode.jobs.placement.rules.machine import (
    GpuCapacity,
    GpuShare,
    NodeCapacity,
    PowerCapacity,
    RunningJob,
)
from esnode.jobs.placement.rules.queue_report import report_text
from esnode.jobs.placement.rules.queueing import effective_priority
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.jobs.placement.topology import groups_of
from esnode.model.job_states import OWNED_PHASES, Phase
from esnode.model.readings.gpu import PROHIBITED, GpuReading
from esnode.model.readings.gpu_capabilities import LimitControl
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.telemetry.first_readings import unread_gpus

GPU_OLD_SECONDS = 15.0
"""A GPU with an older reading is not allocated."""
CPU_OWN_RATIO = 0.1
"""CPU share assumed to be system overhead: daemons, agents and logins."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeName:
    """The local node's id, name and rack."""

    id: str = ""
    name: str = ""
    rack: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PowerHeadroom:
    """The power available for jobs, in watts at the inlet."""

    cap_watts: int | None = None
    """The node's cap; None if uncapped."""
    lowest_watts: int = 0
    """Maximum draw with all devices at minimum limits. Only guarantees above it count as used."""
    spare_watts: int | None = None
    """What the node can get without slowing any load in its rack; None if uncapped."""


def user_of(owner: Owner) -> str:
    """Return the name by which the order and the limits know a user."""
    return report_text(owner.user or str(owner.uid))


def resource_request_of(job: Job) -> ResourceRequest:
    """Build a job's scheduling request."""
    spec = job.spec
    assert spec is not None
    return ResourceRequest(
        job=job.id,
        name=spec.name,
        gpu_count=spec.gpu_count,
        gpu_memory_bytes=spec.gpu_memory_bytes,
        is_shared=spec.is_gpu_shared,
        user=user_of(job.owner) if spec.is_gpu_shared else "",
        gpu_models=spec.gpu_models,
        cpu_count=spec.cpu_count,
        memory_bytes=spec.memory_bytes,
        minimum_watts=spec.minimum_watts,
        expected_watts=spec.expected_watts,
        load=spec.load,
        latency=spec.latency,
        nodes=spec.nodes,
        racks=spec.racks,
        patience_seconds=spec.patience_seconds,
        priority=spec.priority,
        is_preemptible=spec.is_preemptible,
        waiting_since_seconds=job.requeued_unix_seconds or job.waits_since_unix_seconds,
        promised_at_seconds=job.promised_by_unix_seconds or None,
    )


def running_of(job: Job) -> RunningJob:
    """Build the scheduler's view of a running job."""
    spec = job.spec
    assert spec is not None
    return RunningJob(
        job=job.id,
        gpus=job.gpus,
        cpu_count=spec.cpu_count,
        memory_bytes=spec.memory_bytes,
        priority=spec.priority,
        started_priority=effective_priority(
            resource_request_of(job), job.started_unix_seconds or 0.0
        ),
        is_preemptible=spec.is_preemptible,
        is_stopping=job.phase is Phase.STOPPING,
        has_checkpoint=spec.checkpoint == "app",
        is_idempotent=spec.is_idempotent,
        started_at_seconds=job.started_unix_seconds or 0.0,
        grace_seconds=spec.stop_grace_seconds,
    )


def machine_of(
    snapshot: Snapshot,
    live: Sequence[Job],
    power: PowerHeadroom,
    refusals: Mapping[str, str],
    node: NodeName,
    workloads: Sequence[Workload] | None = None,
) -> NodeCapacity:
    """Build the node's capacity. `live` includes reservations, which `workloads` does not list.

    `refusals` says, by UUID, why a GPU takes no work.
    """
    if workloads is None:
        workloads = list_workloads(snapshot, live)
    refusals = {**unread_gpus(snapshot), **refusals}
    holders: dict[str, list[Job]] = {}
    for job in live:
        for uuid in job.gpus:
            holders.setdefault(uuid, []).append(job)
    groups = groups_of(snapshot.gpus)

    def describe(state: GpuState) -> GpuCapacity:
        uuid = state.uuid
        jobs = holders.get(uuid, ())
        gpu = replace(
            _gpu_capacity(state, jobs, refusals.get(uuid, ""), power),
            foreign=other_holders(workloads, uuid, only_scheduled=uuid in holders),
            shares=_shares(jobs, uuid, workloads),
            island=groups.islands.get(uuid),
            switch=groups.switches.get(uuid),
        )
        return _with_unified_memory(_without_ignored_margin(gpu, snapshot), snapshot)

    gpus = tuple(map(describe, snapshot.gpus))
    memory = snapshot.memory
    cpu = snapshot.cpu
    specs = [job.spec for job in live if job.spec is not None]
    return NodeCapacity(
        node=node.id or node.name or "this machine",
        name=node.name or "this machine",
        rack=node.rack,
        gpus=gpus,
        cpu_count=None if cpu is None else len(cpu.cpu_mode_seconds) or None,
        cpu_reserved_count=sum(spec.cpu_count for spec in specs),
        cpu_busy_count=_busy_cpu_count(snapshot),
        memory_total_bytes=None if memory is None else memory.total_bytes,
        memory_available_bytes=None if memory is None else memory.usable_bytes,
        memory_reserved_bytes=sum(spec.memory_bytes for spec in specs),
        power=PowerCapacity(
            cap_watts=power.cap_watts,
            obtainable_watts=power.cap_watts,
            draw_watts=power.lowest_watts,
            spare_watts=power.spare_watts,
        ),
        running=tuple(map(running_of, live)),
    )


def _shares(jobs: Sequence[Job], gpu: str, workloads: Sequence[Workload]) -> tuple[GpuShare, ...]:
    """Describe the parts of a GPU that its shared jobs hold."""
    return tuple(
        GpuShare(
            job=job.id,
            user=user_of(job.owner),
            declared_bytes=job.spec.gpu_memory_bytes,
            used_bytes=sum(
                process_bytes(workload, gpu)
                for workload in workloads
                if workload.job and workload.id == job.id
            ),
        )
        for job in jobs
        if job.spec and job.shares_gpu
    )


def _busy_cpu_count(snapshot: Snapshot) -> float | None:
    """Return busy CPUs less system overhead, so a job can request all CPUs; None if unknown."""
    ratio = snapshot.cpu_usage.utilization_ratio
    if snapshot.cpu is None or ratio is None:
        return None
    return round(max(0.0, ratio - CPU_OWN_RATIO) * len(snapshot.cpu.cpu_mode_seconds), 1)


def _gpu_capacity(
    gpu: GpuState, jobs: Sequence[Job], refusal: str, power: PowerHeadroom
) -> GpuCapacity:
    """Describe a GPU for the scheduler. A GPU without a recent reading counts as down.

    `jobs` have the GPU, and `refusal` is the reason why the GPU takes no work, if any.
    """
    holders = tuple(job.id for job in jobs)
    reading = gpu.reading
    is_old = gpu.age_seconds is not None and gpu.age_seconds > GPU_OLD_SECONDS
    if reading is None or not gpu.is_up or is_old:
        return GpuCapacity(
            uuid=gpu.uuid, index=gpu.index or 0, model="", is_up=False, holders=holders
        )
    capabilities = reading.capabilities
    # Under a budget, the full draw of a GPU without a power limit is set aside in advance, so a job
    # on that GPU needs no more power.
    lowest = 0.0 if capabilities.limit is LimitControl.NONE else capabilities.lowest_limit_watts
    minimums = [float(job.spec.minimum_watts or 0) for job in jobs if job.spec]
    promised = max(lowest or 0.0, *minimums) if minimums else 0.0
    if reading.is_mig_enabled:
        refusal = refusal or "MIG mode is enabled, and jobs need whole GPUs"
    if reading.compute_mode == PROHIBITED:
        refusal = refusal or "its compute mode is PROHIBITED"
    total_bytes, used_bytes = _memory_beside_desktop(reading)
    baseline = reading.memory_reserved_bytes
    if reading.identity.is_superchip and reading.processes is not None and not reading.has_work:
        baseline = used_bytes  # a NUMA node: the kernel keeps its own pages there
    default = reading.power_limit_default_watts
    has_cap = power.cap_watts is not None
    return GpuCapacity(
        uuid=gpu.uuid,
        index=gpu.index or 0,
        model=reading.identity.name,
        is_taking_work=not refusal,
        away_reason=refusal,
        numa_node=reading.identity.numa_node,
        memory_total_bytes=total_bytes,
        memory_used_bytes=used_bytes,
        memory_baseline_bytes=baseline,
        utilization_ratio=reading.work_utilization_ratio,
        holders=holders,
        holder_name=jobs[0].name if jobs else "",
        reports_process_memory=reports_process_memory(reading),
        takes_one_process=reading.takes_one_process,
        takes_one_user=reading.has_mps_server,
        margin_celsius=reading.temperature_margin_celsius,
        draw_watts=lowest if has_cap else reading.power_watts,
        promised_watts=promised,
        lowest_watts=lowest,
        highest_watts=reading.power_limit_max_watts,
        default_watts=None if default == reading.power_limit_max_watts else default,
        estimated_peak=unlisted_peak(reading),
    )


def _with_unified_memory(gpu: GpuCapacity, snapshot: Snapshot) -> GpuCapacity:
    """Give the GPU of a DGX Spark the size of the host's memory, because it has none of its own."""
    memory = snapshot.memory
    if gpu.memory_total_bytes is not None or "GB10" not in gpu.model.split() or memory is None:
        return gpu
    if memory.total_bytes is None or memory.usable_bytes is None:
        return replace(gpu, memory_total_bytes=memory.total_bytes, reports_process_memory=False)
    # What the CPU's programs use is not there for shared jobs.
    used_by_jobs = sum(share.used_bytes for share in gpu.shares)
    baseline = max(0, memory.total_bytes - memory.usable_bytes - used_by_jobs)
    return replace(gpu, memory_total_bytes=memory.total_bytes, memory_baseline_bytes=baseline)


def _without_ignored_margin(gpu: GpuCapacity, snapshot: Snapshot) -> GpuCapacity:
    """A small thermal margin keeps jobs away, unless the operator ignores the GPU's heat."""
    is_ignored = snapshot.ignored.covers(ConditionKind.OVERHEATING, gpu.uuid)
    return replace(gpu, margin_celsius=None) if is_ignored else gpu


def is_in_use(gpu: GpuState) -> bool | None:
    """Whether the scheduler would consider a GPU occupied, judging only by its telemetry.

    Returns None if neither its memory use nor its utilization is known.
    """
    capacity = _gpu_capacity(gpu, (), "", PowerHeadroom())
    if capacity.memory_used_bytes is None and capacity.utilization_ratio is None:
        return None
    return bool(taken(capacity))


def _memory_beside_desktop(reading: GpuReading) -> tuple[int | None, int | None]:
    """Return the GPU's total and used memory, both less that of an idle desktop."""
    desktop = reading.desktop_memory_bytes
    total = reading.memory_total_bytes
    used = reading.memory_used_bytes
    # A login screen's few MiB must not refuse a job that asks for the GPU's nominal size.
    if total is not None and desktop > BASELINE_SLACK_BYTES:
        total = max(0, total - desktop)
    if used is not None:
        used = max(0, used - desktop)
    return total, used


def other_holders(workloads: Sequence[Workload], gpu: str, *, only_scheduled: bool) -> str:
    """Name the holders of a GPU other than its esnode job; empty if there are none.

    `only_scheduled` leaves out processes and services, which may end with that job.
    """
    holders = [
        workload
        for workload in workloads
        if gpu in workload.gpus and (workload.is_scheduled or not only_scheduled)
    ]
    return describe_holders(holders, gpu)


def cpus_of(nodes: set[int], snapshot: Snapshot) -> tuple[int, ...]:
    """Return the CPUs of these NUMA nodes; empty (meaning all) if unknown."""
    if snapshot.numa is None:
        return ()
    return tuple(
        cpu for reading in snapshot.numa.nodes if reading.node in nodes for cpu in reading.cpus
    )


def runtime_ids_of(uuids: Sequence[str], snapshot: Snapshot) -> tuple[tuple[str, str], ...]:
    """Return (vendor, name in that vendor's runtime) for these GPUs.

    CUDA's indexes are omitted while a GPU is lost, unmonitored or in MIG mode, because they can
    then differ from NVML's.
    """
    inventory = snapshot.gpu_inventory
    readings = {gpu.uuid: gpu.reading for gpu in snapshot.gpus}
    are_whole = all(
        reading is not None and not reading.is_mig_enabled for reading in readings.values()
    )
    has_indexes = inventory is not None and inventory.found_count == len(readings) and are_whole
    runtime_ids: list[tuple[str, str]] = []
    for reading in filter(None, map(readings.get, uuids)):
        gpu = reading.identity
        names = (str(gpu.index),) if gpu.vendor == "nvidia" and has_indexes else reading.runtime_ids
        runtime_ids += ((gpu.vendor, name) for name in names)
    return tuple(runtime_ids)


def extra_watts(job_table: JobTable, snapshot: Snapshot | None) -> int:
    """Return the inlet watts that jobs require above the GPUs' minimum limits.

    Includes queued jobs, so that the node requests their power from the rack.
    """
    gpus = () if snapshot is None else snapshot.gpus
    limits = [gpu.reading.capabilities.lowest_limit_watts for gpu in gpus if gpu.reading]
    lowest = min((limit for limit in limits if limit is not None), default=None)
    if lowest is None:
        return 0
    by_holder: dict[str, float] = {}
    for job in job_table.held(*OWNED_PHASES):
        if job.spec is not None and job.spec.minimum_watts is not None:
            # The jobs on a shared GPU need only the highest of their minimums.
            holder = job.gpus[0] if job.shares_gpu and job.gpus else job.id
            watts = (job.spec.minimum_watts - lowest) * job.spec.gpu_count
            by_holder[holder] = max(watts, by_holder.get(holder, 0.0))
    gpu_watts = sum(by_holder.values())
    return round(gpu_watts / PowerCapacity().supply_efficiency_ratio)


def oldest_age_seconds(snapshot: Snapshot) -> float | None:
    """Return the age of the oldest GPU reading; None if one is missing."""
    ages = [gpu.age_seconds for gpu in snapshot.gpus if gpu.is_up]
    known = [age for age in ages if age is not None]
    return max(known, default=0.0) if len(known) == len(ages) else None
