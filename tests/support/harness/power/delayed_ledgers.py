"""Real power ledgers whose messages and disk writes wait until a test releases them.

A ledger is a node's durable account of its shares of the rack's budget.
"""

import random
from collections.abc import Callable, Sequence

from cluster.base.ids import NodeId
from cluster.base.signatures import KeyedHashKeyring, Signer
from cluster.power.ledger.account import AppendEntry, Effect, LedgerAlarm, SendLedgerMessage
from cluster.power.ledger.ledger import Ledger, LedgerView
from cluster.power.ledger.messages import Message
from cluster.power.ledger.state import LedgerEntry, LedgerState, replay
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL
from simulations.power.operator import DOMAIN_ID, FLOOR_WATTS, SimulatedOperator

THIRD = SHARES_TOTAL // 3


class BenchNode:
    """One node's account of its share of the power budget, with its disk and its undelivered
    messages.
    """

    def __init__(self, bench: Bench, name: str, signer: Signer) -> None:
        self.bench, self.name, self.signer = bench, name, signer
        self.id = NodeId.of_public_key(signer.public_key)
        self.log: list[LedgerEntry] = []
        self.waiting: list[AppendEntry] = []
        self.sent: list[tuple[NodeId, Message]] = []
        self.alarms: list[str] = []
        self.now = 0.0
        self.received = bench.desk.count if hasattr(bench, "desk") else 1
        self.ledger: Ledger

    def start(self, *, state: LedgerState | None = None, may_found: bool = True) -> None:
        """Start or restart the node from its disk, or from `state` if that is given."""
        empty = LedgerState(node_id=self.id, domain_id=DOMAIN_ID)
        self.waiting, self.sent = [], []
        self.ledger = Ledger(
            state=replay(empty, self.log) if state is None else state,
            signer=self.signer,
            verifier=self.bench.keys,
            public_key_of=self.bench.public_keys.get,
            rng=random.Random(1),
            may_open=may_found,
        )
        self.take(self.ledger.start(self.now))

    def take(self, effects: Sequence[Effect]) -> None:
        """Queue the disk writes and messages that the node has requested."""
        for effect in effects:
            match effect:
                case AppendEntry():
                    self.waiting.append(effect)
                case SendLedgerMessage(to=receivers, message=message):
                    self.sent += [(to, message) for to in receivers]
                case LedgerAlarm(line=line):
                    self.alarms.append(line)

    # -- the disk ---------------------------------------------------------------------------------

    def persist_one(self) -> LedgerEntry:
        """Complete the node's oldest pending disk write."""
        keep = self.waiting.pop(0)
        self.log.append(keep.entry)
        entry, effects = self.ledger.confirm_persisted(keep.number, self.now)
        self.take(effects)
        return entry

    def persist_all(self) -> list[LedgerEntry]:
        """Complete all of the node's pending disk writes."""
        kept = []
        while self.waiting:
            kept.append(self.persist_one())
        return kept

    @property
    def written(self) -> list[type[LedgerEntry]]:
        """Return the types of the entries that the node is waiting to write to its disk."""
        return [type(keep.entry) for keep in self.waiting]

    # -- inputs -----------------------------------------------------------------------------------

    def apply_commands(self, count: int | None = None) -> None:
        """Apply this many of the operator's signed commands on this node, by default all."""
        self.received = self.bench.desk.count if count is None else count
        config = self.bench.desk.domain_configs(self.received)[DOMAIN_ID]
        self.take(self.ledger.apply_config(config, self.now))

    def bounded(self, watts: int | None) -> None:
        """Tell the node's budget accounting the highest cap that may now be in force in its
        hardware.
        """
        self.take(self.ledger.set_bound(watts, self.now))

    def is_low(self) -> None:
        """Tell the node's budget accounting that its hardware's limits now fit its share of the
        budget.
        """
        self.bounded(self.ledger.allowance_watts)

    def give(self, to: BenchNode, shares: int) -> bool:
        """Begin to transfer a part of this node's budget share to another node.

        Return whether it began.
        """
        is_begun, effects = self.ledger.reserve(to.id, shares, self.now)
        self.take(effects)
        return is_begun

    def wait(self, seconds: float) -> None:
        """Advance the clock."""
        self.now += seconds
        self.take(self.ledger.advance(self.now))

    def receive(self, sender: BenchNode, message: Message) -> None:
        """Deliver a peer's message to this node."""
        self.take(self.ledger.receive(sender.id, message, self.now))

    # -- outputs ----------------------------------------------------------------------------------

    def messages[MessageT](self, kind: Callable[..., MessageT]) -> list[MessageT]:
        """Return the undelivered messages of this kind."""
        return [one for _, one in self.sent if isinstance(one, kind)]  # type: ignore[arg-type]  # a class

    @property
    def view(self) -> LedgerView:
        """A summary of this node's share of the budget."""
        return self.ledger.view()

    @property
    def ledger_state(self) -> LedgerState:
        """The node's account of its budget share, as it is on disk."""
        return self.ledger.state


class Bench:
    """Simulated nodes that trade shares of 3,000 W, and start with equal shares."""

    def __init__(self, count: int = 3, *, strangers: int = 0, dynamic_watts: int = 3000) -> None:
        self.keys = KeyedHashKeyring()
        chance = random.Random(7)
        signers = [self.keys.new_signer(chance.randbytes) for _ in range(count + strangers)]
        self.public_keys = {NodeId.of_public_key(one.public_key): one.public_key for one in signers}
        nodes = [BenchNode(self, f"n{at}", one) for at, one in enumerate(signers)]
        self.nodes, self.strangers = nodes[:count], nodes[count:]
        slots: dict[str, NodeId | None] = {f"u{at}": one.id for at, one in enumerate(self.nodes)}
        slots |= {f"spare{at}": None for at in range(strangers)}
        self.desk = SimulatedOperator(dynamic_watts + FLOOR_WATTS * len(slots), slots)

    def begin(self) -> list[BenchNode]:
        """Start all nodes as members, with their hardware within its caps."""
        for node in self.nodes:
            node.start()
            node.apply_commands()
            node.persist_all()
            node.is_low()
            node.persist_all()
            node.sent.clear()
        return self.nodes

    def deliver(self, sender: BenchNode) -> int:
        """Deliver this node's messages, and return their number."""
        sent, sender.sent = sender.sent, []
        for to, message in sent:
            for node in (*self.nodes, *self.strangers):
                if node.id == to and hasattr(node, "ledger"):
                    node.receive(sender, message)
        return len(sent)

    def settle(self) -> None:
        """Deliver messages, persist entries and lower caps until nothing changes."""
        everybody = [one for one in (*self.nodes, *self.strangers) if hasattr(one, "ledger")]
        for _ in range(50):
            is_moved = False
            for node in everybody:
                is_moved = bool(node.waiting) or is_moved
                node.persist_all()
                node.is_low()
                is_moved = bool(node.waiting) or is_moved
                is_moved = bool(self.deliver(node)) or is_moved
            if not is_moved:
                return
        raise AssertionError("it never comes to rest")


__all__ = ["FIRST_EPOCH", "THIRD", "Bench", "BenchNode"]
