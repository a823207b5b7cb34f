"""Network inputs to the gossip state machine."""

from dataclasses import field
from typing import TypeAlias

from cluster.base.structs import dataclass
from cluster.gossip.messages import Address


@dataclass(frozen=True, slots=True, kw_only=True)
class Datagram:
    """A received datagram."""

    source: Address
    data: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class PortUnreachable:
    """An ICMP port unreachable error for an address."""

    address: Address


@dataclass(frozen=True, slots=True, kw_only=True)
class Backlog:
    """The queueing delay of the next input, which indicates local overload."""

    waited_seconds: float


Input: TypeAlias = Datagram | PortUnreachable | Backlog
