"""Lists the GPUs of all nodes, with the jobs that use them.

A *holder* of a GPU is any workload that uses it: an esnode job, a Slurm job, a pod or an unmanaged
process. A *remnant* is a workload that telemetry still shows although its job has ended; it is not
listed. A *row* describes one GPU.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping

import trio

from cluster.base.rows import printable
from cluster.identity.chains import NodeIdentity
from cluster.status.conditions import Condition, ConditionKind
from esnode.federation.calls import Call
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.codecs import NOTHING, as_json
from esnode.jobs.cluster.queries.gpu_faults import drain_of, ignored_kinds
from esnode.jobs.cluster.queries.listing import CACHE_SECONDS, JobLister
from esnode.jobs.inventory.capping import is_power_capped
from esnode.jobs.inventory.holders import owner_of, users_of
from esnode.jobs.inventory.workloads import UNMANAGED, Workload
from esnode.jobs.placement.machine import is_in_use
from esnode.jobs.placement.rules.availability import Availability
from esnode.model.documents.gpus import ClusterGpus, GpuRow
from esnode.model.job_states import GpuUse
from esnode.model.readings.gpu import GpuReading
from esnode.model.readings.sample import UNREAD_STATES
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.model.readings.thermal_severity import thermal_level
from esnode.model.routes.jobs import CLUSTER_GPUS
from esnode.telemetry.gpu_problems import faulty_gpus, gpu_problems

GPU_LIST = Call("gpu-list/1", NOTHING, as_json(list[GpuRow]))
_UNREAD = "its GPU driver does not work or is still starting; run `esnode diagnostics` on that node"


class GpuLister:
    """Queries and serves GPU listings. Outside a cluster, the listing is this node's."""

    def __init__(
        self,
        jobs: JobLister,
        peers: ClusterPeers,
        *,
        availability: Callable[[], Mapping[str, Availability]] = dict,
        conditions: Callable[[], Iterable[Condition]] = tuple,
    ) -> None:
        self._conditions = conditions
        self._availability = availability
        self._jobs = jobs
        self._peers = peers
        self._querying = trio.Lock()
        self._cache: dict[str, tuple[float, ClusterGpus]] = {}
        """Expiry time and document, by rack."""

    async def answer(self, peer: NodeIdentity, request: None) -> list[GpuRow]:
        """Serve this node's GPUs to a peer."""
        return await self._named_rows()

    async def list_gpus(self, rack: str = "") -> ClusterGpus:
        """Return the GPUs of all nodes or of one rack, and name the nodes that did not answer."""
        async with self._querying:
            started_at = self._jobs.clock()
            self._cache = {
                key: entry for key, entry in self._cache.items() if entry[0] > started_at
            }
            if rack not in self._cache:
                document = await self._query(rack)
                now = self._jobs.clock()
                self._cache[rack] = now + max(CACHE_SECONDS, now - started_at), document
            return self._cache[rack][1]

    async def _query(self, rack: str) -> ClusterGpus:
        """List the GPUs of all members, or of one rack's. A row without a UUID is only counted."""
        members = [peer for peer in self._peers.members() if not peer.has_left]
        members = [peer for peer in members if rack in ("", peer.rack)]
        replies, unreachable = await GPU_LIST.ask_all(self._peers, members, None)
        own = self._peers.own()
        rows = await self._named_rows() if own is None or rack in ("", own.rack) else []
        for peer, peer_rows in replies:
            for row in peer_rows:
                row["node_name"] = peer.name  # a node cannot report another node's GPUs
            rows += peer_rows
        rows.sort(key=lambda row: (row["node_name"], row["index"] is None, row["index"] or 0))
        warning = self._jobs.why_only_local()
        unlisted = [row for row in rows if not row["uuid"]]
        lost = [row["node_name"] for row in unlisted if row["state"] == GpuUse.DOWN]
        unread = [row["node_name"] for row in unlisted if row["state"] != GpuUse.DOWN]
        return {
            "schema": CLUSTER_GPUS.schema,
            "gpus": [row for row in rows if row["uuid"]],
            "unreachable": unreachable | dict.fromkeys(unread, _UNREAD),
            "unidentified": dict(Counter(lost)),
            "warning": warning,
        }

    async def _named_rows(self) -> list[GpuRow]:
        """Return this node's rows, with names instead of UIDs."""
        rows = self._own_rows()
        for row in rows:
            names = [await self._user_name(user) for user in row["users"]]
            row["users"] = list(dict.fromkeys(names))
        return rows

    def _own_rows(self) -> list[GpuRow]:
        snapshot = self._jobs.work.snapshot
        node_name = self._peers.own_name()
        unread = _row(node_name, GpuState(uuid="", is_up=None), [])
        if snapshot is None:
            return [unread | {"users": []}]
        faulty = faulty_gpus(snapshot)
        rows = [_row(node_name, gpu, self._holders(snapshot, gpu.uuid)) for gpu in snapshot.gpus]
        # Peers get these as rows without a UUID.
        unidentified = GpuState(uuid="", is_up=False)
        rows += [_row(node_name, unidentified, []) for _ in range(unidentified_count(snapshot))]
        if not rows and _is_driver_unread(snapshot):
            rows.append(unread)
        alarming = _gpus_with_alarms(snapshot)
        for row in rows:
            uuid = row["uuid"]
            if uuid in faulty and row["state"] != GpuUse.DOWN:
                row["state"] = GpuUse.FAULTY.value
                if uuid not in alarming:
                    row["is_ignored"] = True
            elif row["state"] == GpuUse.DOWN and _is_failure_ignored(uuid, alarming, snapshot):
                row["is_ignored"] = True
        workloads = self._jobs.work.inventory.workloads(snapshot)
        availability = self._availability()
        for row in rows:
            self._add_holders(row, workloads)
            if row["uuid"] and (kinds := ignored_kinds(self._conditions(), row["uuid"])):
                row["ignored_conditions"] = kinds
            if drain := drain_of(self._conditions(), row["uuid"]):
                row["drain"] = drain.kind.removeprefix("gpu_")
                row["drain_reason"] = drain.cause
            if assessed := availability.get(row["uuid"]):
                row["availability"] = assessed.state.value
                row["why_not_free"] = printable(assessed.reason) or None
                if assessed.why:
                    row["why_code"] = assessed.why.code
                    row["why_fields"] = dict(assessed.why.fields)
                if assessed.is_room_claimed:
                    row["is_room_claimed"] = True
                if assessed.is_shared:
                    row["is_shared"] = True
                    row["shared_left_bytes"] = assessed.shared_left_bytes
        return rows

    def _add_holders(self, row: GpuRow, workloads: Iterable[Workload]) -> None:
        """Add the IDs and users of a GPU's jobs, and its unused time."""
        work = self._jobs.work
        gpu = row["uuid"]
        holders = [
            workload
            for workload in workloads
            if gpu in workload.gpus and not work.others.is_remnant(workload, gpu)
        ]
        row["job_ids"] = [
            printable(workload.id) for workload in holders if workload.job or workload.is_scheduled
        ]
        unused = [work.inventory.unused.of(workload, [gpu]) for workload in holders]
        seconds = [int(period.seconds) for period in unused if period is not None]
        row["unused_seconds"] = max(seconds, default=None)
        row["users"] = [user for workload in holders for user in users_of(workload, gpu)]

    async def _user_name(self, user: str) -> str:
        return printable((await self._jobs.work.user_names.look_up(user))[:128])

    def _holders(self, snapshot: Snapshot, gpu: str) -> list[str]:
        """Return the display names of the workloads that use a GPU."""
        work = self._jobs.work
        names = []
        for workload in work.inventory.workloads(snapshot):
            if gpu not in workload.gpus or work.others.is_remnant(workload, gpu):
                continue
            if workload.job:
                names.append(workload.name or workload.id)
            elif workload.tracked:
                names.append(printable(workload.tracked.job.name[:128]) or workload.id)
            elif workload.kind == UNMANAGED:
                names += [entry.name for entry in workload.processes if entry.gpu == gpu]
            else:
                names.append(owner_of(workload).display_name)
        return names


def _gpus_with_alarms(snapshot: Snapshot) -> set[str]:
    """Return the faulty GPUs, except those whose drain makes all their faults notices."""
    return {
        uuid
        for problem in gpu_problems(snapshot)
        for uuid in problem.gpus
        if problem.is_confirmed and not snapshot.ignored.is_notice(problem.condition.kind, uuid)
    }


def _is_failure_ignored(uuid: str, alarming: set[str], snapshot: Snapshot) -> bool:
    """Whether a GPU's failed readings and its fault, if any, are both only notices."""
    return uuid not in alarming and any(
        snapshot.ignored.covers_source(source)
        for source in snapshot.sources
        if (source.collector, source.target) == ("gpu", uuid)
    )


def unidentified_count(snapshot: Snapshot) -> int:
    """Count the lost and missing GPUs that have no row, except the ignored ones."""
    missing_count = sum(
        not gpu.lost_name and not snapshot.ignored.is_notice(ConditionKind.GPU_MISSING, gpu.subject)
        for gpu in snapshot.missing_gpus
    )
    if (inventory := snapshot.gpu_inventory) is None:
        return missing_count
    present = {gpu.uuid for gpu in inventory.gpus}
    known = {f"gpu:{gpu.index}" for gpu in snapshot.gpus if gpu.uuid not in present}
    unknown = (loss.what for loss in inventory.lost if loss.what not in known)
    return missing_count + sum(not snapshot.ignored.covers_lost_gpu(name) for name in unknown)


def _is_driver_unread(snapshot: Snapshot) -> bool:
    """Whether a GPU driver may be installed, but has not even counted the GPUs."""
    return any(
        source.name == "gpu" and source.state in UNREAD_STATES for source in snapshot.sources
    )


def _row(node_name: str, gpu: GpuState, jobs: list[str]) -> GpuRow:
    reading = gpu.reading
    identity = reading.identity if reading else gpu.last_identity
    unread_state = GpuUse.DOWN.value if gpu.is_up is False else GpuUse.UNKNOWN.value
    return {
        "node_name": node_name,
        "index": gpu.index,
        "uuid": gpu.uuid,
        "name": identity.name if identity else None,
        "state": gpu_state(reading, has_jobs=bool(jobs), is_used=is_in_use(gpu))
        if reading
        else unread_state,
        "power_watts": reading.power_watts if reading else None,
        "cap_watts": reading.power_limit_enforced_watts if reading else None,
        "utilization_ratio": reading.utilization_ratio if reading else None,
        "temperature_celsius": reading.temperature_celsius if reading else None,
        "thermal_level": thermal_level(reading) if reading else None,
        "memory_used_bytes": reading.memory_used_bytes if reading else None,
        "memory_total_bytes": reading.memory_total_bytes if reading else None,
        # Process names can hold bytes that are not UTF-8.
        "jobs": [name.encode(errors="replace").decode() for name in jobs],
    }


def gpu_state(reading: GpuReading, *, has_jobs: bool, is_used: bool | None = None) -> str:
    """Return ``idle``, ``busy``, ``capped`` or ``unknown``.

    `is_used` is the job queue's judgement of the GPU. The queue does not allocate MIG instances, so
    that judgement cannot show that a GPU in MIG mode is idle.
    """
    if not (has_jobs or reading.has_work):
        if is_used is None or (reading.is_mig_enabled and reading.utilization_ratio is None):
            return GpuUse.UNKNOWN.value
        if not is_used:
            return GpuUse.IDLE.value
    return GpuUse.CAPPED.value if is_power_capped(reading) else GpuUse.BUSY.value
