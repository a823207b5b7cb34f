"""Applies temporary limits to one node's shares, and covers for peers that have not.

A *temporary limit* lowers a power budget for a period, for example during a demand-response event.
Each node holds *shares*, fractions of the budget above all fixed floors, and a limit makes every
share worth less. A `row` is a node's report of its shares and of the budget that it applies.

Terms:

- A *level* is what all shares together are worth, in shared watts: above margin and floors. A limit
  lowers the level, as a budget cut does.
- A node *confirms* a limit by reporting the current budget version with the lower watts, once its
  hardware has settled.
- A node *covers* for peers that have not confirmed by lowering its own level further.

Invariant: while a limit on the caps is in force, the shares, each valued at the level that its
holder may be using, total at most the limit, as far as the covering nodes hold enough shares to
make room. A limit that arrives too late for the timeline below is met only after a grace period and
the time to settle.

The timeline of a limit:

1. Before the start, every node lowers its level. It allows time to settle and to confirm, and then
   for its peers to cover and to settle.
2. Shortly before the start, a node that has not confirmed counts at the level of its last budget,
   and the others cover for it.
3. At the end, a node *announces* the higher level first, and *enforces* it later. If its clock is
   ahead, its peers therefore cover for it in time.

A limit on the mean leaves the shares alone. It takes the place of a continuous budget. But while a
limit on the caps is in effect too, every limit bounds the caps. A limit on the mean can have a
*peak*, which lowers the level like a limit on the caps, while feedback goes on holding the mean.
"""

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from math import ceil, inf
from statistics import median_high
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.power.feeds import FALLBACK_ID
from cluster.power.highest_draw import highest_draw_watts
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.state import LedgerState
from cluster.power.limit_schedule import RackLimit, cap_levels, is_held_as_mean, levels
from cluster.power.rebalancing import GRACE_SECONDS, Rebalancer, holdings
from cluster.power.rows import AccountReport
from cluster.power.units import SHARES_TOTAL, watts_of

EARLY_SECONDS = 5.0
"""Caps have settled this long before a start, which allows for meter lag and small clock errors."""
_REPORT_SECONDS = 4.0
"""Time for a report to reach the peers despite losses, and for their next tick."""
_SKEW_SECONDS = 1.5
"""A peer may report the end of a limit this much earlier without being covered."""
_COVER_STEPS = 200
"""Coverage is rounded to this many steps, so that it does not follow every transfer."""
_MISSING_SAMPLES = 5
"""Rounds of reports in the median that separates a brief gap from shares that stay missing."""


class LimitCompliance(NamedTuple):
    """What the peers' reports prove about the rack's caps under a limit."""

    bound_watts: int
    """The most that the caps can total above the floors."""
    unconfirmed: frozenset[NodeId]

    def is_within(self, shared_watts: int) -> bool:
        """Whether the caps are proven to be within a limit that leaves this much to share."""
        return self.bound_watts <= shared_watts


class _HeldLevel(NamedTuple):
    """A level that this node has announced, and may not exceed until the given time."""

    until: float
    watts: int


class LimitEnforcer:
    """Decides the level at which this node values its shares.

    `update` computes `announced_watts` from the limits and the peers' reports. `enforced_watts` is
    the lowest level of the last few seconds, so it falls at once and rises late. The caller passes
    both to the ledger.
    """

    def __init__(self, rebalancer: Rebalancer, settle_seconds: float) -> None:
        self._rebalancer = rebalancer
        self._settle_seconds = settle_seconds
        self._limits: Sequence[RackLimit] = ()
        self._unix_offset = 0.0
        self._received_seconds = 0.0
        """When the list of limits last changed."""
        self._required: Mapping[str, int] = {}
        """The watts of each limit that the whole domain must meet by now, by limit ID."""
        self._required_seconds = 0.0
        """When the limits in force last changed. An earlier confirmation may have run out."""
        self._held_levels: deque[_HeldLevel] = deque()
        """Ascending in both time and watts, so the first is the lowest."""
        self._missing_shares: deque[int] = deque(maxlen=_MISSING_SAMPLES)
        """The shares that recent rounds of reports did not show, since `_reporters` changed."""
        self._reporters: object = None
        """The circumstances of those rounds, for comparison only."""
        self._unconfirmed_holdings: object = None
        """The shares of the live nodes that have not confirmed, for comparison only."""
        self._unconfirmed_seconds = 0.0
        """When those holdings last changed."""
        self.announced_watts: int | None = None
        """The level that this node is going to enforce; None if no limit applies."""
        self.mean_watts: int | None = None
        """The rack's lowest limit on the mean draw, floors included.

        None if there is none, or if it bounds the caps instead.
        """
        self.peak_level_watts: int | None = None
        """The level of that limit's peak, before any coverage; None without one."""
        self.is_strict = False
        """Whether a limit on the caps holds the level, which suspends the feedback on the mean."""
        self._strict_until_seconds = -inf
        self.compliance: LimitCompliance | None = None
        """None unless a limit is in force, about to be, or has just ended."""
        self.is_fallback = False
        """Whether the lowest limit is, or last was, the fallback for a lost feed."""
        self.fallback_since_seconds = inf
        """Since when the fallback has applied without a break; infinity while it is lifted."""
        self.is_covering = False
        """Whether the grace period is over, so that the level covers as far as the shares allow."""

    @property
    def enforced_watts(self) -> int | None:
        """The value of all shares on this node; None if only the budget applies."""
        return self._held_levels[0].watts if self._held_levels else None

    @property
    def is_idle(self) -> bool:
        """Whether there is nothing to enforce or to lift."""
        return not self._limits and not self._held_levels and self.mean_watts is None

    def set_limits(self, limits: Sequence[RackLimit], unix_seconds: float, now: float) -> None:
        """Replace the limits and the reading of the wall clock."""
        if limits != self._limits:
            self._limits = limits
            self._received_seconds = now
        self._unix_offset = unix_seconds - now
        has_fallback = any(rack_limit.limit.id == FALLBACK_ID for rack_limit in limits)
        self.fallback_since_seconds = min(self.fallback_since_seconds, now) if has_fallback else inf

    def update(
        self, config: DomainConfig, state: LedgerState, own_row: AccountReport | None, now: float
    ) -> None:
        """Recompute the levels. Without `own_row`, peers have had no time to report."""
        upcoming, required = self._limits_ahead(config, now)
        if required != self._required:
            self._required = required
            self._required_seconds = now

        self.is_covering = False
        level = _shared_watts(config, upcoming)
        self.peak_level_watts = None if self.mean_watts is None else level
        required_level = _shared_watts(config, required)
        if level is not None and required_level is not None and own_row is not None:
            level = min(level, self._cover(config, state, own_row, required_level, now))
        self.announced_watts = level
        self._hold_level(level, now)
        if own_row is None or not self._held_levels:
            self.compliance = None

    def _limits_ahead(
        self, config: DomainConfig, now: float
    ) -> tuple[dict[str, int], dict[str, int]]:
        """Return the watts of the upcoming and of the required limits, and set `mean_watts`.

        This node must lower its own level for an *upcoming* limit. A *required* limit is so close
        that the node must also cover for its peers.
        """
        unix_seconds = now + self._unix_offset
        required_lead_seconds = self._settle_seconds + EARLY_SECONDS
        upcoming_lead_seconds = required_lead_seconds + self._settle_seconds + _REPORT_SECONDS
        limits = self._limits
        budget_watts = config.budget_watts

        upcoming = levels(limits, budget_watts, unix_seconds, unix_seconds + upcoming_lead_seconds)
        if upcoming:
            self.is_fallback = upcoming.get(FALLBACK_ID) == min(upcoming.values())
        if is_held_as_mean(
            limits, budget_watts, unix_seconds, unix_seconds + upcoming_lead_seconds
        ):
            self.mean_watts = min(upcoming.values(), default=None)
            peaks = cap_levels(limits, budget_watts, unix_seconds, unix_seconds)
            return peaks, peaks
        self.mean_watts = None
        required = levels(
            limits, budget_watts, unix_seconds + _SKEW_SECONDS, unix_seconds + required_lead_seconds
        )
        return upcoming, required

    def _hold_level(self, level: int | None, now: float) -> None:
        """Keep a level in force until peers have had time to learn of a higher one and to cover."""
        held = self._held_levels
        if level is not None:
            while held and held[-1].watts >= level:
                held.pop()  # the new level is lower, and lasts longer
            held.append(_HeldLevel(now + self._settle_seconds + _REPORT_SECONDS + 1, level))
            if self.mean_watts is None:
                self._strict_until_seconds = held[-1].until
        while held and held[0].until < now:
            held.popleft()
        self.is_strict = now <= self._strict_until_seconds

    def _cover(
        self,
        config: DomainConfig,
        state: LedgerState,
        own: AccountReport,
        required_level: int,
        now: float,
    ) -> int:
        """Update `compliance`, and return the level at which the domain meets `required_level`."""
        rows, live_levels, worst_level = self._survey_peers(config, state, own, required_level, now)
        node_levels = {node: live_levels.get(node, required_level) for node in rows}
        confirmed = {node for node in rows if node_levels[node] <= required_level}
        shares = holdings(rows, own.node_id, state.last_in)
        # The holder of shares in transit is unknown, so they count at the highest reported level.
        # They are recognized only once all reporting nodes have confirmed. Until then, they count
        # as unreported, at the worst level of the silent nodes.
        highest_node = max(rows, key=node_levels.__getitem__)
        shares[highest_node] += self._moving_shares(rows, confirmed, shares)

        # A value is shares times a level. Dividing it by `SHARES_TOTAL` gives watts.
        def value_of(nodes: Iterable[NodeId]) -> int:
            return sum(shares[node] * node_levels[node] for node in nodes)

        unreported_shares = max(0, SHARES_TOTAL - sum(shares.values()))
        if unreported_shares and self._required.keys() == {FALLBACK_ID}:
            # A running agent applies a fallback by itself, whatever hardware it has by now.
            drawn_watts = highest_draw_watts(
                watts_of(unreported_shares, worst_level) + 1,
                set(state.members).difference(rows),
                self._rebalancer.maxima,
                config.slots,
                config.portions,
            )
            drawn_level = ceil(drawn_watts * SHARES_TOTAL / unreported_shares)
            worst_level = max(required_level, min(worst_level, drawn_level))
        unreported_value = worst_level * unreported_shares
        # The proof must also allow for a live node that already uses them at a higher level.
        proof_level = worst_level
        if self._may_have_received({node: shares[node] for node in rows.keys() - confirmed}, now):
            proof_level = max(worst_level, node_levels[highest_node])
        self.compliance = LimitCompliance(
            bound_watts=(proof_level * unreported_shares + value_of(rows)) // SHARES_TOTAL,
            unconfirmed=frozenset(state.members).difference(confirmed),
        )

        # During the grace period after a new limit, every live node is expected to do its part.
        grace_seconds = GRACE_SECONDS + max(0.0, self._settle_seconds - 1)
        self.is_covering = now - self._received_seconds >= grace_seconds
        covering = {
            node
            for node in live_levels
            if node in confirmed or node == own.node_id or not self.is_covering
        }
        others = rows.keys() - covering
        covering_shares = sum(shares[node] for node in covering)
        if not covering_shares or (worst_level == required_level and others <= confirmed):
            return required_level

        # The covering nodes divide what the others leave of the limit.
        remaining_value = required_level * SHARES_TOTAL - unreported_value - value_of(others)
        level = remaining_value // covering_shares
        step = max(1, required_level // _COVER_STEPS)
        return max(0, level - level % step)

    def _survey_peers(
        self,
        config: DomainConfig,
        state: LedgerState,
        own: AccountReport,
        required_level: int,
        now: float,
    ) -> tuple[dict[NodeId, AccountReport], dict[NodeId, int], int]:
        """Return the usable reports, the live nodes' levels, and the worst level of all others."""
        rows = {own.node_id: own}
        # A report's version carries the level that its node has announced.
        live_levels = {own.node_id: own.version.watts}
        worst_level = required_level
        for node_id in state.members:
            if node_id == own.node_id:
                continue
            row = self._rebalancer.row(node_id)
            age = self._rebalancer.age_seconds(node_id, now)
            if row is None or age is None or row.epoch != own.epoch or not row.version.sequence:
                highest = self._rebalancer.highest_budget_watts(node_id, config.budgets)
                worst_level = max(worst_level, highest)
            elif age < _REPORT_SECONDS:
                rows[node_id] = row
                live_levels[node_id] = row.version.watts
            elif row.version.watts <= required_level and now - age >= self._required_seconds:
                rows[node_id] = row  # silent, but it confirmed these limits
            else:
                highest = self._rebalancer.highest_budget_watts(node_id, config.budgets)
                worst_level = max(worst_level, row.version.watts, highest)
        return rows, live_levels, worst_level

    def _may_have_received(self, unconfirmed_shares: Mapping[NodeId, int], now: float) -> bool:
        """Whether a live node that has not confirmed may hold more shares than it has reported.

        Such nodes receive shares only from each other, so a transfer shows in the donor's report,
        and the recipient's report follows within `_REPORT_SECONDS`. The same time covers a transfer
        that began before its donor confirmed.
        """
        present = (unconfirmed_shares, self._required_seconds)
        if present != self._unconfirmed_holdings:
            self._unconfirmed_holdings = present
            self._unconfirmed_seconds = now
        return now - self._unconfirmed_seconds < _REPORT_SECONDS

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
        outgoing = [
            transfer
            for row in rows.values()
            for transfer in row.promises
            if transfer.to not in rows
        ]
        reporters = (confirmed, outgoing, self._required_seconds)
        have_all_confirmed = confirmed == rows.keys()
        if reporters != self._reporters or not have_all_confirmed:
            self._reporters = reporters if have_all_confirmed else None
            self._missing_shares.clear()
        missing = max(0, SHARES_TOTAL - sum(shares.values()))
        self._missing_shares.append(missing)
        return max(0, missing - median_high(self._missing_shares))


def _shared_watts(config: DomainConfig, by_limit: Mapping[str, int]) -> int | None:
    """Return the level under the lowest of these limits; None if there is none."""
    return config.layout.shared_watts(min(by_limit.values())) if by_limit else None
