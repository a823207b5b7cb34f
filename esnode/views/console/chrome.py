"""Draws the parts of the console around the page: header, alert banner, sidebar and footer.

Each function returns styled lines, and does no I/O. Widths are in terminal *cells*. The `Store`
holds the latest response to each query, and `Navigation` knows the open screen.
"""

import textwrap

from rich.segment import Segment

from esnode.base.text import duration, short_duration
from esnode.views.console import theme
from esnode.views.console.navigation import MALFORMED, Navigation
from esnode.views.console.screens import MENU, SCREENS
from esnode.views.console.screens.common import overloaded_racks, watts_of
from esnode.views.console.store import CLUSTER, DISCONNECTED, MACHINE, POWER, STATUS, Store
from esnode.views.console.theme import Line, fit, span, spread
from esnode.views.text.alerts import alert_place, alert_text
from esnode.views.text.cluster_text import find, long_watts, quantity

WIDE_CELLS = 110
"""From this terminal width on, the sidebar is always shown, and the header has more details."""
LATE_SECONDS = 5.0
"""The data of a request that has been pending for longer than this is marked as old."""
_SLOGAN_CELLS = 160
SIDEBAR_ROWS = ("NODE", *MENU[:8], "", "CLUSTER", *MENU[8:-1], "", "LOCAL", MENU[-1])
"""The sidebar from top to bottom: headings, screens and blank lines. The first eight screens show
one node, and the last one reads the local machine.
"""
KEYS = (
    ("↑ ↓  K J", "Previous or next screen or row"),
    ("← →  Tab", "Sidebar or content; next panel"),
    ("PgUp PgDn g G", "Page up or down; first or last row"),
    ("1-8 c p v j t n", "Open a screen"),
    ("a", "All alerts, with their next steps"),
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
    """Show the product, the place, the cluster's state and the connection state."""
    status = store.entries[STATUS]
    if status.error:
        state = span("✗ OFFLINE ", theme.RED)
    elif status.document:
        state = span("● ONLINE ", theme.MUTED)
    else:
        state = span("○ CONNECTING ", theme.AMBER)

    # The connected node's name, from whichever document has arrived.
    route = navigation.route
    own_name = (
        find(store.entries[CLUSTER].document, "asked", "name")
        or find(store.entries[POWER].document, "node")
        or find(status.document, "hostname")
    )
    crumbs = (
        f"{route.node.name} (via {own_name})" if route.node else own_name,
        SCREENS[route.screen].title,
        route.subject and route.subject.name,
    )
    left = [
        span(" ✱ ESNODE  ", theme.TITLE),
        span("Power-Aware AI Infrastructure   " if width >= _SLOGAN_CELLS else "", theme.MUTED),
        span(" / ".join(str(crumb) for crumb in crumbs if crumb), theme.STRONG),
    ]

    try:
        cluster = [] if status.error else _cluster_state(store, is_wide=width >= WIDE_CELLS)
    except MALFORMED:
        cluster = [span(" cluster unknown  ", theme.AMBER)]
    readonly = span(" read-only  " if navigation.is_readonly else "", theme.MUTED)
    return spread(left, [*cluster, readonly, state], width)


def _cluster_state(store: Store, *, is_wide: bool) -> Line:
    """Show the cluster's state, its freezes and its draw. A wide header adds further figures."""
    status = store.cluster
    entry = store.entries[CLUSTER]
    if entry.error or not status:
        state = "standalone" if entry.error_code == "no-cluster" else "cluster unknown"
        return [span(f" {state}  " if entry.error else "", theme.MUTED)]
    cluster = status["cluster"]

    # The alerts are sorted worst first. They can make the shown state worse, but never better.
    worst = next((alert["severity"] for alert in store.alerts), "info")
    state = cluster["state"]
    if worst == "critical" and state != "isolated":
        state = "critical"
    elif worst == "warning" and state == "healthy":
        state = "degraded"
    name = f"cluster {cluster['name']}" if is_wide else "cluster"
    line = [
        span(f" {name} ", theme.MUTED),
        span(state, theme.LEVELS.get(theme.level_of(state), theme.TEXT)),
    ]
    if freezes := cluster.get("freezes"):
        is_whole = any(not (freeze["rack"] or freeze["except_racks"]) for freeze in freezes)
        line.append(span(" FROZEN" if is_whole else " PARTLY FROZEN", theme.ACCENT))
    if is_wide:
        nodes = cluster["nodes"]
        up = nodes["alive"] + nodes["degraded"]
        line.append(span(f"  {up}/{up + nodes['suspect'] + nodes['failed']} nodes"))

    total = cluster["power"]["total_draw_watts"]
    draw = total["value"]
    budget = watts_of(cluster, "budget")
    style = theme.RED if overloaded_racks(store) else theme.TEXT
    if is_wide and draw is not None:
        line.append(span(f"  {quantity(total, long_watts)}", style))
    if draw is not None and budget and not cluster["power"]["budget_watts"]["estimated"]:
        line.append(span(f"{',' if is_wide else ' '} {draw / budget:.0%} of budget", style))
    if is_wide and any(alert["code"] == "power-limit" for alert in store.alerts):
        line.append(span(", temporary limit", theme.ACCENT))
    return [*line, span("  ")]


def alert_banner(store: Store, width: int) -> list[Line]:
    """Show the worst alert that needs attention, its age and the number of the others."""
    try:
        alerts = [alert for alert in store.alerts if alert["severity"] != "info"]
    except MALFORMED:
        text = " ! Cannot read the alerts; the agent may run another version."
        return [fit([span(text, theme.AMBER)], width)]
    if not alerts:
        return []
    worst, *others = alerts
    level = "critical" if worst["severity"] == "critical" else "warning"
    age = "" if worst["age_seconds"] is None else f"for {short_duration(worst['age_seconds'])}"
    tail = "  ".join(filter(None, (age, f"+{len(others)} more" if others else "", "a: alerts ")))
    text = f"{alert_place(worst)}: {alert_text(worst)}"
    head = [span(f" {theme.MARKS[level]} {text}")]
    if Segment.get_line_length(head) + len(tail) + 2 <= width:
        lines = [spread(head, [span(tail)], width)]
    else:
        first, *rest = textwrap.wrap(text, width - 4)
        lines = [
            fit([span(f" {theme.MARKS[level]} {first}")], width),
            spread([span(f"   {' '.join(rest)}")], [span(f"  {tail}")], width),
        ]
    return [list(Segment.apply_style(line, post_style=theme.BANNERS[level])) for line in lines]


def warning(store: Store, navigation: Navigation, now: float) -> str:
    """Return why the page is out of date, and by how much; empty if it is current."""
    status = store.entries[STATUS]
    # The node overview is read without the agent, so its data is not out of date.
    if status.error and MACHINE in navigation.used:
        return f"Agent unreachable, retrying: {status.error}"

    # A document is stale if its last refresh failed, or if the present one is late.
    entries = [store.entries[query] for query in navigation.used]
    stale = [
        entry
        for entry in entries
        if entry.document
        and (entry.error or (entry.is_pending and now - entry.requested_at > LATE_SECONDS))
    ]
    oldest = min(stale, key=lambda entry: entry.received_at, default=None)
    age = duration(now - oldest.received_at) if oldest else ""
    age_text = f"Data is {age} old. " if age else ""

    if status.error and status.error_code == DISCONNECTED:
        return f"Reconnecting. {age_text}{status.error}"
    if status.error:
        return f"Agent unreachable, retrying. {age_text}n: node overview"
    if oldest:
        return f"Some data is {age} old: {oldest.error or 'waiting for a response'}"
    return ""


def sidebar_width(width: int, *, is_focused: bool = True) -> int:
    """Return the sidebar's width. On a narrow terminal, it is shown only while it is focused."""
    if width >= WIDE_CELLS:
        return 24
    return 14 if is_focused else 0


def sidebar(navigation: Navigation, width: int) -> list[Line]:
    """List the screens with their keys."""
    lines = []
    cells = sidebar_width(width, is_focused=navigation.is_in_menu)
    if not cells:
        return []
    for name in SIDEBAR_ROWS:
        if name not in SCREENS:
            lines.append([span(f" {name}", theme.MUTED)])
            continue
        screen = SCREENS[name]
        is_open = name == navigation.menu_entry
        label = f" {screen.title}" if width >= WIDE_CELLS else screen.short_title
        line = [
            span(f"{'▶' if is_open else ' '}{screen.key} ", theme.ACCENT),
            span(label, theme.STRONG if is_open else theme.TEXT),
        ]
        line = fit(line, cells - 1)
        lines.append(theme.highlighted(line) if is_open and navigation.is_in_menu else line)
    return lines


def row_hints(navigation: Navigation) -> list[tuple[str, str]]:
    """Return the name and label of each key for the selected row."""
    return [
        (row_key.key.title() if len(row_key.key) > 1 else row_key.key, row_key.label)
        for row_key in navigation.row_keys
    ]


def footer(navigation: Navigation, width: int) -> Line:
    """Show as many of the applicable keys as fit."""
    hints = []
    if navigation.is_in_menu:
        hints += [("↑↓", "Navigate"), ("→", "Select")]
    elif width < WIDE_CELLS:
        hints.append(("←", "Screens"))
    hints += row_hints(navigation)
    if navigation.has_more:
        hints.append(("PgDn", "More"))
    if len(navigation.trail) > 1:
        hints.append(("Esc", "Back"))
    hints.append(("F5", "Refresh"))
    if navigation.table:
        hints += [("/", "Filter"), ("s", "Sort")]
    right = _hints([("?", "Keys"), ("Q/F3", "Quit")])
    while hints and Segment.get_line_length([*_hints(hints), *right]) > width:
        hints.pop()
    return spread(_hints(hints), right, width)


def _hints(hints: list[tuple[str, str]]) -> Line:
    return [
        part for key, text in hints for part in (span(f" {key} ", theme.TITLE), span(f"{text} "))
    ]
