"""The measured speed of a workload, as plain data. `pace_meter` measures it.

A workload's *pace* is its progress in training steps or in tokens. Steps are reported by the
*training hook*, code that esnode loads into the job's Python processes, or by a counter on the
job's metrics endpoint. A *pause* is an unusually long gap between two steps, as for an evaluation
or a checkpoint. The *steady* figures leave pauses out.
"""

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
    """Whether a GPU was throttled by a limit below its default."""


class Training(NamedTuple):
    """A job's training progress, for display. None is unknown. Field names are JSON keys."""

    step: int
    last_step: int | None = None
    """The step at which the training will end."""
    steps_per_second: float | None = None
    """While training, without pauses."""
    joules_per_step: float | None = None
    remaining_seconds: int | None = None
    """The estimated time to `last_step`, assuming pauses as frequent as they have been."""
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
    """`STEPS` or `TOKENS`."""
    total: float
    """Counted in this attempt, on this node."""
    steady_total: float
    """The part of `total` that was counted outside pauses."""
    steady_seconds: float
    """The time that `steady_total` took."""
    is_timed: bool
    """The training hook timed each step. Otherwise the agent samples a counter."""
    is_paused: bool
    levels: tuple[Level, ...]
    """The speeds that were measured at different power limits, by ascending limit."""
    training: Training | None
    """None for tokens."""
    longest_pause_seconds: float = 0.0
