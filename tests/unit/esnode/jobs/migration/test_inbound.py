"""Tests the node that receives a migrating job, with the agent's real scheduler and job storage."""

import threading
from types import SimpleNamespace

import pytest
import trio

from cluster.base.durable import StorageError
from cluster.base.errors import Malformed, PeerFault
from cluster.base.structs import replace
from cluster.migration import messages
from cluster.migration.commands import WorkloadCommands
from cluster.migration.destination import TTL_SECONDS, Progress
from cluster.migration.ownership import OwnershipToken, digest_of, sign_ownership_token
from esnode.agent.assembly.migration import build_inbound
from esnode.federation.peers import PeerNode
from esnode.jobs.migration import admission
from esnode.jobs.migration.checkpoints.errors import CheckpointRefused
from esnode.jobs.migration.job_wire import encode_job, encode_owner
from esnode.jobs.migration.machine_wire import CAPACITY, decode_machine
from esnode.jobs.migration.outbound import MIGRATION
from esnode.jobs.model.job import InvalidJobTransition, Owner
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.placement.machine import NodeName
from esnode.model.job_states import Phase
from esnode.power.gate import PowerGate
from tests.support.builders.calls import answered
from tests.support.builders.job_backups import HOLDER, JOB, OWNER, job
from tests.support.builders.job_records import NOW, OTHER
from tests.support.harness.agent.ticked_agent import IDLE_GPU, TickedAgent

SPEC = JobSpec(name="train", command=("true",), gpu_count=1)
WORK = encode_job(job(SPEC), NOW)
SIGNATURE = b"s" * 64
ACCOUNTS = {0: "root", 1000: "ml"}


class Destination:
    """The destination node n2, with one GPU. Its only peer, n1, sends the requests."""

    def __init__(self, folder):
        agent = TickedAgent(folder)
        self.work = agent.node.work
        self.work.journal.load()
        self.work.started.set()
        self.work.deps.gate = PowerGate(reason="")
        self.scheduler = self.work.deps.scheduler
        self.scheduler.node = lambda: NodeName(id=HOLDER.hex(), name="n2", rack="r1")
        agent.tick(replace(IDLE_GPU, identity=replace(IDLE_GPU.identity, name="NVIDIA H100")))
        self.source = PeerNode(node_id=OWNER, name="n1", rack="r1")
        self.events, self.fetches, self.now = [], [], 0.0
        peers = SimpleNamespace(
            own=lambda: PeerNode(node_id=HOLDER, name="n2", rack="r1"),
            others=lambda: [self.source],
            operator_commands=WorkloadCommands,
            name_of=lambda node: "n1",
            is_signed=lambda token: token.signature == SIGNATURE,
        )
        receiver = SimpleNamespace(
            staging=self, fetch=self.fetches.append, progress_of=lambda job, digest: Progress()
        )
        self.inbound = build_inbound(
            agent.node.config,
            self.work,
            self.scheduler,
            peers,
            receiver,
            lambda kind, *_: self.events.append(kind),
        )
        self.inbound.clock = lambda: self.now
        self.admission = self.inbound.admission
        self.admission.account = admission.LocalAccounts(own_uid=0, name_of=ACCOUNTS.get)

    def check_room(self, size_bytes):
        if size_bytes > 100:
            raise CheckpointRefused("no space")

    async def ask(self, request):
        reply = await answered(
            MIGRATION, self.inbound.answer_job, messages.encode_message(request), OWNER
        )
        return messages.decode_message(reply)

    async def reserve(self, work=WORK, job_id=JOB):
        """Return the refusal; empty if the GPU is reserved."""
        reply = await self.ask(messages.Reserve(job=job_id, epoch=1, decision="d", work=work))
        return "" if isinstance(reply, messages.Reserved) else reply.reason

    async def commit(self, signature=SIGNATURE):
        token = OwnershipToken(
            job=JOB,
            epoch=2,
            source=OWNER,
            destination=HOLDER,
            decision="d",
            work_digest=digest_of(WORK),
        )
        signed = sign_ownership_token(token, SimpleNamespace(sign=lambda message: signature))
        return await self.ask(messages.Commit(job=JOB, epoch=1, signed_token=signed, work=WORK))

    async def gate_reason(self, uid=1000):
        reply = await answered(
            CAPACITY, self.inbound.answer_machine, encode_owner(Owner(uid=uid, gid=uid))
        )
        return decode_machine(reply).gate_reason


@pytest.fixture
def node(tmp_path, mock_clock):
    """Return the node that receives jobs.

    Its clock is stopped, so that nothing times out on a busy machine.
    """
    return Destination(tmp_path)


async def test_accepted_job_is_persisted_once_and_takes_over_its_reservation(node, monkeypatch):
    was_reserved = []
    monkeypatch.setattr(
        type(node.scheduler),
        "expect",
        lambda scheduler, job_id: was_reserved.append(job_id in scheduler.kept),
    )
    node.work.wake = lambda: node.events.append("scheduled")
    assert await node.reserve() == ""

    for _ in range(2):
        assert isinstance(await node.commit(), messages.Accepted)
    await node.ask(messages.Settle(job=JOB, epoch=1))

    taken = node.work.find(JOB)
    assert (taken.phase, taken.epoch, taken.is_settled) == (Phase.QUEUED, 2, True)
    assert (node.events, node.fetches, was_reserved) == (["came", "scheduled"], [], [True])
    assert not node.scheduler.kept


async def test_job_that_arrives_during_a_shutdown_is_declined(node):
    assert await node.reserve() == ""

    await node.work.shut_down()

    assert await node.commit() == messages.Declined(
        job=JOB, epoch=1, reason="the node is shutting down"
    )
    assert (node.work.find(JOB).phase, node.events) == (Phase.DECLINED, ["declined"])
    assert await node.reserve(job_id=OTHER) == "the node is shutting down"


async def test_invalid_requests_change_nothing(node):
    with pytest.raises(PeerFault, match="not signed by its source"):
        await node.commit(b"x" * 64)
    with pytest.raises(Malformed, match="got a reply"):
        await node.ask(messages.Done(job=JOB, epoch=1))
    with pytest.raises(Malformed, match="invalid job id"):
        await node.reserve(job_id="short")
    assert await node.reserve(b"no job")

    assert not list(node.work.job_table)
    assert not node.scheduler.kept


@pytest.mark.parametrize("error", [StorageError, InvalidJobTransition])
async def test_decision_that_was_not_persisted_is_not_sent(node, monkeypatch, error):
    async def fail(*_):
        raise error("not written")

    monkeypatch.setattr(type(node.work.journal), "add", fail)

    with pytest.raises(PeerFault, match="not written"):
        await node.commit()
    assert node.events == []


async def test_node_without_a_journal_or_telemetry_offers_nothing(node):
    node.work.error = "the journal is damaged"
    for request in (node.commit, node.gate_reason):
        with pytest.raises(PeerFault, match="damaged"):
            await request()

    node.work.error, node.work.snapshot = "", None
    with pytest.raises(PeerFault, match="no telemetry"):
        await node.gate_reason()


async def test_capacity_says_why_a_users_job_would_not_start(node):
    assert await node.gate_reason() == ""
    node.work.stop_starting("no cap")
    assert await node.gate_reason() == "no cap"
    assert "blocked on the node: no cap" in await node.reserve()
    assert "does not exist" in await node.gate_reason(uid=7)
    assert node.admission.unknown_users() == ["user 7"]
    await node.work.shut_down()
    assert "shutting down" in await node.gate_reason(uid=7)


async def test_reserved_gpu_is_refused_to_others_until_the_reservation_expires(node):
    assert await node.reserve() == ""
    assert await node.reserve(job_id=OTHER)

    node.now += TTL_SECONDS

    assert await node.reserve(job_id=OTHER) == ""


async def test_preemption_is_offered_only_if_it_is_needed_and_wanted(node, monkeypatch):
    monkeypatch.setattr(type(node.scheduler), "promise_room", lambda *_: ["no victim"])
    urgent = encode_job(job(SPEC), NOW, is_room_wanted=True)

    assert await node.reserve(urgent) == ""
    assert await node.reserve(WORK, OTHER) != "no victim"
    assert await node.reserve(urgent, OTHER) == "no victim"


@pytest.mark.parametrize(
    ("is_live", "age", "is_kept"), [(True, 1, True), (False, 1, False), (True, TTL_SECONDS, False)]
)
async def test_abandoned_reservation_is_released(node, mock_clock, is_live, age, is_kept):
    await node.reserve()
    node.source, node.now = replace(node.source, is_live=is_live), age
    mock_clock.autojump_threshold = 0

    with trio.move_on_after(30):
        await node.inbound.run()

    assert bool(node.scheduler.kept) == is_kept


@pytest.mark.parametrize(("saved_bytes", "refusal"), [(100, ""), (101, "no space")])
async def test_checkpoint_is_fetched_only_if_it_fits(node, saved_bytes, refusal):
    assert await node.reserve(encode_job(job(SPEC), NOW, (), saved_bytes)) == refusal

    await node.ask(
        messages.Stage(
            job=JOB,
            epoch=1,
            digest=bytes(32),
            manifest_bytes=1,
            data_bytes=1,
            entries_count=1,
            token=bytes(32),
        )
    )

    assert len(node.fetches) == (0 if refusal else 1)


@pytest.mark.parametrize(
    ("changes", "refusal"),
    [
        ({"nodes": ("n2",)}, ""),
        ({"nodes": (HOLDER.hex(),)}, ""),
        ({"nodes": ("n3",)}, "placement.nodes"),
        ({"racks": ("r1",)}, ""),
        ({"racks": ("r2",)}, "placement.racks"),
        ({"gpu_count": 2}, "suitable GPUs on the destination: 1"),
    ],
)
async def test_placement_and_hardware_must_match(node, changes, refusal):
    reason = await node.admission.preflight(OWNER, encode_job(job(replace(SPEC, **changes)), NOW))

    assert refusal in reason
    assert bool(reason) == bool(refusal)


@pytest.mark.parametrize(
    ("takes", "uid", "user", "refusal"),
    [
        ("none", 1000, "ml", "rejects remote jobs"),
        ("users", 0, "root", "run as root"),
        ("all", 0, "root", ""),
        ("users", 1000, "ada", "ada on the source but ml"),
    ],
)
async def test_user_must_be_allowed_and_the_same(node, takes, uid, user, refusal):
    node.admission.takes = takes

    reason = await node.reserve(
        encode_job(job(SPEC, owner=Owner(uid=uid, gid=uid, user=user)), NOW)
    )

    assert refusal in reason
    assert bool(reason) == bool(refusal)


@pytest.mark.parametrize(
    ("check", "refusal"),
    [("user", "lookup of user"), ("files", "timed out"), ("disk", "timed out")],
)
async def test_hung_check_refuses_a_job_that_passed_before(
    node, mock_clock, monkeypatch, check, refusal
):
    work = encode_job(job(SPEC), NOW, (), 1)
    assert await node.admission.preflight(OWNER, work) == ""
    released = threading.Event()
    token = trio.lowlevel.current_trio_token()

    def hang(*_):
        token.run_sync_soon(mock_clock.jump, admission.FILES_SECONDS)
        released.wait(20)

    if check == "user":
        node.admission.account = admission.LocalAccounts(own_uid=0, name_of=hang)
    elif check == "files":
        monkeypatch.setattr(admission, "why_not_runnable", hang)
    else:
        node.admission.check_room = hang
    reason = await node.reserve(work)
    released.set()

    assert refusal in reason


async def test_results_of_the_latest_checks_are_kept(node, monkeypatch):
    monkeypatch.setattr(admission, "CACHE_ENTRIES_MAX", 2)
    works = [encode_job(job(SPEC), NOW, (f"/missing/{number}",)) for number in range(3)]
    for number in (0, 1, 0, 2):
        await node.admission.check_files(works[number])
    assert [bool(node.admission.why_never(OWNER, work)) for work in works] == [True, False, True]

    for uid in (1, 2, 3):
        await node.gate_reason(uid)
    assert node.admission.unknown_users() == ["user 1", "user 2"]
    assert "lookup" in node.admission.why_not_as(Owner(uid=1, gid=1))
    assert "does not exist" in node.admission.why_not_as(Owner(uid=2, gid=2))
