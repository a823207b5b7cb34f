"""Arithmetic for counters that reset, wrap around or decrease slightly."""

from typing import NamedTuple

from cluster.base.structs import dataclass
from esnode.model.readings.sample import Sample

STEP_BACK_TOLERANCE_SECONDS = 1.0
"""The kernel's per-CPU idle and iowait seconds step back by some ticks (node_exporter#1686)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Span[T]:
    """Two successive samples of one source."""

    before: T
    after: T
    seconds: float


class SpanTracker[T]:
    """Pairs each new sample with the previous one."""

    def __init__(self) -> None:
        self._last: Sample[T] | None = None
        self._span: Span[T] | None = None

    def update(self, sample: Sample[T] | None, *, now: float) -> tuple[Span[T] | None, bool]:
        """The span that ends at `sample`, and whether it is new.

        There is none for the first sample, after a gap longer than the sample's own stale age, and
        when the sample is stale.
        """
        if sample is None or sample.fresh(now) is None:
            self._span = None
            return None, False
        last = self._last
        if last is not None and sample.taken_at_seconds == last.taken_at_seconds:
            return self._span, False
        self._last = sample
        self._span = None
        if last is not None:
            seconds = sample.taken_at_seconds - last.taken_at_seconds
            if 0 < seconds <= sample.stale_after_seconds:
                self._span = Span(before=last.value, after=sample.value, seconds=seconds)
        return self._span, True


def increase(before: float | None, after: float | None) -> float | None:
    """How much a counter grew; ``None`` when unknown or when it was reset in between."""
    if before is None or after is None or after < before:
        return None
    return after - before


def rate_per_second(before: float | None, after: float | None, seconds: float) -> float | None:
    """Return a counter's rate; ``None`` if unknown or after a reset."""
    delta = increase(before, after)
    return None if delta is None or seconds <= 0 else delta / seconds


def suppress_small_decrease(before: float, after: float, tolerance: float) -> float:
    """Suppress a counter decrease within `tolerance`; pass larger ones through as resets."""
    return before if before - tolerance <= after < before else after


class WrappingEnergy:
    """Accumulates joules from a hardware counter that wraps at a known range.

    The first reading sets the baseline. An interval is discarded if it implies more than
    `ceiling_watts`, or if the counter may have wrapped more than once (262 kJ at `SUSTAINED_WATTS`
    takes 4.4 minutes). Source: kernel documentation, power/powercap (energy_uj,
    max_energy_range_uj).
    """

    SUSTAINED_WATTS = 1000.0
    """Above what any one zone draws for minutes: the largest server processors are rated 500 W."""

    def __init__(self, *, ceiling_watts: float) -> None:
        self._ceiling_watts = ceiling_watts
        self._last: tuple[int, float] | None = None
        self.total_joules = 0.0
        self.power_watts: float | None = None

    def add(self, microjoules: int, range_microjoules: int | None, taken_at: float) -> None:
        """Add a raw reading; ignore it unless it is newer than the last."""
        last = self._last
        self._last = (microjoules, taken_at)
        if last is None:
            return
        last_microjoules, last_taken_at = last
        seconds = taken_at - last_taken_at
        if seconds <= 0:
            self._last = last
            return
        delta = microjoules - last_microjoules
        may_have_wrapped_twice = False
        if range_microjoules:
            if delta < 0:
                delta += range_microjoules
            may_have_wrapped_twice = range_microjoules / 1e6 < self.SUSTAINED_WATTS * seconds
        joules = delta / 1e6
        if delta < 0 or may_have_wrapped_twice or joules > self._ceiling_watts * seconds:
            self.power_watts = None
            return
        self.total_joules += joules
        self.power_watts = joules / seconds


class _Point(NamedTuple):
    value: float
    taken_at: float


class Integral:
    """Integrates a sampled value by the trapezoid rule, skipping gaps over `gap_seconds`."""

    def __init__(self) -> None:
        self._last: _Point | None = None
        self.total: float | None = None

    def add(self, value: float | None, taken_at: float, *, gap_seconds: float) -> float:
        """Add a sample and return the increase of the integral."""
        if value is None:
            self._last = None
            return 0.0
        last = self._last
        if last is not None and taken_at <= last.taken_at:
            return 0.0
        self._last = _Point(value, taken_at)
        if self.total is None:
            self.total = 0.0
        if last is None or taken_at - last.taken_at > gap_seconds:
            return 0.0
        area = (value + last.value) / 2 * (taken_at - last.taken_at)
        self.total += area
        return area
