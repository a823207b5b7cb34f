"""Tests the building blocks of the gossip protocol one by one.

They include the timeout after which a suspected node counts as failed, the queue of messages to
broadcast, and the detection of replays.
"""

import random

import pytest

from cluster.base.codec import encode_document
from cluster.base.errors import Misuse
from cluster.base.ids import ClusterId, NodeId, NodeName, RackId
from cluster.base.members import MemberState
from cluster.base.signatures import KeyedHashKeyring
from cluster.gossip.broadcast_queue import BroadcastPriority, BroadcastQueue, retransmit_limit
from cluster.gossip.effects import HighWaterMark
from cluster.gossip.envelope import (
    PAYLOAD_BYTES_MAX,
    DatagramAuthenticator,
    DropReason,
    Envelope,
    seal,
)
from cluster.gossip.local_health import LocalHealth
from cluster.gossip.member_identity import MemberIdentity
from cluster.gossip.members import FlapScore, Member, MemberList, RttEstimator
from cluster.gossip.messages import (
    Ack,
    Address,
    Evidence,
    MemberRecord,
    Nack,
    Ping,
    StatementKind,
    Version,
)
from cluster.gossip.settings import GossipSettings
from cluster.gossip.statements import read_statement, sign_statement, verify_statement
from cluster.gossip.suspicion_timer import Suspicion, ends_seconds, suspicion_seconds
from cluster.gossip.wire import decode_message, decode_payload, encode_message, join_messages

SETTINGS = GossipSettings()
CLUSTER = ClusterId(bytes(16))
FIRST = Version(epoch=1, sequence=1)
SOURCE = Address("10.0.0.9:7947")


def node(number: int) -> NodeId:
    return NodeId(bytes([number]) * 16)


OWN, A, B, C = (node(number) for number in range(4))


def make_suspicion(**accusers: Evidence) -> Suspicion:
    suspicion = Suspicion(version=FIRST, began_seconds=100.0)
    names = {"own": OWN, "a": A, "b": B, "c": C}
    for index, (name, evidence) in enumerate(accusers.items()):
        suspicion.accuse(names[name], evidence, 100.0 + index)
    return suspicion


SILENT, REFUSED = Evidence.SILENCE, Evidence.REFUSED


@pytest.mark.parametrize(
    ("suspicion", "others_count", "received_seconds", "expected"),
    [
        pytest.param(
            make_suspicion(own=SILENT), 9, None, 112.0, id="own-evidence-alone-takes-long"
        ),
        pytest.param(
            make_suspicion(own=SILENT, a=SILENT, b=SILENT),
            9,
            None,
            105.6,
            id="confirmed-it-is-short",
        ),
        pytest.param(
            make_suspicion(a=SILENT, b=SILENT), 9, None, None, id="two-others-are-no-quorum"
        ),
        pytest.param(
            make_suspicion(a=SILENT, b=SILENT, c=SILENT), 9, None, 105.6, id="three-others-are"
        ),
        pytest.param(make_suspicion(own=SILENT), 1, None, 105.6, id="nobody-could-confirm"),
        pytest.param(
            make_suspicion(own=SILENT, a=SILENT, b=SILENT), 9, 103.0, 108.6, id="heard-after-all"
        ),
        pytest.param(make_suspicion(a=REFUSED), 9, None, None, id="one-refusal-proves-nothing"),
        pytest.param(make_suspicion(a=REFUSED, b=REFUSED), 9, 99.9, 101.0, id="two-refusals-do"),
        pytest.param(make_suspicion(own=REFUSED), 1, None, 101.0, id="one-of-one-observer-does"),
    ],
)
def test_suspicion_deadline_matches_expected_values(
    suspicion: Suspicion, others_count: int, received_seconds: float | None, expected: float | None
) -> None:
    ends = ends_seconds(
        suspicion,
        SETTINGS,
        own_id=OWN,
        others_count=others_count,
        last_contact_seconds=received_seconds,
    )

    assert ends == (None if expected is None else pytest.approx(expected))


def test_confirmations_shorten_suspicion_timeout_with_diminishing_effect() -> None:
    seconds = [suspicion_seconds(count, SETTINGS, possible=9) for count in range(4)]

    assert seconds == [12.0, pytest.approx(7.962, abs=0.001), 5.6, 5.6]


def test_accuser_counts_once_with_its_strongest_evidence() -> None:
    suspicion = make_suspicion(a=SILENT)

    again = suspicion.accuse(A, SILENT, 101.0)
    better = suspicion.accuse(A, REFUSED, 102.0)
    worse = suspicion.accuse(A, SILENT, 103.0)

    assert (again, better, worse) == (False, True, False)
    assert suspicion.accusers == {A: REFUSED}
    assert suspicion.refused_seconds == 102.0


def test_missed_nacks_worsen_local_health_and_acks_improve_it() -> None:
    health = LocalHealth(score_max=7)

    health.probe_failed(helpers_asked_count=3, nacks_count=3)
    well = health.score
    health.probe_failed(helpers_asked_count=3, nacks_count=1)
    health.was_accused()
    health.probe_failed(helpers_asked_count=0, nacks_count=0)
    worse = health.score
    health.probe_succeeded()

    assert (well, worse, health.score, health.factor) == (0, 4, 3, 4.0)
    for _ in range(9):
        health.was_accused()
    assert health.score == 7


@pytest.mark.parametrize(
    ("members_count", "expected"),
    [pytest.param(1, 4, id="two"), pytest.param(9, 4, id="ten"), pytest.param(50, 8, id="51")],
)
def test_retransmit_limit_depends_on_cluster_size(members_count: int, expected: int) -> None:
    assert retransmit_limit(members_count, 4) == expected


def test_broadcast_queue_sends_each_item_up_to_retransmit_limit() -> None:
    news = BroadcastQueue()
    for number in range(6):
        news.add((number,), bytes([number]) * 98, BroadcastPriority.MEMBER, 2)

    said = [news.fill(300) for _ in range(4)]

    assert [[one[0] for one in some] for some in said] == [
        [0, 1, 2],
        [3, 4, 5],
        [0, 1, 2],
        [3, 4, 5],
    ]
    assert not news


def test_urgent_broadcasts_go_first_without_starving_others() -> None:
    news = BroadcastQueue()
    for number in range(20):
        news.add(("claim", number), b"c" * 98, BroadcastPriority.CLAIM, 9)
        news.add(("member", number), b"m" * 98, BroadcastPriority.MEMBER, 9)
        news.add(("summary", number), b"s" * 98, BroadcastPriority.SUMMARY, 9)

    said = b"".join(news.fill(1000))

    assert [said.count(one) // 98 for one in (b"c", b"m", b"s")] == [5, 3, 2]


def test_unused_broadcast_quota_goes_to_other_classes() -> None:
    news = BroadcastQueue()
    for number in range(20):
        news.add((number,), b"s" * 98, BroadcastPriority.SUMMARY, 9)

    assert len(news.fill(1000)) == 10


def test_broadcast_larger_than_its_class_quota_is_still_sent() -> None:
    news = BroadcastQueue()
    news.add(("record",), b"r" * 800, BroadcastPriority.CLAIM, 1)
    for number in range(20):
        news.add((number,), b"m" * 98, BroadcastPriority.MEMBER, 9)

    said = b"".join(news.fill(1000))

    assert (said.count(b"r"), said.count(b"m") // 98) == (800, 1)


def test_newer_broadcast_replaces_older() -> None:
    news = BroadcastQueue()
    news.add(("a",), b"old", BroadcastPriority.CLAIM, 5)
    news.add(("a",), b"new", BroadcastPriority.MEMBER, 5)

    assert news.fill(100) == [b"new"]


def member(status: MemberState = MemberState.ALIVE, number: int = 1, rack: str = "r01") -> Member:
    name, where = NodeName(f"n{number}"), RackId(rack)
    return Member(
        identity=MemberIdentity(node_id=node(number), public_key=bytes(32), name=name, rack=where),
        record=MemberRecord(name=name, rack=where, addresses=(Address(f"10.0.0.{number}:1"),)),
        version=FIRST,
        status=status,
        changed_seconds=0.0,
    )


def test_often_suspected_member_is_shown_degraded_then_recovers() -> None:
    one = member()
    for moment in (0.0, 10.0, 20.0):
        one.flaps.add(moment, SETTINGS.flap_half_life_seconds)

    assert one.reported_status(20.0, SETTINGS) is MemberState.DEGRADED
    assert one.reported_status(200.0, SETTINGS) is MemberState.ALIVE


@pytest.mark.parametrize(
    "status", [s for s in MemberState if s not in (MemberState.ALIVE, MemberState.DEGRADED)]
)
def test_degraded_status_never_masks_a_worse_status(status: MemberState) -> None:
    one = member(status)
    one.misses_count, one.is_quarantined = 9, True

    assert one.reported_status(0.0, SETTINGS) is status


def test_a_flap_counts_half_after_its_half_life() -> None:
    flaps = FlapScore()
    flaps.add(0.0, 60.0)

    assert flaps.score(60.0, 60.0) == pytest.approx(0.5)


def test_probe_timeout_tracks_round_trip_time_within_bounds() -> None:
    trips = RttEstimator()
    before = trips.timeout_seconds(SETTINGS)
    for _ in range(50):
        trips.add(0.02)
    steady = trips.timeout_seconds(SETTINGS)
    trips.add(0.9)

    assert before == 0.2
    assert steady == 0.05
    assert trips.timeout_seconds(SETTINGS) == 0.2


def test_high_water_marks_keep_newest_version_and_silent_members() -> None:
    members = MemberList(OWN, RackId("r01"))
    members.add(member(number=1))
    high, low = Version(epoch=7, sequence=1), Version(epoch=1, sequence=0)
    floors = {
        node(1): HighWaterMark(node_id=node(1), member=low, state=high),
        node(2): HighWaterMark(node_id=node(2), member=high),
    }

    heads = members.high_water_marks(floors)

    assert heads == (
        HighWaterMark(node_id=node(1), member=FIRST, state=high),
        HighWaterMark(node_id=node(2), member=high),
    )


class AuthenticatorBench:
    """A datagram authenticator, and one peer that sends to it."""

    def __init__(self) -> None:
        keyring = KeyedHashKeyring()
        self.signer = keyring.new_signer(random.Random(1).randbytes)
        self.sender = NodeId.of_public_key(self.signer.public_key)
        self.authenticator = DatagramAuthenticator(
            cluster_id=CLUSTER,
            own_id=OWN,
            verifier=keyring,
            settings=SETTINGS,
            public_key_of=lambda _: self.signer.public_key,
        )

    def deliver(self, sequence: int, epoch: int = 1) -> DropReason | None:
        datagram = seal(
            b"payload",
            cluster_id=CLUSTER,
            sender=self.sender,
            version=Version(epoch=epoch, sequence=sequence),
            signer=self.signer,
        )
        opened = self.authenticator.open(datagram, SOURCE, 0.0)
        return None if isinstance(opened, Envelope) else opened


def test_replay_window_accepts_reordering_and_rejects_duplicate_or_old() -> None:
    gate = AuthenticatorBench()

    answers = [gate.deliver(sequence) for sequence in (5, 3, 4, 3, 100, 37, 36, 100)]

    late = DropReason.REPLAYED
    assert answers == [None, None, None, late, None, None, late, late]


def test_replay_window_resets_on_newer_epoch_and_rejects_older() -> None:
    gate = AuthenticatorBench()

    answers = [gate.deliver(9, epoch=2), gate.deliver(1, epoch=3), gate.deliver(10, epoch=2)]

    assert answers == [None, None, DropReason.REPLAYED]


def test_datagram_older_than_senders_first_reply_is_rejected() -> None:
    gate = AuthenticatorBench()
    gate.deliver(10)

    gate.authenticator.anchor(gate.sender)

    assert gate.authenticator.is_anchored(gate.sender)
    assert [gate.deliver(9), gate.deliver(11)] == [DropReason.REPLAYED, None]


def test_flood_does_not_block_previously_verified_senders() -> None:
    gate = AuthenticatorBench()
    stranger = [Address(f"10.{number // 250}.{number % 250}.9:7") for number in range(300)]
    assert gate.deliver(1) is None

    refusals = [gate.authenticator.verify(lambda: False, one, 0.0) for one in stranger]

    assert refusals == [DropReason.SIGNATURE] * 200 + [DropReason.BUDGET] * 100
    assert gate.deliver(2) is None


def test_signature_is_invalid_in_another_cluster() -> None:
    keyring = KeyedHashKeyring()
    signer = keyring.new_signer(random.Random(1).randbytes)
    made = sign_statement(StatementKind.STATE, FIRST, (b"x",), cluster_id=CLUSTER, signer=signer)

    verdicts = [
        verify_statement(
            made, cluster_id=cluster_id, public_key=signer.public_key, verifier=keyring
        )
        for cluster_id in (CLUSTER, ClusterId(bytes(15) + b"1"))
    ]

    assert verdicts == [True, False]
    assert read_statement(made.encoded) == made


def test_oversized_statement_raises_misuse() -> None:
    signer = KeyedHashKeyring().new_signer(random.Random(1).randbytes)

    with pytest.raises(Misuse, match="too large"):
        sign_statement(
            StatementKind.STATE, FIRST, (bytes(1100),), cluster_id=CLUSTER, signer=signer
        )


def test_fields_of_a_later_version_are_passed_over_and_missing_ones_have_defaults() -> None:
    ping = Ping(nonce=7, target=A, view_digest=9)

    later = decode_message(encode_document((1, 7, bytes(A), 9, False, "more")))
    earlier = decode_message(encode_document((1, 7, bytes(A), 9)))

    assert later == earlier == ping


def test_unknown_message_does_not_hide_others_in_the_payload() -> None:
    payload = join_messages(
        [
            encode_message(Nack(nonce=1)),
            encode_document((99, "new")),
            encode_message(Ack(nonce=2, view_digest=3)),
        ]
    )

    assert decode_payload(payload) == (Nack(nonce=1), Ack(nonce=2, view_digest=3))


def test_payload_limit_matches_protocol_doc() -> None:
    assert PAYLOAD_BYTES_MAX == 1400 - 49 - 64
