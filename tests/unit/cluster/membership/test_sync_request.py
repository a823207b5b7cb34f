"""What one node shows another beside a question, and what an answer says of everybody."""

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


def test_a_question_shows_what_fits_the_first_papers_first() -> None:
    asked = build_sync_request((), marks=(), papers=(b"own", BIG, BIG + b"2", BIG + b"3", b"last"))

    assert asked.offered == (b"own", BIG, BIG + b"2")


def test_papers_that_are_sent_on_take_as_many_requests_as_they_need() -> None:
    node_id = next(iter(Peers(1, seed=1).nodes.values())).keys.identity.node_id
    papers = [bytes([number]) * 10_000 for number in range(9)] + [b"x"] * (OFFER_MAX + 1)

    requests = build_push_requests(papers, node_id)

    assert [paper for one in requests for paper in one.offered] == papers
    assert all(sum(map(len, one.offered)) <= OFFERS_BYTES_MAX for one in requests)
    assert all(len(one.offered) <= OFFER_MAX for one in requests)
    assert build_push_requests([], node_id) == []


def test_a_newcomer_is_told_what_everybody_said_and_who_they_are_in_one_answer() -> None:
    peers = Peers(4, seed=1)
    peers.run_for(3.0)
    founder, *others = peers.nodes.values()

    parts = founder.peer.give(build_sync_request((), marks=(), papers=()))

    said = parse_statements(parts)
    assert {one.signer for one in said} == {one.keys.identity.node_id for one in (founder, *others)}
    assert {one.kind for one in said} == {StatementKind.MEMBER}
    assert len(decode_membership_records(parts)) == 8  # certificates and an admission of each


def test_what_is_damaged_or_of_a_later_version_drops_only_itself() -> None:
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
