"""Renders `esnode power status`. Unknown is ``-``, never 0.

The screen has a line for the queried node, and then totals and a table of slots for each budget
that the node is under. A budget divides into the floors, a margin and the *shared* watts, which the
nodes trade. A node's cap is at most its floor plus its *share* of those. The document lists the
budgets under the legacy key `currencies`, and an *ungoverned* node has none.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, cast

from cluster.base.structs import replace
from cluster.power.domain_ids import is_rack_domain
from esnode.base.inputs.errors import shortened_list
from esnode.base.inputs.placeholders import only_name
from esnode.base.text import UNKNOWN, percent
from esnode.cli.power.meter_screen import render_meters
from esnode.cli.power.text import figures, name_or
from esnode.model.documents.draw import DomainDraw
from esnode.model.documents.meters import MeterTotal
from esnode.model.documents.other_rack import OtherRack
from esnode.model.documents.power import (
    CapStatus,
    DeviceStatus,
    DomainStatus,
    NodePowerStatus,
    SlotStatus,
)
from esnode.model.domain_draw import METERED
from esnode.model.feedback import differs_from_reading, draw_prefix
from esnode.model.power_states import SLOTS_WITHOUT_NODE, NodePowerState, SlotState
from esnode.power.report.verdict import unmet_faults
from esnode.views.text.cluster_text import Units, cell_text, count, figure, long_watts, quantity
from esnode.views.text.power.draw import domain_draw_text, headroom_text
from esnode.views.text.power.freeze import freeze_line
from esnode.views.text.power.limits import limit_facts
from esnode.views.text.power.node_power import (
    gate_text,
    limit_author,
    limit_fault,
    node_power_label,
)
from esnode.views.text.power.states import (
    GRADE_WORDS,
    STATE_WORDS,
    has_stale_demand,
    headroom_parts,
    state_of_slot,
)
from esnode.views.text.power.verdict import coverage_lines, power_text, work_lines
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS, Column, watts_word
from esnode.views.text.tables.rows import AnyRow
from esnode.views.text.tables.table import TableStyle, lay_out, with_left_out
from esnode.views.text.text import at_width

if TYPE_CHECKING:
    from esnode.model.documents.forecast import PredictedDomainStatus

UNSURE_STATES = ("starting", "unavailable")
"""States in which a node does not know whether its rack has a budget."""
_NO_BUDGET = "has no power budget, so no rack cap applies."
_MIXED = "while the rack draws more than its budget, only the capped nodes are throttled"
_LEDGER_COLUMNS = ("SHARE", "DEMAND", "PRIO(0=TOP)", "AGE")
"""The columns that are empty while no node trades power."""
EMPTY_WORDS = {"static": "static load", "empty": "empty"}


def render(document: NodePowerStatus, style: TableStyle, *, has_gpus: bool = False) -> str:
    """Render the power status screen: the node, each of its domains (`currencies`), the meters and
    the alarms.
    """
    blocks = [_node_line(document, style), freeze_line(document.get("freeze"))]
    for domain in document["currencies"]:
        is_rack = is_rack_domain(domain["currency"])
        meter = document.get("rack_meter") if is_rack else domain.get("meter")
        blocks += [_summary(domain, style, meter), _slots(domain, style)]
    blocks.append(render_meters(document, style))
    if has_gpus:
        blocks += [_devices(document["devices"], style), _settle(_cap_of(document))]
    if not document["currencies"] and document["state"] not in UNSURE_STATES:
        blocks.append(_no_budget(document["rack"]))
        if watts := _cap_of(document).get("node_limit_watts"):
            blocks.append(f"! power_limit_watts = {watts} has no effect without a budget.")
    blocks.append(_alarms(document.get("alarms") or (), document["currencies"], style))
    return at_width("\n\n".join(block for block in blocks if block), style.width)


def _cap_of(document: NodePowerStatus) -> CapStatus:
    """An agent that omits the cap is shown with unknown values."""
    return document.get("cap") or cast("CapStatus", {})


def _no_budget(rack: str) -> str:
    command = f"`esnode power budget set {cell_text(rack) if rack else 'RACK'} WATTS`"
    if not rack:
        return f"This node has no power budget.\nCreate or join a cluster, then run {command}."
    return f"rack {cell_text(rack)} {_NO_BUDGET}\nCreate one with {command}."


def _node_line(document: NodePowerStatus, style: TableStyle) -> str:
    """Render the queried node's state, its draw against its cap, and whether jobs may start.

    Further lines show an emergency throttle, and the state's detail unless it repeats the cap's
    reason.
    """
    cap = _cap_of(document)
    state = document["state"]
    gate = document["gate"]
    is_governed = state not in (NodePowerState.UNGOVERNED, NodePowerState.UNAVAILABLE)
    label = node_power_label(document)
    parts = [
        f"NODE {cell_text(document['node'])}  {style.paint(label, STATE_WORDS.get(label, label))}",
    ]

    if is_governed:
        draw = long_watts(cap.get("draw_watts"), style.units)
        in_force = long_watts(cap.get("in_force_watts"), style.units)
        reason = f" ({cell_text(cap['reason'])})" if cap.get("reason") else ""
        is_uncapped = in_force == UNKNOWN and label != NodePowerState.ENFORCING
        cap_text = ", no confirmed cap" if is_uncapped else f" of {in_force}"
        # Under a peak, the reason names the rack's budget, for which the cap could be mistaken.
        if not is_uncapped and any(domain.get("peak_watts") for domain in document["currencies"]):
            cap_text = f", with a node cap{cap_text}"
        if state == NodePowerState.OBSERVING and gate["is_open"]:
            cap_text = ", not capped by esnode"
        is_estimated = cap.get("is_draw_estimated", False) or bool(_differing_reading(document))
        mark = draw_prefix(cap.get("draw_source"), is_estimated=is_estimated)
        parts.append(f"draws {mark}{draw}{cap_text}{reason}")
        parts.append(gate_text(document))
    detail = document.get("detail")
    if state == NodePowerState.UNAVAILABLE and not gate["is_open"] and gate["reason"] != detail:
        parts.append(gate_text(document))

    line = "   ".join(parts)
    if style.width is not None and len(line) > style.width:
        line = "\n ".join(parts)
    if withheld := figure(cap.get("throttle_watts")):
        throttle = style.paint("emergency throttle", "warning")
        amount = long_watts(withheld, style.units)
        line += f"\n {throttle}: cap lowered by {amount} after a rack overload"
    if reading := _differing_reading(document):
        line += (
            f"\n the node's meter reads {long_watts(reading, style.units)}; the draw above allows "
            "for its delay and noise"
        )
    has_further_detail = detail and detail != cap.get("reason")
    return f"{line}\n {cell_text(detail)}" if has_further_detail else line


def _differing_reading(document: NodePowerStatus) -> int | None:
    """Return the node meter's own value, if the reported draw is notably different."""
    meter = document.get("node_meter")
    reading = meter.get("reading_watts") if meter and not meter["problem"] else None
    draw = _cap_of(document).get("draw_watts")
    return reading if differs_from_reading(draw, reading) else None


def _summary(domain: DomainStatus, style: TableStyle, meter: MeterTotal | None) -> str:
    """Render the heading, totals and notes of a power domain."""
    grade = str(domain["grade"])
    colour = "warning" if domain.get("is_shadow") else GRADE_WORDS.get(grade, "warning")
    reason = cell_text(domain.get("grade_reason"))
    if grade != "C" and unmet_faults(domain):
        colour = "warning"
        reason += ", but a condition is unmet (see below)"
    grade_text = style.paint(f"grade {grade}", colour)
    kind, _, name = cell_text(domain["currency"]).partition(":")
    lines = [f"{kind.upper()} {name}  {grade_text}: {reason}"]
    totals = _totals(domain, style)
    if verdict := domain.get("verdict"):
        protection = power_text(verdict, style.units, style.paint)
        answer = (protection, *coverage_lines(verdict), *work_lines(verdict))
        lines += [*(f" {line}" for line in answer), ""]
    lines.append(figures([*totals, *_prediction(domain)], right=(), indent=" "))
    if "prediction" in domain:
        warnings = cast("PredictedDomainStatus", domain)["prediction"].get("warnings", ())
        lines += (f" ! {cell_text(line)}" for line in warnings)
    return "\n".join([*lines, *_domain_notes(domain)])


def _totals(domain: DomainStatus, style: TableStyle) -> list[tuple[str, str, str]]:
    """Return the label, value and comment of each total."""

    def watts(value: Any) -> str:
        return long_watts(value, style.units)

    budget = domain["budget_watts"]
    limit = domain.get("limit")
    draw = domain["total_draw"]
    margin = figure(domain.get("margin_ratio"))
    margin_text = UNKNOWN if margin is None else f"{percent(margin)}%"
    sharing = f"after {margin_text} margin and {watts(domain.get('floors_watts'))} of floors"
    if domain.get("peak_watts"):
        sharing = f"of the peak, {sharing}"
    if limit:
        sharing += "; less during the limit"
    contested = ""
    if domain.get("is_unanimous") is False:
        contested = "CONTESTED: operators set different budgets, the lowest applies"

    has_caps = not domain.get("is_shadow")  # without caps, nothing is reserved or usable
    totals = [("budget", watts(budget), contested)]
    if peak := figure(domain.get("peak_watts")):
        totals.append(("peak", watts(peak), cell_text(domain.get("guarantee_reason"))))
    totals += [(label, watts(level), text) for label, level, text in limit_facts(domain)]
    totals.append(("shared", watts(domain.get("shared_watts")), sharing))
    if has_caps:
        totals.append(("caps", watts(domain.get("caps_watts")), "in force, static loads included"))
    totals.append(("draw", _draw_text(domain, draw, style), _draw_basis(domain, draw, style)))
    totals.append(("headroom", headroom_text(draw, style.units), _headroom_basis(domain, draw)))
    if has_caps:
        totals += [(f"  {name}", watts(part), why) for name, part, why in headroom_parts(domain)]
        blocked = watts(domain.get("stranded_watts"))
        totals.append(("blocked", blocked, "reserved by unreachable nodes"))
    return totals


def _draw_text(domain: DomainStatus, draw: DomainDraw, style: TableStyle) -> str:
    text = domain_draw_text(draw, style.units)
    if draw["watts"] is None or not draw["bound_watts"]:
        return text
    basis = " of limit" if draw["bound_watts"] < domain["budget_watts"] else ""
    return f"{text} ({percent(draw['watts'] / draw['bound_watts'])}%{basis})"


def _draw_basis(domain: DomainStatus, draw: DomainDraw, style: TableStyle) -> str:
    """Say what the draw is made of."""
    # `draw_known_count` does not fit this total, because it includes static and retired nodes.
    nodes = [slot for slot in domain["slots"] if slot["state"] not in SLOTS_WITHOUT_NODE]
    reporting_count = sum(slot["draw_watts"] is not None for slot in nodes)
    basis = f"{reporting_count}/{len(nodes)} nodes reporting"
    if draw["source"] == METERED:
        return f"metered; {basis}"
    if modelled := domain.get("draw_modelled_count"):
        basis += f", {count(modelled)} by a model that can be far too low"
    if assumed := draw["assumed_watts"]:
        basis += f"; includes {long_watts(assumed, style.units)} of static loads"
    return basis


def _headroom_basis(domain: DomainStatus, draw: DomainDraw) -> str:
    bound = "limit" if domain.get("limit") else "budget"
    if draw["source"] == METERED:
        return f"{bound} less metered draw"
    caveat = "; not measured, and possibly much less" if domain.get("draw_modelled_count") else ""
    return f"{bound} less draw{caveat}"


def _domain_notes(domain: DomainStatus) -> list[str]:
    """Return the lines below the totals: missing caps, pending changes and unmet conditions."""
    slots = domain["slots"]
    observed = {slot["slot"] for slot in slots if slot.get("is_observing")}
    lines = []
    # An observing slot has no cap on purpose, so it is not listed as missing.
    nodes = {slot["slot"]: slot["node"] for slot in slots}
    missing = [
        cell_text(nodes.get(name) or name)
        for name in domain.get("missing_slots") or ()
        if name not in observed
    ]
    missing += [f"a slot for {cell_text(name)}" for name in domain.get("outside_nodes") or ()]
    if missing:
        lines.append(f" no cap    {', '.join(missing)}")
    if "verdict" not in domain and (coverage := domain.get("coverage")):
        lines.append(f" note      {cell_text(coverage)}")
    if closing := domain.get("closing"):
        absent = ", ".join(cell_text(name) for name in closing.get("absent") or ())
        waiting = f"; waiting for acknowledgement from {absent}" if absent else ""
        lines.append(" change    decommissioning in progress" + waiting)
    if observed and any(slot["state"] == SlotState.ENFORCING for slot in slots):
        lines.append(f" note      {_MIXED}")
    if domain.get("stranded_watts") and (away := domain.get("absent_nodes")):
        lines.append(
            f" note      the blocked watts are held by {cell_text(shortened_list(away))}; start "
            "the agent. Only if a node is powered off, run "
            f"`esnode cluster recover {cell_text(only_name(away, 'NODE'))} --powered-off`"
        )
    if limited := [cell_text(slot["node"]) for slot in slots if slot.get("is_site_limited")]:
        lines.append(
            f" note      only the site's own GPU limits hold back {shortened_list(limited)}; set "
            "power_raise_limits = true there, and restart the agent. If it is set, run "
            "`esnode release`, then `esnode release --resume`"
        )
    for condition in domain.get("unmet_conditions") or ():
        label = "notice" if condition["severity"] == "info" else "unmet"
        lines.append(f" {label:<9} {cell_text(condition['text'])}")
    return lines


def _prediction(domain: DomainStatus) -> list[tuple[str, str, str]]:
    """Return the predicted slowdown of a rack in shadow mode."""
    if "prediction" not in domain:
        return []
    predicted = cast("PredictedDomainStatus", domain)["prediction"]
    if (slowdown := predicted.get("slowdown_ratio")) is None:
        return []
    assumption = ""
    if assumed := predicted.get("assumed_nodes"):
        assumption = f"; average demand is assumed for {cell_text(shortened_list(assumed))}"
    fixed = percent(predicted["best_fixed_slowdown_ratio"] or 0.0)
    if limits := predicted.get("site_limits"):
        present = percent(limits["present_slowdown_ratio"] or 0.0)
        with_limits = percent(limits["kept_slowdown_ratio"] or 0.0)
        without_limits = percent(limits["lifted_slowdown_ratio"] or 0.0)
        return [
            ("slowdown", f"{present}%", f"at this moment, under your own GPU limits{assumption}"),
            ("", f"{with_limits}%", "predicted, if those limits stay"),
            ("", f"{without_limits}%", "predicted, with power_raise_limits = true"),
            ("", f"{fixed}%", "predicted, with the best fixed limits instead"),
        ]
    text = f"predicted; {fixed}% with the best fixed limits{assumption}"
    return [("slowdown", f"{percent(slowdown)}%", text)]


def _watts_column[RowT: AnyRow = AnyRow](
    name: str, field: fields.Field[RowT], *, keeps: int
) -> Column[RowT]:
    column = fields.numeric(name, field, keeps=keeps)

    def write(row: RowT, units: Units) -> str:
        amount = figure(column.read(row))
        return UNKNOWN if amount is None else watts_word(amount, units)

    return replace(column, write=write)


def _slot_draw_column() -> Column[SlotStatus]:
    column: Column[SlotStatus] = _watts_column("DRAW", "draw_watts", keeps=15)

    def write(row: SlotStatus, units: Units) -> str:
        is_estimated = row.get("is_draw_estimated") or row.get("is_draw_modelled")
        return ("~" if is_estimated else "") + column.write(row, units)

    return replace(column, write=write)


def _slot_demand_column() -> Column[SlotStatus]:
    column: Column[SlotStatus] = _watts_column("DEMAND", "demand_watts", keeps=12)

    def write(row: SlotStatus, units: Units) -> str:
        return column.write(row, units) + ("?" if has_stale_demand(row) else "")

    return replace(column, write=write)


def _node_name(row: SlotStatus) -> str:
    known = row.get("node")
    if known is None and row.get("node_id"):
        return str(row["node_id"])[:8]
    return name_or(known, EMPTY_WORDS.get(str(row.get("state")), "none"))


def _share(row: SlotStatus) -> float | None:
    """Return the watts above the floor; `share_watts` includes the floor."""
    share = figure(row.get("share_watts"))
    floor = figure(row.get("floor_watts"))
    return None if share is None or floor is None else share - floor


def _state(row: SlotStatus) -> str:
    """Format a slot's state. A node is *behind* if it has not applied the latest budget yet."""
    state = cell_text(state_of_slot(row))
    return f"{state}, behind" if row.get("is_behind") is True else state


SLOT_COLUMNS: tuple[Column[SlotStatus], ...] = (
    fields.text("SLOT", "slot", keeps=ALWAYS),
    fields.text("NODE", _node_name, keeps=16),
    _slot_draw_column(),
    _watts_column("CAP", "cap_watts", keeps=17),
    _watts_column("SHARE", _share, keeps=13),
    _slot_demand_column(),
    _watts_column("FLOOR", "floor_watts", keeps=6),
    fields.numeric("PRIO(0=TOP)", "priority", keeps=8),
    fields.text("STATE", _state, keeps=ALWAYS),
    fields.seconds("AGE", "age_seconds", keeps=9),
)


def _slots(domain: DomainStatus, style: TableStyle) -> str:
    painted = TableStyle(
        width=style.width,
        units=style.units,
        paint=lambda text, word: style.paint(text, STATE_WORDS.get(word.partition(",")[0], word)),
    )
    columns = list(SLOT_COLUMNS)
    notes = _reasons(domain["slots"])
    if "prediction" in domain:
        columns.insert(4, _watts_column("PREDICTED", "predicted_cap_watts", keeps=18))
        notes.append(" PREDICTED: the cap at the present load, if every node enforced the budget")
    if not any(slot.get("share_watts") for slot in domain["slots"]) and domain.get("is_shadow"):
        columns = [column for column in columns if column.name not in _LEDGER_COLUMNS]
    table = lay_out(domain["slots"], columns, painted)
    # At 80 columns, the floors go without a note: the totals above have their sum.
    text = table.text if table.hidden_columns == ("FLOOR",) else with_left_out(table, style)
    return "\n".join((text, *notes))


def _reasons(slots: Sequence[SlotStatus]) -> list[str]:
    """Format the reasons for slot states as footnotes."""
    names: dict[str, list[str]] = {}
    for slot in slots:
        if slot.get("why"):
            names.setdefault(cell_text(slot["why"]), []).append(cell_text(slot.get("slot")))
    return [f" {', '.join(slots)}: {reason}" for reason, slots in names.items()]


def _set_by(row: DeviceStatus) -> str:
    fault = limit_fault(row)
    if row.get("is_given_up"):  # the limit then has two authors
        return str(fault)
    author = limit_author(row, has_budget=row.get("held_by") == "budget")
    return f"{author}, {fault}" if fault else author


DEVICE_COLUMNS: tuple[Column[DeviceStatus], ...] = (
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


def _devices(devices: Sequence[DeviceStatus], style: TableStyle) -> str:
    if not devices:
        return "no device with a power limit has been found on this node"
    return with_left_out(lay_out(devices, DEVICE_COLUMNS, style), style)


def _settle(cap: CapStatus) -> str:
    """Compare the measured settle time with the configured one."""
    configured = figure(cap.get("settle_seconds"))
    seen = cap.get("settle_seen")
    if configured is None or seen is None:
        return ""
    return (
        f"draw settled below a lowered cap within {seen['at_most_seconds']:.1f} s (p99 of "
        f"{count(seen.get('lowerings_count'))} samples); power_settle is {configured:g} s"
    )


def _alarms(own: Sequence[str], domains: Sequence[DomainStatus], style: TableStyle) -> str:
    lines = [str(line) for line in own]
    for domain in domains:
        prefix = f"{domain['currency']}: "
        lines += [prefix + line.removeprefix(prefix) for line in domain.get("alarms") or ()]
    return "\n".join(
        f"! {style.paint(cell_text(line), 'warning')}" for line in dict.fromkeys(lines)
    )


def render_other_rack(rack: OtherRack, asked: str, style: TableStyle) -> str:
    """Render a remote rack: its slots if available, otherwise its totals."""
    name = cell_text(rack["id"])
    power = rack.get("power") or {}
    if power.get("currencies"):
        subject = name if ":" in name else f"RACK {name}"
        blocks = [f"{subject}, as reported to rack {cell_text(asked)}"]
        blocks.append(freeze_line(power.get("freeze")))
        for domain in power["currencies"]:
            blocks += [_summary(domain, style, power.get("rack_meter")), _slots(domain, style)]
        blocks.append(render_meters(power, style))
        blocks.append(_alarms((), power["currencies"], style))
        return at_width("\n\n".join(block for block in blocks if block), style.width)
    if power.get("is_governed") is False:
        return f"rack {name} {_NO_BUDGET}"
    reason = "query one of its nodes (--agent URL) for its slots"
    if power.get("is_answered") is False:
        reason = "none of its nodes responded"

    draw = power.get("total_draw_watts")
    return "\n".join(
        [
            f"RACK {name}, as seen from rack {cell_text(asked)}: totals only; {reason}",
            f" budget    {quantity(power.get('budget_watts'), long_watts)}",
            f" caps      {quantity(power.get('cap_watts'), long_watts)}",
            f" draw      {quantity(draw, long_watts)}",
            f" headroom  {quantity(power.get('headroom_watts'), long_watts)}",
        ]
    )
