"""The documents that previews print: what a budget does to the GPUs at each load."""

from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from esnode.power.forecast.forecast import Forecast
from esnode.power.forecast.model import Prediction


class Load(Enum):
    """The demand that a prediction assumes."""

    PRESENT = auto()
    FULL = auto()
    """Every GPU demands its maximum."""
    FULL_RACK = auto()
    """Every GPU demands its maximum, and every empty slot has a node."""


class Effect(NamedTuple):
    """A predicted state of the GPUs. Its figures are None if no GPU has work or no cap can move."""

    gpu_watts: float | None
    speed_ratio: float | None
    slowdown_ratio: float | None


@dataclass(frozen=True, kw_only=True)
class LoadEffect:
    """The effect of a change at one load."""

    load: Load
    after: Effect
    before: Effect | None = None
    """None if there is no earlier state to compare with."""
    is_idle: bool = False
    cap_watts: tuple[int, ...] = ()
    """The nodes' caps, if the preview shows them."""


@dataclass(frozen=True, kw_only=True)
class OverlappingBudget:
    """The slowdown under another budget that covers the same nodes."""

    name: str
    is_circuit: bool
    present: LoadEffect
    full: LoadEffect


@dataclass(frozen=True, kw_only=True)
class OtherBounds:
    """What else limits the nodes, beside the budget that a preview predicts."""

    budgets: tuple[OverlappingBudget, ...] = ()
    is_for_rack: bool = False
    """Whether `budgets` predicts the planned rack, instead of all nodes of each budget."""
    # The names of the bounds that no figure includes.
    frozen_racks: tuple[str, ...] = ()
    limits: tuple[str, ...] = ()
    fallbacks: tuple[str, ...] = ()
    unread_budgets: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True)
class SlowdownPreview:
    """The predicted effect of a change."""

    loads: tuple[LoadEffect, ...] = ()
    """Empty if the change would stop work, or if no node reports GPUs with a power limit."""
    blocks_work: bool = False
    notes: tuple[str, ...] = ()
    """Assumptions, advice and warnings, a line each. A warning starts with `!`."""
    other_bounds: OtherBounds = OtherBounds()


def load_effect(
    load: Load, expected: Forecast, before: Prediction | None = None, *, with_caps: bool = False
) -> LoadEffect:
    """Return the figures of a forecast, beside those of an earlier prediction."""

    def effect(prediction: Prediction) -> Effect:
        slowdown_ratio = expected.slowdown_ratio(prediction)
        return Effect(prediction.gpu_watts, prediction.speed_ratio, slowdown_ratio)

    return LoadEffect(
        load=load,
        after=effect(expected.planned),
        before=effect(before) if before else None,
        is_idle=expected.is_idle,
        cap_watts=tuple(expected.caps().values()) if with_caps else (),
    )
