"""Names the sources of a node's draw, and of the estimate by which it holds its mean draw."""

from typing import Final, Literal

from cluster.power.regulator import BudgetControl
from cluster.status.conditions import ConditionKind
from cluster.status.model import NodeState

FeedbackSource = Literal["node_meter", "rack_meter", "reserve"]
"""The node's own meter, its part of the rack's meter, or its devices' draw plus the reserve."""

RACK_METER: Final = "rack_meter"
"""Also the source of the draw that such a node reports. That draw counts as an estimate."""
UNCONFIRMED: Final = "unconfirmed"
"""The source of a node's draw while its meter shows more than the reserve allows for.

The draw is then held near the devices' draw plus the reserve, so it counts as an estimate.
"""
_READING_RATIO = 0.05
_DRAW_PREFIXES = {"bound": "at most ", "model": "~", UNCONFIRMED: "~"}


def draw_prefix(source: str | None, *, is_estimated: bool = False) -> str:
    """Return the mark of a node's draw from this source; empty if the draw is measured."""
    return _DRAW_PREFIXES.get(source or "", "~" if is_estimated else "")


def feedback_source(state: NodeState) -> FeedbackSource | None:
    """Return the source that a node's gossip implies; None unless feedback holds its draw."""
    if state.budget_control in (None, BudgetControl.CAP):
        return None
    if state.power_draw_source == RACK_METER:
        return RACK_METER
    is_metered = state.power_draw_watts is not None and (
        not state.is_power_draw_estimated or state.power_draw_source == UNCONFIRMED
    )
    is_distrusted = ConditionKind.POWER_METER_UNUSABLE in state.flags
    return "node_meter" if is_metered and not is_distrusted else "reserve"


def differs_from_reading(draw_watts: float | None, reading_watts: float | None) -> bool:
    """Whether a node's reported draw is so far from its meter's reading that it is an estimate."""
    if not (draw_watts and reading_watts):
        return False
    return abs(reading_watts - draw_watts) > _READING_RATIO * draw_watts
