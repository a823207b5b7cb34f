"""The measured speed of a workload, as plain data. `pace_meter` measures it."""

from typing import NamedTuple

from cluster.base.structs import dataclass

STEPS = "steps"
TOKENS = "tokens"


class Level(NamedTuple):
    """The speed at one power limit. The order of the fields is stored."""

    limit_ratio: float
    """The lowest limit of the workload's GPUs, as a part of the maximum."""
    per_second: float
    watts: float
    """The draw of all its GPUs."""
    is_capped: bool
    """A limit below the default held a GPU back."""


class Training(NamedTuple):
    """What the views show. None is unknown. Field names are JSON keys."""

    step: int
    last_step: int | None = None
    steps_per_second: float | None = None
    """While training, without pauses."""
    joules_per_step: float | None = None
    remaining_seconds: int | None = None
    """With pauses as frequent as they have been."""
    stalled_seconds: int | None = None
    """The time since the last step, once that is too long for a pause."""
    is_busy: bool = False
    """At least one of the GPUs is busy."""
    last_step_age_seconds: int | None = None
    """Set while the next step is overdue, so that the rate is from before a pause."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pace:
    """A workload's progress at one snapshot."""

    unit: str
    total: float
    """Counted in this attempt, on this node."""
    steady_total: float
    steady_seconds: float
    """The time that `steady_total` took."""
    is_timed: bool
    """The training hook timed each step. Otherwise the agent samples a counter."""
    is_paused: bool
    levels: tuple[Level, ...]
    """By ascending limit."""
    training: Training | None
    """None for tokens."""
    longest_pause_seconds: float = 0.0
