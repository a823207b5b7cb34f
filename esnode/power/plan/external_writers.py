"""Handles power limits set by other programs: nvidia-smi, vendor services or the BMC.

1. A lower limit becomes the device's ceiling and is reported once. An in-band ceiling lasts until
  `release`, to avoid undoing a manual change. The hardware itself enforces an out-of-band ceiling,
  so that expires after some minutes unobserved and is probed again.
2. A higher limit is reverted immediately, every time, because a breaker depends on it. At the
  fourth raise the device is contested ("given up"), which raises one alarm.
3. The count resets after ten minutes without a higher limit.
4. Devices are not checked while their limit is unknown, or while a write settles, unless a poll has
  already confirmed that write. A limit that we requested counts as ours even if the reply was lost.
5. A limit that returns higher after being unknown indicates a driver reload and is always
  rewritten. After `release`, this applies to lower limits too.
"""

from collections.abc import Iterable
from dataclasses import field

from cluster.base.structs import dataclass
from esnode.model.readings.limits import EnforcedLimit, LimitRefused

CORRECTIONS_MAX = 3
"""How often a higher limit is reverted before the device counts as contested."""
QUIET_SECONDS = 600.0
"""How long it takes for the count of reversions, and an unseen out-of-band ceiling, to expire."""
SETTLE_SECONDS = 2.0
"""Default of `power_settle`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ExternallyLowered:
    """Finding: an external writer set a lower limit, which stays in place."""

    device: str
    written_watts: int
    found_watts: int
    is_out_of_band: bool
    """The driver still reports our request, so the limit comes from outside the driver."""

    @property
    def reason(self) -> str:
        """Message for the audit log."""
        how = "out-of-band" if self.is_out_of_band else "by an unknown writer"
        return (
            f"limited to {self.found_watts} W {how}, below the requested "
            f"{self.written_watts} W; keeping the lower limit"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ExternallyRaised:
    """Finding: an external writer raised the limit, so ours must be rewritten."""

    device: str
    watts: int
    found_watts: int
    attempt_count: int

    @property
    def reason(self) -> str:
        """Message for the audit log."""
        progress = f"{self.attempt_count} of {CORRECTIONS_MAX} before an alarm"
        if self.attempt_count > CORRECTIONS_MAX:
            progress = "as after every further raise"
        return (
            f"an unknown writer raised the limit from {self.watts} W to {self.found_watts} W: "
            f"lowered again ({progress})"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitReset:
    """Finding: the device reappeared with a different limit, so ours must be rewritten."""

    device: str
    written_watts: int
    found_watts: int

    @property
    def reason(self) -> str:
        """Message for the audit log."""
        return (
            f"reappeared with a limit of {self.found_watts} W instead of {self.written_watts} W, "
            "probably after a driver reload; restoring the limit"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitContested:
    """Finding: an external writer keeps raising the limit, and an operator must intervene.

    This raise must be reverted too, like an `ExternallyRaised`.
    """

    device: str
    written_watts: int
    found_watts: int

    @property
    def reason(self) -> str:
        """Alarm message."""
        return (
            f"an unknown writer raised the limit from {self.written_watts} W "
            f"to {self.found_watts} W "
            f"again after {CORRECTIONS_MAX} corrections: find and stop it; the agent undoes each "
            "raise, but the higher limit applies until it has"
        )


Finding = ExternallyLowered | ExternallyRaised | LimitReset | LimitContested


@dataclass(slots=True, eq=False)
class _DeviceState:
    ours_watts: int
    """The last limit of this agent that the device accepted."""
    quiet_until_seconds: float
    """The device is not checked before this time, while a write settles."""
    attempt_count: int = 0
    """How often a higher limit has been reverted."""
    disturbed_at_seconds: float | None = None
    """When a higher limit was last seen."""
    is_given_up: bool = False
    raised_watts: int = 0
    """Highest external limit since the attempt count was reset."""
    raised_by_watts: int = 0
    """The largest raise in that time, above the limit of this agent that it replaced."""
    is_confirmed: bool = False
    """A poll has shown our last write in force, so a higher request is another program's."""
    is_to_lower: bool = False
    is_out_of_sight: bool = False
    """The limit was unreadable and has not been rewritten since."""
    is_released: bool = False
    """An operator released the device and its limit has not been rewritten since."""
    ceiling_watts: int | None = None
    is_ceiling_out_of_band: bool = False
    ceiling_seen_seconds: float = 0.0
    asked_watts: set[int] = field(default_factory=set)
    """Requested limits whose outcome is unknown."""


class ExternalWriters:
    """Detects power limits that this agent did not set.

    The caller reports each write and its outcome, and passes each poll to `detect`. This class
    writes nothing: the planner reads `ceiling_watts` and the contested state, and acts on them.
    """

    def __init__(self, *, settle_seconds: float = SETTLE_SECONDS) -> None:
        self._settle_seconds = settle_seconds
        self._states: dict[str, _DeviceState] = {}

    def record_write(self, device: str, watts: int, now: float) -> None:
        """Record that the device accepted our limit."""
        quiet_until = now + self._settle_seconds
        state = self._states.get(device)
        if state is None:
            self._states[device] = _DeviceState(watts, quiet_until)
        else:
            state.ours_watts = watts
            state.quiet_until_seconds = quiet_until
            state.is_confirmed = False
            state.is_to_lower = False
            state.is_out_of_sight = False
            state.is_released = False
            state.asked_watts.clear()

    def written_watts(self, device: str) -> int | None:
        """Return the last limit of ours that the device accepted, if any."""
        state = self._states.get(device)
        return None if state is None else state.ours_watts

    def record_request(self, device: str, watts: int) -> None:
        """Record a pending write, which may take effect even if no reply arrives."""
        if (state := self._states.get(device)) is not None:
            state.asked_watts.add(watts)

    def record_refusal(self, refusal: LimitRefused) -> None:
        """Record a failed write. One that timed out may still apply, whatever was read back."""
        state = self._states.get(refusal.device)
        if state is None:
            return
        shows_other_limit = refusal.enforced_watts not in (None, refusal.asked_watts)
        is_rejected = shows_other_limit and not refusal.may_have_applied
        if refusal.is_postponed or is_rejected:
            state.asked_watts.discard(refusal.asked_watts)
        if not (refusal.is_postponed or state.is_given_up):
            state.attempt_count = 0  # the limit is still high because the correction failed

    def detect(self, limits: Iterable[EnforcedLimit], now: float) -> tuple[Finding, ...]:
        """Return new findings for the caller to act on and audit."""
        findings: list[Finding] = []
        for limit in limits:
            state = self._states.get(limit.device)
            if state is None:
                continue
            if limit.enforced_watts is None:
                state.is_out_of_sight = True
                continue
            found = _last_requested_watts(limit)
            # Under a changing load, writes can follow each other within the settle time for
            # minutes. Waiting for all of them would hide every raise from the alarm.
            is_raised_again = state.is_confirmed and (found or 0) > state.ours_watts
            state.is_confirmed |= limit.enforced_watts == found == state.ours_watts
            if now < state.quiet_until_seconds and not is_raised_again:
                continue
            if found != state.ours_watts and found in state.asked_watts:
                self.record_write(limit.device, found, now)  # the reply was lost or late
                continue
            state.is_to_lower = False
            finding: Finding | None
            # A request counts before it applies. Otherwise the planner would undo it unnoticed,
            # or a lower BMC limit would hide it.
            highest_watts = max(limit.enforced_watts, limit.requested_watts or 0)
            is_higher = highest_watts > state.ours_watts
            changed_watts = highest_watts if is_higher else limit.enforced_watts
            if _is_unattributed(state, changed_watts):
                finding = self._request_rewrite(state, limit.device, changed_watts, now)
            elif is_higher:
                finding = self._classify_higher(state, limit.device, highest_watts, now)
            else:
                state.is_out_of_sight = False
                state.is_released = False
                finding = _classify_lower(state, limit, limit.enforced_watts, now)
                _expire_attempts(state, now)
            if finding is not None:
                findings.append(finding)
        return tuple(findings)

    def ceiling_watts(self, device: str) -> int | None:
        """Return the lower external limit being respected, if any."""
        state = self._states.get(device)
        return None if state is None else state.ceiling_watts

    def is_ceiling_out_of_band(self, device: str) -> bool:
        """Whether the hardware enforces the ceiling and may lift it without notice."""
        state = self._states.get(device)
        return state is not None and state.is_ceiling_out_of_band

    def is_contested(self, device: str) -> bool:
        """Whether another program keeps raising the device's limit."""
        state = self._states.get(device)
        return state is not None and state.is_given_up

    def raised_watts(self, device: str) -> int:
        """Return a contested device's highest external limit; 0 for other devices."""
        state = self._states.get(device)
        return state.raised_watts if state is not None and state.is_given_up else 0

    def raised_excess_watts(self, since_seconds: float) -> int:
        """Return the most that other programs' raises may have added to a draw since that time."""
        return sum(
            state.raised_by_watts
            for state in self._states.values()
            if state.disturbed_at_seconds is not None
            and since_seconds <= state.disturbed_at_seconds + self._settle_seconds
        )

    def is_reduction_due(self, device: str) -> bool:
        """Whether a contested device has a raise that is not yet reverted."""
        state = self._states.get(device)
        return state is not None and state.is_given_up and state.is_to_lower

    def forget(self, device: str) -> None:
        """Stop watching a device that this agent no longer limits."""
        self._states.pop(device, None)

    def release(self, device: str) -> None:
        """Forget external writes because an operator released the device."""
        state = self._states.get(device)
        if state is not None:
            state.ceiling_watts = None
            state.is_released = True
            _forget_attempts(state)

    def _request_rewrite(
        self, state: _DeviceState, device: str, found_watts: int, now: float
    ) -> Finding:
        """Request a rewrite. The flags clear only on success, so failures are retried."""
        state.quiet_until_seconds = now + self._settle_seconds
        state.is_confirmed = False
        state.is_to_lower = True
        return LimitReset(device=device, written_watts=state.ours_watts, found_watts=found_watts)

    def _classify_higher(
        self, state: _DeviceState, device: str, found_watts: int, now: float
    ) -> Finding | None:
        """Apply rule 2 to a limit above this agent's."""
        state.ceiling_watts = None
        state.disturbed_at_seconds = now
        state.raised_watts = max(state.raised_watts, found_watts)
        state.raised_by_watts = max(state.raised_by_watts, found_watts - state.ours_watts)
        state.attempt_count += 1
        state.is_confirmed = False
        state.is_to_lower = True
        # Do not count the same raise again while the correction settles.
        state.quiet_until_seconds = now + self._settle_seconds
        if state.attempt_count > CORRECTIONS_MAX and not state.is_given_up:
            state.is_given_up = True
            return LimitContested(
                device=device, written_watts=state.ours_watts, found_watts=found_watts
            )
        return ExternallyRaised(
            device=device,
            watts=state.ours_watts,
            found_watts=found_watts,
            attempt_count=state.attempt_count,
        )


def _last_requested_watts(limit: EnforcedLimit) -> int | None:
    """Return the limit last requested by any writer, or else the enforced limit."""
    return limit.enforced_watts if limit.requested_watts is None else limit.requested_watts


def _is_unattributed(state: _DeviceState, found_watts: int) -> bool:
    """Whether a changed limit is due to a driver reload or release, not to another writer."""
    if state.is_released:
        return found_watts != state.ours_watts
    return state.is_out_of_sight and found_watts > state.ours_watts


def _classify_lower(
    state: _DeviceState, limit: EnforcedLimit, found_watts: int, now: float
) -> Finding | None:
    """Apply rule 1 to a limit at or below this agent's. Return a finding for a new ceiling."""
    if found_watts == state.ours_watts:
        is_lifted = state.ceiling_watts is not None and found_watts > state.ceiling_watts
        is_old = now - state.ceiling_seen_seconds >= QUIET_SECONDS
        if is_lifted or (state.is_ceiling_out_of_band and is_old):
            state.ceiling_watts = None
        return None
    is_out_of_band = limit.requested_watts == state.ours_watts
    is_known = state.ceiling_watts == found_watts
    state.ceiling_watts = found_watts
    state.is_ceiling_out_of_band = is_out_of_band
    state.ceiling_seen_seconds = now
    if is_known:
        return None
    return ExternallyLowered(
        device=limit.device,
        written_watts=state.ours_watts,
        found_watts=found_watts,
        is_out_of_band=is_out_of_band,
    )


def _expire_attempts(state: _DeviceState, now: float) -> None:
    disturbed = state.disturbed_at_seconds
    if disturbed is not None and now - disturbed >= QUIET_SECONDS:
        _forget_attempts(state)


def _forget_attempts(state: _DeviceState) -> None:
    state.attempt_count = 0
    state.is_given_up = False
    state.raised_watts = 0
    state.raised_by_watts = 0
    state.disturbed_at_seconds = None
