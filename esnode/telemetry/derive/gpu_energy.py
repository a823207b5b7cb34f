"""Checks a GPU's energy counter against its draw, and uses the draw where the counter is wrong.

1. The total never decreases. It equals the counter until the first correction.
2. An interval in which the counter falls, or gains more than the GPU can draw, uses the draw.
3. The counter is distrusted if that recurs, if it stalls, or if its rate is far from the draw. The
   energy that it missed until then is added over the next readings.
4. The counter is trusted again once it agrees with the draw.

Energy is *counted* by the GPU's counter, and *drawn* according to the integral of its power
readings. A *step* is one comparison of the two, about a second after the previous one, and a
*window* is a number of consecutive steps.
"""

import math
from collections import deque
from typing import NamedTuple

_STALL_SECONDS = 8.0
"""A counter that has not changed for this long has stalled."""
_LAG_SECONDS = 1.5
"""A counter and a draw that are read together can describe times this far apart."""
_ERROR_RATIO = 0.1
"""How far a working counter and a working power sensor may differ."""
_STEP_SECONDS = 0.9
"""Readings closer together than this are not independent."""
_WINDOWS = (2, 4, 8, 16, 24, 32, 64, 128, 256)
"""In steps. A large error shows in a short window, and a small one only in a long window."""
_UNSEEN_STEPS = 6
"""Bursts or pauses that take this many steps in total may all fall between the readings."""
_NOISE_DEVIATIONS = 4
"""The allowance for noise in the draw, in standard deviations."""
_AGREEMENT_STEPS = 16
"""The window in which a distrusted counter must agree with the draw."""
_RECURRENCE_READINGS = 3
"""Two impossible jumps within this many readings make the counter distrusted."""


class _Sums(NamedTuple):
    """The running sums at one step, from which any window's means follow by subtraction."""

    at_seconds: float
    counted_joules: float
    drawn_joules: float
    variance_sum: float
    """The sum of the draw's variances, estimated from differences between successive readings.

    Unlike deviations from a mean, these differences hardly grow when the load changes once.
    """
    draw_watts: float


class CheckedEnergy:
    """The energy of one GPU that has a counter.

    The total is the counter plus an offset. While the counter is trusted, the offset changes only
    at an impossible jump. Otherwise `add` moves the offset so that the total follows the draw.
    `_compare` decides between the two, from windows of several lengths.
    """

    def __init__(self, counter_joules: float, draw_watts: float | None, at_seconds: float) -> None:
        self.is_trusted = True
        """Whether the total follows the counter, rather than the draw."""
        self.is_known = True
        """Whether the source that the total follows gave a value in the last reading."""
        self._offset_joules = 0.0
        self._counter_joules = counter_joules
        self._draw_watts = draw_watts
        self._at_seconds = at_seconds
        self._moved_at_seconds = at_seconds
        """When the counter last changed."""
        self._owed_joules = 0.0
        """Energy that the counter has missed, and that is still to be added to the total."""
        self._stalled_joules = 0.0
        """Energy drawn since the counter last changed."""
        self._counted_joules = 0.0
        self._drawn_joules = 0.0
        self._readings_since_jump = _RECURRENCE_READINGS
        self._history: deque[_Sums] = deque(maxlen=max(_WINDOWS) + 1)

    @property
    def total_joules(self) -> float:
        """The corrected counter."""
        return self._counter_joules + self._offset_joules

    def add(
        self,
        counter_joules: float | None,
        draw_watts: float | None,
        at_seconds: float,
        *,
        gap_seconds: float,
        highest_watts: float,
    ) -> None:
        """Add a reading. The draw says nothing about an interval longer than `gap_seconds`."""
        seconds = at_seconds - self._at_seconds
        if seconds <= 0:
            return
        # What each source says about this interval. A missing counter reads as an unchanged one.
        drawn = None
        if draw_watts and self._draw_watts and seconds <= gap_seconds:
            drawn = (draw_watts + self._draw_watts) / 2 * seconds
        reading_joules = self._counter_joules if counter_joules is None else counter_joules
        counted = reading_joules - self._counter_joules
        still_seconds = at_seconds - self._moved_at_seconds
        self._counter_joules = reading_joules
        self._draw_watts = draw_watts
        self._at_seconds = at_seconds
        if counted:
            self._moved_at_seconds = at_seconds
            self._stalled_joules = 0.0

        # Rule 2. A counter that updates in bursts may report everything since it last changed.
        joules_max = (1 + _ERROR_RATIO) * highest_watts * (still_seconds + _LAG_SECONDS)
        is_jump = not 0 <= counted <= joules_max
        self._readings_since_jump += 1
        gained = self._handle_jump(counted, drawn, joules_max) if is_jump else counted

        # Rules 3 and 4. A verdict of `_compare` applies from the next interval on.
        is_stalled = not counted and still_seconds >= _STALL_SECONDS
        follows_draw = not self.is_trusted
        if drawn is None or (is_jump and follows_draw):
            self._history.clear()  # no window may span an interval without a comparison
        elif is_stalled:
            self._distrust(self._stalled_joules)
            follows_draw = True
        else:
            if not counted:
                self._stalled_joules += drawn
            self._compare(gained, drawn, highest_watts)

        if follows_draw:
            # Repay no faster than the GPU can draw, so that the total's rate has no jump.
            repaid = min(self._owed_joules, highest_watts * min(seconds, gap_seconds))
            self._owed_joules -= repaid
            gained = (drawn or 0.0) + repaid

        # The counter has moved the total by `counted`, and the offset makes up the difference.
        self._offset_joules += gained - counted
        is_counter_working = counter_joules is not None and not is_stalled
        self.is_known = is_counter_working if self.is_trusted else bool(draw_watts)

    def _handle_jump(self, counted: float, drawn: float | None, joules_max: float) -> float:
        """Return the energy of an interval in which the counter's change is impossible."""
        is_recurring = self._readings_since_jump <= _RECURRENCE_READINGS
        self._readings_since_jump = 0
        if drawn is not None:
            if is_recurring:
                self._distrust(0.0)
            return drawn
        # Without a draw, a counter that has started again from zero is the only evidence.
        is_reset = counted < 0 and self._counter_joules <= joules_max
        return self._counter_joules if is_reset else 0.0

    def _compare(self, counted: float, drawn: float, highest_watts: float) -> None:
        """Add an interval, then distrust or trust the counter if a window calls for that."""
        self._counted_joules += counted
        self._drawn_joules += drawn
        history = self._history
        draw = self._draw_watts or 0.0
        if history and self._at_seconds - history[-1].at_seconds < _STEP_SECONDS:
            return
        variance = 0.0
        if history:
            variance = history[-1].variance_sum + (draw - history[-1].draw_watts) ** 2 / 2
        now = _Sums(self._at_seconds, self._counted_joules, self._drawn_joules, variance, draw)
        history.append(now)
        for steps in _WINDOWS:
            if steps >= len(history):
                break
            then = history[-1 - steps]
            seconds = now.at_seconds - then.at_seconds
            mean_watts = (now.drawn_joules - then.drawn_joules) / seconds
            excess_watts = (now.counted_joules - then.counted_joules) / seconds - mean_watts
            # Unseen bursts make the counter run ahead of the draw, and unseen pauses behind it.
            unseen_max = max(0.0, highest_watts - mean_watts) if excess_watts > 0 else mean_watts
            unseen = min(1.0, _UNSEEN_STEPS / steps) * unseen_max
            noise = _NOISE_DEVIATIONS * math.sqrt(now.variance_sum - then.variance_sum) / steps
            # The tolerance is the sum of sensor error, timing skew, unseen load and noise.
            if (
                abs(excess_watts)
                > (_ERROR_RATIO + _LAG_SECONDS / seconds) * mean_watts + unseen + noise
            ):
                self._distrust(max(0.0, -excess_watts * seconds))
                return
            if (
                not self.is_trusted
                and steps == _AGREEMENT_STEPS
                and abs(excess_watts) <= _ERROR_RATIO * mean_watts
            ):
                self.is_trusted = True
                history.clear()
                return

    def _distrust(self, missed_joules: float) -> None:
        if self.is_trusted:
            self.is_trusted = False
            self._owed_joules = missed_joules
        self._history.clear()
