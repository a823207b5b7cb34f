"""The panels that screens are made of, other than tables."""

import textwrap
from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Sequence
from dataclasses import KW_ONLY, dataclass, field
from typing import Any

from rich.segment import Segment
from rich.style import Style

from esnode.base.text import UNKNOWN
from esnode.views.console.graphics import Graphic, limit_row, plot, resampled, time_axis
from esnode.views.console.theme import ACCENT, LEVELS, MARKS, MUTED, STRONG, Line, span


@dataclass
class PanelState:
    """The user's position in a panel, which survives refreshes."""

    cursor: int = 0
    """The index of the selected row."""
    offset: int = 0
    """The index of the first visible row."""
    selected_id: object = None
    filter: str = ""
    sort: str = ""
    is_descending: bool = False
    widest: dict[str, str] = field(default_factory=dict)
    """The longest cell seen in each column, so that columns keep still while scrolling."""
    source: object = None
    cache: dict[Hashable, Any] = field(default_factory=dict)
    """Values derived from the rows in `source`, kept until a refresh replaces them."""
    is_wrapped: bool = False
    """Whether a row took more than one line when the table was last drawn."""


@dataclass(eq=False)
class Panel(ABC):
    """A titled box. The title is unique within a screen."""

    title: str
    _: KW_ONLY
    caption: str = ""
    state: PanelState = field(default_factory=PanelState)

    def attach(self, state: PanelState) -> None:
        """Continue from the state of this panel's previous version."""
        self.state = state

    def move(self, lines: int) -> bool:
        """Move the cursor; return False if it is already at that end."""
        return False

    @abstractmethod
    def heights(self, width: int) -> tuple[int, int]:
        """Return the minimum and preferred line counts. A minimum of 0 makes the panel optional."""

    @abstractmethod
    def draw(self, width: int, height: int, *, is_focused: bool) -> list[Line]:
        """Return the content, in at most `height` lines."""


Page = list[Sequence[Panel]]
"""Rows of panels. The panels of a row stand side by side if there is room."""
Fact = tuple[str, str | Segment | Graphic]


def paragraph(text: str, width: int, level: str = "info") -> list[Line]:
    """Wrap a message, and mark it if it is a problem."""
    text = f"{MARKS[level]} {text}" if level in MARKS else text
    return [[span(line, LEVELS.get(level, MUTED))] for line in textwrap.wrap(text, max(8, width))]


@dataclass(eq=False)
class Message(Panel):
    """A paragraph, such as the reason for missing data."""

    text: str
    level: str = "info"

    def heights(self, width: int) -> tuple[int, int]:
        """All of the text."""
        count = len(paragraph(self.text, width, self.level))
        return count, count

    def draw(self, width: int, height: int, *, is_focused: bool) -> list[Line]:
        """Wrap the text."""
        return paragraph(self.text, width, self.level)


@dataclass(eq=False)
class Facts(Panel):
    """Labelled values."""

    facts: Sequence[Fact]

    def heights(self, width: int) -> tuple[int, int]:
        """All of the facts."""
        count = len(self.draw(width, 0, is_focused=False))
        return count, count

    def draw(self, width: int, height: int, *, is_focused: bool) -> list[Line]:
        """Align the values, and wrap long ones."""
        indent = max(len(label) for label, _ in self.facts) + 2
        lines = []
        for label, value in self.facts:
            for number, line in enumerate(_value_lines(value, max(8, width - indent))):
                lines.append([span(("" if number else label).ljust(indent), MUTED), *line])
        return lines


def _value_lines(value: str | Segment | Graphic, width: int) -> list[Line]:
    if callable(value):
        return [value(width)]
    text, style, _ = span(value) if isinstance(value, str) else value
    parts = [text] if len(text) <= width else textwrap.wrap(text, width, max_lines=4)
    return [[Segment(part, style)] for part in parts]


@dataclass(eq=False)
class Chart(Panel):
    """A time series, shown if the screen has room."""

    values: Sequence[float | None]
    write: Callable[[float], str]
    top: float | None = None
    style: Style = ACCENT
    is_stretched: bool = False
    """Fit the whole series to the width, instead of drawing one sample per column."""
    step_seconds: float = 0.0
    """The time between two values; 0 omits the time axis."""
    limits: Sequence[float | None] = ()
    """The cap or budget at the time of each of the latest values, drawn as a line."""
    marks_excess: bool = False
    """Draw values above their limit in red."""

    def heights(self, width: int) -> tuple[int, int]:
        """Optional."""
        return 0, 16

    def draw(self, width: int, height: int, *, is_focused: bool) -> list[Line]:
        """Draw the series beside its axis."""
        known_values = [value for value in self.values if value is not None]
        if not known_values:
            return [[span(f"{UNKNOWN} no data", MUTED)]]
        limits = _last(self.limits, len(self.values))
        highest = max([*known_values, *filter(None, limits)])
        # Without a fixed top, leave a quarter of headroom. `or 1` avoids a scale of zero.
        axis_top = max(self.top or 1.25 * highest, highest) or 1
        if self.step_seconds:
            height -= 1  # for the time axis

        # The axis is labelled at the top, at zero, and at the present limit.
        labels = [span(text, MUTED) for text in (self.write(axis_top), *[""] * (height - 2), "0")]
        if limits[-1]:
            labels[limit_row(limits[-1], axis_top, height)] = span(self.write(limits[-1]), STRONG)
        indent = max(len(self.write(axis_top)), *(label.cell_length for label in labels))

        # A stretched chart spreads all values over the width. Another shows one value per cell.
        cells = max(1, width - indent - 1)
        count = len(self.values) if self.is_stretched else cells
        values = resampled(_last(self.values, count), cells)
        limits = resampled(_last(limits, count), cells)
        rows = plot(
            values, limits, axis_top, height, style=self.style, marks_excess=self.marks_excess
        )
        lines = [
            [Segment(f"{label.text:>{indent}} ", label.style), *row]
            for label, row in zip(labels, rows, strict=False)
        ]
        if self.step_seconds:
            axis = time_axis(count * self.step_seconds, cells)
            lines.append([span(" " * (indent + 1) + axis, MUTED)])
        return lines


def _last(series: Sequence[float | None], count: int) -> list[float | None]:
    """Return the last `count` values, padded in front with unknown ones."""
    padding: list[float | None] = [None] * count
    return [*padding, *series][-count:]
