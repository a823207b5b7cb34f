"""A fallback in force: the limit that stands for it, and its part of the power status.

A *fallback* is the lower power budget that applies to a rack or row while one of its redundant
feeds is lost. The agent already enforces *temporary limits*, which are budget reductions with a
start and an end. An active fallback is presented as such a limit, with an end that never comes.
"""

from collections.abc import Iterable, Mapping

from cluster.base.ids import KEY_ID_BYTES, OperatorId
from cluster.identity.limit_records import LimitAdded, Period, TemporaryLimit
from cluster.rack._feeds import FALLBACK_ID
from cluster.rack.conditions import ConditionKind
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.limit_enforcer import LimitCompliance
from cluster.rack.limit_schedule import RackLimit
from cluster.rack.model import NodeState
from cluster.rack.units import PowerDomainId
from esnode.power.report.status_limits import check_caps_within_limit
from esnode.readings.schemas._fallback import FallbackStatus
from esnode.readings.schemas.power import DomainStatus

_ALWAYS = LimitAdded(rack_watts=(), periods=(Period(1, 2**40),))
"""No wall clock can end a fallback."""
ActiveFallbacks = Mapping[PowerDomainId, tuple[str, int]]
"""Why each applies, and since which Unix time."""


class _FallbackLimit(TemporaryLimit):
    """A fallback in the form of a temporary limit, so that the same code enforces both."""

    @property
    def id(self) -> str:
        return FALLBACK_ID


def fallback_limits(config: DomainConfig | None, active: ActiveFallbacks) -> tuple[RackLimit, ...]:
    """Return a domain's fallback as a limit, if it applies and is lower than the caps may be."""
    if config is None or config.fallback is None or config.domain_id not in active:
        return ()
    if config.fallback.watts >= config.limit_watts:
        return ()
    _, since_unix_seconds = active[config.domain_id]
    limit = _FallbackLimit(
        hash=b"",
        terms=_ALWAYS,
        signed_by=OperatorId(bytes(KEY_ID_BYTES)),
        operator_name="",
        written_unix_seconds=since_unix_seconds,
    )
    return (RackLimit(limit=limit, watts=config.fallback.watts),)


def gossiped_fallbacks(states: Iterable[NodeState]) -> ActiveFallbacks:
    """Return the fallbacks that any of these nodes reports as a condition."""
    active = {}
    for state in states:
        for condition in state.conditions:
            if condition.kind == ConditionKind.POWER_FALLBACK:
                # The message is text for people. The reason follows the fallback's watts.
                _, _, reason = condition.message.partition(" W: ")
                active[PowerDomainId(condition.subject)] = (
                    reason or "see `esnode cluster alerts`",
                    condition.since_unix_seconds or 0,
                )
    return active


def describe_fallback(
    config: DomainConfig,
    active: ActiveFallbacks,
    domain: DomainStatus,
    compliance: LimitCompliance | None,
) -> FallbackStatus | None:
    """Describe a domain's fallback; None if it has none."""
    if config.fallback is None:
        return None
    watts, feeds = config.fallback
    reason, _ = active.get(config.domain_id, ("", 0))
    is_met = None
    cause = ""
    # A fallback below the floors can never be met, which is worth showing before it applies.
    if reason or watts < config.layout.lowest_budget_watts:
        is_met, cause = check_caps_within_limit(watts, config, domain, compliance)
    return {
        "watts": watts,
        "feeds": list(feeds),
        "is_active": bool(reason),
        "reason": reason,
        "is_met": is_met,
        "cause": cause,
    }
