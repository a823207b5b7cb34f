"""The Rack Power screen: budgets, caps and draw, from rack to node to GPU.

The table is a tree whose rows all have the same keys, whether they stand for a rack, a node or a
device. A row's `scale` is the full width of its bar. `view.toggled` holds the rows that the user
has switched from their initial expanded or collapsed state.
"""

from collections.abc import Iterator
from functools import partial
from typing import Any, cast
from urllib.parse import quote

from rich.style import Style

from cluster.base.members import RESPONDING_STATES
from cluster.base.structs import replace
from cluster.power.domain_ids import rack_domain_id
from cluster.power.feeds import FALLBACK_ID
from esnode.base.text import number, watts_text
from esnode.model.documents.cluster import MemberStatus, Quantity, RackStatus
from esnode.model.documents.power import DeviceStatus, DomainStatus, SlotStatus
from esnode.model.documents.status import NodeStatus
from esnode.power.report.observed import is_only_observed
from esnode.views.console import theme
from esnode.views.console.graphics import Graphic, bar, gauge
from esnode.views.console.intents import Expand, Intent, RowKey
from esnode.views.console.panels import Chart, Fact, Facts, Page
from esnode.views.console.screens import charts
from esnode.views.console.screens.cluster import open_node
from esnode.views.console.screens.common import cap_ignorers, few, overloaded_racks, watts_of
from esnode.views.console.screens.heat import is_hot
from esnode.views.console.screens.site import site_tables
from esnode.views.console.store import CLUSTER, CLUSTER_GPUS, POWER, STATUS, Document, Query, View
from esnode.views.console.table import Table
from esnode.views.console.theme import Line, marked, span
from esnode.views.text.cluster_text import find, quantity
from esnode.views.text.power.limits import limit_facts
from esnode.views.text.power.node_power import limit_author, limit_fault
from esnode.views.text.power.states import (
    GRADE_WORDS,
    STATE_WORDS,
    headroom_parts,
    state_of_slot,
    usable_prefix,
)
from esnode.views.text.power.verdict import power_text, protection_level, work_lines
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS, Column, Row

_ROW_LEVELS = STATE_WORDS | {"observing": "info"}
"""A rack that only partly observes has a mark on its own row."""
EXPANDED_NODES_MAX = 4
"""In a rack of up to this size, the nodes' GPUs are shown from the start."""
CHANGE_SECONDS = 10
_GPU_DETAIL_NODES_MAX = 8
"""Temperatures and jobs take a request to every node, so larger clusters omit them."""


def _watts_column(name: str, key: str) -> Column:
    """A column of quantities, which carry marks for estimated and stale values."""
    write = partial(number, unit=" W")
    column = fields.watts(name, f"{key}.value")
    return replace(column, write=lambda row, _: quantity(row.get(key), write))


def _change_text(watts: float) -> str:
    if not watts:
        return ""
    return f"{'▲' if watts > 0 else '▼'}{watts_text(abs(watts))}"


_COLUMNS = (
    fields.text("NAME", "name", keeps=ALWAYS),
    _watts_column("DRAW", "draw"),
    _watts_column("CAP", "cap"),
    fields.watts(
        "CHANGE",
        "change",
        write=_change_text,
        keeps=5,
    ),
    fields.watts("DEMAND", "demand", keeps=1),
    fields.watts("MAX", "scale", keeps=2),
    fields.text("SET BY", "set_by", keeps=7),
    fields.text("STATE", "state", keeps=6),
    fields.text("REASON", "why", is_wide=True),
)
_DETAILED_COLUMNS = (
    *(replace(column, keeps=4) if column.name == "SET BY" else column for column in _COLUMNS),
    fields.celsius("TEMP", "celsius", keeps=7),
    fields.prose("JOB", "jobs", keeps=7, characters_min=8),
)


def _rack_query(rack: str) -> Query[Any]:
    return Query(f"/v1/racks/{quote(rack)}/power", "esnode.power_rack/")


def _budget(view: View, rack: str) -> DomainStatus | None:
    """Return a rack's own power domain; None if it has no budget, or that is not loaded yet."""
    domains: list[DomainStatus] = view.get(_rack_query(rack)).get("currencies", [])
    return next((domain for domain in domains if domain["currency"] == rack_domain_id(rack)), None)


def _slots(view: View, rack: str) -> list[SlotStatus]:
    return budget["slots"] if (budget := _budget(view, rack)) else []


def _change(view: View, query: Query[Any], key: str, cap: float | None) -> float | None:
    """Return by how much a cap has changed in the last `CHANGE_SECONDS`."""
    caps = view.store.sample(query, f"cap {key}", cap)
    steps = max(1, round(CHANGE_SECONDS / view.store.interval_seconds))
    before = caps[max(0, len(caps) - 1 - steps)]
    return None if cap is None or before is None else cap - before


def page(view: View) -> Page:
    """The budget of this node's rack, above the tree of all racks.

    A standalone node shows only its devices.
    """
    cluster = view.cluster
    notes = list[str]()
    if not cluster:
        rows = list(_devices(view, "", "", theme.ACCENT, notes))
        return [[_table(view, rows, [view.why_missing(CLUSTER), *notes])]]
    own_rack = cluster["asked"]["rack"]
    rows = []
    overloaded = overloaded_racks(view.store)
    for rack in sorted(cluster["racks"], key=lambda rack: rack["id"] != own_rack):
        # This node's rack starts expanded, and the others collapsed.
        is_open = (rack["id"] == own_rack) != (rack["id"] in view.toggled)
        budget = _budget(view, rack["id"]) if is_open or rack["id"] == own_rack else None
        rows.append(_rack(rack, budget, is_open=is_open, is_over=rack["id"] in overloaded))
        if is_open:
            rows += _nodes(view, rack["id"], notes)
    nodes = [node for node in cluster["nodes"] if node["rack"] == own_rack]
    charted = nodes if len(nodes) <= EXPANDED_NODES_MAX else []
    return [
        [_summary(view, own_rack)],
        [_table(view, rows, notes)],
        site_tables(view),
        [_chart(view, node) for node in charted],
        _rack_chart(view, own_rack),
    ]


def _cluster_gpus(view: View) -> dict[str, Row]:
    """Return the GPUs of a small cluster by UUID."""
    if not (cluster := view.cluster):
        return {}
    counts = cluster["cluster"]["nodes"]
    if counts["alive"] + counts["degraded"] + counts["suspect"] > _GPU_DETAIL_NODES_MAX:
        return {}
    return {gpu["uuid"]: gpu for gpu in view.get(CLUSTER_GPUS).get("gpus", ())}


def _level(row: Row) -> str:
    if is_hot(row.get("thermal_level")):
        return "critical"
    return _ROW_LEVELS.get(row["state"]) or theme.level_of(row["state"])


def _table(view: View, rows: list[Document], notes: list[str]) -> Table:
    def enter(row: Row) -> Intent | None:
        return Expand(row["id"]) if row.get("has_children") else row.get("route")

    def draw(row: Row) -> Graphic:
        return bar(row["draw"]["value"], row["cap"]["value"], row["scale"], row["style"])

    return Table(
        "Caps",
        _DETAILED_COLUMNS if _cluster_gpus(view) else _COLUMNS,
        rows,
        caption="" if view.is_narrow else f"▲▼ cap change in the last {CHANGE_SECONDS} s",
        notes=few(list(dict.fromkeys(notes)), "info"),
        level=_level,
        graphics={"■ DRAW □ CAP": draw},
        needs_graphics=True,
        keys=[
            RowKey("enter", "Expand", enter),
            RowKey("o", "Open node", lambda row: row.get("route")),
        ],
    )


def _chart(view: View, node: MemberStatus) -> Chart:
    draws, caps = charts.sample_power(view.store, node, "cap")
    chart = charts.live_chart(view, f"{node['name']} {number(draws[-1], ' W')}", draws, caps)
    chart.top = watts_of(node, "highest")
    chart.style = _colors(view, node["rack"]).get(node["id"], theme.ACCENT)
    return chart


def _rack_chart(view: View, rack: str) -> list[Chart]:
    """Chart the rack against the lower of its budget and a temporary limit."""
    rack_charts = charts.rack_charts(view, rack)
    budget = _budget(view, rack)
    if rack_charts and budget:
        chart = rack_charts[0]
        watts = _allowed_watts(budget)
        limits = view.store.sample(CLUSTER, f"allowed {rack}", watts)
        chart.limits = [*chart.limits[: -len(limits)], *limits]
        if watts < budget["budget_watts"]:
            is_fallback = find(budget, "limit", "id") == FALLBACK_ID
            chart.caption = "─ fallback" if is_fallback else "─ temporary limit"
    return rack_charts


def _allowed_watts(budget: DomainStatus) -> int:
    """Return the lower of the budget and a temporary limit."""
    return min(budget["budget_watts"], find(budget, "limit", "watts") or budget["budget_watts"])


def _rack(
    rack: RackStatus, domain: DomainStatus | None, *, is_open: bool, is_over: bool
) -> Document:
    """Return a rack's row. `domain` is the document of the panel above, if that was read."""
    if rack["power"].get("is_shadow") and rack["state"] == "ok":
        state = "observing"
    elif rack["power"].get("grade") == "C":
        state = "not enforcing"
    else:
        state = rack["state"]
    budget = watts_of(rack, "budget")
    return {
        "id": rack["id"],
        "name": f"{'▾' if is_open else '▸'} {rack['id']}",
        "has_children": True,
        "draw": _newer(
            rack["power"]["total_draw_watts"], domain["total_draw"]["watts"] if domain else None
        ),
        "cap": _newer(rack["power"]["cap_watts"], domain["caps_watts"] if domain else None),
        "scale": budget or watts_of(rack, "cap"),
        "set_by": "operator" if budget else None,
        "state": "overloaded" if is_over else state,
        "style": theme.RED if is_over else theme.GREEN,
    }


def _newer(listed: Quantity, watts: int | None) -> Quantity:
    """Prefer the figure of the rack's own document: while power moves, two documents differ."""
    return listed if watts is None else {**listed, "value": watts}


def _nodes(view: View, rack: str, notes: list[str]) -> Iterator[Document]:
    """Yield the rows of a rack's nodes, each followed by its devices if it is expanded."""
    slots = {slot["node_id"]: slot for slot in _slots(view, rack)}
    colors = _colors(view, rack)
    offenders = cap_ignorers(view.store)
    nodes = [node for node in view.require_cluster()["nodes"] if node["rack"] == rack]
    for node in nodes:
        slot = slots.get(node["id"])
        style = theme.RED if node["name"] in offenders else colors.get(node["id"], theme.ACCENT)
        is_live = node["state"] in RESPONDING_STATES
        is_open = (len(nodes) <= EXPANDED_NODES_MAX) != (node["id"] in view.toggled)
        cap = _newer(node["power"]["cap_watts"], slot["cap_watts"] if slot and is_live else None)
        yield {
            "id": node["id"],
            "name": f" {'▾' if is_open else '▸'} {node['name']}",
            "rack": rack,
            "route": open_node(node),
            "has_children": True,
            "draw": node["power"]["draw_watts"],
            "cap": cap,
            "change": _change(view, CLUSTER, node["id"], cap["value"]),
            "demand": slot["demand_watts"] if slot else None,
            "scale": watts_of(node, "highest") or watts_of(node, "limit"),
            "set_by": "rack share" if slot else None,
            "state": state_of_slot(slot) if slot and is_live else node["state"],
            "why": slot["why"] if slot else None,
            "style": style,
        }
        if is_open:
            remote = "" if node["is_asked"] else node["id"]
            prefix = "   " if view.is_narrow else f"    {node['name']} "
            devices = _devices(view, remote, prefix, style, notes)
            yield from (device | {"route": open_node(node)} for device in devices)


def _devices(
    view: View, node: str, prefix: str, style: Style, notes: list[str]
) -> Iterator[Document]:
    """Yield the rows of a node's devices. An empty `node` is the connected one."""
    query = POWER._replace(node=node)
    power = view.power(query)
    if error := view.store.entries[query].error:
        notes.append(error)
    if not power or (error and node):
        return
    devices = power["devices"] or _uncapped(view.read(STATUS._replace(node=node)))
    gpus = _cluster_gpus(view)
    for device in devices:
        gpu = gpus.get(device["device"], {})
        yield {
            "id": (node, device["device"]),
            "name": f"{prefix}{device['kind']}{device['index']}",
            "draw": {"value": device["draw_watts"]},
            "cap": {"value": device["limit_watts"]},
            "change": _change(view, query, device["device"], device["limit_watts"]),
            "scale": device["maximum_watts"],
            "set_by": limit_author(device, has_budget=bool(power["currencies"])),
            "state": limit_fault(device),
            "why": device.get("refusal"),
            "celsius": gpu.get("temperature_celsius"),
            "thermal_level": gpu.get("thermal_level"),
            "jobs": ", ".join(gpu.get("jobs", ())) or None,
            "style": style,
        }


def _uncapped(status: NodeStatus | None) -> Iterator[DeviceStatus]:
    """Describe GPUs from telemetry, for a node whose power controller has not opened them."""
    for gpu in status.get("gpus", ()) if status else ():
        cap = find(gpu, "power_limit", "enforced_watts")
        is_default = cap == find(gpu, "power_limit", "default_watts")
        shown = {
            "device": gpu["uuid"],
            "kind": "gpu",
            "index": gpu["gpu"],
            "draw_watts": gpu.get("power_watts"),
            "limit_watts": cap,
            "maximum_watts": find(gpu, "power_limit", "max_watts"),
            "set_by": cap and ("default" if is_default else "other"),
        }
        yield cast("DeviceStatus", shown)  # with only the keys that a row shows


def _colors(view: View, rack: str) -> dict[str | None, Style]:
    """Return the colour of each node in the rack, by node ID. It matches the bar of `_shares`."""
    slots = enumerate(_slots(view, rack))
    return {slot["node_id"]: theme.SERIES[index % len(theme.SERIES)] for index, slot in slots}


def _summary(view: View, rack: str) -> Facts:
    """Return the panel about a rack's budget, draw and caps."""
    budget = _budget(view, rack)
    title = f"Rack {rack}"
    if not budget:
        advice = f"none; create one with `esnode power budget set {rack} WATTS`"
        missing = view.why_missing(_rack_query(rack))
        return Facts(title, [("Budget", missing or advice), *_meter_facts(view)])

    # Describe the budget by the rack's verdict if there is one, and otherwise by its grade.
    is_observed = is_only_observed(budget)
    level_name = "warning" if budget.get("is_shadow") else GRADE_WORDS.get(budget["grade"])
    text = f"{watts_text(budget['budget_watts'])}, {budget['grade_reason']}"
    if (verdict := budget.get("verdict")) and not is_observed:
        level_name = protection_level(verdict)
        text = power_text(verdict)
        if verdict["reason"]:
            text += f": {verdict['reason']}"
        elif verdict["protection"] == "enforced" and budget["grade"] == "A":
            text += " and metered"

    # A rack that is only observed has no caps, so its bar shows predicted caps, or the floors.
    if is_observed:
        budget = _with_predictions(view, budget)
        is_predicted = any(slot.get("predicted_cap_watts") for slot in budget["slots"])
        bar_label = "Predicted" if is_predicted else "Floors"
    else:
        bar_label = "Caps"
    facts: list[Fact] = [
        ("Budget", text if is_observed else marked(text, theme.level_of(level_name))),
        ("Draw", _draw_gauge(view, rack, budget)),
    ]
    if verdict and (work := work_lines(verdict)):
        facts.append(("Jobs", "; ".join(work)))
    facts += _peak_facts(budget)
    for label, watts, detail in limit_facts(budget):
        facts.append((label.capitalize(), f"{watts_text(watts)}, {detail}"))
    facts.append((bar_label, partial(_shares, budget, is_legend=False)))
    facts.append(("", partial(_shares, budget, is_legend=True)))
    if not view.is_narrow:
        facts += headroom_facts(budget)
    facts += _meter_facts(view)
    facts += [("Alarm", marked(alarm, "critical")) for alarm in budget["alarms"][:2]]

    # A narrow screen has no room for the headroom's parts; its first part goes into the caption.
    caption = f"caps {number(budget['caps_watts'], ' W')}, margin {budget['margin_ratio']:.0%}"
    if view.is_narrow:
        for _, watts, _ in headroom_parts(budget)[:1]:
            caption += f", {watts_text(watts)} unreserved"
    return Facts(title, facts, caption=caption)


def _with_predictions(view: View, budget: DomainStatus) -> DomainStatus:
    """Return the budget as one of its nodes describes it, because only they predict its caps."""
    members = {slot["node_id"] for slot in budget["slots"] if slot.get("is_observing")}
    nodes = (node for node in view.require_cluster()["nodes"] if node["id"] in members)
    source = min(("" if node["is_asked"] else node["id"] for node in nodes), default="")
    power = view.power(POWER._replace(node=source))
    domains = power["currencies"] if power else []
    return next((domain for domain in domains if domain["currency"] == budget["currency"]), budget)


def _draw_gauge(view: View, rack: str, budget: DomainStatus) -> Graphic:
    draw = budget["total_draw"]["watts"]
    allowed = _allowed_watts(budget)
    bound = "limit" if allowed < budget["budget_watts"] else "budget"
    text = "unknown" if draw is None else f"{watts_text(draw)}, {draw / allowed:.0%} of the {bound}"
    return gauge(draw, allowed, text, warns=False, is_critical=rack in overloaded_racks(view.store))


def _peak_facts(budget: DomainStatus) -> Iterator[Fact]:
    if peak := budget.get("peak_watts"):
        yield "Peak", f"{watts_text(peak)}, {budget['guarantee_reason']}"


def headroom_facts(budget: DomainStatus) -> Iterator[Fact]:
    """Yield a budget's usable headroom, and what the rest is reserved for."""
    if parts := headroom_parts(budget):
        (_, usable_watts, _), *reserved = parts
        usable = f"usable {usable_prefix(budget.get('verdict'))}{watts_text(usable_watts)}"
        reserves = [f"{name} {watts_text(watts)}" for name, watts, _ in reserved]
        yield "Headroom", usable + (f"; reserved: {', '.join(reserves)}" if reserves else "")


def _meter_facts(view: View) -> Iterator[Fact]:
    if (power := view.power()) is None:
        return
    total = power.get("rack_meter")
    pue = power.get("pue")
    if total and total["watts"] is None:
        yield "Metered", marked(f"unknown: {total['reason']}", "warning")
    elif total:
        metered, nodes, rest = (
            number(total[key], " W") for key in ("watts", "nodes_watts", "unaccounted_watts")
        )
        bound = "at most " if total["nodes_missing_count"] else ""
        yield "Metered", f"{metered}: nodes {nodes}, unaccounted {bound}{rest}"
    if pue:
        yield "PUE", f"{pue['ratio']:.2f}" if pue["ratio"] else f"unknown: {pue['reason']}"


def _shares(budget: DomainStatus, width: int, *, is_legend: bool) -> Line:
    """Draw the budget as one bar with a section per slot. The borders move as power does.

    "█" is a slot's draw, "░" the rest of its cap, "?" an unknown draw, and "·" the budget that no
    slot has. With `is_legend`, return the labels that go below the sections instead.
    """
    # A slot's width is the first of these figures that it has.
    caps = [
        slot["cap_watts"]
        or slot.get("predicted_cap_watts")
        or slot["share_watts"]
        or slot["floor_watts"]
        for slot in budget["slots"]
    ]
    scale = width / max(budget["budget_watts"], sum(caps))
    line = []
    start = 0
    total = 0
    # Round the running total instead of each section, so that rounding errors do not add up.
    for index, (slot, cap) in enumerate(zip(budget["slots"], caps, strict=True)):
        total += cap
        cells = round(total * scale) - start
        start += cells
        name = slot["node"] or slot["slot"]
        if is_legend:
            # The longest label that fits.
            labels = (f"▏{name} {watts_text(cap)}", f"▏{name}", "▏", "")
            text = next(label for label in labels if len(label) <= cells).ljust(cells)
        elif slot["draw_watts"] is None:
            text = "?" * cells
        else:
            text = ("█" * round(slot["draw_watts"] * scale)).ljust(cells, "░")[:cells]
        line.append(span(text, theme.SERIES[index % len(theme.SERIES)]))
    return line if is_legend else [*line, span("·" * (width - start), theme.FAINT)]
