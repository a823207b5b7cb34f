"""Temporary power limits: `GET /v1/power/limits`, and their part of the power status.

A temporary limit lowers the power of some racks for a period, and may repeat; each such period is
an *occurrence*. During a *ramp*, the allowed power moves gradually between the budget and the
limit.
"""

from typing import Literal, NotRequired, TypedDict

LimitPhase = Literal["scheduled", "ramping-down", "active", "recovering", "ended", "cancelled"]


class LimitDocument(TypedDict):
    """A temporary limit. Its times are those of the present, next or last occurrence."""

    id: str
    state: LimitPhase
    rack_watts: dict[str, int]
    start_unix_seconds: int
    end_unix_seconds: int
    repeats_until_unix_seconds: int | None
    ramp_seconds: int
    reason: str
    operator: str
    is_mean: NotRequired[bool]
    """Whether the limit bounds each minute's mean draw instead of the caps."""
    unenforced_racks: NotRequired[list[str]]
    """Racks in which a limit that is not over has no effect, because they have no budget."""
    departures_unix_seconds: NotRequired[dict[str, int]]
    """By domain: when a rack first left it, and so the limit, after the limit was signed."""


class LimitList(TypedDict):
    """The limits that a node knows, oldest first."""

    schema: str
    now_unix_seconds: float
    limits: list[LimitDocument]


class LimitInForce(TypedDict):
    """The lowest level of a rack's limits now, which is above the limit during a ramp."""

    id: str
    watts: int
    is_met: bool | None
    cause: str


class LimitRecord(TypedDict):
    """What one node recorded of its rack during one occurrence of a limit."""

    format: int
    id: str
    rack: str
    start_unix_seconds: int
    end_unix_seconds: int
    limit_watts: int
    is_announced: bool
    is_mean: NotRequired[bool]
    baseline_watts: int | None
    draw_source: str
    enforced_after_seconds: float | None
    complied_after_seconds: float | None
    metered_seconds: float
    joules: float
    breach_seconds: float
    highest_breach_watts: int
    unmet_seconds: float
    causes: list[str]
    step_seconds: int
    points: list[tuple[int, int, int | None]]
    sampled_unix_seconds: float
    unrecorded_seconds: NotRequired[float]


class RackLimitReport(TypedDict):
    """One rack's compliance with a limit."""

    rack: str
    is_met: bool | None
    causes: list[str]
    mean_watts: int | None
    shed_joules: int | None
    recorded_by: str | None
    record: LimitRecord | None


class LimitReport(TypedDict):
    """The output of `esnode power limit report --json`."""

    schema: str
    limit: LimitDocument
    racks: list[RackLimitReport]
    is_provisional: NotRequired[bool]
    """The figures can still change, because the limit is active or has only just ended."""
