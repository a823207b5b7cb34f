"""Colours, and the only way for text to reach the screen: `span`."""

from rich.segment import Segment
from rich.style import Style

from esnode.views.text.text import one_line

Line = list[Segment]

NAVY, BAND, INK, BLUE = "#0b1426", "#14264a", "#d5deee", "#58a6ff"
TEXT = Style(color=INK)
STRONG = Style(color="#ffffff", bold=True)
MUTED = Style(color="#8395b5")
FAINT = Style(color="#31456e")
ACCENT = Style(color=BLUE)
TITLE = Style(color=BLUE, bold=True)
GREEN = Style(color="#3fd68f")
AMBER = Style(color="#ffb84d")
RED = Style(color="#ff6b6b", bold=True)
SELECTED = Style(bgcolor="#1c3d78", bold=True)
SERIES = tuple(Style(color=color) for color in (BLUE, "#b392f0", "#4dd4e0", "#f08fc4"))

LEVELS = {"ok": GREEN, "warning": AMBER, "critical": RED}
BANNERS = {
    "warning": Style(color=NAVY, bgcolor="#ffb84d", bold=True),
    "critical": Style(color="#ffffff", bgcolor="#b3262e", bold=True),
}
MARKS = {"warning": "!", "critical": "✗"}
"""Colour is never the only signal."""
_STATES = {
    "ok": "ok alive healthy running enforcing answers normal active succeeded migrated placed",
    "warning": "warning degraded suspect stalled pending firing flapping throttled blocked aborted",
    "critical": "critical failed dark isolated down quarantined lost overloaded",
}
"""The state names of each level, separated by spaces."""
_LEVEL_OF_STATE = {state: level for level, states in _STATES.items() for state in states.split()}


def span(text: str, style: Style = TEXT) -> Segment:
    """Style untrusted text. Markup is not parsed, and control characters are replaced."""
    return Segment(one_line(text), style)


def level_of(state: object) -> str:
    """Return ``ok``, ``warning``, ``critical`` or ``info`` for a state name."""
    return _LEVEL_OF_STATE.get(str(state).lower(), "info")


def marked(text: str, level: str) -> Segment:
    """Colour text by level, and mark it if it is a problem."""
    return span(f"{MARKS[level]} {text}" if level in MARKS else text, LEVELS.get(level, TEXT))


def fit(line: Line, width: int) -> Line:
    """Pad a line to `width` cells, or truncate it with an ellipsis."""
    length = Segment.get_line_length(line)
    if length == width:
        return line
    if length > width > 0:
        return [*Segment.adjust_line_length(line, width - 1), span("…", MUTED)]
    return Segment.adjust_line_length(line, max(0, width), TEXT)


def spread(left: Line, right: Line, width: int) -> Line:
    """Align two parts with the edges; the left part is truncated first."""
    return [*fit(left, width - Segment.get_line_length(right)), *right]


def highlighted(line: Line) -> Line:
    """Show a line as selected."""
    return list(Segment.apply_style(line, post_style=SELECTED))
