"""What becomes of a waiting job whose predecessor is silent, lost, or stopped for good."""

import random
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.jobs.cluster.queue.predecessor_watch import PredecessorWatch
from esnode.jobs.cluster.recovery.ownership_wire import PeerJobRecord
from esnode.jobs.model.ids import make_job_id
from esnode.jobs.model.records import Submitted
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.model.state import JobTable
from esnode.jobs.model.stored_spec import encode_stored_spec
from esnode.jobs.placement.cluster_side import Standalone
from esnode.model.job_states import Phase

FIRST, JOB = (make_job_id(0.0, random.Random(seed)) for seed in range(2))
PEERS = [
    PeerNode(node_id=NodeId(bytes([number]) * 16), name=f"n{number}", rack="r", is_live=True)
    for number in (1, 2)
]
DOWN = PeerRequestFailed("the node is down", code="down")


def record(phase, epoch=1, **fields):
    return {FIRST: PeerJobRecord(job=FIRST, epoch=epoch, phase=phase, reclaimed_epoch=0, **fields)}


def watching(field, replies, *, has_backup=False, predecessors=FIRST):
    """Return the watch of one waiting job. Each peer always gives the same reply."""
    spec = encode_stored_spec(spec_of({"name": "a", "command": ["true"], field: predecessors}))
    times = {"at_unix_seconds": 1.0, "waits_since_unix_seconds": 1.0}
    table = JobTable([Submitted(job=JOB, epoch=1, spec=spec, uid=1, gid=1, **times)])

    async def change_queued(record_of):
        table.apply(record_of(table.get(JOB)))

    async def records_of(peers, jobs):
        return {peer.node_id: reply for peer, reply in zip(PEERS, replies, strict=True)}

    async def held_jobs(nodes):
        return [SimpleNamespace(backup=SimpleNamespace(job=FIRST, node_name="n3"))] * has_backup

    async def find_name(job):
        return "first"

    work = SimpleNamespace(
        job_table=table,
        started=trio.Event(),
        change_queued=change_queued,
        unix_now=lambda: 2.0,
        deps=SimpleNamespace(cluster=Standalone()),
    )
    work.started.set()
    commands = SimpleNamespace(reclaimed={})
    cluster = SimpleNamespace(own=lambda: PEERS[0], operator_commands=lambda: commands)
    return PredecessorWatch(
        work=work,
        ownership=SimpleNamespace(peers=cluster, records_of=records_of, own_records=lambda _: []),
        roster=lambda: PEERS,
        held_jobs=held_jobs,
        find_name=find_name,
        clock=trio.current_time,
    )


def fate(field, replies, *, has_backup=False):
    """Watch a job for two minutes."""
    watch = watching(field, replies, has_backup=has_backup)

    async def run():
        with trio.move_on_after(120):
            await watch.run()

    trio.run(run, clock=trio.testing.MockClock(autojump_threshold=0))
    job = watch.work.job_table.get(JOB)
    if job.phase is Phase.ENDED:
        return str(job.result)
    return "waits" if job.awaits_predecessors else "starts"


@pytest.mark.parametrize(
    ("replies", "after", "after_any"),
    [
        ([{}, {}], "failed", "starts"),
        ([record("gone", 2), {}], "failed", "starts"),
        ([record("gone", 2), DOWN], "waits", "waits"),
        ([record("gone", 2), record("ended", 2, result="succeeded")], "starts", "starts"),
        ([record("ended", result="failed"), record("running", 5)], "waits", "waits"),
        ([record("ended", result="interrupted"), {}], "waits", "waits"),
        ([record("ended", result="stopped", is_final=True), {}], "failed", "starts"),
        ([record("ended", result="stopped"), {}], "waits", "waits"),
        ([record("ended", result="stopped", is_at_limit=True), {}], "waits", "starts"),
    ],
)
def test_only_the_latest_owners_record_or_a_lasting_absence_ends_a_wait(replies, after, after_any):
    assert (fate("after", replies), fate("after_any", replies)) == (after, after_any)


async def test_outcomes_are_stored_once_a_minute_and_at_the_release(autojump_clock):
    others = [make_job_id(0.0, random.Random(seed)) for seed in range(10, 110)]
    rows = {
        job: PeerJobRecord(job=job, epoch=1, phase="running", reclaimed_epoch=0) for job in others
    }
    watch = watching("after", [rows, {}], predecessors=others)
    table = watch.work.job_table
    revision = table.revision

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch.run)
        for job in others:
            rows[job] = replace(rows[job], phase="ended", result="succeeded")
            await trio.sleep(3)
            del rows[job]  # it expires before its outcome is stored
        nursery.cancel_scope.cancel()

    assert table.get(JOB).is_eligible
    assert table.revision - revision <= 300 / 60 + 1


def test_a_job_waits_for_the_recovery_of_a_removed_nodes_job():
    assert fate("after_any", [{}, {}], has_backup=True) == "waits"


@pytest.mark.parametrize("is_local", [False, True])
async def test_the_predecessor_is_named_before_the_first_check(is_local):
    watch = watching("after", [record("running"), {}])
    if is_local:
        spec = encode_stored_spec(spec_of({"name": "first", "command": ["true"]}))
        times = {"at_unix_seconds": 1.0, "waits_since_unix_seconds": 1.0}
        watch.work.job_table.apply(Submitted(job=FIRST, epoch=1, spec=spec, uid=1, gid=1, **times))

    assert await watch.first_unknown([FIRST]) == ""

    assert watch.why_waiting() == {JOB: f"waits for first ({FIRST})"}


@pytest.mark.parametrize(("count", "named_count"), [(2, 2), (9, 5)])
def test_reason_names_several_predecessors(count, named_count):
    others = [make_job_id(0.0, random.Random(seed)) for seed in range(10, 10 + count)]

    reason = watching("after", [{}, {}], predecessors=others).why_waiting()[JOB]

    assert reason.startswith(f"waits for {count} jobs, such as ")
    assert sum(other in reason for other in others) == named_count
