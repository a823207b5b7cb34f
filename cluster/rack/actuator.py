"""Tracks a node's power cap from request to enforcement. Watts are above the slot's floor.

A lower cap counts only after the write succeeded, the read-back confirmed it, the settle time
passed, and a poll started after that confirmed it again. Until then the higher cap bounds the draw.
Polls expire, so a paused process or hung poll makes the bound unknown. A measured draw above the
cap raises the bound. Only `bound_watts` decides whether the ledger may transfer power.
"""

from typing import TypeAlias

from cluster.base.structs import dataclass

SETTLE_SECONDS = 2.0
"""Default time from a successful write until the hardware enforces the cap."""
TRIES_MAX = 4
"""Consecutive failures to lower the cap before the hardware counts as non-compliant."""
RETRY_SECONDS = 0.3
RETRY_SECONDS_MAX = 5.0
POLL_AGE_SECONDS_MAX = 1.5
"""How long a poll is valid, from its start. Slow polls extend this up to twofold."""
_SLOW_DELAY_SECONDS_MAX = 5.5
"""The extension for a very slow driver, on which two polls and a write can each take 2 s."""
NONCOMPLIANCE_SECONDS = 5.0
"""A draw above the cap for longer than this is non-compliance, not meter lag."""
RAISE_WATTS_MIN = 5
"""Smaller increases are skipped; decreases never are."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteCap:
    """Set the cap in watts above the floor, then call `written`."""

    watts: int


@dataclass(frozen=True, slots=True, kw_only=True)
class GateOpened:
    """Jobs may start: the cap is set and has settled."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GateClosed:
    """Jobs must not start: the draw is not known to be within the cap."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class HardwareRefused:
    """The hardware rejects or ignores a lower cap."""

    wanted_watts: int
    in_force_watts: int | None


Effect: TypeAlias = WriteCap | GateOpened | GateClosed | HardwareRefused


@dataclass(frozen=True, slots=True, kw_only=True)
class ActuatorView:
    """A snapshot of the actuator."""

    wanted_watts: int | None
    in_force_watts: int | None
    bound_watts: int | None
    is_gate_open: bool
    is_refusing: bool
    is_settled: bool


class Actuator:
    """Drives the cap to its target and tracks an upper bound on the draw."""

    def __init__(
        self,
        *,
        maximum_watts: int,
        is_gate_open: bool,
        now: float,
        settle_seconds: float = SETTLE_SECONDS,
    ) -> None:
        """Assume that any cap may be in effect until one settle time has passed."""
        self.settle_seconds = settle_seconds
        self.raise_watts_min = RAISE_WATTS_MIN
        """The smallest increase that is worth a write."""
        self._maximum_watts = maximum_watts
        self._is_gate_open = is_gate_open
        self._target_watts: int | None = None
        self._in_force_watts: int | None = None
        self._writing_watts: int | None = None
        self._past: list[tuple[float, int]] = [(now + settle_seconds, maximum_watts)]
        """(settle deadline, watts) of earlier caps. Only a poll after the deadline clears one."""
        self._polled_seconds = now - POLL_AGE_SECONDS_MAX
        """Start time of the last successful poll."""
        self._confirmed_watts: int | None = None
        """The last requested cap whose read-back did not exceed it."""
        self._advanced_seconds = now
        self._failures_count = 0
        self._retry_seconds = RETRY_SECONDS
        self._due_seconds: float | None = None
        self._takes_no_cap = False
        self._drawn_watts: int | None = None
        """A draw above the cap, measured after the cap was set."""
        self._drawn_since_seconds: float | None = None
        self._is_cap_ignored = False
        self._poll_age_seconds_max = POLL_AGE_SECONDS_MAX
        self._is_driver_busy = False
        self._is_timed_out = False
        """Whether a busy driver, and not the hardware, has kept the cap from being lowered."""

    @property
    def is_refusing(self) -> bool:
        """Whether a lower cap cannot be set, or the hardware keeps drawing more."""
        return self._takes_no_cap or self._is_cap_ignored

    @property
    def needs_probe(self) -> bool:
        """Whether a reduction was rejected and is no longer wanted, so that nothing retries it."""
        in_force = self._in_force_watts
        target = self._target_watts
        is_met = in_force is not None and target is not None and in_force <= target
        return self._takes_no_cap and is_met

    def probe_succeeded(self) -> None:
        """Record that the hardware accepts reductions again."""
        self._failures_count = 0
        self._takes_no_cap = False
        self._retry_seconds = RETRY_SECONDS

    def expect_poll_delay(self, seconds: float, *, is_slow: bool = False) -> None:
        """Keep the last poll valid for longer, because the next is planned later or is slow."""
        longest = _SLOW_DELAY_SECONDS_MAX if is_slow else POLL_AGE_SECONDS_MAX
        self._poll_age_seconds_max = POLL_AGE_SECONDS_MAX + min(seconds, longest)

    def set_exact(self, *, is_exact: bool) -> None:
        """Write even the smallest increase, or skip those below `RAISE_WATTS_MIN`."""
        self.raise_watts_min = 1 if is_exact else RAISE_WATTS_MIN

    def set_driver_busy(self, *, is_busy: bool) -> None:
        """Record whether all driver calls time out. The hardware keeps its limits meanwhile."""
        if self._is_driver_busy and not is_busy:
            self._due_seconds = None
            self._retry_seconds = RETRY_SECONDS
            self._failures_count = 0
        self._is_driver_busy = is_busy

    def want(self, watts: int, now: float) -> list[Effect]:
        """Set the target cap, clamped to the hardware maximum."""
        watts = min(watts, self._maximum_watts)
        if self._target_watts is not None and watts < self._target_watts:
            self._due_seconds = None  # a decrease bypasses the backoff
        self._target_watts = watts
        return self.advance(now)

    def written(
        self, in_force_watts: int | None, now: float, *, taken_seconds: float | None = None
    ) -> list[Effect]:
        """Handle a finished write and its read-back (None if unreadable).

        Settling counts from `taken_seconds`, when the hardware accepted the cap, unless compliance
        took longer than one settle time; then it counts from now.
        """
        requested_watts = self._writing_watts
        before_watts = self._in_force_watts
        self._writing_watts = None
        if (
            requested_watts is not None
            and in_force_watts is not None
            and in_force_watts <= requested_watts
        ):
            self._confirmed_watts = requested_watts
        is_in_time = taken_seconds is not None and now - taken_seconds <= self.settle_seconds
        since = taken_seconds if taken_seconds is not None and is_in_time else now
        self._note(in_force_watts, requested_watts, begun=now, now=now, since=since)
        target_watts = self._target_watts
        if (
            in_force_watts is not None
            and target_watts is not None
            and in_force_watts <= target_watts
        ):
            self._failures_count = 0
            is_short_of_asked = (
                requested_watts is not None and requested_watts - in_force_watts >= RAISE_WATTS_MIN
            )
            if not is_short_of_asked or in_force_watts != before_watts:
                self._takes_no_cap = False  # an ignored increase proves no recovery
            self._wait(now, is_failed=is_short_of_asked)
        elif requested_watts is not None and self.is_lower_wanted(requested_watts):
            self._wait(now, is_failed=False)  # superseded before it could take effect
        elif self._is_driver_busy and not self.is_lower_wanted(self._last_bound_watts()):
            self._wait(now, is_failed=True)  # nothing had to be lowered
        elif target_watts is not None:
            self._failures_count += 1
            self._wait(now, is_failed=self._failures_count >= TRIES_MAX)
        effects: list[Effect] = []
        if self._failures_count == TRIES_MAX and target_watts is not None:
            self._takes_no_cap, self._is_timed_out = True, self._is_driver_busy
            if not self._is_timed_out:
                effects.append(
                    HardwareRefused(wanted_watts=target_watts, in_force_watts=in_force_watts)
                )
        return effects + self.advance(now)

    def _last_bound_watts(self) -> int:
        known = self._maximum_watts if self._in_force_watts is None else self._in_force_watts
        return max([known, *(watts for _, watts in self._past)])

    def observed(
        self,
        in_force_watts: int | None,
        now: float,
        *,
        begun: float | None = None,
        drawn_watts: int | None = None,
    ) -> list[Effect]:
        """Handle a poll of the enforced cap, which another program may have changed.

        None is a failed poll. `begun` is its start time (default: now). `drawn_watts` is the
        measured draw if that exceeds the cap.
        """
        self._drawn_watts = drawn_watts
        if self._writing_watts is not None:
            self._extend_bound(in_force_watts, self._writing_watts, now if begun is None else begun)
            return self.advance(now)
        self._note(in_force_watts, None, begun=now if begun is None else begun, now=now)
        return self.advance(now)

    def advance(self, now: float) -> list[Effect]:
        """Issue any due write and update the job start gate."""
        self._advanced_seconds = now
        self._past = [entry for entry in self._past if entry[0] > self._polled_seconds]
        effects: list[Effect] = []
        if self._should_write(now):
            assert self._target_watts is not None
            self._writing_watts = self._target_watts
            self._due_seconds = None
            effects.append(WriteCap(watts=self._target_watts))
        return effects + self._watch_draw(now) + self._update_gate(now)

    def deadline(self) -> float | None:
        """Return when `advance` or a poll is next due."""
        times = [until for until, _ in self._past]
        if self._in_force_watts is not None:
            times.append(self._polled_seconds + self._poll_age_seconds_max)
        times = [at for at in times if at > self._advanced_seconds]
        if self._due_seconds is not None and self._writing_watts is None:
            times.append(self._due_seconds)  # a retry
        return min(times, default=None)

    def view(self, now: float) -> ActuatorView:
        """Return a snapshot of the actuator."""
        return ActuatorView(
            wanted_watts=self._target_watts,
            in_force_watts=self._in_force_watts if self._is_seen(now) else None,
            bound_watts=self.bound_watts(now),
            is_gate_open=self._is_gate_open,
            is_refusing=self._is_cap_ignored or (self._takes_no_cap and not self._is_timed_out),
            is_settled=all(until <= self._polled_seconds for until, _ in self._past),
        )

    def bound_watts(self, now: float) -> int | None:
        """Return the highest cap that may still affect the draw, or None if unknown."""
        if self._in_force_watts is None or not self._is_seen(now):
            return None
        showing = [watts for until, watts in self._past if until > self._polled_seconds]
        other_bounds = [self._writing_watts, self._drawn_watts]
        return max(
            [
                self._in_force_watts,
                *showing,
                *(value for value in other_bounds if value is not None),
            ]
        )

    def is_lower_wanted(self, watts: int) -> bool:
        """Whether the target has dropped below `watts`."""
        return self._target_watts is not None and self._target_watts < watts

    def _wait(self, now: float, *, is_failed: bool) -> None:
        """Schedule the next write, with exponential backoff after failures."""
        if not is_failed:
            self._due_seconds = now
            self._retry_seconds = RETRY_SECONDS
            return
        self._due_seconds = now + self._retry_seconds
        self._retry_seconds = min(RETRY_SECONDS_MAX, 2 * self._retry_seconds)

    def _is_seen(self, now: float) -> bool:
        """Whether the last poll is still valid."""
        return now - self._polled_seconds <= self._poll_age_seconds_max

    def _extend_bound(self, seen_watts: int | None, writing_watts: int, started_at: float) -> None:
        """Keep the bound valid during a write, which can outlast a poll's validity.

        Only polls within the existing bound count. The write's read-back sets the enforced cap.
        """
        known = self._in_force_watts
        if seen_watts is None or known is None or not self._is_seen(started_at):
            return
        if seen_watts <= max(known, writing_watts):
            self._polled_seconds = max(self._polled_seconds, started_at)

    def _note(
        self,
        in_force_watts: int | None,
        requested_watts: int | None,
        *,
        begun: float,
        now: float,
        since: float | None = None,
    ) -> None:
        """Record the enforced cap, and the higher caps that have yet to settle.

        These are the previous cap and the requested one, since an increase can apply after its
        read-back. After a gap in polling, assume that the maximum applied until now.
        """
        until = now + self.settle_seconds
        before = self._in_force_watts
        if in_force_watts is None:
            if requested_watts is not None:
                self._past.append((until, requested_watts))
            return
        if before is None or not self._is_seen(begun):
            before = self._maximum_watts
        elif since is not None:
            until = since + self.settle_seconds
        self._past += [
            (until, watts)
            for watts in (before, requested_watts)
            if watts is not None and watts > in_force_watts
        ]
        self._in_force_watts = in_force_watts
        self._polled_seconds = max(self._polled_seconds, begun)

    def _should_write(self, now: float) -> bool:
        target_watts = self._target_watts
        in_force = self._in_force_watts if self._is_seen(now) else None
        if target_watts is None or self._writing_watts is not None:
            return False
        if self._due_seconds is not None and now < self._due_seconds:
            return False
        if in_force is None or in_force > target_watts:
            return True
        if target_watts - in_force >= self.raise_watts_min:
            return True
        self._due_seconds = None
        return False

    def _watch_draw(self, now: float) -> list[Effect]:
        """Detect a draw that stays above the cap."""
        drawn = self._drawn_watts
        target_watts = self._target_watts
        if drawn is None or target_watts is None or drawn <= target_watts:
            self._drawn_since_seconds = None
            self._is_cap_ignored = False
            return []
        if self._drawn_since_seconds is None:
            self._drawn_since_seconds = now
        if self._is_cap_ignored or now - self._drawn_since_seconds < NONCOMPLIANCE_SECONDS:
            return []
        self._is_cap_ignored = True
        return [HardwareRefused(wanted_watts=target_watts, in_force_watts=drawn)]

    def _update_gate(self, now: float) -> list[Effect]:
        bound = self.bound_watts(now)
        target_watts = self._target_watts
        if target_watts is None:
            return []
        is_low = bound is not None and bound <= target_watts
        if not self._is_gate_open and is_low:
            self._is_gate_open = True
            return [GateOpened()]
        reason = self._gate_closed_reason(bound)
        if is_low or not self._is_gate_open or not reason:
            return []
        self._is_gate_open = False
        return [GateClosed(reason=reason)]

    def _gate_closed_reason(self, bound: int | None) -> str:
        """Return the reason to block job starts while the bound exceeds the target, if any."""
        if bound is None:
            return "the enforced power cap cannot be read"
        if self._takes_no_cap:
            return "the hardware rejects a lower power cap"
        if self._is_cap_ignored:
            return "the hardware draws more than the power cap it reports"
        in_force = self._in_force_watts
        confirmed = self._confirmed_watts
        late = [watts for until, watts in self._past if until > self._polled_seconds]
        known = None if confirmed is None else max([confirmed, *late])  # own increases may lag
        if in_force is not None and known is not None and in_force > known:
            return "the power cap that was set is no longer in effect"
        return ""
