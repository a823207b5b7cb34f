"""A policy or a faulty GPU can trigger a migration, of esnode's own job or of another scheduler's.

The same rate limits apply in all these cases.
"""

import msgspec
import pytest
import trio

from cluster.migration.causes import Cause
from cluster.migration.policy import EvictionRequest, MigrationCandidate, NodeConditions
from esnode.control.schedulers.model import Reason
from esnode.jobs.cluster.evacuation.evictions import BackendLoad, EvictionRefused, Evictions

STEADY = NodeConditions(steady_seconds=600.0)


class Backend:
    def __init__(self, *, without_room=(), moved=(), job_moved=()):
        self.without_room = without_room
        self.moved = moved
        self.job_moved = job_moved
        self.searches = []
        self.active = []

    def load(self):
        return BackendLoad(4, len(self.active), self.moved)

    def candidate(self, proposal):
        return MigrationCandidate(job=proposal.job, moved_at_seconds=self.job_moved)

    def retry_seconds(self):
        return 15.0

    async def start(self, proposal, authorize):
        self.searches.append(proposal.job)
        await trio.sleep(0.1)
        if proposal.job in self.without_room:
            raise EvictionRefused("no room")
        self.active.append(proposal.job)


def make_evictions(*backends, conditions=STEADY, has_peers=True):
    evictions = Evictions(
        lambda: conditions, lambda: has_peers, trio.current_time, trio.current_time
    )
    evictions.backends += backends
    return evictions


def proposals(jobs, cause=Cause.POLICY):
    return [EvictionRequest(job=job, cause=cause, evidence="") for job in jobs]


async def test_concurrent_requests_to_two_back_ends_start_one_migration(autojump_clock):
    own = Backend()
    slurm = Backend()
    evictions = make_evictions(own, slurm)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(evictions.request_all, own, proposals("a"))
        nursery.start_soon(evictions.request_all, slurm, proposals("b", Cause.HEAT))
    assert len(own.active + slurm.active) == evictions.active_count == 1


@pytest.mark.parametrize(
    ("conditions", "history", "message"),
    [
        (NodeConditions(steady_seconds=600.0, peers_migrating_count=2), {}, "nodes of the rack"),
        (NodeConditions(steady_seconds=5.0), {}, "membership changed"),
        (STEADY, {"moved": (-60.0,)}, "1 job has left this node within an hour"),
        (STEADY, {"job_moved": (-700.0,)}, "cooldown"),
        (STEADY, {"job_moved": (-5000.0,) * 3}, "within a day"),
    ],
)
async def test_policy_request_obeys_each_limit(conditions, history, message, autojump_clock):
    backend = Backend(**history)
    with pytest.raises(EvictionRefused, match=message):
        await make_evictions(backend, conditions=conditions).request(backend, *proposals("a"))
    assert backend.searches == []


async def test_node_outside_a_cluster_may_migrate_through_its_scheduler(autojump_clock):
    backend = Backend()
    alone = NodeConditions(why_unable="not in a cluster")
    evictions = make_evictions(backend, conditions=alone, has_peers=False)
    assert await evictions.request_all(backend, proposals("a")) == ()


async def test_job_without_a_destination_does_not_block_the_next(autojump_clock):
    backend = Backend(without_room="a")
    blocked = await make_evictions(backend).request_all(backend, proposals("abc", Cause.DRAIN))
    assert backend.active == ["b"]
    assert [(request.job, reason) for request, reason in blocked] == [
        ("a", "no room"),
        ("c", "another job is migrating from this node"),
    ]


async def test_searches_are_bounded_per_pass_and_repeated_after_the_delay(autojump_clock):
    jobs = "abcdefghij"
    backend = Backend(without_room=jobs)
    evictions = make_evictions(backend)
    for pause, expected in ((0, jobs[:8]), (0, jobs), (0, jobs), (15, jobs + jobs[:8])):
        await trio.sleep(pause)
        await evictions.request_all(backend, proposals(jobs))
        assert "".join(backend.searches) == expected


def test_cause_keeps_its_labels_and_order():
    causes = [Cause.DRAIN, Cause.FAULT, Cause.HEAT, Cause.SHORTAGE]
    assert [cause.word for cause in causes] == ["drain", "failing", "thermal", "power"]
    assert sorted(causes) == causes
    stored = b'{"cause":"overheating","detail":""}'
    assert msgspec.json.encode(msgspec.json.decode(stored, type=Reason)) == stored
