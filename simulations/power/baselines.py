"""Ledger-free baselines: a formula evaluated on every node, and a leader with leases.

These simple, untuned versions show that the checker finds their flaws. Nodes still maintain a
ledger but ignore it when setting caps.
"""

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.power.domain import PowerDomain
from cluster.power.effects import Effect, SendMessage
from cluster.power.fair_share import target
from cluster.power.ledger.ledger import Ledger
from cluster.power.ledger.messages import AccountUpdate, Message
from cluster.power.ledger.state import LedgerState
from cluster.power.rack_power import RackPower
from cluster.power.rows import AccountReport
from cluster.power.units import SHARES_TOTAL, PowerDomainId, watts_of
from simulations.power.machine import MAXIMUM_WATTS

LEASE_SECONDS = 10.0
LEASE_MARGIN_SECONDS = 3.0
SETTLED_SECONDS = 0.7


class FormulaPower(RackPower):
    """Sets its cap from the rack's target allocation, computed from its local view."""

    def __init__(self, **given: object) -> None:
        super().__init__(**given)  # type: ignore[arg-type]  # passed on as they come
        self._goal_watts: int | None = None

    def _trade(self, now: float) -> None:
        for domain in self._domains.values():
            rows = rows_of(domain, now)
            state = domain.ledger.state
            if self._own not in rows or len(rows) < len(state.members):
                return  # wait until every member has reported
            wants = {node_id: row.demand for node_id, row in rows.items()}
            target_shares = target(SHARES_TOTAL, wants, state.version.watts)
            watts = watts_of(target_shares[self._own], state.version.watts)
            self._goal_watts = min(MAXIMUM_WATTS, watts)

    def _target_watts(self, now: float) -> int | None:
        return super()._target_watts(now) if self._goal_watts is None else self._goal_watts


def rows_of(part: PowerDomain, now: float) -> dict[NodeId, AccountReport]:
    """Return the latest known row of each member, including this node."""
    rows: dict[NodeId, AccountReport] = {}
    for node_id in part.ledger.state.members:
        is_own = node_id == part.ledger.state.node_id
        row = part.ledger.row(now) if is_own else part.rebalancer.row(node_id)
        if row is not None:
            rows[node_id] = row
    return rows


@dataclass(frozen=True, slots=True, kw_only=True)
class Lease(AccountUpdate):
    """A cap granted by the leader, valid for `LEASE_SECONDS` after receipt."""

    cap_watts: int
    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaseKept(AccountUpdate):
    """Confirms that the sender enforces this cap."""

    cap_watts: int


class LeasePower(RackPower):
    """The live node with the lowest ID assigns caps while it sees a majority.

    Reductions are acknowledged before other caps rise. A silent node's power is reassigned when its
    lease expires, which is unsafe because a dead agent cannot lower its cap.
    """

    def __init__(self, **given: object) -> None:
        super().__init__(**given)  # type: ignore[arg-type]  # passed on as they come
        self._now = 0.0
        self._cap_watts = 0
        self._until_seconds = 0.0
        self._last_count = -1
        self._assigned: dict[NodeId, tuple[int, float]] = {}
        self._leading_since: float | None = None
        self._reports: list[tuple[float, NodeId, int]] = []
        self._is_first = False

    def _open_ledger(self, state: LedgerState) -> Ledger:
        self._is_first = state.incarnation == 0
        return super()._open_ledger(state)

    def _settle(self, now: float) -> list[Effect]:
        self._now = now
        domain = next(iter(self._domains.values()), None)
        if self._is_first and domain is not None and domain.ledger.state.own_shares:
            self._is_first = False  # a rack begins with equal caps, and a lease for them
            state = domain.ledger.state
            self._cap_watts = watts_of(state.own_shares, state.version.watts)
            self._until_seconds = now + LEASE_SECONDS
        return super()._settle(now)

    def _target_watts(self, now: float) -> int | None:
        return self._cap_watts if self._now < self._until_seconds else 0

    def _trade(self, now: float) -> None:
        for due, leader, cap in [report for report in self._reports if report[0] <= now]:
            self._reports.remove((due, leader, cap))
            self._report(leader, cap, now)
        for domain_id, domain in self._domains.items():
            members = domain.ledger.state.members
            live = [
                node_id
                for node_id in members
                if node_id == self._own or domain.rebalancer.is_alive(node_id, now)
            ]
            if len(live) * 2 <= len(members) or min(live) != self._own:
                self._assigned = {}
                self._leading_since = None
                continue
            if self._leading_since is None:
                self._leading_since = now
            if now - self._leading_since >= LEASE_SECONDS + LEASE_MARGIN_SECONDS:
                self._assign(domain_id, domain, live, now)

    def _assign(
        self, domain_id: PowerDomainId, domain: PowerDomain, live: list[NodeId], now: float
    ) -> None:
        budget = domain.ledger.state.version.watts
        rows = {node_id: row for node_id, row in rows_of(domain, now).items() if node_id in live}
        target_shares = target(
            SHARES_TOTAL, {node_id: row.demand for node_id, row in rows.items()}, budget
        )
        for node_id, (_, since) in list(self._assigned.items()):
            if node_id not in live and now - since > LEASE_SECONDS * 1.05 + LEASE_MARGIN_SECONDS:
                del self._assigned[node_id]  # the leader assumes that the lease expired
        for node_id in rows:
            goal = min(MAXIMUM_WATTS, watts_of(target_shares[node_id], budget))
            before = self._assigned.get(node_id, (0, 0.0))[0]
            others = sum(
                cap for other_id, (cap, _) in self._assigned.items() if other_id != node_id
            )
            if goal > before:
                goal = max(before, min(goal, budget - others))
            self._assigned[node_id] = max(goal, before), now
            self._lease(domain_id, domain, node_id, goal, now)

    def _lease(
        self, domain_id: PowerDomainId, domain: PowerDomain, to: NodeId, cap: int, now: float
    ) -> None:
        row = domain.ledger.row(now)
        assert row is not None
        lease = Lease(row=row, cap_watts=cap, count=row.stamp)
        if to == self._own:
            self._take_lease(self._own, lease, now)
        else:
            self._effects.append(SendMessage(to=(to,), domain_id=domain_id, message=lease))

    def receive(
        self, sender: NodeId, domain_id: PowerDomainId, message: Message, now: float
    ) -> list[Effect]:
        """Handle lease messages, then pass the message to the ledger."""
        if isinstance(message, Lease):
            self._take_lease(sender, message, now)
        elif isinstance(message, LeaseKept) and sender in self._assigned:
            assigned, since = self._assigned[sender]
            self._assigned[sender] = min(assigned, message.cap_watts), since
        return super().receive(sender, domain_id, message, now)

    def _take_lease(self, leader: NodeId, lease: Lease, now: float) -> None:
        self._cap_watts = lease.cap_watts
        self._until_seconds = now + LEASE_SECONDS
        self._reports.append((now + SETTLED_SECONDS, leader, lease.cap_watts))

    def _report(self, leader: NodeId, cap: int, now: float) -> None:
        bound = self._actuator.bound_watts(now)
        if bound is None or bound > cap:
            return
        if leader == self._own:
            if leader in self._assigned:
                assigned, since = self._assigned[leader]
                self._assigned[leader] = min(assigned, cap), since
            return
        for domain_id, domain in self._domains.items():
            row = domain.ledger.row(now)
            if row is not None:
                record = LeaseKept(row=row, cap_watts=cap)
                self._effects.append(SendMessage(to=(leader,), domain_id=domain_id, message=record))
