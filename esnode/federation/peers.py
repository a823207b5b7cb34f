"""The agent's client for its peers. Do not cache results: membership can change.

This module defines only the interface, `PeerAccess`, through which job placement and migration
see the cluster. An *ownership token* is a signed statement with which a node hands a job to
another.
"""

from typing import Protocol

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.migration.commands import WorkloadCommands
from cluster.migration.ownership import OwnershipToken, SignedOwnershipToken
from cluster.status.model import NodeState


class PeerRequestFailed(Exception):
    """A peer RPC failed or was refused."""

    def __init__(self, line: str, *, is_refused: bool = False, code: str = "") -> None:
        super().__init__(line)
        self.is_refused = is_refused
        """The peer responded with a refusal."""
        self.code = code
        """``down``, ``timed out`` or ``invalid reply``; empty for any other failure."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerNode:
    """One node of the cluster."""

    node_id: NodeId
    name: str
    rack: str
    is_live: bool = True
    """Whether the node is currently an active member."""
    is_healthy: bool = True
    """Neither suspected nor hard to reach."""
    state: NodeState | None = None
    """The last gossiped state; None for nodes in other racks."""
    free_gpus_of_rack: int | None = None
    """From the rack summary, for nodes in other racks; None if unknown."""
    has_left: bool = False
    """The node left the cluster gracefully, or an operator removed it."""
    is_replaced: bool = False
    """The node is down, and an operator has released its name."""
    serial: int | None = None
    """The serial number of the node's certificate; set only by `ClusterPeers.roster`."""
    has_expired: bool = False
    """The node's certificate has expired, by this node's clock, and the cluster has an issuer."""
    why_unsupported: str = ""
    """Set if the node counts as running a release that is too old to be sent jobs."""


class PeerAccess(Protocol):
    """Cluster membership, token signing and peer RPC."""

    def own(self) -> PeerNode | None:
        """Return this node; None if it is not in a cluster."""
        ...

    def others(self) -> tuple[PeerNode, ...]:
        """Return all known peers that may run jobs, sorted by id."""
        ...

    def has_others(self) -> bool:
        """Return whether the cluster has other members, up or down; True if unknown."""
        ...

    def why_not_now(self) -> str:
        """Return why cluster scheduling is suspended; empty if it is not."""
        ...

    def operator_commands(self) -> WorkloadCommands:
        """Return the operator drain and reclaim commands known to this node."""
        ...

    def steady_seconds(self) -> float:
        """Return the time since a member last joined, left or became suspect."""
        ...

    def name_of(self, node_id: NodeId) -> str:
        """Return a node's name."""
        ...

    def sign(self, right: OwnershipToken) -> SignedOwnershipToken:
        """Sign an ownership token. Raises `PeerRequestFailed` outside a cluster."""
        ...

    def is_signed(self, right: SignedOwnershipToken) -> bool:
        """Return whether the token is signed by the source node it names."""
        ...

    async def ask(self, node_id: NodeId, kind: str, body: bytes) -> bytes:
        """Send an RPC and return the whole response. Raises `PeerRequestFailed`."""
        ...
