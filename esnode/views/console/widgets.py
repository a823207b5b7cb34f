"""The console's Textual widgets."""

from collections.abc import Sequence
from functools import cached_property, lru_cache
from itertools import zip_longest
from typing import ClassVar

from rich.segment import Segment
from rich.style import Style
from textual.app import ComposeResult
from textual.binding import BindingType
from textual.containers import VerticalScroll
from textual.geometry import Region
from textual.screen import ModalScreen
from textual.strip import Strip
from textual.widget import Widget
from textual.widgets import Static

from esnode.views.console.theme import BAND, BLUE, INK, Line
from esnode.views.text.text import printable


class Canvas(Widget):
    """Shows styled lines, and repaints only those that have changed."""

    ALLOW_SELECT = False
    lines: Sequence[Line] = ()

    @cached_property
    def _background(self) -> Style:
        return self.rich_style

    def show(self, lines: Sequence[Line]) -> None:
        """Replace the content."""
        pairs = enumerate(zip_longest(self.lines, lines))
        width = self.size.width
        changed = [Region(0, y, width, 1) for y, (old, new) in pairs if old != new]
        self.lines = lines
        if changed:
            self.refresh(*changed)

    def render_lines(self, crop: Region) -> list[Strip]:
        """Skip Textual's pass for borders, padding and opacity, none of which a canvas has."""
        strips = [self.render_line(y).crop(crop.x, crop.right) for y in crop.line_range]
        for line_filter in self.get_line_filters():  # NO_COLOR
            strips = [strip.apply_filter(line_filter, self.styles.background) for strip in strips]
        return strips

    def render_line(self, y: int) -> Strip:
        """Return one line on the widget's background."""
        line = tuple(self.lines[y]) if y < len(self.lines) else ()
        return _strip(line, self._background, self.app.size.width)


@lru_cache(maxsize=256)
def _strip(line: tuple[Segment, ...], background: Style, width: int) -> Strip:
    """Return a line on its background, padded to `width`. Cached, as most lines rarely change."""
    segments = Segment.apply_style(Segment.simplify(line), background)
    return Strip(segments).adjust_cell_length(width, background)


class Dialog(ModalScreen[bool]):
    """A message or a question. Only `y` confirms, so a repeated key never starts an action."""

    DEFAULT_CSS = f"""
    Dialog {{ align: center middle; }}
    Dialog > VerticalScroll {{
        width: 76; max-width: 100%; height: auto; max-height: 100%; padding: 0 2;
        background: {BAND}; color: {INK}; border: round {BLUE};
    }}
    Dialog .title {{ text-style: bold; color: {BLUE}; margin-bottom: 1; }}
    """
    BINDINGS: ClassVar[list[BindingType]] = [
        ("y,Y", "dismiss(True)"),
        ("n,N,q,escape,enter,question_mark", "dismiss(False)"),
    ]

    def __init__(self, heading: str, text: str, *, is_question: bool = False) -> None:
        super().__init__()
        self._heading = heading
        self._text = text
        self._keys = "y Confirm   n Cancel" if is_question else "Esc Close"

    def compose(self) -> ComposeResult:
        """Show the text literally."""
        with VerticalScroll() as box:
            box.border_subtitle = self._keys
            yield Static(printable(self._heading), markup=False, classes="title")
            yield Static(printable(self._text), markup=False)
