"""A flood of forged or conflicting gossip messages uses bounded resources, and blocks no valid
message.
"""

import random

import pytest

from cluster.base.ids import NodeId
from cluster.gossip.envelope import DropReason
from cluster.gossip.messages import Address, OperatorBroadcast, Version
from cluster.identity.operator_records import NodeRevoked, SignedRecord
from cluster.membership.records import encode_membership_record
from simulations import faults
from simulations.forgery import datagram, member_record
from tests.support.builders.rosters import RosterBuilder
from tests.support.harness.cluster.gossip_stories import joined

GONE = NodeRevoked(node_id=NodeId(bytes(16)), note="gone")


def under(signature: bytes, real: SignedRecord) -> SignedRecord:
    return SignedRecord(record=real.record, payload=real.payload, signature=signature)


@pytest.mark.parametrize(
    "signature", [pytest.param(bytes(64), id="lower"), pytest.param(b"\xff" * 64, id="higher")]
)
def test_accepted_record_resent_with_forged_signature_is_ignored(
    signature: bytes,
) -> None:
    club = RosterBuilder()
    club.roster.learn([club.introduce_operator(), real := club.say(GONE)])
    before, marks = club.roster.log, club.roster.marks()

    learned = club.roster.learn([under(signature, real)])

    assert learned.membership_records == ()
    assert club.roster.marks() == marks
    assert club.roster.log == before
    assert club.roster.validate_record(under(signature, real)) is not None
    assert club.roster.validate_record(real) is None


def test_forged_signature_does_not_block_the_valid_record() -> None:
    club = RosterBuilder()
    club.roster.learn([club.introduce_operator()])
    real = club.say(GONE)

    first = club.roster.learn([under(bytes(64), real)])
    second = club.roster.learn([real])

    assert first.membership_records == ()
    assert [encode_membership_record(one) for one in second.membership_records] == [
        encode_membership_record(real)
    ]


def test_forged_record_verification_is_rate_limited() -> None:
    fleet = joined(3)
    node, other = fleet.nodes[0], fleet.nodes[1]
    chance = random.Random(3)

    for _ in range(2000):
        news = OperatorBroadcast(record=chance.randbytes(80))
        fleet.inject(node, datagram([news], other.node_id))

    assert node.effect_log.rejected[DropReason.BUDGET] == 2000 - 64


def test_repeated_equivocation_rebroadcasts_only_the_latest_proof() -> None:
    fleet = joined(3)
    node, twin = fleet.nodes[0], fleet.nodes[1]
    faults.cut_off(fleet, [node])
    sizes: list[int] = []
    fleet.hooks.sent.append(lambda by, _, data: sizes.append(len(data)) if by is node else None)

    for number in range(100):
        version = Version(epoch=2, sequence=10 + number)
        for port in (1, 2):
            place = (Address(f"10.0.0.2:{port}"),)
            lie = member_record(twin, version, addresses=place)
            fleet.inject(node, datagram([lie], twin.node_id))
    sizes.clear()
    fleet.run_for(1.0)

    # If all hundred conflicting pairs were rebroadcast, every datagram would be full.
    assert len(node.effect_log.equivocated) == 100
    assert max(sizes) < 1000
