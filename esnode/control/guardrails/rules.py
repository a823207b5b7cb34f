"""Guardrail state machine, shared by all controllers.

Every automatic action, such as throttling a hot GPU or preempting a job, is first *proposed* here
with its *evidence*, the readings that justify it. A controller, called a `feature`, has several
*rules*, and each acts on a *target*, such as one GPU. An approved proposal gets a *ticket*. The
*budget* in this module is a controller's hourly limit on actions, and not a power budget.

`evaluate` runs these checks in order; the first to fail is the skip reason in metrics:

- off: the controller is disabled
- settling: recent agent start, system resume or clock step
- no-evidence: evidence is missing or has an unknown value
- failed-source: the evidence source is failing
- stale: evidence is older than three intervals
- in-progress: the same action is running
- dwell: the condition has not lasted long enough
- cooldown: the rule recently acted (or would have) on this target
- no-effect: three consecutive actions on this target had no effect
- (observe mode returns `DryRun` here, at no cost to the budget)
- paused: this controller or all are paused, or a freeze stops it
- owner: more than one owner would lose GPUs on this node within ten minutes
- budget: the hourly limit is reached; switch to observe mode and raise an alarm

The budget and no-effect states survive restarts, until an operator resumes. On `Execute`, the
caller must write the audit record first, and call `cancel` if that fails.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import field

from cluster.base.structs import dataclass, replace
from esnode.control.guardrails.types import (
    MIGRATION,
    POLICY,
    ActionResult,
    DryRun,
    Evidence,
    Execute,
    Feature,
    Mode,
    Proposal,
    Skip,
    Ticket,
    Verdict,
)

SETTLING_SECONDS = 60.0
INTERVALS_MAX = 3
"""Evidence that is older than this many polling intervals is stale."""
HOUR_SECONDS = 3600.0
OWNER_SECONDS = 600.0
"""After one user has lost a GPU, other users are protected for this long."""
INEFFECTIVE_MAX = 3
GAP_SECONDS = 30.0
"""A longer gap between proposals restarts the dwell timer."""
VERDICT_TTL_SECONDS = 60.0
"""How long a verdict is reported as current."""
REMEMBERED_MAX = 1000
"""The most rule states, and the most verdicts, that are remembered. The oldest are dropped."""

EVERYTHING = ""
"""Pause key that applies to all controllers."""
_STOPPED_BY_FREEZE = (MIGRATION.name, POLICY.name)


_RuleKey = tuple[str, str, str]
"""The controller, the rule and the target."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pause:
    """Who paused enforcement, when and why."""

    reason: str
    by: str
    at_unix_seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class RecentVerdict:
    """The latest verdict on a proposal."""

    proposal: Proposal
    verdict: Verdict
    at_seconds: float
    result: ActionResult | None = None
    """Set once the action has finished."""

    @property
    def word(self) -> str:
        """``do``, ``would``, the skip reason or the result."""
        if self.result is not None:
            return self.result.value
        match self.verdict:
            case Execute():
                return "do"
            case DryRun():
                return "would"
            case Skip(reason=reason):
                return reason


@dataclass(slots=True, eq=False)
class RuleState:
    """State of one rule on one target."""

    since_seconds: float
    """Since when the action has been proposed without a gap."""
    seen_at_seconds: float
    """When it was last proposed."""
    acted_at_seconds: float | None = None
    ineffective_count: int = 0
    """Consecutive actions without effect."""
    ticket: str = ""
    """ID of the action in progress."""


@dataclass(slots=True, eq=False)
class GuardrailState:
    """Guardrail state that survives restarts; see `state_store`."""

    pauses: dict[str, Pause] = field(default_factory=dict)
    tripped: dict[str, str] = field(default_factory=dict)
    """Why each rate-limited controller switched to observe mode."""
    action_times: dict[str, list[float]] = field(default_factory=dict)
    """Action times within the last hour, by controller."""
    rule_states: dict[tuple[str, str, str], RuleState] = field(default_factory=dict)
    owner: str = ""
    """The user who last lost a GPU."""
    owner_at_seconds: float | None = None
    last_number: int = 0
    """The number of the last ticket."""


class Guardrails:
    """Decides whether proposed actions may run. No I/O.

    `evaluate` gives each proposal a verdict. `Execute` carries a ticket, which blocks the same
    action on the same target until its result is recorded or it is cancelled. The executor persists
    the pauses, rate limits and cooldowns; the counters and recent verdicts serve only metrics and
    status.
    """

    def __init__(
        self,
        features: Iterable[Feature],
        modes: Mapping[str, Mode] | None = None,
        *,
        now: float,
        memory: GuardrailState | None = None,
        settling_seconds: float = SETTLING_SECONDS,
        freeze: Callable[[], Pause | None] = lambda: None,
    ) -> None:
        """`freeze` returns the freeze of the node's rack, which `resume` does not end."""
        self.freeze = freeze
        self.features = {feature.name: feature for feature in features}
        self._modes = dict(modes or {})
        self.state = memory or GuardrailState()
        self.actions: Counter[tuple[str, str, str]] = Counter()
        """Keyed by (feature, mode, result), since agent start."""
        self.skipped: Counter[tuple[str, str]] = Counter()
        """(feature, reason)."""
        self._recent_verdicts: dict[_RuleKey, RecentVerdict] = {}
        self._tickets: dict[str, Ticket] = {}
        self._settling_seconds = settling_seconds
        self._settling_until = now + settling_seconds
        self.interrupted: tuple[tuple[str, str], ...] = ()
        """(ticket, target) of actions interrupted by a restart; their results are unknown."""
        for (_, _, target), state in self.state.rule_states.items():
            if state.ticket:
                self.interrupted += ((state.ticket, target),)
                state.ticket = ""

    def configured_mode(self, feature: str) -> Mode:
        """Return the controller's configured mode."""
        return self._modes.get(feature, self.features[feature].default_mode)

    def mode(self, feature: str) -> Mode:
        """Return the effective mode, which is observe if the rate limit tripped."""
        mode = self.configured_mode(feature)
        is_rate_limited = mode is Mode.ENFORCE and feature in self.state.tripped
        return Mode.OBSERVE if is_rate_limited else mode

    def pause_of(self, feature: str) -> Pause | None:
        """Return the pause or freeze that applies to the controller, if any."""
        pause = self.local_pause_of(feature)
        return pause or (self.freeze() if feature in _STOPPED_BY_FREEZE else None)

    def local_pause_of(self, feature: str) -> Pause | None:
        """Like `pause_of`, but without a freeze."""
        return self.state.pauses.get(EVERYTHING) or self.state.pauses.get(feature)

    def pause(self, feature: str, pause: Pause) -> None:
        """Pause a controller or `EVERYTHING`."""
        self.state.pauses[feature] = pause

    def resume(self, feature: str) -> None:
        """Clear the controller's pause, tripped rate limit and no-effect counts."""
        self.state.pauses.pop(feature, None)
        if feature == EVERYTHING:
            self.state.pauses.clear()
        for name in list(self.features):
            if feature in (EVERYTHING, name):
                self.state.tripped.pop(name, None)
        for (name, _, _), state in self.state.rule_states.items():
            if feature in (EVERYTHING, name):
                state.ineffective_count = 0

    def restart_settling(self, now: float) -> None:
        """Restart the settling period after a clock step or suspend."""
        self._settling_until = max(self._settling_until, now + self._settling_seconds)

    def is_settling(self, now: float) -> bool:
        """Whether actions are blocked after a recent start, suspend or clock step."""
        return now < self._settling_until

    def evaluate(self, proposal: Proposal, now: float) -> Verdict:
        """Decide whether the proposal may run now.

        Raises:
            KeyError: the controller is unknown.
        """
        feature = self.features[proposal.feature]
        key = (proposal.feature, proposal.rule, proposal.target)
        state = self._record_proposal(key, now)
        verdict = self._evaluate(feature, proposal, state, now)
        if isinstance(verdict, Skip):
            self.skipped[proposal.feature, verdict.reason] += 1
        elif isinstance(verdict, DryRun):
            state.acted_at_seconds = now
            self.actions[proposal.feature, "observe", "would"] += 1
        shown = self._displayed_verdict(key, proposal, verdict)
        self._remember_verdict(key, RecentVerdict(proposal=proposal, verdict=shown, at_seconds=now))
        return verdict

    def would_refuse(self, feature_name: str, rule: str, target: str, now: float) -> bool:
        """Whether an action would be refused whatever its evidence. Records nothing."""
        feature = self.features[feature_name]
        state = self.state.rule_states.get((feature_name, rule, target))
        return bool(
            self.mode(feature_name) is not Mode.ENFORCE
            or self._check_settling(now)
            or (state and self._check_rule_state(feature, state, now))
            or self._check_pause(feature)
            or self.remaining_count(feature_name, now) <= 0
        )

    def _displayed_verdict(self, key: _RuleKey, proposal: Proposal, verdict: Verdict) -> Verdict:
        """Return the verdict to display. A dry run stays visible during its cooldown."""
        before = self._recent_verdicts.get(key)
        is_in_cooldown = isinstance(verdict, Skip) and verdict.reason == "cooldown"
        if is_in_cooldown and before is not None and isinstance(before.verdict, DryRun):
            return _dry_run(proposal)  # use the current proposal
        return verdict

    def _evaluate(
        self, feature: Feature, proposal: Proposal, state: RuleState, now: float
    ) -> Verdict:
        mode = self.mode(feature.name)
        if mode is Mode.OFF:
            return Skip(reason="off", line=f"{feature.name} is off")
        skip = (
            self._check_settling(now)
            or _check_evidence(proposal.evidence)
            or self._check_rule_state(feature, state, now)
        )
        if skip is not None:
            return skip
        if mode is Mode.OBSERVE:
            return _dry_run(proposal)
        skip = (
            self._check_pause(feature)
            or self._check_owners(proposal, now)
            or self._check_hourly_limit(feature, now)
        )
        return skip or self._issue_ticket(proposal, state, now)

    def _check_settling(self, now: float) -> Skip | None:
        remaining_seconds = self._settling_until - now
        if remaining_seconds <= 0:
            return None
        line = (
            f"waiting another {remaining_seconds:.0f} s after an agent start, system resume or "
            "clock step"
        )
        return Skip(reason="settling", line=line)

    def _check_rule_state(self, feature: Feature, state: RuleState, now: float) -> Skip | None:
        if state.ticket:
            return Skip(reason="in-progress", line=f"already in progress ({state.ticket})")
        lasted = now - state.since_seconds
        if lasted < feature.dwell_seconds:
            line = (
                f"condition has lasted {lasted:.0f} s of the required {feature.dwell_seconds:.0f} s"
            )
            return Skip(reason="dwell", line=line)
        acted = state.acted_at_seconds
        if acted is not None and now - acted < feature.cooldown_seconds:
            remaining_seconds = feature.cooldown_seconds - (now - acted)
            return Skip(
                reason="cooldown", line=f"in cooldown for another {remaining_seconds:.0f} s"
            )
        if state.ineffective_count >= INEFFECTIVE_MAX:
            line = f"disabled for this target after {state.ineffective_count} ineffective attempts"
            return Skip(reason="no-effect", line=line)
        return None

    def _check_pause(self, feature: Feature) -> Skip | None:
        pause = self.pause_of(feature.name)
        if pause is None:
            return None
        return Skip(reason="paused", line=f"paused by '{pause.by}': {pause.reason or 'no reason'}")

    def _check_owners(self, proposal: Proposal, now: float) -> Skip | None:
        """Let only one user lose GPUs within `OWNER_SECONDS`."""
        owner = self.state.owner
        since = self.state.owner_at_seconds
        if len(proposal.gpu_owners) > 1:
            line = f"would take GPUs from {' and '.join(proposal.gpu_owners)} at once"
            return Skip(reason="owner", line=line)
        affects_other_user = proposal.gpu_owners not in ((), (owner,))
        if since is None or not affects_other_user:
            return None
        remaining_seconds = OWNER_SECONDS - (now - since)
        if remaining_seconds <= 0:
            return None
        line = (
            f"{owner} recently lost a GPU on this node; other users are protected for "
            f"{remaining_seconds:.0f} s"
        )
        return Skip(reason="owner", line=line)

    def _check_hourly_limit(self, feature: Feature, now: float) -> Skip | None:
        """Switch the controller to observe mode if it has used up its hourly actions."""
        if self.remaining_count(feature.name, now) > 0:
            return None
        alarm = (
            f"{feature.name} reached its limit of {feature.per_hour_count} actions per hour and "
            "switched to observe mode; find the cause, then run `esnode control resume "
            f"{feature.name}`"
        )
        self.state.tripped[feature.name] = alarm
        return Skip(reason="budget", line="hourly action limit reached", alarm=alarm)

    def _issue_ticket(self, proposal: Proposal, state: RuleState, now: float) -> Execute:
        self.state.last_number += 1
        ticket = Ticket(id=f"act-{self.state.last_number}", proposal=proposal, at_seconds=now)
        state.ticket = ticket.id
        state.acted_at_seconds = now
        self.state.action_times.setdefault(proposal.feature, []).append(now)
        for owner in proposal.gpu_owners:
            self.state.owner = owner
            self.state.owner_at_seconds = now
        self._tickets[ticket.id] = ticket
        return Execute(ticket=ticket)

    def record_result(
        self, ticket: Ticket, result: ActionResult, *, has_effect: bool | None, now: float
    ) -> str:
        """Record a result and return an alarm or "". `has_effect` is None if unknown."""
        state = self._release(ticket)
        self._remember_result(ticket, result, now)
        self.actions[ticket.proposal.feature, "enforce", result.value] += 1
        if state is None:
            return ""
        state.seen_at_seconds = max(state.seen_at_seconds, now)
        if has_effect is True:
            state.ineffective_count = 0
        elif has_effect is False or result is ActionResult.FAILED:
            state.ineffective_count += 1
            if state.ineffective_count == INEFFECTIVE_MAX:
                proposal = ticket.proposal
                return (
                    f"{proposal.feature}: `{proposal.action}` had no effect {INEFFECTIVE_MAX} "
                    f"times on {proposal.target}: disabled for this target until `esnode control "
                    f"resume {proposal.feature}`"
                )
        return ""

    def cancel(self, ticket: Ticket) -> None:
        """Refund a ticket whose action never started because it could not be audited."""
        self._release(ticket)
        feature = ticket.proposal.feature
        spent = self.state.action_times.get(feature, [])
        if ticket.at_seconds in spent:
            spent.remove(ticket.at_seconds)
        self.skipped[feature, "no-audit"] += 1

    def _release(self, ticket: Ticket) -> RuleState | None:
        """End a ticket, and return the state of its rule if that is still remembered."""
        self._tickets.pop(ticket.id, None)
        proposal = ticket.proposal
        state = self.state.rule_states.get((proposal.feature, proposal.rule, proposal.target))
        if state is not None and state.ticket == ticket.id:
            state.ticket = ""
        return state

    def remaining_count(self, feature: str, now: float) -> int:
        """Return the number of actions left in the hourly budget."""
        spent = [at for at in self.state.action_times.get(feature, []) if now - at < HOUR_SECONDS]
        self.state.action_times[feature] = spent
        return max(0, self.features[feature].per_hour_count - len(spent))

    def recent_verdicts(
        self, now: float, *, age_seconds: float = VERDICT_TTL_SECONDS
    ) -> list[RecentVerdict]:
        """Return the latest verdict on each recent proposal, oldest first."""
        return [
            verdict
            for verdict in self._recent_verdicts.values()
            if now - verdict.at_seconds <= age_seconds
        ]

    def _remember_result(self, ticket: Ticket, result: ActionResult, now: float) -> None:
        proposal = ticket.proposal
        key = (proposal.feature, proposal.rule, proposal.target)
        verdict = self._recent_verdicts.get(key)
        if verdict is not None and verdict.verdict == Execute(ticket=ticket):
            self._remember_verdict(key, replace(verdict, result=result, at_seconds=now))

    def _record_proposal(self, key: _RuleKey, now: float) -> RuleState:
        """Return a rule's state, after recording that its action is proposed now."""
        conditions = self.state.rule_states
        state = conditions.pop(key, None)
        if state is None:
            state = RuleState(since_seconds=now, seen_at_seconds=now)
        elif now - state.seen_at_seconds > GAP_SECONDS:
            state.since_seconds = now
        state.seen_at_seconds = now
        conditions[key] = state  # reinsert last for LRU order
        if len(conditions) > REMEMBERED_MAX:
            forgotten = next(iter(conditions))
            del conditions[forgotten]
        return state

    def _remember_verdict(self, key: _RuleKey, verdict: RecentVerdict) -> None:
        self._recent_verdicts.pop(key, None)
        self._recent_verdicts[key] = verdict
        if len(self._recent_verdicts) > REMEMBERED_MAX:
            del self._recent_verdicts[next(iter(self._recent_verdicts))]


def _dry_run(proposal: Proposal) -> DryRun:
    return DryRun(line=f"would {proposal.action}: {proposal.target}")


def _check_evidence(evidence: tuple[Evidence, ...]) -> Skip | None:
    """Return a `Skip` if the evidence is insufficient."""
    if not evidence:
        return Skip(reason="no-evidence", line="the proposal has no evidence")
    for item in evidence:
        if item.is_source_failed:
            return Skip(reason="failed-source", line=f"{item.source} is failing")
        if item.value is None:
            return Skip(reason="no-evidence", line=f"{item.what} is unknown")
        if item.age_seconds > INTERVALS_MAX * item.interval_seconds:
            return Skip(reason="stale", line=f"{item.what} is {item.age_seconds:.0f} s old")
    return None
