"""Three nodes trade shares of a power budget, and their caps never exceed it after any step.

A message may arrive late, repeatedly or never. A node may die at any disk write, with only some of
its pending entries stored. The hardware lags. Operators change the budget, and remove a node that
is off. The invariants are computed from the disks and the hardware, never by the code under test.
"""

from dataclasses import replace
from typing import TYPE_CHECKING

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from cluster.base.ids import NodeId
from cluster.power.ledger.commands import RetireCommand
from cluster.power.ledger.messages import AccountUpdate, Grant
from cluster.power.rows import Credit, PowerDemand
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL, BudgetVersion
from simulations.power.checker import Account
from tests.support.examples import examples
from tests.support.harness.power.stepped_ledgers import (
    DOMAIN_ID,
    NOW,
    A,
    B,
    C,
    budget,
    founded_log,
    opened,
)

if TYPE_CHECKING:
    from cluster.power.ledger.messages import Message

_BUDGETS_MAX = 4
_NODES = st.sampled_from([A, B, C])


class LedgerMachine(RuleBasedStateMachine):
    """The possible events as Hypothesis rules, and the invariants that must hold after each."""

    @initialize()
    def found(self) -> None:
        self.log = founded_log()
        self.nodes = {one: opened(one, self.log) for one in (A, B, C)}
        self.caps = {one: node.ledger.allowance_watts for one, node in self.nodes.items()}
        self.accounts = {one: Account() for one in self.nodes}
        self.read = dict.fromkeys(self.nodes, 0)
        self.wire: list[tuple[NodeId, NodeId, Message]] = []
        self.off: NodeId | None = None
        self.records_kept = dict.fromkeys(self.nodes, 1)
        """The number of signed operator commands that each node has written to its disk."""
        self._note()

    def _note(self) -> None:
        """Collect the messages that nodes have sent, and the entries that they have persisted."""
        for one, node in self.nodes.items():
            self.wire += [(one, to, message) for to, message in node.drain()]
            for entry in node.disk[self.read[one] :]:
                self.accounts[one].read(entry)
            self.read[one] = len(node.disk)

    def _is_running(self, one: NodeId) -> bool:
        return one != self.off

    @rule(donor=_NODES, recipient=_NODES, watts=st.integers(1, 600))
    def give(self, donor: NodeId, recipient: NodeId, watts: int) -> None:
        if self._is_running(donor):
            self.nodes[donor].give(recipient, watts)
            self._note()

    @rule(one=_NODES)
    def apply_allowance(self, one: NodeId) -> None:
        """Set a node's hardware cap to the watts that its budget share allows, and report that it
        is in force.
        """
        if self._is_running(one):
            self.caps[one] = self.nodes[one].ledger.allowance_watts
            self.nodes[one].bound(self.caps[one])
            self._note()

    @rule(one=_NODES)
    def look_at_the_hardware(self, one: NodeId) -> None:
        if self._is_running(one):
            self.nodes[one].bound(self.caps[one])
            self._note()

    @rule(one=_NODES)
    def keep(self, one: NodeId) -> None:
        if self._is_running(one) and self.nodes[one].waiting:
            self.nodes[one].persist_one()
            self._note()

    @rule(donor=_NODES, recipient=_NODES, watts=st.integers(50, 200))
    def give_and_send(self, donor: NodeId, recipient: NodeId, watts: int) -> None:
        """Start a transfer of watts, and run it without faults until the donor has sent its
        message.
        """
        self.give(donor, recipient, watts)
        self.apply_and_persist(donor)

    @rule(one=_NODES)
    def apply_and_persist(self, one: NodeId) -> None:
        """Set a node's hardware cap to the watts that its budget share allows, and finish its disk
        writes.
        """
        self.apply_allowance(one)
        while self._is_running(one) and self.nodes[one].waiting:
            self.keep(one)

    @rule(back=st.integers(0, 3), is_kept=st.booleans())
    def redeliver(self, back: int, is_kept: bool) -> None:
        """Deliver one of the latest messages, which may also be delivered again later."""
        if len(self.wire) > back:
            sender, to, message = self.wire[-1 - back]
            if self._is_running(to):
                self.nodes[to].receive(sender, message)
                self._note()
                if is_kept:
                    self.apply_and_persist(to)

    @rule(one=_NODES, made_it=st.integers(0, 5))
    def crash_and_restart(self, one: NodeId, made_it: int) -> None:
        """Crash and restart a node, with only the first few of its pending disk writes completed.

        The hardware keeps its cap.
        """
        if not self._is_running(one):
            return
        node = self.nodes[one]
        node.disk += [keep.entry for keep in node.waiting[:made_it]]
        self._note()
        again = node.restart()
        again.apply_log(self.log, count=self.records_kept[one])
        self.nodes[one] = again
        self._note()

    @rule(data=st.data(), is_again=st.booleans())
    def arrive(self, data: st.DataObject, is_again: bool) -> None:
        if not self.wire:
            return
        place = data.draw(st.integers(0, len(self.wire) - 1))
        sender, to, message = self.wire[place] if is_again else self.wire.pop(place)
        if to in self.nodes and self._is_running(to):
            self.nodes[to].receive(sender, message)
            self._note()

    @rule(one=_NODES, seconds=st.sampled_from([0.2, 3.0]))
    def wait(self, one: NodeId, seconds: float) -> None:
        if self._is_running(one):
            self.nodes[one].take(self.nodes[one].ledger.advance(NOW + seconds))
            self._note()

    @rule(watts=st.integers(0, 2000))
    def set_budget(self, watts: int) -> None:
        if len(self.log.records) <= _BUDGETS_MAX:
            self.log.sign(budget(watts))

    @rule(one=_NODES, is_kept=st.booleans())
    def apply_operator_commands(self, one: NodeId, is_kept: bool) -> None:
        if self._is_running(one):
            if is_kept:
                self.records_kept[one] = len(self.log.records)
            self.nodes[one].apply_log(self.log, is_kept=is_kept)
            self._note()
            if is_kept:
                self.apply_and_persist(one)

    @rule(liar=_NODES, to=_NODES, number=st.sampled_from([1, 2, 10**9]), data=st.data())
    def lie(self, liar: NodeId, to: NodeId, number: int, data: st.DataObject) -> None:
        """Make a node send a peer false values about its own share of the budget and its demand."""
        row = self.nodes[liar].ledger.row(NOW)
        if liar == to or row is None or not self._is_running(to):
            return
        row = replace(
            row,
            version=BudgetVersion(sequence=data.draw(st.integers(0, 9)), watts=2**60),
            demand=PowerDemand(demand_watts=2**62, minimum_watts=2**62, maximum_watts=2**62),
            credits=(Credit(donor=to, sequence=number),),
        )
        grant = Grant(epoch=row.epoch, sequence=number, shares=SHARES_TOTAL, row=row)
        self.nodes[to].receive(liar, data.draw(st.sampled_from([AccountUpdate(row=row), grant])))
        self._note()

    @rule(one=_NODES, chance=st.integers(0, 3))
    def retire(self, one: NodeId, chance: int) -> None:
        """Power off a machine and retire it.

        This is rare, so that it usually happens late in a run.
        """
        if self.off is None and chance == 0 and any(two.last_in for two in self.accounts.values()):
            self.off = one
            self.caps[one] = 0
            self.log.sign(
                RetireCommand(
                    domain_id=DOMAIN_ID,
                    epoch=FIRST_EPOCH,
                    rank=0,
                    members=(A, B, C),
                    retired=(one,),
                    evidence="off",
                )
            )

    @invariant()
    def no_shares_are_made(self) -> None:
        if not hasattr(self, "nodes"):
            return
        newest = max(one.epoch for one in self.accounts.values() if one.epoch)
        total = 0
        for one, account in self.accounts.items():
            is_replaced = one == self.off and newest != FIRST_EPOCH
            if is_replaced or account.epoch is None:
                continue
            total += account.own_shares
            for to, (number, shares) in account.outbox.items():
                total += 0 if self._has_arrived(one, to, number, newest) else shares
        assert total <= SHARES_TOTAL
        if newest == FIRST_EPOCH:
            assert total == SHARES_TOTAL, "shares are lost"

    def _has_arrived(self, donor: NodeId, to: NodeId, number: int, newest: object) -> bool:
        recipient, own = self.accounts[to], self.accounts[donor]
        if to == self.off and newest != FIRST_EPOCH:
            return True
        if own.epoch is not None and recipient.epoch is not None and recipient.epoch > own.epoch:
            return recipient.closed_last_in[own.epoch].get(donor, 0) >= number
        return recipient.last_in.get(donor, 0) >= number

    @invariant()
    def no_hardware_has_more_than_its_ledger(self) -> None:
        if hasattr(self, "nodes"):
            for one, cap in self.caps.items():
                assert one == self.off or cap <= self.accounts[one].worth_watts

    @invariant()
    def caps_never_exceed_a_budget_that_a_node_may_follow(self) -> None:
        if hasattr(self, "nodes"):
            behind = min(
                account.complied_sequence
                for one, account in self.accounts.items()
                if one != self.off
            )
            budgets = [
                one.watts for one in self.log.domain_config.budgets if one.sequence >= behind
            ]
            assert sum(self.caps.values()) <= max(budgets)


LedgerMachine.TestCase.settings = settings(
    max_examples=examples(200), stateful_step_count=50, deadline=None
)
TestLedgers = LedgerMachine.TestCase
