"""Decides when a rule is active on one GPU: duration, hysteresis and flap detection."""

from collections import deque
from enum import StrEnum

from esnode.control.policy.model import Rule

UNKNOWN_SECONDS = 60.0
"""An active rule outlasts a missing reading for this long, so that a restart lifts no limit."""
FLAP_TOGGLES = 5
FLAP_WINDOW_SECONDS_MIN = 600.0
HOLD_SECONDS = 120.0
"""How long a flapping rule is first held. Each further hold is twice as long."""
HOLD_SECONDS_MAX = 3600.0


class RuleState(StrEnum):
    """The state shown for a rule on one GPU."""

    OK = "ok"
    PENDING = "pending"
    FIRING = "firing"
    FLAPPING = "flapping"
    UNKNOWN = "unknown"


class Trigger:
    """The state machine of one rule on one GPU.

    A rule that toggles `FLAP_TOGGLES` times within a window is flapping. It is then held on its
    safe side, for twice as long each time, until it has been calm for a whole window.
    """

    def __init__(self, rule: Rule, dampening_seconds: float, *, is_active: bool = False) -> None:
        self.rule = rule
        self.is_active = is_active
        self.is_violated = False
        """Whether the latest reading meets the condition."""
        self.state = RuleState.UNKNOWN
        self.held_until = float("-inf")
        """A flapping rule does not toggle before this time."""
        cycle_seconds = rule.duration_seconds + dampening_seconds
        self._window_seconds = max(FLAP_WINDOW_SECONDS_MIN, FLAP_TOGGLES * cycle_seconds)
        self._violated_since: float | None = None
        self._known_at: float | None = None
        """The time of the last known reading."""
        self._toggles: deque[float] = deque(maxlen=FLAP_TOGGLES)
        self._hold_seconds = 0.0
        """The length of the last hold; 0 if the rule has been calm since."""

    def update(self, value: float | None, now: float) -> None:
        """Process a reading; None is unknown.

        An inactive rule becomes active once it has been violated for its duration. An active rule
        becomes inactive once its condition has cleared, or the value has been unknown for
        `UNKNOWN_SECONDS`. Neither happens before `held_until`.
        """
        condition = self.rule.condition
        self.is_violated = condition is None or condition.is_met(value)
        if value is not None or self._known_at is None:
            self._known_at = now
        if not self.is_violated:
            self._violated_since = None
        elif self._violated_since is None:
            self._violated_since = now

        if not self.is_active:
            since = self._violated_since
            must_toggle = since is not None and now - since >= self.rule.duration_seconds
        elif condition is None:
            must_toggle = False
        elif value is None:
            must_toggle = now - self._known_at >= UNKNOWN_SECONDS
        else:
            must_toggle = condition.is_cleared(value)
        if must_toggle and now >= self.held_until:
            self._toggle(now)
        self.state = self._state(value, now)

    def restart(self) -> None:
        """Require the whole duration again."""
        self.is_active = False
        self._violated_since = None

    def _toggle(self, now: float) -> None:
        """Switch between active and inactive, and hold a flapping rule once it is on its
        safe side.
        """
        self.is_active = not self.is_active
        if now - self.held_until > self._window_seconds:
            self._hold_seconds = 0.0
        toggles = self._toggles
        toggles.append(now)
        is_frequent = len(toggles) == FLAP_TOGGLES and now - toggles[0] <= self._window_seconds
        if (is_frequent or self._hold_seconds) and self.is_active == self.rule.is_safe_when_active:
            self._hold_seconds = min(HOLD_SECONDS_MAX, 2 * self._hold_seconds or HOLD_SECONDS)
            self.held_until = now + self._hold_seconds

    def _state(self, value: float | None, now: float) -> RuleState:
        if now < self.held_until:
            return RuleState.FLAPPING
        if value is None and self.rule.condition is not None:
            return RuleState.UNKNOWN
        if self.is_active:
            return RuleState.FIRING
        return RuleState.PENDING if self.is_violated else RuleState.OK
