"""Which operator records were known when another was signed.

A record has one predecessor. A merge record also names the heads of other branches, and so does a
budget. Two records are *concurrent* if neither knew the other. Agents before 0.5.0 store and relay
a merge record without reading it.
"""

import hashlib
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from graphlib import TopologicalSorter

from cluster.base.codec import Document, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.identity.operator_records import (
    HASH_BYTES,
    OpaqueCommand,
    OperatorAdded,
    OperatorStatement,
    SignedRecord,
)

MERGE_KIND = "power-merge"
"""The prefix, and a first field that names a rack's domain, admit keys that are for one rack."""
CLUSTER = "cluster"
_HEADS_FIELD = {MERGE_KIND: 1, "power-budget": 2, "power-peak": 2}
_HEADS_PER_RECORD = 256


def encode_merges(heads: Sequence[bytes], scope: str = CLUSTER) -> Iterator[OpaqueCommand]:
    """Yield the statements that merge these heads."""
    for first in range(0, len(heads), _HEADS_PER_RECORD):
        body = encode_document((scope, tuple(heads[first : first + _HEADS_PER_RECORD])))
        yield OpaqueCommand(kind=MERGE_KIND, body=body)


def merged_heads(statement: OperatorStatement) -> tuple[bytes, ...]:
    """Return the hashes of the other branches that a statement names."""
    if not isinstance(statement, OpaqueCommand) or len(statement.body) < HASH_BYTES:
        return ()
    position = _HEADS_FIELD.get(statement.kind)
    match _fields(statement.body)[position:] if position else ():
        case (tuple() as heads, *_):
            return tuple(head for head in heads if isinstance(head, bytes))
        case _:
            return ()


def subject_of(statement: OperatorStatement) -> str | None:
    """Return the power domain that a statement changes, or `CLUSTER`; None for bookkeeping."""
    if not isinstance(statement, OpaqueCommand):
        return None if isinstance(statement, OperatorAdded) else CLUSTER
    if statement.kind == MERGE_KIND:
        return None
    fields = _fields(statement.body) if statement.kind.startswith("power-") else ()
    return str(fields[0]) if fields else CLUSTER


def log_position(records: Sequence[SignedRecord]) -> str:
    """Return a token for the first records of a log, which a client need not be sent again."""
    digest = hashlib.sha256(b"".join([signed.hash for signed in records]))
    return f"{len(records)}-{digest.hexdigest()[:32]}"


@cache  # only for verified records, which are kept anyway
def _fields(body: bytes) -> Document:
    try:
        return decode_document(body)
    except Malformed:
        return ()


class History:
    """The partial order of records, stored by segment: a run without a fork or a merge."""

    def __init__(self, records: Iterable[SignedRecord]) -> None:
        ordered = sorted(records, key=lambda signed: signed.record.sequence)
        successors = Counter(signed.record.previous for signed in ordered)
        self._segment_of: dict[bytes, int] = {}
        self._segments: list[list[SignedRecord]] = []
        self._ancestors: dict[int, int] = {}
        """By segment: a bit for itself and for each segment before it."""
        self.tips = tuple(signed for signed in ordered if signed.hash not in successors)
        """The records that no other record knows."""
        if len(self.tips) > 1:
            self._split(ordered, successors)

    def _split(self, ordered: Sequence[SignedRecord], successors: Counter[bytes]) -> None:
        merges = [merged_heads(signed.record.statement) for signed in ordered]
        merged = {head for heads in merges for head in heads}
        self.tips = tuple(tip for tip in self.tips if tip.hash not in merged)
        parents: list[set[bytes]] = []
        for signed, heads in zip(ordered, merges, strict=True):
            previous = signed.record.previous
            segment = self._segment_of.get(previous)
            is_end = successors[previous] > 1 or previous in merged
            if segment is None or is_end or not parents[segment].issuperset(heads):
                segment = len(parents)
                parents.append({previous, *heads})
                self._segments.append([])
            self._segment_of[signed.hash] = segment
            self._segments[segment].append(signed)
        graph = {
            segment: [self._segment_of[key] for key in hashes if key in self._segment_of]
            for segment, hashes in enumerate(parents)
        }
        for segment in TopologicalSorter(graph).static_order():
            self._ancestors[segment] = 1 << segment
            for parent in graph[segment]:
                self._ancestors[segment] |= self._ancestors[parent]

    def knows(self, later: SignedRecord, earlier: SignedRecord) -> bool:
        """Whether `earlier` is an ancestor of `later`, also through merges."""
        own = self._segment_of.get(later.hash, 0)
        other = self._segment_of.get(earlier.hash, 0)
        if own == other:
            return earlier.record.sequence < later.record.sequence
        return bool(self._ancestors[own] >> other & 1)

    def concurrent(self, signed: SignedRecord) -> Iterator[SignedRecord]:
        """Yield the records that are concurrent with this one."""
        own = self._segment_of.get(signed.hash, 0)
        for other, records in enumerate(self._segments):
            if not (self._ancestors[own] >> other & 1 or self._ancestors[other] >> own & 1):
                yield from records

    def latest(self, records: Sequence[SignedRecord]) -> list[SignedRecord]:
        """Return those of these records, given in log order, that none of the others knows."""
        if not self._segments:
            return list(records[-1:])
        last = {self._segment_of[signed.hash]: signed for signed in records}
        known = 0
        for segment in last:
            known |= self._ancestors[segment] ^ 1 << segment
        return [signed for segment, signed in last.items() if not known >> segment & 1]

    def conflicting(self) -> set[bytes]:
        """Return the hashes of the records on unmerged branches that change the same subject."""
        unknown = [
            {signed.hash: subject_of(signed.record.statement) for signed in self.concurrent(tip)}
            for tip in self.tips
        ]
        hashes: set[bytes] = set()
        for position, first in enumerate(unknown):
            for second in unknown[:position]:
                left = {first[key] for key in first.keys() - second.keys()}
                right = {second[key] for key in second.keys() - first.keys()}
                if left & right - {None}:
                    hashes |= first.keys() ^ second.keys()
        return hashes
