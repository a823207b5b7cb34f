"""Finds the emergency cut that a load outside the nodes still needs.

A meter's reading alone cannot tell whether a cut may be released. It is also low while jobs pause,
between two jobs, and until the nodes' draw has followed the last release. So the cut is compared
with the draw that the meter would show if the nodes were as busy as during the overload:

- The *surplus* is the meter's reading minus the nodes' own readings. It is the load without a slot,
  plus the error of all those meters.
- The *gap* is how far the nodes stayed below what they were allowed to draw, during the overload.

That draw is what the nodes are allowed, less the gap, plus the present surplus. It falls as far as
the surplus has fallen since the overload, so a constant error of a meter cancels.

If the surplus does not explain the overload, the nodes caused it, as by ignoring a cap. Nothing is
then predicted, because a busy draw that they no longer reach would keep the cut for good.
"""

from collections import defaultdict, deque
from collections.abc import Collection, Mapping
from math import inf
from statistics import fmean
from typing import NamedTuple

from cluster.power.meter import METERED_ACCURACY_RATIO

_WINDOW_SECONDS = 60.0
"""Much longer than a late meter and the nodes disagree after a change of load."""
_USUAL_SECONDS = 600.0
"""The time constant of the usual surplus."""
_ERROR_RATIO_MAX = 0.1
"""A surplus above this part of the budget is a load, even if it is not new."""


class AllowedDraw(NamedTuple):
    """What the nodes that report a draw may use together, in the domain's watts."""

    uncut_watts: float
    cuttable_watts: float
    """The part that a full cut removes."""
    static_watts: float = 0.0
    """The static loads beside those nodes."""


class _Window:
    """The recent values of one quantity."""

    def __init__(self) -> None:
        self._times: deque[float] = deque()
        self.values: deque[float] = deque()

    def add(self, value: float, now: float) -> None:
        self._times.append(now)
        self.values.append(value)
        while now - self._times[0] > _WINDOW_SECONDS:
            self._times.popleft()
            self.values.popleft()


class _Surplus:
    """What one meter shows beyond the nodes' readings."""

    def __init__(self) -> None:
        self._window = _Window()
        self._nodes_watts = 0.0
        self._usual_watts = self._usual_nodes_watts = 0.0
        self._usual_count = 0
        """The readings without a cut, which come once a second."""

    def record(self, watts: float, nodes_watts: float, now: float, *, is_cut: bool) -> None:
        self._window.add(watts, now)
        self._nodes_watts = nodes_watts
        if not is_cut:
            self._usual_count += 1
            weight = 1 / min(self._usual_count, _USUAL_SECONDS)
            # The oldest value is from before any load that is about to cause an overload.
            self._usual_watts += weight * (self._window.values[0] - self._usual_watts)
            self._usual_nodes_watts += weight * (nodes_watts - self._usual_nodes_watts)

    @property
    def watts(self) -> float:
        """A late meter's errors cancel in the mean, and the last value shows a fall at once."""
        return min(self._window.values[-1], fmean(self._window.values))

    @property
    def is_usual_known(self) -> bool:
        return self._usual_count >= _WINDOW_SECONDS

    def is_load(self, static_watts: float, budget_watts: int) -> bool:
        """Whether the surplus is more than the static loads and the meters' errors."""
        error_watts = _ERROR_RATIO_MAX * budget_watts
        if self.is_usual_known:
            error_ratio = (self._usual_watts - static_watts) / max(1.0, self._usual_nodes_watts)
            usual_watts = error_ratio * self._nodes_watts + METERED_ACCURACY_RATIO * budget_watts
            error_watts = min(error_watts, usual_watts)
        return self.watts - static_watts > error_watts


class LastingLoad:
    """One node's memory of one domain's overload."""

    def __init__(self) -> None:
        self.gap_watts: float | None = None
        """None unless there is a cut, and a load outside the nodes has explained it."""
        self._least_gap_watts = inf
        self._gaps = _Window()
        self._surpluses: defaultdict[str, _Surplus] = defaultdict(_Surplus)
        self._names: Collection[str] = ()
        """The meters that have a reading at present."""

    def forget(self) -> None:
        """End the overload."""
        self.gap_watts = None
        self._least_gap_watts = inf

    def record_meters(
        self, readings: Mapping[str, float], nodes_watts: float, now: float, *, is_cut: bool
    ) -> None:
        """Record the meters' readings, by name, beside the sum of the nodes' readings."""
        self._names = readings.keys()
        for name, watts in readings.items():
            self._surpluses[name].record(watts - nodes_watts, nodes_watts, now, is_cut=is_cut)

    def record_gap(self, watts: float, now: float) -> None:
        """Record how far the nodes are below what they may draw under the present cut."""
        self._gaps.add(watts, now)

    def learn(self, allowed: AllowedDraw, budget_watts: int, *, is_mean: bool) -> None:
        """Keep the smallest gap of this overload; `is_mean` if only the mean draw must fit."""
        if not (gaps := sorted(self._gaps.values)):
            return
        watts = fmean(gaps) if is_mean else gaps[len(gaps) // 4]  # the lowest values are noise
        # The nodes cannot follow a cut below their lowest limits, which makes the gap negative.
        self._least_gap_watts = max(0.0, min(watts, self._least_gap_watts))
        surpluses = (self._surpluses[name] for name in self._names)
        if self.gap_watts is not None:
            self.gap_watts = min(self.gap_watts, self._least_gap_watts)
        elif any(each.is_load(allowed.static_watts, budget_watts) for each in surpluses):
            self.gap_watts = self._least_gap_watts

    def busy_watts(self, allowed: AllowedDraw, budget_watts: int) -> float | None:
        """Return the most that a meter would show without a cut; None if no load remains."""
        loads_watts = [
            each.watts
            for each in (self._surpluses[name] for name in self._names)
            if not each.is_usual_known or each.is_load(allowed.static_watts, budget_watts)
        ]
        if self.gap_watts is None or not loads_watts:
            return None
        return allowed.uncut_watts - self.gap_watts + max(loads_watts)
