"""Applies `ignore_conditions` to the thermal decisions.

An ignored GPU gets new jobs, and its jobs stay. It is still cooled: its limit is lowered, and its
preemptible jobs are stopped if that is not enough.
"""

from cluster.base.structs import replace
from cluster.status.conditions import ConditionKind
from esnode.control.cooling.policy import ThermalDecision
from esnode.model.readings.ignoring.entries import IgnoredConditions
from esnode.model.readings.thermal_severity import ThermalLevel, ThermalSample, worst_of

_HEAT_KINDS = (ConditionKind.OVERHEATING, ConditionKind.THERMAL_SLOWDOWN)


def heat_signs(sample: ThermalSample | None) -> list[ConditionKind]:
    """Return the kinds of heat that a sample shows: a slowdown, a high temperature, or both."""
    if sample is None:
        return []
    signs = [ConditionKind.THERMAL_SLOWDOWN] if sample.is_slowed_by_heat else []
    worst = worst_of(sample.temperatures)
    if worst is not None and worst.level >= ThermalLevel.HOT:
        signs.append(ConditionKind.OVERHEATING)
    return signs


def without_ignored_heat(decision: ThermalDecision, ignored: IgnoredConditions) -> ThermalDecision:
    """Open a GPU that has an entry for heat, unless it shows the other kind of heat."""
    kinds = {kind for kind in _HEAT_KINDS if ignored.covers(kind, decision.gpu)}
    if not kinds or not kinds.issuperset(heat_signs(decision.sample)):
        return decision
    return replace(
        decision, accepts_jobs=True, exclusion_reason="", must_drain=False, is_ignored=True
    )
