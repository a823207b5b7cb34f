"""Positions within bars. Bars are SVG, because the security policy forbids inline styles."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from esnode.model.domain_draw import exceeded_bound

_OVERHANG_RATIO = 1.02
"""Keeps the last mark inside the bar."""


class PowerBar(NamedTuple):
    """Positions in percent, as SVG lengths. None is not drawn."""

    draw: str | None
    caps: str | None
    budget: str | None
    peak: str | None
    limit: str | None
    is_over: bool


def power_bar(domain: Mapping[str, Any]) -> PowerBar:
    """Scale a verdict, or the summary of a phase or row, to its largest figure."""
    figures = [domain.get(f"{name}_watts") for name in ("draw", "caps", "budget", "peak", "limit")]
    draw, caps, budget, peak, limit = figures
    scale = _OVERHANG_RATIO * max(watts or 0 for watts in figures)

    def position(watts: float | None) -> str | None:
        return None if watts is None else share_text(watts, scale)

    return PowerBar(
        draw=position(draw),
        caps=position(caps),
        budget=position(budget),
        peak=position(peak),
        limit=position(limit),
        is_over=bool(budget and exceeded_bound(draw, budget, peak)),
    )


def share_text(part: float | None, whole: float | None) -> str:
    """Return a part as an SVG length between 0% and 100%."""
    ratio = part / whole if part and whole else 0.0
    return f"{100 * min(1.0, max(0.0, ratio)):.1f}%"
