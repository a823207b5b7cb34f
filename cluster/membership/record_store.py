"""Index of validated membership records, used to answer sync requests.

*Membership records* are nodes' certificate chains, *admissions*, in which one member (the
*admitter*) accepts a new node, and the signed commands of the *operator log*. In a *sync*, one node
sends another the records that it lacks.

A sync request must say which records the caller already has. It lists their *fingerprints* (also
called marks), which are short hashes. Two kinds of digest keep that list short:

- The operator log is indexed in *blocks* of sequence numbers. A request has one digest for each old
  block instead of its fingerprints, so a sync costs the same at any length of the log.
- In a large cluster, the nodes' records are grouped into *buckets*, each with one digest.
"""

from bisect import insort
from collections.abc import Iterable, Sequence
from itertools import count

from cluster.base.ids import NodeId
from cluster.membership.records import fingerprint_of

_BLOCK_RECORDS = 256
_RECENT_BLOCKS = 3
_DIGESTS_MAX = 1024
_BUCKETS = 1024
_BUCKETS_FROM_RECORDS = 4000
"""Fewer node records fit a request as fingerprints."""
_DETACHED = -1
"""The block of the records that have no sequence number."""


class RecordStore:
    """Encoded membership records, indexed by node and fingerprint."""

    def __init__(self) -> None:
        self._encoded_records: dict[bytes, bytes] = {}
        """Keyed by fingerprint."""
        self._of_node: dict[NodeId, list[bytes]] = {}
        """The fingerprints of each node's chains and admissions."""
        self._admitters: dict[NodeId, list[NodeId]] = {}
        self._blocks: dict[int, dict[bytes, int]] = {}
        """The fingerprints of each block's operator records, with their order of arrival."""
        self._digests: dict[int, bytes] = {}
        """Cached digests of blocks."""
        self._buckets: dict[int, list[bytes]] = {}
        """The fingerprints of the nodes' records, sorted, by their own first bits."""
        self._arrivals = count()

    def has(self, encoded: bytes) -> bool:
        """Whether this record is stored."""
        return fingerprint_of(encoded) in self._encoded_records

    def lacking(self, marks: Iterable[bytes]) -> tuple[bytes, ...]:
        """Return the fingerprints that match no stored record."""
        return tuple(mark for mark in marks if mark not in self._encoded_records)

    def by_marks(self, marks: Iterable[bytes]) -> tuple[bytes, ...]:
        """Return the stored records with these fingerprints."""
        requested = frozenset(marks)
        if not requested:
            return ()
        node_marks = [
            mark for marks in self._of_node.values() for mark in marks if mark in requested
        ]
        by_arrival = sorted(
            (block[mark], mark)
            for block in self._blocks.values()
            for mark in block.keys() & requested
        )
        log_marks = [mark for _, mark in by_arrival]
        return tuple(self._encoded_records[mark] for mark in log_marks + node_marks)

    def marks(self) -> tuple[bytes, ...]:
        """Return the fingerprints of all stored records."""
        return tuple(self._encoded_records)

    def summary(self) -> tuple[tuple[bytes, ...], tuple[bytes, ...]]:
        """Return the digests of the log's old blocks, and the fingerprints of all other records."""
        first_missing = next(number for number in count() if number not in self._blocks)
        old_numbers = range(min(first_missing - _RECENT_BLOCKS, _DIGESTS_MAX))
        recent_blocks = (
            block for number, block in self._blocks.items() if number not in old_numbers
        )
        marks = tuple(mark for marks in (*recent_blocks, *self._of_node.values()) for mark in marks)
        return tuple(map(self._block_digest, old_numbers)), marks

    def buckets(self) -> tuple[bytes, ...]:
        """Return a digest of each bucket of node records; none in a small cluster."""
        if sum(map(len, self._buckets.values())) < _BUCKETS_FROM_RECORDS:
            return ()
        return tuple(map(self._bucket_digest, range(_BUCKETS)))

    def marks_in(self, buckets: Sequence[bytes]) -> list[bytes]:
        """Return the fingerprints that a peer with these `buckets` is known to have."""
        marks: list[bytes] = []
        for number, digest in enumerate(buckets[:_BUCKETS]):
            if digest == self._bucket_digest(number):
                marks += self._buckets.get(number, ())
        return marks

    def _bucket_digest(self, number: int) -> bytes:
        return fingerprint_of(b"".join(self._buckets.get(number, ())))

    def add_chain(self, node_id: NodeId, encoded: bytes) -> None:
        """Store a node's certificate chain."""
        self._store(self._of_node.setdefault(node_id, []), encoded)

    def add_admission(self, node_id: NodeId, admitted_by: NodeId, encoded: bytes) -> None:
        """Store a node's admission."""
        self._store(self._of_node.setdefault(node_id, []), encoded)
        self._admitters.setdefault(node_id, []).append(admitted_by)

    def add_record(self, encoded: bytes, sequence: int = 0) -> None:
        """Store an operator record."""
        mark = fingerprint_of(encoded)
        number = sequence // _BLOCK_RECORDS if sequence else _DETACHED
        self._encoded_records[mark] = encoded
        self._blocks.setdefault(number, {})[mark] = next(self._arrivals)
        self._digests.pop(number, None)

    def discard_record(self, encoded: bytes) -> None:
        """Forget an operator record that was stored without a sequence number."""
        mark = fingerprint_of(encoded)
        del self._encoded_records[mark], self._blocks[_DETACHED][mark]

    def records(
        self, marks: Iterable[bytes] = (), digests: Sequence[bytes] = ()
    ) -> tuple[bytes, ...]:
        """Return the operator records that a peer with this `summary` may lack, oldest first."""
        peer_marks = frozenset(marks)
        peer_digests = dict(enumerate(digests))
        lacking = sorted(
            (block[mark], mark)
            for number, block in self._blocks.items()
            if number not in peer_digests or peer_digests[number] != self._block_digest(number)
            for mark in block.keys() - peer_marks
        )
        return tuple(self._encoded_records[mark] for _, mark in lacking)

    def about(self, node_ids: Iterable[NodeId], marks: Iterable[bytes] = ()) -> tuple[bytes, ...]:
        """Return the records of these nodes, then of their admitters up to a founder.

        Empty `node_ids` selects all nodes. Fingerprints in `marks` are omitted.
        """
        requested = self._with_admitters(node_ids) or dict.fromkeys(self._of_node)
        stored = [mark for node_id in requested for mark in self._of_node.get(node_id, ())]
        return self._lacking(stored, marks)

    def nodes_with_missing_records(
        self, node_ids: Iterable[NodeId], marks: Iterable[bytes]
    ) -> tuple[NodeId, ...]:
        """Return the nodes for which `about` would return a record."""
        peer_marks = frozenset(marks)
        requested = self._with_admitters(node_ids) or dict.fromkeys(self._of_node)
        return tuple(
            node_id
            for node_id in requested
            if not peer_marks.issuperset(self._of_node.get(node_id, ()))
        )

    def _block_digest(self, number: int) -> bytes:
        if number not in self._digests:
            self._digests[number] = fingerprint_of(b"".join(sorted(self._blocks[number])))
        return self._digests[number]

    def _store(self, node_marks: list[bytes], encoded: bytes) -> None:
        mark = fingerprint_of(encoded)
        if mark not in self._encoded_records:
            bucket = self._buckets.setdefault(int.from_bytes(mark[:2]) % _BUCKETS, [])
            insort(bucket, mark)
        self._encoded_records[mark] = encoded
        node_marks.append(mark)

    def _lacking(self, stored: Iterable[bytes], marks: Iterable[bytes]) -> tuple[bytes, ...]:
        peer_marks = frozenset(marks)
        return tuple(self._encoded_records[mark] for mark in stored if mark not in peer_marks)

    def _with_admitters(self, node_ids: Iterable[NodeId]) -> dict[NodeId, None]:
        """Return these nodes, then the nodes that admitted them, and so on."""
        expanded: dict[NodeId, None] = {}
        waiting = list(node_ids)
        while waiting:
            node_id = waiting.pop(0)
            if node_id not in expanded:
                expanded[node_id] = None
                waiting.extend(self._admitters.get(node_id, ()))
        return expanded
