"""Applies temporary limits to one node's shares, and covers for peers that have not.

A limit lowers the value of every share, as a budget cut does. A node confirms it by reporting the
current budget version with the lower watts. Watts here are shared watts: above margin and floors.

* Before a start, every node lowers its cap. Those that have not confirmed shortly before the start
  count at the value of their last budget, and the others lower the value of their own shares.
* At an end, a node reports the higher value first and raises its cap later. If its clock is ahead,
  its peers therefore cover for it in time.
* A limit on the mean leaves the shares alone. It takes the place of a continuous budget.
"""

from collections import deque
from collections.abc import Mapping, Sequence
from statistics import median_high
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.rack._feeds import FALLBACK_ID
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.ledger.state import LedgerState
from cluster.rack.limit_schedule import RackLimit, is_held_as_mean, levels
from cluster.rack.rebalancing import GRACE_SECONDS, Rebalancer, holdings
from cluster.rack.rows import AccountReport
from cluster.rack.units import SHARES_TOTAL

_EARLY_SECONDS = 5.0
"""Caps have settled this long before a start, which allows for meter lag and small clock errors."""
_REPORT_SECONDS = 4.0
"""Time for a report to reach the peers despite losses, and for their next tick."""
_SKEW_SECONDS = 1.5
"""A peer may report the end of a limit this much earlier without being covered."""
_COVER_STEPS = 200
"""Coverage is rounded to this many steps, so that it does not follow every transfer."""
_MISSING_SAMPLES = 5


class LimitCompliance(NamedTuple):
    """What the peers' reports prove about the rack's caps under a limit."""

    bound_watts: int
    """The most that the caps can total above the floors."""
    unconfirmed: frozenset[NodeId]

    def is_within(self, shared_watts: int) -> bool:
        """Whether the caps are proven to be within a limit that leaves this much to share."""
        return self.bound_watts <= shared_watts


class LimitEnforcer:
    """Decides the shared watts at which this node values its shares."""

    def __init__(self, rebalancer: Rebalancer, settle_seconds: float) -> None:
        self._rebalancer = rebalancer
        self._settle_seconds = settle_seconds
        self._limits: Sequence[RackLimit] = ()
        self._unix_offset = 0.0
        self._received_seconds = 0.0
        self._required: Mapping[str, int] = {}
        self._required_seconds = 0.0
        """When the limits in force last changed. An earlier confirmation may have run out."""
        self._recent: deque[tuple[float, int]] = deque()
        """Until when each recent level holds, ascending in both time and watts."""
        self._missing_shares: deque[int] = deque(maxlen=_MISSING_SAMPLES)
        """The shares that recent rounds of reports did not show, since `_reporters` changed."""
        self._reporters: object = None
        self.announced_watts: int | None = None
        """The level that this node is going to enforce; None if no limit applies."""
        self.mean_watts: int | None = None
        """The rack's lowest limit on the mean draw, floors included; None if none applies."""
        self.compliance: LimitCompliance | None = None
        """None unless a limit is in force, about to be, or has just ended."""
        self.is_fallback = False
        """Whether the lowest limit is, or last was, the fallback for a lost feed."""
        self.is_covering = False
        """Whether the level already compensates for every node on an older budget."""

    @property
    def enforced_watts(self) -> int | None:
        """The value of all shares on this node; None if only the budget applies."""
        return self._recent[0][1] if self._recent else None

    @property
    def is_idle(self) -> bool:
        """Whether there is nothing to enforce or to lift."""
        return not self._limits and not self._recent and self.mean_watts is None

    def set_limits(self, limits: Sequence[RackLimit], unix_seconds: float, now: float) -> None:
        """Replace the limits and the reading of the wall clock."""
        if limits != self._limits:
            self._limits = limits
            self._received_seconds = now
        self._unix_offset = unix_seconds - now

    def update(
        self, config: DomainConfig, state: LedgerState, own: AccountReport | None, now: float
    ) -> None:
        """Recompute the levels. Without `own`, peers have had no time to report."""
        time = now + self._unix_offset
        cover_lead = self._settle_seconds + _EARLY_SECONDS
        lead = cover_lead + self._settle_seconds + _REPORT_SECONDS
        coming = levels(self._limits, config.budget_watts, time, time + lead)
        required = levels(
            self._limits, config.budget_watts, time + _SKEW_SECONDS, time + cover_lead
        )
        self.mean_watts = None
        if is_held_as_mean(self._limits, config.budget_watts, time, time + lead):
            self.mean_watts = min(coming.values(), default=None)
            coming = {}
            required = {}
        if coming:
            self.is_fallback = coming.get(FALLBACK_ID) == min(coming.values())
        if required != self._required:
            self._required = required
            self._required_seconds = now
        self.is_covering = False
        level = _shared_watts(config, coming)
        required_watts = _shared_watts(config, required)
        if level is not None and required_watts is not None and own is not None:
            level = min(level, self._cover(config, state, own, required_watts, now))
        self.announced_watts, recent = level, self._recent
        if level is not None:
            while recent and recent[-1][1] >= level:
                recent.pop()
            recent.append((now + self._settle_seconds + _REPORT_SECONDS + 1, level))
        while recent and recent[0][0] < now:
            recent.popleft()
        if own is None or not recent:
            self.compliance = None

    def _cover(
        self, config: DomainConfig, state: LedgerState, own: AccountReport, watts: int, now: float
    ) -> int:
        """Update `compliance`, and return the level at which the rack stays within `watts`."""
        rows = {own.node_id: own}
        live = {own.node_id: own.version}
        worst = watts
        for node_id in state.members:
            if node_id == own.node_id:
                continue
            row = self._rebalancer.row(node_id)
            age = self._rebalancer.age_seconds(node_id, now)
            if row is None or age is None or row.epoch != own.epoch or not row.version.sequence:
                worst = max(worst, self._rebalancer.highest_budget_watts(node_id, config.budgets))
            elif age < _REPORT_SECONDS:
                rows[node_id] = row
                live[node_id] = row.version
            elif row.version.watts <= watts and now - age >= self._required_seconds:
                rows[node_id] = row  # silent, but it confirmed these limits
            else:
                highest = self._rebalancer.highest_budget_watts(node_id, config.budgets)
                worst = max(worst, row.version.watts, highest)
        shares = holdings(rows, own.node_id, state.last_in)
        values = {node_id: live[node_id].watts if node_id in live else watts for node_id in rows}
        confirmed = {node_id for node_id in rows if values[node_id] <= watts}
        shares[max(rows, key=values.__getitem__)] += self._moving_shares(rows, confirmed, shares)
        unaccounted = worst * max(0, SHARES_TOTAL - sum(shares.values()))
        self.compliance = LimitCompliance(
            (unaccounted + sum(shares[node] * values[node] for node in rows)) // SHARES_TOTAL,
            frozenset(state.members).difference(confirmed),
        )
        grace_seconds = GRACE_SECONDS + max(0.0, self._settle_seconds - 1)
        self.is_covering = now - self._received_seconds >= grace_seconds
        covering = {
            node_id
            for node_id in live
            if node_id in confirmed or node_id == own.node_id or not self.is_covering
        }
        held = sum(shares[node_id] for node_id in covering)
        if not held or (worst == watts and confirmed.issuperset(rows.keys() - covering)):
            return watts
        fixed = unaccounted + sum(shares[node] * values[node] for node in rows.keys() - covering)
        level = (watts * SHARES_TOTAL - fixed) // held
        step = max(1, watts // _COVER_STEPS)
        return max(0, level - level % step)

    def _moving_shares(
        self,
        rows: Mapping[NodeId, AccountReport],
        confirmed: set[NodeId],
        shares: Mapping[NodeId, int],
    ) -> int:
        """Return the shares that are missing only because a recipient's report is the older one.

        Nodes that have confirmed a limit trade only with each other. While the same nodes report
        and promise no more to the rest, a brief rise in missing shares is such a transfer.
        """
        promised = [one for row in rows.values() for one in row.promises if one.to not in rows]
        reporters = confirmed, promised, self._required_seconds
        if reporters != self._reporters or confirmed != rows.keys():
            self._reporters = reporters if confirmed == rows.keys() else None
            self._missing_shares.clear()
        self._missing_shares.append(missing := max(0, SHARES_TOTAL - sum(shares.values())))
        return max(0, missing - median_high(self._missing_shares))


def _shared_watts(config: DomainConfig, by_limit: Mapping[str, int]) -> int | None:
    return config.layout.shared_watts(min(by_limit.values())) if by_limit else None
