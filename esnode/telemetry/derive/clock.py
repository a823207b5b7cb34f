"""Detect wall clock steps by comparison with the time since boot."""

from esnode.model.readings.hardware import ClockReading
from esnode.model.readings.sample import Sample
from esnode.model.readings.snapshot import ClockState

STEP_SECONDS = 0.005
"""Above measurement jitter and below chrony's smallest step."""


class ClockDeriver:
    """Counts wall clock steps across successive readings."""

    def __init__(self) -> None:
        self._lead_seconds: float | None = None
        self._state = ClockState()

    def derive(self, sample: Sample[ClockReading] | None, *, now: float) -> ClockState:
        """Return the step count since the agent started and the size of the last step."""
        reading = sample.fresh(now) if sample else None
        if reading is None or reading.wall_lead_seconds is None:
            return self._state
        before = self._lead_seconds
        self._lead_seconds = reading.wall_lead_seconds
        if before is None:
            self._state = ClockState(steps_total=0)
        elif abs(reading.wall_lead_seconds - before) >= STEP_SECONDS:
            self._state = ClockState(
                steps_total=(self._state.steps_total or 0) + 1,
                last_step_seconds=reading.wall_lead_seconds - before,
            )
        return self._state
