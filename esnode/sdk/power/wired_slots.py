"""Extends a change to a rack's slots, or a node's join, to the circuits that count the load.

The circuits change first, so that a load is never in the rack's budget without being in theirs. If
they need steps, the plan is wrapped in a subclass that applies them.
"""

from collections.abc import Sequence
from dataclasses import dataclass, fields, replace
from typing import Any

from cluster.base.structs import replace as replace_fields
from cluster.power.domain_ids import is_rack_domain
from esnode.power.site.changes import budget_of, occupied_layout
from esnode.power.wiring.record import wiring_of
from esnode.power.wiring.steps import WiringStep
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.session import Session
from esnode.sdk.power.breakers import planned_wiring_conditions
from esnode.sdk.power.circuits import apply_steps, member_goals, refuse_circuit, steps_for_layout
from esnode.sdk.power.members import JoinPlan
from esnode.sdk.power.slots import LayoutPlan


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class WiredLayoutPlan(LayoutPlan):
    """A change to the slots of a rack that has circuits."""

    circuits: tuple[WiringStep, ...]

    def _execute(self, run: Run) -> bool:
        apply_steps(run, self.circuits)
        return super()._execute(run)


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class WiredJoinPlan(JoinPlan):
    """A node taking a slot in a rack that has circuits."""

    circuits: tuple[WiringStep, ...]

    def _execute(self, run: Run) -> bool:
        apply_steps(run, self.circuits)
        holds = super()._execute(run)
        name = self.machine.name
        results = run.wait_for(
            *member_goals(self.circuits, self.machine),
            failure=f"{name} does not enforce a cap yet ({{}}); "
            f"`esnode power explain {name}` says why",
        )
        return holds and all(result.holds for result in results)


def _values_with_steps(plan: Plan, steps: Sequence[WiringStep]) -> dict[str, Any]:
    """Return the constructor arguments for a copy of a plan that starts with these steps."""
    values = {field.name: getattr(plan, field.name) for field in fields(plan) if field.init}
    lines = (step.line for step in steps)
    return values | {"steps": (*lines, *plan.steps), "circuits": tuple(steps)}


def _notes(steps: Sequence[WiringStep]) -> list[str]:
    return [f"the rack's wiring follows: {step.line}" for step in steps]


def wired_layout(session: Session, plan: LayoutPlan) -> LayoutPlan:
    """Add the same change in the circuits that count the load."""
    refuse_circuit(plan.context, plan.config.domain_id, "Change the slot in the rack instead")
    layout = occupied_layout(plan.config).applying(plan.effect.change)
    steps = steps_for_layout(session, plan.context, plan.config, layout)
    if not steps:
        return plan
    effect = replace_fields(plan.effect, notes=(*plan.effect.notes, *_notes(steps)))
    return WiredLayoutPlan(**_values_with_steps(replace(plan, effect=effect), steps))


def wired_join(session: Session, plan: JoinPlan) -> JoinPlan:
    """Add the node to the phases and banks that list it, or else to all of them."""
    context = plan.context
    machine = plan.machine
    config = context.domain_configs[plan.command.domain_id]
    if not is_rack_domain(config.domain_id):
        advice = "List the node in the site file, and run `esnode power site apply`"
        refuse_circuit(context, config.domain_id, advice)
        return plan
    layout = occupied_layout(config)
    if plan.layout is not None:
        layout = layout.applying(plan.layout.effect.change)
    slots = (
        slot.filled_by(machine.node_id) if slot.name == plan.command.slot else slot
        for slot in layout.slots
    )
    layout = replace_fields(layout, slots=tuple(slots))
    steps = steps_for_layout(session, context, config, layout)
    wiring = wiring_of(context.log.log, machine.rack)
    conditions = planned_wiring_conditions(
        context, machine.rack, wiring, layout, budget_of(config), fallback=config.fallback
    )
    warnings = [condition.text for condition in conditions]
    plan = replace(
        plan,
        warnings=(*plan.warnings, *warnings),
        notes=(*plan.notes, *_notes(steps), *warnings),
    )
    return WiredJoinPlan(**_values_with_steps(plan, steps)) if steps else plan
