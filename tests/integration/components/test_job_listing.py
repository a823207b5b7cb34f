"""The cluster's job listing when some nodes do not answer."""

from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from cluster.base.ids import NodeId
from esnode.federation.fanout import CONCURRENT_REQUESTS_MAX
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.jobs.cluster.queries.listing import ALL_SECONDS, NODE_SECONDS, JobLister
from esnode.jobs.cluster.queries.listing_wire import LISTING, JobListRequest, describe_listed
from esnode.jobs.cluster.recovery.recovery import HeldBackup
from esnode.views.text.jobs.why import job_line
from tests.support.builders.calls import answered
from tests.support.builders.job_backups import backup
from tests.support.builders.job_records import JOB, OTHER, starting, submitted
from tests.support.harness.jobs.listed_cluster import JobsOnly

OPEN_JOBS = JobListRequest(is_all=False)


def node(number: int, **more: Any) -> PeerNode:
    return PeerNode(node_id=NodeId(bytes([number]) * 16), name=f"n{number:03}", rack="r", **more)


class Members:
    """The peers of the node that lists the jobs. Those in `silent` never answer."""

    def __init__(self, *others: PeerNode, silent: tuple[PeerNode, ...] = ()) -> None:
        self._others, self._silent = others, {one.node_id for one in silent}
        self._there = listing(OTHER, self)
        self.asked_count = 0
        self.asked_at_once = 0
        self._asking_count = 0

    def own(self) -> PeerNode:
        return node(0)

    def others(self) -> tuple[PeerNode, ...]:
        return self._others

    async def ask(self, node_id: NodeId, kind: str, body: bytes) -> bytes:
        self.asked_count += 1
        self._asking_count += 1
        self.asked_at_once = max(self.asked_at_once, self._asking_count)
        try:
            await trio.sleep_forever() if node_id in self._silent else await trio.sleep(0.1)
        finally:
            self._asking_count -= 1
        return await answered(LISTING, self._there.answer, body)


def listing(job: Any, peers: Any) -> JobLister:
    work: Any = JobsOnly([submitted(job)])
    return JobLister(work=work, peers=peers, clock=trio.current_time)


async def test_silent_node_times_out_and_is_named(autojump_clock: MockClock) -> None:
    fine, silent, gone = node(1), node(2), node(3, is_live=False)
    members = Members(gone, silent, fine, silent=(silent,))
    began = trio.current_time()

    found = await listing(JOB, members).list_jobs(OPEN_JOBS)

    assert trio.current_time() - began == pytest.approx(NODE_SECONDS)
    assert [(where, one.job) for where, one in found.jobs] == [
        (node(0).node_id, JOB),
        (fine.node_id, OTHER),
    ]
    assert [(one.node.name, one.error) for one in found.nodes] == [
        ("n000", ""),
        ("n001", ""),
        ("n002", "no answer within 2 s"),
        ("n003", "the node is down or has left"),
    ]


async def test_removed_node_is_omitted_if_its_jobs_are_on_other_nodes(autojump_clock):
    async def held_jobs(down):
        return [HeldBackup(backup=backup(job=JOB, epoch=0), has_spec=True)]

    lister = listing(JOB, Members())
    lister.held_jobs = held_jobs

    found = await lister.list_jobs(OPEN_JOBS)

    assert [one.node.name for one in found.nodes] == ["n000"]


async def test_running_job_of_a_node_that_answers_late_is_not_queued(autojump_clock):
    async def held_jobs(silent):
        before_its_start = HeldBackup(backup=backup(job=JOB), has_spec=True)
        return [before_its_start] * len(silent)

    members = Members(node(1))
    members._there.work = JobsOnly([submitted(), starting()])
    lister = listing(OTHER, members)
    lister.held_jobs = held_jobs
    await lister.list_jobs(OPEN_JOBS)
    members._silent.add(node(1).node_id)
    await trio.sleep(5)

    found = await lister.list_jobs(OPEN_JOBS)

    (job,) = found.nodes[1].jobs
    assert (job.last_state, found.nodes[1].is_slow) == ("running", True)
    assert "recover" not in job.why
    explanation = job_line(describe_listed(job) | {"node_name": "n001"})
    assert "is not declared failed" in explanation
    assert "cluster recover" not in explanation


async def test_many_silent_nodes_cost_one_timeout(autojump_clock: MockClock) -> None:
    others = tuple(node(number) for number in range(1, 101))
    members = Members(*others, silent=others)
    began = trio.current_time()

    found = await listing(JOB, members).list_jobs(OPEN_JOBS)

    assert trio.current_time() - began == pytest.approx(ALL_SECONDS)
    assert members.asked_at_once == CONCURRENT_REQUESTS_MAX
    assert [one.node.name for one in found.nodes if not one.error] == ["n000"]


async def test_repeated_listing_is_served_from_cache(autojump_clock: MockClock) -> None:
    members = Members(node(1))
    here = listing(JOB, members)

    first = await here.list_jobs(OPEN_JOBS)
    again = await here.list_jobs(OPEN_JOBS)
    await trio.sleep(1.5)
    await here.list_jobs(OPEN_JOBS)

    assert again is first
    assert members.asked_count == 2


async def test_listing_outside_a_cluster_gives_an_error() -> None:
    peers: Any = SimpleNamespace(own=lambda: None, why_not_now=lambda: "in no cluster")

    with pytest.raises(PeerRequestFailed, match="in no cluster"):
        await listing(JOB, peers).list_jobs(OPEN_JOBS)
