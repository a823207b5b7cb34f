"""Measures how long draw takes to fall after a limit is lowered.

This validates the configured settle time: if that is too short, power is reallocated while still
being drawn. Sampling gives a lower and an upper bound. Devices already below the new limit are
ignored.
"""

from collections import deque
from collections.abc import Mapping
from math import ceil

from cluster.base.structs import dataclass
from esnode.readings.limits import EnforcedLimit

SEEN_MAX = 256
"""Number of reductions retained."""
ERROR_RATIO = 0.05
"""Sensor tolerance, as NVIDIA specifies for Fermi and Kepler. It is not a bound on peaks."""
WATCH_SECONDS = 60.0
"""A longer excess is noncompliance rather than settling."""
PERCENTILE = 0.99


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedSettleTime:
    """Bounds on the 99th percentile of observed settle times."""

    at_least_seconds: float
    """Draw was still above the new limit after this long."""
    at_most_seconds: float
    """Draw was below the new limit after this long."""
    lowerings_count: int


def was_lowered_unconfirmed(before: EnforcedLimit | None, seen: EnforcedLimit) -> bool:
    """Whether the limit fell without a confirmed request: a late or external write.

    Such a limit may have taken effect only just now.
    """
    shows = seen.shows_watts
    if before is None or shows is None:
        return False
    is_lower = before.shows_watts is None or shows < before.shows_watts
    return is_lower and (before.requested_watts is None or before.requested_watts > shows)


@dataclass(slots=True, kw_only=True)
class _PendingReduction:
    watts: int
    since_seconds: float
    above_seconds: float | None = None
    """When the draw was last seen above the new limit."""


class SettleTimeTracker:
    """Collects settle time samples for this node."""

    def __init__(self) -> None:
        self._open: dict[str, _PendingReduction] = {}
        self._seen: deque[tuple[float, float]] = deque(maxlen=SEEN_MAX)

    def limited(self, device: str, watts: int, *, is_lowering: bool, now: float) -> None:
        """Record that a device accepted a limit."""
        if is_lowering:
            self._open[device] = _PendingReduction(watts=watts, since_seconds=now)
        else:
            self._open.pop(device, None)

    def drew(self, draws: Mapping[str, tuple[float, float]], now: float) -> None:
        """Record (watts, reading age) per device."""
        for device, (watts, age_seconds) in draws.items():
            lowered = self._open.get(device)
            at = now - age_seconds
            if lowered is None or at <= lowered.since_seconds:
                continue
            if watts > lowered.watts * (1.0 + ERROR_RATIO):
                lowered.above_seconds = at
                if at - lowered.since_seconds <= WATCH_SECONDS:
                    continue
            if lowered.above_seconds is not None:
                since = lowered.since_seconds
                self._seen.append((lowered.above_seconds - since, at - since))
            del self._open[device]

    @property
    def seen(self) -> ObservedSettleTime | None:
        """Observed settle times; None before the first sample."""
        if not self._seen:
            return None
        index = ceil(PERCENTILE * len(self._seen)) - 1
        least, most = (sorted(values)[index] for values in zip(*self._seen, strict=True))
        return ObservedSettleTime(
            at_least_seconds=least, at_most_seconds=most, lowerings_count=len(self._seen)
        )
