"""Carries through a restart the restrictions that no operator record or ledger holds.

They are the emergency cuts, what a lost meter last showed, the distrust of a meter, the learned
reserve, failed supplies, and the time by which a temporary limit was running. All of them only
lower a cap, and each ends by its usual rule after it is restored.
"""

from typing import Annotated

import msgspec
import trio

from cluster.power.emergency import MILLION
from esnode.base.beat import next_snapshot
from esnode.base.state_file import StateFile
from esnode.power.measure.chassis import LearnedReserve, NodeChassis
from esnode.power.measure.meter_verdict import HeldValue
from esnode.power.mode import Budget
from esnode.power.node.dependencies import PowerDependencies
from esnode.power.rack.limit_clock import ClockMemory
from esnode.power.rack.meter_memory import MeterMemory
from esnode.power.wiring.supply_faults import SupplyFaults

_FILE = "restrictions.json"
_REFRESH_SECONDS = 60.0
"""Measured values change all the time, so they alone are written only this often."""
_RESERVE_STEP_RATIO = 1.02
"""A reserve that has risen by this factor is written at once, so that it survives a crash."""


class NodeFindings(msgspec.Struct, kw_only=True):
    """What the node's own meters have shown. That does not depend on a budget."""

    meter_settings: tuple[str, ...] = ()
    reserve: LearnedReserve | None = None
    supplies: SupplyFaults | None = None


class Restrictions(msgspec.Struct, kw_only=True):
    """The file's content."""

    cuts_ppm: dict[str, Annotated[int, msgspec.Meta(ge=0, le=MILLION)]] = {}
    """By the domain's ID."""
    overload_gaps_watts: dict[str, Annotated[float, msgspec.Meta(ge=0)]] = {}
    """For each cut: how far the nodes were below what they were allowed to draw."""
    clock: ClockMemory | None = None
    meters: MeterMemory = msgspec.field(default_factory=MeterMemory)
    node: NodeFindings | None = None
    node_meter_values: tuple[HeldValue, ...] = ()
    rack_meter_values: tuple[HeldValue, ...] = ()


async def keep_restrictions(
    deps: PowerDependencies,
    chassis: NodeChassis | None,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Restore the last agent's restrictions, and then persist this agent's until cancelled."""
    file = StateFile(deps.ledger_store.folder / _FILE, Restrictions)
    boot_id = deps.read_boot_id()
    stored = await file.load()
    if file.error:
        deps.alarm(
            "a learned reserve or an emergency throttle from before this start may be lost: "
            f"{file.error}"
        )
    deps.cuts_ppm.update(stored.cuts_ppm)
    deps.overload_gaps_watts = stored.overload_gaps_watts
    deps.meters.restore(stored.meters)
    tracker = deps.demand_estimator.tracker
    tracker.meter.inherit(stored.node_meter_values)
    tracker.rack_share.meter.inherit(stored.rack_meter_values)
    if stored.clock is not None:
        deps.rack_state.limit_clock.restore(stored.clock, boot_id)
    if stored.node and deps.meter_settings.issuperset(stored.node.meter_settings):
        deps.supply_faults = deps.supply_faults or stored.node.supplies
        if chassis and stored.node.reserve:
            chassis.inherit_reserve(stored.node.reserve)
    elif stored.node:
        # `keep_meter_history` replays the old meter's readings, which would prove its load again.
        tracker.reserve_learner.ignore_readings_before(deps.clock())
    task_status.started()

    saved_outline = None
    due_seconds = 0.0
    while True:
        await next_snapshot(1.0)
        if deps.facts.budget is Budget.NONE:
            deps.cuts_ppm.clear()
            present = Restrictions()
        elif deps.facts.budget is Budget.GOVERNED and deps.rack_state.domain_configs:
            present = Restrictions(
                cuts_ppm={key: ppm for key, ppm in deps.cuts_ppm.items() if ppm},
                overload_gaps_watts=deps.overload_gaps_watts,
                clock=deps.rack_state.limit_clock.memory(boot_id),
                meters=deps.meters.memory(),
            )
        else:
            # The agent does not know its budgets yet, so the file knows better.
            present = msgspec.structs.replace(stored)
        present.node = _node_findings(deps, chassis)
        if deps.facts.budget is not Budget.NONE:
            present.node_meter_values = tracker.meter.held_values
            present.rack_meter_values = tracker.rack_share.meter.held_values
        outline = _outline(present, deps)
        has_risen = _reserve_watts(present) > _RESERVE_STEP_RATIO * _reserve_watts(stored)
        if outline != saved_outline or has_risen or deps.clock() >= due_seconds:
            await file.save(present)  # the gate's writer reports disk errors
            stored = present
            saved_outline = outline
            due_seconds = deps.clock() + _REFRESH_SECONDS


def _node_findings(deps: PowerDependencies, chassis: NodeChassis | None) -> NodeFindings | None:
    reserve = chassis.learned_reserve() if chassis else None
    if reserve is None and deps.supply_faults is None:
        return None
    return NodeFindings(
        meter_settings=tuple(sorted(deps.meter_settings)),
        reserve=reserve,
        supplies=deps.supply_faults,
    )


def _reserve_watts(restrictions: Restrictions) -> int:
    reserve = restrictions.node.reserve if restrictions.node else None
    return reserve.watts if reserve else 0


def _outline(present: Restrictions, deps: PowerDependencies) -> object:
    """Return the part whose change is written at once. A meter's failure is among the alarms."""
    return (
        present.cuts_ppm,
        tuple(present.overload_gaps_watts),
        present.clock and present.clock.running,
        tuple(present.meters.loads),
        present.node and (present.node.meter_settings, present.node.supplies),
        present.node and present.node.reserve and present.node.reserve.jump is None,
        present.node_meter_values,
        present.rack_meter_values,
        tuple(deps.meters.alarms(is_throttled=False)),
    )
