"""The header, banner, sidebar and footer."""

from rich.segment import Segment

from esnode.console import theme
from esnode.console.navigation import Navigation
from esnode.console.screens import MENU, SCREENS
from esnode.console.store import CLUSTER, MACHINE, POWER, STATUS, Store
from esnode.console.theme import Line, fit, span, spread
from esnode.display.cluster_text import find
from esnode.display.text import duration

WIDE_CELLS = 110
LATE_SECONDS = 5.0
SIDEBAR_ROWS = ("NODE", *MENU[:8], "", "CLUSTER", *MENU[8:-1], "", "LOCAL", MENU[-1])
KEYS = (
    ("↑ ↓", "Previous or next screen or row"),
    ("← →  Tab", "Sidebar or content; next panel"),
    ("PgUp PgDn g G", "Page up or down; first or last row"),
    ("1-8 c p j t n", "Open a screen"),
    (":", "Open a screen or node by name"),
    ("i", "All fields of the selected row"),
    ("/", "Filter: text, !text, or draw>3k and rack=r01"),
    ("s  r", "Sort by the next column; reverse"),
    ("h", "Chart range: 1 h, 24 h, live"),
    ("Esc", "Clear the filter, or go back"),
    ("F5", "Refresh now"),
    ("Q  F3", "Quit"),
)


def header(store: Store, navigation: Navigation, width: int) -> Line:
    """Show the product, the place and the connection state."""
    status = store.entries[STATUS]
    if status.error:
        state = span("✗ OFFLINE ", theme.RED)
    elif status.document:
        state = span("● ONLINE ", theme.GREEN)
    else:
        state = span("○ CONNECTING ", theme.AMBER)
    route = navigation.route
    own = (
        find(store.entries[CLUSTER].document, "asked", "name")
        or find(store.entries[POWER].document, "node")
        or find(status.document, "hostname")
    )
    crumbs = (
        f"{route.node.name} (via {own})" if route.node else own,
        SCREENS[route.screen].title,
        route.subject and route.subject.name,
    )
    left = [
        span(" ✱ ESNODE  ", theme.TITLE),
        span("Power-Aware AI Infrastructure   " if width >= WIDE_CELLS else "", theme.MUTED),
        span(" / ".join(str(crumb) for crumb in crumbs if crumb), theme.STRONG),
    ]
    return spread(left, [span(" read-only  " * navigation.is_readonly, theme.MUTED), state], width)


def warning(store: Store, navigation: Navigation, now: float) -> str:
    """Return why the page is out of date, and by how much; empty if it is current."""
    status = store.entries[STATUS]
    if status.error and MACHINE in navigation.used:
        return f"Agent unreachable, retrying: {status.error}"
    entries = [store.entries[query] for query in navigation.used]
    stale = [
        entry
        for entry in entries
        if entry.document
        and (entry.error or (entry.is_pending and now - entry.requested_at > LATE_SECONDS))
    ]
    oldest = min(stale, key=lambda entry: entry.received_at, default=None)
    age = duration(now - oldest.received_at) if oldest else ""
    if status.error:
        return f"Agent unreachable, retrying. {age and f'Data is {age} old. '}n: node overview"
    return f"Some data is {age} old: {oldest.error or 'waiting for a response'}" if oldest else ""


def sidebar_width(width: int) -> int:
    """Return the sidebar's width on a terminal of the given width."""
    return 24 if width >= WIDE_CELLS else 14


def sidebar(navigation: Navigation, width: int) -> list[Line]:
    """List the screens with their keys."""
    lines = []
    for name in SIDEBAR_ROWS:
        if name not in SCREENS:
            lines.append([span(f" {name}", theme.MUTED)])
            continue
        screen, is_open = SCREENS[name], name == navigation.menu_entry
        label = f" {screen.title}" if width >= WIDE_CELLS else screen.short_title
        line = [
            span(f"{'▶' if is_open else ' '}{screen.key} ", theme.ACCENT),
            span(label, theme.STRONG if is_open else theme.TEXT),
        ]
        line = fit(line, sidebar_width(width) - 1)
        lines.append(theme.highlighted(line) if is_open and navigation.is_in_menu else line)
    return lines


def row_hints(navigation: Navigation) -> list[tuple[str, str]]:
    """Return the name and label of each key for the selected row."""
    return [(k.key.title() if len(k.key) > 1 else k.key, k.label) for k in navigation.row_keys]


def footer(navigation: Navigation, width: int) -> Line:
    """Show as many of the applicable keys as fit."""
    hints = [("↑↓", "Navigate"), ("→", "Select")] if navigation.is_in_menu else []
    hints += row_hints(navigation)
    hints += [("PgDn", "More")] if navigation.has_more else []
    hints += [("Esc", "Back")] if len(navigation.trail) > 1 else []
    hints += [("F5", "Refresh")]
    hints += [("/", "Filter"), ("s", "Sort")] if navigation.table else []
    right = _hints([("?", "Keys"), ("Q/F3", "Quit")])
    while hints and Segment.get_line_length([*_hints(hints), *right]) > width:
        hints.pop()
    return spread(_hints(hints), right, width)


def _hints(hints: list[tuple[str, str]]) -> Line:
    return [
        part for key, text in hints for part in (span(f" {key} ", theme.TITLE), span(f"{text} "))
    ]
