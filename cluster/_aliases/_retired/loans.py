"""Lends a node's unused allowance to the nodes that are short of power, within one domain.

A *domain* is a group of nodes with one power budget, such as a rack. If the budget limits the mean
draw, each node has an *allowance*: the mean draw that it may have. An idle node leaves some of its
allowance unused, and a busy node could use that energy. The rules are:

1. A lender gives only energy that its meter shows it has *not used*, and gives each joule to one
   borrower. Its own allowance and cap stay as they are, so there is nothing to recall.
2. A borrower draws ahead, at the rate that it has lately received. It owes whatever no loan covers,
   because a lender woke or a message was lost, and repays that by drawing less.
3. Borrowing stops at `_OWED_SECONDS_MAX`. Loans that a borrower does not need are discarded.

In any period, the nodes therefore use at most their allowances, plus their debts, plus what they
owe and the loans in transit. Caps stay within the ledger's shares.
"""

from math import exp, inf

from cluster.base.ids import NodeId
from cluster.rack.ledger.messages import AllowanceLoan

_LENT_RATIO = 0.9
"""The rest covers the error of the lender's meter."""
_LOAN_RATIO_MIN = 0.02
"""A smaller part of the allowance is the regulator's tolerance, and is not worth a message."""
_BORROWED_RATIO_MAX = 0.25
"""Relative to the borrower's own allowance."""
_OWED_SECONDS_MAX = 0.9
"""In seconds of the borrower's allowance: half the default margin of a minute."""
_EXPECTED_SECONDS = 5.0
"""The time constant of the moving average of received loans."""
_REPAY_SECONDS = 12.0
"""A borrower draws less by what it owes, divided by this time."""
_STEP_SECONDS_MAX = 5.0
"""A longer time between readings was not observed, and loans from that time are discarded."""


class Loans:
    """One node's account of borrowed and lent energy."""

    def __init__(self) -> None:
        self.borrowed_watts = 0.0
        """How far the node may now draw above its allowance; negative while it repays."""
        self._expected_watts = 0.0
        self._owed_joules = self._received_joules = 0.0
        self._stamps: dict[NodeId, int] = {}
        """The stamp of each lender's newest loan. Stamps rise with every loan."""
        self._settled_seconds = -inf

    def receive(self, lender: NodeId, loan: AllowanceLoan) -> None:
        """Count a loan, unless it is a copy or has been overtaken."""
        if loan.stamp > self._stamps.get(lender, -1):
            self._stamps[lender] = loan.stamp
            self._received_joules += loan.joules

    def is_borrowing(self, allowance_watts: int) -> bool:
        """Whether loans change the node's draw notably."""
        return abs(self.borrowed_watts) > _LOAN_RATIO_MIN * allowance_watts

    def suspend(self) -> None:
        """Stop borrowing. What the node owes remains."""
        self.borrowed_watts = self._expected_watts = self._received_joules = 0.0

    def settle(self, unused_watts: float, allowance_watts: int, now: float) -> int:
        """Account for a meter reading, and return the joules that this node may lend.

        `unused_watts` is what the node left of its allowance plus `borrowed_watts`.
        """
        if (elapsed := now - self._settled_seconds) <= 0:
            return 0
        received_joules = self._received_joules
        self._received_joules = 0.0
        self._settled_seconds = now
        if elapsed > _STEP_SECONDS_MAX:
            self.suspend()
            return 0

        # What the node left of its own allowance; negative if it used borrowed energy.
        own_joules = (unused_watts - self.borrowed_watts) * elapsed
        # Debts are repaid before anything is lent, and received loans are never passed on.
        spare_joules = min(own_joules, own_joules + received_joules - self._owed_joules)
        self._owed_joules = max(0.0, self._owed_joules - own_joules - received_joules)

        received_watts = received_joules / elapsed
        decay = exp(-elapsed / _EXPECTED_SECONDS)
        most_watts = _BORROWED_RATIO_MAX * allowance_watts
        self._expected_watts = min(
            most_watts, received_watts + (self._expected_watts - received_watts) * decay
        )
        # The more the node owes, the less it draws in advance (rule 3).
        advance_ratio = max(0.0, 1.0 - self._owed_joules / (_OWED_SECONDS_MAX * allowance_watts))
        self.borrowed_watts = (
            advance_ratio * self._expected_watts - self._owed_joules / _REPAY_SECONDS
        )

        if spare_joules < _LOAN_RATIO_MIN * allowance_watts * elapsed:
            return 0
        return int(_LENT_RATIO * spare_joules)
