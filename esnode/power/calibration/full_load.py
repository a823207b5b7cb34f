"""Follows the non-GPU draw under unbroken full load, until it has levelled off. No I/O.

A calibration measures how much a node draws besides its GPUs, mostly for fans and CPUs. That figure
is called `rest_watts`, and the node's power cap must leave room for it. The calibration's main part
switches the GPUs between their highest and lowest limits at short intervals. Fans follow the heat
over minutes, so during that part they run only as fast as for about half load, and the figure comes
out too low.

The calibration therefore ends by keeping the GPUs at full load. It passes `FullLoad` the mean
non-GPU draw of each *window* of `WINDOW_SECONDS`, until `is_over`. The draw has *levelled off* if a
straight line through the second half of the windows is nearly flat.
"""

from math import sqrt
from statistics import fmean, linear_regression
from typing import NamedTuple

WINDOW_SECONDS = 10.0
FULL_RATIO = 0.8
"""A GPU is fully loaded while it draws this part of its default limit, on average over a window."""
HOLD_SECONDS_MIN = 20.0
"""`esnode power calibrate --hold` sets the time at each limit. A shorter time than this asks for a
quick run, which omits the full load.
"""
_CHECKED_WINDOWS = (30, 45, 60, 90)
"""The numbers of unbroken windows, from 5 to 15 minutes, at which the draw is tested for being
flat. If it were tested after every window, noise would let one of the many tests pass by chance.
"""
_WINDOWS_MAX = 120
"""The run ends after this many windows, even if the load was often interrupted."""
_LIGHT_WINDOWS_MAX = 6
"""The run also ends after this many windows without full load."""
_READINGS_MIN = 5
"""The fewest meter readings through which a line is fitted."""
_RISE_RATIO_MAX = 0.02
"""The largest rise over the second half of the windows that counts as flat, as a part of the draw.

If the fans approach their final speed with a time constant of 300 s, the calibration's default
margin covers the rise that is still to come.
"""


class _Trend(NamedTuple):
    rise_watts: float
    """How far the fitted line rises over the second half of the windows."""
    end_watts: float
    """The fitted end, plus two standard errors."""


class FullLoad:
    """Collects the non-GPU draw of each window since the full load was last interrupted."""

    def __init__(self) -> None:
        self._rest_watts: list[float | None] = []
        """The non-GPU draw of each window since the last interruption; None without a reading."""
        self._count = 0
        """All windows so far, with or without full load."""
        self._light_window_count = 0
        """The windows in which some GPU was not fully loaded."""
        self.has_levelled_off = False
        self.hot_gpus: set[str] = set()
        """The GPUs that reported thermal throttling."""

    def add(self, rest_watts: float | None, *, is_full: bool) -> None:
        """Record a window. `rest_watts` is None if the meter gave no reading."""
        self._count += 1
        if not is_full:
            self._light_window_count += 1
            self._rest_watts = []
            return
        self._rest_watts.append(rest_watts)
        if len(self._rest_watts) in _CHECKED_WINDOWS and (trend := self._trend()):
            self.has_levelled_off = trend.rise_watts <= _RISE_RATIO_MAX * trend.end_watts

    @property
    def is_over(self) -> bool:
        """Whether more windows would not change the outcome."""
        return (
            self.has_levelled_off
            or len(self._rest_watts) >= _CHECKED_WINDOWS[-1]
            or self._count >= _WINDOWS_MAX
            or self._light_window_count >= _LIGHT_WINDOWS_MAX
        )

    @property
    def rest_watts(self) -> float | None:
        """The non-GPU draw at the end; None without enough readings."""
        trend = self._trend()
        return trend.end_watts if trend else None

    @property
    def problem(self) -> str:
        """Why the fans may not have reached their final speed; empty if they have."""
        if self.has_levelled_off:
            return ""
        if len(self._rest_watts) < _CHECKED_WINDOWS[0]:
            return (
                f"The load did not keep every GPU above {FULL_RATIO:.0%} of its default limit for "
                "five minutes, so the fans may run faster at full load. Use a heavier load "
                "without pauses."
            )
        if self._trend() is None:
            return "The node meter gave too few readings under full load; see `esnode diagnostics`."
        return (
            "Non-GPU draw was still rising under full load, so floor and power_rest_watts may be "
            "too low. Calibrate again while the node is warm."
        )

    def _trend(self) -> _Trend | None:
        """Fit a line to the second half of the windows."""
        half = self._rest_watts[len(self._rest_watts) // 2 :]
        times = [index for index, watts in enumerate(half) if watts is not None]
        readings = [watts for watts in half if watts is not None]
        if len(readings) < max(_READINGS_MIN, len(half) / 2):
            return None
        slope, start = linear_regression(times, readings)
        errors = (
            watts - start - slope * index for index, watts in zip(times, readings, strict=True)
        )
        # The scatter around the line. Fitting the line has used up two degrees of freedom.
        deviation = sqrt(sum(error**2 for error in errors) / (len(readings) - 2))
        # The standard error of a fitted line is about twice as large at its end as in its middle.
        end_error = 2 * deviation / sqrt(len(readings))
        # Never report less than the mean, so that a falling line cannot lower the result.
        end_watts = max(fmean(readings), start + slope * len(half))
        return _Trend(rise_watts=slope * len(half), end_watts=end_watts + 2 * end_error)
