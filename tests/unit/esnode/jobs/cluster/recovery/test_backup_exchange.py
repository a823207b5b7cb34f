"""Each node sends backups of its jobs' descriptions to peers, so that the jobs survive its death.

Tests that exchange between nodes that are connected in memory, on a virtual clock.
"""

import stat
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from cluster.base.errors import PeerFault
from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.migration.cancellation import NO_NODE
from cluster.migration.commands import Reclaim, WorkloadCommands
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.jobs.cluster.queries.held_rows import held_job
from esnode.jobs.cluster.recovery import backup_store
from esnode.jobs.cluster.recovery.backup_sender import BackupSender
from esnode.jobs.cluster.recovery.backup_store import BackupStore
from esnode.jobs.cluster.recovery.backups import BACKUP, CLOSINGS, encode_backup
from esnode.jobs.cluster.recovery.ownership_wire import OWNERSHIP
from esnode.jobs.cluster.recovery.reclaim import OwnershipMonitor
from esnode.jobs.cluster.recovery.recovery import BACKUPS, HeldBackup, RecoveryPlanner
from esnode.jobs.cluster.recovery.stranded import STRANDED, answer_stranded
from esnode.jobs.model.records import Result, StopPurpose, StopRequested
from esnode.jobs.model.spec import KEYS
from esnode.jobs.model.state import JobTable
from esnode.model.job_states import Phase
from tests.support.builders.calls import answered
from tests.support.builders.job_backups import HOLDER, JOB, OTHER, OWNER, SPEC, backup, job, stopped


@pytest.fixture(autouse=True)
def threads_run_inline(monkeypatch):
    """Run thread calls inline, because virtual time would pass while a real thread works."""

    async def run_sync(function, *arguments, **_):
        await trio.lowlevel.checkpoint()
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_sync)


class Node:
    """One node's code for sending and storing backups of job descriptions.

    This object also fakes the node's connection to its peers, and its checks of whether it can run
    a job.
    """

    def __init__(self, nodes, folder, node_id, name, rack):
        self.nodes, self.peer = nodes, PeerNode(node_id=node_id, name=name, rack=rack)
        self.refusal, self.received, self.reclaimed = "", b"", {}
        self.drained, self.archived = {}, []
        self.folder = folder / name
        self.folder.mkdir(exist_ok=True)
        unmetered = SimpleNamespace(energy_joules=None, tokens=None)
        self.work = SimpleNamespace(
            journal=SimpleNamespace(
                folder=self.folder,
                archive_later=self.archived.extend,
                is_to_be_archived=self.archived.__contains__,
            ),
            meter=SimpleNamespace(use_of=lambda job: unmetered),
            unix_now=lambda: 0.0,
            job_table=JobTable(),
            started=trio.Event(),
            wake=lambda: None,
            runners={},
        )
        self.work.started.set()
        self.ownership = OwnershipMonitor(
            work=self.work, peers=self, unix_clock=self.work.unix_now, notify=print
        )
        self.store = BackupStore(ownership=self.ownership, admission=self, roster=self.others)
        self.sender = BackupSender(work=self.work, peers=self)
        self.recovery = RecoveryPlanner(store=self.store, admission=self)

    def put(self, job):
        self.work.job_table.put(job)

    def own(self):
        return self.peer

    def others(self):
        return [node.peer for node in self.nodes.values() if node is not self]

    def has_others(self):
        return True

    def operator_commands(self):
        return WorkloadCommands(reclaimed=self.reclaimed, drained=self.drained)

    def name_of(self, node_id):
        return self.nodes[node_id].peer.name

    async def ask(self, node_id, kind, body):
        server = self.nodes[node_id]
        if not server.peer.is_live:
            raise PeerRequestFailed("down")
        call, handler = {
            BACKUPS.kind: lambda: (BACKUPS, server.recovery.answer),
            CLOSINGS.kind: lambda: (CLOSINGS, server.store.answer_closings),
            OWNERSHIP.kind: lambda: (OWNERSHIP, server.ownership.answer),
            STRANDED.kind: lambda: (STRANDED, partial(answer_stranded, server.ownership)),
            BACKUP.kind: lambda: (BACKUP, server.store.answer),
        }[kind]()
        if call is BACKUP:
            server.received += body
        return await answered(call, handler, body, self.peer.node_id)

    async def receive(self, sender, body):
        return await answered(BACKUP, self.store.answer, body, sender)

    async def resolve_user(self, uid):
        """Accept every user."""

    async def check_files(self, work):
        """Treat every path as existing."""

    def why_not_as(self, owner):
        return self.refusal

    def why_never(self, sender, work):
        return self.refusal

    def why_unsuitable(self, spec):
        return self.refusal


@asynccontextmanager
async def cluster(folder):
    """Yield the job's owner, a peer in another rack and a peer in its own."""
    nodes = {}
    for node_id, name, rack in ((OWNER, "n1", "r1"), (HOLDER, "n2", "r2"), (OTHER, "n3", "r1")):
        nodes[node_id] = Node(nodes, folder, node_id, name, rack)
    async with trio.open_nursery() as nursery:
        for node in nodes.values():
            nursery.start_soon(node.store.run)
            await node.store.loaded.wait()
        nursery.start_soon(nodes[OWNER].sender.run)
        yield nodes.values()
        nursery.cancel_scope.cancel()


def reclaim(to_node):
    return {JOB: Reclaim(job=JOB, epoch=1001, from_node=OWNER, to_node=to_node, evidence="")}


async def test_job_waits_until_another_rack_has_persisted_its_spec(tmp_path, autojump_clock):
    async with cluster(tmp_path) as (owner, holder, other):
        owner.put(job())
        assert JOB in owner.sender.why_waiting()

        await trio.sleep(10)

        assert owner.sender.why_waiting() == {}
        assert owner.sender.status(job()) == ("n2", "")
        assert other.received == b""
    (path,) = (holder.folder / "backups").iterdir()
    assert stat.S_IMODE(path.parent.stat().st_mode) == 0o700
    path.with_name("damaged").write_bytes(b"\xff")
    async with cluster(tmp_path) as (_, restarted, _):
        assert b"secret-command" in restarted.store.latest(JOB).work


@pytest.mark.parametrize(
    ("result", "is_archived"), [(Result.SUCCEEDED, True), (Result.FAILED, False), (None, False)]
)
async def test_source_archives_a_sent_job_only_once_it_is_over(
    tmp_path, autojump_clock, result, is_archived
):
    spec = replace(SPEC, checkpoint="none", environment=(("TOKEN", "secret"),))
    async with cluster(tmp_path) as (source, second, last):
        source.put(job(spec, phase=Phase.GONE, epoch=2, to_node=HOLDER.hex()))
        second.put(job(spec, phase=Phase.GONE, epoch=3, to_node=OTHER.hex()))
        last.put(job(spec, phase=Phase.ENDED if result else Phase.RUNNING, epoch=3, result=result))

        await trio.sleep(100)

        assert len(source.archived) == len(second.archived) == is_archived


async def test_backup_of_a_failed_job_is_closed_once_that_job_is_archived(tmp_path, autojump_clock):
    failed = stopped(result=Result.FAILED)
    async with cluster(tmp_path) as (owner, holder, _):
        owner.put(failed)
        await trio.sleep(10)
    async with cluster(tmp_path) as (owner, holder, _):  # the owner no longer knows the holder
        assert holder.store.latest(JOB).work
        owner.put(failed.archived())
        await trio.sleep(100)

        assert not holder.store.latest(JOB).work


async def test_refusing_peers_never_receive_the_spec(tmp_path, autojump_clock):
    async with cluster(tmp_path) as (owner, holder, other):
        holder.refusal = other.refusal = "no such user"
        owner.put(job())

        await trio.sleep(10)

        assert owner.sender.why_waiting() == {}
        assert owner.sender.status(job()) == ("", "no peer accepts the job (n2: no such user)")
        assert holder.store.latest(JOB).name == "train"
        assert b"secret-command" not in holder.received + other.received
        other.refusal = ""
        await trio.sleep(60)
        assert owner.sender.status(job()) == ("n3", "")


async def test_older_peers_are_said_to_need_an_upgrade(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setitem(KEYS, "notify", replace(KEYS["notify"], since=(99, 0)))
    async with cluster(tmp_path) as (owner, holder, other):
        refusal = "the destination rejects the job spec: notify: unknown field; did you mean name?"
        holder.refusal = other.refusal = refusal
        notifying = job(replace(SPEC, notifies=True))
        owner.put(notifying)

        await trio.sleep(10)

        reason = "no peer accepts the job (n2: the agent needs an upgrade for `notify`)"
        assert owner.sender.status(notifying) == ("", reason)


async def test_pinned_job_is_unprotected(tmp_path, autojump_clock):
    async with cluster(tmp_path) as (owner, holder, _):
        owner.put(job(replace(SPEC, is_pinned=True)))

        await trio.sleep(10)

        assert holder.store.latest(JOB).unprotected_reason == "the job is pinned to its node"
        assert b"secret-command" not in holder.received


@pytest.mark.parametrize(
    ("nodes", "reason"),
    [(("n1",), "may run only on n1 (--node"), (("n1", "n9"), "allows no reachable peer")],
)
async def test_unprotected_reason_names_the_placement(tmp_path, autojump_clock, nodes, reason):
    async with cluster(tmp_path) as (owner, holder, _):
        owner.put(job(replace(SPEC, nodes=nodes)))

        await trio.sleep(10)

        assert reason in holder.store.latest(JOB).unprotected_reason


async def test_held_job_names_its_node_in_the_recovery_command():
    held = HeldBackup(backup=backup(), has_spec=True)
    assert f"cluster recover {held.backup.node_name} --powered-off" in held_job(held).why


@pytest.mark.parametrize("has_other_holder", [False, True])
async def test_recovery_is_advised_only_if_a_holder_can_run_the_job(
    tmp_path, autojump_clock, has_other_holder
):
    async with cluster(tmp_path) as (owner, holder, source):
        source.refusal = "the job needs 1 GPUs; suitable GPUs on the destination: 0"
        source.put(job(phase=Phase.HANDED, to_node=OWNER.hex(), to_name="n1"))
        holder.refusal = "" if has_other_holder else "no such user"
        owner.put(job())
        await trio.sleep(10)
        owner.peer = replace(owner.peer, is_live=False)

        (held,) = await holder.recovery.held_jobs([OWNER])

        why = held_job(held).why
        assert ("cluster recover" in why) is has_other_holder
        assert (source.refusal in why) is not has_other_holder


@pytest.mark.parametrize(("stored_epoch", "epochs"), [(1, [3]), (3, [])])
async def test_outdated_backup_does_not_hide_a_job_that_was_sent_to_a_dead_node(
    tmp_path, autojump_clock, stored_epoch, epochs
):
    """A job migrates to a node, which dies before it has updated the job's backup on any peer.

    A recovery must still find the job, from the sending node's own record of the migration.
    """
    async with cluster(tmp_path) as (owner, sender, dead):
        owner.put(job(epoch=stored_epoch))
        await trio.sleep(10)
        assert sender.store.latest(JOB).epoch == stored_epoch
        sender.put(job(epoch=3, phase=Phase.HANDED, to_node=OTHER.hex(), to_name="n3"))
        dead.peer = replace(dead.peer, is_live=False)

        held = await sender.recovery.held_jobs([OTHER])

        assert [one.backup.epoch for one in held] == epochs


@pytest.mark.parametrize("phase", [Phase.QUEUED, Phase.ENDED])
async def test_recovered_job_is_not_held_before_its_backup_closes(tmp_path, autojump_clock, phase):
    async with cluster(tmp_path) as (owner, holder, other):
        owner.put(job())
        await trio.sleep(10)
        owner.peer = replace(owner.peer, is_live=False)
        holder.reclaimed = other.reclaimed = reclaim(HOLDER)
        assert len(await other.recovery.held_jobs([OWNER])) == 1

        holder.put(job(epoch=1001, phase=phase))

        assert await other.recovery.held_jobs([OWNER]) == []
        assert await holder.recovery.held_jobs([OWNER]) == []
        assert not holder.store.latest(JOB).is_closed


async def test_backup_is_replaced_when_its_holder_fails(tmp_path, autojump_clock):
    async with cluster(tmp_path) as (owner, holder, other):
        owner.put(job())
        await trio.sleep(10)

        holder.peer = replace(holder.peer, is_live=False)
        await trio.sleep(10)

        assert owner.sender.status(job()) == ("n3", "")
        assert other.store.latest(JOB).work

        holder.peer = replace(holder.peer, is_live=True)
        await trio.sleep(6)

        assert owner.sender.status(job()) == ("n2", ""), "the backup leaves the rack again"


async def test_backup_stays_in_the_rack_if_other_racks_refuse_it(tmp_path, autojump_clock):
    async with cluster(tmp_path) as (owner, holder, _):
        holder.refusal = "no such user"
        for number in range(10, 30):
            node_id = NodeId(bytes([number]) * 16)
            peer = owner.nodes[node_id] = Node(owner.nodes, tmp_path, node_id, f"n{number}", "r2")
            peer.peer = replace(peer.peer, is_healthy=False)
        owner.put(job())

        await trio.sleep(5.5)

        assert owner.sender.status(job()) == ("n3", "")
        assert holder.store.latest(JOB).unprotected_reason == "its only backup was on n3"
        assert b"secret-command" not in holder.received


STOP = StopRequested(
    job=JOB, epoch=1, at_unix_seconds=0.0, purpose=StopPurpose.END, by="ml", reason=""
)


@pytest.mark.parametrize("end", [{"phase": Phase.ENDED}, {"phase": Phase.STOPPING, "stop": STOP}])
async def test_end_is_recorded_while_the_holder_is_down_and_repeated_when_it_returns(
    tmp_path, autojump_clock, end
):
    async with cluster(tmp_path) as (owner, holder, other):
        owner.put(job())
        await trio.sleep(10)
        holder.peer = replace(holder.peer, is_live=False)
        owner.put(job(**end))
        owner.sender.wake()

        await trio.sleep(1)
        assert other.store.latest(JOB).is_closed
        await trio.sleep(5)
        holder.peer = replace(holder.peer, is_live=True)
        await trio.sleep(5)
        assert holder.store.latest(JOB).is_closed

        received = holder.received + other.received
        await trio.sleep(60)
        assert holder.received + other.received == received, "confirmed records are not repeated"


async def test_holder_asks_an_owner_as_soon_as_it_appears(tmp_path, autojump_clock):
    async with cluster(tmp_path) as (owner, holder, _):
        await holder.receive(OWNER, encode_backup(backup()))
        owner.peer = replace(owner.peer, is_live=False)
        await trio.sleep(5)
        owner.put(job(phase=Phase.ENDED))
        owner.peer = replace(owner.peer, is_live=True)

        await trio.sleep(2.1)

        assert holder.store.latest(JOB).is_closed


async def test_restarted_owner_closes_the_backup_of_a_job_that_just_ended(tmp_path, autojump_clock):
    async with cluster(tmp_path) as (owner, holder, _):
        owner.put(job())
        await trio.sleep(10.5)
        owner.put(job(phase=Phase.ENDED))

        with trio.move_on_after(1):
            await BackupSender(work=owner.work, peers=owner).run()

        assert holder.store.latest(JOB).is_closed


@pytest.mark.parametrize("is_holder_up", [True, False])
async def test_spec_is_dropped_after_the_job_ends(tmp_path, autojump_clock, is_holder_up):
    async with cluster(tmp_path) as (owner, holder, _):
        owner.put(job())
        await trio.sleep(10)
        holder.peer = replace(holder.peer, is_live=is_holder_up)
        owner.put(job(phase=Phase.ENDED))

        await trio.sleep(10)
        assert holder.store.latest(JOB).is_closed == is_holder_up
        await trio.sleep(30)

        (path,) = (holder.folder / "backups").iterdir()
        assert b"secret-command" not in path.read_bytes()


async def test_backup_of_another_nodes_job_is_refused(tmp_path, autojump_clock):
    async with cluster(tmp_path) as (_, holder, _):
        with pytest.raises(PeerFault, match="only its own jobs"):
            await holder.receive(OTHER, encode_backup(backup()))

        assert list(holder.store) == []


async def test_unwritable_backup_is_not_confirmed(tmp_path, autojump_clock):
    async with cluster(tmp_path) as (_, holder, _):
        (holder.folder / "backups").touch()

        refusal = await holder.receive(OWNER, encode_backup(backup()))

        assert (refusal, list(holder.store)) == (b"it cannot write the backup", [])


async def test_old_owner_cannot_close_the_backup_of_a_reclaimed_job(tmp_path, autojump_clock):
    async with cluster(tmp_path) as (_, holder, _):
        await holder.receive(OWNER, encode_backup(backup()))
        holder.reclaimed = reclaim(HOLDER)

        await holder.receive(OWNER, encode_backup(backup().closed()))

        assert holder.store.latest(JOB) == backup()


@pytest.mark.parametrize(
    ("target", "epoch", "is_held_back"),
    [(HOLDER, 2, True), (OTHER, 2, False), (HOLDER, 1002, False)],
)
async def test_job_that_arrives_after_its_reclaim_does_not_start(
    tmp_path, autojump_clock, target, epoch, is_held_back
):
    async with cluster(tmp_path) as (_, _, destination):
        destination.ownership.cleared.set()
        destination.reclaimed = reclaim(target)

        destination.put(job(epoch=epoch))

        assert (JOB in destination.ownership.why_waiting()) == is_held_back


async def planned(node):
    """Return the jobs that a recovery would find if the owner died now."""
    owner = node.nodes[OWNER]
    owner.peer = replace(owner.peer, is_live=False)
    plan = await node.recovery.plan([OWNER])
    owner.peer = replace(owner.peer, is_live=True)
    return plan["jobs"]


@pytest.mark.parametrize("has_run_since_start", [True, False], ids=["stop", "upgrade"])
async def test_stopped_job_has_a_backup_until_it_expires(
    tmp_path, autojump_clock, has_run_since_start
):
    async with cluster(tmp_path) as (owner, holder, other):
        if has_run_since_start:
            owner.put(job())
            await trio.sleep(10)
        else:
            await holder.receive(OWNER, encode_backup(backup().closed()))
        owner.put(stopped())

        await trio.sleep(100)

        assert owner.sender.status(stopped()) == ("n2", "")
        (plan,) = await planned(other)
        assert (plan["to_name"], plan["recovered_as"]) == ("n2", "stopped")
        received = holder.received + other.received
        await trio.sleep(600)
        assert holder.received + other.received == received

        del owner.work.job_table._jobs[JOB]
        owner.work.job_table._note_change()
        await trio.sleep(10)

        assert await planned(other) == []
        (path,) = (holder.folder / "backups").iterdir()
        assert b"secret-command" not in path.read_bytes()


async def test_holder_that_now_refuses_jobs_still_learns_of_the_stop(tmp_path, autojump_clock):
    async with cluster(tmp_path) as (owner, holder, other):
        owner.put(job())
        await trio.sleep(10)
        holder.refusal = other.refusal = "drained"
        owner.put(stopped())

        await trio.sleep(10)

        stored = holder.store.latest(JOB)
        assert (stored.stopped_state, b"secret-command" in stored.work) == ("stopped", True)


@pytest.mark.parametrize(
    "end",
    [{"result": Result.SUCCEEDED}, {"stop": replace(STOP, purpose=StopPurpose.CANCEL)}],
    ids=["succeeded", "cancelled"],
)
async def test_job_that_ends_for_good_during_its_stop_is_not_recovered(
    tmp_path, autojump_clock, end
):
    async with cluster(tmp_path) as (owner, _, other):
        owner.put(job(phase=Phase.STOPPING, stop=STOP, attempt=1))
        await trio.sleep(10)
        assert [plan["recovered_as"] for plan in await planned(other)] == ["stopped"]

        owner.put(stopped(**end))
        await trio.sleep(10)

        assert await planned(other) == []


async def test_resumed_job_waits_for_a_backup_that_would_start_it(tmp_path, autojump_clock):
    async with cluster(tmp_path) as (owner, _, other):
        owner.put(stopped())
        await trio.sleep(10)
        owner.put(job(attempt=1, resumes_count=1))
        assert JOB in owner.sender.why_waiting()

        await trio.sleep(10)

        assert owner.sender.why_waiting() == {}
        (plan,) = await planned(other)
        assert (plan["to_name"], plan["recovered_as"]) == ("n2", None)


async def test_stopped_jobs_have_a_limit_of_their_own(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr(backup_store, "STOPPED_PER_NODE_MAX", 1)
    monkeypatch.setattr(backup_store, "_OPEN_PER_NODE_MAX", 1)
    async with cluster(tmp_path) as (owner, holder, other):
        other.refusal = "no such user"
        owner.put(stopped(id="1" * 26))
        await trio.sleep(10)
        owner.put(job())
        await trio.sleep(10)
        assert owner.sender.status(job()) == ("n2", "")

        owner.put(stopped())
        await trio.sleep(10)

        assert "already holds 1 stopped jobs" in owner.sender.status(stopped())[1]
        assert not holder.store.latest(JOB).is_unfinished


async def test_removed_nodes_job_can_be_recovered_until_it_is_cancelled(
    tmp_path, autojump_clock, monkeypatch
):
    monkeypatch.setattr(backup_store, "_ORPHAN_SECONDS", 60)
    async with cluster(tmp_path) as (owner, holder, other):
        other.refusal = "no such user"
        owner.put(stopped())
        await trio.sleep(10)
        del holder.nodes[OWNER]

        await trio.sleep(300)
        assert holder.store.latest(JOB).work

        holder.reclaimed[JOB] = SimpleNamespace(epoch=1001, to_node=NO_NODE)
        await trio.sleep(300)
        assert not holder.store.latest(JOB).is_unfinished


ENDS = [job(phase=Phase.ENDED), job(phase=Phase.STOPPING, stop=STOP), stopped()]


@pytest.mark.parametrize("is_holder_up", [True, False])
@pytest.mark.parametrize("ended", ENDS)
async def test_stop_is_confirmed_once_a_peer_has_stored_it(
    tmp_path, autojump_clock, ended, is_holder_up
):
    async with cluster(tmp_path) as (owner, holder, other):
        owner.put(job())
        await trio.sleep(11)
        holder.peer = replace(holder.peer, is_live=is_holder_up)
        owner.put(ended)

        assert await owner.sender.confirm_stop(ended)

        assert (holder if is_holder_up else other).store.latest(JOB).is_closed


@pytest.mark.parametrize("ended", ENDS)
async def test_isolated_node_confirms_no_stop_and_waits_only_once(tmp_path, autojump_clock, ended):
    async with cluster(tmp_path) as (owner, holder, other):
        owner.put(job())
        await trio.sleep(11)
        for node in (holder, other):
            node.peer = replace(node.peer, is_live=False)
        assert await owner.sender.confirm_stop(job()), "a requeued job is meant to start again"
        owner.put(ended)

        assert not await owner.sender.confirm_stop(ended)
        with trio.fail_after(0.1):
            assert not await owner.sender.confirm_stop(ended)

        holder.peer = replace(holder.peer, is_live=True)
        await trio.sleep(10)
        assert await owner.sender.confirm_stop(ended)


@pytest.mark.parametrize("fault", ["none", "declared failed", "refuses", "hangs"])
async def test_many_stops_do_not_each_wait_for_a_faulty_holder(tmp_path, autojump_clock, fault):
    jobs = [job(id=f"{number:026}") for number in range(50)]
    request_seconds = 0.02

    async def answer(sender, body):
        if fault == "hangs":
            await trio.sleep_forever()
        raise PeerRequestFailed("connection refused")

    async with cluster(tmp_path) as (owner, holder, _):
        for queued in jobs:
            owner.put(queued)
        await trio.sleep(11)
        if fault != "none":
            holder.store = SimpleNamespace(answer=answer)
        holder.peer = replace(holder.peer, is_live=fault != "declared failed")
        started_at = trio.current_time()

        confirmed = []
        for queued in jobs:
            await trio.sleep(request_seconds)
            owner.put(replace(queued, phase=Phase.ENDED))
            confirmed.append(await owner.sender.confirm_stop(queued))

        assert trio.current_time() - started_at < len(jobs) * request_seconds + 10
        if fault != "hangs":  # a hung request delays the next batch, so those stops only warn
            assert confirmed[-1]


async def test_stop_does_not_examine_a_long_queue_again(tmp_path, autojump_clock, monkeypatch):
    jobs = [job(id=f"{number:026}") for number in range(120)]
    examined = []
    is_due = BackupSender._is_due

    def counted(sender, queued, *peers):
        examined.append(queued)
        return is_due(sender, queued, *peers)

    async with cluster(tmp_path) as (owner, holder, other):
        for queued in jobs:
            owner.put(queued)
        await trio.sleep(11)
        monkeypatch.setattr(BackupSender, "_is_due", counted)

        for queued in jobs[:10]:
            owner.put(replace(queued, phase=Phase.ENDED))
            assert await owner.sender.confirm_stop(queued)

        assert len(examined) <= len(jobs)
        holder.peer = replace(holder.peer, is_live=False)
        owner.sender.wake()
        await trio.sleep(0.1)
        assert other.store.latest(jobs[-1].id).work


@pytest.mark.parametrize("is_older", [False, True])
async def test_ends_of_a_sweep_are_persisted_together(
    tmp_path, autojump_clock, monkeypatch, is_older
):
    async def refuse(*_):
        raise PeerRequestFailed("unknown request")

    sweep = [replace(job(), id=f"{number:026}") for number in range(120)]
    async with cluster(tmp_path) as (owner, _, _):
        for queued in sweep:
            owner.put(queued)
        await trio.sleep(10)
        monkeypatch.setattr(BackupStore, "answer_closings" if is_older else "answer", refuse)
        for queued in sweep:
            owner.put(replace(queued, phase=Phase.ENDED, is_final=True))

        assert all([await owner.sender.confirm_stop(queued) for queued in sweep])
    async with cluster(tmp_path) as (_, restarted, _):
        assert [backup.is_final for backup in restarted.store] == [True] * len(sweep)


async def test_forgotten_stopped_jobs_do_not_keep_out_a_later_one(
    tmp_path, autojump_clock, monkeypatch
):
    monkeypatch.setattr(backup_store, "STOPPED_PER_NODE_MAX", 1)
    old, new = stopped(id="1" * 26, ended_unix_seconds=10.0), stopped(ended_unix_seconds=20.0)
    async with cluster(tmp_path) as (owner, holder, other):
        other.refusal = "no such user"
        for state in (old, job(), new):
            owner.put(state)
            await trio.sleep(10)

        assert owner.sender.status(new) == ("n2", "")
        assert holder.store.latest(JOB).work
        assert "already holds 1 stopped jobs" in owner.sender.status(old)[1]
        assert not holder.store.latest(old.id).is_unfinished


@pytest.mark.parametrize("is_closing_lost", [False, True])
async def test_cancelling_a_stopped_job_closes_its_backup(
    tmp_path, autojump_clock, is_closing_lost
):
    async with cluster(tmp_path) as (owner, holder, other):
        other.refusal = "no such user"
        owner.put(stopped())
        await trio.sleep(10)
        owner.put(stopped(stop=replace(STOP, purpose=StopPurpose.CANCEL)))
        if is_closing_lost:
            owner.sender._sent.clear()
        owner.sender.wake()

        await trio.sleep(300 if is_closing_lost else 5)

        assert not holder.store.latest(JOB).is_unfinished


@pytest.mark.parametrize(("drained", "holder"), [([HOLDER], "n3"), ([HOLDER, OTHER], "n2")])
async def test_drained_peer_is_the_last_choice(tmp_path, autojump_clock, drained, holder):
    async with cluster(tmp_path) as (owner, *_):
        owner.drained = dict.fromkeys(drained, "repair")
        owner.put(job())
        await trio.sleep(10)

        assert owner.sender.status(job()) == (holder, "")


@pytest.mark.parametrize(("old", "holder"), [([HOLDER], "n3"), ([HOLDER, OTHER], "n2")])
async def test_unsupported_peer_holds_a_backup_only_if_no_other_can(
    tmp_path, autojump_clock, old, holder
):
    async with cluster(tmp_path) as (owner, *_):
        for node in map(owner.nodes.get, old):
            node.peer = replace(node.peer, why_unsupported="its agent is older than 0.13.0")
        owner.put(job())
        await trio.sleep(10)

        assert owner.sender.status(job()) == (holder, "")


async def test_job_that_already_runs_on_a_peer_is_not_recovered(tmp_path, autojump_clock):
    """A job that already runs on a peer is not recovered.

    The dead node's backup is outdated, so a recovery would run a second copy.
    """
    async with cluster(tmp_path) as (owner, holder, other):
        owner.put(job())
        await trio.sleep(30)
        assert len(await planned(holder)) == 1

        other.put(job(epoch=2))

        assert await planned(holder) == []


async def test_only_the_newest_failed_jobs_that_will_expire_have_a_backup(
    tmp_path, autojump_clock, monkeypatch
):
    monkeypatch.setattr(backup_store, "STOPPED_PER_NODE_MAX", 1)
    failed = {"spec": replace(job().spec, checkpoint="none"), "result": Result.FAILED}
    old = stopped(id="1" * 26, ended_unix_seconds=10.0, **failed)
    new = stopped(ended_unix_seconds=20.0, **failed)
    async with cluster(tmp_path) as (owner, holder, other):
        for state in (old, new):
            owner.put(state)
            await trio.sleep(10)

        assert owner.sender.status(new)[0]
        assert owner.sender.status(old) == ("", "the node has 1 newer failed jobs")
        for peer in (holder, other):
            assert not any(one.is_unfinished for one in peer.store if one.job == old.id)
