"""To find a job that has migrated, a node follows it from each node to the next.

If one of them does not answer, the search stops there and says so.
"""

from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

from cluster.base.ids import NodeId
from cluster.migration.commands import WorkloadCommands
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.jobs.cluster.queries.tracing import trace
from esnode.jobs.cluster.recovery.ownership_wire import OWNERSHIP
from esnode.jobs.cluster.recovery.reclaim import OwnershipMonitor
from esnode.jobs.model.records import HandedOver, Released
from esnode.jobs.model.state import JobTable
from tests.support.builders.calls import answered
from tests.support.builders.job_records import JOB, NOW, ended, starting, submitted

ONE, TWO, THREE = (NodeId(bytes([number]) * 16) for number in (1, 2, 3))
NAMES = {ONE: "n1", TWO: "n2", THREE: "n3"}


class Nodes:
    """A fake connection from one node to its peers, each of which answers from its own list of
    jobs.
    """

    def __init__(self, own: NodeId, job_tables: Mapping[NodeId, JobTable]) -> None:
        self._own, self._job_tables = own, job_tables

    def own(self) -> PeerNode:
        return PeerNode(node_id=self._own, name=NAMES[self._own], rack="r")

    def others(self) -> tuple[PeerNode, ...]:
        return tuple(
            PeerNode(node_id=one, name=name, rack="r")
            for one, name in NAMES.items()
            if one != self._own
        )

    def operator_commands(self) -> WorkloadCommands:
        return WorkloadCommands()

    async def ask(self, node_id: NodeId, kind: str, body: bytes) -> bytes:
        if node_id not in self._job_tables:
            raise PeerRequestFailed("no answer within 5 s")
        return await answered(OWNERSHIP, standing(node_id, self._job_tables).answer, body)


def standing(own: NodeId, job_tables: Mapping[NodeId, JobTable]) -> OwnershipMonitor:
    work: Any = SimpleNamespace(job_table=job_tables[own])
    nodes: Any = Nodes(own, job_tables)
    return OwnershipMonitor(work=work, peers=nodes, unix_clock=lambda: NOW, notify=lambda *_: None)


def left(to: NodeId, epoch: int) -> JobTable:
    """Return the list of jobs of a node whose job has migrated to the node `to`."""
    handed = HandedOver(
        job=JOB, epoch=epoch + 1, at_unix_seconds=NOW, to_node=to.hex(), to_name=NAMES[to]
    )
    gone = Released(job=JOB, epoch=epoch + 1, at_unix_seconds=NOW)
    return JobTable([submitted(epoch=epoch), handed, gone])


async def test_job_is_traced_across_two_migrations() -> None:
    job_tables = {
        ONE: left(TWO, 1),
        TWO: left(THREE, 2),
        THREE: JobTable([submitted(epoch=3), starting(epoch=3), ended(epoch=3)]),
    }
    job = job_tables[ONE].get(JOB)
    assert job is not None

    found = await trace(job, standing(ONE, job_tables))

    assert (found.name, found.phase, found.result) == ("n3", "ended", "succeeded")
    assert found.reason == "exit 0"


async def test_trace_stops_at_a_silent_node_with_a_reason() -> None:
    job_tables = {ONE: left(TWO, 1), TWO: left(THREE, 2)}
    job = job_tables[ONE].get(JOB)
    assert job is not None

    found = await trace(job, standing(ONE, job_tables))

    assert (found.name, found.phase, found.error) == ("n3", "", "no answer within 5 s")


async def test_trace_loop_queries_each_node_once() -> None:
    job_tables = {ONE: left(TWO, 1), TWO: left(THREE, 2), THREE: left(TWO, 2)}
    job = job_tables[ONE].get(JOB)
    assert job is not None

    found = await trace(job, standing(ONE, job_tables))

    assert found.error
