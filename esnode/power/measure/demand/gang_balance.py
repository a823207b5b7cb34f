"""Gives a gang's watts to its slowest GPUs. No I/O.

A *gang* is a job that a scheduler has declared synchronous: every rank waits for the slowest. The
limits of its GPUs move until their SM clocks are equal, which needs no speed curve. A GPU's *need*
measures the watts that it takes to reach a given clock, and its *shift* is its limit relative to
the mean.
"""

from collections.abc import Mapping
from math import inf
from statistics import fmean

from cluster.power.fair_share import ShareClaim, water_fill
from esnode.model.readings.limits import LimitRange
from esnode.power.measure.demand.gpu_uses import GpuUse

SHIFT_RATIO_MAX = 0.12
"""How far a GPU's limit may differ from the mean of its job's GPUs on the node."""
CLOCK_EXPONENT = 2.0
"""Affects only how fast the clocks become equal, not the limits at which they do."""
_NEED_SECONDS = 25.0
"""A need is a mean over this period, and expires after as long without throttling."""
_NEED_SECONDS_MIN = 6.0
"""A need counts once the GPU has been throttled for this long."""
_BALANCE_SECONDS = 5.0
_NEAR_LOWEST_RATIO = 1.05
"""Clocks are ignored at limits below this multiple of the lowest."""
_CHANGE_RATIO = 0.01
"""Smaller changes and smaller shifts are the clock's noise."""
_SCALE = 1000
"""Shifts are computed in thousandths, because `water_fill` divides integers."""


class _Rank:
    """The watts that one GPU of a gang needs for a given clock."""

    def __init__(self, limits: LimitRange) -> None:
        self.range = limits
        self.limit_watts = 0.0
        self._clock_seconds = -inf
        self._need_watts = 0.0
        self._need_seconds = 0.0

    def observe(self, limit_watts: float, clock_ratio: float, now: float) -> None:
        """Average a clock reading into the need. `clock_ratio` is relative to the highest clock."""
        elapsed = min(now - self._clock_seconds, 1.0)
        self._clock_seconds = now
        self.limit_watts = limit_watts
        if elapsed > 0:
            need = (limit_watts - self.range.minimum_watts) / clock_ratio**CLOCK_EXPONENT
            self._need_seconds += elapsed
            window = min(_NEED_SECONDS, (self._need_seconds + elapsed) / 2)
            self._need_watts += (need - self._need_watts) * elapsed / window

    def need_watts(self, now: float) -> float | None:
        """Return a measure of the watts above its lowest limit that the GPU needs for a clock."""
        is_fresh = now - self._clock_seconds <= _NEED_SECONDS
        return self._need_watts if is_fresh and self._need_seconds >= _NEED_SECONDS_MIN else None


class GangBalance:
    """The relative limits of a node's GPUs that belong to a gang."""

    def __init__(self) -> None:
        self.need_watts: int | None = None
        """The mean need of the gang's GPUs; None if the node must keep an equal share."""
        self.shifts: Mapping[str, float] = {}
        """Each balanced GPU's limit, relative to that of other busy GPUs."""
        self._gangs: Mapping[str, str] = {}
        """The gang of each GPU that more watts would speed up."""
        self._has_other_work = False
        self._ranks: dict[str, _Rank] = {}
        self._balanced_seconds = -inf

    def set_uses(self, uses: Mapping[str, GpuUse]) -> None:
        """Replace the GPUs that may be balanced."""
        gangs = {gpu: use.gang for gpu, use in uses.items() if use.gang and use.follows_power}
        self._ranks = {
            gpu: rank for gpu, rank in self._ranks.items() if gangs.get(gpu) == self._gangs[gpu]
        }
        self._gangs = gangs
        # Work outside any gang counts under the empty name.
        jobs = {use.gang for use in uses.values() if use.gang or use.is_open}
        self._has_other_work = len(jobs) > 1

    def observe(
        self, limits: LimitRange, limit_watts: float, clock_ratio: float, now: float
    ) -> None:
        """Record the SM clock of a GPU that its limit throttles."""
        if limits.device in self._gangs and limit_watts > _NEAR_LOWEST_RATIO * limits.minimum_watts:
            rank = self._ranks.setdefault(limits.device, _Rank(limits))
            rank.observe(limit_watts, clock_ratio, now)

    def update(self, now: float) -> bool:
        """Process the readings of all GPUs, and return whether the shifts changed."""
        if now - self._balanced_seconds < _BALANCE_SECONDS:
            return False
        self._balanced_seconds = now
        needs = {gpu: need for gpu, rank in self._ranks.items() if (need := rank.need_watts(now))}
        self._update_need(needs)
        shifts: dict[str, float] = {}
        for gang in {self._gangs[gpu] for gpu in needs}:
            shifts |= self._shifts_for(
                {gpu: needs[gpu] for gpu in needs if self._gangs[gpu] == gang}
            )
        has_changed = shifts.keys() != self.shifts.keys() or any(
            abs(shift - self.shifts[gpu]) > _CHANGE_RATIO for gpu, shift in shifts.items()
        )
        if has_changed:
            self.shifts = shifts
        return has_changed

    def _update_need(self, needs: Mapping[str, float]) -> None:
        if not needs or self._has_other_work:  # a shift of the node's cap would reach that work
            self.need_watts = None
            return
        need = fmean(needs.values())
        if abs(need - (self.need_watts or 0)) > _CHANGE_RATIO * need:
            self.need_watts = round(need)

    def _shifts_for(self, needs: Mapping[str, float]) -> dict[str, float]:
        """Return each limit relative to the mean, with the watts above the lowest split by need."""
        ranks = [self._ranks[gpu] for gpu in needs]
        lowest = fmean(rank.range.minimum_watts for rank in ranks)
        per_need = (fmean(rank.limit_watts for rank in ranks) - lowest) / fmean(needs.values())
        low = round(_SCALE * (1 - SHIFT_RATIO_MAX))
        high = round(_SCALE * (1 + SHIFT_RATIO_MAX))
        claims = [
            ShareClaim(max(1, round(_SCALE * (lowest + per_need * need))), low, high)
            for need in needs.values()
        ]
        parts = water_fill(_SCALE * len(claims), claims)
        if all(abs(part - _SCALE) <= _CHANGE_RATIO * _SCALE for part in parts):
            # The job runs at the pace of its lowest limit, so following the noise only slows it.
            return dict.fromkeys(needs, 1.0)
        return {gpu: part / _SCALE for gpu, part in zip(needs, parts, strict=True)}
