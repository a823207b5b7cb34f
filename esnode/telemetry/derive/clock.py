"""Steps of the wall clock, noticed by comparing it with the time since boot."""

from esnode.readings.hardware import ClockReading
from esnode.readings.sample import Sample
from esnode.readings.snapshot import ClockState

STEP_SECONDS = 0.005
"""Above what two readings of the clocks differ by themselves, below what chrony ever steps."""


class ClockFold:
    """What follows from successive readings of the clocks."""

    def __init__(self) -> None:
        self._lead_seconds: float | None = None
        self._state = ClockState()

    def fold(self, sample: Sample[ClockReading] | None, *, now: float) -> ClockState:
        """How often the wall clock was set since the agent started, and by how much last."""
        reading = sample.fresh(now) if sample else None
        if reading is None or reading.wall_lead_seconds is None:
            return self._state
        before, self._lead_seconds = self._lead_seconds, reading.wall_lead_seconds
        if before is None:
            self._state = ClockState(steps_total=0)
        elif abs(reading.wall_lead_seconds - before) >= STEP_SECONDS:
            self._state = ClockState(
                steps_total=(self._state.steps_total or 0) + 1,
                last_step_seconds=reading.wall_lead_seconds - before,
            )
        return self._state
