"""A draining node tells its peers why jobs remain on it."""

from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.migration.policy import BlockedMigration, MigrationCause
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.jobs.cluster.evacuation.blocked import BLOCKED_JOBS, BlockedJob, BlockedJobs
from esnode.jobs.model.state import JobTable
from tests.support.builders.calls import answered
from tests.support.builders.job_records import JOB, submitted

OWN, OTHER = NodeId(b"o" * 16), NodeId(b"x" * 16)
STAY = BlockedJob(job=JOB, name="ticker", reason="the job is pinned to its node (placement.pinned)")


def staying(node: NodeId, answer: Any = None) -> BlockedJobs:
    async def ask(asked: NodeId, kind: str, body: bytes) -> bytes:
        assert asked != node
        return await answer(body)

    own = PeerNode(node_id=node, name="n", rack="r")
    peers: Any = SimpleNamespace(own=lambda: own, ask=ask)
    work: Any = SimpleNamespace(job_table=JobTable([submitted()]))
    held = BlockedMigration(job=JOB, cause=MigrationCause.DRAIN, reason=STAY.reason)
    return BlockedJobs(work=work, held=lambda: (held,), peers=peers)


async def test_drain_blockers_are_served_locally_and_fetched_from_peers() -> None:
    there = staying(OTHER)
    here = staying(OWN, partial(answered, BLOCKED_JOBS, there.answer))

    assert await here.at(OWN) == (STAY,)
    assert await here.at(OTHER) == (STAY,)


async def test_invalid_response_raises_malformed() -> None:
    async def garbled(body: bytes) -> bytes:
        return b"\x93\x01\x02\x03"

    here = staying(OWN, garbled)

    with pytest.raises(PeerRequestFailed, match="invalid response"):
        await here.at(OTHER)
    with pytest.raises(Malformed):
        await answered(BLOCKED_JOBS, here.answer, b"\x91\x02")
