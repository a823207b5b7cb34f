"""Encoded datagrams match the golden file and `docs/internals/protocol.md`."""

import hashlib

import pytest

from cluster.base.ids import ClusterId
from cluster.gossip.entry import entry_hash, make_entry
from cluster.gossip.envelope import DropReason, parse_envelope
from cluster.gossip.messages import StatementKind
from cluster.identity.admission import encode_admission
from tests.compat.golden import reader
from tests.compat.golden.cases import SIGNED, STATEMENTS, Golden
from tests.compat.golden.file import PATH, all_cases, read, write
from tests.compat.golden.keys import AUTHORITY, CLUSTER, SIGNER, A
from tests.compat.golden.stream_cases import ADMISSION, CHAIN

CASES = all_cases()
every_case = pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
PUBLIC_KEYS = {
    "admission": SIGNER.public_key,
    "operator-record": AUTHORITY.signer.public_key,
}


@every_case
def test_encoding_matches_golden_bytes(case: Golden) -> None:
    assert case.encoded == read()[case.name], "the wire has changed; see tests/compat/golden"


@every_case
def test_golden_bytes_decode_to_expected_values(case: Golden) -> None:
    assert case.decode(read()[case.name]) == case.value


@every_case
def test_independent_decoder_from_protocol_doc_reads_golden_bytes(case: Golden) -> None:
    data = read()[case.name]

    match case.name.partition("-")[0]:
        case "datagram":
            plain = reader.read_datagram(data, SIGNER.public_key)
        case "statement":
            plain = reader.read_statement(data, CLUSTER, SIGNER.public_key)
        case "frame":
            plain = reader.read_frame(data)
        case "paper":
            plain = reader.read_paper(data, PUBLIC_KEYS)
        case _:
            plain = reader.read_array(data)

    assert plain == case.plain


def test_golden_file_is_up_to_date() -> None:
    assert PATH.read_text(encoding="utf-8") == write(), "run `python -m tests.compat.golden`"


def test_golden_file_covers_every_tag_and_kind() -> None:
    pinned = read()

    tags = {reader.read_array(data)[0] for name, data in pinned.items() if "message-" in name}
    kinds = {data[0] for name, data in pinned.items() if name.startswith("statement-")}
    forms = {data[0] for name, data in pinned.items() if name.startswith("datagram-")}
    frames = {reader.read_frame(data)[1] for name, data in pinned.items() if "frame-" in name}
    assert tags == set(range(1, 12))
    assert kinds == set(range(1, 7)) == {int(kind) for kind in StatementKind}
    assert forms == {0xE1, 0xE2}
    assert frames == {"hello", "request", "part", "end", "fault"}


def test_bit_flip_invalidates_the_signature() -> None:
    for at in (0, 20, 60, len(SIGNED) - 1):
        damaged = bytearray(SIGNED)
        damaged[at] ^= 1

        with pytest.raises(Exception, match=r"^$"):  # InvalidSignature has no message
            reader.check_signature(
                SIGNER.public_key, bytes(damaged[-64:]), b"esnode datagram 1\0" + damaged[:-64]
            )


def test_datagram_of_another_cluster_is_dropped_by_header() -> None:
    assert parse_envelope(SIGNED, ClusterId(bytes(16))) is DropReason.CLUSTER


def test_entry_hash_matches_protocol_doc() -> None:
    content = STATEMENTS[StatementKind.MEMBER].encoded[:-64]

    content_hash = _blake(content)

    held = make_entry(STATEMENTS[StatementKind.MEMBER])
    assert held.content_hash == int.from_bytes(content_hash, "big")
    assert entry_hash(A, held) == int.from_bytes(_blake(bytes(A), content_hash), "big")


def test_certificate_and_membership_record_hashes_match_protocol_doc() -> None:
    both = CHAIN.node_der + CHAIN.issuer_der

    assert CHAIN.hash == hashlib.sha256(both).digest()[:16]
    assert ADMISSION.payload == encode_admission(ADMISSION.record)


def _blake(*parts: bytes) -> bytes:
    joined = b"".join(len(part).to_bytes(4, "big") + part for part in parts)
    return hashlib.blake2b(joined, digest_size=8).digest()
