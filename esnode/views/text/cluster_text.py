"""Formats cluster values: ``-`` is unknown (never 0), ``~`` an estimate, ``?`` stale.

In the cluster status, a measurement (a *quantity*) is a dictionary such as ``{"value": 950,
"age_seconds": 2, "estimated": False, "source": "bmc"}``. A total that covers only some nodes is
marked as estimated, and has a source such as ``nodes 2/3``.
"""

import datetime
from collections.abc import Callable, Mapping
from enum import StrEnum
from typing import TYPE_CHECKING, Any

import click

from esnode.base.text import UNKNOWN, watts_text
from esnode.views.text.text import one_line

if TYPE_CHECKING:
    from esnode.model.documents.cluster import Quantity

STALE_AFTER_SECONDS = 20.0
"""Three collection rounds at the default 5 s, plus gossip delay."""
WORD_COLORS = {
    "alive": "green", "healthy": "green", "ok": "green",
    "degraded": "yellow", "suspect": "yellow", "dark": "red", "failed": "red", "isolated": "red",
    "critical": "red", "warning": "yellow",
}  # fmt: skip
"""The state is always printed too; colour is never the only indicator."""

Painter = Callable[[str, str], str]
"""Colours a text according to a state name."""


class Units(StrEnum):
    """Display unit for power."""

    AUTO = "auto"
    WATTS = "w"
    KILOWATTS = "kw"


def plain(text: str, _word: str) -> str:
    """Return the text without colour."""
    return text


def colored(text: str, word: str) -> str:
    """Colour the text according to the state `word`."""
    color = WORD_COLORS.get(word)
    return click.style(text, fg=color) if color else text


def cell_text(value: object) -> str:
    """Format an untrusted value on one line; ``-`` if it is missing or empty."""
    return UNKNOWN if value is None or value == "" else one_line(str(value))


def find(document: object, *path: str) -> Any:
    """Return a nested value, or None if it is missing."""
    for name in path:
        if not isinstance(document, (dict, Mapping)):  # testing for dict is much faster
            return None
        document = document.get(name)
    return document


def figure(value: object) -> float | None:
    """Return the value as a float, or None if it is not a number."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        return None
    return float(value)


def whole_figure(given: object) -> float | None:
    """Return a total, or None if it is an estimate that covers only some nodes."""
    return None if find(given, "estimated") is True else figure(find(given, "value"))


def partial_count(total: Quantity) -> str:
    """Return ``2/3`` for a total over two of three nodes; empty for a complete one."""
    return f"{total['known_count']}/{total['node_count']}" if "known_count" in total else ""


def quantity(given: object, write: Callable[[float], str], *, is_last_known: bool = False) -> str:
    """Format a quantity with its estimate and staleness marks."""
    value = figure(find(given, "value"))
    if value is None:
        return UNKNOWN
    age = figure(find(given, "age_seconds"))
    is_stale = is_last_known or (age is not None and age > STALE_AFTER_SECONDS)
    mark = "~" if find(given, "estimated") is True else ""
    return f"{mark}{write(value)}{'?' if is_stale else ''}"


def watts(value: float, units: Units = Units.AUTO) -> str:
    """Format watts in a fixed unit, or with three significant digits and an SI prefix."""
    match units:
        case Units.WATTS:
            return f"{value:,.0f}"
        case Units.KILOWATTS:
            return f"{value / 1000:,.2f}"
        case Units.AUTO:
            return _three_figures(value)


def long_watts(value: object, units: Units = Units.AUTO) -> str:
    """Format watts with the unit symbol, or ``-`` if they are unknown."""
    if (value := figure(value)) is None:
        return UNKNOWN
    if units is Units.WATTS or (units is Units.AUTO and abs(value) < 1000):
        return watts_text(value)
    if units is Units.KILOWATTS:
        return f"{value / 1000:,.2f} kW"
    figures = _three_figures(value)
    return f"{figures[:-1]} {figures[-1]}W"


def _three_figures(value: float) -> str:
    """Format three significant digits, such as 950, 1.25k or 48.0k.

    The thresholds are the values that would round up to the next digit, such as 999.5 to 1000.
    """
    for divisor, letter in ((1.0, ""), (1e3, "k"), (1e6, "M"), (1e9, "G")):
        scaled = value / divisor
        if abs(scaled) < 999.5 or letter == "G":
            break
    if not letter:
        return f"{scaled:.0f}"
    if abs(scaled) >= 99.95:
        digits = 0
    elif abs(scaled) >= 9.995:
        digits = 1
    else:
        digits = 2
    return f"{scaled:.{digits}f}{letter}"


def celsius(value: float) -> str:
    """Format whole degrees."""
    return f"{value:.0f}"


def count(value: object) -> str:
    """Format an integer, or ``-`` if it is unknown."""
    number = figure(value)
    return UNKNOWN if number is None else f"{number:.0f}"


def of_total(part: object, total: object) -> str:
    """Format a part of a total: 7/8, -/8, or ``-`` if the total is unknown."""
    if figure(total) is None:
        return UNKNOWN
    return f"{count(part)}/{count(total)}"


def utc_time(unix_seconds: int) -> str:
    """Format a time as RFC 3339, in UTC."""
    moment = datetime.datetime.fromtimestamp(unix_seconds, datetime.UTC)
    return moment.strftime("%Y-%m-%dT%H:%M:%SZ")


def cut(text: str, width: int) -> str:
    """Truncate text to `width` with an ellipsis."""
    if len(text) <= width:
        return text
    return text[: max(0, width - 1)] + "…" if width > 0 else ""
