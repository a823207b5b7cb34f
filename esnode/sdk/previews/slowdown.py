"""Predicts the GPU watts and the slowdown that the preview of a change shows.

Each public function reads the present demand of a rack's nodes, and predicts their speed before and
after a change. A *genesis* is a rack's first budget, and *site limits* are GPU power limits that
were set outside esnode. `rating_watts` is the full rating of the rack's breaker, if known.
"""

from collections.abc import Container, Mapping, Sequence
from dataclasses import replace

from cluster.base.ids import NodeId
from cluster.power.domain_ids import domain_argument
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.layout import Layout
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import sentence_list
from esnode.client import AgentEndpoint
from esnode.power.budgets.floors import needed_floors
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.budgets.layout_changes import ChangePlan
from esnode.power.forecast.domain_part import Setting, in_node_watts
from esnode.power.forecast.forecast import Forecast
from esnode.power.forecast.rack import (
    empty_slot_count,
    is_metered,
    node_slots,
)
from esnode.power.site.changes import occupied_layout
from esnode.sdk.base.context import PowerContext
from esnode.sdk.base.errors import InvalidRequest
from esnode.sdk.base.plan import Plan
from esnode.sdk.forecast.demand import NodeReading, known_demands, power_documents, read_demand
from esnode.sdk.forecast.floor_notes import floor_lines
from esnode.sdk.forecast.restrictions import node_warnings
from esnode.sdk.forecast.scenario import (
    Scenario,
    fallback_setting,
    limit_setting,
    read_scenario,
    setting_of,
)
from esnode.sdk.forecast.strict_budget import excess_notice, may_exceed_budget
from esnode.sdk.power.budget_set import BudgetSetPlan
from esnode.sdk.power.budgets import BudgetChangePlan, FirstBudgetPlan, planned_setting
from esnode.sdk.power.unmet import planned_conditions, preview_lines, slot_floors
from esnode.sdk.previews.advice import compute_bound_note, peak_advice, site_limit_warnings
from esnode.sdk.previews.effects import Load, LoadEffect, SlowdownPreview, load_effect
from esnode.sdk.previews.other_bounds import read_other_bounds

_SETTLE_MINUTES = 2
"""In a shorter record, the meters' readings of an earlier load distort a prediction."""
_FULL_LOAD_NOTE = "The last row assumes that every GPU demands its maximum; lighter jobs slow less."


def preview_budget_slowdown(
    socket: AgentEndpoint,
    plan: FirstBudgetPlan | BudgetChangePlan,
    rating_watts: int | None = None,
    *,
    reads_other_racks: bool = False,
    is_brief: bool = False,
) -> SlowdownPreview:
    """Predict the effect of a first or a new budget, with the fallback that it will have."""
    context = plan.context
    domain, after = planned_setting(plan)
    config = before = None
    noted: set[NodeId | None] = set()
    if isinstance(plan, BudgetChangePlan):
        config = plan.config
        before = None if config.is_removed else setting_of(config)
        # The plan's own notes name these nodes' floors, with the command that raises each.
        low_slots = {slot.name for slot in needed_floors(config, context.machines)}
        noted = {slot.node_id for slot in config.slots if slot.name in low_slots}
    preview = preview_setting(
        socket,
        context.machines,
        before,
        after,
        config,
        rating_watts,
        noted,
        name=domain_argument(domain.domain_id),
        is_brief=is_brief,
    )
    reader = socket if reads_other_racks else None
    return replace(preview, other_bounds=read_other_bounds(context, [domain], reader, after))


def predict_slowdown(socket: AgentEndpoint, plan: Plan, *, is_full_load: bool) -> float | None:
    """Return the largest slowdown that a budget's preview shows for a load; None if unknown."""
    planned = plan.budget if isinstance(plan, BudgetSetPlan) else None
    if not isinstance(planned, FirstBudgetPlan | BudgetChangePlan):
        raise InvalidRequest("predict_slowdown needs a plan from plan_budget")
    preview = preview_budget_slowdown(socket, planned, reads_other_racks=True, is_brief=True)
    if not preview.loads:
        return None
    present, full = preview.loads
    if (own_ratio := (full if is_full_load else present).after.slowdown_ratio) is None:
        return None
    others = (
        budget.full if is_full_load else budget.present for budget in preview.other_bounds.budgets
    )
    return max([own_ratio, *(other.after.slowdown_ratio or 0.0 for other in others)])


def preview_layout_slowdown(
    socket: AgentEndpoint, context: PowerContext, config: DomainConfig, plan: ChangePlan
) -> SlowdownPreview:
    """Predict the effect of a change to slots or margin."""
    before, after = (
        setting_of(config)._replace(
            layout=occupied_layout(config, layout), budget_watts=plan.budget_watts
        )
        for layout in (plan.before, plan.after)
    )
    preview = preview_setting(socket, context.machines, before, after)
    return replace(preview, other_bounds=read_other_bounds(context, [config]))


def newcomer_warnings(socket: AgentEndpoint, machine: InventoryNode) -> list[str]:
    """Describe the conditions that a joining node would not meet. The plan checks its floor."""
    documents = power_documents(read_demand(socket, socket, [machine]))
    return preview_lines(planned_conditions({}, documents))


def preview_limit_slowdown(
    socket: AgentEndpoint,
    machines: Sequence[InventoryNode],
    config: DomainConfig,
    watts: int,
    *,
    is_mean: bool,
) -> SlowdownPreview:
    """Predict the present load under a temporary limit."""
    scenario = read_scenario(socket, machines, limit_setting(config, watts, is_mean=is_mean))
    expected, readings = scenario.expected, scenario.readings
    if not expected.has_gpus:
        return SlowdownPreview()
    before = expected.under(setting_of(config)).planned
    restrictions = node_warnings(power_documents(readings).values())
    return SlowdownPreview(
        loads=(load_effect(Load.PRESENT, expected, before),),
        notes=(*_short_record_note(readings, expected, has_peak=is_mean), *restrictions),
    )


def preview_fallback_slowdown(
    socket: AgentEndpoint, machines: Sequence[InventoryNode], layout: Layout, fallback: Fallback
) -> SlowdownPreview:
    """Predict the caps and the slowdown while a fallback applies."""
    scenario = read_scenario(socket, machines, fallback_setting(layout, fallback))
    expected = scenario.expected
    if not expected.has_gpus:
        return SlowdownPreview()
    loads = [
        load_effect(Load.PRESENT, expected, with_caps=True),
        load_effect(Load.FULL, expected.at_full_load(fills_slots=False), with_caps=True),
    ]
    if empty_slot_count(layout):
        loads.append(load_effect(Load.FULL_RACK, expected.at_full_load()))
    has_peak = bool(scenario.setting.peak_watts)
    notes = _short_record_note(scenario.readings, expected, has_peak=has_peak)
    return SlowdownPreview(loads=tuple(loads), notes=tuple(notes))


def preview_setting(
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
) -> SlowdownPreview:
    """Read the nodes' demand, and predict the slowdown with its assumptions and warnings.

    `before` is None if the rack has no budget now. `noted_floors` are the nodes about whose low
    floors the preview warns elsewhere. `name` is the rack, if the command accepts `--peak`.
    `is_brief` omits the explanations, but no warning.
    """
    if after.layout.portions.is_partial:
        # The advice below is about a rack's own watts and slots.
        after = in_node_watts(after)
        config = rating_watts = None
        name = ""
    scenario = read_scenario(socket, machines, after)
    expected, readings = scenario.expected, scenario.readings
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
        return SlowdownPreview(blocks_work=True, notes=(*explained, *warnings))
    if not expected.has_gpus:
        return SlowdownPreview(notes=tuple(warnings))

    is_first_budget = before is None
    lines = list(compute_bound_note(expected))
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
    if after.peak_watts and not is_metered(scenario.demands):
        lines.append("Without a node or rack meter, fans and CPUs count at their assumed maximum.")
    elif after.peak_watts and expected.is_idle:
        lines.append("Full load is extrapolated from idle nodes. A preview under load is closer.")
    lines += _short_record_note(readings, expected, has_peak=bool(after.peak_watts))
    slot_node_ids = {slot.node_id for slot in node_slots(after.layout)}
    if unread := len(slot_node_ids) - len(scenario.demands):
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
    return SlowdownPreview(loads=_loads(scenario, before), notes=(*lines, *warnings))


def _loads(scenario: Scenario, before: Setting | None) -> tuple[LoadEffect, LoadEffect]:
    """Compare the present load and full load with the old budget, or else the site's limits."""
    present = scenario.expected
    full = present.at_full_load()
    old_present = old_full = None
    if before is not None:
        unchanged = present.under(before)
        old_present, old_full = unchanged.planned, unchanged.at_full_load().planned
    elif any(reading.limited for reading in scenario.readings.values()):
        old_present, old_full = present.now, full.now
    full_load = Load.FULL_RACK if empty_slot_count(scenario.setting.layout) else Load.FULL
    return load_effect(Load.PRESENT, present, old_present), load_effect(full_load, full, old_full)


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
