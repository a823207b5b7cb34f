"""A fallback's part of the power status."""

from typing import TypedDict


class FallbackStatus(TypedDict):
    """The limit for a lost feed. It is reactive, and no part of the grade or the guarantee."""

    watts: int
    feeds: list[str]
    is_active: bool
    reason: str
    is_met: bool | None
    """Whether the caps are within it. While it is lifted: false if the floors exceed it."""
    cause: str


class FeedMeter(TypedDict):
    """A rack or domain meter that a node of this rack has a table for."""

    watts: float | None
    interval_seconds: float | None
    reader_count: int
