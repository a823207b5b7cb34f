"""The open screen, the way back from it, and the focus within it. No I/O."""

from collections import defaultdict
from typing import Any

from esnode.views.console.intents import Route, RowKey
from esnode.views.console.layout import Placement, arrange, draw_page
from esnode.views.console.panels import Chart, Message, Page, Panel, PanelState
from esnode.views.console.screens import MENU, SCREENS
from esnode.views.console.store import Query, Store, Unavailable, View
from esnode.views.console.table import Table
from esnode.views.console.theme import Line

MALFORMED = (LookupError, TypeError, AttributeError, ValueError, ArithmeticError)
"""Errors from a document with missing or mistyped fields."""


class Navigation:
    """Tracks where the user is, and builds and draws that page.

    `trail` is the stack of open screens, and its last entry is shown. A page is built anew from the
    store after every change, so the focus, cursors and filters are stored here, by route and panel
    title. Building also records in `used` which queries the page reads.
    """

    def __init__(self, store: Store, screen: str, *, is_readonly: bool) -> None:
        self.is_readonly = is_readonly
        self.trail = [Route(screen)]
        self.is_in_menu = SCREENS[screen].is_per_node
        self.toggled: set[str] = set()
        """The tree rows that the user has expanded or collapsed, contrary to their default."""
        self.history_seconds = 3600
        self.used: set[Query[Any]] = set()
        """The queries that the open page needs, and that are therefore polled."""
        self.is_narrow = False
        self.has_more = False
        """Whether the page continues below the screen."""
        self._store = store
        self._page: Page = []
        self._placements: list[Placement] = []
        self._scroll = 0
        self._focus: dict[Route, str] = {}
        self._states: defaultdict[tuple[Route, str], PanelState] = defaultdict(PanelState)

    @property
    def route(self) -> Route:
        """The open screen."""
        return self.trail[-1]

    @property
    def menu_entry(self) -> str:
        """The sidebar entry that leads to the open screen."""
        return next(route.screen for route in reversed(self.trail) if route.screen in MENU)

    def switch(self, screen: str) -> None:
        """Open a sidebar entry. The node screens stay on the node that the user has opened."""
        if self.route.node and SCREENS[screen].is_per_node:
            self.trail[-1] = Route(screen, self.route.node)
        else:
            self.trail = [Route(screen)]

    def back(self) -> None:
        """Clear the filter, or else return to the previous screen, or else to the sidebar."""
        if self.table and self.table.state.filter:
            self.table.state.filter = ""
        else:
            self.is_in_menu = len(self.trail) == 1
            self.trail = self.trail[:-1] or self.trail

    @property
    def _panels(self) -> list[Panel]:
        return [panel for row in self._page for panel in row if not isinstance(panel, Chart)]

    @property
    def panel(self) -> Panel:
        """The panel that has the focus, or gets it when the user leaves the sidebar."""
        screen = SCREENS[self.route.screen]
        title = self._focus.get(self.route, screen.focus)
        return next((panel for panel in self._panels if panel.title == title), self._panels[0])

    @property
    def table(self) -> Table[Any] | None:
        """The focused table, or else the page's first."""
        return next(
            (panel for panel in (self.panel, *self._panels) if isinstance(panel, Table)), None
        )

    @property
    def row_keys(self) -> list[RowKey]:
        """The keys that apply to the visibly selected row."""
        panel = self.panel
        if self.is_in_menu or not isinstance(panel, Table) or not panel.rows:
            return []
        return [key for key in panel.keys if not (key.writes and self.is_readonly)]

    def focus(self, panel: Panel) -> None:
        """Move the focus to a panel."""
        self._focus[self.route] = panel.title
        self.is_in_menu = False

    def cycle(self, step: int) -> None:
        """Focus the next or previous panel."""
        index = self._panels.index(self.panel) + (0 if self.is_in_menu else step)
        self.focus(self._panels[index % len(self._panels)])

    def move(self, lines: int) -> None:
        """Move within the focused panel and, from its end, into the adjacent panel."""
        self.is_in_menu = False
        index = self._panels.index(self.panel) + (1 if lines > 0 else -1)
        if not self.panel.move(lines) and 0 <= index < len(self._panels):
            self.focus(self._panels[index])

    def click(self, x: int, y: int) -> None:
        """Focus the panel at a position on the screen."""
        for panel, left, top, width, height in self._placements:
            column = x - left
            line = y + self._scroll - top
            if 0 <= column < width and 0 <= line < height and panel in self._panels:
                self.focus(panel)
                if isinstance(panel, Table):
                    # Subtract the frame: two cells on the left, and one line at the top.
                    panel.click(column - 2, line - 1)

    def build(self) -> None:
        """Rebuild the page from the latest documents."""
        view = View(
            self._store, self.route, self.toggled, self.history_seconds, is_narrow=self.is_narrow
        )
        screen = SCREENS[self.route.screen]
        try:
            self._page = screen.build(view)
            for panel in self._panels:
                panel.attach(self._states[self.route, panel.title])
        except Unavailable as reason:
            self._page = [[Message(screen.title, str(reason))]]
        except MALFORMED as error:
            self._page = _malformed(error)
        self._store.watched = view.watched - view.used
        self.used = view.used | view.watched

    def draw(self, width: int, height: int) -> list[Line]:
        """Draw the part of the page that holds the focus."""
        try:
            return self._draw(width, height)
        except MALFORMED as error:
            self._page = _malformed(error)
            return self._draw(width, height)

    def _draw(self, width: int, height: int) -> list[Line]:
        focus = None if self.is_in_menu else self.panel
        self._placements = arrange(self._page, width, height)
        lines = draw_page(self._placements, focus)
        place = next(
            (placement for placement in self._placements if placement.panel is focus),
            self._placements[0],
        )
        # Scroll no further than needed to show the focused panel, and its top in any case.
        scroll = min(self._scroll, max(0, len(lines) - height))
        self._scroll = min(place.y, max(scroll, place.y + place.height - height))
        self.has_more = self._scroll + height < len(lines)
        return lines[self._scroll : self._scroll + height]


def _malformed(error: Exception) -> Page:
    text = f"Cannot read the agent's response; it may run another version ({error!r})."
    return [[Message("Unexpected response", text, "warning")]]
