"""A member admits nodes that ask to join at the same time together, and signs only once for them
all.
"""

from pathlib import Path

import pytest
import trio

from cluster.base.files import node_folder
from cluster.gossip.messages import Address
from cluster.identity.admission import SignedAdmission
from cluster.identity.operator_records import NodeRevoked, SignedRecord
from cluster.membership.peer import Effect, PersistRecords
from cluster.membership.records import (
    Chain,
    MembershipRecord,
    SyncRequest,
    decode_membership_records,
    encode_request,
)
from cluster.node.factory import chain_of
from cluster.node.host import SYNC_RPC, ClusterHost
from cluster.transport.connection import StreamRefused
from cluster.transport.stream import StreamClient
from cluster.transport.stream_frames import Hello
from cluster.transport.tls import client_context
from tests.support.harness.cluster.hosts import Cluster, HostState, boottime_seconds, until


def slow_clock() -> float:
    """A clock at a tenth of real speed, so that a batch stays open even on a busy machine."""
    return boottime_seconds() / 10


async def ask_for_all(machine: HostState, address: Address) -> tuple[MembershipRecord, ...]:
    """Ask a member for all certificates and signed statements of the cluster, as a
    new node does.
    """
    chain = chain_of(machine.keys)

    def introduce(seen: Address) -> Hello:
        return Hello(
            certificate=chain.node_der,
            issuer_certificate=chain.issuer_der,
            advertised=Address(""),
            seen=seen,
        )

    context = client_context(node_folder(machine.folder), machine.keys.authority)
    client = StreamClient(context=context, introduce=introduce)
    answer = await client.ask(address, SYNC_RPC, encode_request(SyncRequest()))
    return decode_membership_records(answer.parts)


async def test_rejected_join_is_answered_without_batching_delay(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    first, late = cluster.enrol("n1", may_found=True), cluster.enrol("n2", needs_approval=True)

    # With this clock, a batching delay would never end.
    async with first.running(clock=lambda: 0.0) as founder:
        with pytest.raises(StreamRefused, match="is waiting for an operator's approval"):
            await ask_for_all(late, founder.address)


async def test_batched_nodes_learn_each_other_in_the_first_response(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    first = cluster.enrol("n1", may_found=True)
    alone, *crowd = (cluster.enrol(name) for name in ("n2", "n3", "n4", "n5"))
    answers: dict[str, set[Chain]] = {}
    signatures: dict[str, set[bytes]] = {}

    async def ask(machine: HostState, founder: ClusterHost) -> None:
        records = await ask_for_all(machine, founder.address)
        name = machine.keys.identity.name
        answers[name] = {one for one in records if isinstance(one, Chain)}
        signatures[name] = {one.signature for one in records if isinstance(one, SignedAdmission)}

    async with first.running(clock=slow_clock) as founder:
        await ask(alone, founder)
        async with trio.open_nursery() as nursery:
            for machine in crowd:
                nursery.start_soon(ask, machine, founder)

    everybody = {chain_of(machine.keys) for machine in (first, alone, *crowd)}
    assert answers["n2"] == {chain_of(machine.keys) for machine in (first, alone)}
    assert answers["n3"] == answers["n4"] == answers["n5"] == everybody
    assert len(signatures["n5"]) == 3, "of the first, of n2, and of the other three together"


async def test_node_revoked_while_waiting_receives_only_the_revocation(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    first = cluster.enrol("n1", may_found=True)
    alone, victim = cluster.enrol("n2"), cluster.enrol("n3")
    answers: list[MembershipRecord] = []

    async def ask(founder: ClusterHost) -> None:
        answers.extend(await ask_for_all(victim, founder.address))

    async with first.running(clock=slow_clock) as founder:
        await ask_for_all(alone, founder.address)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask, founder)
            await until(lambda: founder.stream_server.connections_total["met"] == 2)
            introduced = cluster.introduce_operator()
            revoked = cluster.say(NodeRevoked(node_id=victim.keys.identity.node_id))
            assert founder.submit_operator_record(introduced) is None
            assert founder.submit_operator_record(revoked) is None
            assert not answers

    assert all(isinstance(one, SignedRecord) for one in answers)
    assert set(answers) == {introduced, revoked}


async def test_node_revoked_at_admission_receives_only_the_revocation(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    first, victim = cluster.enrol("n1", may_found=True), cluster.enrol("n2")
    victim_id = victim.keys.identity.node_id
    said = [cluster.introduce_operator(), cluster.say(NodeRevoked(node_id=victim_id))]

    class Operator(list[Effect]):
        """Records a node's actions, and acts as an operator at the moment when the node admits a
        new member.
        """

        def append(self, effect: Effect) -> None:
            records = effect.records if isinstance(effect, PersistRecords) else ()
            admissions = (one.record for one in records if isinstance(one, SignedAdmission))
            if any(one.node_id == victim_id for one in admissions):
                assert [founder.submit_operator_record(one) for one in said] == [None, None]

    first.received = Operator()
    async with first.running(clock=slow_clock) as founder:
        answers = await ask_for_all(victim, founder.address)

    assert set(answers) == set(said)
