"""Decides which of this node's domains are in their fallback. Without evidence, each one is.

A *fallback* is the lower budget that applies while one of a domain's redundant feeds is lost.

The fallback applies unless recent meter readings show every feed carrying load. A node whose agent
is silent, or too old to know fallbacks, would not lower its cap. The other nodes, the *reacting*
ones, *cover* for it by lowering theirs further. A domain is *uncovered* if even that would not
reach the fallback.
"""

from collections.abc import Mapping
from math import inf

from cluster.base.ids import NodeId
from cluster.rack._feeds import BREAKER_RATIO, START_SECONDS, FeedReading, FeedWatch
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.rows import AccountReport
from cluster.rack.units import SHARES_TOTAL, PowerDomainId, watts_of
from esnode.runtime.clock import unix_seconds

_UNCOVERED_REASON = (
    "in advance, because silent or older agents hold more power than the fallback allows"
)


class Fallbacks:
    """The state of each fallback. Nothing is persisted: a new agent starts in the fallback."""

    def __init__(self) -> None:
        self.active: dict[PowerDomainId, tuple[str, int]] = {}
        """Why each applies, and since which Unix time."""
        self.watches: dict[PowerDomainId, FeedWatch] = {}
        self._feeds: dict[PowerDomainId, tuple[str, ...]] = {}
        self._uncovered_seconds: dict[PowerDomainId, float] = {}

    def configure(self, configs: Mapping[PowerDomainId, DomainConfig]) -> None:
        """Start or stop watching feeds."""
        feeds = {
            domain_id: config.fallback.feeds
            for domain_id, config in configs.items()
            if config.fallback
        }
        for domain_id in self._feeds.keys() - feeds.keys():
            for table in (self.active, self.watches, self._uncovered_seconds):
                table.pop(domain_id, None)
        for domain_id, names in feeds.items():
            if names != self._feeds.get(domain_id):
                self.watches[domain_id] = FeedWatch(names)
                self._set_reason(domain_id, "no feed has been read yet")
        self._feeds = feeds

    def update(
        self,
        config: DomainConfig,
        readings: Mapping[str, FeedReading],
        reacting: Mapping[NodeId, AccountReport],
        now: float,
        *,
        is_frozen: bool,
    ) -> None:
        """Decide for one domain. `reacting` has the reports of the nodes that would follow."""
        domain_id = config.domain_id
        reason = self.watches[domain_id].update(readings, now, is_frozen=is_frozen)
        if _can_cover(config, reacting):
            self._uncovered_seconds.pop(domain_id, None)
        else:
            self._uncovered_seconds.setdefault(domain_id, now)
        # Within the breaker's full rating, lowering the caps can wait until a feed is lost.
        is_urgent = config.fallback and config.limit_watts > BREAKER_RATIO * config.fallback.watts
        if not reason and is_urgent and self.is_uncovered(domain_id, now):
            reason = _UNCOVERED_REASON
        self._set_reason(domain_id, reason)

    def is_uncovered(self, domain_id: PowerDomainId, now: float) -> bool:
        """Whether silent or older agents hold more power than the fallback allows."""
        return now - self._uncovered_seconds.get(domain_id, inf) >= START_SECONDS

    def _set_reason(self, domain_id: PowerDomainId, reason: str) -> None:
        """Apply or lift a fallback. One that continues keeps its start time."""
        _, since = self.active.pop(domain_id, ("", int(unix_seconds())))
        if reason:
            self.active[domain_id] = reason, since


def _can_cover(config: DomainConfig, reacting: Mapping[NodeId, AccountReport]) -> bool:
    """Whether the reacting nodes alone could bring the domain within its fallback."""
    if config.fallback is None or not reacting:  # in shadow mode, no node has a ledger
        return True
    reacting_shares = sum(
        report.shares + sum(promise.shares for promise in report.promises if promise.to in reacting)
        for report in reacting.values()
    )
    fixed_watts = watts_of(max(0, SHARES_TOTAL - reacting_shares), config.version.watts)
    return fixed_watts <= config.layout.shared_watts(config.fallback.watts)
