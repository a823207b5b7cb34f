"""A fallback in force: the limit that stands for it, and its part of the power status.

A *fallback* is the lower power budget that applies to a rack or row while one of its redundant
feeds is lost. The agent already enforces *temporary limits*, which are budget reductions with a
start and an end. An active fallback is presented as such a limit, with an end that never comes.
"""

from collections.abc import Iterable, Mapping

from cluster.base.ids import KEY_ID_BYTES, OperatorId
from cluster.base.structs import replace
from cluster.identity.limit_records import LimitAdded, Period, TemporaryLimit
from cluster.power.feeds import FALLBACK_ID
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.fallback import Fallback
from cluster.power.limit_enforcer import LimitCompliance
from cluster.power.limit_schedule import RackLimit
from cluster.power.units import PowerDomainId
from cluster.status.conditions import ConditionKind
from cluster.status.model import NodeState
from esnode.model.documents.fallback import FallbackStatus
from esnode.model.documents.power import DomainStatus
from esnode.model.power_states import SlotState
from esnode.power.report.status_limits import check_caps_within_limit, check_draw_within_limit

_ALWAYS = LimitAdded(rack_watts=(), periods=(Period(1, 2**40),))
"""No wall clock can end a fallback."""
_ALWAYS_AS_MEAN = replace(_ALWAYS, is_mean=True)
ActiveFallbacks = Mapping[PowerDomainId, tuple[str, int]]
"""Why each applies, and since which Unix time."""


class _FallbackLimit(TemporaryLimit):
    """A fallback in the form of a temporary limit, so that the same code enforces both."""

    @property
    def id(self) -> str:
        return FALLBACK_ID


def fallback_limits(config: DomainConfig | None, active: ActiveFallbacks) -> tuple[RackLimit, ...]:
    """Return a domain's fallback as a limit, if it applies and is lower than the caps may be."""
    if config is None or (fallback := config.fallback) is None:
        return ()
    reason, since_unix_seconds = _state_of(config, fallback, active)
    bounds_caps = fallback.caps_watts < config.limit_watts
    if not reason or not (bounds_caps or fallback.watts < config.budget_watts):
        return ()
    # A breaker without a lower continuous rating needs no feedback on the mean.
    is_mean = fallback.watts < fallback.caps_watts
    limit = _FallbackLimit(
        hash=b"",
        terms=_ALWAYS_AS_MEAN if is_mean else _ALWAYS,
        signed_by=OperatorId(bytes(KEY_ID_BYTES)),
        operator_name="",
        written_unix_seconds=since_unix_seconds,
    )
    peak_watts = fallback.peak_watts if is_mean and bounds_caps else None
    return (RackLimit(limit=limit, watts=fallback.watts, peak_watts=peak_watts),)


def _state_of(config: DomainConfig, fallback: Fallback, active: ActiveFallbacks) -> tuple[str, int]:
    """Return why a fallback applies, and since when. Gossip names only a circuit's owner."""
    return active.get(config.domain_id) or active.get(fallback.follows or config.domain_id, ("", 0))


def gossiped_fallbacks(states: Iterable[NodeState]) -> ActiveFallbacks:
    """Return the fallbacks that any of these nodes reports as a condition."""
    active = {}
    for state in states:
        for condition in state.conditions:
            if condition.kind == ConditionKind.POWER_FALLBACK:
                active[PowerDomainId(condition.subject)] = (
                    condition.cause or "see `esnode cluster alerts`",
                    condition.since_unix_seconds or 0,
                )
    return active


def describe_fallback(
    config: DomainConfig,
    active: ActiveFallbacks,
    domain: DomainStatus,
    compliance: LimitCompliance | None,
    draw_watts: int | None = None,
) -> FallbackStatus | None:
    """Describe a domain's fallback; None if it has none."""
    if (fallback := config.fallback) is None:
        return None
    reason, _ = _state_of(config, fallback, active)
    is_met = are_caps_met = None
    cause = ""
    # A fallback below the floors can never be met, which is worth showing before it applies.
    if fallback.watts < config.layout.lowest_budget_watts:
        is_met, cause = check_caps_within_limit(fallback.watts, config, domain, compliance)
        are_caps_met = is_met
    elif reason:
        are_caps_met, cause = _check_caps(config, fallback, domain, compliance)
        is_met = are_caps_met
        if are_caps_met and fallback.watts < min(fallback.caps_watts, config.budget_watts):
            is_met, cause = check_caps_within_limit(fallback.watts, config, domain, compliance)
            if not is_met:
                is_met, cause = check_draw_within_limit(fallback.watts, domain, draw_watts)
    return {
        "watts": fallback.watts,
        "peak_watts": fallback.peak_watts if fallback.peak_watts > fallback.watts else None,
        "feeds": list(fallback.feeds),
        "is_active": bool(reason),
        "reason": reason,
        "is_met": is_met,
        "are_caps_met": are_caps_met,
        "cause": cause,
    }


def withdraw_if_unwatched(
    fallback: FallbackStatus, rack: DomainStatus, circuits: Iterable[DomainConfig]
) -> None:
    """Make a rack's fallback unknown if a circuit's mean is due, and no agent on it runs."""
    enforcing = {slot["node_id"] for slot in rack["slots"] if slot["state"] == SlotState.ENFORCING}
    for circuit in circuits:
        if circuit.fallback and enforcing.isdisjoint(node.hex() for node in circuit.holders):
            fallback["is_met"] = None
            fallback["cause"] = f"no agent on {circuit.domain_id} reports its draw"
            return


def _check_caps(
    config: DomainConfig,
    fallback: Fallback,
    domain: DomainStatus,
    compliance: LimitCompliance | None,
) -> tuple[bool | None, str]:
    is_within_budget = fallback.restores_rating and config.limit_watts <= fallback.caps_watts
    if is_within_budget and domain["grade"] != "C":
        return True, ""  # the ledger proves it, also for a silent node
    return check_caps_within_limit(fallback.caps_watts, config, domain, compliance)
