"""Units of the power ledger.

A *power domain* is a group of nodes with one budget, such as a rack. Each node has a *slot* in it,
with a *floor*: watts that it always keeps. Its *ledger* records how much of the rest it holds.

A *share* is a fixed fraction of a power domain's budget, so a budget change needs no transfers.
Watts are *dynamic*: above the fixed floor of a node's slot.
"""

from dataclasses import dataclass, field
from typing import NamedTuple, NewType

PowerDomainId = NewType("PowerDomainId", str)
"""A power domain's name, such as ``rack:r01`` or ``feed-a:r01``."""

SHARES_TOTAL = 10**9
"""Shares per domain. One share of a 1 MW rack is a milliwatt."""
WATTS_MAX = 10**8
"""The largest supported budget: 100 MW."""
EMERGENCY_RATIO = 0.995
"""A measured draw above this part of the budget triggers emergency throttling."""


class Epoch(NamedTuple):
    """An ordered ledger generation. Retired nodes' shares are redistributed between epochs."""

    number: int
    rank: int
    """Rank of the retirement that started the epoch; the first epoch is (1, 0)."""


FIRST_EPOCH = Epoch(1, 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class BudgetVersion:
    """One version of a power domain's budget."""

    sequence: int
    """The sequence number in the operator log."""
    watts: int
    """The budget minus margin and floors."""
    is_unanimous: bool = field(default=True, compare=False)
    """False if forked records conflict; the lower budget applies."""

    def replaces(self, other: BudgetVersion) -> bool:
        """Whether this version supersedes `other`. At equal sequence, the lower budget wins."""
        return (self.sequence, -self.watts) > (other.sequence, -other.watts)


def watts_of(shares: int, budget_watts: int) -> int:
    """Convert shares to watts, rounding down so that the sum never exceeds the budget."""
    return shares * budget_watts // SHARES_TOTAL


def shares_of(watts: int, budget_watts: int) -> int:
    """Convert watts to shares, rounding up. Returns all shares if the budget is 0."""
    if budget_watts <= 0:
        return SHARES_TOTAL
    return min(SHARES_TOTAL, (watts * SHARES_TOTAL + budget_watts - 1) // budget_watts)
