"""Checks power invariants against hardware and disks, independently of the ledger's own sums.

Watts are checked after every event, shares after every durable write.
"""

from collections.abc import Callable, Iterable
from dataclasses import field

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.state import (
    BudgetTaken,
    Complied,
    Credited,
    Debited,
    LedgerEntry,
    LedgerSnapshot,
    Opened,
    Settled,
    Switched,
)
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL, Epoch, PowerDomainId
from simulations.power.machine import Machine
from simulations.power.node import PowerNode
from simulations.power.operator import DOMAIN_ID, SimulatedOperator

KEPT_VIOLATIONS_MAX = 20


@dataclass(frozen=True, slots=True)
class Violation:
    """A power invariant violation."""

    at_seconds: float
    promise: str
    """``caps``, ``node``, ``minted``, ``lost`` or ``minute``."""
    detail: str


@dataclass(slots=True)
class Account:
    """A node's balance, recomputed from its persisted entries."""

    epoch: Epoch | None = None
    own_shares: int = 0
    outbox: dict[NodeId, tuple[int, int]] = field(default_factory=dict)
    last_in: dict[NodeId, int] = field(default_factory=dict)
    budgets: dict[int, int] = field(default_factory=dict)
    """Budgets by sequence number, since the last one that the hardware complied with."""
    version_sequence: int = 0
    complied_sequence: int = 0
    closed_last_in: dict[Epoch, dict[NodeId, int]] = field(default_factory=dict)
    """Last credited transfer from each sender, by closed epoch."""

    def read(self, entry: LedgerEntry) -> None:
        """Apply a persisted entry."""
        match entry:
            case Opened():
                self.epoch = entry.epoch
                self.own_shares = entry.own_shares
                self._take(entry.version.sequence, entry.version.watts)
            case Debited(to=to, sequence=sequence, shares=shares):
                self.own_shares -= shares
                self.outbox[to] = (sequence, shares)
            case Credited(donor=donor, sequence=sequence, shares=shares):
                self.own_shares += shares
                self.last_in[donor] = sequence
            case Settled(to=to):
                self.outbox.pop(to, None)
            case BudgetTaken(version=version):
                self._take(version.sequence, version.watts)
            case Complied(version=version):
                self.complied_sequence = version.sequence
                self.budgets = {
                    number: watts
                    for number, watts in self.budgets.items()
                    if number > version.sequence
                }
                self.budgets[version.sequence] = version.watts
            case Switched(epoch=epoch, own_shares=shares):
                if self.epoch is not None:
                    self.closed_last_in[self.epoch] = self.last_in
                self.epoch = epoch
                self.own_shares = shares
                self.outbox = {}
                self.last_in = {}
            case LedgerSnapshot(state=state):
                self.epoch = state.epoch
                self.own_shares = state.own_shares
                self.outbox = {
                    to: (debt.sequence, debt.shares) for to, debt in state.outbox.items()
                }
                self._take(state.version.sequence, state.version.watts)
            case _:
                pass

    def _take(self, sequence: int, watts: int) -> None:
        self.version_sequence = sequence
        # After a log fork two budgets share a sequence number; assume the higher.
        self.budgets[sequence] = max(watts, self.budgets.get(sequence, 0))

    @property
    def worth_watts(self) -> float:
        """The value of the node's shares under the highest budget that may still apply."""
        return self.own_shares * max(self.budgets.values(), default=0) / SHARES_TOTAL


class Checker:
    """Checks the invariants of one power domain.

    - `caps`: the machines' bounds total at most the highest budget that may still be in use.
    - `node`: no machine's bound exceeds the worth of the shares on its own disk.
    - `minted`: the shares that are owned or in flight never exceed the total.
    - `lost`: they equal it while no node is dead or retired and no epoch is closing.

    The site reports each change through `machine_changed`, `budgets_changed` and `on_disk`, so
    `after_event` need only look at what has changed.
    """

    def __init__(
        self,
        desk: SimulatedOperator,
        clock: Callable[[], float],
        domain_id: PowerDomainId = DOMAIN_ID,
    ) -> None:
        self._operator = desk
        self._domain_id = domain_id
        self._clock = clock
        self.nodes: dict[NodeId, PowerNode] = {}
        self.accounts: dict[NodeId, Account] = {}
        self.bound_watts = 0
        self.max_bound_watts = 0
        self._bounds: dict[int, int] = {}
        self._dirty: dict[int, Machine] = {}
        self._owners: dict[int, PowerNode] = {}
        self.events_total = 0
        self.writes_total = 0
        self.violations: list[Violation] = []
        self._promises: dict[str, None] = {}
        self.violations_total = 0
        self.worst_excess_watts = 0.0
        self._least_watts = 0
        self._has_new_budget = False
        self.checks_nodes = True

    @property
    def _config(self) -> DomainConfig:
        return self._operator.domain_config(self._domain_id)

    def add(self, node: PowerNode) -> None:
        """Start tracking a node."""
        self.nodes[node.node_id] = node
        self.accounts[node.node_id] = Account()
        self._owners[id(node.machine)] = node

    def machine_changed(self, machine: Machine) -> None:
        """Record a change in a machine's power bound or limit."""
        before = self._bounds.get(id(machine), 0)
        self._bounds[id(machine)] = machine.bound_watts
        self.bound_watts += machine.bound_watts - before
        self._dirty[id(machine)] = machine

    def budgets_changed(self) -> None:
        """Record a budget or layout change."""
        self._has_new_budget = True
        self._least_watts = min(version.watts for version in self._config.budgets)
        if self._config.changed_layout is not None:
            self._least_watts = self._operator.room_watts(self._operator.count)
            self._dirty.update({key: owner.machine for key, owner in self._owners.items()})

    def oldest_sequence(self) -> int:
        """Return the record of the oldest budget that a powered member may still be using."""
        return min(
            (
                min(account.complied_sequence, account.version_sequence)
                for node_id, account in self.accounts.items()
                if account.epoch is not None
                and self.nodes[node_id].machine.is_on
                and not self.nodes[node_id].is_retired
            ),
            default=0,
        )

    def allowed_watts(self) -> int:
        """Return the largest budget that a powered member may still be using."""
        oldest_sequence = self.oldest_sequence()
        if self._config.changed_layout is not None:
            return self._operator.room_watts(oldest_sequence)
        newest = self._config.version
        budgets = [
            version.watts for version in self._config.budgets if version.sequence >= oldest_sequence
        ]
        return max([newest.watts, *budgets])

    def after_event(self) -> None:
        """Check the caps if any bound, account or budget has changed."""
        self.events_total += 1
        if not (self._dirty or self._has_new_budget):
            return
        self._has_new_budget = False
        self.max_bound_watts = max(self.max_bound_watts, self.bound_watts)
        if self.bound_watts > self._least_watts:
            allowed = self.allowed_watts()
            if self.bound_watts > allowed:
                self.worst_excess_watts = max(self.worst_excess_watts, self.bound_watts - allowed)
                self.accuse("caps", f"{self.bound_watts} W in force, {allowed} W allowed")
        for key, machine in self._dirty.items():
            self._check_machine(machine, self._owners.get(key))
        self._dirty.clear()

    def _check_machine(self, machine: Machine, owner: PowerNode | None) -> None:
        if owner is None or owner.is_retired or not self.checks_nodes:
            return
        worth = self.accounts[owner.node_id].worth_watts
        worth += self._operator.floor_offsets.get(owner.slot, 0)
        if machine.bound_watts > worth:
            self.accuse(
                "node", f"{owner.name}: {machine.bound_watts} W in force, {worth:.0f} W owned"
            )

    def on_disk(self, node: PowerNode, entry: LedgerEntry) -> None:
        """Record a persisted entry and check that shares are conserved."""
        self.accounts[node.node_id].read(entry)
        self._dirty[id(node.machine)] = node.machine
        self.writes_total += 1
        if isinstance(entry, Debited | Credited | Settled | Switched | Opened | LedgerSnapshot):
            self.check_shares()

    def check_shares(self) -> None:
        """Check that owned and in-flight shares sum to the total, excluding replaced nodes."""
        accounts = {
            node_id: account
            for node_id, account in self.accounts.items()
            if account.epoch is not None
        }
        newest = max(
            (account.epoch for account in accounts.values() if account.epoch), default=FIRST_EPOCH
        )
        total = 0
        is_switching = False
        for node_id, account in accounts.items():
            if account.epoch is None:
                continue
            is_behind = account.epoch < newest
            if is_behind and self.nodes[node_id].is_retired:
                continue  # its shares were redistributed when the epoch closed
            is_switching = is_switching or is_behind
            total += account.own_shares
            total += sum(
                shares
                for to, (sequence, shares) in account.outbox.items()
                if not self._has_arrived(node_id, account.epoch, to, sequence, newest)
            )
        if total > SHARES_TOTAL:
            self.accuse("minted", f"{total - SHARES_TOTAL} shares too many")
        is_founded = len(accounts) >= self._founders_count()
        is_whole = (
            is_founded
            and not is_switching
            and not any(node.is_retired or node.is_dead for node in self.nodes.values())
        )
        if is_whole and total != SHARES_TOTAL:
            self.accuse("lost", f"{SHARES_TOTAL - total} shares are missing")

    def _founders_count(self) -> int:
        return len(self._config.genesis.shares)

    def _has_arrived(
        self, donor: NodeId, epoch: Epoch, to: NodeId, sequence: int, newest: Epoch
    ) -> bool:
        recipient = self.accounts.get(to)
        if self.nodes[to].is_retired and epoch < newest:
            return True  # not refunded: redistributed when the epoch closed
        if recipient is None or recipient.epoch is None or recipient.epoch < epoch:
            return False
        if recipient.epoch > epoch:
            return recipient.closed_last_in.get(epoch, {}).get(donor, 0) >= sequence
        return recipient.last_in.get(donor, 0) >= sequence

    def accuse(self, promise: str, detail: str) -> None:
        """Record a violation."""
        self.violations_total += 1
        self._promises[promise] = None
        if len(self.violations) < KEPT_VIOLATIONS_MAX:
            self.violations.append(Violation(round(self._clock(), 4), promise, detail))

    def kinds(self) -> Iterable[str]:
        """Return the names of the violated invariants."""
        return sorted(self._promises)
