"""Derives what a power domain's earlier meter readings prove about its present draw. No I/O.

A domain may have several *feeds*, each with its own meter. The meters refresh at different times,
so adding their latest values would count a load twice while it moves between feeds.
"""

from collections import deque
from collections.abc import Collection, Mapping, Set
from typing import NamedTuple

import msgspec

from cluster.power.feeds import RefreshPeriod
from cluster.power.meter import MeterReading

_VALUES_MAX = 120
_GOSSIP_SECONDS = 1.0
"""A gossiped reading can look this much newer than it is."""
_SPLIT_TOLERANCE = 0.015
"""A feed's part of the total varies this much without any load moving between feeds."""
_TAKEOVER_TOLERANCE = 0.2
"""A feed was taken over if the others have risen by its value, within this part of it."""
_LOAD_SECONDS = 60.0
"""Longer than any meter trails the nodes."""
_LOAD_SECONDS_MIN = 20.0
"""An extra load counts once it has been seen for this long."""


class Poll(NamedTuple):
    """A meter's value, and when it was read."""

    watts: float
    at_seconds: float


class _Meter:
    """The recent values of one meter."""

    def __init__(self, poll: Poll, *, was_lost: bool) -> None:
        self.last = poll
        self.refresh = RefreshPeriod()
        self.renewed_seconds = poll.at_seconds - _GOSSIP_SECONDS
        """The present value was measured after this time."""
        self.is_stuck = False
        self._values = deque([poll], maxlen=_VALUES_MAX)
        if was_lost:
            self._values.appendleft(Poll(0.0, poll.at_seconds))

    def record(self, poll: Poll, now: float) -> None:
        """Record a poll, which may repeat the previous value."""
        if poll.watts != self.last.watts:
            self.refresh.note_change(now)
            self.renewed_seconds = self.last.at_seconds - _GOSSIP_SECONDS
            self.is_stuck = False
            self._values.append(poll)
        self.last = poll

    @property
    def valid_seconds(self) -> float:
        """The latest time at which the present value is known to have been true."""
        repeated = self.last.at_seconds - self.refresh.seconds - _GOSSIP_SECONDS
        return max(self.renewed_seconds, repeated)

    @property
    def repeated_seconds(self) -> float:
        """How long the present value has been repeated, up to one refresh period."""
        return min(self.refresh.seconds, self.last.at_seconds - self._values[-1].at_seconds)

    def lowest_watts(self, since_seconds: float) -> float:
        """Return the lowest value that the meter has shown since a time."""
        lowest = self.last.watts
        for poll in reversed(self._values):
            lowest = min(lowest, poll.watts)
            if poll.at_seconds <= since_seconds:
                break
        return lowest


class SamePeriodSum:
    """Adds meters without counting a load twice when it moves from one feed to another.

    A rise on only some feeds counts once the other meters have been read again.
    """

    def __init__(self) -> None:
        self._meters: dict[str, _Meter] = {}

    @property
    def repeated_seconds(self) -> float:
        """How much older than its poll a value may be."""
        return max((0.0, *(meter.repeated_seconds for meter in self._meters.values())))

    def update(self, polls: Mapping[str, Poll], now: float) -> float:
        """Return the draw that the working meters prove."""
        is_first = not self._meters
        self._meters = {name: meter for name, meter in self._meters.items() if name in polls}
        for name, poll in polls.items():
            if name not in self._meters:  # a feed that returns takes load from the others
                self._meters[name] = _Meter(poll, was_lost=not is_first)
            self._meters[name].record(poll, now)
        for meter in self._meters.values():
            meter.is_stuck = meter.is_stuck or self._is_taken_over(meter)
        meters = [meter for meter in self._meters.values() if not meter.is_stuck]
        meters.sort(key=lambda meter: meter.valid_seconds)
        # Leave out the meters with the oldest values, one by one, and take the highest proof.
        sums = (_proven_watts(meters[first:]) for first in range(len(meters)))
        return max((0.0, *sums, *(poll.watts for poll in polls.values())))

    def _is_taken_over(self, meter: _Meter) -> bool:
        """Whether a value has stopped changing, and the other feeds have risen by that value."""
        if not meter.refresh.seconds or meter.repeated_seconds < meter.refresh.seconds:
            return False
        rise_watts = sum(
            other.last.watts - other.lowest_watts(meter.renewed_seconds)
            for other in self._meters.values()
            if other is not meter and other.renewed_seconds > meter.renewed_seconds
        )
        return abs(rise_watts - meter.last.watts) < _TAKEOVER_TOLERANCE * meter.last.watts


def _proven_watts(meters: Collection[_Meter]) -> float:
    """Return the present sum if all feeds rose alike, or else the last sum of one period."""
    since_seconds = min(meter.valid_seconds for meter in meters)
    earlier = [meter.lowest_watts(since_seconds) for meter in meters]
    total_watts = sum(meter.last.watts for meter in meters)
    is_alike = sum(earlier) > 0 and all(
        abs(meter.last.watts / total_watts - watts / sum(earlier)) <= _SPLIT_TOLERANCE
        for meter, watts in zip(meters, earlier, strict=True)
    )
    return total_watts if is_alike else sum(earlier)


class StoredLoad(msgspec.Struct, kw_only=True):
    """An `OtherLoad` for the next agent. Field names are stored."""

    lowest_watts: float
    highest_watts: float
    seen_seconds: float
    reporters: list[bytes]


class OtherLoad:
    """The load that the meters showed beyond the nodes' sum. It outlasts a failed meter."""

    def __init__(self) -> None:
        self._samples: deque[Poll] = deque()
        self._reporters: Set[bytes] | None = None
        """The nodes in the sum. The draw of the others is a part of the load."""

    def record(self, watts: float, reporters: Set[bytes], now: float) -> None:
        """Record the load while every meter works."""
        if reporters != self._reporters:
            self._samples.clear()
            self._reporters = reporters
        self._samples.append(Poll(watts, now))
        while self._samples[0].at_seconds < now - _LOAD_SECONDS:
            self._samples.popleft()

    def stored(self) -> StoredLoad | None:
        """Return None if the meters have never worked."""
        if self._reporters is None:
            return None
        return StoredLoad(
            lowest_watts=min(sample.watts for sample in self._samples),
            highest_watts=max(sample.watts for sample in self._samples),
            seen_seconds=self._samples[-1].at_seconds - self._samples[0].at_seconds,
            reporters=sorted(map(bytes, self._reporters)),
        )

    def restore(self, stored: StoredLoad, now: float) -> None:
        """Take over the last agent's load, unless the meters have worked since."""
        if self._reporters is None:
            self._reporters = set(stored.reporters)
            seen_at = now - _LOAD_SECONDS  # so the next reading replaces both samples
            self._samples.append(Poll(stored.lowest_watts, seen_at - stored.seen_seconds))
            self._samples.append(Poll(stored.highest_watts, seen_at))

    def lowest_total_watts(self, nodes: MeterReading, reporters: Set[bytes]) -> float | None:
        """Return the nodes' draw plus the load, if that was lasting and beyond their error."""
        if nodes.watts is None or reporters != self._reporters:
            return None
        if self._samples[-1].at_seconds - self._samples[0].at_seconds < _LOAD_SECONDS_MIN:
            return None
        load_watts = min(sample.watts for sample in self._samples)
        return nodes.watts + load_watts if load_watts > nodes.accuracy_ratio * nodes.watts else None

    def highest_total_watts(self, nodes: MeterReading, reporters: Set[bytes]) -> float | None:
        """Return the nodes' draw plus the highest recent load; None if that is unknown."""
        if nodes.watts is None or reporters != self._reporters:
            return None
        return nodes.watts + max(0.0, *(sample.watts for sample in self._samples))
