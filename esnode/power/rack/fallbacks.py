"""Decides which of this node's domains are in their fallback. Without evidence, each one is.

The fallback applies unless recent meter readings show every feed carrying load. A node whose agent
is silent, or too old to know fallbacks, would not lower its cap. The other nodes, the *reacting*
ones, *cover* for it by lowering theirs further. A domain is *uncovered* if even that would not
reach the fallback.

A fallback that restores a breaker's ratings needs more evidence: at most one member may be silent,
and each must be able to react and have all its power supplies. Its circuits follow the decision for
the rack or busway.
"""

from collections.abc import Collection, Mapping
from math import inf
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.power.feeds import BREAKER_RATIO, START_SECONDS, FeedReading, FeedWatch
from cluster.power.highest_draw import Maxima, highest_draw_watts
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.rebalancing import ROW_ALIVE_SECONDS
from cluster.power.rows import AccountReport
from cluster.power.units import SHARES_TOTAL, PowerDomainId, watts_of
from esnode.base.clock import unix_seconds
from esnode.base.inputs.errors import shortened_list
from esnode.model.releases import OLDEST_SUPPORTED_VERSION

_UNCOVERED_REASON = (
    "in advance, because silent or older agents hold more power than the fallback allows"
)


class Member(NamedTuple):
    """What this node knows about a member of a domain."""

    node_id: NodeId
    name: str
    is_reporting: bool
    is_older: bool
    has_supply_fault: bool


class Fallbacks:
    """The state of each fallback. Nothing is persisted: a new agent starts in the fallback."""

    def __init__(self) -> None:
        self.active: dict[PowerDomainId, tuple[str, int]] = {}
        """Why each applies, and since which Unix time."""
        self.watches: dict[PowerDomainId, FeedWatch] = {}
        """Of the domains that follow no other."""
        self.owners: dict[PowerDomainId, PowerDomainId] = {}
        """The domain that each of the others follows."""
        self._feeds: dict[PowerDomainId, tuple[str, ...]] = {}
        self._uncovered_seconds: dict[PowerDomainId, float] = {}
        self._first_seconds: dict[PowerDomainId, float] = {}
        self._joined_seconds: dict[PowerDomainId, dict[NodeId, float]] = {}
        """When each member joined; -inf for those that were members from the start."""

    def configure(self, configs: Mapping[PowerDomainId, DomainConfig]) -> None:
        """Start or stop watching feeds."""
        fallbacks = {key: config.fallback for key, config in configs.items() if config.fallback}
        self.owners = {key: one.follows for key, one in fallbacks.items() if one.follows}
        watched = {key: one for key, one in fallbacks.items() if key not in self.owners}
        for domain_id in self._feeds.keys() - watched.keys():
            for table in (
                self.watches,
                self._uncovered_seconds,
                self._first_seconds,
                self._joined_seconds,
            ):
                table.pop(domain_id, None)
        for domain_id in self.active.keys() - fallbacks.keys():
            del self.active[domain_id]
        for domain_id, fallback in watched.items():
            # A change of the watts alone keeps the watch, which may remember a recent failure.
            if fallback.feeds != self._feeds.get(domain_id):
                self.watches[domain_id] = FeedWatch(fallback.feeds)
                self._set_reason(domain_id, "no feed has been read yet")
            watts = fallback.watts if fallback.restores_rating else inf
            self.watches[domain_id].continuous_watts = watts
        self._feeds = {key: fallback.feeds for key, fallback in watched.items()}
        self._follow_owners()

    def update(
        self,
        config: DomainConfig,
        readings: Mapping[str, FeedReading],
        reacting: Mapping[NodeId, AccountReport],
        now: float,
        *,
        is_frozen: bool,
        members: Collection[Member] = (),
        rehearsal_id: str | None = None,
        maxima: Maxima | None = None,
    ) -> None:
        """Decide for one domain. `reacting` has the reports of the nodes that would follow."""
        domain_id = config.domain_id
        fallback = config.fallback
        assert fallback is not None
        self._first_seconds.setdefault(domain_id, now)
        reason = self.watches[domain_id].update(readings, now, is_frozen=is_frozen)
        if _can_cover(config, reacting, maxima or {}):
            self._uncovered_seconds.pop(domain_id, None)
        else:
            self._uncovered_seconds.setdefault(domain_id, now)
        # Within the breaker's full rating, lowering the caps can wait until a feed is lost.
        is_urgent = config.limit_watts > BREAKER_RATIO * fallback.watts
        if fallback.restores_rating:
            problem = self._member_problem(domain_id, members, now)
            reason = reason or problem
        elif not reason and is_urgent and self.is_uncovered(domain_id, now):
            reason = _UNCOVERED_REASON
        if not reason and rehearsal_id:
            reason = f"limit {rehearsal_id} rehearses a lost feed"
        self._set_reason(domain_id, reason)
        self._follow_owners()

    def is_uncovered(self, domain_id: PowerDomainId, now: float) -> bool:
        """Whether silent or older agents hold more power than the fallback allows."""
        return now - self._uncovered_seconds.get(domain_id, inf) >= START_SECONDS

    def is_starting(self, domain_id: PowerDomainId, now: float) -> bool:
        """Whether the fallback may apply only because the agent has not heard enough yet."""
        owner = self.owners.get(domain_id, domain_id)
        if (watch := self.watches.get(owner)) is None:
            return False
        is_new = now - self._first_seconds.get(owner, now) < START_SECONDS
        return watch.is_starting or (is_new and owner in self._joined_seconds)

    def _member_problem(
        self, domain_id: PowerDomainId, members: Collection[Member], now: float
    ) -> str:
        """Return why the members do not allow more than the breakers' ratings; else empty."""
        known = self._joined_seconds.get(domain_id)
        joined = self._joined_seconds[domain_id] = {
            member.node_id: -inf if known is None else known.get(member.node_id, now)
            for member in members
        }
        # A new member holds no shares before its first report.
        settled = [one for one in members if now - joined[one.node_id] > ROW_ALIVE_SECONDS]
        # No node holds more than its peers can cover after a lost feed, so one may be silent.
        if len(names := [one.name for one in settled if not one.is_reporting]) > 1:
            return f"no report from the agents of {shortened_list(names)}"
        if names := [one.name for one in members if one.is_older]:
            return f"the agent of {shortened_list(names)} is older than {OLDEST_SUPPORTED_VERSION}"
        if names := [one.name for one in members if one.has_supply_fault]:
            return f"a power supply of {shortened_list(names)} has failed or is missing"
        return ""

    def _follow_owners(self) -> None:
        for domain_id, owner in self.owners.items():
            reason, _ = self.active.get(owner, ("", 0))
            if owner not in self.watches:
                reason = f"{owner} has no fallback; run `esnode power site apply`"
            self._set_reason(domain_id, reason)

    def _set_reason(self, domain_id: PowerDomainId, reason: str) -> None:
        """Apply or lift a fallback. One that continues keeps its start time."""
        _, since = self.active.pop(domain_id, ("", int(unix_seconds())))
        if reason:
            self.active[domain_id] = reason, since


def _can_cover(
    config: DomainConfig, reacting: Mapping[NodeId, AccountReport], maxima: Maxima
) -> bool:
    """Whether the reacting nodes alone could bring the domain within its fallback."""
    if config.fallback is None or not reacting:  # in shadow mode, no node has a ledger
        return True
    reacting_shares = sum(
        report.shares + sum(promise.shares for promise in report.promises if promise.to in reacting)
        for report in reacting.values()
    )
    held_watts = watts_of(max(0, SHARES_TOTAL - reacting_shares), config.version.watts)
    absent = set(config.holders).difference(reacting)
    fixed_watts = highest_draw_watts(held_watts, absent, maxima, config.slots, config.portions)
    return fixed_watts <= config.layout.shared_watts(config.fallback.watts)
