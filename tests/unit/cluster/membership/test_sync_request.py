"""Two nodes sync their member lists and operator commands with one request and its response.

Tests what each of the two messages carries, and their size limits.
"""

from cluster.base.codec import encode_document
from cluster.gossip.messages import StatementKind
from cluster.membership.peer import (
    OFFERS_BYTES_MAX,
    build_push_requests,
    build_sync_request,
    parse_statements,
)
from cluster.membership.records import (
    OFFER_MAX,
    decode_membership_records,
    unwrap_statements,
    wrap_statement,
)
from tests.fuzz.peers import Peers

BIG = bytes(5000)


def test_sync_request_offers_records_in_order_up_to_size_limit() -> None:
    asked = build_sync_request((), marks=(), records=(b"own", BIG, BIG + b"2", BIG + b"3", b"last"))

    assert asked.offered == (b"own", BIG, BIG + b"2")


def test_pushed_records_are_split_across_requests() -> None:
    node_id = next(iter(Peers(1, seed=1).nodes.values())).keys.identity.node_id
    records = [bytes([number]) * 10_000 for number in range(9)] + [b"x"] * (OFFER_MAX + 1)

    requests = build_push_requests(records, node_id)

    assert [paper for one in requests for paper in one.offered] == records
    assert all(sum(map(len, one.offered)) <= OFFERS_BYTES_MAX for one in requests)
    assert all(len(one.offered) <= OFFER_MAX for one in requests)
    assert build_push_requests([], node_id) == []


def test_sync_response_carries_statements_and_membership_records() -> None:
    peers = Peers(4, seed=1)
    peers.run_for(3.0)
    founder, *others = peers.nodes.values()

    parts = founder.peer.sync_response(build_sync_request((), marks=(), records=()))

    said = parse_statements(parts)
    assert {one.signer for one in said} == {one.keys.identity.node_id for one in (founder, *others)}
    assert {one.kind for one in said} == {StatementKind.MEMBER}
    assert len(decode_membership_records(parts)) == 8  # certificates and an admission of each


def test_corrupt_or_newer_item_is_dropped_alone() -> None:
    longer = encode_document((1, "statement", b"s", "a later field"))
    parts = (
        wrap_statement(b"s1"),
        b"junk",
        b"\x93\x01\xa9statement",
        longer,
        wrap_statement(b"s2"),
    )

    assert unwrap_statements(parts) == (b"s1", b"s", b"s2")
    assert parse_statements(parts) == ()
