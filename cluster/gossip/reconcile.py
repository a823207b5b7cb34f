"""Push/pull anti-entropy, which repairs lost broadcasts.

Every node stores each member's signed *record*. The records are divided into 64 *buckets* by node
ID, and a node's *digest* is a hash of all of them. Two nodes narrow a difference down from digest
to bucket to record. A *page* lists the versions of the records in a part of one bucket.

1. A pings B, and their digests differ.
2. B sends a summary of 64 bucket hashes.
3. A sends records for B's empty buckets, and pages of versions for other differing buckets.
4. B sends its newer records, and a reply page if A is ahead.
5. A sends its newer records.

A failed member's record is sent with the claims against it. Each step is bounded; the next ping
detects any remaining difference.
"""

import random
from collections.abc import Iterable

from cluster.base.ids import KEY_ID_BYTES, NodeId
from cluster.gossip.entry import RecordSlot, VersionedEntry, bucket_of
from cluster.gossip.messages import (
    NEVER,
    Address,
    BucketSummary,
    DigestEntry,
    DigestPage,
    Statement,
)
from cluster.gossip.outbox import Outbox
from cluster.gossip.records import StatementTable
from cluster.gossip.suspicions import SuspicionTracker
from cluster.gossip.wire import BUCKETS

_DATAGRAMS_MAX = 16
_ENTRIES_MAX = 25
"""Entries per datagram, at up to 46 bytes each."""
_PAGES_MAX = 16
_FIRST = bytes(KEY_ID_BYTES)
_LAST = b"\xff" * KEY_ID_BYTES


class Reconciler:
    """Synchronizes member records with peers."""

    def __init__(
        self,
        records: StatementTable,
        outbox: Outbox,
        suspicions: SuspicionTracker,
        rng: random.Random,
    ) -> None:
        self._suspicions = suspicions
        self._records = records
        self._outbox = outbox
        self._rng = rng

    def summary(self) -> BucketSummary:
        """Return the local bucket hashes."""
        return BucketSummary(buckets=self._records.buckets)

    def statements_about(self, node_ids: Iterable[NodeId]) -> tuple[Statement, ...]:
        """Return the nodes' member records, followed by any failure claims against them."""
        records: list[Statement] = []
        failure_claims: list[Statement] = []
        for node_id in node_ids:
            entry = self._records.get(RecordSlot.MEMBER, node_id)
            if entry is not None:
                records.extend(entry.statements)
                failure_claims.extend(self._suspicions.failure_claims(node_id))
        return (*records, *failure_claims)

    def answer_summary(self, summary: BucketSummary, to: Address) -> None:
        """Send records or pages for the buckets that differ."""
        records: list[Statement] = []
        failure_claims: list[Statement] = []
        pages: list[DigestPage] = []
        buckets = list(range(BUCKETS))
        # Shuffle so that truncated exchanges eventually cover every bucket.
        self._rng.shuffle(buckets)
        local_hashes = self._records.buckets
        for bucket in buckets:
            peer_hash = summary.buckets[bucket]
            if peer_hash == local_hashes[bucket]:
                continue
            entries = self._records.bucket(bucket)
            if peer_hash == 0:
                for node_id, entry in entries:
                    records.extend(entry.statements)
                    failure_claims.extend(self._suspicions.failure_claims(node_id))
            else:
                pages.extend(_pages(bucket, entries))
        # Records go first, because a claim counts only if its signer is a known member.
        self._outbox.send_all(to, [*records, *failure_claims], _DATAGRAMS_MAX)
        self._send_pages(to, pages[:_PAGES_MAX])

    def answer_page(self, page: DigestPage, to: Address) -> None:
        """Send records that the peer lacks, and a reply page if the peer has newer ones."""
        bucket = bucket_of(NodeId(page.begin))
        peer_entries = {entry.node_id: entry for entry in page.entries}
        own_entries = [
            (node_id, entry)
            for node_id, entry in self._records.bucket(bucket)
            if page.begin <= node_id <= page.end
        ]

        # Send each record that is newer here, or has the same version but other content.
        newer: list[Statement] = []
        for node_id, entry in own_entries:
            peer_entry = peer_entries.get(node_id)
            peer_version = NEVER if peer_entry is None else peer_entry.version
            is_different = peer_entry is None or peer_entry.content_hash != entry.content_hash
            if entry.version > peer_version or (entry.version == peer_version and is_different):
                newer.extend([*entry.statements, *self._suspicions.failure_claims(node_id)])
        self._outbox.send_all(to, newer, _DATAGRAMS_MAX)

        # A reply is never answered with another page, which ends the exchange.
        if not page.is_reply and any(self._is_behind(entry) for entry in page.entries):
            reply = DigestPage(
                begin=page.begin,
                end=page.end,
                entries=tuple(_digest_entry(*pair) for pair in own_entries[:_ENTRIES_MAX]),
                is_reply=True,
            )
            self._outbox.send(to, [reply])

    def _is_behind(self, peer_entry: DigestEntry) -> bool:
        entry = self._records.get(RecordSlot.MEMBER, peer_entry.node_id)
        return entry is None or peer_entry.version > entry.version

    def _send_pages(self, to: Address, pages: list[DigestPage]) -> None:
        batch: list[DigestPage] = []
        count = 0
        for page in pages:
            size = len(page.entries) + 1  # a page's own fields take about as much as an entry
            if count + size > _ENTRIES_MAX:
                self._outbox.send(to, batch, has_news=False)
                batch = []
                count = 0
            batch.append(page)
            count += size
        if batch:
            self._outbox.send(to, batch, has_news=False)


def _pages(bucket: int, stored: list[tuple[NodeId, VersionedEntry]]) -> list[DigestPage]:
    """Split a bucket into pages with contiguous ID ranges."""
    size = _ENTRIES_MAX - 1
    chunks = [stored[start : start + size] for start in range(0, len(stored), size)]
    if not chunks:
        chunks = [[]]  # an empty page asks the peer for everything in the bucket
    pages = []
    begin = bytes([bucket]) + _FIRST[1:]
    for index, chunk in enumerate(chunks):
        if index == len(chunks) - 1:
            end = _LAST
        else:
            last_node_id, _ = chunk[-1]
            end = bytes(last_node_id)
        entries = tuple(_digest_entry(*pair) for pair in chunk)
        pages.append(DigestPage(begin=begin, end=end, entries=entries))
        begin = end
    return pages


def _digest_entry(node_id: NodeId, entry: VersionedEntry) -> DigestEntry:
    return DigestEntry(node_id=node_id, version=entry.version, content_hash=entry.content_hash)
