"""Treats GPUs that throttle together as one load, and gives a gang's watts to its slowest GPUs.

In synchronous training every rank waits for the slowest. A forecast for each GPU would take watts
from a rank that has just waited, which then delays the next iteration. Such GPUs therefore keep
their demand through pauses. Where a scheduler has declared the job a gang, their limits also move
until their SM clocks are equal, which needs no speed curve.
"""

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from math import ceil, exp, inf
from statistics import fmean
from typing import NamedTuple

from cluster.base.structs import replace
from cluster.rack.fair_share import ShareClaim, water_fill
from esnode.power.measure.demand.forecast import DemandCurve
from esnode.readings.limits import LimitRange

PAUSE_SECONDS_MAX = 25.0
"""A job keeps its watts through a pause of this length, such as a checkpoint."""
SHIFT_RATIO_MAX = 0.12
"""How far a GPU's limit may differ from the mean of its job's GPUs on the node."""
_TOGETHER_RATIO = 0.75
"""The part of a job's working GPUs that must be busy at once."""
_DUTY_SECONDS = 25.0
_DUTY_ON_RATIO, _DUTY_OFF_RATIO = 0.6, 0.25
"""The part of the time that GPUs must be busy together to become, and to stay, one load."""
_ALONE_SECONDS = 8.0
"""GPUs without a common owner are no one job if one idles this long while half of them compute."""
_BUSY_RATIO = 0.85
"""A GPU above this part of the limit that last throttled it is still computing."""
_VISIBLE_SECONDS = 5.0
"""A GPU that computes for this long without throttling has shown its demand."""
_HEADROOM_RATIO = 1.04
_DEMAND_STEP_WATTS = 5
_GAP_SECONDS_MAX = 2.0
_CLOCK_EXPONENT = 2.0
"""Affects only how fast the clocks become equal, not the limits at which they do."""
_NEED_SECONDS = 25.0
_NEED_SECONDS_MIN = 6.0
_BALANCE_SECONDS = 5.0
_NEAR_LOWEST_RATIO = 1.05
_SHIFT_CHANGE_RATIO, _NEED_CHANGE_RATIO = 0.01, 0.01
"""Smaller changes are the clock's noise."""
_SCALE = 1000


class GpuUse(NamedTuple):
    """What telemetry and the scheduler know about a GPU's work."""

    job: str = ""
    """Empty if unknown."""
    is_gang: bool = False
    pids: frozenset[int] | None = None
    follows_power: bool = True
    """False if more watts would not speed up the job, as when heat holds the clock."""


class _Rank:
    """One GPU's demand while it computes, and its need."""

    def __init__(self, limits: LimitRange) -> None:
        self.range = limits
        self.is_throttled = self.is_busy = False
        self.busy_seconds = self._read_seconds = self._clock_seconds = -inf
        self._throttled_watts = inf
        self._free_seconds = 0.0
        """Time spent computing since the GPU was last throttled."""
        self.alone_seconds = 0.0
        """Time spent idle beside computing GPUs since the GPU last computed."""
        self._peaks: deque[tuple[float, float]] = deque()
        """(time, watts) with falling watts."""
        self._need_watts = self._need_seconds = 0.0

    def observe(
        self,
        draw_watts: float,
        throttled_watts: float | None,
        clock_ratio: float | None,
        now: float,
    ) -> None:
        elapsed, self._read_seconds = min(now - self._read_seconds, _GAP_SECONDS_MAX), now
        self.is_throttled = throttled_watts is not None
        if throttled_watts is not None:
            self._throttled_watts, self._free_seconds = throttled_watts, 0.0
            if clock_ratio and throttled_watts > _NEAR_LOWEST_RATIO * self.range.minimum_watts:
                self._observe_clock(throttled_watts, clock_ratio, now)
        self.is_busy = self.is_throttled or draw_watts >= _BUSY_RATIO * self._throttled_watts
        if not self.is_busy:
            return
        self.busy_seconds, self.alone_seconds = now, 0.0
        self._free_seconds += 0.0 if self.is_throttled else elapsed
        while self._peaks and self._peaks[-1][1] <= draw_watts:
            self._peaks.pop()
        self._peaks.append((now, draw_watts))
        while now - self._peaks[0][0] > PAUSE_SECONDS_MAX:
            self._peaks.popleft()

    def _observe_clock(self, limit_watts: float, clock_ratio: float, now: float) -> None:
        elapsed, self._clock_seconds = min(now - self._clock_seconds, 1.0), now
        if elapsed > 0:
            need = (limit_watts - self.range.minimum_watts) / clock_ratio**_CLOCK_EXPONENT
            self._need_seconds += elapsed
            window = min(_NEED_SECONDS, (self._need_seconds + elapsed) / 2)
            self._need_watts += (need - self._need_watts) * elapsed / window

    def forget_need(self) -> None:
        self._need_seconds = 0.0

    def need_watts(self, now: float) -> float | None:
        """Return a measure of the watts above its lowest limit that the GPU needs for a clock."""
        is_fresh = now - self._clock_seconds <= PAUSE_SECONDS_MAX
        is_known = is_fresh and self._need_seconds >= _NEED_SECONDS_MIN
        return self._need_watts if is_known and self._free_seconds < _VISIBLE_SECONDS else None

    @property
    def limit_watts(self) -> float:
        return self._throttled_watts

    @property
    def demand_watts(self) -> int:
        """The GPU's maximum while throttling hides its demand."""
        if self._free_seconds < _VISIBLE_SECONDS:
            return self.range.maximum_watts
        # A sensor that averages over pauses shows less than the limit that throttled the GPU.
        watts = _HEADROOM_RATIO * max(self._peaks[0][1], self._throttled_watts)
        return min(self.range.maximum_watts, _DEMAND_STEP_WATTS * ceil(watts / _DEMAND_STEP_WATTS))


class LockstepLoads:
    """The demand of a node's GPUs that work in lockstep."""

    def __init__(self) -> None:
        self.need_watts: int | None = None
        """The mean need of the gang's GPUs; None if the node must keep an equal share."""
        self._uses: Mapping[str, GpuUse] = {}
        self._ranks: dict[str, _Rank] = {}
        self._duties: dict[str, tuple[float, bool]] = {}
        """By job: how often its GPUs were busy together, and whether they are one load."""
        self._shifts: dict[str, float] = {}
        self._demands: dict[str, tuple[int, float]] = {}
        self._curves: dict[str, DemandCurve] = {}
        self._updated_seconds = self._balanced_seconds = -inf

    def curve(self, gpu: str) -> DemandCurve | None:
        """Return the demand of a GPU in lockstep; None if its own forecast applies."""
        return self._curves.get(gpu)

    def set_uses(self, uses: Mapping[str, GpuUse]) -> list[str]:
        """Replace the GPUs that may work in lockstep, and return those whose job has ended."""
        ended = [
            gpu
            for gpu, before in self._uses.items()
            if gpu in uses and before.pids and uses[gpu].pids == frozenset()
        ]
        self._uses = uses
        self._ranks = {
            gpu: rank for gpu, rank in self._ranks.items() if gpu in uses and gpu not in ended
        }
        for gpu, rank in self._ranks.items():
            if not uses[gpu].follows_power:
                rank.forget_need()
        return [gpu for gpu in ended if gpu in self._curves]

    def observe(
        self,
        limits: LimitRange,
        draw_watts: float,
        throttled_watts: float | None,
        clock_ratio: float | None,
        now: float,
    ) -> None:
        """Record a GPU's draw, and its limit and SM clock if that limit throttles it."""
        if limits.device in self._uses:
            rank = self._ranks.get(limits.device) or _Rank(limits)
            self._ranks[limits.device] = rank
            rank.observe(draw_watts, throttled_watts, clock_ratio, now)

    def update(self, now: float) -> bool:
        """Process the readings of all GPUs, and return whether any demand changed."""
        elapsed = min(now - self._updated_seconds, _GAP_SECONDS_MAX)
        self._updated_seconds = now
        jobs: dict[str, list[str]] = {}
        for gpu, rank in self._ranks.items():
            if now - rank.busy_seconds <= PAUSE_SECONDS_MAX:
                jobs.setdefault(self._uses[gpu].job, []).append(gpu)
        self._duties = {job: self._duty(job, gpus, elapsed) for job, gpus in jobs.items()}
        if now - self._balanced_seconds >= _BALANCE_SECONDS:
            self._balanced_seconds = now
            self._balance(jobs.values(), now)
        demands = {
            gpu: (self._ranks[gpu].demand_watts, self._shifts.get(gpu, 1.0))
            for job, gpus in jobs.items()
            if self._duties[job][1]
            for gpu in gpus
        }
        if demands == self._demands:
            return False
        self._demands = demands
        self._curves = {gpu: _curve(self._ranks[gpu].range, *one) for gpu, one in demands.items()}
        return True

    def _duty(self, job: str, gpus: Sequence[str], elapsed: float) -> tuple[float, bool]:
        duty, is_one_load = self._duties.get(job, (_DUTY_OFF_RATIO, False))
        ranks = [self._ranks[gpu] for gpu in gpus]
        busy = sum(rank.is_busy if is_one_load else rank.is_throttled for rank in ranks)
        if not job and 2 * busy >= len(ranks):
            for rank in ranks:
                rank.alone_seconds += 0.0 if rank.is_busy else elapsed
            if any(rank.alone_seconds > _ALONE_SECONDS for rank in ranks):
                return 0.0, False
        rate = 1 - exp(-elapsed / _DUTY_SECONDS)
        duty += rate * ((busy >= max(2, _TOGETHER_RATIO * len(ranks))) - duty)
        least = _DUTY_OFF_RATIO if is_one_load else _DUTY_ON_RATIO
        return duty, duty > least or self._uses[gpus[0]].is_gang

    def _balance(self, jobs: Iterable[Sequence[str]], now: float) -> None:
        shifts: dict[str, float] = {}
        deps: list[float | None] = []
        for gpus in jobs:
            needs = {
                gpu: need
                for gpu in gpus
                if self._uses[gpu].is_gang and (need := self._ranks[gpu].need_watts(now))
            }
            shifts |= self._shifts_for(needs) if needs else {}
            deps.append(fmean(needs.values()) if needs else None)
        if shifts.keys() != self._shifts.keys() or any(
            abs(shift - self._shifts[gpu]) > _SHIFT_CHANGE_RATIO for gpu, shift in shifts.items()
        ):
            self._shifts = shifts
        # A shift of the node's cap would also reach the GPUs of other work.
        need = deps[0] if len(deps) == 1 else None
        if need is None or abs(need - (self.need_watts or 0)) > _NEED_CHANGE_RATIO * need:
            self.need_watts = None if need is None else round(need)

    def _shifts_for(self, needs: Mapping[str, float]) -> dict[str, float]:
        """Return each limit relative to the mean, with the watts above the lowest split by need."""
        ranks = [self._ranks[gpu] for gpu in needs]
        lowest = fmean(rank.range.minimum_watts for rank in ranks)
        per_need = (fmean(rank.limit_watts for rank in ranks) - lowest) / fmean(needs.values())
        low, high = (round(_SCALE * (1 + sign * SHIFT_RATIO_MAX)) for sign in (-1, 1))
        claims = [
            ShareClaim(max(1, round(_SCALE * (lowest + per_need * need))), low, high)
            for need in needs.values()
        ]
        parts = water_fill(_SCALE * len(claims), claims)
        return {gpu: part / _SCALE for gpu, part in zip(needs, parts, strict=True)}


def _curve(limits: LimitRange, demand_watts: int, shift: float) -> DemandCurve:
    """Return certain demand, valued so that the limit is `shift` times that of other busy GPUs."""
    steps = DemandCurve.saturated(limits.minimum_watts, limits.maximum_watts).limits_watts
    none = DemandCurve.of(steps, (0.0,) * len(steps))
    watts = inf if demand_watts >= limits.maximum_watts else demand_watts
    curve = none.with_reserve(watts, 0.0, shift * limits.maximum_watts)
    return replace(curve, likely_watts=demand_watts, reserve_watts=0.0)
