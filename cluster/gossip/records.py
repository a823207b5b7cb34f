"""The latest statements of each node, and the membership digest.

A *statement* is a message that its *origin* node signed. Each origin has one *slot* for each kind:
its member record, its state and its rack summary. Nodes compare digests to see whether they have
the same member records, and then *buckets*, 64 partial digests, to see where they differ. The
*shared baseline* is an initial table that simulated nodes share; it is empty in a real agent.

The digest is the XOR of the member entry hashes, so it is incremental and order-independent. Only
differences from the shared baseline are stored. Callers verify signatures.
"""

from collections.abc import Iterator
from enum import Enum

from cluster.base.ids import NodeId
from cluster.gossip.entry import (
    RecordSlot,
    VersionedEntry,
    bucket_of,
    entry_hash,
    make_entry,
    merge,
    slot_of,
)
from cluster.gossip.log_digest import LogDigest
from cluster.gossip.messages import NEVER, Statement
from cluster.gossip.shared_baseline import EMPTY_BASELINE, SharedBaseline
from cluster.gossip.wire import BUCKETS


class MergeOutcome(Enum):
    """How a statement compares with the stored entry."""

    NEWER = "newer"
    KNOWN = "known"
    OLDER = "older"
    EQUIVOCATION = "equivocation"


class StatementTable:
    """The newest entry of each slot of each origin."""

    def __init__(self, baseline: SharedBaseline = EMPTY_BASELINE) -> None:
        self.log_digest = LogDigest()
        self._baseline = baseline
        self._entries: dict[RecordSlot, dict[NodeId, VersionedEntry | None]] = {
            slot: {} for slot in RecordSlot
        }
        """None marks a deleted baseline entry."""
        self._digest = baseline.digest
        self._buckets = list(baseline.bucket_hashes) or [0] * BUCKETS
        self._ids: dict[int, dict[NodeId, None]] = {}
        """IDs outside the baseline, by bucket."""

    @property
    def digest(self) -> int:
        """The digest of all member entries."""
        return self._digest

    @property
    def buckets(self) -> tuple[int, ...]:
        """The digest of each bucket."""
        return tuple(self._buckets)

    def get(self, slot: RecordSlot, origin: NodeId) -> VersionedEntry | None:
        """Return a node's entry in a slot, if any."""
        entries = self._entries[slot]
        if origin in entries or slot is not RecordSlot.MEMBER:
            return entries.get(origin)
        return self._baseline.entries.get(origin)

    def summaries(self) -> Iterator[tuple[NodeId, VersionedEntry]]:
        """Yield rack summaries with their origins."""
        for origin, entry in self._entries[RecordSlot.SUMMARY].items():
            if entry is not None:
                yield origin, entry

    def compare(self, statement: Statement) -> MergeOutcome:
        """Compare a statement with the stored entry, without verifying its signature."""
        entry = self.get(slot_of(statement.kind), statement.signer)
        version = NEVER if entry is None else entry.version
        if entry is None or statement.version > version:
            return MergeOutcome.NEWER
        if statement.version < version:
            return MergeOutcome.OLDER
        is_known = merge(entry, make_entry(statement)) == entry
        return MergeOutcome.KNOWN if is_known else MergeOutcome.EQUIVOCATION

    def put(self, statement: Statement) -> MergeOutcome:
        """Merge a verified statement into the table."""
        outcome = self.compare(statement)
        if outcome in (MergeOutcome.NEWER, MergeOutcome.EQUIVOCATION):
            slot = slot_of(statement.kind)
            entry = self.get(slot, statement.signer)
            new = make_entry(statement) if entry is None else merge(entry, make_entry(statement))
            self._replace(slot, statement.signer, entry, new)
        return outcome

    def drop(self, origin: NodeId) -> None:
        """Delete all entries of a node."""
        for slot in RecordSlot:
            entry = self.get(slot, origin)
            if entry is not None:
                self._replace(slot, origin, entry, None)

    def bucket(self, bucket: int) -> list[tuple[NodeId, VersionedEntry]]:
        """Return the member entries of a bucket, sorted by ID."""
        ids = list(self._ids.get(bucket, ()))
        if self._baseline.buckets:
            ids.extend(self._baseline.buckets[bucket])
        found = ((node_id, self.get(RecordSlot.MEMBER, node_id)) for node_id in sorted(ids))
        return [(node_id, entry) for node_id, entry in found if entry is not None]

    def _replace(
        self,
        slot: RecordSlot,
        origin: NodeId,
        old: VersionedEntry | None,
        new: VersionedEntry | None,
    ) -> None:
        entries = self._entries[slot]
        is_in_baseline = slot is RecordSlot.MEMBER and origin in self._baseline.entries
        if new is None and not is_in_baseline:
            entries.pop(origin, None)
        else:
            entries[origin] = new
        if slot is not RecordSlot.MEMBER:
            return
        bucket = bucket_of(origin)
        if not is_in_baseline:
            ids = self._ids.setdefault(bucket, {})
            if new is None:
                ids.pop(origin, None)
            else:
                ids[origin] = None
        # XOR removes the old entry's hash from the digests, and adds the new one's.
        change = 0
        for entry in (old, new):
            if entry is not None:
                change ^= entry_hash(origin, entry)
        self._digest ^= change
        self._buckets[bucket] ^= change
