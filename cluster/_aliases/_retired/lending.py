"""Released methods of `PowerDomain` for loans, which only agents before 0.9.0 use."""

from math import inf
from weakref import WeakKeyDictionary

from cluster.base.ids import NodeId
from cluster.rack.ledger.messages import AllowanceLoan
from cluster.rack.power_domain import PowerDomain
from cluster.rack.power_effects import SendMessage

_LENDER_SECONDS = 2.5
"""A peer gets no energy for this long after its own loan."""
_lent_seconds: WeakKeyDictionary[PowerDomain, dict[NodeId, float]] = WeakKeyDictionary()


def lend(self: PowerDomain, joules: int, now: float) -> None:
    """Divide unused energy among the members whose demand is not met."""
    state = self.ledger.state
    row = self.ledger.row(now)
    if not joules or row is None or not self._may_pool:
        return
    short = self.rebalancer.short_watts(
        row, state.members, self._shared_watts, now, last_in=state.last_in
    )
    lent_seconds = _lent_seconds.get(self, {})
    borrowers = tuple(
        peer
        for peer in short
        if peer != state.node_id and now - lent_seconds.get(peer, -inf) >= _LENDER_SECONDS
    )
    if borrowers:
        loan = AllowanceLoan(stamp=row.stamp, joules=joules // len(borrowers))
        self._effects.append(SendMessage(to=borrowers, domain_id=self.domain_id, message=loan))


def record_lender(self: PowerDomain, lender: NodeId, now: float) -> None:
    """Note that a member has energy to spare."""
    _lent_seconds.setdefault(self, {})[lender] = now


def accepts_loan(self: PowerDomain, lender: NodeId, now: float) -> bool:
    """Whether a node's allowance is a part of the same budget as this node's."""
    state = self.ledger.state
    row = self.rebalancer.row(lender)
    return (
        self._may_pool
        and row is not None
        and lender in state.members
        and self.rebalancer.is_alive(lender, now)
        and (row.epoch, row.version) == (state.epoch, self.ledger.reported_version)
    )
