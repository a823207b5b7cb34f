"""Tracks a node's power cap from request to enforcement. Watts are above the slot's floor.

The *cap* is the most that the node may draw, and the *floor* is the power that its rack's budget
always reserves for it. The node's *ledger* gives the rest of its cap to peers on request, but may
do so only once the hardware has really stopped using those watts. This module does no I/O, and
tells the ledger when that is the case.

Terms:

- The *target* is the cap that the node should have.
- The cap *in force* is the one that the hardware last reported, in a *poll* or in the *read-back*
  after a write.
- Hardware needs the *settle time* to bring its draw under a lower cap. Until then, the earlier cap
  is *unsettled*.
- The *bound* is the most that the node may be drawing: the highest of the cap in force, the
  unsettled caps, a cap that is being written, and a measured draw above the cap.
- The *gate* says whether jobs may start.

Invariant: the bound is either unknown, or at least as high as every cap that may still affect the
draw. A raise by another program shows only in the next poll. Only the bound decides whether the
ledger may give power away.

A lower cap therefore counts only after the write succeeded, the read-back confirmed it, the settle
time passed, and a poll started after that confirmed it again. Polls expire, so a paused process or
a hung poll makes the bound unknown.
"""

from typing import NamedTuple, TypeAlias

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
    """Set the cap in watts above the floor, then report the read-back to the actuator."""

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


class _UnsettledCap(NamedTuple):
    """An earlier, higher cap. Only a poll that starts after the deadline clears it."""

    deadline: float
    watts: int


class Actuator:
    """Drives the cap to its target and tracks an upper bound on the draw.

    The caller sets the target, performs each `WriteCap` and reports its read-back, and reports
    every poll. Each of these inputs ends in `advance`, which starts the next write if one is due,
    checks the measured draw, and opens or closes the gate. At most one write is under way.

    After `TRIES_MAX` failed reductions, or a lasting draw above the cap, the node is *refusing*:
    it cannot be relied on to lower its draw.
    """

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
        self._unsettled = [_UnsettledCap(now + settle_seconds, maximum_watts)]
        self._polled_seconds = now - POLL_AGE_SECONDS_MAX
        """Start time of the last successful poll."""
        self._confirmed_watts: int | None = None
        """The last requested cap whose read-back did not exceed it."""
        self._advanced_seconds = now
        self._failure_count = 0
        self._retry_seconds = RETRY_SECONDS
        self._next_write_seconds: float | None = None
        self._rejects_lower_cap = False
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
        return self._rejects_lower_cap or self._is_cap_ignored

    @property
    def needs_probe(self) -> bool:
        """Whether a reduction was rejected and is no longer wanted, so that nothing retries it."""
        in_force = self._in_force_watts
        target = self._target_watts
        is_met = in_force is not None and target is not None and in_force <= target
        return self._rejects_lower_cap and is_met

    def probe_succeeded(self) -> None:
        """Record that the hardware accepts reductions again."""
        self._failure_count = 0
        self._rejects_lower_cap = False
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
            self._next_write_seconds = None
            self._retry_seconds = RETRY_SECONDS
            self._failure_count = 0
        self._is_driver_busy = is_busy

    def set_target(self, watts: int, now: float) -> list[Effect]:
        """Set the target cap, clamped to the hardware maximum."""
        watts = min(watts, self._maximum_watts)
        if self._target_watts is not None and watts < self._target_watts:
            self._next_write_seconds = None  # a decrease bypasses the backoff
        in_force = self._in_force_watts
        if in_force is not None and self.is_lower_wanted(in_force) and in_force <= watts:
            self._next_write_seconds = None  # the reduction that failed is no longer wanted
        self._target_watts = watts
        return self.advance(now)

    def handle_write_result(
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
        settling_since = now
        if taken_seconds is not None and now - taken_seconds <= self.settle_seconds:
            settling_since = taken_seconds
        self._record_cap(
            in_force_watts, requested_watts, polled_at=now, now=now, settling_since=settling_since
        )
        self._plan_next_write(requested_watts, before_watts, in_force_watts, now)

        effects: list[Effect] = []
        if self._failure_count == TRIES_MAX and self._target_watts is not None:
            self._rejects_lower_cap = True
            self._is_timed_out = self._is_driver_busy
            if not self._is_timed_out:
                effects.append(
                    HardwareRefused(wanted_watts=self._target_watts, in_force_watts=in_force_watts)
                )
        return effects + self.advance(now)

    def _plan_next_write(
        self,
        requested_watts: int | None,
        before_watts: int | None,
        in_force_watts: int | None,
        now: float,
    ) -> None:
        """Count a finished write as a success or a failure, and schedule the next one."""
        target_watts = self._target_watts
        if (
            in_force_watts is not None
            and target_watts is not None
            and in_force_watts <= target_watts
        ):
            # The cap is safe. If it is lower than requested, the raise is retried with backoff.
            self._failure_count = 0
            is_below_request = (
                requested_watts is not None and requested_watts - in_force_watts >= RAISE_WATTS_MIN
            )
            if not is_below_request or in_force_watts != before_watts:
                self._rejects_lower_cap = False  # an ignored increase proves no recovery
            self._schedule_write(now, is_failed=is_below_request)
        elif requested_watts is not None and self.is_lower_wanted(requested_watts):
            self._schedule_write(now, is_failed=False)  # superseded before it could take effect
        elif self._is_driver_busy and not self.is_lower_wanted(self._last_bound_watts()):
            self._schedule_write(
                now, is_failed=True
            )  # nothing had to be lowered, so this is no refusal
        elif target_watts is not None:
            self._failure_count += 1
            self._schedule_write(now, is_failed=self._failure_count >= TRIES_MAX)

    def _last_bound_watts(self) -> int:
        """Return the bound according to the last poll, even if that has expired."""
        known = self._maximum_watts if self._in_force_watts is None else self._in_force_watts
        return max([known, *(cap.watts for cap in self._unsettled)])

    def _unsettled_watts(self) -> list[int]:
        """Return the earlier caps that no poll has cleared yet."""
        return [cap.watts for cap in self._unsettled if cap.deadline > self._polled_seconds]

    def handle_poll(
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
        polled_at = now if begun is None else begun
        if self._writing_watts is None:
            polled_watts = in_force_watts or 0
            if polled_watts > (self._in_force_watts or 0) and self.is_lower_wanted(polled_watts):
                self._next_write_seconds = None  # undoing another's raise bypasses the backoff
            self._record_cap(in_force_watts, None, polled_at=polled_at, now=now)
        else:
            self._extend_bound(in_force_watts, self._writing_watts, polled_at)
        return self.advance(now)

    def advance(self, now: float) -> list[Effect]:
        """Issue any due write and update the job start gate."""
        self._advanced_seconds = now
        self._unsettled = [cap for cap in self._unsettled if cap.deadline > self._polled_seconds]
        effects: list[Effect] = []
        if self._should_write(now):
            assert self._target_watts is not None
            self._writing_watts = self._target_watts
            self._next_write_seconds = None
            effects.append(WriteCap(watts=self._target_watts))
        return effects + self._watch_draw(now) + self._update_gate(now)

    def deadline(self) -> float | None:
        """Return when `advance` or a poll is next due."""
        times = [cap.deadline for cap in self._unsettled]
        if self._in_force_watts is not None:
            times.append(self._polled_seconds + self._poll_age_seconds_max)
        times = [time for time in times if time > self._advanced_seconds]
        if self._next_write_seconds is not None and self._writing_watts is None:
            times.append(self._next_write_seconds)  # a retry
        return min(times, default=None)

    def view(self, now: float) -> ActuatorView:
        """Return a snapshot of the actuator."""
        return ActuatorView(
            wanted_watts=self._target_watts,
            in_force_watts=self._in_force_watts if self._is_poll_valid(now) else None,
            bound_watts=self.bound_watts(now),
            is_gate_open=self._is_gate_open,
            is_refusing=self._is_cap_ignored
            or (self._rejects_lower_cap and not self._is_timed_out),
            is_settled=not self._unsettled_watts(),
        )

    def bound_watts(self, now: float) -> int | None:
        """Return the highest cap that may still affect the draw, or None if unknown."""
        if self._in_force_watts is None or not self._is_poll_valid(now):
            return None
        bounds = [self._in_force_watts, *self._unsettled_watts()]
        if self._writing_watts is not None:
            bounds.append(self._writing_watts)
        if self._drawn_watts is not None:
            bounds.append(self._drawn_watts)
        return max(bounds)

    def is_lower_wanted(self, watts: int) -> bool:
        """Whether the target has dropped below `watts`."""
        return self._target_watts is not None and self._target_watts < watts

    def _schedule_write(self, now: float, *, is_failed: bool) -> None:
        """Schedule the next write, with exponential backoff after failures."""
        if not is_failed:
            self._next_write_seconds = now
            self._retry_seconds = RETRY_SECONDS
            return
        self._next_write_seconds = now + self._retry_seconds
        self._retry_seconds = min(RETRY_SECONDS_MAX, 2 * self._retry_seconds)

    def _is_poll_valid(self, now: float) -> bool:
        """Whether the last poll is still valid."""
        return now - self._polled_seconds <= self._poll_age_seconds_max

    def _extend_bound(self, seen_watts: int | None, writing_watts: int, started_at: float) -> None:
        """Keep the bound valid during a write, which can outlast a poll's validity.

        Only polls within the existing bound count. The write's read-back sets the enforced cap.
        """
        known = self._in_force_watts
        if seen_watts is None or known is None or not self._is_poll_valid(started_at):
            return
        if seen_watts <= max(known, writing_watts):
            self._polled_seconds = max(self._polled_seconds, started_at)

    def _record_cap(
        self,
        in_force_watts: int | None,
        requested_watts: int | None,
        *,
        polled_at: float,
        now: float,
        settling_since: float | None = None,
    ) -> None:
        """Record the enforced cap, and the higher caps that have yet to settle.

        These are the previous cap and the requested one, since an increase can apply after its
        read-back.
        """
        deadline = now + self.settle_seconds
        if in_force_watts is None:
            if requested_watts is not None:  # the write may have worked, although the read failed
                self._unsettled.append(_UnsettledCap(deadline, requested_watts))
            return
        previous_watts = self._in_force_watts
        if previous_watts is None or not self._is_poll_valid(polled_at):
            # During a gap in polling, the cap may have been reset to the maximum.
            previous_watts = self._maximum_watts
        elif settling_since is not None:
            deadline = settling_since + self.settle_seconds
        for watts in (previous_watts, requested_watts):
            if watts is not None and watts > in_force_watts:
                self._unsettled.append(_UnsettledCap(deadline, watts))
        self._in_force_watts = in_force_watts
        self._polled_seconds = max(self._polled_seconds, polled_at)

    def _should_write(self, now: float) -> bool:
        target_watts = self._target_watts
        in_force = self._in_force_watts if self._is_poll_valid(now) else None
        if target_watts is None or self._writing_watts is not None:
            return False
        if self._next_write_seconds is not None and now < self._next_write_seconds:
            return False
        if in_force is None or in_force > target_watts:
            return True
        if target_watts - in_force >= self.raise_watts_min:
            return True
        self._next_write_seconds = None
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
        """Open the gate once the bound is within the target, and close it only on a fault.

        A reduction that is merely still settling leaves an open gate open.
        """
        if self._target_watts is None:
            return []
        bound = self.bound_watts(now)
        if bound is not None and bound <= self._target_watts:
            if self._is_gate_open:
                return []
            self._is_gate_open = True
            return [GateOpened()]
        reason = self._gate_closed_reason(bound)
        if self._is_gate_open and reason:
            self._is_gate_open = False
            return [GateClosed(reason=reason)]
        return []

    def _gate_closed_reason(self, bound: int | None) -> str:
        """Return the reason to block job starts while the bound exceeds the target, if any."""
        if bound is None:
            return "the enforced power cap cannot be read"
        if self._rejects_lower_cap:
            return "the hardware rejects a lower power cap"
        if self._is_cap_ignored:
            return "the hardware draws more than the power cap it reports"
        if self._in_force_watts is None or self._confirmed_watts is None:
            return ""
        # This node's own increases can apply late. Anything higher was set by another program.
        explained_watts = max([self._confirmed_watts, *self._unsettled_watts()])
        if self._in_force_watts > explained_watts:
            return "the power cap that was set is no longer in effect"
        return ""
