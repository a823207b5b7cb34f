"""Proposes share transfers from peers' account reports. Only the ledger enforces safety.

Nodes that have one power budget divide it into *shares*. Each records its own in a *ledger*, and
sends its peers an *account report* (`row` in the code) with its shares, its demand and its open
outgoing transfers (`promises`). `budget_watts` is what all shares are worth together. Shares beyond
a node's demand are *burst headroom*.
"Frozen" has two meanings. `demand.is_fixed` says that an operator has frozen the node at a static
cap. `row.is_frozen` says that its ledger cannot trade, because it is untrusted or is closing an
*epoch*, a period in which no member leaves.

A node's *balance* is the shares that it holds or is about to receive, and its *target* is its fair
part. A node whose balance is above its target by more than a *deadband* is a donor. Every node
computes all transfers from the reports that it has, and starts only its own.

Shares in flight count exactly once, for their recipient: as pending until it reports crediting that
sequence, then in its balance. Counting them twice causes oscillation.
"""

from collections.abc import Callable, Container, Mapping, Sequence
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.power.confirmed import highest_budget_watts
from cluster.power.equal_shares import imbalance
from cluster.power.fair_share import target
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.rows import AccountReport, PowerDemand
from cluster.power.units import SHARES_TOTAL, BudgetVersion, shares_of, watts_of

ROW_ALIVE_SECONDS = 8.0
"""Nodes without a new report for this long are excluded from transfers."""
DEADBAND_RATIO = 0.01
"""Imbalance tolerated despite unmet demand, as a fraction of a node's range."""
DEADBAND_WATTS_MIN = 40
BURST_DEADBAND_RATIO = 0.05
"""Imbalance tolerated when only burst headroom would move."""
TRANSFER_WATTS_MIN = 15
MINIMUM_PARTS_MAX = 4
"""Limits a node's minimum to this many equal shares, so one report cannot park all other nodes."""
GRACE_SECONDS = 3.0
"""Time allowed for a live node to confirm a new budget."""

AllocationPolicy = Callable[[int, Mapping[NodeId, PowerDemand], int], Mapping[NodeId, int]]
"""Maps (total shares, demands, budget watts) to targets. Must be the same on every node."""


class Transfer(NamedTuple):
    """A proposed transfer of shares."""

    donor: NodeId
    to: NodeId
    shares: int


def pair(donors: Mapping[NodeId, int], recipients: Mapping[NodeId, int]) -> tuple[Transfer, ...]:
    """Match surpluses to deficits in node ID order, leaving any remainder unmatched.

    The north-west corner rule yields fewer transfers than participants (G. B. Dantzig, Linear
    Programming and Extensions, chapter 14).
    """
    transfers: list[Transfer] = []
    waiting = iter(sorted(recipients))
    to = next(waiting, None)
    deficit = 0 if to is None else recipients[to]
    for donor in sorted(donors):
        surplus = donors[donor]
        while to is not None and surplus > 0:
            shares = min(surplus, deficit)
            if shares > 0:
                transfers.append(Transfer(donor, to, shares))
            surplus -= shares
            deficit -= shares
            if deficit <= 0:
                to = next(waiting, None)
                deficit = 0 if to is None else recipients[to]
    return tuple(transfers)


@dataclass(frozen=True, slots=True, kw_only=True)
class ProposedTransfer:
    """A transfer that the local node should start."""

    to: NodeId
    shares: int


class _Survey(NamedTuple):
    """The trading partners' reports, balances and targets."""

    rows: Mapping[NodeId, AccountReport]
    balances: Mapping[NodeId, int]
    targets: Mapping[NodeId, int]
    with_fixed: Mapping[NodeId, AccountReport]
    """All partners if any is frozen at a static cap; the fields above omit such peers."""


class Rebalancer:
    """Tracks a power domain's account reports and proposes transfers.

    It stores each member's latest report. The queries about transfers and targets all start from
    `_survey`, which is cached because one trading round makes several of them. `coverage` uses the
    same reports to compensate for members that have not confirmed a budget cut.
    """

    def __init__(self, policy: AllocationPolicy = target) -> None:
        self._policy = policy
        self._rows: dict[NodeId, AccountReport] = {}
        self._received_at: dict[NodeId, float] = {}
        self._observers: dict[NodeId, int] = {}
        self.confirmed_sequences: Mapping[NodeId, int] = {}
        """The budget that each member had confirmed before this node restarted."""
        self.maxima: Mapping[NodeId, float] = {}
        """What each member's hardware can draw, at the inlet."""
        # Each cache is a result, and the inputs that it was computed from.
        self._targets: Mapping[NodeId, int] = {}
        self._targets_inputs: object = None
        self._cached_survey: _Survey | None = None
        self._survey_inputs: object = None

    @property
    def observers(self) -> Mapping[NodeId, int]:
        """The shares of the members in shadow mode, each until its first report.

        They have no cap, so the budget is not enforced, and compensating for them would only
        slow the others. They count as if they kept to their part.
        """
        return self._observers

    def record_maxima(self, maxima: Mapping[NodeId, float]) -> None:
        """Replace the members' known maximum draws."""
        self.maxima = maxima

    def add_observers(self, shares: Mapping[NodeId, int]) -> None:
        """Record members in shadow mode, unless they have reported an account."""
        self._observers |= {
            node: balance for node, balance in shares.items() if node not in self._rows
        }

    def record_report(self, row: AccountReport, now: float) -> bool:
        """Store a report if it is the node's newest; return whether it was."""
        known = self._rows.get(row.node_id)
        if known is not None and known.stamp >= row.stamp:
            return False
        self._rows[row.node_id] = row
        self._cached_survey = None
        self._observers.pop(row.node_id, None)
        self._received_at[row.node_id] = now
        return True

    def refresh(self, node_id: NodeId, now: float) -> None:
        """Note that a node's stored report was still current at this time."""
        self._received_at[node_id] = max(now, self._received_at[node_id])

    def forget(self, node_id: NodeId) -> None:
        """Discard a node's report."""
        self._rows.pop(node_id, None)
        self._received_at.pop(node_id, None)
        self._cached_survey = None

    def row(self, node_id: NodeId) -> AccountReport | None:
        """Return a node's latest report, regardless of age."""
        return self._rows.get(node_id)

    def highest_budget_watts(self, node_id: NodeId, versions: Sequence[BudgetVersion]) -> int:
        """Return the highest of these budgets that a member may be using."""
        sequence = self.confirmed_sequences.get(node_id, 0)
        return highest_budget_watts(versions, self._rows.get(node_id), sequence)

    def age_seconds(self, node_id: NodeId, now: float) -> float | None:
        """Return the age of a node's latest report, or None without one."""
        received_at = self._received_at.get(node_id)
        return None if received_at is None else now - received_at

    def is_alive(self, node_id: NodeId, now: float) -> bool:
        """Whether the node reported recently."""
        received_at = self._received_at.get(node_id)
        return received_at is not None and now - received_at <= ROW_ALIVE_SECONDS

    def live_demands(self, now: float) -> dict[NodeId, PowerDemand]:
        """Return the demand of each node that reported recently."""
        return {node: row.demand for node, row in self._rows.items() if self.is_alive(node, now)}

    def silent(self, members: Sequence[NodeId], now: float) -> tuple[NodeId, ...]:
        """Return members without a recent report, which includes the local node if listed."""
        return tuple(node_id for node_id in members if not self.is_alive(node_id, now))

    def propose_transfers(
        self,
        own_row: AccountReport,
        members: Sequence[NodeId],
        budget_watts: int,
        now: float,
        *,
        last_in: Mapping[NodeId, int],
        growing: Container[NodeId] = (),
        config: DomainConfig | None = None,
    ) -> tuple[ProposedTransfer, ...]:
        """Return the transfers to start, within the local spendable balance.

        `last_in` has the last credited sequence per sender. Recipients with an open transfer are
        skipped unless in `growing`. The caller limits attempts while the hardware refuses caps.
        Frozen nodes get their equal shares only if `config` is given.
        """
        own_id = own_row.node_id
        if own_row.is_frozen or budget_watts <= 0 or own_id not in members:
            return ()
        rows, balances, targets, with_fixed = self._survey(
            own_row, members, budget_watts, now, last_in
        )
        if with_fixed and config is not None:
            donors, recipients = imbalance(
                with_fixed, holdings(with_fixed, own_id, last_in), config
            )
            if own_id in donors and recipients:
                return _own_transfers(own_row, donors, recipients, 1, growing)
        if len(rows) < 2 or own_row.demand.is_fixed:
            return ()
        if balances[own_id] > own_row.shares:
            return ()  # giving now would lower the cap below the target until the rest arrives
        donors, recipients = _donors_and_recipients(rows, balances, targets, budget_watts)
        if own_id not in donors or not recipients:
            return ()
        least_shares = shares_of(TRANSFER_WATTS_MIN, budget_watts)
        return _own_transfers(own_row, donors, recipients, least_shares, growing)

    def propose_handover(
        self,
        own_row: AccountReport,
        members: Sequence[NodeId],
        budget_watts: int,
        now: float,
        *,
        last_in: Mapping[NodeId, int],
    ) -> tuple[ProposedTransfer, ...]:
        """Return the transfers of a node that is about to stop, whatever its peers' deadbands."""
        _, balances, targets, _ = self._survey(own_row, members, budget_watts, now, last_in)
        own_id = own_row.node_id
        surplus = balances[own_id] - targets[own_id]
        is_above_equal = balances[own_id] > SHARES_TOTAL // len(members)
        least_watts = 1 if is_above_equal else burst_deadband_watts(own_row.demand)
        if watts_of(surplus, budget_watts) < least_watts:
            return ()
        deficits = {
            node: node_target - balances[node]
            for node, node_target in targets.items()
            if node_target > balances[node]
        }
        return _own_transfers(own_row, {own_id: surplus}, deficits, 1, ())

    def is_below_target(
        self,
        own_row: AccountReport,
        members: Sequence[NodeId],
        budget_watts: int,
        now: float,
        *,
        last_in: Mapping[NodeId, int],
    ) -> bool:
        """Whether the local node would need shares back after its transfers."""
        survey = self._survey(own_row, members, budget_watts, now, last_in)
        is_giving_to_frozen = any(
            transfer.to in survey.with_fixed and transfer.to not in survey.rows
            for transfer in own_row.promises
        )
        if own_row.demand.is_fixed or is_giving_to_frozen:
            return False  # demand does not decide what a frozen node gives or gets
        target_watts = watts_of(survey.targets[own_row.node_id], budget_watts)
        balance_watts = watts_of(survey.balances[own_row.node_id], budget_watts)
        deficit_watts = min(target_watts, own_row.demand.demand_watts) - balance_watts
        return deficit_watts > burst_deadband_watts(own_row.demand)

    def level_watts(
        self,
        own_row: AccountReport,
        members: Sequence[NodeId],
        budget_watts: int,
        now: float,
        *,
        last_in: Mapping[NodeId, int],
    ) -> float | None:
        """Return the target per unit of weight of the nodes that are short; None if none is."""
        survey = self._survey(own_row, members, budget_watts, now, last_in)
        short_watts = []
        short_weights = []
        for node_id, row in survey.rows.items():
            target_watts = watts_of(survey.targets[node_id], budget_watts)
            # One watt allows for rounding between shares and watts.
            if target_watts + 1 < min(row.demand.demand_watts, row.demand.maximum_watts):
                short_watts.append(target_watts)
                short_weights.append(row.demand.weight)
        return sum(short_watts) / sum(short_weights) if short_watts else None

    def target_watts(
        self,
        own_row: AccountReport,
        members: Sequence[NodeId],
        budget_watts: int,
        now: float,
        *,
        last_in: Mapping[NodeId, int],
    ) -> int:
        """Return the local node's target."""
        targets = self._survey(own_row, members, budget_watts, now, last_in).targets
        return watts_of(targets[own_row.node_id], budget_watts)

    def _survey(
        self,
        own_row: AccountReport,
        members: Sequence[NodeId],
        budget_watts: int,
        now: float,
        last_in: Mapping[NodeId, int],
    ) -> _Survey:
        inputs = (own_row, members, budget_watts, now, dict(last_in))
        if self._cached_survey is None or self._survey_inputs != inputs:
            rows = self.partners(own_row, members, now)
            with_fixed = {}
            if any(row.demand.is_fixed for row in rows.values()):
                with_fixed = rows
                rows = {
                    node_id: row
                    for node_id, row in rows.items()
                    if row is own_row or not row.demand.is_fixed
                }
            balances = holdings(rows, own_row.node_id, last_in)
            targets = self._compute_targets(rows, balances, len(members), budget_watts)
            self._cached_survey = _Survey(rows, balances, targets, with_fixed)
            self._survey_inputs = inputs
        return self._cached_survey

    def _compute_targets(
        self,
        rows: Mapping[NodeId, AccountReport],
        balances: Mapping[NodeId, int],
        members_count: int,
        budget_watts: int,
    ) -> Mapping[NodeId, int]:
        demands = {
            node: bounded_demand(row.demand, budget_watts, members_count)
            for node, row in rows.items()
        }
        total_shares = sum(balances.values())
        inputs = (total_shares, demands, budget_watts)
        if self._targets_inputs != inputs:  # demand rarely changes
            self._targets = self._policy(total_shares, demands, budget_watts)
            self._targets_inputs = inputs
        return self._targets

    def short_watts(
        self,
        own_row: AccountReport,
        members: Sequence[NodeId],
        budget_watts: int,
        now: float,
        *,
        last_in: Mapping[NodeId, int],
    ) -> dict[NodeId, int]:
        """Return each live node's unmet demand, omitting shortfalls within half a deadband."""
        rows = self.partners(own_row, members, now)
        balances = holdings(rows, own_row.node_id, last_in)
        short: dict[NodeId, int] = {}
        for node_id, row in rows.items():
            demand = row.demand
            needed_watts = min(demand.demand_watts, demand.maximum_watts)
            deficit_watts = needed_watts - watts_of(balances[node_id], budget_watts)
            if 2 * deficit_watts > deadband_watts(demand):
                short[node_id] = deficit_watts
        return short

    def coverage(
        self,
        own_row: AccountReport,
        members: Sequence[NodeId],
        versions: Sequence[BudgetVersion],
        known_for_seconds: float,
        now: float,
        *,
        last_in: Mapping[NodeId, int],
        awaited: Container[NodeId] = (),
    ) -> int:
        """Return the local cap reduction that compensates for nodes on an older, larger budget.

        Until a node confirms the newest of `versions`, its shares may be valued at any version
        since the last it confirmed. Confirmed nodes absorb the excess in proportion to their
        shares. Live nodes get `GRACE_SECONDS` from when the local node learned of the newest
        version. That grace does not end for `awaited` nodes.
        """
        newest = _newest(versions)
        if newest is None:
            return 0
        is_in_grace = known_for_seconds < GRACE_SECONDS
        confirmed = {own_row.node_id: own_row}
        worst_watts = newest.watts
        for node_id in members:
            if node_id == own_row.node_id or node_id in self._observers:
                continue
            row = self._rows.get(node_id)
            has_grace = (is_in_grace or node_id in awaited) and self.is_alive(node_id, now)
            if (
                row is not None
                and row.epoch == own_row.epoch
                and (has_grace or not newest.replaces(row.version))
            ):
                confirmed[node_id] = row
            else:
                worst_watts = max(worst_watts, self.highest_budget_watts(node_id, versions))
        balances = holdings(confirmed, own_row.node_id, last_in)
        confirmed_shares = sum(balances.values()) + sum(
            self._observers.get(member, 0) for member in members
        )
        if worst_watts <= newest.watts or confirmed_shares <= 0:
            return 0
        # The unconfirmed nodes' excess times the local fraction of confirmed shares, rounded up.
        unconfirmed_shares = max(0, SHARES_TOTAL - confirmed_shares)
        numerator = unconfirmed_shares * (worst_watts - newest.watts) * balances[own_row.node_id]
        denominator = SHARES_TOTAL * confirmed_shares
        return (numerator + denominator - 1) // denominator

    def partners(
        self, own_row: AccountReport, members: Sequence[NodeId], now: float
    ) -> dict[NodeId, AccountReport]:
        """Return the reports of this node and of live, same-epoch nodes able to transfer."""
        rows: dict[NodeId, AccountReport] = {}
        for node_id in members:
            if node_id == own_row.node_id:
                rows[node_id] = own_row
                continue
            row = self._rows.get(node_id)
            if row is None or row.epoch != own_row.epoch or row.is_refusing or row.is_frozen:
                continue
            if self.is_alive(node_id, now):
                rows[node_id] = row
        return rows

    def changing_epoch(self, members: Sequence[NodeId], now: float) -> dict[NodeId, int]:
        """Return the shares of the members that keep their allowance while an epoch changes.

        A live member does so although it cannot trade. A successor that has never reported is still
        at its floor.
        """
        shares = {}
        for node_id in members:
            if (row := self._rows.get(node_id)) is None:
                shares[node_id] = 0
            elif self.is_alive(node_id, now) and not row.is_refusing:
                shares[node_id] = row.shares
        return shares


def holdings(
    rows: Mapping[NodeId, AccountReport], own_id: NodeId, last_in: Mapping[NodeId, int]
) -> dict[NodeId, int]:
    """Return each node's balance plus uncredited transfers from the other given nodes."""
    balances = {node_id: row.shares for node_id, row in rows.items()}
    for donor, row in rows.items():
        for transfer in row.promises:
            recipient = rows.get(transfer.to)
            if recipient is None:
                continue
            if transfer.to == own_id:
                last_credited = last_in.get(donor, 0)
            else:
                last_credited = next(
                    (credit.sequence for credit in recipient.credits if credit.donor == donor), 0
                )
            if transfer.sequence > last_credited:
                balances[transfer.to] += transfer.shares
    return balances


def bounded_demand(unbounded: PowerDemand, budget_watts: int, members_count: int) -> PowerDemand:
    """Clamp a node's demand to the budget, and its minimum by `MINIMUM_PARTS_MAX`."""
    maximum = min(unbounded.maximum_watts, budget_watts)
    guaranteed = MINIMUM_PARTS_MAX * budget_watts // max(1, members_count)
    bounded = (
        min(unbounded.demand_watts, budget_watts),
        min(unbounded.minimum_watts, maximum, guaranteed),
        maximum,
    )
    if bounded == (unbounded.demand_watts, unbounded.minimum_watts, unbounded.maximum_watts):
        return unbounded
    demand, minimum, maximum = bounded
    return replace(unbounded, demand_watts=demand, minimum_watts=minimum, maximum_watts=maximum)


def deadband_watts(demand: PowerDemand) -> int:
    """Return the deviation from a node's target that causes no transfer."""
    return max(DEADBAND_WATTS_MIN, round(demand.maximum_watts * DEADBAND_RATIO))


def burst_deadband_watts(demand: PowerDemand) -> int:
    """Return the wider deadband that applies while all demand is met."""
    return max(2 * DEADBAND_WATTS_MIN, round(demand.maximum_watts * BURST_DEADBAND_RATIO))


def _own_transfers(
    own_row: AccountReport,
    donors: Mapping[NodeId, int],
    recipients: Mapping[NodeId, int],
    least_shares: int,
    growing: Container[NodeId],
) -> tuple[ProposedTransfer, ...]:
    """Return the local node's part of the transfers from donors to recipients."""
    with_open_transfer = {
        transfer.to: None for transfer in own_row.promises if transfer.to not in growing
    }
    spendable = own_row.shares
    transfers: list[ProposedTransfer] = []
    for donor, to, paired_shares in pair(donors, recipients):
        shares = min(paired_shares, spendable)
        if donor == own_row.node_id and to not in with_open_transfer and shares >= least_shares:
            spendable -= shares
            transfers.append(ProposedTransfer(to=to, shares=shares))
    return tuple(transfers)


def _donors_and_recipients(
    rows: Mapping[NodeId, AccountReport],
    balances: Mapping[NodeId, int],
    targets: Mapping[NodeId, int],
    budget_watts: int,
) -> tuple[dict[NodeId, int], dict[NodeId, int]]:
    """Return the donors' surpluses and the recipients' deficits.

    Unmet demand takes precedence over burst headroom. Recipients use half the donors' deadband, so
    that two nodes cannot stall just inside it.
    """
    recipients: dict[NodeId, int] = {}
    for node_id, row in rows.items():
        demand = shares_of(row.demand.demand_watts, budget_watts)
        deficit = min(targets[node_id], demand) - balances[node_id]
        if 2 * deficit > shares_of(deadband_watts(row.demand), budget_watts):
            recipients[node_id] = deficit
    is_any_starved = any(
        rows[node_id].demand.is_busy  # even a small deficit may set a job's pace
        or deficit > shares_of(burst_deadband_watts(rows[node_id].demand), budget_watts)
        for node_id, deficit in recipients.items()
    )
    deadbands = {node_id: deadband_watts(row.demand) for node_id, row in rows.items()}
    if not recipients:
        # All demand is met, so only burst headroom moves, and a wider deadband applies.
        for node_id, row in rows.items():
            burst_deadband = burst_deadband_watts(row.demand)
            deadbands[node_id] = burst_deadband // 2
            if targets[node_id] - balances[node_id] > shares_of(burst_deadband, budget_watts):
                recipients[node_id] = targets[node_id] - balances[node_id]
    donors = {
        node_id: balances[node_id] - targets[node_id]
        for node_id, deadband in deadbands.items()
        if balances[node_id] - targets[node_id] > shares_of(deadband, budget_watts)
    }
    if is_any_starved and not donors:
        donors = _small_donors(rows, balances, targets, sum(recipients.values()), budget_watts)
    return donors, recipients


def _small_donors(
    rows: Mapping[NodeId, AccountReport],
    balances: Mapping[NodeId, int],
    targets: Mapping[NodeId, int],
    deficit: int,
    budget_watts: int,
) -> dict[NodeId, int]:
    """Collect a large deficit from many surpluses within the deadband, the largest first.

    Each is rounded up to the smallest transfer, which is too little to make its donor a recipient.
    """
    least_shares = shares_of(TRANSFER_WATTS_MIN, budget_watts)
    donors = {}
    for node_id in sorted(
        rows, key=lambda node_id: (targets[node_id] - balances[node_id], node_id)
    ):
        surplus = balances[node_id] - targets[node_id]
        if deficit <= 0 or surplus <= 0:
            break
        spare = balances[node_id] - shares_of(rows[node_id].demand.minimum_watts, budget_watts)
        if (shares := max(surplus, least_shares)) <= spare:
            donors[node_id] = shares
            deficit -= shares
    return donors


def _newest(versions: Sequence[BudgetVersion]) -> BudgetVersion | None:
    newest: BudgetVersion | None = None
    for version in versions:
        if newest is None or version.replaces(newest):
            newest = version
    return newest
