"""Builds membership sync requests within the stream's frame size limit."""

from collections.abc import Iterable

from cluster.base.fields import DecodeError
from cluster.base.ids import NodeId
from cluster.gossip.messages import Statement
from cluster.gossip.statements import read_statement
from cluster.membership.records import OFFER_MAX, SyncRequest, unwrap_statements

OFFERED_BYTES_MAX = 14 * 1024
"""Leaves room in one frame for the fingerprints."""
OFFERS_BYTES_MAX = 48 * 1024
"""The limit for requests without fingerprints."""


def build_sync_request(
    node_ids: tuple[NodeId, ...], *, marks: tuple[bytes, ...], papers: Iterable[bytes]
) -> SyncRequest:
    """Build a request with as many of the leading records as fit."""
    offered: list[bytes] = []
    left_bytes = OFFERED_BYTES_MAX
    for paper in dict.fromkeys(papers):
        left_bytes -= len(paper)
        if left_bytes < 0:
            break  # the peer can request the rest
        offered.append(paper)
    return SyncRequest(node_ids=node_ids, marks=marks, offered=tuple(offered))


def build_push_requests(papers: Iterable[bytes], own_id: NodeId) -> list[SyncRequest]:
    """Split records across as many requests as needed."""
    batches: list[list[bytes]] = []
    left_bytes = 0
    for paper in papers:
        if not batches or len(batches[-1]) >= OFFER_MAX or len(paper) > left_bytes:
            batches.append([])
            left_bytes = OFFERS_BYTES_MAX
        batches[-1].append(paper)
        left_bytes -= len(paper)
    return [SyncRequest(node_ids=(own_id,), offered=tuple(batch)) for batch in batches]


def parse_statements(parts: Iterable[bytes]) -> tuple[Statement, ...]:
    """Parse the gossip statements in a sync message, skipping malformed ones."""
    said: list[Statement] = []
    for encoded in unwrap_statements(parts):
        try:
            statement = read_statement(encoded)
        except DecodeError:
            continue
        if statement is not None:
            said.append(statement)
    return tuple(said)
