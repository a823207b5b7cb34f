"""Offline substitute for the cluster host, built from keys and membership records on disk.

Lets a node enforce its cap even if, for example, the cluster port cannot be bound.
"""

from pathlib import Path
from typing import TYPE_CHECKING

from cluster.base.durable import StorageError
from cluster.base.errors import PeerFault
from cluster.base.files import CredentialsError, node_folder
from cluster.base.structs import dataclass
from cluster.identity.credentials import load_node
from cluster.identity.enrolment import NodeKeys

if TYPE_CHECKING:
    from cluster.membership.roster import Roster


@dataclass(frozen=True, slots=True, kw_only=True)
class OfflinePeer:
    """A peer with a roster but no network."""

    roster: Roster


@dataclass(frozen=True, slots=True, kw_only=True)
class OfflineHost:
    """A cluster host that neither sends nor receives."""

    keys: NodeKeys
    peer: OfflinePeer


def open_offline_host(state_folder: Path) -> OfflineHost | None:
    """Load an offline host, or None if its state is missing or unusable. Blocks."""
    from cluster.node.factory import make_roster
    from cluster.node.state_store import ClusterStateStore

    try:
        keys = load_node(node_folder(state_folder))
        roster = make_roster(keys, ClusterStateStore(state_folder).read_records())
    except CredentialsError, StorageError, PeerFault:
        return None
    return OfflineHost(keys=keys, peer=OfflinePeer(roster=roster))
