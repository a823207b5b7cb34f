"""The part of a preview that shows GPU watts and the expected slowdown.

Each public function reads the present demand of a rack's nodes, and predicts their speed before and
after a change. A *genesis* is a rack's first budget, and *site limits* are GPU power limits that
were set outside esnode. `rating_watts` is the full rating of the rack's breaker, if known.
"""

from collections.abc import Container, Mapping, Sequence

from cluster.base.ids import NodeId
from cluster.power.domain_ids import domain_argument
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.layout import Layout
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import UNKNOWN, sentence_list
from esnode.cli.power.preview_advice import compute_bound_note, peak_advice, site_limit_warnings
from esnode.client import AgentEndpoint
from esnode.power.budgets.budgets import BudgetPlan
from esnode.power.budgets.floors import needed_floors
from esnode.power.budgets.genesis import GenesisPlan
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.budgets.layout_changes import ChangePlan
from esnode.power.forecast.domain_part import NO_BURSTS, Setting, in_node_watts
from esnode.power.forecast.forecast import Forecast, forecast
from esnode.power.forecast.model import Prediction
from esnode.power.forecast.rack import (
    empty_slot_count,
    is_metered,
    node_slots,
)
from esnode.power.site.changes import occupied_layout
from esnode.sdk.forecast.demand import NodeReading, known_demands, power_documents, read_demand
from esnode.sdk.forecast.restrictions import node_warnings
from esnode.sdk.forecast.slowdown import (
    floor_lines,
    read_slots,
    setting_of,
)
from esnode.sdk.forecast.strict_budget import excess_notice, may_exceed_budget
from esnode.sdk.power.unmet import planned_conditions, preview_lines, slot_floors
from esnode.views.text.bars import ratio_bars
from esnode.views.text.text import table

_PRESENT_LOAD = "present load"
_FULL_LOAD = "all GPUs busy"
_FULL_RACK = f"{_FULL_LOAD}, empty slots filled"
_SETTLE_MINUTES = 2
"""In a shorter record, the meters' readings of an earlier load distort a prediction."""
# Cells for (watts per GPU, slowdown).
_IDLE = ("idle", UNKNOWN)
_UNPREDICTED = ("unknown", UNKNOWN)
_BLOCKED = "This budget would NOT be enforced, and would stop work, so no slowdown is predicted."
_FULL_LOAD_NOTE = "The last row assumes that every GPU demands its maximum; lighter jobs slow less."


def genesis_slowdown(
    socket: AgentEndpoint,
    machines: Sequence[InventoryNode],
    plan: GenesisPlan,
    peak_watts: int | None = None,
    rating_watts: int | None = None,
    *,
    is_brief: bool = False,
    fallback: Fallback | None = None,
) -> str:
    """Describe the effect of a rack's first budget."""
    layout = Layout(margin_ppm=plan.genesis.margin_ppm, slots=plan.genesis.slots)
    after = Setting(layout, plan.genesis.budget_watts, peak_watts).with_fallback(fallback)
    name = domain_argument(plan.genesis.domain_id)
    return describe(
        socket, machines, None, after, rating_watts=rating_watts, name=name, is_brief=is_brief
    )


def budget_slowdown(
    socket: AgentEndpoint,
    machines: Sequence[InventoryNode],
    config: DomainConfig,
    plan: BudgetPlan,
    rating_watts: int | None = None,
    *,
    fallback: Fallback | None = None,
) -> str:
    """Describe the effect of a new budget, with the fallback that it will have."""
    layout = occupied_layout(config)
    before = setting_of(config)
    after = Setting(layout, plan.new_watts, plan.command.peak_watts).with_fallback(fallback)
    # The plan's own notes name these nodes' floors, with the command that raises each.
    low_slots = {slot.name for slot in needed_floors(config, machines)}
    noted = {slot.node_id for slot in config.slots if slot.name in low_slots}
    return describe(
        socket,
        machines,
        None if config.is_removed else before,
        after,
        config,
        rating_watts,
        noted,
        name=domain_argument(config.domain_id),
    )


def change_slowdown(
    socket: AgentEndpoint, machines: Sequence[InventoryNode], config: DomainConfig, plan: ChangePlan
) -> str:
    """Describe the effect of a change to slots or margin."""
    before, after = (
        setting_of(config)._replace(
            layout=occupied_layout(config, layout), budget_watts=plan.budget_watts
        )
        for layout in (plan.before, plan.after)
    )
    return describe(socket, machines, before, after)


def newcomer_warnings(socket: AgentEndpoint, machine: InventoryNode) -> list[str]:
    """Describe the conditions that a joining node would not meet. The plan checks its floor."""
    documents = power_documents(read_demand(socket, socket, [machine]))
    return preview_lines(planned_conditions({}, documents))


def limit_effect(
    socket: AgentEndpoint,
    machines: Sequence[InventoryNode],
    config: DomainConfig,
    watts: int,
    *,
    is_mean: bool,
) -> tuple[list[str], list[str]]:
    """Return the cells of `limit_slowdown`, and the warnings about them."""
    layout = occupied_layout(config)
    readings = read_slots(socket, machines, layout)
    present = known_demands(readings)
    if not any(node.gpus for node in present.values()):
        return [UNKNOWN, UNKNOWN], []
    limited = Setting(layout, max(layout.lowest_budget_watts, min(watts, config.budget_watts)))
    if is_mean:
        peak_watts = config.peak_watts or config.budget_watts
        limited = Setting(layout, min(watts, config.budget_watts), peak_watts, NO_BURSTS)
    expected = forecast(limited, present)
    cells = compared(expected, forecast(setting_of(config), present).planned)
    restrictions = node_warnings(power_documents(readings).values())
    return cells, [*_short_record_note(readings, expected, has_peak=is_mean), *restrictions]


def fallback_effect(
    socket: AgentEndpoint, machines: Sequence[InventoryNode], layout: Layout, fallback: Fallback
) -> str:
    """Describe the caps and the slowdown while a fallback applies."""
    readings = read_slots(socket, machines, layout)
    present = known_demands(readings)
    peak_watts = fallback.peak_watts if fallback.peak_watts > fallback.watts else None
    expected = forecast(Setting(layout, fallback.watts, peak_watts, NO_BURSTS), present)
    if not any(node.gpus for node in present.values()):
        return "Caps with a feed lost are unknown: no node reports GPUs with a power limit."
    rows = []
    busy = expected.at_full_load(fills_slots=False)
    for label, load in ((_PRESENT_LOAD, expected), (_FULL_LOAD, busy)):
        caps = load.caps().values()
        span = " to ".join(f"{cap:,}" for cap in sorted({min(caps), max(caps)}))
        rows.append([label, f"{span} W", *compared(load, None)])
    if empty_slot_count(layout):
        rows.append([_FULL_RACK, UNKNOWN, *compared(expected.at_full_load(), None)])
    lines = [table(["WITH A FEED LOST", "NODE CAPS", "WATTS PER GPU", "SLOWDOWN"], rows)]
    lines += _short_record_note(readings, expected, has_peak=bool(peak_watts))
    return "\n".join(lines)


def compared(after: Forecast, before: Prediction | None) -> list[str]:
    """Return the cells for watts per GPU and slowdown, each with its old value if that differs."""
    new = _cells(after, after.planned)
    if new == _UNPREDICTED:
        return list(_IDLE if after.is_idle else _UNPREDICTED)
    old = _cells(after, before) if before else new
    return [
        new_cell if old_cell == new_cell else f"{new_cell} (was {old_cell})"
        for old_cell, new_cell in zip(old, new, strict=True)
    ]


def describe(
    socket: AgentEndpoint,
    machines: Sequence[InventoryNode],
    before: Setting | None,
    after: Setting,
    config: DomainConfig | None = None,
    rating_watts: int | None = None,
    noted_floors: Container[NodeId | None] = (),
    *,
    name: str = "",
    is_brief: bool = False,
) -> str:
    """Read the nodes' demand, and describe the slowdown with its assumptions and warnings.

    `before` is None if the rack has no budget now. `noted_floors` are the nodes about whose low
    floors the preview warns elsewhere. `name` is the rack, if the command accepts `--peak`.
    `is_brief` omits the chart and the explanations, but no warning.
    """
    if after.layout.portions.is_partial:
        # The advice below is about a rack's own watts and slots.
        after = in_node_watts(after)
        config = rating_watts = None
        name = ""
    readings = read_slots(socket, machines, after.layout)
    present_demands = known_demands(readings)
    floors = {
        node_id: watts
        for node_id, watts in slot_floors(after.layout).items()
        if node_id not in noted_floors
    }
    unmet = planned_conditions(floors, power_documents(readings))
    warnings = [f"! {line}" for line in preview_lines(unmet)]
    if name and may_exceed_budget(after, readings):
        warnings.insert(0, excess_notice(name, after, "omit --peak"))
    if any(condition.blocks_work for condition in unmet):
        explained = floor_lines(readings, config, only_oversized=config is not None)
        return "\n".join((_BLOCKED, *explained, *warnings))
    if not any(node.gpus for node in present_demands.values()):
        unknown = "GPU watts and slowdown are unknown: no node reports GPUs with a power limit."
        return "\n".join((unknown, *warnings))

    is_first_budget = before is None
    full_label = _FULL_RACK if empty_slot_count(after.layout) else _FULL_LOAD
    expected = forecast(after, present_demands)
    loads = {_PRESENT_LOAD: expected, full_label: expected.at_full_load()}
    earlier: list[Prediction | None] = [None, None]
    if before is not None:
        unchanged = forecast(before, present_demands)
        earlier = [unchanged.planned, unchanged.at_full_load().planned]
    elif any(reading.limited for reading in readings.values()):
        earlier = [load.now for load in loads.values()]
    rows = [
        [label, *compared(load, old)]
        for (label, load), old in zip(loads.items(), earlier, strict=True)
    ]
    lines = [table(["EXPECTED", "WATTS PER GPU", "SLOWDOWN"], rows)]
    lines += compute_bound_note(expected)
    if not is_brief:
        lines.append(_FULL_LOAD_NOTE)
    if name:
        lines += peak_advice(
            name, expected, readings, rating_watts, is_in_force=not is_first_budget
        )

    # Name every assumption that the figures rest on.
    if capped := [reading.name for reading in readings.values() if reading.capped_ratio]:
        lines.append(f"Present demand is estimated for the capped GPUs of {sentence_list(capped)}.")
    if without_draw := [reading.name for reading in readings.values() if reading.has_unknown_draw]:
        lines.append(
            f"A GPU of {sentence_list(without_draw)} reports no draw, and counts at its limit."
        )
    if fixed_nodes := [reading.name for reading in readings.values() if reading.has_firmware_limit]:
        lines.append(
            f"The power limit of a GPU of {sentence_list(fixed_nodes)} cannot be set, because its "
            "firmware controls it. That GPU counts as a fixed load, at its maximum."
        )
    if after.peak_watts and not is_metered(present_demands):
        lines.append("Without a node or rack meter, fans and CPUs count at their assumed maximum.")
    elif after.peak_watts and expected.is_idle:
        lines.append("Full load is extrapolated from idle nodes. A preview under load is closer.")
    lines += _short_record_note(readings, expected, has_peak=bool(after.peak_watts))
    slot_node_ids = {slot.node_id for slot in node_slots(after.layout)}
    if unread := len(slot_node_ids) - len(present_demands):
        lines.append(
            f"Average demand is assumed for {unread} unreadable of {len(slot_node_ids)} nodes."
        )
    # Floors and calibration are explained once. `esnode power explain` repeats that on request.
    # A floor that is too low has a warning of its own.
    # On a single machine, only the floor explains why GPUs are capped below the budget.
    explains_floors = is_first_budget and config is None and (not is_brief or len(readings) == 1)
    lines += floor_lines(readings, config, only_oversized=not explains_floors)
    uncalibrated = [reading.name for reading in readings.values() if reading.is_calibrated is False]
    if uncalibrated and not is_first_budget:
        lines.append(
            f"! Not calibrated: {sentence_list(uncalibrated)}. See `esnode power calibrate`."
        )
    elif uncalibrated and is_brief:
        lines.append(
            f"! The watts for fans and CPUs are a default on {shortened_list(uncalibrated, 3)}: "
            "full load can exceed it. Set `power_rest_watts`; see `esnode power calibrate --help`."
        )
    elif uncalibrated:
        lines.append(
            f"! The watts for fans and CPUs are a default on {sentence_list(uncalibrated)}: full "
            "load can exceed it, or it can slow the GPUs needlessly. With a node meter, measure "
            "them with `esnode power calibrate -- LOAD_COMMAND`, uncapped, on each kind of node; "
            "without one, add up the parts' ratings. Set the result as `power_rest_watts` on every "
            "node, and restart the agents."
        )
    lines += (f"! {line}" for line in node_warnings(power_documents(readings).values()))
    lines += site_limit_warnings(expected, readings, rating_watts)
    return ("" if is_brief else _answer(loads)) + "\n".join((*lines, *warnings))


def _short_record_note(
    readings: Mapping[NodeId, NodeReading], expected: Forecast, *, has_peak: bool
) -> list[str]:
    """Warn if too little of the present load was recorded."""
    if expected.is_idle:
        return []
    uses_meters = has_peak and is_metered(known_demands(readings))
    read = [reading for reading in readings.values() if reading.demand]
    if unrecorded := [reading.name for reading in read if not reading.period_ms]:
        advice = (
            f"keep it steady for {_SETTLE_MINUTES} minutes first"
            if uses_meters
            else "use a steady load"
        )
        return [f"The present load of {shortened_list(unrecorded)} is one reading; {advice}."]
    periods = (reading.period_ms for reading in read if reading.period_ms)
    if uses_meters and any(end - start < 60_000 * _SETTLE_MINUTES for start, end in periods):
        return [
            f"Meters lag, and little is recorded; repeat this preview in {_SETTLE_MINUTES} minutes."
        ]
    return []


def _answer(loads: Mapping[str, Forecast]) -> str:
    """Return one figure and its chart, as a paragraph that previews move to their top."""
    speeds = {
        label: speed
        for label, load in loads.items()
        if (speed := load.planned.speed_ratio) is not None
    }
    if not speeds:
        return ""
    label = next(iter(speeds))
    when = "at the present load" if label == _PRESENT_LOAD else "when all GPUs are busy"
    chart = ratio_bars([(name, ratio, f"{ratio:.0%} speed") for name, ratio in speeds.items()])
    return f"Expected slowdown {when}: {loads[label].slowdown_ratio():.0%}\n{chart}\n\n"


def _cells(expected: Forecast, prediction: Prediction) -> tuple[str, str]:
    if (slowdown := expected.slowdown_ratio(prediction)) is None:
        return _UNPREDICTED
    return f"{prediction.gpu_watts:,.0f} W", f"{slowdown:.0%}"
