"""State of outstanding probes."""

from dataclasses import field

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.gossip.messages import Address, Version


@dataclass(slots=True, kw_only=True)
class ProbeRound:
    """A locally initiated probe: direct first, then retried directly and indirectly."""

    target: NodeId
    version: Version
    """The target's version when probed; a timeout is no evidence against a later version."""
    address: Address
    nonce: int
    began_seconds: float
    again_seconds: float
    ends_seconds: float
    is_again: bool = False
    """Whether the indirect phase has started."""
    is_refused: bool = False
    helpers: dict[NodeId, None] = field(default_factory=dict)
    nacks: dict[NodeId, None] = field(default_factory=dict)

    @property
    def due_seconds(self) -> float:
        """The deadline of the current phase."""
        return self.ends_seconds if self.is_again else self.again_seconds


@dataclass(slots=True, kw_only=True)
class IndirectProbe:
    """An indirect probe performed for another member."""

    asker: NodeId
    reply_to: Address
    target: NodeId
    address: Address
    nack_seconds: float


@dataclass(slots=True, kw_only=True)
class PendingPing:
    """A ping whose timeout is ignored, as used for reconnecting and leaving."""

    target: NodeId
    sent_seconds: float
