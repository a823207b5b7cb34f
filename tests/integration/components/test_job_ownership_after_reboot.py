"""While a node was down, an operator may have given its jobs to another node with `job reclaim`.

After a reboot, the node must ask its peers about that before it runs any of its jobs.
"""

from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from cluster.base.ids import NodeId
from cluster.migration.commands import Reclaim, WorkloadCommands
from esnode.federation.peers import PeerNode
from esnode.jobs.cluster.recovery import reclaim
from esnode.jobs.cluster.recovery.ownership_wire import ASKED_JOBS_MAX, OWNERSHIP
from esnode.jobs.cluster.recovery.reclaim import OwnershipMonitor
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.state import JobTable
from tests.support.builders.calls import answered
from tests.support.builders.job_records import submitted

OWN, OTHER = NodeId(b"o" * 16), NodeId(b"x" * 16)
JOBS = [JobId(f"01jd{number:022d}") for number in range(ASKED_JOBS_MAX + 1)]


class Member:
    """A fake peer that knows which jobs an operator has moved away from the node
    while it was down.
    """

    def __init__(self, reclaimed: Sequence[JobId]) -> None:
        commands = {
            str(job): Reclaim(job=job, epoch=5, from_node=OWN, to_node=OTHER, evidence="")
            for job in reclaimed
        }
        knows: Any = SimpleNamespace(operator_commands=lambda: WorkloadCommands(reclaimed=commands))
        work: Any = SimpleNamespace(job_table=JobTable())
        self._standing = OwnershipMonitor(
            work=work, peers=knows, unix_clock=lambda: 0.0, notify=lambda *_: None
        )

    def own(self) -> PeerNode:
        return PeerNode(node_id=OWN, name="n1", rack="r")

    def others(self) -> tuple[PeerNode, ...]:
        return (PeerNode(node_id=OTHER, name="n2", rack="r"),)

    def has_others(self) -> bool:
        return True

    def operator_commands(self) -> WorkloadCommands:
        return WorkloadCommands()

    async def ask(self, node_id: NodeId, kind: str, body: bytes) -> bytes:
        return await answered(OWNERSHIP, self._standing.answer, body)


class Clock:
    """The clock of a machine that has just booted.

    It starts in 1970, and jumps a day at each read.
    """

    def __init__(self) -> None:
        self.now = 0.0

    def __call__(self) -> float:
        self.now += 86_400.0
        return self.now


def begun(folder: Path, jobs: Sequence[JobId], member: Member) -> OwnershipMonitor:
    event = trio.Event()
    event.set()
    work: Any = SimpleNamespace(
        started=event,
        job_table=JobTable(map(submitted, jobs)),
        wake=lambda: None,
        read_boot_id=lambda: "this boot",
        journal=SimpleNamespace(folder=folder),
    )
    peers: Any = member
    return OwnershipMonitor(work=work, peers=peers, unix_clock=Clock(), notify=lambda *_: None)


@pytest.fixture(autouse=True)
def _look_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reclaim, "POLL_SECONDS", 0.01)


async def is_cleared(of: OwnershipMonitor, within_seconds: float) -> bool:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(of.run)
        with trio.move_on_after(within_seconds):
            await of.cleared.wait()
        nursery.cancel_scope.cancel()
    return of.cleared.is_set()


async def test_reclaim_is_found_among_any_number_of_records(tmp_path: Path) -> None:
    node = begun(tmp_path, JOBS, Member(reclaimed=JOBS[-1:]))

    assert not await is_cleared(node, 0.3)
    assert JOBS[-1] in node.why_waiting()


async def test_clock_set_after_boot_does_not_expire_a_reclaim(tmp_path: Path) -> None:
    node = begun(tmp_path, JOBS[:1], Member(reclaimed=JOBS[:1]))

    assert not await is_cleared(node, 0.3)


async def test_damaged_boot_record_is_treated_as_missing(tmp_path: Path) -> None:
    (tmp_path / reclaim.BOOT).write_bytes(b"\xff\xfe")

    assert await is_cleared(begun(tmp_path, JOBS[:1], Member(reclaimed=())), 10.0)
