"""Renders `esnode power status`. Unknown is ``-``, never 0."""

from collections.abc import Mapping, Sequence
from typing import Any

from cluster.base.structs import replace
from esnode.cli.power.meter_screen import render_meters
from esnode.cli.power.text import figures, name_or
from esnode.cli.shared.text import UNKNOWN, at_width
from esnode.display import fields
from esnode.display.cluster_text import (
    Units,
    cell_text,
    count,
    figure,
    find,
    long_watts,
    percent,
    quantity,
    watts,
)
from esnode.display.columns import ALWAYS, Column, Row
from esnode.display.power import GRADE_WORDS, STATE_WORDS, headroom_parts
from esnode.display.table import TableStyle, lay_out, with_left_out
from esnode.readings.schemas.power import DomainStatus, NodePowerStatus

UNSURE_STATES = ("starting", "unavailable")
"""States in which a node does not know whether its rack has a budget."""
EMPTY_WORDS = {"static": "static load", "empty": "empty"}


def render(document: NodePowerStatus, look: TableStyle, *, has_gpus: bool = False) -> str:
    """Render the power status screen."""
    blocks = [_own(document, look)]
    for one in document["currencies"]:
        blocks += [_summary(one, look, document.get("rack_meter")), _slots(one, look)]
    blocks.append(render_meters(document, look))
    if has_gpus:
        blocks += [_devices(document["devices"], look), _settle(document.get("cap") or {})]
    if not document["currencies"] and document["state"] not in UNSURE_STATES:
        blocks.append(
            f"rack {cell_text(document['rack'])} has no power budget: nothing is written to the "
            "hardware.\nCreate one with `esnode power budget set RACK WATTS`."
        )
    blocks.append(_alarms(document, look))
    return at_width("\n\n".join(block for block in blocks if block), look.width)


def _own(document: NodePowerStatus, look: TableStyle) -> str:
    """Render the state of the queried node."""
    cap = document["cap"]
    state = str(document["state"])
    gate = document["gate"]
    is_governed = state not in ("ungoverned", "unavailable")
    if state == "enforcing" and not gate["is_open"]:
        state = "not enforcing"  # the node has shares, but its cap is not confirmed
    parts = [
        f"NODE {cell_text(document['node'])}  {look.paint(state, STATE_WORDS.get(state, state))}",
    ]
    if is_governed:
        draw, in_force = (
            long_watts(cap.get("draw_watts"), look.units),
            long_watts(cap.get("in_force_watts"), look.units),
        )
        reason = f" ({cell_text(cap['reason'])})" if cap.get("reason") else ""
        parts.append(f"draws {draw} of {in_force}{reason}")
        parts.append(
            "gate open" if gate["is_open"] else f"gate closed: {cell_text(gate['reason'])}"
        )
    detail = document.get("detail")
    if state == "unavailable" and not gate["is_open"] and gate["reason"] != detail:
        parts.append(f"gate closed: {cell_text(gate['reason'])}")
    line = "   ".join(parts)
    if look.width is not None and len(line) > look.width:
        line = "\n ".join(parts)
    if withheld := figure(cap.get("throttle_watts")):
        throttle = look.paint("emergency throttle", "warning")
        amount = long_watts(withheld, look.units)
        line += f"\n {throttle}: cap lowered by {amount} after a rack overload"
    is_news = detail and detail != cap.get("reason")
    return f"{line}\n {cell_text(detail)}" if is_news else line


def _summary(one: DomainStatus, look: TableStyle, meter: Mapping[str, Any] | None) -> str:
    """Render the budget and totals of a power domain."""
    grade = str(one["grade"])
    shown = look.paint(f"grade {grade}", GRADE_WORDS.get(grade, "warning"))
    epoch = one.get("epoch")
    when = f"epoch {epoch[0]}.{epoch[1]}" if epoch else "not a member"
    budget, draw = figure(one["budget_watts"]), figure(one["draw_watts"])
    slots = one["slots"]
    telling = [slot for slot in slots if slot["state"] not in ("empty", "off", "static")]
    is_part = (figure(one.get("draw_known_count")) or 0) < len(telling)
    margin = figure(one.get("margin_ratio"))
    words = UNKNOWN if margin is None else f"{percent(margin)} %"
    agreed = (
        ""
        if one.get("is_unanimous") is not False
        else "; CONTESTED: the log forked, the lowest budget applies"
    )
    head = (
        f"{cell_text(one['currency']).upper()}  {shown}: {cell_text(one.get('grade_reason'))}   "
        f"{when}"
    )
    # While a rack meter has no reading, the loads that only it sees are unknown.
    headroom = _headroom(draw, budget, slots, look, is_part=is_part or meter is not None)
    basis = "budget less draw and static loads"
    if budget is not None and (metered := figure(one.get("metered_watts"))) is not None:
        headroom, basis = long_watts(budget - metered, look.units), "budget less metered draw"
    facts = [
        (
            "budget",
            long_watts(budget, look.units),
            f"from operator log record {count(one.get('version'))}{agreed}",
        ),
        *(
            [("peak", long_watts(peak, look.units), cell_text(one.get("guarantee_reason")))]
            if (peak := figure(one.get("peak_watts")))
            else []
        ),
        (
            "shared",
            long_watts(one.get("shared_watts"), look.units),
            f"after {words} margin and {long_watts(one.get('floors_watts'), look.units)} of floors",
        ),
        ("caps", long_watts(one.get("caps_watts"), look.units), "in force, static loads included"),
        (
            "draw",
            _draw(draw, budget, look, is_part=is_part),
            f"{count(one.get('draw_known_count'))}/{len(telling)} nodes reporting",
        ),
        ("headroom", headroom, basis),
        *(
            (f"  {name}", long_watts(part, look.units), why)
            for name, part, why in headroom_parts(one)
        ),
        (
            "stranded",
            long_watts(one.get("stranded_watts"), look.units),
            "held by unreachable nodes",
        ),
    ]
    lines = [head, figures(facts, right=(), indent=" ")]
    missing = [cell_text(name) for name in one.get("missing_slots") or ()]
    missing += [f"a slot for {cell_text(name)}" for name in one.get("outside_nodes") or ()]
    if missing:
        lines.append(f" missing   {', '.join(missing)}")
    if closing := one.get("closing"):
        absent = ", ".join(cell_text(name) for name in closing.get("absent") or ())
        lines.append(
            f" closing   decommissioning in progress (rank {count(closing.get('rank'))})"
            + (f"; waiting for acknowledgement from {absent}" if absent else "")
        )
    return "\n".join(lines)


def _draw(draw: float | None, budget: float | None, look: TableStyle, *, is_part: bool) -> str:
    if draw is None:
        return UNKNOWN
    mark = "~" if is_part else ""
    share = f" ({percent(draw / budget)} %)" if budget else ""
    return f"{mark}{long_watts(draw, look.units)}{share}"


def _headroom(
    draw: float | None,
    budget: float | None,
    slots: Sequence[Row],
    look: TableStyle,
    *,
    is_part: bool,
) -> str:
    """Format the remaining budget. Unmetered static loads count in full."""
    if draw is None or budget is None:
        return UNKNOWN
    unmeasured = [
        figure(slot.get("floor_watts")) or 0.0
        for slot in slots
        if slot["state"] == "static" and figure(slot.get("draw_watts")) is None
    ]
    return (
        f"{'at most ' if is_part else ''}{long_watts(budget - draw - sum(unmeasured), look.units)}"
    )


def _watts_column(name: str, field: fields.Field, *, keeps: int) -> Column:
    column = fields.numeric(name, field, keeps=keeps)

    def write(row: Row, units: Units) -> str:
        return UNKNOWN if (amount := figure(column.read(row))) is None else watts(amount, units)

    return replace(column, write=write)


def _who(row: Row) -> str:
    known = row.get("node")
    if known is None and row.get("node_id"):
        return str(row["node_id"])[:8]
    return name_or(known, EMPTY_WORDS.get(str(row.get("state")), "none"))


def _share(row: Row) -> float | None:
    """Return the watts above the floor; `share_watts` includes the floor."""
    worth, floor = figure(row.get("share_watts")), figure(row.get("floor_watts"))
    return None if worth is None or floor is None else worth - floor


def _state(row: Row) -> str:
    state = cell_text(row.get("state"))
    return f"{state}, behind" if row.get("is_behind") is True else state


SLOT_COLUMNS: tuple[Column, ...] = (
    fields.text("SLOT", "slot", keeps=ALWAYS),
    fields.text("NODE", _who, keeps=16),
    _watts_column("DRAW", "draw_watts", keeps=15),
    _watts_column("CAP", "cap_watts", keeps=17),
    _watts_column("SHARE", _share, keeps=13),
    _watts_column("DEMAND", "demand_watts", keeps=12),
    _watts_column("FLOOR", "floor_watts", keeps=6),
    fields.numeric("PRIO", "priority", keeps=8),
    fields.text("STATE", _state, keeps=ALWAYS),
    fields.seconds("AGE", "age_seconds", keeps=9),
)


def _slots(one: DomainStatus, look: TableStyle) -> str:
    painted = TableStyle(
        width=look.width,
        units=look.units,
        paint=lambda text, word: look.paint(text, STATE_WORDS.get(word.partition(",")[0], word)),
    )
    table = with_left_out(lay_out(one["slots"], SLOT_COLUMNS, painted), look)
    return "\n".join((table, *_reasons(one["slots"])))


def _reasons(slots: Sequence[Row]) -> list[str]:
    """Format the reasons for slot states as footnotes."""
    names: dict[str, list[str]] = {}
    for slot in slots:
        if slot.get("why"):
            names.setdefault(cell_text(slot["why"]), []).append(cell_text(slot.get("slot")))
    return [f" {', '.join(slots)}: {why}" for why, slots in names.items()]


def _set_by(row: Row) -> str:
    if row.get("is_given_up"):
        return "given up"
    said = cell_text(row.get("set_by"))
    if said == "esnode" and row.get("limited_by"):
        said += f" ({cell_text(row['limited_by'])})"
    return f"{said}, refusing" if row.get("is_refusing") is True else said


DEVICE_COLUMNS: tuple[Column, ...] = (
    Column(
        name="DEVICE",
        write=lambda row, _: f"{cell_text(row.get('kind'))} {count(row.get('index'))}",
        read=lambda row: figure(row.get("index")),
        keeps=ALWAYS,
    ),
    _watts_column("DRAW", "draw_watts", keeps=15),
    _watts_column("LIMIT", "limit_watts", keeps=17),
    _watts_column("LOWEST", "minimum_watts", keeps=10),
    _watts_column("HIGHEST", "maximum_watts", keeps=10),
    fields.text("SET BY", _set_by, keeps=14),
    fields.text("ID", "device", is_flexible=True, keeps=5),
)


def _devices(devices: Sequence[Row], look: TableStyle) -> str:
    if not devices:
        return "no device on this node supports power limits"
    return with_left_out(lay_out(devices, DEVICE_COLUMNS, look), look)


def _settle(cap: Mapping[str, Any]) -> str:
    """Compare the measured settle time with the configured one."""
    configured, seen = figure(cap.get("settle_seconds")), cap.get("settle_seen")
    if configured is None or not isinstance(seen, Mapping):
        return ""
    return (
        f"draw settled below a lowered cap within {seen['at_most_seconds']:.1f} s (p99 of "
        f"{count(seen.get('lowerings_count'))} samples); power_settle is {configured:g} s"
    )


def _alarms(document: Mapping[str, Any], look: TableStyle) -> str:
    lines = [str(line) for line in document.get("alarms") or ()]
    for one in document["currencies"]:
        lines += [f"{one['currency']}: {line}" for line in one.get("alarms") or ()]
    return "\n".join(f"! {look.paint(cell_text(line), 'warning')}" for line in dict.fromkeys(lines))


def render_other_rack(rack: Mapping[str, Any], asked: str, look: TableStyle) -> str:
    """Render a remote rack: its slots if available, otherwise its totals."""
    name = cell_text(rack["id"])
    power = rack.get("power") or {}
    if power.get("currencies"):
        blocks = [f"RACK {name}, as reported to rack {cell_text(asked)}"]
        for one in power["currencies"]:
            blocks += [_summary(one, look, power.get("rack_meter")), _slots(one, look)]
        blocks.append(render_meters(power, look))
        blocks.append(_alarms({"currencies": power["currencies"]}, look))
        return at_width("\n\n".join(block for block in blocks if block), look.width)
    if power.get("is_governed") is False:
        return f"rack {name} has no power budget: nothing is written to the hardware."
    why = "query one of its nodes (--agent URL) for its slots"
    if power.get("is_answered") is False:
        why = "none of its nodes responded"

    def total(name: str) -> str:
        return quantity(find(rack, "power", name), lambda value: long_watts(value, Units.AUTO))

    return "\n".join(
        [
            f"RACK {name}, as seen from rack {cell_text(asked)}: totals only; {why}",
            f" budget    {total('budget_watts')}",
            f" caps      {total('cap_watts')}",
            f" draw      {total('draw_watts')}",
            f" headroom  {total('headroom_watts')}",
        ]
    )
