"""Operators can sign several competing commands that remove nodes from a power budget.

The commands are ranked, so that all nodes end up following the same one.
"""

from dataclasses import replace

import pytest

from cluster.base.errors import Malformed
from cluster.power.ledger.commands import RetireCommand
from cluster.power.ledger.messages import AccountUpdate
from cluster.power.ledger.state import Froze, Frozen, LedgerState, OutboxTransfer, apply_entry
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL, Epoch
from simulations.power.operator import DOMAIN_ID
from tests.support.harness.power.delayed_ledgers import Bench, BenchNode


def hand_over(sender: BenchNode, to: BenchNode) -> None:
    """Deliver the sender's messages that are addressed to one node. All messages stay queued."""
    for node_id, message in list(sender.sent):
        if node_id == to.id:
            to.receive(sender, message)


def total(nodes: list[BenchNode]) -> int:
    return sum(one.ledger_state.own_shares + one.ledger_state.sent_shares for one in nodes)


def test_a_node_that_lost_the_record_of_a_higher_rank_finishes_no_lower_one() -> None:
    bench = Bench(4, strangers=1)
    third, first, dying, fourth = bench.begin()
    newcomer = bench.strangers[0]
    newcomer.start()
    bench.desk.retire(FIRST_EPOCH, fourth.id, None)
    for node in (first, third, dying):
        node.apply_commands(2)
        node.persist_all()
    hand_over(dying, first)
    for node in (dying, third, first):
        node.sent.clear()
    bench.desk.retire(FIRST_EPOCH, dying.id, (newcomer.id, "spare0"))
    for _ in range(2):
        for node in (first, third, newcomer):
            node.apply_commands(3)
            node.persist_all()
    hand_over(third, first)
    hand_over(newcomer, first)
    first.persist_all()
    hand_over(third, newcomer)
    hand_over(first, newcomer)
    newcomer.persist_all()

    third.start()  # it has persisted its ledger, but not yet the second operator record
    third.apply_commands(2)
    third.persist_all()
    received = first.ledger.row(first.now)
    assert received is not None
    third.ledger.handle_report(received, third.now)
    for seconds in (0.5, 4.5):
        third.wait(seconds)
        third.persist_all()
    first.sent.clear()
    row = third.ledger.row(third.now)
    assert row is not None
    first.receive(third, AccountUpdate(row=row))
    hand_over(first, third)
    third.persist_all()

    assert third.ledger_state.frozen == Frozen(
        rank=1, digest=bench.desk.rack_config.closings_of(FIRST_EPOCH)[1].digest
    )
    assert third.ledger_state.epoch == FIRST_EPOCH
    assert total([first, third, newcomer]) <= SHARES_TOTAL

    third.apply_commands(3)
    first.wait(2.0)
    first.receive(third, AccountUpdate(row=row))
    hand_over(first, third)
    third.persist_all()

    assert (
        third.ledger_state.epoch
        == first.ledger_state.epoch
        == newcomer.ledger_state.epoch
        == Epoch(2, 1)
    )
    assert total([first, third, newcomer]) == SHARES_TOTAL


@pytest.mark.parametrize(
    ("rank", "digest"),
    [
        pytest.param(0, bytes(16), id="a lower rank"),
        pytest.param(2, b"x" * 16, id="another record of the rank"),
    ],
)
def test_ledger_rejects_out_of_order_closing_statement(rank: int, digest: bytes) -> None:
    state = LedgerState(node_id=Bench().nodes[0].id, domain_id=DOMAIN_ID, epoch=FIRST_EPOCH)
    state = apply_entry(state, Froze(frozen=Frozen(rank=2, digest=bytes(16))))

    with pytest.raises(Malformed):
        apply_entry(state, Froze(frozen=Frozen(rank=rank, digest=digest)))


def test_nothing_is_signed_before_the_operators_record_is_on_disk() -> None:
    bench = Bench()
    first, _, third = bench.begin()
    bench.desk.retire(FIRST_EPOCH, third.id, None)
    config = bench.desk.rack_config

    first.take(first.ledger.apply_config(config, first.now, is_kept=False))
    early = list(first.waiting)
    first.take(first.ledger.apply_config(config, first.now))

    assert early == []
    assert first.written == [Froze]


def test_conflicting_record_of_an_already_signed_rank_is_not_signed() -> None:
    bench = Bench()
    first, _, third = bench.begin()
    record = bench.desk.retire(FIRST_EPOCH, third.id, None)
    first.apply_commands()
    first.persist_all()
    bench.desk.records.pop()
    bench.desk._domain_configs.clear()
    bench.desk._sign(replace(record, evidence="seen to be off"))

    first.apply_commands()
    first.wait(3.0)

    assert first.written == []
    assert "sign a retirement of rank" in first.alarms[-1]


def test_node_follows_peer_that_finished_one_of_two_same_rank_records() -> None:
    bench = Bench(4)
    first, second, third, fourth = bench.begin()
    record = bench.desk.retire(FIRST_EPOCH, fourth.id, None)
    del fourth.ledger
    for node in (first, second, third):
        node.apply_commands()
        node.persist_all()
    for node in (second, third):
        hand_over(node, first)
        node.sent.clear()
    first.persist_all()  # ends the epoch with the first record
    bench.desk._sign(replace(record, evidence="another word"))
    for node in (second, third):
        node.apply_commands()
        node.persist_all()

    for node in (second, third):
        row = node.ledger.row(node.now)
        assert row is not None
        first.receive(node, AccountUpdate(row=row))
    bench.settle()

    assert {one.ledger_state.epoch for one in (first, second, third)} == {Epoch(2, 0)}
    assert total([first, second, third]) == SHARES_TOTAL


def test_retirement_of_rank_twenty_still_closes_the_epoch() -> None:
    bench = Bench(4)
    first, second, absent, fourth = bench.begin()
    del fourth.ledger
    for _ in range(20):
        bench.desk.retire(FIRST_EPOCH, fourth.id, None)
        for node in (first, second):
            node.apply_commands()
            node.persist_all()
        hand_over(second, first)
        hand_over(first, second)

    absent.apply_commands()
    bench.settle()

    assert {one.ledger_state.epoch for one in (first, second, absent)} == {Epoch(2, 19)}
    assert total([first, second, absent]) == SHARES_TOTAL


def test_record_omitting_a_creditor_raises_alarm_and_is_not_signed() -> None:
    bench = Bench(4)
    first, second, third, fourth = bench.begin()
    first.give(second, 10**8)
    first.is_low()
    first.persist_all()
    assert first.ledger_state.outbox == {second.id: OutboxTransfer(sequence=1, shares=10**8)}
    wrong = RetireCommand(
        domain_id=DOMAIN_ID,
        epoch=FIRST_EPOCH,
        rank=0,
        members=(first.id, third.id, fourth.id),
        retired=(fourth.id,),
    )
    bench.desk._sign(wrong)
    first.apply_commands()

    word = first.ledger._epoch_closer._statements.sign_statement(wrong)

    assert word is None
    assert first.written == []
    assert "does not name" in first.alarms[-1]


def test_new_member_retired_at_once_is_not_a_signer() -> None:
    bench = Bench(strangers=1)
    first, second, third = bench.nodes
    newcomer = bench.strangers[0]
    record = RetireCommand(
        domain_id=DOMAIN_ID,
        epoch=FIRST_EPOCH,
        rank=0,
        members=(first.id, second.id, third.id),
        retired=(third.id, newcomer.id),
        added=((newcomer.id, "spare0"),),
    )

    assert record.signers == (first.id, second.id)
