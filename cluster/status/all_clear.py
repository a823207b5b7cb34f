"""The part of a rack summary that confirms what needs no attention.

In a large cluster, this saves other nodes from querying the rack for its status.
"""

from cluster.base.structs import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ClearDomain:
    """A power domain without a problem, as one member sees it."""

    domain_id: str
    sequence: int
    """The budget version that was graded."""
    grade: str
    limit_watts: int | None = None
    """The temporary limit that is met."""
    draw_watts: int | None = None
    caps_watts: int | None = None
    is_draw_complete: bool = False
    is_binding: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class AllClear:
    """What a rack confirms to be in order.

    The default confirms nothing. Small clusters send only that.
    """

    is_quiet: bool = False
    """Every node reports, has only routine conditions, and agrees on `is_frozen`."""
    is_frozen: bool = False
    domains: tuple[ClearDomain, ...] = ()
