"""Which operator records were known when another was signed.

The *operator log* holds the signed commands of a cluster's operators. Each record names the hash of
the one before it. If two operators sign without seeing each other's records, the log *forks* into
branches. A branch's *head*, or *tip*, is its last record. A record *knows* all records that it
follows from.

A record has one predecessor. A merge record also names the heads of other branches, and so does a
budget. Two records are *concurrent* if neither knew the other. Agents before 0.5.0 store and relay
a merge record without reading it.
"""

import hashlib
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from graphlib import TopologicalSorter
from itertools import combinations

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
"""For each kind of record that names other heads: the index of that field in its body."""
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
    if position is None:
        return ()
    match _fields(statement.body)[position:]:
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
    """The partial order of records.

    Records are grouped into *segments*: runs without a fork or a merge. Within a segment, sequence
    numbers give the order. Between segments, a bit mask of ancestors does. A log that never forked
    needs no segments.
    """

    def __init__(self, records: Iterable[SignedRecord]) -> None:
        ordered = sorted(records, key=lambda signed: signed.record.sequence)
        successors = Counter(signed.record.previous for signed in ordered)
        self._segment_of: dict[bytes, int] = {}
        self._segments: list[list[SignedRecord]] = []
        self._ancestors: dict[int, int] = {}
        """By segment: a bit for itself and for each of its ancestors."""
        self.tips = tuple(signed for signed in ordered if signed.hash not in successors)
        """The records that no other record knows."""
        if len(self.tips) > 1:
            self._split(ordered, successors)

    def _split(self, ordered: Sequence[SignedRecord], successors: Counter[bytes]) -> None:
        """Group the records into segments, and compute each segment's ancestors."""
        merges = [merged_heads(signed.record.statement) for signed in ordered]
        merged = {head for heads in merges for head in heads}
        self.tips = tuple(tip for tip in self.tips if tip.hash not in merged)

        # A record continues its predecessor's segment, unless the log forks or is merged there, or
        # the record merges a head that is not yet a parent of that segment.
        parents: list[set[bytes]] = []
        for signed, heads in zip(ordered, merges, strict=True):
            previous = signed.record.previous
            segment = self._segment_of.get(previous)
            previous_ends_segment = successors[previous] > 1 or previous in merged
            if segment is None or previous_ends_segment or not parents[segment].issuperset(heads):
                segment = len(parents)
                parents.append({previous, *heads})
                self._segments.append([])
            self._segment_of[signed.hash] = segment
            self._segments[segment].append(signed)

        # A segment's ancestors are a bit mask, in which bit N stands for segment N. The mask
        # includes the segment itself. Parents are visited first.
        graph = {
            segment: [self._segment_of[key] for key in hashes if key in self._segment_of]
            for segment, hashes in enumerate(parents)
        }
        for segment in TopologicalSorter(graph).static_order():
            self._ancestors[segment] = 1 << segment
            for parent in graph[segment]:
                self._ancestors[segment] |= self._ancestors[parent]

    def _is_ancestor(self, segment: int, *, of: int) -> bool:
        return bool(self._ancestors[of] & (1 << segment))

    def knows(self, later: SignedRecord, earlier: SignedRecord) -> bool:
        """Whether `earlier` is an ancestor of `later`, also through merges."""
        later_segment = self._segment_of.get(later.hash, 0)
        earlier_segment = self._segment_of.get(earlier.hash, 0)
        if later_segment == earlier_segment:
            return earlier.record.sequence < later.record.sequence
        return self._is_ancestor(earlier_segment, of=later_segment)

    def concurrent(self, signed: SignedRecord) -> Iterator[SignedRecord]:
        """Yield the records that are concurrent with this one."""
        segment = self._segment_of.get(signed.hash, 0)
        for other, records in enumerate(self._segments):
            if not (self._is_ancestor(other, of=segment) or self._is_ancestor(segment, of=other)):
                yield from records

    def latest(self, records: Sequence[SignedRecord]) -> list[SignedRecord]:
        """Return those of these records, given in log order, that none of the others knows."""
        if not self._segments:
            return list(records[-1:])
        last_by_segment = {self._segment_of[signed.hash]: signed for signed in records}
        known_segments = 0
        for segment in last_by_segment:
            known_segments |= self._ancestors[segment] & ~(1 << segment)
        return [
            signed
            for segment, signed in last_by_segment.items()
            if not known_segments & (1 << segment)
        ]

    def conflicting(self) -> set[bytes]:
        """Return the hashes of the records on unmerged branches that change the same subject."""
        # For each tip: the subjects of the records that it does not know, by hash.
        unknown_to_tips = [
            {signed.hash: subject_of(signed.record.statement) for signed in self.concurrent(tip)}
            for tip in self.tips
        ]
        hashes: set[bytes] = set()
        for first, second in combinations(unknown_to_tips, 2):
            first_subjects = {first[key] for key in first.keys() - second.keys()}
            second_subjects = {second[key] for key in second.keys() - first.keys()}
            if (first_subjects & second_subjects) - {None}:
                hashes |= first.keys() ^ second.keys()
        return hashes
