"""The documents of the metrics history, the demand record and the minute history."""

from typing import NotRequired, TypedDict

NO_BUDGET = "none"
"""The `bound` of the highest draw of the time in which a rack had no budget."""


class SeriesSummary(TypedDict):
    """Figures over all samples of a series, before they are averaged into steps."""

    min: float
    mean: float
    max: float
    last: float


class HistorySeries(SeriesSummary):
    """One series. A point is a Unix time in milliseconds, and a value."""

    name: str
    labels: dict[str, str]
    points: list[tuple[int, float]]


class HistoryPeriod(TypedDict):
    """The period of a query, and why it may have no series."""

    schema: str
    from_ms: int
    to_ms: int
    step_ms: int | None
    similar: list[str]
    """If nothing matches: the names of similar metrics."""
    recording_error: str | None


class HistoryDocument(HistoryPeriod):
    """The series that match a query."""

    series: list[HistorySeries]


class MaximumDraw(TypedDict):
    """The sample of a period with the most watts. The keys are those of `HighestDraw`."""

    at_ms: int
    draw_watts: int
    bound_watts: int
    is_draw_complete: bool
    is_draw_estimated: bool


class HighestDraw(TypedDict):
    """The sample of a period in which a power domain came closest to one of its bounds."""

    domain: str
    bound: str
    """``budget`` (or a lower temporary limit), compared with the mean of any 60 s; or ``peak``,
    compared with single readings; or ``none`` for the time without a budget, where `bound_watts`
    is 0."""
    at_ms: int
    """The sample lies in the two minutes before this time."""
    draw_watts: int
    bound_watts: int
    is_draw_complete: bool
    """Otherwise some node's draw was unknown, and `draw_watts` is a lower bound."""
    is_draw_estimated: NotRequired[bool]
    recorded_minutes: int
    partial_minutes: int
    """How many of the recorded minutes lack some node's draw."""
    over_minutes: int
    recorded_until_ms: NotRequired[int]
    """The end of the last recorded minute. The counts say nothing about the time since."""
    maximum: NotRequired[MaximumDraw]
    """The sample with the most watts. It is another sample only if the bound has changed."""


class RackHistory(TypedDict):
    """The highest draws of the last week, of a rack and of the domains that its nodes load."""

    schema: str
    seconds: int
    highest: list[HighestDraw]
    nodes: list[str]
    """The nodes that have a record, the longest record first."""
    unreachable: dict[str, str]
    """Why a node's record is missing. Only a circuit's own nodes record that circuit."""
