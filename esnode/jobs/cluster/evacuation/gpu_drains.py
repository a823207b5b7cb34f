"""The state of this node's drained GPUs: why each is closed, and whether work still holds it.

A drained GPU gets no new esnode job, and `evacuation` moves its jobs. The GPU is *out of service*
once nothing holds it. Slurm and Kubernetes do not know of the drain, and can start a job on the GPU
at any time, so on their nodes no GPU is ever out of service.
"""

from collections.abc import Iterator, Mapping

from cluster.base.structs import dataclass, replace
from cluster.status.conditions import Condition, ConditionKind
from esnode.federation.peers import PeerAccess
from esnode.jobs.manager import WorkloadManager
from esnode.model.job_states import LIVE_PHASES


def gpu_drain_reasons(peers: PeerAccess) -> Mapping[str, str]:
    """Return the reasons that an operator gave for draining this node's GPUs, by UUID."""
    local_node = peers.own()
    if local_node is None:
        return {}
    return peers.operator_commands().drained_gpus.get(local_node.node_id, {})


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuDrains:
    """Reads the operator log and the GPUs' holders afresh for each question."""

    work: WorkloadManager
    peers: PeerAccess
    scheduler: str = "none"
    """The setting `scheduler`."""

    def out_of_service(self) -> frozenset[str]:
        """Return the UUIDs of the drained GPUs that nothing is known to hold, or can take.

        That includes a GPU that has not been read yet, or each restart would raise its alerts.
        """
        drained = gpu_drain_reasons(self.peers)
        if not drained or self.scheduler != "none":
            return frozenset()
        return frozenset(drained) - self._held_gpus()

    def conditions(self) -> Iterator[Condition]:
        """Yield a notice for each drained GPU, also if the node no longer has it."""
        drained = gpu_drain_reasons(self.peers)
        # An operator resets a GPU on this notice, so it waits until the holders have been read.
        unused = {uuid for uuid in self.out_of_service() if self._are_holders_read(uuid)}
        snapshot = self.work.snapshot
        indices = {gpu.uuid: gpu.index for gpu in (snapshot.gpus if drained and snapshot else ())}
        for uuid, reason in drained.items():
            name = uuid if indices.get(uuid) is None else f"GPU {indices[uuid]}"
            if uuid in unused:
                state = "is drained" if uuid in indices else "is drained, and not present"
            elif self.scheduler == "none":
                state = "is being drained"
            else:
                state = f"is drained, but {self.scheduler.title()} still uses it"
            kind = ConditionKind.GPU_DRAINED if uuid in unused else ConditionKind.GPU_DRAINING
            yield replace(Condition.of(kind, f"{name} {state}: {reason}", uuid), cause=reason)

    def _are_holders_read(self, uuid: str) -> bool:
        snapshot = self.work.snapshot
        if snapshot is None or not self.work.started.is_set():
            return False
        if gpu := next((gpu for gpu in snapshot.gpus if gpu.uuid == uuid), None):
            return gpu.is_up is not None
        return not any(
            one.collector == "gpu" and one.state == "pending" for one in snapshot.sources
        )

    def _held_gpus(self) -> set[str]:
        work = self.work
        # The journal also knows the jobs on a GPU that does not answer.
        held = {uuid for job in work.job_table.held(*LIVE_PHASES) for uuid in job.gpus}
        for workload in work.inventory.workloads(work.snapshot) if work.snapshot else ():
            held.update(gpu for gpu in workload.gpus if not work.others.is_remnant(workload, gpu))
        return held
