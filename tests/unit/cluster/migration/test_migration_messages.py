"""Tests the encoding of the messages with which nodes migrate a job.

This includes the signed token that hands a job over, and operators' commands about jobs.
"""

import contextlib
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.identity.keyring import Ed25519Signer, Ed25519Verifier
from cluster.identity.operator_records import OpaqueCommand
from cluster.migration.commands import (
    Drain,
    Reclaim,
    decode_workload_command,
    encode_workload_command,
)
from cluster.migration.messages import (
    REASON_CHARACTERS_MAX,
    WORK_BYTES_MAX,
    Accepted,
    Cancel,
    Commit,
    Declined,
    Done,
    Message,
    Refused,
    Reserve,
    Reserved,
    Settle,
    Stage,
    Staged,
    Staging,
    Superseded,
    decode_message,
    encode_message,
)
from cluster.migration.ownership import (
    OwnershipToken,
    digest_of,
    read_ownership_token,
    sign_ownership_token,
)

JOB = "01mcc5rm00g6n22ryyq5bwwpnd"
SOURCE = Ed25519Signer.generate(lambda size: b"\x07" * size)
SOURCE_ID = NodeId.of_public_key(SOURCE.public_key)
DESTINATION_ID = NodeId(b"\x02" * 16)
WORK = b'{"format":1}'
RIGHT = OwnershipToken(
    job=JOB,
    epoch=5,
    source=SOURCE_ID,
    destination=DESTINATION_ID,
    decision="d1",
    work_digest=digest_of(WORK),
    data_digest=b"\x09" * 32,
)
SIGNED = sign_ownership_token(RIGHT, SOURCE)
ABOUT = {"job": JOB, "epoch": 4}
MESSAGES: tuple[Message, ...] = (
    Reserve(job=JOB, epoch=4, decision="d1", work=WORK),
    Cancel(job=JOB, epoch=4),
    Stage(
        job=JOB,
        epoch=4,
        digest=b"\x01" * 32,
        manifest_bytes=10,
        data_bytes=2**40,
        entries_count=3,
        token=b"\x03" * 32,
        is_shared=True,
    ),
    Commit(job=JOB, epoch=4, signed_token=SIGNED, work=WORK),
    Settle(job=JOB, epoch=4),
    Reserved(job=JOB, epoch=4, ttl_seconds=120),
    Refused(job=JOB, epoch=4, reason="no GPU is free"),
    Staging(job=JOB, epoch=4, verified_bytes=77),
    Staged(job=JOB, epoch=4),
    Accepted(job=JOB, epoch=4),
    Declined(job=JOB, epoch=4, reason="never"),
    Superseded(job=JOB, epoch=4, later_epoch=9),
    Done(job=JOB, epoch=4),
)


@pytest.mark.parametrize("message", MESSAGES, ids=lambda one: type(one).__name__)
def test_message_round_trips_and_ignores_extra_fields(
    message: Message,
) -> None:
    data = encode_message(message)
    document = decode_document(data)

    assert decode_message(data) == message
    assert isinstance(document, tuple)
    assert decode_message(encode_document((*document, "of a later version"))) == message


@given(st.binary(max_size=300))
def test_arbitrary_bytes_decode_or_raise_malformed(data: bytes) -> None:
    with contextlib.suppress(Malformed):
        decode_message(data)


@given(st.sampled_from(MESSAGES), st.integers(0, 400), st.integers(1, 255))
def test_corrupt_message_decodes_or_raises_malformed(message: Message, at: int, by: int) -> None:
    data = bytearray(encode_message(message))
    data[at % len(data)] ^= by
    with contextlib.suppress(Malformed):
        decode_message(bytes(data))


def test_oversized_fields_are_rejected_and_long_reason_is_truncated() -> None:
    large = replace(MESSAGES[0], work=b"x" * (WORK_BYTES_MAX + 1))  # type: ignore[call-arg]
    long = Refused(job=JOB, epoch=4, reason="x" * 5000)

    with pytest.raises(Malformed, match=f"at most {WORK_BYTES_MAX}"):
        decode_message(encode_message(large))
    found = decode_message(encode_message(long))
    assert isinstance(found, Refused)
    assert len(found.reason) == REASON_CHARACTERS_MAX


def test_control_characters_in_a_reason_are_replaced() -> None:
    found = decode_message(encode_message(Refused(job=JOB, epoch=4, reason="no\nroot: yes\x1b[2J")))

    assert isinstance(found, Refused)
    assert found.reason == "no?root: yes?[2J"


def test_ownership_token_verifies_only_with_the_source_key() -> None:
    other = Ed25519Signer.generate(lambda size: b"\x08" * size)
    verifier = Ed25519Verifier()
    read = read_ownership_token(SIGNED.encoded)

    assert read == SIGNED
    assert read.token == RIGHT
    assert read.is_signed_by(SOURCE.public_key, verifier)
    assert not read.is_signed_by(other.public_key, verifier)
    forged = sign_ownership_token(RIGHT, other)
    assert not forged.is_signed_by(SOURCE.public_key, verifier)
    assert not forged.is_signed_by(other.public_key, verifier)  # the token names another source


@pytest.mark.parametrize(
    "command",
    [
        Drain(node_id=DESTINATION_ID, is_on=True, reason="new fans"),
        Drain(node_id=DESTINATION_ID, is_on=False),
        Reclaim(
            job=JOB, epoch=1005, from_node=DESTINATION_ID, to_node=SOURCE_ID, evidence="outlet off"
        ),
    ],
    ids=["drain", "undrain", "reclaim"],
)
def test_operator_workload_command_round_trips(command: Drain | Reclaim) -> None:
    kind, body = encode_workload_command(command)

    assert decode_workload_command(kind, body) == command
    assert OpaqueCommand(kind=kind, body=body)  # fits into an operator record


def test_a_reason_of_an_operator_is_one_line_of_bounded_length() -> None:
    for reason in ("two\nlines", "x" * 201):
        with pytest.raises(Malformed, match="one line of at most 200 characters"):
            encode_workload_command(Drain(node_id=DESTINATION_ID, is_on=True, reason=reason))
