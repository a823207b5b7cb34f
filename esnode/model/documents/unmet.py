"""The unmet conditions of the guarantee in the power document."""

from typing import TypedDict


class UnmetConditionStatus(TypedDict):
    """A condition of the power guarantee that a rack does not meet."""

    kind: str
    severity: str
    """`warning` if the rack is not protected because of it, and `info` for a risk."""
    nodes: list[str]
    problem: str
    details: list[str]
    """What the queried node knows beyond the kind."""
    remedy: str
    text: str
    """All of the above, for display."""


class NodeFinding(TypedDict):
    """A condition that this node does not meet, or would not meet under a budget."""

    kind: str
    detail: str
