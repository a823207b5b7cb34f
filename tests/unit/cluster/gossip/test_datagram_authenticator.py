"""Tests the checks that a node applies to each gossip datagram.

They cover its size, replays, the signer of a relayed acknowledgement, and how many bad signatures
one sender may cause to be checked.
"""

import random

import pytest

from cluster.base.codec import encode_document
from cluster.base.fields import DecodeError
from cluster.base.ids import ClusterId, NodeId
from cluster.base.signatures import KeyedHashKeyring
from cluster.gossip.envelope import (
    PAYLOAD_BYTES_MAX,
    SOURCES_MAX,
    DatagramAuthenticator,
    DropReason,
    Envelope,
    seal,
)
from cluster.gossip.messages import Address, Version
from cluster.gossip.settings import GossipSettings
from cluster.gossip.statements import read_member, read_summary

CLUSTER = ClusterId(bytes(16))
SETTINGS = GossipSettings()
KEYRING = KeyedHashKeyring()
SIGNER = KEYRING.new_signer(random.Random(1).randbytes)
SENDER = NodeId.of_public_key(SIGNER.public_key)
SOURCE = Address("10.0.0.1:7947")


@pytest.fixture
def authenticator() -> DatagramAuthenticator:
    return DatagramAuthenticator(
        cluster_id=CLUSTER,
        own_id=NodeId(bytes(16)),
        verifier=KEYRING,
        settings=SETTINGS,
        public_key_of=lambda node_id: SIGNER.public_key,
    )


def datagram(*, payload=b"payload", sequence=1, signer=SIGNER) -> bytes:
    version = Version(epoch=1, sequence=sequence)
    return seal(payload, cluster_id=CLUSTER, sender=SENDER, version=version, signer=signer)


def test_largest_payload_is_accepted_and_no_larger(authenticator):
    largest = datagram(payload=bytes(PAYLOAD_BYTES_MAX))
    too_large = datagram(payload=bytes(PAYLOAD_BYTES_MAX + 1), sequence=2)

    assert isinstance(authenticator.open(largest, SOURCE, 0.0), Envelope)
    assert authenticator.open(too_large, SOURCE, 0.0) is DropReason.LENGTH


def test_learning_the_current_incarnation_again_admits_no_replay(authenticator):
    authenticator.open(datagram(), SOURCE, 0.0)

    authenticator.set_minimum_epoch(SENDER, 1)

    assert authenticator.open(datagram(), SOURCE, 0.0) is DropReason.REPLAYED


def test_relayed_ack_must_be_signed_by_the_probed_node(authenticator):
    other = NodeId(b"\x01" * 16)
    unsigned = datagram(signer=None)

    assert isinstance(authenticator.open_relayed(datagram(), SENDER, SOURCE, 0.0), Envelope)
    assert authenticator.open_relayed(datagram(), other, SOURCE, 0.0) is DropReason.NOT_ALLOWED
    assert authenticator.open_relayed(unsigned, SENDER, SOURCE, 0.0) is DropReason.NOT_ALLOWED


def test_source_gets_exactly_its_quota_of_failed_checks(authenticator):
    results = [authenticator.verify(lambda: False, SOURCE, 0.0) for _ in range(1000)]

    assert results.count(DropReason.SIGNATURE) == SETTINGS.failed_checks_per_second


def test_member_that_keeps_changing_its_port_cannot_grow_the_table_of_sources(authenticator):
    for port in range(1000, 1100):
        authenticator.open(datagram(sequence=port), Address(f"10.0.0.1:{port}"), 0.0)

    assert len(authenticator._familiar) == 4


def test_member_statement_with_an_invalid_name_is_a_decode_error():
    body = encode_document(("not a node name!", "r01", (SOURCE,), bytes(32)))

    with pytest.raises(DecodeError):
        read_member(body)


def test_familiar_source_has_the_same_quota_of_failed_checks(authenticator):
    authenticator.open(datagram(), SOURCE, 0.0)

    results = [authenticator.verify(lambda: False, SOURCE, 0.0) for _ in range(1000)]

    assert results.count(DropReason.SIGNATURE) == SETTINGS.failed_checks_per_second


@pytest.mark.parametrize("sequence", [0, 1])
def test_new_incarnation_starts_with_an_empty_replay_window(authenticator, sequence):
    authenticator.open(datagram(), SOURCE, 0.0)
    version = Version(epoch=2, sequence=sequence)
    first = seal(b"payload", cluster_id=CLUSTER, sender=SENDER, version=version, signer=SIGNER)

    authenticator.set_minimum_epoch(SENDER, 2)

    assert authenticator.open(datagram(sequence=2), SOURCE, 0.0) is DropReason.REPLAYED
    assert isinstance(authenticator.open(first, SOURCE, 0.0), Envelope)


def test_relayed_ack_with_a_forged_signature_is_dropped(authenticator):
    forged = datagram(signer=KEYRING.new_signer(random.Random(2).randbytes))

    assert authenticator.open_relayed(forged, SENDER, SOURCE, 0.0) is DropReason.SIGNATURE


def test_new_incarnation_may_start_below_the_previous_sequence(authenticator):
    authenticator.open(datagram(sequence=1000), SOURCE, 0.0)
    version = Version(epoch=2, sequence=1)
    first = seal(b"payload", cluster_id=CLUSTER, sender=SENDER, version=version, signer=SIGNER)

    authenticator.set_minimum_epoch(SENDER, 2)

    assert isinstance(authenticator.open(first, SOURCE, 0.0), Envelope)


def test_unknown_sender_is_not_anchored(authenticator):
    assert not authenticator.is_anchored(SENDER)


def test_forgeries_from_ever_new_addresses_cannot_grow_the_table_of_sources(authenticator):
    for port in range(1, 2 * SOURCES_MAX):
        authenticator.verify(lambda: False, Address(f"10.0.0.2:{port}"), now=port)

    assert len(authenticator._unfamiliar) == SOURCES_MAX


def test_summary_with_an_invalid_rack_is_a_decode_error():
    with pytest.raises(DecodeError):
        read_summary(encode_document(("not a rack!", b"")))
