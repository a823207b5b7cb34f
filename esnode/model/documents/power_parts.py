"""The smaller parts of a power domain's status and of a node's cap."""

from typing import NotRequired, TypedDict


class ObservedSettling(TypedDict):
    """How long the draw took to fall below a lowered cap: the bounds of the 99th percentile."""

    at_least_seconds: float
    at_most_seconds: float
    lowerings_count: int


class Decommissioning(TypedDict):
    """A node's retirement that is in progress."""

    rank: int
    absent: list[str]
    """The nodes that have not acknowledged it."""


class PendingChange(TypedDict):
    """A change of slots or of the margin that waits for nodes to make room."""

    id: str
    description: str
    waiting_for: list[str]


class HeadroomParts(TypedDict):
    """What the undrawn watts of a budget are kept for. The parts add up to the headroom."""

    margin_watts: int
    unreported_watts: int
    """The floors of nodes whose draw is unknown."""
    floors_watts: int
    """The part of the other floors that is not being drawn."""
    stranded_watts: int
    """The shares of nodes that do not report, which no peer can take."""
    usable_watts: int
    """What new load can use without slowing the running jobs."""
    above_watts: NotRequired[int]
    """Watts that no node needs, but for which a larger budget, such as the row's, has no room."""
    busy_reserve_watts: int
    """The rest: reserved for running work, but not drawn, for example during a job's pause."""
