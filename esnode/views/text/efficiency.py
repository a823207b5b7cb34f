"""Formats the figures of the efficiency report.

A *figure* is a dictionary with a `value` and its `basis`, which is ``measured`` or ``estimated``.
None stands for an unknown figure. 3.6e6 joules are one kWh.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from cluster.base.structs import replace
from esnode.base.text import UNKNOWN, duration, number
from esnode.model.documents.policies import EfficiencyFigure
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import Column


def figure_text(figure: EfficiencyFigure | None, unit: str, digits: int, scale: float = 1.0) -> str:
    """Format a figure, with ``~`` if it is an estimate."""
    if figure is None:
        return UNKNOWN
    mark = "~" if figure["basis"] == "estimated" else ""
    return mark + number(figure["value"] * scale, unit, digits)


def energy_text(figure: EfficiencyFigure | None) -> str:
    """Format joules as Wh or kWh."""
    if figure is not None and abs(figure["value"]) >= 3.6e6:
        return figure_text(figure, " kWh", 2, 1 / 3.6e6)
    return figure_text(figure, " Wh", 1, 1 / 3600)


def joules_text(joules: float | None) -> str:
    """Format measured joules as Wh or kWh."""
    return energy_text(None if joules is None else {"value": joules, "basis": "measured"})


def time_text(figure: EfficiencyFigure | None) -> str:
    """Format a figure in seconds."""
    return duration(figure["value"] if figure else None)


def _column(name: str, key: str, write: Callable[[Any], str], **options: Any) -> Column:
    column = fields.numeric(name, f"{key}.value", **options)
    return replace(column, write=lambda row, _: write(row.get(key)))


_percent_text = partial(figure_text, unit="%", digits=1, scale=100)
WORKLOAD_COLUMNS = (
    _column("DRAW", "power_watts", partial(figure_text, unit=" W", digits=0)),
    _column("ENERGY", "energy_joules", energy_text),
    _column("CAPPED", "capped_seconds", time_text, keeps=3),
    _column("TOK/J", "tokens_per_joule", partial(figure_text, unit="", digits=2)),
    _column("SAVED", "saved_joules", energy_text),
    _column("SLOWDOWN", "slowdown_ratio", _percent_text, scale=100, keeps=5),
)
"""A workload's figures, in `esnode efficiency` and the console."""
