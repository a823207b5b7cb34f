"""Keeps power ready on a GPU that serves requests, so that a burst after a pause is not starved.

Watts take seconds to move, and a request cannot wait that long. The reserve is a lower bound on the
GPU's demand forecast: it competes like any other demand, and never outbids a busy GPU.

Prefill and decode are both throttled under a low limit, but prefill could use twice the power. The
server's token counters tell them apart, and the forecast is scaled towards the draw in a burst.
"""

from collections import deque
from math import ceil, inf, sqrt

from esnode._aliases._retired.forecast import DemandCurve
from esnode.power.measure.demand.serving_reserve import ReserveRequest, ReserveView
from esnode.readings.limits import LimitRange

_QUIET_RATIO = 0.40
"""The reserve between bursts, as a part of a burst's draw."""
_ACTIVE_RATIO = 0.51
"""The same once a burst has begun. Below about half its draw, prefill slows steeply."""
_ONSET_SECONDS = 0.9
"""A burst has begun when the GPU is starved for this long. One prompt ends sooner."""
_ACTIVE_SECONDS = 10.0
"""Requests come in clusters, so the higher reserve outlasts the burst."""
_STARVED_RATIO = 0.7
"""A throttled GPU is starved if it wants this part of a burst's draw."""
_BURST_PROBABILITY = 0.4
"""The least weight of demand above the reserve, which lets it grow with a generous budget."""
_LENDING_PROBABILITY = 0.8
"""The same under a peak, where the neighbours can borrow what the GPU does not use."""
_CLOCK_EXPONENT, _DECODE_CLOCK_EXPONENT = 2.0, 1.0
"""The uncapped draw is the limit over this power of the clock's ratio. The square overstates it on
the recorded curves, which protects prefill. The first power fits the recordings of decode."""
_HEADROOM_RATIO = 1.04
_MEMORY_SECONDS = 600.0
"""Counted only while the GPU is busy."""
_LEARN_SECONDS = 15.0
_GAP_SECONDS_MAX = 2.0
_STEPS = 20


class ServingReserve:
    """One GPU's reserve."""

    def __init__(self, request: ReserveRequest, limits: LimitRange) -> None:
        self.request, self._range = request, limits
        self._busy_seconds = 0.0
        self._observed_seconds = self._starved_seconds = inf
        """The last reading, and since when the GPU has been starved."""
        self._onset_seconds = -inf
        self._bursts: deque[tuple[float, int]] = deque()
        """(busy seconds, watts), with falling watts: the first is the highest in memory."""
        self._adjusted: tuple[tuple[object, ...], DemandCurve] | None = None

    @property
    def _burst_watts(self) -> int:
        """What the GPU would draw in a burst without a limit; its maximum until that is known."""
        is_known = self._busy_seconds >= _LEARN_SECONDS and self.request.watts is None
        return self._bursts[0][1] if is_known else self._range.maximum_watts

    @property
    def _watts(self) -> int:
        """The limit up to which the GPU competes as if it were busy."""
        is_active = self._observed_seconds - self._onset_seconds < _ACTIVE_SECONDS
        ratio = _ACTIVE_RATIO if is_active else _QUIET_RATIO
        watts = self.request.watts or round(ratio * self._burst_watts)
        return min(max(watts, self._range.minimum_watts), self._range.maximum_watts)

    @property
    def view(self) -> ReserveView:
        """The present reserve."""
        burst_watts = None if self.request.watts else self._burst_watts
        return ReserveView(watts=self._watts, burst_watts=burst_watts, reason=self.request.reason)

    def observe(
        self, draw_watts: float, *, is_throttled: bool, clock_ratio: float | None, now: float
    ) -> bool:
        """Record a reading, and return whether the reserve changed.

        Without the SM clock, relative to its maximum, a throttled GPU wants its maximum.
        """
        before, low, high = self._watts, self._range.minimum_watts, self._range.maximum_watts
        elapsed, self._observed_seconds = max(0.0, now - self._observed_seconds), now
        watts = draw_watts
        if is_throttled:
            exponent = _DECODE_CLOCK_EXPONENT if self.request.is_decode_only else _CLOCK_EXPONENT
            watts = watts / min(1.0, clock_ratio) ** exponent if clock_ratio else high
        is_starved = is_throttled and watts >= _STARVED_RATIO * self._burst_watts
        self._starved_seconds = min(self._starved_seconds, now) if is_starved else inf
        if now - self._starved_seconds >= _ONSET_SECONDS:
            self._onset_seconds = now
        if watts > low:
            self._busy_seconds += min(elapsed, _GAP_SECONDS_MAX)
            step = max(1, high - low) / _STEPS
            self._remember(
                min(high, round(low + step * ceil((_HEADROOM_RATIO * watts - low) / step)))
            )
        return self._watts != before

    def _remember(self, watts: int) -> None:
        bursts = self._bursts
        while bursts and bursts[-1][1] <= watts:
            bursts.pop()
        bursts.append((self._busy_seconds, watts))
        while self._busy_seconds - bursts[0][0] > _MEMORY_SECONDS:
            bursts.popleft()

    def adjust(self, curve: DemandCurve, *, is_lending: bool) -> DemandCurve:
        """Return the forecast with the reserve."""
        least = _LENDING_PROBABILITY if is_lending else _BURST_PROBABILITY
        # Halfway only: a light server yields to prefill, but is not slowed as much as training.
        scale_watts = sqrt(self._burst_watts * self._range.maximum_watts)
        inputs = (self._watts, 0.0 if self.request.watts else least, scale_watts)
        if self._adjusted is None or self._adjusted[0] != (curve, inputs):
            self._adjusted = (curve, inputs), curve.with_reserve(*inputs)
        return self._adjusted[1]
