"""The record of one occurrence of a limit in one rack: totals, and a bounded series for a chart.

A *temporary limit* lowers a rack's power budget for a period, which may repeat daily; each such
period is an *occurrence*. The record shows afterwards whether the rack complied, in two respects:
whether the nodes' *caps* were confirmed to be within the limit, and whether the measured *draw*
was. An *announced* limit must hold from its start. An *immediate* one starts when it is signed, so
the time until it is first met is not counted against the rack.
"""

from collections import deque
from math import inf
from typing import NamedTuple

import msgspec

from esnode.model.documents.limits import RackLimitReport

_POINTS_MAX = 600
_CAUSES_MAX = 8
_MINUTE_SECONDS = 60
_SAMPLE_SECONDS_MAX = 5.0
"""A longer gap between samples counts as not recorded."""


class Point(NamedTuple):
    """One sample. A chart point that stands for several has the highest draw."""

    unix_seconds: int
    target_watts: int
    draw_watts: int | None


class Occurrence(msgspec.Struct, kw_only=True):
    """Stored as JSON. Totals cover the time from start to end, without the ramps."""

    format: int = 1
    id: str
    rack: str
    start_unix_seconds: int
    end_unix_seconds: int
    limit_watts: int
    is_announced: bool
    """Whether the limit was signed before its start, so that it allows no time to comply."""
    is_mean: bool = False
    """Whether the limit bounds each minute's mean draw. Causes are then about the draw."""
    baseline_watts: int | None
    """The mean draw before the caps were lowered."""
    draw_source: str = ""
    """``rack meter``, ``node meters`` or ``estimate``; the weakest that was used."""
    enforced_after_seconds: float | None = None
    """From the start until the caps were within the limit."""
    complied_after_seconds: float | None = None
    """From the start until the draw was within the limit."""
    metered_seconds: float = 0.0
    """How long the draw was known."""
    joules: float = 0.0
    breach_seconds: float = 0.0
    """How long the draw was above the limit."""
    highest_breach_watts: int = 0
    unmet_seconds: float = 0.0
    """How long the caps were not proven to be within the limit."""
    causes: list[str] = []
    """Why the caps were not within the limit; the latest few reasons."""
    step_seconds: int = 1
    """The resolution of `points`."""
    points: list[Point] = []
    sampled_unix_seconds: float = 0.0
    """The time of the last sample."""
    unrecorded_seconds: float = 0.0
    """Gaps between samples, in which neither the draw nor the caps are known."""

    @property
    def completeness(self) -> tuple[int, float]:
        """Orders the records of several nodes, the best last. The order is fixed at the end."""
        return round(self.metered_seconds), min(self.sampled_unix_seconds, self.end_unix_seconds)

    def add(
        self,
        now: float,
        target_watts: int,
        draw_watts: int | None,
        cause: str,
        mean_watts: int | None = None,
    ) -> None:
        """Add a sample. `cause` is empty if the caps are within the limit.

        For a limit on the mean, `mean_watts` is checked instead of the draw, once it is known.
        """
        start = self.start_unix_seconds
        previous = self.sampled_unix_seconds
        if now <= previous:
            return  # the clock was set back
        self.sampled_unix_seconds = now
        self._plot(Point(int(now), target_watts, draw_watts))
        is_continuous = now - previous <= _SAMPLE_SECONDS_MAX
        if not is_continuous:
            gap = min(now, self.end_unix_seconds) - max(previous, start)
            self.unrecorded_seconds += max(0.0, gap)
        if not start <= now <= self.end_unix_seconds:
            return

        seconds = now - max(previous, start) if is_continuous else 0.0
        # The first sample of an announced limit stands for its start.
        is_first = is_continuous and previous < start and self.is_announced
        after_seconds = 0.0 if is_first else now - start
        self._add_caps(cause, seconds, after_seconds)
        if draw_watts is not None:
            self._add_draw(draw_watts, mean_watts, seconds, after_seconds)

    def _add_caps(self, cause: str, seconds: float, after_seconds: float) -> None:
        """Count the state of the caps. An immediate limit is not unmet before it was first met.

        An empty `cause` means that the caps were within the limit during these `seconds`.
        `after_seconds` is the time since the occurrence began.
        """
        if not cause and self.enforced_after_seconds is None:
            self.enforced_after_seconds = round(after_seconds, 1)
        if cause and (self.is_announced or self.enforced_after_seconds is not None):
            self.unmet_seconds += seconds
        if cause and cause not in self.causes:
            self.causes = [*self.causes, cause][-_CAUSES_MAX:]
        elif not cause and not self.unmet_seconds:
            self.causes = []  # those of an immediate limit that was still settling

    def _add_draw(
        self, draw_watts: int, mean_watts: int | None, seconds: float, after_seconds: float
    ) -> None:
        """Count the draw. An immediate limit is not breached before it was first met."""
        self.metered_seconds += seconds
        self.joules += seconds * draw_watts
        if draw_watts <= self.limit_watts and self.complied_after_seconds is None:
            self.complied_after_seconds = round(after_seconds, 1)
        watts = mean_watts if self.is_mean else draw_watts
        if watts is None or watts <= self.limit_watts:
            return
        if self.is_announced or self.complied_after_seconds is not None:
            self.breach_seconds += seconds
            self.highest_breach_watts = max(self.highest_breach_watts, watts - self.limit_watts)

    def prepend(self, points: list[Point]) -> None:
        """Start the chart with earlier samples."""
        for point in points:
            self._plot(point)

    def _plot(self, point: Point) -> None:
        """Add a point to the chart, and halve the chart's resolution when it is full."""
        points = self.points
        step = self.step_seconds
        if not points or points[-1].unix_seconds // step != point.unix_seconds // step:
            points.append(point)
        elif (point.draw_watts or 0) >= (points[-1].draw_watts or 0):
            points[-1] = point
        if len(points) > _POINTS_MAX:
            self.points = []
            self.step_seconds = 2 * step
            self.prepend(points)


class _Sample(NamedTuple):
    unix_seconds: float
    watts: int


class MinuteMean:
    """The mean draw of the last minute of an occurrence, from samples a second apart."""

    def __init__(self) -> None:
        self._samples: deque[_Sample] = deque()

    def add(self, record: Occurrence, now: float, draw_watts: int | None) -> int | None:
        """Add a sample of the draw, and return the mean of the last minute.

        The result is None until the samples cover a minute. An occurrence of under two minutes may
        never get there, so its mean is also returned in its last two seconds.
        """
        # An immediate limit counts only from the moment that the rack first complied.
        is_due = record.is_announced or record.complied_after_seconds is not None
        if draw_watts is None or not is_due or now < record.start_unix_seconds:
            return None
        samples = self._samples
        samples.append(_Sample(now, draw_watts))
        while now - samples[0].unix_seconds > _MINUTE_SECONDS:
            samples.popleft()
        is_full = now - samples[0].unix_seconds >= _MINUTE_SECONDS - _SAMPLE_SECONDS_MAX
        is_short = record.end_unix_seconds - record.start_unix_seconds < 2 * _MINUTE_SECONDS
        if is_full or (is_short and record.end_unix_seconds - now <= 2):
            return sum(sample.watts for sample in samples) // len(samples)
        return None


def report_rack(
    rack: str,
    record: Occurrence | None,
    node: str | None,
    problem: str = "",
    *,
    now_unix_seconds: float = inf,
) -> RackLimitReport:
    """Evaluate a record. The meter decides; where it has gaps, the caps must have been within.

    The record must cover the occurrence to its end, or to `now_unix_seconds` if that is earlier.
    """
    report: RackLimitReport = {
        "rack": rack,
        "is_met": None,
        "causes": [problem] if problem else [],
        "mean_watts": None,
        "shed_joules": None,
        "recorded_by": node,
        "record": None if record is None else msgspec.to_builtins(record),
    }
    if record is None or record.sampled_unix_seconds < record.start_unix_seconds:
        return report
    metered_seconds = record.metered_seconds
    baseline = record.baseline_watts
    if metered_seconds:
        report["mean_watts"] = round(record.joules / metered_seconds)
        if baseline is not None:
            report["shed_joules"] = round(baseline * metered_seconds - record.joules)

    # Find the gaps: time without a known draw, and time in which nothing at all was recorded.
    until = min(now_unix_seconds, record.end_unix_seconds)
    unmetered_seconds = until - record.start_unix_seconds - metered_seconds
    unrecorded_seconds = record.unrecorded_seconds + max(0.0, until - record.sampled_unix_seconds)
    is_complete = unrecorded_seconds <= _SAMPLE_SECONDS_MAX
    is_enforced = record.enforced_after_seconds is not None and not record.unmet_seconds

    # Decide the verdict. It stays None if neither the meter nor the caps prove anything.
    if record.breach_seconds or (metered_seconds and record.complied_after_seconds is None):
        report["is_met"] = False
    elif unmetered_seconds <= _SAMPLE_SECONDS_MAX or (is_enforced and is_complete):
        report["is_met"] = True

    # Explain the verdict, and then the gaps.
    if record.is_mean:
        report["causes"] += [] if report["is_met"] else record.causes
    elif not is_enforced:
        report["causes"] += [
            f"caps were not always confirmed within the limit: {cause}" for cause in record.causes
        ]
    elif report["is_met"] is False:
        report["causes"].append(
            "caps were within the limit, so a floor is too low or a load has no slot"
        )
    if not is_complete:
        report["causes"].append(
            f"nothing was recorded for {unrecorded_seconds:,.0f} s, when the rack had no power "
            "budget or "
            f"the agent of {node} was not running; the limit may have been exceeded"
        )
        unmetered_seconds -= unrecorded_seconds
    if unmetered_seconds > _SAMPLE_SECONDS_MAX:
        report["causes"].append(
            f"the draw is unknown for {unmetered_seconds:,.0f} s, when a node or meter did not "
            "report; MEAN and "
            "SHED leave that time out"
        )
    return report
