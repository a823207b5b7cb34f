"""A node-level demand estimator, kept for programs that import it.

The agent uses `esnode.power.measure.demand` instead.

Demand follows a rising draw immediately. Throttled devices request their full headroom at once,
because each transfer costs a settle time; a draw merely near the cap raises demand in steps. Demand
decays after a hold time, so short job pauses cause no transfers. The hold is skipped if another
node is short of power, unless the draw still lags a recent cap increase.
"""

from math import ceil, exp

from cluster.base.structs import dataclass

HEAD_ROOM_RATIO = 0.05
AT_CAP_RATIO = 0.95
STEP_FACTOR = 1.25
STEP_WATTS_MIN = 40
"""Minimum step, so that a small allocation can grow."""
RISE_RATIO_PER_SECOND = 0.2
"""Maximum growth of stepped demand, as a fraction of the node's range."""
HOLD_SECONDS = 10.0
FALL_SECONDS = 3.0
"""Time constant of the decay after the hold."""
FOLLOW_SECONDS = 3.0
"""Time for a cap increase to show in the measured draw."""
FALLEN_WATTS = 1.0
"""The decay ends within this distance of its target."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PowerSample:
    """A sample of a node's power state."""

    draw_watts: float | None
    """Whole-node draw; None if unknown."""
    cap_watts: float | None
    """Whole-node cap; None if uncapped."""
    is_capped: bool | None
    """Whether the hardware reports power throttling; None if unknown."""
    floor_watts: int
    """The slot's fixed allocation, which is never transferred."""
    maximum_watts: int
    """Maximum draw above the floor."""
    room_watts: float = 0.0
    """Additional power that throttled devices could draw; 0 if unknown."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DemandEstimate:
    """A node's demand above its slot's floor."""

    demand_watts: int
    is_estimated: bool
    """True if the draw is unknown and the hardware maximum is assumed."""


class DemandTracker:
    """Tracks one node's power demand."""

    def __init__(self) -> None:
        self._demand_watts = 0.0
        self._read_at: float | None = None
        self._reached_at = 0.0
        self._cap_watts: float | None = None
        self._raised_at: float | None = None

    def read(self, load: PowerSample, now: float, *, is_any_short: bool) -> DemandEstimate:
        """Update the estimate. `is_any_short` means that another live node lacks power."""
        maximum = float(max(0, load.maximum_watts))
        if load.draw_watts is None:
            return DemandEstimate(demand_watts=ceil(maximum), is_estimated=True)
        measured = max(0.0, load.draw_watts - load.floor_watts) * (1.0 + HEAD_ROOM_RATIO)
        wished = measured
        if is_at_cap(load):
            if load.room_watts > 0:
                wished = measured + load.room_watts
            else:
                wished = max(wished, self._next_step(measured, maximum, now))
        wished = min(wished, maximum)
        self._note_raise(load.cap_watts, now)
        is_following = self._raised_at is not None and now - self._raised_at <= FOLLOW_SECONDS
        if wished >= self._demand_watts:
            self._demand_watts, self._reached_at = wished, now
        elif is_any_short and not is_following:
            self._demand_watts = wished
        elif now - self._reached_at > HOLD_SECONDS:
            self._fall_towards(wished, now)
        # The hardware maximum may have dropped.
        self._demand_watts = min(self._demand_watts, maximum)
        self._read_at = now
        return DemandEstimate(demand_watts=ceil(self._demand_watts), is_estimated=False)

    def _note_raise(self, cap_watts: float | None, now: float) -> None:
        before, self._cap_watts = self._cap_watts, cap_watts
        if cap_watts is not None and before is not None and cap_watts > before:
            self._raised_at = now

    def _next_step(self, measured: float, maximum: float, now: float) -> float:
        """Return the next rate-limited demand step of a node at its cap."""
        known = max(self._demand_watts, measured)
        asked = max(known * STEP_FACTOR, known + STEP_WATTS_MIN)
        if self._read_at is None:
            return asked
        rise = maximum * RISE_RATIO_PER_SECOND * (now - self._read_at)
        return min(asked, self._demand_watts + rise)

    def _fall_towards(self, wished: float, now: float) -> None:
        since = now if self._read_at is None else self._read_at
        decay = exp(-(now - since) / FALL_SECONDS)
        self._demand_watts = wished + (self._demand_watts - wished) * decay
        if self._demand_watts - wished < FALLEN_WATTS:
            self._demand_watts = wished


def is_at_cap(load: PowerSample) -> bool:
    """Whether the node's draw is limited by its cap.

    Compares watts above the floor, so idling near a large floor does not count. Without a throttle
    flag, a draw near the total cap also counts, which covers a cap equal to the floor.
    """
    if load.is_capped:
        return True
    if load.draw_watts is None or load.cap_watts is None:
        return False
    draw, cap = load.draw_watts - load.floor_watts, load.cap_watts - load.floor_watts
    if draw > 0 and draw >= AT_CAP_RATIO * cap:
        return True
    return load.is_capped is None and load.draw_watts >= AT_CAP_RATIO * load.cap_watts
