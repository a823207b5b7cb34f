"""What comes in from the network.

Its own file because drivers and simulations make these. It must not know what becomes of them.
"""

from dataclasses import field
from typing import TypeAlias

from cluster.base.structs import dataclass
from cluster.gossip.messages import Address


@dataclass(frozen=True, slots=True, kw_only=True)
class Datagram:
    """Bytes that came from an address."""

    source: Address
    data: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Refused:
    """The machine at an address says that nobody listens there (ICMP port unreachable)."""

    address: Address


@dataclass(frozen=True, slots=True, kw_only=True)
class Backlog:
    """What comes next has lain here for so long: this node is behind with its work."""

    waited_seconds: float


Input: TypeAlias = Datagram | Refused | Backlog
