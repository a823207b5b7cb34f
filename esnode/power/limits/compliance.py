"""Whether devices draw what their limits allow, by readings that are newer than the limits.

Pure; `now` is handed in. Its own file because a limit that reads back is the device's word, and its
draw is the proof: watts that a device goes on drawing are not there for anybody else. Rules:

1. A draw is too much once no limit has allowed it, within the error of such readings, for the
   settle time. Limits that move meanwhile give it no new time, unless one of them allows it.
2. The last reading of the settle time itself may be late news: it counts for `WAIT_SECONDS` more,
   so that a newer one can say otherwise, and then the settle time has to do alone.
3. A reading that is newer than the settle time counts until one says otherwise.
4. Two of those, one after another, are told: once, until the device was seen to keep the limit of
   which was told.

It must not know what follows for the cap.
Source: the power ledger's specification, step 3 of 4.4 ("instantaneous draw agrees").
"""

from collections.abc import Mapping
from dataclasses import field
from math import ceil, inf

from cluster.base.structs import dataclass
from esnode.power.limits.settling import ERROR_RATIO

WAIT_SECONDS = 2.0
"""Two rounds of readings."""
TOLD_READINGS = 2


@dataclass(slots=True, kw_only=True)
class _Watch:
    limit_watts: float = inf
    """Infinite while it is unknown: then it may be anything."""
    since_seconds: float = -inf
    earlier: list[tuple[float, float]] = field(default_factory=list)
    """(until when, watts) of earlier limits, each higher than all after it. So there are no more
    than a device has limits."""
    draw_watts: float | None = None
    """By the newest reading."""
    read_seconds: float = -inf
    late_count: int = 0
    """Readings above, one after another, that were newer than the settle time."""
    told_watts: float | None = None
    """The limit of which was told that it is not kept."""
    told_line: str = ""

    def limited(self, watts: float, now: float) -> None:
        """Another limit holds from now on."""
        before = [*self.earlier, (now, self.limit_watts)]
        self.earlier = [one for one in before if one[1] > watts]
        self.limit_watts, self.since_seconds = watts, now

    def forbidden_seconds(self) -> float | None:
        """Since when no limit allows the newest draw; None where one did when it was read."""
        if self.draw_watts is None or _allows(self.limit_watts, self.draw_watts):
            return None
        allowed = [until for until, watts in self.earlier if _allows(watts, self.draw_watts)]
        since = max(allowed, default=-inf)
        return since if self.read_seconds > since else None


class Obedience:
    """The devices of one machine."""

    def __init__(self, settle_seconds: float) -> None:
        self._settle_seconds = settle_seconds
        self._watches: dict[str, _Watch] = {}

    def limited(self, device: str, watts: int | None, now: float) -> None:
        """What a device is to keep, by its own word; None while that is unknown."""
        watch = self._watches.setdefault(device, _Watch())
        limit_watts = inf if watts is None else watts
        if watch.limit_watts != limit_watts:
            watch.limited(limit_watts, now)

    def drew(self, draws: Mapping[str, tuple[float, float]], now: float) -> tuple[str, ...]:
        """What devices draw, each with the age of its reading; who is to be told of, in lines."""
        lines: list[str] = []
        for device, (watts, age_seconds) in draws.items():
            watch, at = self._watches.get(device), now - age_seconds
            if watch is None or at <= watch.read_seconds:
                continue
            watch.draw_watts, watch.read_seconds = watts, at
            since = watch.forbidden_seconds()
            if since is None or at - since < self._settle_seconds:
                watch.late_count = 0
                if watch.told_watts is not None and _allows(watch.told_watts, watts):
                    watch.told_watts = None
                continue
            watch.late_count += 1
            if watch.late_count >= TOLD_READINGS and watch.told_watts is None:
                watch.told_watts = watch.limit_watts
                watch.told_line = (
                    f"{device}: draws {watts:.0f} W, {at - since:.1f} s after it took a lower "
                    f"limit, now {watch.limit_watts:.0f} W: it counts at what it draws, and gives "
                    "nothing away"
                )
                lines.append(watch.told_line)
        return tuple(lines)

    @property
    def told(self) -> tuple[str, ...]:
        """What was told of devices that were not seen to keep their limits since."""
        return tuple(
            watch.told_line for watch in self._watches.values() if watch.told_watts is not None
        )

    def drawn_watts(self, device: str, now: float) -> int | None:
        """What a device draws in spite of its limit; None where nothing says that it does."""
        watch = self._watches.get(device)
        since = None if watch is None else watch.forbidden_seconds()
        if watch is None or watch.draw_watts is None or since is None:
            return None
        settled_seconds = since + self._settle_seconds
        is_late = watch.read_seconds >= settled_seconds
        if now < settled_seconds or not (is_late or now <= settled_seconds + WAIT_SECONDS):
            return None
        return ceil(watch.draw_watts)

    def is_measured(self, device: str) -> bool:
        """Whether a reading that is newer than the limit shows that the device keeps it."""
        watch = self._watches.get(device)
        if watch is None or watch.draw_watts is None or watch.limit_watts == inf:
            return False
        return watch.read_seconds > watch.since_seconds and _allows(
            watch.limit_watts, watch.draw_watts
        )


def _allows(limit_watts: float, draw_watts: float) -> bool:
    """Whether a draw keeps a limit, within the error of its reading."""
    return draw_watts <= limit_watts * (1.0 + ERROR_RATIO)
