"""Detects when reported balances exceed the total shares. Used only for alerts.

A power budget is divided into a fixed number of *shares*, which its members transfer to each other.
Each member gossips a report, called a `row`, with its *balance* and its `promises`: the transfers
that it has begun and that the recipient has not acknowledged.

An excess indicates forged shares or a rolled-back ledger. Reports arrive at different times, so
each member counts with its minimum over a window, and transfers to live members count only once
credited. Transfers in flight therefore never inflate the sum.
"""

from collections.abc import Sequence

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.power.rebalancing import ROW_ALIVE_SECONDS
from cluster.power.rows import AccountReport
from cluster.power.units import SHARES_TOTAL, Epoch

WINDOW_SECONDS = ROW_ALIVE_SECONDS + 4.0
"""Longer than the maximum age of a live member's report."""
SUSTAINED_SECONDS = 10.0
"""A shorter excess is attributed to lost reports."""


@dataclass(slots=True, kw_only=True)
class _Balance:
    """A balance and when it was last reported unchanged."""

    row: AccountReport
    last_seconds: float


class ConservationMonitor:
    """Recent balances of one power domain."""

    def __init__(self) -> None:
        self._balances: dict[NodeId, list[_Balance]] = {}
        self._over_since_seconds: float | None = None

    def record_report(self, row: AccountReport, now: float) -> None:
        """Record a member's newest report, including the local node's."""
        balances = self._balances.setdefault(row.node_id, [])
        if balances and _has_same_balance(balances[-1].row, row):
            balances[-1].last_seconds = now
            return
        balances.append(_Balance(row=row, last_seconds=now))
        # Drop old balances, but keep the one that was current when the window began.
        window_start = now - WINDOW_SECONDS
        while balances[0].last_seconds < window_start and balances[1].last_seconds < window_start:
            del balances[0]

    def excess_shares(self, members: Sequence[NodeId], epoch: Epoch, now: float) -> int:
        """Return the sustained excess over `SHARES_TOTAL`, or 0."""
        recent_balances = {
            member: balances
            for member in members
            if (balances := self._balances.get(member))
            and now - balances[-1].last_seconds <= ROW_ALIVE_SECONDS
        }
        newest_rows = (balances[-1].row for balances in recent_balances.values())
        if sum(map(_with_all_transfers, newest_rows)) <= SHARES_TOTAL:
            self._over_since_seconds = None
            return 0  # a shortcut: the minima cannot sum to more

        # The members report at different times, so shares in transfer could be counted twice. Each
        # member therefore counts with its lowest recent balance.
        total = sum(
            min(_with_stranded_transfers(balance.row, recent_balances) for balance in balances)
            for balances in recent_balances.values()
            if all(balance.row.epoch == epoch for balance in balances)
        )
        if total <= SHARES_TOTAL:
            self._over_since_seconds = None
            return 0

        if self._over_since_seconds is None:
            self._over_since_seconds = now
        is_sustained = now - self._over_since_seconds >= SUSTAINED_SECONDS
        return total - SHARES_TOTAL if is_sustained else 0


def _with_all_transfers(row: AccountReport) -> int:
    """Return a balance plus all of its pending transfers."""
    return row.shares + sum(transfer.shares for transfer in row.promises)


def _with_stranded_transfers(row: AccountReport, fresh: dict[NodeId, list[_Balance]]) -> int:
    """Return a balance plus its pending transfers to unreachable members."""
    return row.shares + sum(
        transfer.shares for transfer in row.promises if transfer.to not in fresh
    )


def _has_same_balance(report: AccountReport, other: AccountReport) -> bool:
    return (
        report.shares == other.shares
        and report.promises == other.promises
        and report.epoch == other.epoch
    )
