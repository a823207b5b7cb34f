"""Converts between node conditions and their flags, which always fit into gossip.

A controller's flag has the form `KIND:CONTROLLER`.
"""

from collections.abc import Iterable

from cluster.status.conditions import KIND_TRAITS, Condition, ConditionKind, Severity
from cluster.status.model import NodeState
from esnode.model.readings.thermal_severity import FIXED, ThermalLevel

OVERHEATING = ConditionKind.OVERHEATING.value
THERMAL_SLOWDOWN = ConditionKind.THERMAL_SLOWDOWN.value
OBSERVE = ConditionKind.OBSERVE.value
RATE_LIMITED = ConditionKind.RATE_LIMITED.value


def flags_of(conditions: Iterable[Condition]) -> tuple[str, ...]:
    """Return the flags to gossip. The list is truncated, so those that peers act on come first."""
    urgent = (
        ConditionKind.DRAINING,
        ConditionKind.DRAINED,
        ConditionKind.MOVING,
        ConditionKind.FROZEN,
        ConditionKind.FREEZE_PENDING,
    )
    flags = dict.fromkeys(
        condition.flag for condition in conditions if KIND_TRAITS[condition.kind].has_flag
    )
    return tuple(sorted(flags, key=lambda flag: flag not in urgent))


def condition_of_flag(flag: str) -> Condition:
    """Return all that a flag says about its condition."""
    kind, _, subject = flag.partition(":")
    if kind not in KIND_TRAITS:
        return Condition(kind=kind, severity=Severity.INFO, subject=subject)
    return Condition.of(kind, controller_advice(flag), subject)


def conditions_of(state: NodeState) -> list[Condition]:
    """Return a node's conditions, most severe first.

    Flags stand in for conditions that did not fit.
    """
    listed = {condition.flag for condition in state.conditions}
    flags = [flag for flag in state.flags if flag not in listed]
    has_thermal_flag = OVERHEATING in state.flags or THERMAL_SLOWDOWN in state.flags
    if ConditionKind.GPU_THROTTLE in flags and not has_thermal_flag:
        # The oldest agents send neither flag, so go by the temperature.
        celsius = state.temperature_max_celsius
        if celsius is not None and FIXED.level(celsius) >= ThermalLevel.SEVERE:
            flags.append(OVERHEATING)
    return sorted(
        (*state.conditions, *map(condition_of_flag, flags)), key=lambda condition: condition.rank
    )


def controller_advice(flag: str) -> str:
    """Why the controller in a flag does not act, and the remedy; empty for any other flag."""
    cause, _, name = flag.partition(":")
    if cause == RATE_LIMITED:
        return (
            f"The {name} controller would act, but exceeded control_{name}_per_hour and fell back "
            f"to observe mode. Run `esnode control resume {name}` on the node."
        )
    if (cause, name) == (OBSERVE, "overdraw"):
        return (
            'The overdraw controller would stop jobs. Set control_overdraw = "enforce" to let it.'
        )
    if cause == OBSERVE:
        irregular = {"power": "power_control", "policy": "enforcement_mode"}
        setting = irregular.get(name, f"control_{name}")
        return (
            f'The {name} controller would act, but is in observe mode. Set {setting} = "enforce" '
            '(or control_mode = "enforce" for all controllers) and restart the agent.'
        )
    return ""
