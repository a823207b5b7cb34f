"""Adds a node's power to its gossip state: range, draw, cap, meters and ledger reports.

The *gossip state* is the record that a node regularly sends to its rack's peers. The *cap* in it is
the most that the node can draw under its present device limits. A ledger report tells the peers how
much of a power budget the node holds, and how much it wants.
"""

from cluster.base.structs import replace
from cluster.power.regulator import BudgetControl
from cluster.status.model import ADJUSTED, NodeState
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.node.dependencies import PowerDependencies
from esnode.power.node.governor import PowerGovernor
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.rack.truncation import fit_state


def gossiped_power(
    state: NodeState,
    deps: PowerDependencies,
    writer: CapWriter | None,
    governor: PowerGovernor | None,
) -> NodeState:
    """Return the state with its power fields.

    `writer` is None if the node has no power hardware, and `governor` while it enforces no budget.
    """
    now = deps.clock()
    state = replace(
        _with_bounds(state, writer.devices) if writer else state,
        supports_layout_changes=True,
        supports_nested_domains=True,
        budget_control=governor.power.budget_control(now) if governor else BudgetControl.CAP,
        meters=deps.meters.reports,
        domain_meters=deps.meters.domain_reports,
    )
    if (draw := deps.demand_estimator.draw).age_seconds is not None:
        state = replace(
            state,
            power_draw_watts=draw.watts,
            power_draw_source=ADJUSTED if draw.is_adjusted else draw.source,
            is_power_draw_estimated=draw.is_estimated,
            power_draw_age_seconds=draw.age_seconds,
        )
    if state.power_draw_watts is not None:
        # Gossip carries tenths. With more digits, this node's views could round to other whole
        # watts than its peers' views.
        state = replace(state, power_draw_watts=round(state.power_draw_watts, 1))
    if governor is not None:
        state = replace(
            state,
            power_cap_watts=governor.cap_watts(now),
            acknowledged_changes=governor.power.acknowledged,
            pooled_draw_watts=governor.power.regulation.pooled_draw_watts,
        )
        state = fit_state(state, governor.power.rows(now))
    elif state.meters or state.domain_meters:
        state = fit_state(state, ())
    return state


def _with_bounds(state: NodeState, devices: PowerDevices) -> NodeState:
    """Add the node's lowest and highest draw, unless a device is missing from them."""
    if devices.unlisted or not devices.names:
        return state
    lowest_watts = float(devices.floor_parts["floor_watts"]) if devices.is_any_settable else None
    return replace(
        state,
        power_lowest_watts=lowest_watts,
        power_highest_watts=float(devices.highest_watts),
    )
