"""Lists the GPUs of all nodes, with the jobs that use them."""

from collections.abc import Iterable

import trio

from cluster.identity.chains import NodeIdentity
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.fanout import ask_all, json_parts
from esnode.migration.listing import CACHE_SECONDS, JobLister
from esnode.readings.gpu import SW_POWER_CAP, GpuReading
from esnode.readings.schemas.gpus import ClusterGpus, GpuRow
from esnode.readings.snapshot import GpuState
from esnode.telemetry._pending_recovery import faulty_gpus
from esnode.workloads.scheduler.filters import BUSY_RATIO

GPU_LIST_RPC = "gpu-list/1"
_SCHEMA = "esnode.cluster_gpus/1"


class GpuLister:
    """Queries and serves GPU listings. Outside a cluster, the listing is this node's."""

    def __init__(self, jobs: JobLister, peers: ClusterPeers) -> None:
        self._jobs, self._peers = jobs, peers
        self._querying = trio.Lock()
        self._cache: tuple[float, ClusterGpus] | None = None

    async def answer(self, peer: NodeIdentity, request: bytes) -> Iterable[bytes]:
        """Serve this node's GPUs to a peer."""
        return json_parts(self._own_rows())

    async def list_gpus(self) -> ClusterGpus:
        """Return the GPUs of all nodes, and name the nodes that did not answer."""
        async with self._querying:
            started_at = self._jobs.clock()
            if self._cache is None or started_at >= self._cache[0]:
                document, now = await self._query(), self._jobs.clock()
                self._cache = now + max(CACHE_SECONDS, now - started_at), document
            return self._cache[1]

    async def _query(self) -> ClusterGpus:
        members = [peer for peer in self._peers.members() if not peer.has_left]
        replies, unreachable = await ask_all(self._peers, members, GPU_LIST_RPC, b"", list[GpuRow])
        rows = self._own_rows()
        for peer, peer_rows in replies:
            for row in peer_rows:
                row["node_name"] = peer.name  # a node cannot report another node's GPUs
            rows += peer_rows
        rows.sort(key=lambda row: (row["node_name"], row["index"] is None, row["index"] or 0))
        warning = self._jobs.why_only_local()
        return {"schema": _SCHEMA, "gpus": rows, "unreachable": unreachable, "warning": warning}

    def _own_rows(self) -> list[GpuRow]:
        work = self._jobs.work
        names: dict[str, list[str]] = {}
        for job in self._jobs.running_jobs():
            for uuid in job.gpu_uuids:
                names.setdefault(uuid, []).append(job.name or job.job)
        named = set(names)
        for other in work.others.now:
            for uuid in other.gpus:
                if uuid not in named or other.owner.kind not in ("slurm", "kubernetes"):
                    names.setdefault(uuid, []).append(other.owner.line)
        gpus = work.snapshot.gpus if work.snapshot else ()
        faulty = faulty_gpus(work.snapshot) if work.snapshot else set()
        rows = [_row(self._peers.own_name(), gpu, names.get(gpu.uuid, [])) for gpu in gpus]
        for row in rows:
            if row["uuid"] in faulty and row["state"] != "down":
                row["state"] = "faulty"
        return rows


def _row(node_name: str, gpu: GpuState, jobs: list[str]) -> GpuRow:
    reading = gpu.reading
    identity = reading.identity if reading else gpu.last_identity
    down = "down" if gpu.is_up is False else "unknown"
    return {
        "node_name": node_name,
        "index": gpu.index,
        "uuid": gpu.uuid,
        "name": identity.name if identity else None,
        "state": _state(reading, has_jobs=bool(jobs)) if reading else down,
        "power_watts": reading.power_watts if reading else None,
        "cap_watts": reading.power_limit_enforced_watts if reading else None,
        "utilization_ratio": reading.utilization_ratio if reading else None,
        "temperature_celsius": reading.temperature_celsius if reading else None,
        "memory_used_bytes": reading.memory_used_bytes if reading else None,
        "memory_total_bytes": reading.memory_total_bytes if reading else None,
        # Process names can hold bytes that are not UTF-8.
        "jobs": [name.encode(errors="replace").decode() for name in jobs],
    }


def _state(reading: GpuReading, *, has_jobs: bool) -> str:
    if not has_jobs and reading.utilization_ratio is None:
        return "unknown"
    if not has_jobs and (reading.utilization_ratio or 0.0) < BUSY_RATIO:
        return "idle"
    limit, highest = reading.power_limit_enforced_watts, reading.power_limit_max_watts
    is_lowered = limit is not None and highest is not None and limit < highest
    return "capped" if is_lowered and SW_POWER_CAP in (reading.throttle_reasons or ()) else "busy"
