"""Member identity as gossip sees it; the caller validates certificates."""

from dataclasses import field

from cluster.base.ids import NodeId, NodeName, RackId
from cluster.base.structs import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberIdentity:
    """A node's identity, taken from a validated certificate."""

    node_id: NodeId
    public_key: bytes = field(repr=False)
    name: NodeName
    rack: RackId
