"""Gossip stays compatible with a later version that appends fields to its messages."""

from collections.abc import Callable

import pytest

from cluster.base.codec import Document, Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.members import MemberState
from cluster.base.structs import replace
from cluster.gossip.messages import (
    DigestPage,
    Evidence,
    Ping,
    StateDigest,
    Statement,
    StatementKind,
)
from cluster.gossip.statements import (
    read_claim,
    read_member,
    read_state,
    read_statement,
    read_summary,
    sign_statement,
)
from cluster.gossip.wire import decode_message, decode_payload, encode_message, join_messages
from cluster.membership.records import (
    decode_membership_record,
    decode_membership_records,
    decode_request,
    encode_membership_record,
)
from cluster.status.report import decode_report, encode_report
from cluster.status.wire import (
    decode_node_state,
    decode_rack_state,
    encode_node_state,
    encode_rack_state,
)
from cluster.transport.stream_frames import decode_frame, encode_frame
from simulations.forgery import FAR, datagram, statement
from simulations.observations import status_of, view_of
from tests.compat.golden import cases, stream_cases
from tests.compat.golden.keys import CLUSTER, FIRST, SIGNER
from tests.support.harness.cluster.gossip_stories import joined

LATER: Document = ("of a later version", (1, b"x"), None)


FULL_RACK_STATE = replace(
    stream_cases.GOVERNED_RACK_STATE,
    power=replace(stream_cases.GOVERNED_RACK_STATE.power, peak_watts=40_000.0),
)
"""A rack's gossiped summary in which the last field is set.

The encoding omits trailing fields that have their default value, so this one is encoded at full
length.
"""


def extended(encoded: bytes) -> bytes:
    """Append fields to a document that this version does not know."""
    return encode_document((*decode_document(encoded), *LATER))


def with_longer_items(encoded: bytes, *path: int) -> bytes:
    """Append unknown fields to each item of the array at this path in the document."""

    def extend(value: Value, places: tuple[int, ...]) -> Value:
        assert isinstance(value, tuple)
        if not places:
            return tuple((*item, *LATER) for item in value if isinstance(item, tuple))
        at, *rest = places
        return (*value[:at], extend(value[at], tuple(rest)), *value[at + 1 :])

    longer = extend(decode_document(encoded), path)
    assert isinstance(longer, tuple)
    return encode_document(longer)


@pytest.mark.parametrize(("name", "says", "message", "plain"), cases.messages())
def test_a_message_with_more_fields_is_read(
    name: str, says: str, message: object, plain: Value
) -> None:
    assert decode_message(extended(encode_document(plain))) == message  # type: ignore[arg-type]  # each is an array


@pytest.mark.parametrize(
    ("message", "place"),
    [
        pytest.param(
            DigestPage(begin=b"\x07" + bytes(15), end=b"\xff" * 16, entries=()), 3, id="page"
        ),
        pytest.param(StateDigest(entries=()), 1, id="state-digest"),
    ],
)
def test_an_entry_with_more_fields_is_read(message: DigestPage | StateDigest, place: int) -> None:
    _, _, full, _ = next(one for one in cases.messages() if type(one[2]) is type(message))

    assert decode_message(with_longer_items(encode_message(full), place)) == full


def test_ping_from_older_version_without_bare_field_is_decoded() -> None:
    ping = cases.PING
    fields = (1, ping.nonce, bytes(ping.target), ping.view_digest)

    assert decode_message(encode_document(fields)) == Ping(
        nonce=ping.nonce, target=ping.target, view_digest=ping.view_digest, is_bare=False
    )


@pytest.mark.parametrize(
    ("kind", "read"),
    [
        pytest.param(StatementKind.MEMBER, read_member, id="member"),
        pytest.param(StatementKind.STATE, read_state, id="state"),
        pytest.param(StatementKind.SUMMARY, read_summary, id="summary"),
        pytest.param(StatementKind.SUSPECT, read_claim, id="suspect"),
        pytest.param(StatementKind.FAILED, read_claim, id="failed"),
    ],
)
def test_the_body_of_a_statement_with_more_fields_is_read(
    kind: StatementKind, read: Callable[[bytes], object]
) -> None:
    body = cases.BODIES[kind]
    longer = sign_statement(kind, FIRST, (*body, *LATER), cluster_id=CLUSTER, signer=SIGNER)

    again = read_statement(longer.encoded)

    assert again is not None
    assert read(again.body) == read(encode_document(body))


def test_unknown_evidence_kind_is_treated_as_silence() -> None:
    *fields, _ = cases.BODIES[StatementKind.SUSPECT]

    assert read_claim(encode_document((*fields, 7))).evidence is Evidence.SILENCE


@pytest.mark.parametrize(("frame", "says", "plain"), stream_cases.frames())
def test_a_frame_with_more_fields_is_read(frame: object, says: str, plain: Value) -> None:
    encoded = encode_frame(frame)  # type: ignore[arg-type]  # each is a frame

    assert decode_frame(extended(encoded[4:])) == frame


@pytest.mark.parametrize(
    "paper", [stream_cases.CHAIN, stream_cases.TOGETHER[0], stream_cases.RECORD], ids=type
)
def test_membership_record_with_extra_fields_is_decoded(paper: object) -> None:
    encoded = encode_membership_record(paper)  # type: ignore[arg-type]  # each is a paper

    assert decode_membership_record(extended(encoded)) == paper


def test_single_admission_with_empty_proof_and_extra_fields_is_decoded() -> None:
    alone = decode_document(encode_membership_record(stream_cases.ADMISSION))

    assert (
        decode_membership_record(extended(encode_document((*alone, b"")))) == stream_cases.ADMISSION
    )


@pytest.mark.parametrize(
    ("encoded", "decode"),
    [
        pytest.param(encode_report(stream_cases.REPORT), decode_report, id="report"),
        pytest.param(
            encode_node_state(stream_cases.NODE_STATE), decode_node_state, id="node-state"
        ),
        pytest.param(encode_rack_state(FULL_RACK_STATE), decode_rack_state, id="rack-state"),
    ],
)
def test_state_with_extra_fields_is_decoded(
    encoded: bytes, decode: Callable[[bytes], object]
) -> None:
    assert decode(extended(encoded)) == decode(encoded)


def test_gpu_and_aggregate_with_extra_fields_are_decoded() -> None:
    state = encode_node_state(stream_cases.NODE_STATE)
    rack = encode_rack_state(stream_cases.RACK_STATE)
    fields = list(decode_document(rack))
    fields[3:5] = [(*total, *LATER) for total in fields[3:5] if isinstance(total, tuple)]

    assert decode_node_state(with_longer_items(state, 13)) == stream_cases.NODE_STATE
    assert decode_rack_state(encode_document(fields)) == stream_cases.RACK_STATE


def test_fields_missing_from_older_state_are_unknown() -> None:
    state = decode_node_state(encode_document((1, "0.1.9", 12)))

    assert state.agent_version == "0.1.9"
    assert state.power_draw_watts == 1.2
    assert state.gpu_count is None
    assert state.gpus == ()


def test_membership_request_with_extra_fields_is_decoded() -> None:
    request = next(one for one in stream_cases.stream_cases() if one.name == "papers-request")

    assert decode_request(extended(request.encoded)) == request.value


def test_unknown_message_kinds_are_skipped() -> None:
    unknown_statement = bytes([99]) + bytes(110)
    payload = join_messages(
        [
            encode_document((99, "a message of a later version")),
            encode_message(cases.PING),
            encode_document((11, unknown_statement)),
            encode_message(cases.ACK),
        ]
    )
    records = [encode_document((1, "deed", b"x")), encode_membership_record(stream_cases.CHAIN)]

    assert decode_payload(payload) == (cases.PING, cases.ACK)
    assert decode_membership_records(records) == (stream_cases.CHAIN,)
    assert decode_frame(encode_document((1, "gossip-about", b"x"))) is None


def test_unknown_format_version_is_rejected() -> None:
    for decode in (decode_report, decode_node_state, decode_rack_state, decode_request):
        with pytest.raises(Malformed):
            decode(encode_document((2, "something", b"else")))


def test_member_record_with_extra_fields_is_accepted_and_relayed_intact() -> None:
    """A gossip message about a member is accepted and relayed unchanged, even if it has unknown
    fields.

    Dropping those fields would break its signature.
    """
    fleet = joined(4)
    later, observer = fleet.nodes[1], fleet.nodes[0]
    body = (later.introduction.name, later.introduction.rack, (later.address,), b"", *LATER)
    longer: Statement = statement(StatementKind.MEMBER, FAR, body, later.signer)

    fleet.inject(observer, datagram([longer], later.node_id))
    fleet.run_for(2.0)

    seen = [view_of(fleet, fleet.nodes[at]).get(later.node_id) for at in (0, 2, 3)]
    assert {status_of(fleet, fleet.nodes[at], later) for at in (0, 2, 3)} == {MemberState.ALIVE}
    assert {None if one is None else one.version.epoch for one in seen} == {2}
