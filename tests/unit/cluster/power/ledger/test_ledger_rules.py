"""Tests the order of steps with which a node changes its share of a power budget.

For example, it must write a transfer to disk before it tells the recipient.
"""

from dataclasses import replace

import pytest

from cluster.power.ledger.commands import ChangePrepared, Slot
from cluster.power.ledger.messages import AccountUpdate, Grant, Receipt, RollbackQuery
from cluster.power.ledger.state import (
    BudgetTaken,
    Complied,
    Credited,
    Debited,
    Opened,
    Settled,
    Started,
)
from cluster.power.rows import Credit, PendingTransfer
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL
from tests.support.harness.power.stepped_ledgers import (
    NOW,
    A,
    B,
    BenchNode,
    C,
    D,
    budget,
    deliver,
    founded_log,
    opened,
)

WATT = SHARES_TOTAL // 1000


def _grant(node: BenchNode, sequence: int, watts: int) -> Grant:
    row = node.ledger.row(NOW)
    assert row is not None
    shares = watts * WATT
    promise = PendingTransfer(to=B, sequence=sequence, shares=shares)
    row = replace(row, shares=max(0, row.shares - shares), promises=(promise,))
    return Grant(epoch=FIRST_EPOCH, sequence=sequence, shares=shares, row=row)


def _receipt(node: BenchNode, sequence: int) -> Receipt:
    row = node.ledger.row(NOW)
    assert row is not None
    return Receipt(epoch=FIRST_EPOCH, sequence=sequence, row=row)


def test_incarnation_is_persisted_before_any_message_is_sent() -> None:
    node = BenchNode(A)

    assert [keep.entry for keep in node.waiting] == [Started(incarnation=1)]
    assert node.sent == []


def test_genesis_opens_accounts_only_for_listed_nodes() -> None:
    log = founded_log()
    named, stranger = opened(A, log), opened(D, log)

    assert named.own_watts == 500
    assert not stranger.ledger.state.is_open
    assert stranger.ledger.allowance_watts == 0


def test_allowance_drops_before_a_transfer_is_persisted_or_sent() -> None:
    donor = opened(A, founded_log())

    assert donor.give(B, 200)

    assert donor.ledger.allowance_watts == 300
    assert (donor.waiting, donor.sent) == ([], [])


def test_debit_waits_until_the_higher_cap_has_settled() -> None:
    donor = opened(A, founded_log())
    donor.give(B, 200)

    donor.bound(301)
    assert donor.waiting == []

    donor.bound(300)
    assert [type(keep.entry) for keep in donor.waiting] == [Debited]


def test_unreadable_hardware_blocks_the_debit() -> None:
    donor = opened(A, founded_log())
    donor.give(B, 200)

    donor.bound(None)

    assert donor.waiting == []


def test_grant_is_sent_only_after_the_debit_is_persisted() -> None:
    donor = opened(A, founded_log())
    donor.give(B, 200)
    donor.bound(300)
    assert donor.sent == []

    donor.persist_one()

    assert [(to, type(message)) for to, message in donor.sent] == [(B, Grant)]


def test_shares_pending_debit_cannot_be_spent_again() -> None:
    donor = opened(A, founded_log())
    donor.give(B, 200)
    donor.bound(300)

    assert donor.ledger.allowance_watts == 300
    assert donor.ledger.view().own_shares == 500 * WATT
    assert not donor.give(C, 301)


def test_refused_cap_decrease_blocks_the_transfer() -> None:
    donor = opened(A, founded_log())
    donor.give(B, 200)

    donor.take(donor.ledger.handle_cap_refused(NOW))

    assert donor.ledger.allowance_watts == 500
    assert donor.ledger.view().is_refusing
    assert donor.waiting == []


def test_only_one_transfer_per_peer_is_open_at_a_time() -> None:
    donor = opened(A, founded_log())
    donor.give(B, 60)
    assert donor.give(B, 40)  # the first is not written yet, so both share one transfer
    donor.bound(400)
    donor.persist_all()
    assert [debt.shares for debt in donor.ledger.state.outbox.values()] == [100_000_000]
    assert not donor.give(B, 100)

    donor.receive(B, _receipt(opened(B, founded_log()), 1))
    donor.persist_all()

    assert donor.give(B, 100)


@pytest.mark.parametrize(
    "watts",
    [pytest.param(501, id="more than is owned"), pytest.param(0, id="nothing")],
)
def test_invalid_transfer_amount_is_rejected(watts: int) -> None:
    assert not opened(A, founded_log()).give(B, watts)


def test_transfer_to_self_or_nonmember_is_rejected() -> None:
    donor = opened(A, founded_log())

    assert not donor.give(A, 10)
    assert not donor.give(D, 10)


def test_credit_counts_and_is_acknowledged_only_once_persisted() -> None:
    log = founded_log()
    donor, recipient = opened(A, log), opened(B, log)

    recipient.receive(A, _grant(donor, 1, 200))
    assert (recipient.ledger.allowance_watts, recipient.sent) == (300, [])

    recipient.persist_one()
    assert recipient.ledger.allowance_watts == 500
    assert [(to, type(message)) for to, message in recipient.sent] == [(A, Receipt)]


def test_a_duplicate_grant_is_acknowledged_twice_and_credited_once() -> None:
    log = founded_log()
    donor, recipient = opened(A, log), opened(B, log)
    grant = _grant(donor, 1, 200)

    recipient.receive(A, grant)
    recipient.receive(A, grant)  # a duplicate, before the credit is persisted
    recipient.persist_all()
    recipient.receive(A, grant)

    assert recipient.own_watts == 500
    assert [entry for entry in recipient.disk if isinstance(entry, Credited)] == [
        Credited(donor=A, sequence=1, shares=200 * WATT)
    ]
    assert sum(isinstance(message, Receipt) for _, message in recipient.sent) == 2


def test_a_restart_between_credit_and_receipt_credits_nothing_twice() -> None:
    log = founded_log()
    donor, recipient = opened(A, log), opened(B, log)
    grant = _grant(donor, 1, 200)
    recipient.receive(A, grant)
    recipient.persist_all()

    again = recipient.restart()
    again.persist_all()
    again.receive(A, grant)
    again.persist_all()

    assert again.own_watts == 500


def test_restarted_sender_resends_grant_once_its_cap_is_confirmed() -> None:
    donor = opened(A, founded_log())
    donor.give(B, 200)
    donor.bound(300)
    donor.persist_all()

    again = donor.restart()
    again.persist_all()
    recipient = opened(B, founded_log()).ledger.row(NOW)
    assert recipient is not None
    again.take(again.ledger.advance(NOW + 10.0))
    again.ledger.handle_report(recipient, NOW + 10.0)
    for later in (NOW + 10.5, NOW + 14.0):
        again.take(again.ledger.advance(later))
    assert all(isinstance(message, RollbackQuery) for _, message in again.drain())

    again.take(again.ledger.set_bound(300, later))
    assert [(to, type(message)) for to, message in again.drain()] == [(B, Grant)]


def test_only_a_receipt_clears_the_outbox() -> None:
    log = founded_log()
    donor, recipient = opened(A, log), opened(B, log)
    donor.give(B, 200)
    donor.bound(300)
    donor.persist_all()

    donor.receive(C, _receipt(opened(C, log), 1))
    assert B in donor.ledger.state.outbox
    donor.receive(B, _receipt(recipient, 1))
    donor.persist_all()

    assert donor.ledger.state.outbox == {}
    assert donor.disk[-1] == Settled(to=B, sequence=1)
    assert donor.own_watts == 300


def test_completed_transfer_conserves_watts() -> None:
    log = founded_log()
    donor, recipient = opened(A, log), opened(B, log)
    donor.give(B, 200)
    donor.bound(300)
    donor.persist_all()

    deliver([donor, recipient])

    assert (donor.own_watts, recipient.own_watts) == (300, 500)
    assert donor.ledger.state.outbox == {}


@pytest.mark.parametrize(
    "sender",
    [pytest.param(D, id="a stranger"), pytest.param(C, id="somebody in another's name")],
)
def test_a_grant_counts_only_from_the_member_that_signed_it(sender: object) -> None:
    log = founded_log()
    donor, recipient = opened(A, log), opened(B, log)

    recipient.receive(sender, _grant(donor, 1, 200))  # type: ignore[arg-type]  # the table's ids

    assert recipient.waiting == []


def test_grant_exceeding_total_shares_is_rejected() -> None:
    log = founded_log()
    donor, recipient = opened(A, log), opened(B, log)

    recipient.receive(A, _grant(donor, 1, 701))

    assert recipient.waiting == []
    assert "more shares than its account or the power domain holds" in recipient.alarms[0]


def test_grant_of_another_epoch_is_ignored() -> None:
    log = founded_log()
    donor, recipient = opened(A, log), opened(B, log)
    old = _grant(donor, 1, 200)

    recipient.receive(
        A, Grant(epoch=old.epoch._replace(number=2), sequence=1, shares=9, row=old.row)
    )

    assert recipient.waiting == []


@pytest.mark.parametrize(
    "way",
    [
        pytest.param("row", id="in a row"),
        pytest.param("receipt", id="in a receipt"),
        pytest.param("grant", id="by a gap in what it gives"),
    ],
)
def test_rollback_reported_by_a_peer_holds_the_node_at_its_floor(way: str) -> None:
    log = founded_log()
    node, peer = opened(B, log).restart(), opened(A, log)
    node.apply_log(log)
    row = peer.ledger.row(NOW)
    assert row is not None
    match way:
        case "row":
            node.receive(A, AccountUpdate(row=replace(row, credits=(Credit(donor=B, sequence=4),))))
        case "receipt":
            node.receive(A, _receipt(peer, 4))
        case _:
            node.receive(A, _grant(peer, 3, 200))
    node.persist_all()

    assert node.ledger.allowance_watts == 0
    assert "either this ledger is an old copy" in node.alarms[0]
    assert not node.ledger.state.quarantine
    assert not node.give(A, 10)


def test_lost_ledger_of_a_share_owner_is_not_reopened() -> None:
    node = BenchNode(A, may_found=False)

    node.apply_log(founded_log())
    node.persist_all()

    assert node.ledger.state.quarantine
    assert node.ledger.allowance_watts == 0


def test_a_lower_budget_is_obeyed_before_it_is_on_disk() -> None:
    log = founded_log()
    node = opened(A, log)
    log.sign(budget(600))

    node.apply_log(log)

    assert node.ledger.allowance_watts == 300
    assert isinstance(node.waiting[0].entry, BudgetTaken)


def test_a_higher_budget_raises_nothing_before_it_is_on_disk() -> None:
    log = founded_log()
    node = opened(A, log)
    log.sign(budget(2000))

    node.apply_log(log)
    assert node.ledger.allowance_watts == 500

    node.persist_one()
    assert node.ledger.allowance_watts == 1000


def test_compliance_is_reported_only_after_the_cap_is_lowered() -> None:
    log = founded_log()
    node = opened(A, log)
    before = node.ledger.state.complied
    log.sign(budget(600))
    node.apply_log(log)
    node.persist_all()
    row = node.ledger.row(NOW)
    assert row is not None
    assert row.version == before

    node.bound(300)
    assert isinstance(node.waiting[0].entry, Complied)
    node.persist_all()

    assert node.ledger.state.complied.watts == 600


def test_stalled_disk_only_delays_transfers() -> None:
    log = founded_log()
    donor = opened(A, log)
    donor.give(B, 200)
    donor.bound(300)
    log.sign(budget(2000))
    donor.apply_log(log)

    for _ in range(5):
        donor.take(donor.ledger.advance(NOW + 60.0))

    assert donor.sent == []
    assert donor.ledger.allowance_watts == 300


def test_watts_are_rounded_down_and_never_add_up_to_more_than_the_budget() -> None:
    log = founded_log()
    log.sign(budget(997))
    nodes = [opened(one, log) for one in (A, B, C)]

    assert [node.ledger.allowance_watts for node in nodes] == [498, 299, 199]


def test_an_opened_account_is_written_with_members_and_budget() -> None:
    node = opened(A, founded_log())

    [entry] = [one for one in node.disk if isinstance(one, Opened)]
    assert (entry.members, entry.version.watts) == ((A, B, C), 1000)


@pytest.mark.parametrize(
    ("raises", "is_acknowledged"),
    [
        pytest.param({A: 600}, True, id="covers the cap"),
        pytest.param({A: 599}, False, id="one watt short"),
        pytest.param({B: 600}, False, id="another node's floor"),
        pytest.param({A: 600, B: 10}, False, id="two pending changes"),
    ],
)
def test_stuck_node_acknowledges_only_a_floor_that_covers_its_cap(raises, is_acknowledged):
    log = founded_log()
    node = opened(A, log)
    complied = node.ledger.reported_version
    node.bound(600)
    node.take(node.ledger.handle_cap_refused(NOW))
    for slot in log.domain_config.slots:
        if slot.node_id in raises:
            raised = Slot(name=slot.name, floor_watts=slot.floor_watts + raises[slot.node_id])
            log.sign(ChangePrepared(domain_id=log.domain_config.domain_id, slots=(raised,)))

    node.apply_log(log)
    assert len(log.domain_config.layout.pending) == len(raises)
    assert not node.ledger.acknowledged
    node.persist_all()

    assert bool(node.ledger.acknowledged) == is_acknowledged
    assert node.ledger.reported_version == complied
