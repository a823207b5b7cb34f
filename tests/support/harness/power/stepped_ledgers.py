"""Three nodes' power ledgers, whose disk writes, messages and hardware limits a test steps by hand.

A ledger is a node's durable account of its shares of the rack's budget.
"""

import random
from collections.abc import Iterable

from cluster.base.ids import ClusterId, NodeId, OperatorId
from cluster.base.signatures import KeyedHashKeyring
from cluster.identity.operator_records import OpaqueCommand, OperatorRecord, SignedRecord, log_root
from cluster.power.ledger.account import AppendEntry, Effect, SendLedgerMessage
from cluster.power.ledger.commands import (
    BudgetSet,
    GenesisCommand,
    PowerCommand,
    Slot,
    encode_power_command,
)
from cluster.power.ledger.domain_config import DomainConfig, read_domain_configs
from cluster.power.ledger.ledger import Ledger
from cluster.power.ledger.messages import Message
from cluster.power.ledger.state import LedgerEntry, LedgerState, apply_entry
from cluster.power.units import SHARES_TOTAL, PowerDomainId

DOMAIN_ID = PowerDomainId("rack:r01")
CLUSTER = ClusterId(bytes(16))
FLOOR_WATTS = 100
BUDGET_WATTS = 1300
"""The rack's budget.

Each of the three nodes needs 100 W at its lowest limits, which leaves 1,000 W for the nodes to
trade.
"""
NOW = 100.0

KEYS = KeyedHashKeyring()
SIGNERS = [KEYS.new_signer(random.Random(number).randbytes) for number in range(5)]
IDS = [NodeId.of_public_key(signer.public_key) for signer in SIGNERS]
A, B, C, D, E = IDS
PUBLIC_KEYS = {node_id: signer.public_key for node_id, signer in zip(IDS, SIGNERS, strict=True)}


class OperatorsLog:
    """A log of signed operator commands.

    Signing with `after` imitates a second operator who has not seen the later commands.
    """

    def __init__(self) -> None:
        self.records: list[SignedRecord] = []

    def sign(self, command: PowerCommand, *, after: SignedRecord | None = None) -> SignedRecord:
        """Sign a command and append it to the log.

        It follows the last command, or the command `after`.
        """
        kind, body = encode_power_command(command)
        before = after or (self.records[-1] if self.records else None)
        record = OperatorRecord(
            cluster_id=CLUSTER,
            sequence=1 if before is None else before.record.sequence + 1,
            previous=log_root(CLUSTER) if before is None else before.hash,
            statement=OpaqueCommand(kind=kind, body=body),
            signed_by=OperatorId(bytes(16)),
            written_unix_seconds=0,
        )
        payload = b"%d %d " % (len(self.records), record.sequence) + body
        signed = SignedRecord(record=record, payload=payload, signature=bytes(64))
        self.records.append(signed)
        return signed

    @property
    def domain_config(self) -> DomainConfig:
        """Return the rack's power configuration after all commands in this operator log."""
        return self.first(len(self.records))

    def first(self, count: int) -> DomainConfig:
        """Return the rack's power configuration that results from the log's first
        `count` records.
        """
        return read_domain_configs(self.records[:count])[DOMAIN_ID]


def genesis(shares: dict[NodeId, int] | None = None) -> GenesisCommand:
    """Return the operator's command that creates the rack's budget.

    By default, the three nodes get 500, 300 and 200 W of the watts that can be traded.
    """
    held = shares or {A: SHARES_TOTAL // 2, B: SHARES_TOTAL * 3 // 10, C: SHARES_TOTAL // 5}
    return GenesisCommand(
        domain_id=DOMAIN_ID,
        budget_watts=BUDGET_WATTS,
        margin_ppm=0,
        slots=tuple(
            Slot(name=f"u{place}", floor_watts=FLOOR_WATTS, node_id=node_id)
            for place, node_id in enumerate(held)
        ),
        shares=tuple(held.items()),
    )


def founded_log() -> OperatorsLog:
    """Return a log of operator commands that has one command, which creates the rack's budget."""
    log = OperatorsLog()
    log.sign(genesis())
    return log


def budget(watts: int, settles: Iterable[SignedRecord] = ()) -> BudgetSet:
    """Return the command for a new budget, which leaves these watts above the nodes'
    lowest draws.
    """
    return BudgetSet(
        domain_id=DOMAIN_ID,
        budget_watts=watts + 3 * FLOOR_WATTS,
        settles=tuple(one.hash for one in settles),
    )


class BenchNode:
    """One node's account of its share of the power budget.

    Its disk writes finish only when a test says so.
    """

    def __init__(
        self, node_id: NodeId, *, entries: Iterable[LedgerEntry] = (), may_found: bool = True
    ) -> None:
        state = LedgerState(node_id=node_id, domain_id=DOMAIN_ID)
        for entry in entries:
            state = apply_entry(state, entry)
        self.node_id = node_id
        self.disk: list[LedgerEntry] = list(entries)
        self.waiting: list[AppendEntry] = []
        self.sent: list[tuple[NodeId, Message]] = []
        self.alarms: list[str] = []
        self.ledger = Ledger(
            state=state,
            signer=SIGNERS[IDS.index(node_id)],
            verifier=KEYS,
            public_key_of=PUBLIC_KEYS.get,
            rng=random.Random(1),
            may_open=may_found,
        )
        self.take(self.ledger.start(NOW))

    def take(self, effects: Iterable[Effect]) -> None:
        """Queue the disk writes that the node has requested, and record its messages and alarms."""
        for effect in effects:
            if isinstance(effect, AppendEntry):
                self.waiting.append(effect)
            elif isinstance(effect, SendLedgerMessage):
                self.sent += [(to, effect.message) for to in effect.to]
            else:
                self.alarms.append(effect.line)

    def persist_one(self) -> LedgerEntry:
        """Complete the node's oldest pending disk write."""
        keep = self.waiting.pop(0)
        self.disk.append(keep.entry)
        entry, effects = self.ledger.confirm_persisted(keep.number, NOW)
        self.take(effects)
        return entry

    def persist_all(self) -> None:
        """Complete all of the node's pending disk writes, and any further ones that these cause."""
        while self.waiting:
            self.persist_one()

    def apply_log(
        self, log: OperatorsLog, *, count: int | None = None, is_kept: bool = True
    ) -> None:
        """Apply the operator's signed commands to this node's power ledger: all, or the first
        `count`.

        `is_kept` says whether the node has persisted those commands.
        """
        config = log.domain_config if count is None else log.first(count)
        self.take(self.ledger.apply_config(config, NOW, is_kept=is_kept))

    def bound(self, watts: int | None) -> None:
        """Tell the node's budget accounting the highest cap that may now be in force in its
        hardware.
        """
        self.take(self.ledger.set_bound(watts, NOW))

    def receive(self, sender: NodeId, message: Message) -> None:
        """Deliver a peer's message to this node."""
        self.take(self.ledger.receive(sender, message, NOW))

    def give(self, to: NodeId, watts: int) -> bool:
        """Begin to transfer a part of this node's budget share to another node.

        The part is worth `watts` under the rack's first budget.
        """
        is_begun, effects = self.ledger.reserve(to, watts * SHARES_TOTAL // 1000, NOW)
        self.take(effects)
        return is_begun

    def drain(self) -> list[tuple[NodeId, Message]]:
        """Return the messages that were sent since the last call."""
        sent, self.sent = self.sent, []
        return sent

    def restart(self) -> BenchNode:
        """Return the node as it is after a restart, with only the state on its disk."""
        return BenchNode(self.node_id, entries=self.disk)

    @property
    def own_watts(self) -> int:
        """The watts that this node's share of the budget is worth, according to what is on its
        disk.
        """
        return self.ledger.view().own_watts


def opened(node_id: NodeId, log: OperatorsLog) -> BenchNode:
    """Return a node that has joined the rack's budget, and whose hardware is within its cap."""
    node = BenchNode(node_id)
    node.apply_log(log)
    node.persist_all()
    node.bound(node.ledger.allowance_watts)
    node.persist_all()
    node.drain()
    return node


def deliver(nodes: Iterable[BenchNode]) -> None:
    """Deliver messages and persist entries until no node sends any more."""
    by_id = {node.node_id: node for node in nodes}
    for _ in range(50):
        sent = [
            (sender, to, message) for sender, node in by_id.items() for to, message in node.drain()
        ]
        if not sent:
            return
        for sender, to, message in sent:
            if to in by_id:
                by_id[to].receive(sender, message)
                by_id[to].persist_all()
