"""Measures how long draw takes to fall after a limit is lowered.

This validates the configured settle time: if that is too short, power is reallocated while still
being drawn. Sampling gives a lower and an upper bound. Devices already below the new limit are
ignored.
"""

from collections import deque
from collections.abc import Mapping
from math import ceil

from cluster.base.structs import dataclass
from esnode.model.readings.limits import EnforcedLimit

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
    upper_watts = seen.reported_watts
    if before is None or upper_watts is None:
        return False
    is_lower = before.reported_watts is None or upper_watts < before.reported_watts
    return is_lower and (before.requested_watts is None or before.requested_watts > upper_watts)


@dataclass(slots=True, kw_only=True)
class _PendingReduction:
    watts: int
    since_seconds: float
    above_seconds: float | None = None
    """When the draw was last seen above the new limit."""


class SettleTimeTracker:
    """Collects settle time samples for this node."""

    def __init__(self) -> None:
        self._pending: dict[str, _PendingReduction] = {}
        self._samples: deque[tuple[float, float]] = deque(maxlen=SEEN_MAX)
        """A lower and an upper bound on the settle time of each recent reduction."""

    def record_limit(self, device: str, watts: int, *, is_lowering: bool, now: float) -> None:
        """Record that a device accepted a limit."""
        if is_lowering:
            self._pending[device] = _PendingReduction(watts=watts, since_seconds=now)
        else:
            self._pending.pop(device, None)

    def record_draws(self, draws: Mapping[str, tuple[float, float]], now: float) -> None:
        """Record (watts, reading age) per device."""
        for device, (watts, age_seconds) in draws.items():
            reduction = self._pending.get(device)
            at_seconds = now - age_seconds
            if reduction is None or at_seconds <= reduction.since_seconds:
                continue
            if watts > reduction.watts * (1.0 + ERROR_RATIO):
                reduction.above_seconds = at_seconds
                if at_seconds - reduction.since_seconds <= WATCH_SECONDS:
                    continue
            if reduction.above_seconds is not None:
                since = reduction.since_seconds
                self._samples.append((reduction.above_seconds - since, at_seconds - since))
            del self._pending[device]

    @property
    def observed(self) -> ObservedSettleTime | None:
        """Observed settle times; None before the first sample."""
        if not self._samples:
            return None
        index = ceil(PERCENTILE * len(self._samples)) - 1
        lower_bounds, upper_bounds = zip(*self._samples, strict=True)
        return ObservedSettleTime(
            at_least_seconds=sorted(lower_bounds)[index],
            at_most_seconds=sorted(upper_bounds)[index],
            lowerings_count=len(self._samples),
        )
