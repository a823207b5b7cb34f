"""A power domain's draw, as every view, alert and record states it."""

from typing import Literal, NotRequired, TypedDict

DrawSource = Literal["rack meter", "node meters", "estimate"]


class DomainDraw(TypedDict):
    """What a rack, row or circuit draws, and what that leaves of its bound."""

    watts: int | None
    """The domain's meter, or else its reporting nodes and its static loads."""
    highest_watts: NotRequired[int | None]
    """While the draw is not complete: the draw if each silent node uses its whole last cap. Null
    if that is unknown."""
    source: DrawSource | None
    is_complete: bool
    """Otherwise some node's draw is unknown, and `watts` is a lower bound."""
    is_estimated: bool
    """Part of `watts` is modelled or assumed."""
    assumed_watts: int
    """The static loads that nothing measures. They count at their declared maximum."""
    bound_watts: int
    """The budget, or a lower temporary limit or fallback."""
    headroom_watts: int | None
    """The bound minus the draw; negative during an overload."""
    is_headroom_upper_bound: bool
    """A node or the domain's meter does not report, so there can be more load."""
