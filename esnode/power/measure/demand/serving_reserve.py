"""A serving reserve: power that a GPU asks for however long it has been idle.

A reserve is a lower bound on the GPU's demand. It competes like any other demand, and so never gets
more than a busy GPU.
"""

from cluster.base.structs import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ReserveRequest:
    """Asks for a reserve on one GPU."""

    reason: str
    """The server or the setting that asks, for display."""
    watts: int | None = None
    """None asks for as much as a busy GPU gets."""
    is_decode_only: bool = False
    """The server generates tokens, and leaves the prompts to other workers."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReserveView:
    """A GPU's reserve, for display."""

    watts: int
    burst_watts: int | None
    """None if the reserve has a fixed size."""
    reason: str
