"""The time by which temporary limits are judged. A step of the wall clock never shortens one.

Nothing shows whether a step broke the clock or corrected it. If a limit is running at a step, this
clock therefore ignores the step until that limit has ended. Meanwhile the governor also enforces
whatever the wall clock calls for.

The same holds for a step while the agent was down. A reboot hides such a step, so a limit also
lasts while it runs by the peers' time, and until the peers have told that time.
"""

from collections.abc import Callable, Iterable

import msgspec

from cluster.power.feeds import FALLBACK_ID
from cluster.power.limit_schedule import RackLimit, current_window
from esnode.base.clock import boottime_seconds, unix_seconds

STEP_SECONDS = 1.0
"""A larger change between the wall clock and the time since boot is a step."""
_UNVERIFIED_SECONDS_MAX = 45.0
"""After a reboot, the time for two attempts to compare the clock with the peers'."""


class ClockMemory(msgspec.Struct, kw_only=True):
    """A moment at which limits were running. Field names are stored."""

    boot_id: str
    unix_seconds: float
    boottime_seconds: float
    running: dict[str, float]
    """When each limit ends, by ID."""


class LimitClock:
    """Follows the wall clock, except for the steps that happen while a limit runs."""

    def __init__(self, limits: Callable[[], Iterable[RackLimit]]) -> None:
        self._limits = limits
        self._boot_unix_seconds: float | None = None
        self._running: dict[str, float] = {}
        """When each limit that was running at the step ends, with its ramp, by ID."""
        self._peers_boot_unix_seconds: float | None = None
        """When this node booted by its peers' clocks, if its own is ahead of those."""
        self._before_reboot: ClockMemory | None = None
        """Set until the wall clock is verified, or `_unverified_until` seconds after the boot."""
        self._unverified_until = 0.0

    def memory(self, boot_id: str) -> ClockMemory | None:
        """Return what the next agent needs; None while no limit runs."""
        now = self.unix_seconds()
        if self._before_reboot is not None or not (running := self._running_at(now)):
            return self._before_reboot
        return ClockMemory(
            boot_id=boot_id, unix_seconds=now, boottime_seconds=boottime_seconds(), running=running
        )

    def restore(self, memory: ClockMemory, boot_id: str) -> None:
        """Continue from the last agent's time."""
        if boot_id and memory.boot_id == boot_id:
            self._boot_unix_seconds = memory.unix_seconds - memory.boottime_seconds
            self._running = memory.running
        else:
            self._before_reboot = memory
            self._unverified_until = boottime_seconds() + _UNVERIFIED_SECONDS_MAX

    def record_lead(self, seconds: float) -> None:
        """Note how far the wall clock is ahead of most peers'; 0 if it agrees with them."""
        self._before_reboot = None
        booted = unix_seconds() - boottime_seconds()
        self._peers_boot_unix_seconds = booted - seconds if seconds > 0 else None

    def read(self) -> tuple[float, float]:
        """Return the Unix time, and how far ahead a second time is by which limits also apply."""
        if boottime_seconds() > self._unverified_until:
            self._before_reboot = None
        now, step = self._without_steps()
        if self._peers_boot_unix_seconds is not None:
            peers_time = self._peers_boot_unix_seconds + boottime_seconds()
            if self._has_ended(peers_time, now):
                return peers_time, now + step - peers_time
        before = self._before_reboot
        if before is not None and not step and self._has_ended(before.unix_seconds, now):
            # The wall clock is usually right, so the status and the records follow it.
            return now, before.unix_seconds - now
        return now, step

    def _has_ended(self, earlier: float, now: float) -> bool:
        """Whether a limit that runs at the earlier time no longer does."""
        return bool(self._running_at(earlier).items() - self._running_at(now).items())

    def _without_steps(self) -> tuple[float, float]:
        """Return the Unix time, and how far the wall clock has stepped ahead of it."""
        now = unix_seconds()
        if self._running and not any(self._limits()):
            return now, 0.0  # a starting agent has not read its limits yet
        booted = now - boottime_seconds()  # only a step changes this
        step = 0.0 if self._boot_unix_seconds is None else booted - self._boot_unix_seconds
        if abs(step) > STEP_SECONDS:
            running = self._running_at(now - step)
            if self._running:  # a limit that began after the step is not held
                running = {
                    key: end for key, end in running.items() if self._running.get(key) == end
                }
            if running:
                self._running = running
                return now - step, step
        self._running = {}
        self._boot_unix_seconds = booted
        return now, 0.0

    def unix_seconds(self) -> float:
        """Return the time for the status and the records of limits."""
        return self.read()[0]

    def _running_at(self, time: float) -> dict[str, float]:
        """A cancelled limit is left out: an operator has asked for its end."""
        running: dict[str, float] = {}
        for rack_limit in self._limits():
            limit = rack_limit.limit
            if limit.id == FALLBACK_ID or limit.cancelled_unix_seconds is not None:
                continue
            ramp_seconds = limit.terms.ramp_seconds
            window = current_window(limit, time)
            if window is not None and window.start - ramp_seconds <= time:
                running[limit.id] = window.end + ramp_seconds
        return running
