"""Bounded model of a node's destruction and the recovery of its job from a backup.

Any node may be destroyed at any point of a migration, and its messages may still arrive. Reclaims
spread one node at a time, and a target acts on responses that may be stale.
"""

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from typing import cast

from esnode.jobs.cluster.recovery.reclaim import may_take
from esnode.model.job_states import Phase
from simulations.migration.bounded_model import JOB, MigrationModel, MigrationModelState, Plan
from simulations.migration.recovery_node import RecoveryNode, recovery_plan
from simulations.model_checker import Event


class RecoveryModel(MigrationModel):
    """Adds destruction and recovery to the migration model."""

    def __init__(self, plan: Plan, *, make: type[RecoveryNode] = RecoveryNode) -> None:
        super().__init__(plan, make=make)

    def first(self) -> MigrationModelState:
        """Return the initial state, in which the running job has been backed up."""
        state = super().first()
        nodes = _nodes(state)
        for index in self.plan.holders:
            nodes[index].store(nodes[0].backup(next(iter(nodes[0].job_table))))
        return state

    def events(self, state: MigrationModelState) -> Iterator[Event]:
        """Yield the enabled events."""
        nodes = _nodes(state)
        yield from (event for event in super().events(state) if not nodes[event[1]].is_destroyed)
        if not any(node.is_destroyed for node in nodes):
            yield from (("destroy", index, 0) for index in range(len(nodes)))
            return
        up = [index for index, node in enumerate(nodes) if node.is_up]
        may_sign = sum(node.recoveries_total for node in nodes) < self.plan.recoveries
        for index in up:
            node = nodes[index]
            peers = [peer for peer in up if peer != index]
            if may_sign and len(up) == len(nodes) - 1:
                yield from (("recover", index, target) for target in up)
            yield from (("gossip", index, peer) for peer in peers if nodes[peer].reclaims)
            if node.decreed_epoch(JOB):
                yield "give-up", index, 0
            if node.is_taking(JOB):
                yield from (("ask", index, peer) for peer in peers)
                yield "take", index, 0

    def happen(self, state: MigrationModelState, event: Event) -> MigrationModelState:
        """Return the successor state."""
        what, index, which = event
        if what not in ("destroy", "recover", "gossip", "give-up", "ask", "take"):
            return super().happen(state, event)
        nodes = _nodes(state)
        node = cast("RecoveryNode", nodes[index].copy())
        match what:
            case "destroy":
                node.destroy()
            case "recover":
                node.recover(recovery_plan(JOB, nodes, node, {*self.ids} - {self.ids[which]}))
            case "gossip":
                node.learn(nodes[which].reclaims[JOB])
            case "give-up":
                node.give_up(JOB)
            case "ask":
                node.ask(JOB, nodes[which])
            case _:
                node.take(
                    JOB, [peer.id for peer in nodes if not peer.is_destroyed and peer.id != node.id]
                )
        return self._after(state, index, node, {})

    def broken(self, state: MigrationModelState) -> str:
        """Describe the violated invariant. A recovery may lose progress, but not the job."""
        nodes = _nodes(state)
        off = [node.id.hex() for node in nodes if node.is_destroyed]
        if not off or state.broken:
            return super().broken(state)
        running = [index for index, node in enumerate(nodes) if JOB in node.processes]
        if len(running) > 1:
            return f"the job runs on nodes {running} at once"
        survivors = [node for node in nodes if not node.is_destroyed]
        for job in (job for node in survivors for job in node.job_table):
            if job.is_held or (job.phase is Phase.HANDED and job.to_node not in off):
                return ""
        if _has_pending_reclaim(survivors):
            return ""
        plans = [recovery_plan(JOB, nodes, node) for node in survivors]
        if any(plan is None or plan.to_node is None for plan in plans):
            return "no node owns the job, and it cannot be recovered"
        return ""

    def fingerprint(self, state: MigrationModelState) -> bytes:
        """Return a key that identifies the state, ignoring `freedom`."""
        recovery_state = [
            (
                node.is_destroyed,
                node.recoveries_total,
                [(key, backup.epoch) for key, backup in node.backups.items()],
                [(command.epoch, command.to_node) for command in node.reclaims.values()],
                sorted(node.confirmations.items()),
            )
            for node in _nodes(state)
        ]
        return super().fingerprint(state) + hashlib.sha256(repr(recovery_state).encode()).digest()


def _has_pending_reclaim(nodes: Sequence[RecoveryNode]) -> bool:
    """Return whether a node will take the job once the signed reclaims have spread."""
    informed = [cast("RecoveryNode", node.copy()) for node in nodes]
    for command in (command for node in nodes for command in node.reclaims.values()):
        for node in informed:
            node.learn(command)
    return any(
        node.is_taking(JOB)
        and may_take(
            node.reclaims[JOB], [peer.record(JOB) for peer in informed if peer is not node]
        )
        for node in informed
    )


def _nodes(state: MigrationModelState) -> tuple[RecoveryNode, ...]:
    return cast("tuple[RecoveryNode, ...]", state.nodes)


RECOVERY_PLANS: Mapping[str, Plan] = {
    plan.name: plan
    for plan in (
        Plan(
            name="recover",
            summary="a node is destroyed during a migration; one recovery",
            nodes=3,
            moves=((0, 2),),
            crashes=0,
            waits=0,
        ),
        Plan(
            name="recover-twice",
            summary="two concurrent recoveries of a destroyed node; one crash",
            nodes=3,
            moves=(),
            holders=(1, 2),
            recoveries=2,
        ),
        Plan(
            name="recover-worst",
            summary="a node is destroyed during a migration; two recoveries, a crash, a rejection",
            nodes=3,
            moves=((0, 2),),
            holders=(1, 2),
            recoveries=2,
            declines=1,
            waits=1,
        ),
    )
}
