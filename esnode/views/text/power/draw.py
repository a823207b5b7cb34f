"""A draw and its headroom as text, with the same marks in every view."""

from esnode.base.text import UNKNOWN
from esnode.model.documents.cluster import DomainSummary
from esnode.model.documents.draw import DomainDraw
from esnode.model.documents.verdict import RackVerdict
from esnode.model.domain_draw import bound_of
from esnode.views.text.cluster_text import Units, find, long_watts


def marked_draw(watts: int | None, units: Units, *, is_complete: bool, is_estimated: bool) -> str:
    """Format a draw. ``at least`` marks a sum that lacks a node, and ``~`` an estimate."""
    if watts is None:
        return UNKNOWN
    partial = "" if is_complete else "at least "
    return f"{partial}{'~' if is_estimated else ''}{long_watts(watts, units)}"


def domain_draw_text(draw: DomainDraw, units: Units = Units.AUTO) -> str:
    """Format a domain's draw."""
    return marked_draw(
        draw["watts"], units, is_complete=draw["is_complete"], is_estimated=draw["is_estimated"]
    )


def of_bound_text(totals: RackVerdict | DomainSummary) -> str:
    """Name the bound in force, as in ``of 7.00 kW limit``; empty without a budget."""
    if (bound_watts := bound_of(totals)) is None:
        return ""
    if bound_watts == totals["budget_watts"]:
        return f"of {long_watts(bound_watts)}"
    return f"of {long_watts(bound_watts)} {'fallback' if totals.get('is_fallback') else 'limit'}"


def headroom_text(draw: DomainDraw, units: Units = Units.AUTO) -> str:
    """Format what a domain's draw leaves of its bound."""
    if draw["headroom_watts"] is None:
        return UNKNOWN
    mark = "at most " if draw["is_headroom_upper_bound"] else ""
    return f"{mark}{long_watts(draw['headroom_watts'], units)}"


def draw_mark(row: object) -> str:
    """Return ``~`` if a table row's `draw_watts` is an estimate or a partial sum."""
    is_inexact = find(row, "is_draw_estimated") or find(row, "is_draw_complete") is False
    return "~" if is_inexact and find(row, "draw_watts") is not None else ""
