"""A fallback's part of the power status."""

from typing import NotRequired, TypedDict


class FallbackStatus(TypedDict):
    """The limit for a lost feed. It is reactive, and no part of the grade or the guarantee."""

    watts: int
    peak_watts: NotRequired[int | None]
    """If set, this bounds the caps, and `watts` bound each minute's mean: a breaker's ratings."""
    feeds: list[str]
    is_active: bool
    reason: str
    is_met: bool | None
    """Whether the caps are within it and, with a peak, the draw is within `watts`. While it is
    lifted: false if the floors exceed it."""
    are_caps_met: NotRequired[bool | None]
    """The same for the caps alone."""
    cause: str


class FeedMeter(TypedDict):
    """A rack or domain meter that a node of this rack has a table for."""

    watts: float | None
    interval_seconds: float | None
    reader_count: int
