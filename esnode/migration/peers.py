"""The other nodes, as far as moving jobs needs them.

Its own file because the part of the agent that is in a cluster begins and ends while jobs go on:
whoever moves jobs asks here each time. It must not know streams.
"""

from typing import Protocol

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.rack.migration.commands import WorkDecrees
from cluster.rack.migration.ownership import Right, SignedRight
from cluster.rack.model import NodeState


class AskFailed(Exception):
    """Another node gave no answer, or said no; one line."""

    def __init__(self, line: str, *, is_refused: bool = False) -> None:
        super().__init__(line)
        self.is_refused = is_refused
        """It did answer, and said no."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Neighbour:
    """One node of the cluster."""

    node_id: NodeId
    name: str
    rack: str
    is_here: bool = True
    """Whether it takes part now."""
    is_fine: bool = True
    """Neither suspected nor hard to reach."""
    state: NodeState | None = None
    """What it told last; None where only its own rack hears it."""
    free_gpus_of_rack: int | None = None
    """What its rack's summary says, for nodes of other racks; None where nobody told."""


class Neighbours(Protocol):
    """Who there is."""

    def own(self) -> Neighbour | None:
        """The node itself; None while it is in no cluster."""
        ...

    def others(self) -> tuple[Neighbour, ...]:
        """All others that are known, by id."""
        ...

    def has_others(self) -> bool:
        """Whether this node's cluster has other members, here or not."""
        ...

    def why_not_now(self) -> str:
        """Why nothing is decided about others now (cut off, members come and go); or empty."""
        ...

    def decrees(self) -> WorkDecrees:
        """What operators have said about work."""
        ...

    def steady_seconds(self) -> float:
        """For how long nobody has come, gone or been suspected, as this node sees it."""
        ...

    def name_of(self, node_id: NodeId) -> str:
        """What a node is called."""
        ...

    def sign(self, right: Right) -> SignedRight:
        """Give a right of this node.

        Raises:
            AskFailed: it is in no cluster.
        """
        ...

    def is_signed(self, right: SignedRight) -> bool:
        """Whether the giver that it names has signed it."""
        ...

    async def ask(self, node_id: NodeId, kind: str, body: bytes) -> bytes:
        """Ask a node; the parts of its answer as one.

        Raises:
            AskFailed: it does not answer, or refuses.
        """
        ...
