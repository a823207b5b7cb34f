"""Versioned gossip entries with a commutative, associative and idempotent merge.

A *statement* is a message that its *origin* node signed, and that others relay unchanged. A node
keeps the newest statement that it has accepted from each origin in each `RecordSlot`. Because the
merge ignores order and repetition, nodes that have seen the same statements agree. To *equivocate*
is to sign two different statements with the same version. A *claim* is a statement that accuses
another node, and is not stored here.

The higher version wins. At equal versions the two contents with the lowest hashes are kept, as
proof that the origin or a clone of it equivocated.
"""

import hashlib
from enum import Enum
from operator import attrgetter

from cluster.base.errors import Misuse
from cluster.base.ids import NodeId
from cluster.base.signatures import SIGNATURE_BYTES
from cluster.base.structs import dataclass
from cluster.gossip.messages import Statement, StatementKind, Version
from cluster.gossip.wire import BUCKETS

_CONTENTS_MAX = 2


class RecordSlot(Enum):
    """The per-node record that a statement replaces."""

    MEMBER = "member"
    STATE = "state"
    SUMMARY = "summary"


_SLOTS = {
    StatementKind.MEMBER: RecordSlot.MEMBER,
    StatementKind.LEFT: RecordSlot.MEMBER,
    StatementKind.STATE: RecordSlot.STATE,
    StatementKind.SUMMARY: RecordSlot.SUMMARY,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class VersionedEntry:
    """One version of a record: a single statement, or two that prove equivocation."""

    version: Version
    statements: tuple[Statement, ...]

    @property
    def is_equivocal(self) -> bool:
        """Whether the origin signed conflicting statements with this version."""
        return len(self.statements) > 1

    @property
    def content_hash(self) -> int:
        """A 64-bit hash of the statements, excluding signatures."""
        return hash_of(*(content_of(statement) for statement in self.statements))


def slot_of(kind: StatementKind) -> RecordSlot:
    """Return the slot of a statement kind. Claims have no slot."""
    slot = _SLOTS.get(kind)
    if slot is None:
        raise Misuse(f"{kind.name} is a claim, not a record")
    return slot


def content_of(statement: Statement) -> bytes:
    """Strip the signature, since signing the same content twice is not equivocation."""
    return statement.encoded[:-SIGNATURE_BYTES]


def make_entry(statement: Statement) -> VersionedEntry:
    """Wrap a statement in an entry."""
    return VersionedEntry(version=statement.version, statements=(statement,))


def merge(left: VersionedEntry, right: VersionedEntry) -> VersionedEntry:
    """Merge two entries; argument order does not matter."""
    if left.version != right.version:
        return left if left.version > right.version else right
    # For equal contents keep the lower signature, so the merge is commutative.
    contents: dict[bytes, Statement] = {}
    by_encoding = sorted((*left.statements, *right.statements), key=attrgetter("encoded"))
    for statement in by_encoding:
        contents.setdefault(content_of(statement), statement)
    retained = sorted(
        contents.values(), key=lambda statement: (hash_of(content_of(statement)), statement.encoded)
    )
    return VersionedEntry(version=left.version, statements=tuple(retained[:_CONTENTS_MAX]))


def bucket_of(node_id: NodeId) -> int:
    """Return the node's digest bucket. IDs are hashes, so buckets fill evenly."""
    return node_id[0] % BUCKETS


def entry_hash(origin: NodeId, entry: VersionedEntry) -> int:
    """Return an entry's contribution to the membership digest."""
    return hash_of(bytes(origin), entry.content_hash.to_bytes(8, "big"))


def hash_of(*parts: bytes) -> int:
    """Return a 64-bit hash of the length-prefixed parts."""
    digest = hashlib.blake2b(digest_size=8)
    for part in parts:
        digest.update(len(part).to_bytes(4, "big"))
        digest.update(part)
    return int.from_bytes(digest.digest(), "big")
