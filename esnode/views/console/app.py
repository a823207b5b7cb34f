"""The Textual application: connects keys, polling and drawing."""

import os
import shlex
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import zip_longest
from typing import ClassVar

from rich.segment import Segment
from textual import events
from textual.app import App, ComposeResult
from textual.binding import Binding, BindingType

from esnode.base.clock import monotonic_seconds
from esnode.client import problems_path
from esnode.views.console import chrome, theme
from esnode.views.console.backend import Backend
from esnode.views.console.intents import Expand, Intent, Route, RunCommand, SetSwitches
from esnode.views.console.navigation import MALFORMED, Navigation
from esnode.views.console.panels import paragraph
from esnode.views.console.poller import Poller, in_background
from esnode.views.console.screens import MENU, SCREENS
from esnode.views.console.screens.charts import RANGES, sample_racks, sample_status
from esnode.views.console.screens.cluster import open_node
from esnode.views.console.store import CLUSTER, MACHINE, STATUS, Store
from esnode.views.console.switches import plan_switches
from esnode.views.console.table import Table
from esnode.views.console.widgets import Canvas, Dialog
from esnode.views.text.cluster_text import Units
from esnode.views.text.text import labelled, printable

PROMPT_CHARACTERS_MAX = 200
_HOTKEYS = {SCREENS[name].key: name for name in MENU} | {"9": "cluster", "0": "power"}
_ALL_LINES = 10**9
_MOVES = {
    "up": -1,
    "down": 1,
    "pageup": -15,
    "pagedown": 15,
    "home": -_ALL_LINES,
    "g": -_ALL_LINES,
    "end": _ALL_LINES,
    "G": _ALL_LINES,
}


class Console(App[None]):
    """The dashboard of one agent.

    The `Poller` fetches documents from the `Backend` into the `Store`. `Navigation` builds the open
    page from them, and `_draw` puts that page, the sidebar and the banner on three canvases.
    `_update` repeats those steps after every key and every response. A key on a table row yields an
    `Intent`, which `_carry_out` executes.
    """

    TITLE = "esnode console"
    ENABLE_COMMAND_PALETTE = False
    CSS = f"""
    #_default {{ overflow: hidden; }}
    Canvas {{ background: {theme.NAVY}; color: {theme.INK}; }}
    #header, #footer {{ height: 1; background: {theme.BAND}; }}
    #body {{ height: 1fr; }}
    """
    BINDINGS: ClassVar[list[BindingType]] = [Binding("ctrl+c,f3", "quit", priority=True)]

    def __init__(
        self,
        backend: Backend,
        *,
        screen: str | None = None,
        interval_seconds: float = 2.0,
        is_readonly: bool = False,
        read_caption: Callable[[], str] = str,
    ) -> None:
        """Without `screen`, open a member's rack, another agent's overview, or the machine."""
        super().__init__(ansi_color="NO_COLOR" in os.environ)
        self.store = Store(interval_seconds)
        self.navigation = Navigation(
            self.store, screen or MENU[0], is_readonly=is_readonly or backend.control is None
        )
        self.poller = Poller(backend, self.store, self._on_documents)
        self._backend = backend
        self._read_caption = read_caption
        self._is_screen_chosen = screen is not None
        """Whether the user, or the first response, has decided which screen to show."""
        self._may_fall_back = backend.control is not None and not backend.is_remote
        """Whether to open the local node overview if the agent turns out to be down."""
        self._prompt = ""
        """The line being typed, including its leading `/` or `:`."""
        self._header = Canvas(id="header")
        self._body = Canvas(id="body")
        self._footer = Canvas(id="footer")
        self._banner_height = 0
        self._indent = 0
        self.navigation.build()

    def compose(self) -> ComposeResult:
        """Stack the three regions."""
        yield from (self._header, self._body, self._footer)

    def on_mount(self) -> None:
        """Start polling."""
        self._update()
        self.run_worker(self.poller.run())

    def on_unmount(self) -> None:
        """Stop following logs."""
        self._backend.release(set())

    def on_resize(self) -> None:
        """Lay the page out again."""
        self.call_after_refresh(self._update)

    def plain_text(self) -> str:
        """Return the header and the page as text."""
        lines = (*self._header.lines, *self._body.lines)
        return "\n".join("".join(part.text for part in line).rstrip() for line in lines).rstrip()

    def _on_documents(self) -> None:
        status = self.store.entries[STATUS]
        if not self._is_screen_chosen and (status.error or status.document):
            self._is_screen_chosen = True
            if status.error and self._may_fall_back:
                self.navigation.switch("machine")
            elif (status.document or {}).get("cluster") and self.navigation.route.screen == MENU[0]:
                self.navigation.switch("power")
        with suppress(*MALFORMED):  # the page reports it
            sample_status(self.store)
            sample_racks(self.store)
        self._update()

    def _update(self) -> None:
        self.navigation.is_narrow = self.size.width < chrome.WIDE_CELLS
        self.navigation.build()
        route = self.navigation.route
        opened = (subject.id for subject in (route.node, route.subject) if subject)
        names = sorted({*opened, *self.navigation.toggled})
        self._backend.opened = None if route.screen == "gpus" else names
        self.poller.subscribe(self.navigation.used)
        self._draw()

    def _draw(self) -> None:
        navigation = self.navigation
        width = max(40, self.size.width)
        height = self.size.height - 2
        warning = chrome.warning(self.store, navigation, monotonic_seconds())
        notes = [
            *(paragraph(warning, width - 2, "warning")[:2] if warning else ()),
            *paragraph(self._read_caption(), width - 2, "ok")[:2],
        ]
        banner = chrome.alert_banner(self.store, width)
        banner += [[theme.span(" "), *line] for line in notes]
        self._banner_height = len(banner)
        indent = chrome.sidebar_width(width, is_focused=navigation.is_in_menu)
        self._indent = indent
        page = navigation.draw(width - indent, max(3, height - len(banner)))
        # While the agent does not answer, its last data is dimmed.
        if self.store.entries[STATUS].error and MACHINE not in navigation.used:
            page = [list(Segment.apply_style(line, post_style=theme.MUTED)) for line in page]
        rows = zip_longest(chrome.sidebar(navigation, width), page, fillvalue=[theme.span("")])
        body = [[*theme.fit(menu, indent), *line] if indent else line for menu, line in rows]
        self._header.show([chrome.header(self.store, navigation, width)])
        self._body.show([*banner, *body])
        prompt = [theme.span(f" {self._prompt[2 - width :]}█", theme.STRONG)]
        self._footer.show([prompt if self._prompt else chrome.footer(navigation, width)])

    @property
    def _has_dialog(self) -> bool:
        return isinstance(self.screen, Dialog)

    def on_key(self, event: events.Key) -> None:
        """Handle a key, unless a dialog is open."""
        if self._has_dialog:
            return
        event.prevent_default()
        self._may_fall_back = False
        navigation = self.navigation
        key = {"J": "down", "K": "up"}.get(event.key, event.key)
        if self._prompt:
            self._edit_prompt(key, (event.character or "") if event.is_printable else "")
        elif key in ("up", "down") and navigation.is_in_menu:
            navigation.switch(MENU[(MENU.index(navigation.menu_entry) + _MOVES[key]) % len(MENU)])
        elif key in _MOVES:
            navigation.move(_MOVES[key])
            self._draw()
            return
        elif key in _HOTKEYS:
            self._open(_HOTKEYS[key])
        else:
            with suppress(*MALFORMED):  # a row that lacks the field that the key needs
                self._command_key(key)
        self._update()

    def _command_key(self, key: str) -> None:
        navigation = self.navigation
        match key:
            case "q" | "Q":
                self.exit()
            case "f5":
                self._backend.release(set())
                self.poller.refresh()
            case "escape":
                navigation.back()
            case "left" | "right":
                navigation.is_in_menu = key == "left"
            case "enter" if navigation.is_in_menu:
                navigation.is_in_menu = False
            case "tab" | "shift+tab":
                navigation.cycle(1 if key == "tab" else -1)
            case "h":
                navigation.history_seconds = RANGES[RANGES.index(navigation.history_seconds) - 1]
            case "colon":
                self._prompt = ":"
            case "question_mark":
                keys = labelled([*chrome.row_hints(navigation), *chrome.KEYS])
                self.push_screen(Dialog(f"Keys: {SCREENS[navigation.route.screen].title}", keys))
            case _:
                if navigation.table:
                    self._table_key(navigation.table, key)

    def _table_key(self, table: Table, key: str) -> None:
        """Handle a key on a table. The selected row's own keys take precedence over the general
        ones.
        """
        row = table.selected
        navigation = self.navigation
        row_key = next(
            (candidate for candidate in navigation.row_keys if candidate.key == key), None
        )
        if row and row_key and (intent := row_key.intent(row)):
            self._carry_out(intent)
        elif row and key in ("enter", "i") and table is navigation.panel:
            # In the focused table, show all cells of the row, even those that do not fit.
            cells = [(column.name, column.write(row, Units.AUTO)) for column in table.columns]
            self.push_screen(Dialog(table.title, labelled(cells)))
        elif key == "slash":
            self._prompt = f"/{table.state.filter}"
        elif key == "s":
            table.sort_next()
        elif key == "r":
            table.sort_by(table.state.sort or table.columns[0].name)
        if key in ("slash", "s", "r"):
            navigation.focus(table)

    def _edit_prompt(self, key: str, text: str) -> None:
        """Edit the prompt. An input widget would gain the focus too late for keys typed ahead."""
        kind = self._prompt[0]
        line = self._prompt[1:]
        if key == "backspace":
            line = line[:-1]
        elif key in ("ctrl+u", "escape"):
            line = ""
        else:
            line += text
        line = line[:PROMPT_CHARACTERS_MAX]
        self._prompt = "" if key in ("enter", "escape") else kind + line
        if kind == "/" and self.navigation.table:
            self.navigation.table.state.filter = line
        elif kind == ":" and key == "enter" and line.strip():
            self.run_worker(self._go_to(line.strip().lower()))

    def on_paste(self, event: events.Paste) -> None:
        """Paste into the prompt."""
        if self._prompt:
            self._edit_prompt("", " ".join(event.text.split()))
            self._update()

    def _open(self, screen: str) -> None:
        self.navigation.switch(screen)
        self.navigation.is_in_menu = SCREENS[screen].is_per_node

    async def _go_to(self, name: str) -> None:
        if name in ("q", "quit"):
            self.exit()
        elif screens := [screen for screen in MENU if screen.startswith(name)]:
            self._open(screens[0])
        else:
            try:
                query = CLUSTER._replace(path=problems_path(name))
                nodes = (await in_background(partial(self._backend.fetch, query)))["nodes"]
                self._carry_out(open_node({node["name"]: node for node in nodes}[name]))
            except Exception:  # no such node, or no cluster
                self._toast(f"No screen or node {name!r}. Screens: {', '.join(MENU)}.")
        self._update()

    def on_click(self, event: events.Click) -> None:
        """Open a sidebar entry, select a row, or sort by a heading."""
        if self._has_dialog:
            return
        x = event.screen_x - self._indent
        y = event.screen_y - 1 - self._banner_height
        if -self._banner_height <= y < 0:
            self._open("alerts")
        elif x >= 0:
            self.navigation.click(x, y)
        elif (name := dict(enumerate(chrome.SIDEBAR_ROWS)).get(y, "")) in MENU:
            self._open(name)
        self._update()

    def on_mouse_scroll_down(self) -> None:
        """Move the selection down."""
        self._wheel(3)

    def on_mouse_scroll_up(self) -> None:
        """Move the selection up."""
        self._wheel(-3)

    def _wheel(self, lines: int) -> None:
        if not self._has_dialog:
            self.navigation.move(lines)
            self._draw()

    def _carry_out(self, intent: Intent) -> None:
        match intent:
            case Route():
                self.navigation.trail.append(intent)
                self.navigation.is_in_menu = False
            case Expand(key):
                self.navigation.toggled ^= {key}
            case RunCommand(question, effect, arguments):
                text = f"{effect}\n\n$ esnode {shlex.join(arguments)}"
                self._confirm(question, text, partial(self._backend.run, arguments))
            case SetSwitches():
                self.run_worker(self._plan(intent), group="plan", exclusive=True)

    async def _plan(self, intent: SetSwitches) -> None:
        try:
            plan = await in_background(partial(plan_switches, self._backend, intent.changes))
        except Exception as error:
            self.push_screen(Dialog("Nothing was changed", str(error)))
        else:
            text = f"{plan.describe()}\n\n{intent.caution}".strip()
            self._confirm(intent.question, text, plan.apply)

    def _confirm(self, question: str, text: str, action: Callable[[], str]) -> None:
        def answered(is_confirmed: bool | None) -> None:
            if is_confirmed:
                self.run_worker(self._run_action(question.removesuffix("?"), action))

        self.push_screen(Dialog(question, text, is_question=True), answered)

    async def _run_action(self, name: str, action: Callable[[], str]) -> None:
        self._toast(f"{name}: in progress…", seconds=3600)
        try:
            self._toast(await in_background(action))
        except Exception as error:
            self.clear_notifications()
            self.push_screen(Dialog(f"{name}: failed", str(error)))
        self.poller.refresh()

    def _toast(self, text: str, seconds: float = 8) -> None:
        self.clear_notifications()
        self.notify(printable(text), markup=False, timeout=seconds)
