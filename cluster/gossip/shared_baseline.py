"""Immutable initial membership shared by simulated nodes, to avoid quadratic memory use."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import field

from cluster.base.ids import NodeId, RackId
from cluster.base.structs import dataclass
from cluster.gossip.effects import HighWaterMark
from cluster.gossip.entry import VersionedEntry, bucket_of, entry_hash, make_entry
from cluster.gossip.member_identity import MemberIdentity
from cluster.gossip.messages import Address, MemberRecord, Statement
from cluster.gossip.statements import read_member
from cluster.gossip.wire import BUCKETS


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedBaseline:
    """The identities and records of an already converged cluster."""

    identities: Mapping[NodeId, MemberIdentity] = field(default_factory=dict)
    entries: Mapping[NodeId, VersionedEntry] = field(default_factory=dict)
    bodies: Mapping[NodeId, MemberRecord] = field(default_factory=dict)
    """The decoded bodies of `entries`."""
    marks: Mapping[NodeId, HighWaterMark] = field(default_factory=dict)
    order: Sequence[NodeId] = ()
    indexes: Mapping[NodeId, int] = field(default_factory=dict)
    racks: Mapping[RackId, Sequence[NodeId]] = field(default_factory=dict)
    addresses: Mapping[Address, NodeId] = field(default_factory=dict)
    buckets: Sequence[Sequence[NodeId]] = ()
    bucket_hashes: Sequence[int] = ()
    digest: int = 0


EMPTY_BASELINE = SharedBaseline()
"""The empty baseline, used by real agents."""


def build_baseline(
    identities: Mapping[NodeId, MemberIdentity], members: Iterable[Statement]
) -> SharedBaseline:
    """Build a baseline from identities and member records."""
    entries = {statement.signer: make_entry(statement) for statement in members}
    bodies = {node_id: read_member(entry.statements[0].body) for node_id, entry in entries.items()}
    order = tuple(entries)
    racks: dict[RackId, list[NodeId]] = {}
    buckets: list[list[NodeId]] = [[] for _ in range(BUCKETS)]
    hashes = [0] * BUCKETS
    digest = 0
    for node_id in order:
        racks.setdefault(bodies[node_id].rack, []).append(node_id)
        bucket = bucket_of(node_id)
        buckets[bucket].append(node_id)
        change = entry_hash(node_id, entries[node_id])
        hashes[bucket] ^= change
        digest ^= change
    return SharedBaseline(
        identities=identities,
        entries=entries,
        bodies=bodies,
        marks={
            node_id: HighWaterMark(node_id=node_id, member=entry.version)
            for node_id, entry in entries.items()
        },
        order=order,
        indexes={node_id: index for index, node_id in enumerate(order)},
        racks=racks,
        addresses={
            body.addresses[0]: node_id for node_id, body in bodies.items() if body.addresses
        },
        buckets=[sorted(bucket) for bucket in buckets],
        bucket_hashes=hashes,
        digest=digest,
    )
