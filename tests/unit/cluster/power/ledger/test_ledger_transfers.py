"""A node gives a part of its budget share to a peer, and the caps fit the budget
after every step.
"""

from dataclasses import replace

import pytest

from cluster.power.ledger.messages import Grant, Receipt
from cluster.power.ledger.state import Credited, Settled, Started
from cluster.power.rows import Credit
from cluster.power.units import Epoch
from tests.support.harness.power.delayed_ledgers import THIRD, Bench, BenchNode

TENTH = 10**8


def given(bench: Bench) -> tuple[BenchNode, BenchNode, Grant]:
    """Begin a transfer of watts between two nodes.

    Return the donor, the recipient, and the donor's message, which has been sent but not yet
    delivered.
    """
    donor, recipient, *_ = bench.nodes
    assert donor.give(recipient, TENTH)
    donor.is_low()
    donor.persist_all()
    grant = donor.messages(Grant)[0]
    donor.sent.clear()
    return donor, recipient, grant


def test_a_grant_repeated_before_its_credit_is_persisted_is_credited_once() -> None:
    bench = Bench()
    bench.begin()
    donor, recipient, grant = given(bench)
    recipient.receive(donor, grant)

    recipient.receive(donor, grant)

    assert recipient.written == [Credited]
    assert recipient.messages(Receipt) == []


def test_a_grant_is_sent_again_until_it_is_acknowledged() -> None:
    bench = Bench()
    bench.begin()
    donor, recipient, grant = given(bench)

    waits = []
    for _ in range(8):
        due = donor.ledger.deadline()
        assert due is not None
        waits.append(round(due - donor.now, 2))
        donor.wait(due - donor.now)
    again = donor.messages(Grant)
    recipient.receive(donor, grant)
    recipient.persist_all()
    donor.receive(recipient, recipient.messages(Receipt)[0])
    donor.persist_all()

    assert len(again) == 8
    assert waits == [0.15, 0.24, 0.38, 0.61, 0.98, 1.57, 2.0, 2.0]
    assert donor.ledger.deadline() is None


def test_receipt_clears_the_senders_outbox() -> None:
    bench = Bench()
    bench.begin()
    donor, recipient, grant = given(bench)
    recipient.receive(donor, grant)
    recipient.persist_all()
    receipt = recipient.messages(Receipt)[0]

    donor.receive(recipient, receipt)
    donor.receive(recipient, receipt)

    assert donor.written == [Settled]
    donor.persist_all()
    assert dict(donor.ledger_state.outbox) == {}
    assert donor.ledger_state.out_sequences == {recipient.id: 1}


def test_hardware_can_be_marked_refusing_without_a_transfer() -> None:
    node, *_ = Bench().begin()

    node.take(node.ledger.handle_cap_refused(node.now))

    assert node.view.is_refusing


def test_refusing_flag_clears_when_no_decrease_is_pending() -> None:
    node, *_ = Bench().begin()
    node.take(node.ledger.handle_cap_refused(node.now))

    node.ledger.clear_refusal()

    assert not node.view.is_refusing


def test_quarantined_node_rejects_new_grants_but_acknowledges_old_ones() -> None:
    bench = Bench()
    bench.begin()
    donor, recipient, grant = given(bench)
    recipient.receive(donor, grant)
    recipient.persist_all()
    recipient.ledger._account.quarantine("a test says so")
    recipient.wait(0.0)
    recipient.persist_all()
    recipient.sent.clear()

    recipient.receive(donor, grant)
    recipient.receive(donor, replace(grant, sequence=2))

    assert len(recipient.messages(Receipt)) == 1
    assert recipient.waiting == []
    assert recipient.ledger.allowance_watts == 0


@pytest.mark.parametrize(
    "change",
    [pytest.param({"epoch": Epoch(2, 0)}, id="a later epoch"),
     pytest.param({"shares": 0}, id="nothing in it")],
)  # fmt: skip
def test_invalid_grant_is_ignored(change: dict[str, object]) -> None:
    bench = Bench()
    bench.begin()
    donor, recipient, grant = given(bench)

    recipient.receive(donor, replace(grant, **change))  # type: ignore[arg-type]  # by the table

    assert (recipient.waiting, recipient.sent, recipient.alarms) == ([], [], [])


def test_grants_from_nonmembers_or_impersonators_are_ignored() -> None:
    bench = Bench(strangers=1)
    _, recipient, other = bench.begin()
    _, _, grant = given(bench)

    recipient.receive(bench.strangers[0], grant)
    recipient.receive(other, grant)

    assert (recipient.waiting, recipient.sent) == ([], [])


def test_sender_crash_before_persisted_debit_transfers_nothing() -> None:
    donor, recipient, _ = Bench().begin()
    donor.give(recipient, TENTH)
    donor.is_low()

    donor.start()
    donor.apply_commands()
    donor.persist_all()
    donor.is_low()

    assert donor.ledger.allowance_watts == 1000
    assert donor.messages(Grant) == []


def test_incarnation_and_row_stamp_increase_across_restarts() -> None:
    node, *_ = Bench().begin()
    before = node.ledger.row(node.now)

    node.start()
    written = node.written
    node.persist_all()
    after = node.ledger.row(node.now)

    assert before is not None
    assert after is not None
    assert written == [Started]
    assert after.stamp > before.stamp


def test_row_lists_promises_until_acknowledged_and_credits_briefly() -> None:
    bench = Bench()
    bench.begin()
    donor, recipient, grant = given(bench)
    recipient.receive(donor, grant)
    recipient.persist_all()
    promising, reported = donor.ledger.row(donor.now), recipient.ledger.row(recipient.now)
    donor.receive(recipient, recipient.messages(Receipt)[0])
    donor.persist_all()
    done, later = donor.ledger.row(donor.now), recipient.ledger.row(recipient.now + 5.0)

    assert promising is not None
    assert reported is not None
    assert [(one.to, one.sequence, one.shares) for one in promising.promises] == [
        (recipient.id, 1, TENTH)
    ]
    assert reported.credits == (Credit(donor=donor.id, sequence=1),)
    assert done is not None
    assert later is not None
    assert (done.promises, later.credits) == ((), ())


def test_sequence_of_transfers_conserves_total_shares() -> None:
    bench = Bench()
    one, two, three = bench.begin()
    for donor, recipient, shares in (
        (one, two, 3),
        (two, three, 5),
        (three, one, 7),
        (one, three, 9),
    ):
        donor.give(recipient, shares * TENTH // 10)
        bench.settle()

    owned = [node.ledger_state.own_shares for node in bench.nodes]
    assert owned == [THIRD + 1 - 5 * 10**7, THIRD - 2 * 10**7, THIRD + 7 * 10**7]
    assert sum(owned) == 10**9
    assert [node.view.sent for node in bench.nodes] == [(), (), ()]
