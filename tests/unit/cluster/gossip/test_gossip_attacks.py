"""A malicious member cannot harm the other nodes through gossip.

It tries forged and replayed messages, floods, and telling different peers different things.
"""

import random
from collections import Counter

import pytest

from cluster.base.ids import ClusterId, NodeId
from cluster.base.members import MemberState
from cluster.base.signatures import SIGNATURE_BYTES
from cluster.gossip.envelope import DropReason
from cluster.gossip.inputs import PortUnreachable
from cluster.gossip.member_identity import MemberIdentity
from cluster.gossip.messages import (
    Address,
    Application,
    MemberRecord,
    Message,
    Ping,
    StatementKind,
    Version,
)
from cluster.gossip.statements import member_body
from simulations import faults
from simulations.forgery import claim, datagram, forged, member_record, statement
from simulations.observations import AllSee, changes_to, status_of, view_of
from tests.support.harness.cluster.gossip_stories import joined

OTHER_CLUSTER = ClusterId(b"some-other-one!!")


def test_forged_member_record_is_rejected() -> None:
    fleet = joined(6)
    victim, thief, observer = fleet.nodes[1], fleet.nodes[2], fleet.nodes[3]
    record = MemberRecord(
        name=victim.introduction.name, rack=victim.introduction.rack, addresses=(thief.address,)
    )
    own = statement(
        StatementKind.MEMBER, Version(epoch=9, sequence=9), member_body(record), thief.signer
    )
    raised = forged(own, victim.node_id)

    fleet.inject(observer, datagram([raised], thief.node_id))

    seen = view_of(fleet, observer).get(victim.node_id)
    assert seen is not None
    assert seen.version == Version(epoch=1, sequence=1)
    assert observer.effect_log.rejected[DropReason.SIGNATURE] == 1


def test_accusation_does_not_raise_the_accused_nodes_version() -> None:
    fleet = joined(6)
    victim, thief = fleet.nodes[1], fleet.nodes[2]
    high = Version(epoch=2**64 - 1, sequence=2**64 - 1)

    for node in fleet.nodes:
        if node is not thief:
            fleet.inject(node, datagram([claim(thief, victim, high)], thief.node_id))
    fleet.run_for(2.0)

    assert {status_of(fleet, node, victim) for node in fleet.nodes if node is not victim} == {
        MemberState.ALIVE
    }
    assert view_of(fleet, victim).version == Version(epoch=1, sequence=1)


def test_one_false_accuser_cannot_mark_a_node_failed() -> None:
    fleet = joined(10)
    liar, victim = fleet.nodes[2], fleet.nodes[1]

    for kind in (StatementKind.SUSPECT, StatementKind.FAILED):
        lie = claim(liar, victim, view_of(fleet, victim).version, kind)
        for node in fleet.nodes:
            fleet.inject(node, datagram([lie], liar.node_id))
    fleet.run_for(15.0)

    assert changes_to(fleet, MemberState.FAILED) == []
    assert {status_of(fleet, node, victim) for node in fleet.nodes if node is not victim} == {
        MemberState.ALIVE
    }


def test_suspected_node_refutes_with_a_higher_version() -> None:
    fleet = joined(10)
    liar, victim = fleet.nodes[2], fleet.nodes[1]
    before = view_of(fleet, victim).version

    lie = claim(liar, victim, before)
    fleet.inject(fleet.nodes[5], datagram([lie], liar.node_id))
    fleet.run_for(0.5)

    assert view_of(fleet, victim).version == before.next()
    assert all(
        seen is not None and seen.version == before.next()
        for node in fleet.nodes
        if node is not victim
        for seen in [view_of(fleet, node).get(victim.node_id)]
    )


def test_member_accusing_over_half_the_cluster_is_ignored() -> None:
    fleet = joined(10)
    liar, observer = fleet.nodes[2], fleet.nodes[5]
    lies: list[Message] = [
        claim(liar, victim, Version(epoch=1, sequence=1), StatementKind.FAILED)
        for victim in fleet.nodes
        if victim not in (liar, observer)
    ]

    for lie in lies:
        fleet.inject(observer, datagram([lie], liar.node_id))

    suspects = [
        one for one in view_of(fleet, observer).members if one.status is MemberState.SUSPECT
    ]
    assert len(suspects) == 5


def test_replayed_datagram_is_dropped_before_signature_check() -> None:
    fleet = joined(3)
    observer = fleet.nodes[0]
    taken: list[bytes] = []
    fleet.hooks.sent.append(
        lambda _, to, data: taken.append(data) if to == observer.address else None
    )
    fleet.run_for(2.0)
    signed = [data for data in taken if data[0] == 0xE1]
    before = view_of(fleet, observer).checks_total

    for data in signed:
        fleet.inject(observer, data)

    assert observer.effect_log.rejected[DropReason.REPLAYED] == len(signed) > 0
    assert view_of(fleet, observer).checks_total == before


def test_restarted_observer_rejects_replayed_datagrams() -> None:
    fleet = joined(4)
    observer, subject = fleet.nodes[0], fleet.nodes[1]
    old = member_record(subject, Version(epoch=1, sequence=1))
    fleet.ask(subject, lambda core, now: core.move((Address("10.0.0.1:1"),), now))
    fleet.run_for(40.0)
    for node in fleet.nodes:
        faults.crash(node, is_host_up=True)

    fleet.start(observer)
    fleet.introduce_all()
    fleet.inject(observer, datagram([old], subject.node_id))

    assert observer.effect_log.rejected[DropReason.REPLAYED] == 1
    assert view_of(fleet, observer).get(subject.node_id) is None


def test_application_message_is_delivered_once_despite_replay() -> None:
    fleet = joined(4)
    sender, observer = fleet.nodes[1], fleet.nodes[0]
    taken: list[bytes] = []
    fleet.hooks.sent.append(
        lambda _, to, data: taken.append(data) if to == observer.address else None
    )
    message = Application(channel=1, priority=0, payload=b"cap me at 300 W")
    fleet.ask(sender, lambda core, now: core.send_application(observer.node_id, message, now))
    fleet.run_for(0.1)
    recorded = taken[0]
    first = [one.message for one in observer.effect_log.delivered]

    faults.crash(observer, is_host_up=True)
    observer.effect_log.delivered.clear()
    fleet.start(observer, [sender])
    fleet.introduce_all()
    fleet.inject(observer, recorded, sender.address)
    fleet.run_for(3.0)
    fleet.inject(observer, recorded, sender.address)

    assert first == [message]
    assert observer.effect_log.delivered == []
    assert observer.effect_log.rejected[DropReason.UNANCHORED] == 1
    fleet.ask(sender, lambda core, now: core.send_application(observer.node_id, message, now))
    fleet.run_for(0.1)
    assert [one.message for one in observer.effect_log.delivered] == [message]


def test_equivocating_member_is_quarantined_cluster_wide() -> None:
    fleet = joined(6)
    twin = fleet.nodes[1]
    version = Version(epoch=1, sequence=2)
    other = statement(
        StatementKind.MEMBER,
        version,
        member_body(
            MemberRecord(
                name=twin.introduction.name,
                rack=twin.introduction.rack,
                addresses=(Address("10.6.6.6:7947"),),
            )
        ),
        twin.signer,
    )
    faults.crash(twin, is_host_up=False)

    fleet.inject(fleet.nodes[2], datagram([member_record(twin, version)], twin.node_id))
    fleet.inject(fleet.nodes[3], datagram([other], twin.node_id))
    fleet.run_for(3.0)

    observers = [node for node in fleet.nodes if node is not twin]
    assert all(len(node.effect_log.equivocated) == 1 for node in observers)
    assert {len(node.effect_log.equivocated[0].proof) for node in observers} == {2}
    seen = [view_of(fleet, node).get(twin.node_id) for node in observers]
    assert all(one is not None and one.is_quarantined for one in seen)
    assert len({view_of(fleet, node).digest for node in observers}) == 1


def test_a_record_that_contradicts_its_certificate_is_dropped() -> None:
    fleet = joined(3)
    mover, observer = fleet.nodes[1], fleet.nodes[0]
    lie = member_record(mover, Version(epoch=1, sequence=5), rack="r99")

    fleet.inject(observer, datagram([lie], mover.node_id))

    assert observer.effect_log.rejected[DropReason.CONTRADICTS_CERTIFICATE] == 1


@pytest.mark.slow
def test_removal_reaches_all_nodes_within_a_second() -> None:
    fleet = joined(50)
    bad = fleet.nodes[4]
    others = [node for node in fleet.nodes if node is not bad]
    record = b"an operator's record"
    fleet.removals[record] = bad.node_id
    fleet.network.change(loss_ratio=0.1)

    fleet.obey(fleet.nodes[0], record)
    fleet.run_for(1.0)
    reported = [status_of(fleet, node, bad) for node in others]
    received = Counter(node.effect_log.rejected[DropReason.EXCLUDED] > 0 for node in others)
    fleet.run_for(3.0)

    assert reported == [MemberState.REMOVED] * 49
    assert received[True] > 0
    assert {status_of(fleet, node, bad) for node in others} == {MemberState.REMOVED}
    assert len({view_of(fleet, node).digest for node in others}) == 1


def test_partitioned_node_learns_of_a_removal_after_reconnecting() -> None:
    fleet = joined(10)
    lone, bad = fleet.nodes[7], fleet.nodes[4]
    record = b"an operator's record"
    fleet.removals[record] = bad.node_id
    faults.cut_off(fleet, [lone])

    fleet.obey(fleet.nodes[0], record)
    fleet.run_for(4.0)
    before = status_of(fleet, lone, bad)
    fleet.network.heal()
    fleet.run_for(3.0)

    assert before is not MemberState.REMOVED
    assert status_of(fleet, lone, bad) is MemberState.REMOVED


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        pytest.param(b"", DropReason.LENGTH, id="empty"),
        pytest.param(bytes(1401), DropReason.LENGTH, id="too-long"),
        pytest.param(bytes(200), DropReason.FORMAT, id="another-format"),
        pytest.param(
            datagram([], NodeId(bytes(16)), cluster_id=OTHER_CLUSTER),
            DropReason.CLUSTER,
            id="another-cluster",
        ),
        pytest.param(datagram([], NodeId(bytes(16))), DropReason.UNKNOWN, id="a-stranger"),
    ],
)
def test_foreign_datagram_is_dropped_without_signature_check(
    data: bytes, reason: DropReason
) -> None:
    fleet = joined(2)
    before = view_of(fleet, fleet.nodes[0]).checks_total

    fleet.inject(fleet.nodes[0], data)

    assert fleet.nodes[0].effect_log.rejected[reason] == 1
    assert view_of(fleet, fleet.nodes[0]).checks_total == before


def test_unsigned_request_is_not_answered() -> None:
    fleet = joined(2)
    node, other = fleet.nodes
    ping = Ping(nonce=1, target=node.node_id, view_digest=0)

    fleet.inject(node, datagram([ping], other.node_id))

    assert node.effect_log.rejected[DropReason.NOT_ALLOWED] == 1


def test_junk_flood_costs_bounded_checks_and_members_stay_alive() -> None:
    fleet = joined(3)
    node, other = fleet.nodes[0], fleet.nodes[1]
    chance = random.Random(5)
    before = view_of(fleet, node).checks_total

    for count in range(5000):
        junk = datagram([], other.node_id, signer=other.signer)[:-SIGNATURE_BYTES]
        fleet.inject(node, junk + chance.randbytes(SIGNATURE_BYTES))
        if count % 500 == 0:
            fleet.run_for(0.1)

    assert view_of(fleet, node).checks_total - before <= 20 + 20 * 1.0 + 60
    assert node.effect_log.rejected[DropReason.BUDGET] > 4900
    fleet.run_for(2.0)
    assert changes_to(fleet, MemberState.FAILED) == []
    assert status_of(fleet, node, other) is MemberState.ALIVE


def test_unsolicited_connection_refused_evidence_is_ignored() -> None:
    fleet = joined(3)
    node = fleet.nodes[0]

    fleet.run_for(0.3)
    fleet.ask(
        node, lambda core, now: core.receive(PortUnreachable(address=Address("10.7.7.7:1")), now)
    )

    assert changes_to(fleet, MemberState.SUSPECT) == []


def test_gossiped_certificate_for_own_node_is_ignored() -> None:
    fleet = joined(2)
    node = fleet.nodes[0]
    other = MemberIdentity(
        node_id=node.node_id,
        public_key=bytes(32),
        name=node.introduction.name,
        rack=node.introduction.rack,
    )

    fleet.ask(node, lambda core, now: core.trust([other], fleet.nodes[1].address, now))
    fleet.run_for(2.0)

    assert AllSee(fleet, fleet.nodes)()
