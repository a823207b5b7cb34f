"""What one node shows another beside its question, cut to what a frame holds.

Its own file because sizes are one matter and whom to ask is another (`peer`). It must not know who
is in.
"""

from collections.abc import Iterable

from cluster.base.fields import DecodeError
from cluster.base.ids import NodeId
from cluster.gossip.messages import Statement
from cluster.gossip.statements import read_statement
from cluster.membership.records import OFFER_MAX, PapersRequest, read_words

OFFERED_BYTES_MAX = 14 * 1024
"""With the marks it fits into one frame of the stream."""
OFFERS_BYTES_MAX = 48 * 1024
"""The same for an offer that names no marks."""


def ask_for(
    node_ids: tuple[NodeId, ...], *, marks: tuple[bytes, ...], papers: Iterable[bytes]
) -> PapersRequest:
    """A question, with as many of these papers as fit; the first are the most important."""
    offered: list[bytes] = []
    left_bytes = OFFERED_BYTES_MAX
    for paper in dict.fromkeys(papers):
        left_bytes -= len(paper)
        if left_bytes < 0:
            break  # whoever lacks the admitter of our admitter asks for it
        offered.append(paper)
    return PapersRequest(node_ids=node_ids, marks=marks, offered=tuple(offered))


def send_on(papers: Iterable[bytes], own_id: NodeId) -> list[PapersRequest]:
    """All these papers, in as many requests as they take."""
    batches: list[list[bytes]] = []
    left_bytes = 0
    for paper in papers:
        if not batches or len(batches[-1]) >= OFFER_MAX or len(paper) > left_bytes:
            batches.append([])
            left_bytes = OFFERS_BYTES_MAX
        batches[-1].append(paper)
        left_bytes -= len(paper)
    return [PapersRequest(node_ids=(own_id,), offered=tuple(batch)) for batch in batches]


def read_said(parts: Iterable[bytes]) -> tuple[Statement, ...]:
    """What nodes said, as it came beside papers. One that is damaged drops only itself."""
    said: list[Statement] = []
    for encoded in read_words(parts):
        try:
            statement = read_statement(encoded)
        except DecodeError:
            continue
        if statement is not None:
            said.append(statement)
    return tuple(said)
