"""Builds the node status document (`/status`) from a snapshot of the collectors' readings.

The document keeps the field names of esnode-core, the predecessor of esnode. An unknown value is
omitted or null, never 0. An *absence* is a value that a collector cannot provide, with the reason.
"""

from collections.abc import Mapping, Sequence
from types import MappingProxyType

from cluster.status.conditions import Condition, ConditionKind
from esnode import __version__
from esnode.agent.api.status.gpu import describe_absence, describe_driver, describe_gpu
from esnode.model.documents.status import (
    AbsentValue,
    AppStatus,
    CollectorStatus,
    HealthFields,
    HostFields,
    NodeDraw,
    PowerFields,
    SnapshotStatus,
)
from esnode.model.documents.status_rows import (
    CollectorErrorRow,
    DiskRow,
    FilesystemRow,
    GpuJobRow,
    InterfaceRow,
    NumaRow,
    WorkRow,
)
from esnode.model.readings.host import ROOT_MOUNTPOINTS, MemoryReading
from esnode.model.readings.sample import SourceStatus
from esnode.model.readings.snapshot import GpuJob, GroupUse, InterfaceUsage, Snapshot
from esnode.model.routes.node import STATUS
from esnode.telemetry.metrics.host import swap_used_bytes

NO_NODE_POWER = (
    "no node power meter is available, and the CPU load or GPU draw needed for an estimate is "
    "unknown"
)


def describe(
    snapshot: Snapshot,
    *,
    hostname: str,
    unix_seconds: float,
    uptime_seconds: float | None,
    dropped_series: Mapping[str, int] = MappingProxyType({}),
    conditions: Sequence[Condition] = (),
) -> SnapshotStatus:
    """Return the document. `dropped_series` counts series over the limit, by metric family."""
    document: SnapshotStatus = {
        "schema": STATUS.schema,
        "agent_version": __version__,
        "hostname": hostname,
        "tags": dict(snapshot.tags),
        "healthy": is_healthy(snapshot, conditions),
        "uptime_seconds": uptime_seconds,
        "last_scrape_unix_ms": int(unix_seconds * 1000),
        "last_errors": _errors(snapshot, unix_seconds),
        **_host(snapshot),
        **_power(snapshot),
        **_health(snapshot),
        "gpu_driver": describe_driver(snapshot),
        "gpus": [describe_gpu(state, snapshot.gpu_inventory) for state in snapshot.gpus],
        "app_tokens_per_sec": snapshot.app.tokens_per_second,
        "app_tokens_per_watt": snapshot.app.tokens_per_joule,
        "app": _app(snapshot),
        "filesystems": _filesystems(snapshot),
        "network_interfaces": _interfaces(snapshot),
        "disks": _disks(snapshot),
        "numa_nodes": _numa(snapshot),
        "gpu_jobs": [_gpu_job(job) for job in snapshot.gpu_jobs.jobs],
        "work": [_work(use) for use in snapshot.work.groups],
        "sources": [_source(status, snapshot.taken_at_seconds) for status in snapshot.sources],
        "absent": _absences(snapshot),
        "dropped_series": dict(dropped_series),
    }
    if snapshot.ignored.entries:
        document["ignore_conditions"] = list(snapshot.ignored.entries)
    if snapshot.ignored.entries or snapshot.ignored.drained_faults:
        for row, status in zip(document["sources"], snapshot.sources, strict=True):
            row["is_ignored"] = snapshot.ignored.covers_source(status)
    return document


def is_healthy(snapshot: Snapshot, conditions: Sequence[Condition] = ()) -> bool:
    """Return whether every collector, GPU and part of the agent works, or its failure is ignored.

    Degradation is reported separately.
    """
    if any(condition.kind == ConditionKind.SERVICE_UNAVAILABLE for condition in conditions):
        return False
    ignored = snapshot.ignored
    losses = snapshot.gpu_inventory.lost if snapshot.gpu_inventory else ()
    if not all(ignored.covers_lost_gpu(loss.what) for loss in losses):
        return False
    failing = (status for status in snapshot.sources if status.state in ("failed", "stalled"))
    return all(map(ignored.covers_source, failing))


def _errors(snapshot: Snapshot, unix_seconds: float) -> list[CollectorErrorRow]:
    clock_offset_seconds = unix_seconds - snapshot.taken_at_seconds
    errors: list[CollectorErrorRow] = []
    for status in snapshot.sources:
        if status.state in ("failed", "stalled"):
            failed_at = status.last_error_at_seconds
            unix_ms = None if failed_at is None else int((clock_offset_seconds + failed_at) * 1000)
            errors.append({"collector": status.name, "message": status.reason, "unix_ms": unix_ms})
    return errors[:10]


def _host(snapshot: Snapshot) -> HostFields:
    """Return the host's fields of the status. The primary NIC is the one with the most traffic."""
    cpu = snapshot.cpu
    memory = snapshot.memory
    usage = snapshot.cpu_usage.utilization_ratio
    root = next(
        (fs for fs in snapshot.filesystems if fs.mount.mountpoint in ROOT_MOUNTPOINTS), None
    )
    busiest = max(snapshot.rates.interfaces, key=_traffic, default=None)
    return {
        "load_avg_1m": cpu.load1 if cpu else None,
        "load_avg_5m": cpu.load5 if cpu else None,
        "load_avg_15m": cpu.load15 if cpu else None,
        "cpu_cores": (len(cpu.cpu_mode_seconds) or None) if cpu else None,
        "cpu_util_percent": None if usage is None else round(usage * 100, 2),
        "cpu_temperatures": [
            {
                "sensor": f"{sensor.chip} {sensor.label or sensor.sensor}",
                "celsius": sensor.temperature_celsius,
            }
            for sensor in (cpu.temperatures if cpu else ())
        ],
        "bmc_temperatures": [
            {"sensor": sensor.sensor, "celsius": sensor.temperature_celsius}
            for sensor in (snapshot.ipmi.sensors if snapshot.ipmi else ())
            if sensor.kind == "temperature"
        ],
        "mem_total_bytes": memory.total_bytes if memory else None,
        "mem_used_bytes": _unusable_bytes(memory) if memory else None,
        "mem_free_bytes": memory.free_bytes if memory else None,
        "mem_available_bytes": memory.usable_bytes if memory else None,
        "swap_total_bytes": memory.swap_total_bytes if memory else None,
        "swap_used_bytes": swap_used_bytes(memory) if memory else None,
        "disk_root_total_bytes": root.size_bytes if root else None,
        "disk_root_used_bytes": root.size_bytes - root.free_bytes if root else None,
        "primary_nic": busiest.interface if busiest else None,
        "net_rx_bytes_per_sec": busiest.receive_bytes_per_second if busiest else None,
        "net_tx_bytes_per_sec": busiest.transmit_bytes_per_second if busiest else None,
        "net_drops_per_sec": busiest.drops_per_second if busiest else None,
        "tcp_retransmission_ratio": snapshot.rates.tcp_retransmission_ratio,
    }


def _traffic(usage: InterfaceUsage) -> float:
    """Return an interface's bytes per second. The loopback ranks below any other."""
    if usage.interface == "lo":
        return -1.0
    return (usage.receive_bytes_per_second or 0) + (usage.transmit_bytes_per_second or 0)


def _unusable_bytes(memory: MemoryReading) -> int | None:
    if memory.total_bytes is None or memory.usable_bytes is None:
        return None
    return memory.total_bytes - memory.usable_bytes


def _power(snapshot: Snapshot) -> PowerFields:
    power = snapshot.power
    node = power.node
    node_power: NodeDraw | None = None
    if node:
        node_power = {
            "watts": node.power_watts,
            "source": node.source,
            "estimated": node.is_estimated,
            "age_seconds": round(node.age_seconds, 3),
        }
    return {
        "node_power_watts": node.power_watts if node else None,
        "node_power": node_power,
        "node_energy_joules_total": power.node_energy_joules_total,
        "node_power_envelope_watts": power.envelope_watts,
        "node_power_envelope_exceeded": power.is_envelope_exceeded,
        "cpu_package_power_watts": [
            {
                "package": zone.path,
                "zone": zone.zone,
                "socket": zone.socket,
                "watts": zone.power_watts,
            }
            for zone in power.zones
            if zone.power_watts is not None
        ],
    }


def _health(snapshot: Snapshot) -> HealthFields:
    health = snapshot.health
    return {
        "degradation_score": health.score,
        "degradation_flags": [
            {"kind": flag.kind, "subject": flag.subject, "detail": flag.detail}
            for flag in health.flags
        ],
        "disk_degraded": _any_raised(snapshot, snapshot.disk, "disk_busy", "disk_latency"),
        "network_degraded": _any_raised(
            snapshot, snapshot.network, "network_drops", "tcp_retransmissions"
        ),
        "swap_degraded": _any_raised(snapshot, snapshot.memory, "swap"),
    }


def _any_raised(snapshot: Snapshot, part: object, *kinds: str) -> bool | None:
    """Return whether any of the flags is raised; None if the underlying reading is missing."""
    return None if part is None else any(snapshot.health.has(kind) for kind in kinds)


def _app(snapshot: Snapshot) -> AppStatus:
    app = snapshot.app
    return {
        "tokens_per_sec": app.tokens_per_second,
        "tokens_per_joule": app.tokens_per_joule,
        "cost_per_million_tokens": app.cost_per_million_tokens,
        "carbon_grams_per_token": app.carbon_grams_per_token,
        "window_seconds": app.window_seconds,
        "endpoints": [
            {
                "endpoint": endpoint.endpoint,
                "engine": endpoint.engine,
                "requests_running": endpoint.requests_running,
                "requests_waiting": endpoint.requests_waiting,
                "tokens": [
                    {"model": count.model, "kind": count.kind, "total": count.tokens_total}
                    for count in endpoint.tokens
                ],
            }
            for endpoint in app.endpoints
        ],
    }


def _filesystems(snapshot: Snapshot) -> list[FilesystemRow]:
    return [
        {
            "mountpoint": fs.mount.mountpoint,
            "device": fs.mount.device,
            "fstype": fs.mount.filesystem_type,
            "size_bytes": fs.size_bytes,
            "free_bytes": fs.free_bytes,
            "available_bytes": fs.available_bytes,
        }
        for fs in snapshot.filesystems
    ]


def _interfaces(snapshot: Snapshot) -> list[InterfaceRow]:
    return [
        {
            "interface": usage.interface,
            "receive_bytes_per_second": usage.receive_bytes_per_second,
            "transmit_bytes_per_second": usage.transmit_bytes_per_second,
            "drops_per_second": usage.drops_per_second,
        }
        for usage in snapshot.rates.interfaces
    ]


def _disks(snapshot: Snapshot) -> list[DiskRow]:
    return [
        {
            "device": disk.device,
            "busy_ratio": disk.busy_ratio,
            "latency_seconds": disk.latency_seconds,
        }
        for disk in snapshot.rates.disks
    ]


def _numa(snapshot: Snapshot) -> list[NumaRow]:
    usage = dict(snapshot.cpu_usage.node_utilization_ratios)
    return [
        {
            "node": node.node,
            "cpus": len(node.cpus),
            "memory_total_bytes": node.memory_total_bytes,
            "memory_free_bytes": node.memory_free_bytes,
            "cpu_utilization_ratio": usage.get(node.node),
        }
        for node in (snapshot.numa.nodes if snapshot.numa else ())
    ]


def _gpu_job(job: GpuJob) -> GpuJobRow:
    return {
        "uuid": job.uuid,
        "kind": job.kind,
        "job_id": job.job_id,
        "namespace": job.namespace,
        "pod": job.pod,
        "container": job.container,
        "user": job.user,
        "mig_uuid": job.mig_uuid,
        "age_seconds": round(job.age_seconds, 3),
    }


def _work(use: GroupUse) -> WorkRow:
    return {
        "kind": use.group.kind,
        "name": use.group.name,
        "cpu_seconds_total": use.group.cpu_seconds_total,
        "memory_bytes": use.group.memory_bytes,
        "estimated_energy_joules_total": use.energy_joules_total,
    }


def _source(status: SourceStatus, now: float) -> CollectorStatus:
    last = status.last_success_at_seconds
    since = status.stalled_since_seconds
    return {
        "collector": status.collector,
        "target": status.target,
        "state": status.state,
        "reason": status.reason,
        "age_seconds": None if last is None else round(now - last, 3),
        "duration_seconds": status.duration_seconds,
        "stalled_seconds": None if since is None else round(now - since, 3),
        "interval_seconds": status.interval_seconds,
        "errors_total": status.errors_total,
        "stalls_total": status.stalls_total,
    }


def _absences(snapshot: Snapshot) -> dict[str, list[AbsentValue]]:
    """The capability map: what each collector cannot provide here, and why."""
    parts = (
        ("cpu", snapshot.cpu),
        ("memory", snapshot.memory),
        ("disk", snapshot.disk),
        ("network", snapshot.network),
        ("numa", snapshot.numa),
        ("power", snapshot.power_reading),
        ("node_power", snapshot.power),
        ("ipmi", snapshot.ipmi),
        ("hardware", snapshot.hardware),
        ("rdma", snapshot.rdma),
        ("system", snapshot.system),
        ("network_detail", snapshot.network_detail),
        ("units", snapshot.units),
        ("textfile", snapshot.textfile),
        ("clock", snapshot.clock_reading),
        ("work", snapshot.work),
        ("gpu", snapshot.gpu_inventory),
        *((f"app:{endpoint.endpoint}", endpoint) for endpoint in snapshot.app.endpoints),
    )
    absences = {
        name: [describe_absence(absence) for absence in part.absent] for name, part in parts if part
    }

    # A collector that is unavailable as a whole has no reading that could list absences.
    for status in snapshot.sources:
        if status.state == "unavailable" and not status.target:
            absences.setdefault(status.collector, []).append(
                {"what": status.collector, "reason": status.reason}
            )
    if snapshot.gpu_jobs.unplaced:
        reason = "allocated to a job or pod, but matches no known GPU"
        absences["gpu_jobs"] = [
            {"what": device, "reason": reason} for device in snapshot.gpu_jobs.unplaced
        ]
    if snapshot.power.node is None:
        absences["node_power"].append({"what": "node_power", "reason": NO_NODE_POWER})
    return {name: values for name, values in absences.items() if values}
