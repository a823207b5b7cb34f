"""Holds a node's mean draw within its allowance, by feedback on an estimate of that draw.

Under a peak, the ledger bounds the caps by the peak. Each node's *allowance* is its part of the
continuous budget, and the allowances total at most that budget. A cap overstates the draw, because
it reserves the most that fans, CPUs and idle GPUs could use. The regulator therefore adds *slack*
to the allowance while the meter shows room, and removes it when the node overdraws. Overdrawn
energy is *debt*, and is repaid by drawing less; unused energy is not saved up. So in any period,
the node uses at most its allowance plus its largest debt.

Without an estimate there is no slack, and the cap alone bounds the draw. Watts are at the inlet.
"""

from collections import deque
from enum import StrEnum
from math import exp, inf

_READING_SECONDS_MAX = 5.0
"""Readings arrive every second; without them the slack expires."""
SLACK_RATIO_MAX = 0.3
"""Bounds the overdraw when an idle node becomes busy, however high the peak is."""
_DEBT_SECONDS = 0.2
"""Debt is measured in seconds of the allowance. This much is tolerated."""
_BUSY_DEBT_SECONDS = 0.3
"""A busy node leaves this much more for its next pause to repay."""
_EXCEEDED_SECONDS = 1.8
"""3 % of a minute, the default margin."""
_DEBT_SECONDS_MAX = 6.0
_REPAY_SECONDS = 15.0
_MEAN_SECONDS = 3.0
_RESPONSE_SECONDS = 2.5
"""Time for a new cap to show in the meter."""
_ROOM_RATIO_MIN = 0.012
_BUSY_ROOM_RATIO_MIN = 0.005
"""Less unused allowance is not worth a write."""
_PAUSE_SECONDS = 30.0
_PAUSE_RATIO = 0.15
"""A draw this part of the cap below the highest of this period is a pause."""
_BUSY_READINGS = 4
_BUSY_EXCESS_RATIO = 0.015
"""What a busy node may overdraw between pauses, as a part of its allowance."""
_RAISE_GAIN = 0.7
"""Below 1, because fans and supplies add to every watt that a GPU draws."""


class BudgetControl(StrEnum):
    """How a node keeps its part of the rack's budget."""

    CAP = "cap"
    """Its cap is within its part: the rack has no peak, or the node's draw is unknown."""
    METER = "meter"
    """Its cap may be higher, and feedback holds its mean draw."""
    EXCEEDED = "exceeded"
    """It draws more than its part, and cannot lower its cap enough."""


class MeanRegulator:
    """Decides how far one node's cap may exceed its allowance."""

    def __init__(self) -> None:
        self._slack_watts = 0.0
        self.reserve_watts = 0
        """How far a cap that the devices use in full overstates the draw."""
        self.unused_watts = 0.0
        """What the last reading left of the allowance, after repaying any debt."""
        self._debt_joules = 0.0
        self._error_watts = 0.0
        """The mean of draw minus allowance."""
        self._allowance_watts = self._cap_watts = 0
        self._cap_fell_seconds = -inf
        self._gaps: deque[tuple[float, float, float]] = deque()
        """(time, cap minus draw, cap minus the draw's bound) of recent readings."""
        self._read_seconds = self._changed_seconds = self._lowered_seconds = -inf

    def control(self, now: float) -> BudgetControl:
        """Return what bounds the node's mean draw."""
        if now - self._read_seconds > _READING_SECONDS_MAX:
            return BudgetControl.CAP
        is_exceeded = self._debt_joules > _EXCEEDED_SECONDS * self._allowance_watts
        return BudgetControl.EXCEEDED if is_exceeded else BudgetControl.METER

    @property
    def mean_watts(self) -> float:
        """The mean draw of the last seconds."""
        return self._allowance_watts + self._error_watts

    def slack_watts(self, allowance_watts: int, now: float) -> int:
        """Return what may be added to the allowance to give the cap; negative to repay debt."""
        if self.control(now) is BudgetControl.CAP:
            return 0
        return int(min(self._slack_watts, SLACK_RATIO_MAX * allowance_watts))

    def busy_slack_watts(self, allowance_watts: int, now: float) -> int:
        """Return the slack to expect under full load."""
        return min(self.reserve_watts, self.slack_watts(allowance_watts, now))

    def lose_meter(self) -> None:
        """Drop the slack at once."""
        self._read_seconds = -inf

    def observe(
        self,
        draw_watts: float,
        cap_watts: int,
        allowance_watts: int,
        now: float,
        *,
        is_busy: bool = False,
        bound_watts: float | None = None,
    ) -> None:
        """Handle a meter reading, taken while `cap_watts` was in force.

        The slack of a node that `is_busy` does not grow in a pause. Its next iteration would
        overdraw, and the repayment would slow every node of its job. Pauses show in `bound_watts`,
        the devices' draw plus the whole reserve; an estimate also falls as it becomes certain.
        """
        self._record_gap(draw_watts, bound_watts or draw_watts, cap_watts, now)
        elapsed = now - self._read_seconds
        error = draw_watts - allowance_watts
        if elapsed > _READING_SECONDS_MAX:
            elapsed = 0.0
            self._slack_watts = 0.0
            self._error_watts = error
            self._changed_seconds = now
        self._read_seconds = now
        self._allowance_watts = allowance_watts
        debt = max(0.0, self._debt_joules + error * elapsed)
        self.unused_watts = max(0.0, -error - self._debt_joules / elapsed) if elapsed > 0 else 0.0
        self._debt_joules = debt = min(debt, _DEBT_SECONDS_MAX * allowance_watts)
        self._error_watts = error + (self._error_watts - error) * exp(-elapsed / _MEAN_SECONDS)
        is_pulsed = is_busy and self._has_pauses()
        if is_pulsed:
            debt = max(0.0, debt - _BUSY_DEBT_SECONDS * allowance_watts)
        slack = self.slack_watts(allowance_watts, now)
        repay_watts = debt / _REPAY_SECONDS
        if debt > _DEBT_SECONDS * allowance_watts:
            lower = cap_watts - draw_watts - repay_watts
            is_repaying = error < -repay_watts / 2
            if (
                lower < slack
                and not is_repaying
                and now - self._lowered_seconds >= _RESPONSE_SECONDS
            ):
                self._slack_watts = lower
                self._changed_seconds = self._lowered_seconds = now
        elif now - self._changed_seconds >= _RESPONSE_SECONDS:
            room_watts = -max(self._error_watts, error) - repay_watts
            if is_pulsed:
                room_watts = min(
                    room_watts,
                    self._busy_gap_watts() + _BUSY_EXCESS_RATIO * allowance_watts - slack,
                )
            if (
                room_watts
                > (_BUSY_ROOM_RATIO_MIN if is_busy else _ROOM_RATIO_MIN) * allowance_watts
            ):
                self._slack_watts = slack + _RAISE_GAIN * room_watts
                self._changed_seconds = now

    def _record_gap(
        self, draw_watts: float, bound_watts: float, cap_watts: int, now: float
    ) -> None:
        if cap_watts < self._cap_watts:
            self._cap_fell_seconds = now
        is_unchanged = cap_watts == self._cap_watts
        self._cap_watts = cap_watts
        if is_unchanged and now - self._cap_fell_seconds >= _RESPONSE_SECONDS:
            self._gaps.append((now, cap_watts - draw_watts, cap_watts - bound_watts))
        while self._gaps and now - self._gaps[0][0] > _PAUSE_SECONDS:
            self._gaps.popleft()

    def _has_pauses(self) -> bool:
        unused = [watts for _, _, watts in self._gaps] or [0.0]
        return max(unused) - min(unused) > _BUSY_EXCESS_RATIO * self._cap_watts

    def _busy_gap_watts(self) -> float:
        """Return how far the cap overstates the draw between pauses."""
        least = min((unused for _, _, unused in self._gaps), default=0.0)
        most = least + _PAUSE_RATIO * self._cap_watts
        busy = [gap for _, gap, unused in self._gaps if unused < most]
        return min(busy[-_BUSY_READINGS:], default=inf)
