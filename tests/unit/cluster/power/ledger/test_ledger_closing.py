"""Tests the removal of a node from a power budget, also under faults.

Each remaining node signs a statement of the budget share that it holds. From these statements, all
nodes start a new accounting period, called an epoch, in which no share is lost or doubled.
"""

from dataclasses import replace

import pytest

from cluster.base.signatures import Purpose
from cluster.power.ledger.commands import RetireCommand
from cluster.power.ledger.messages import (
    AccountUpdate,
    ClosingMessage,
    Grant,
    Receipt,
    SwitchMessage,
    encode_statement,
    read_statement,
)
from cluster.power.ledger.state import Froze, Switched
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL, Epoch
from simulations.power.operator import DOMAIN_ID
from tests.support.harness.power.delayed_ledgers import Bench, BenchNode

TENTH = 10**8


def retire_third(bench: Bench) -> tuple[BenchNode, BenchNode]:
    """Power off the third node, and remove it from the budget.

    Return the other two nodes, which have received that command.
    """
    first, second, third = bench.nodes
    bench.desk.retire(FIRST_EPOCH, third.id, None)
    del third.ledger
    for node in (first, second):
        node.apply_commands()
    return first, second


def test_retirement_moves_all_nodes_to_one_epoch_with_all_shares() -> None:
    bench = Bench()
    bench.begin()
    first, second = retire_third(bench)

    bench.settle()

    assert first.ledger_state.epoch == second.ledger_state.epoch == Epoch(2, 0)
    assert first.ledger_state.members == second.ledger_state.members == (first.id, second.id)
    assert first.ledger_state.own_shares + second.ledger_state.own_shares == SHARES_TOTAL
    assert first.ledger.may_trade


def test_closing_statement_is_persisted_before_broadcast() -> None:
    bench = Bench()
    bench.begin()

    first, _ = retire_third(bench)
    before = first.messages(ClosingMessage)
    written = first.written
    first.persist_all()

    assert written == [Froze]
    assert before == []
    assert len(first.messages(ClosingMessage)) == 1


def test_freeze_waits_for_pending_writes() -> None:
    bench = Bench()
    first, second, third = bench.begin()
    first.give(second, TENTH)
    first.is_low()
    bench.desk.retire(FIRST_EPOCH, third.id, None)

    first.apply_commands()
    before = [one.__name__ for one in first.written]
    first.persist_all()

    assert before == ["Debited"]
    assert isinstance(first.log[-1], Froze)


def test_unpersisted_transfer_is_abandoned_on_retirement() -> None:
    bench = Bench()
    first, second, third = bench.begin()
    first.give(second, TENTH)
    bench.desk.retire(FIRST_EPOCH, third.id, None)

    first.apply_commands()

    assert first.ledger.allowance_watts == 1000
    assert not first.ledger.may_trade
    assert not first.give(second, TENTH)


def test_no_credits_are_accepted_after_a_retirement_arrives() -> None:
    bench = Bench()
    first, second, third = bench.begin()
    first.give(second, TENTH)
    first.is_low()
    first.persist_all()
    grant = first.messages(Grant)[0]
    bench.desk.retire(FIRST_EPOCH, third.id, None)
    second.apply_commands()
    second.persist_all()

    second.receive(first, grant)

    assert second.waiting == []


def test_in_flight_transfer_is_refunded_to_the_sender() -> None:
    bench = Bench()
    first, second, _ = bench.begin()
    second.give(first, TENTH)
    second.is_low()
    second.persist_all()
    second.sent.clear()
    owned = second.ledger_state.own_shares

    retire_third(bench)
    bench.settle()

    assert second.ledger_state.own_shares == owned + TENTH
    assert dict(second.ledger_state.outbox) == {}


def test_late_grant_from_old_epoch_is_ignored() -> None:
    bench = Bench()
    first, second, _ = bench.begin()
    second.give(first, TENTH)
    second.is_low()
    second.persist_all()
    grant = second.messages(Grant)[0]
    second.sent.clear()
    retire_third(bench)
    bench.settle()
    owned = first.ledger_state.own_shares

    first.receive(second, grant)
    bench.settle()

    assert first.ledger_state.own_shares == owned


def test_closing_statement_is_resent_each_second_until_epoch_ends() -> None:
    bench = Bench()
    bench.begin()
    first, _ = retire_third(bench)
    first.persist_all()
    first.sent.clear()

    first.wait(0.9)
    early = len(first.messages(ClosingMessage))
    first.wait(0.2)

    assert early == 0
    assert len(first.messages(ClosingMessage)) == 1
    assert first.ledger.deadline() == pytest.approx(first.now + 1.0)


def test_absent_signer_blocks_the_epoch_change() -> None:
    bench = Bench()
    bench.begin()
    first, second = retire_third(bench)
    first.persist_all()

    for _ in range(30):
        first.wait(1.0)

    assert first.view.absent == (second.id,)
    assert first.ledger_state.epoch == FIRST_EPOCH
    assert first.ledger.allowance_watts == 1000


def test_restarted_signer_helps_lagging_nodes_finish_the_epoch() -> None:
    bench = Bench()
    bench.begin()
    first, second = retire_third(bench)
    first.persist_all()
    second.persist_all()
    bench.deliver(second)
    first.persist_all()
    first.start()
    first.persist_all()
    first.apply_commands()
    row = second.ledger.row(second.now)
    assert row is not None

    first.ledger.handle_report(row, first.now)
    first.wait(0.0)
    bench.deliver(first)
    bench.settle()

    assert first.log[-1] != second.log[-1]
    assert second.ledger_state.epoch == Epoch(2, 0)


def test_messages_of_an_epoch_being_persisted_do_not_cause_quarantine() -> None:
    bench = Bench()
    first, second, _ = bench.begin()
    first.give(second, TENTH)
    first.is_low()
    first.persist_all()
    bench.deliver(first)
    second.persist_all()
    receipt = second.messages(Receipt)[0]
    second.sent.clear()
    retire_third(bench)
    second.persist_all()
    first.persist_all()
    bench.deliver(second)
    assert first.written == [Switched]

    first.receive(second, receipt)
    first.persist_all()

    assert first.alarms == []
    assert first.ledger_state.epoch == Epoch(2, 0)


def test_a_signer_of_a_lower_rank_makes_all_finish_that_rank() -> None:
    bench = Bench(4)
    first, second, third, fourth = bench.begin()
    bench.desk.retire(FIRST_EPOCH, fourth.id, None)
    del fourth.ledger
    for node in (first, second, third):
        node.apply_commands()
        node.persist_all()
    for node in (second, third):
        bench.deliver(node)
    first.persist_all()  # finishes rank 0
    bench.desk.retire(FIRST_EPOCH, third.id, None)
    del third.ledger
    second.apply_commands()
    second.persist_all()
    assert first.ledger_state.epoch == Epoch(2, 0)
    assert second.ledger_state.epoch == FIRST_EPOCH
    row = first.ledger.row(first.now)
    assert row is not None

    second.ledger.handle_report(row, second.now)
    second.wait(0.0)
    bench.settle()

    assert second.ledger_state.epoch == Epoch(2, 0)


def test_second_failure_during_closing_is_resolved_by_higher_rank() -> None:
    bench = Bench(4)
    first, second, third, fourth = bench.begin()
    bench.desk.retire(FIRST_EPOCH, fourth.id, None)
    del fourth.ledger
    for node in (first, second):
        node.apply_commands()
        node.persist_all()
    bench.desk.retire(FIRST_EPOCH, third.id, None)
    del third.ledger

    for node in (first, second):
        node.apply_commands()
    bench.settle()

    assert first.ledger_state.epoch == second.ledger_state.epoch == Epoch(2, 1)
    assert first.ledger_state.own_shares + second.ledger_state.own_shares == SHARES_TOTAL


def test_two_retirements_of_one_rank_are_not_signed() -> None:
    bench = Bench(4)
    first, _, third, fourth = bench.begin()
    for gone in (third, fourth):
        record = bench.desk.retire(FIRST_EPOCH, gone.id, None)
        if gone is fourth:
            bench.desk.records.pop()
            bench.desk._sign(replace(record, rank=0, retired=(fourth.id,)))

    first.apply_commands()

    assert first.written == []
    assert "contradict each other" in first.alarms[0]


def test_retirement_omitting_a_member_is_not_signed() -> None:
    bench = Bench()
    first, second, third = bench.begin()
    record = RetireCommand(
        domain_id=DOMAIN_ID,
        epoch=FIRST_EPOCH,
        rank=0,
        members=(first.id, third.id),
        retired=(third.id,),
    )
    bench.desk._sign(record)

    first.apply_commands()
    second.apply_commands()

    assert (first.written, second.written) == ([], [])
    assert second.id.short in first.alarms[0]
    assert "omits" in second.alarms[0]


def test_running_node_loses_all_shares_when_retired() -> None:
    bench = Bench()
    *_, third = bench.begin()
    bench.desk.retire(FIRST_EPOCH, third.id, None)

    third.apply_commands()

    assert third.ledger.allowance_watts == 0
    assert "retired" in third.alarms[0]


def test_new_member_signs_and_receives_the_remaining_shares() -> None:
    bench = Bench(strangers=1)
    first, second, third = bench.begin()
    newcomer = bench.strangers[0]
    bench.desk.retire(FIRST_EPOCH, third.id, (newcomer.id, "spare0"))
    del third.ledger
    newcomer.start()
    newcomer.apply_commands()
    newcomer.persist_all()
    for node in (first, second):
        node.apply_commands()

    bench.settle()

    assert newcomer.ledger_state.epoch == Epoch(2, 0)
    assert (
        newcomer.ledger_state.own_shares
        == SHARES_TOTAL - first.ledger_state.own_shares - second.ledger_state.own_shares
    )
    assert newcomer.ledger.allowance_watts > 900


@pytest.mark.parametrize("which", ["signature", "currency", "stranger"])
def test_a_statement_that_its_node_did_not_sign_is_ignored(which: str) -> None:
    bench = Bench()
    bench.begin()
    first, second = retire_third(bench)
    first.persist_all()
    second.persist_all()
    word = second.messages(ClosingMessage)[0].signed
    if which == "signature":
        word = replace(word, signature=bytes(64))
    elif which == "currency":
        payload = word.payload.replace(b"rack:r00", b"rack:r01")
        word = read_statement(payload, word.signature)
    else:
        bench.public_keys.pop(second.id)

    first.receive(second, ClosingMessage(signed=word))

    assert first.view.absent == (second.id,)
    assert first.written == []


def test_ledger_without_an_epoch_does_not_trade() -> None:
    node = Bench().nodes[0]

    node.start()

    assert not node.ledger.may_trade


def test_new_closing_statement_is_relayed_to_the_other_signers() -> None:
    bench = Bench(4)
    first, second, third, fourth = bench.begin()
    bench.desk.retire(FIRST_EPOCH, fourth.id, None)
    for node in (first, second):
        node.apply_commands()
        node.persist_all()
    first.sent.clear()
    statement = second.messages(ClosingMessage)[0]

    first.receive(second, statement)

    assert {to for to, message in first.sent if message == statement} == {second.id, third.id}


def test_retirement_of_the_next_epoch_begins_as_soon_as_that_epoch_does() -> None:
    bench = Bench(4)
    first, second, third, fourth = bench.begin()
    bench.desk.retire(FIRST_EPOCH, fourth.id, None)
    bench.desk.retire(Epoch(2, 0), third.id, None)
    del fourth.ledger
    for node in (first, second, third):
        node.apply_commands()

    bench.settle()

    assert first.ledger.state.epoch == Epoch(3, 0)


def test_node_that_closed_no_epoch_sends_no_switch_to_a_peer_that_is_behind() -> None:
    bench = Bench()
    _, second, _ = bench.begin()
    old_row = second.ledger.row(0.0)
    first, _ = retire_third(bench)
    bench.settle()
    first.start(state=replace(first.ledger.state, last_statement=None))
    first.persist_all()

    first.receive(second, AccountUpdate(row=old_row))

    assert first.messages(SwitchMessage) == []


def test_statement_that_names_no_member_as_a_recipient_closes_no_epoch() -> None:
    bench = Bench()
    bench.begin()
    first, second = retire_third(bench)
    first.persist_all()
    second.persist_all()
    statement = second.messages(ClosingMessage)[0].signed.statement
    payload = encode_statement(DOMAIN_ID, replace(statement, outbox=((len(bench.nodes), 1, 1),)))
    signed = read_statement(payload, second.signer.sign(Purpose.POWER_STATEMENT.wrap(payload)))

    first.receive(second, ClosingMessage(signed=signed))

    assert first.view.absent == ()
    assert first.written == []


def test_frozen_account_ignores_a_late_receipt() -> None:
    bench = Bench()
    first, second, _ = bench.begin()
    first.give(second, TENTH)
    first.is_low()
    first.persist_all()
    second.receive(first, first.messages(Grant)[0])
    second.persist_all()
    receipt = second.messages(Receipt)[0]
    retire_third(bench)
    first.persist_all()

    first.receive(second, receipt)

    assert first.written == []


def test_retired_node_that_receives_every_statement_does_not_switch() -> None:
    bench = Bench()
    _, _, third = bench.begin()
    bench.desk.retire(FIRST_EPOCH, third.id, None)
    for node in bench.nodes:
        node.apply_commands()
        node.persist_all()

    for signer in bench.nodes[:2]:
        third.receive(signer, signer.messages(ClosingMessage)[0])

    assert Switched not in third.written


def test_statements_are_resent_to_a_late_peer_once_per_interval_and_not_to_a_retired_one() -> None:
    bench = Bench()
    _, second, third = bench.begin()
    old_rows = {node: node.ledger.row(0.0) for node in (second, third)}
    first, _ = retire_third(bench)
    bench.settle()
    first.wait(60.0)

    def is_helped(node: BenchNode) -> bool:
        first.sent.clear()
        first.receive(node, AccountUpdate(row=old_rows[node]))
        return bool(first.messages(SwitchMessage))

    assert [is_helped(second), is_helped(second), is_helped(third)] == [True, False, False]
