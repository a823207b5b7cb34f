"""A node restored from an old disk backup could claim watts that it has since given away.

It detects that by asking its peers at its start. Tests that check, and how far the node trusts a
peer's answer.
"""

from dataclasses import replace

import pytest

from cluster.base.ids import NodeId
from cluster.power.ledger.account import Account
from cluster.power.ledger.messages import (
    AccountUpdate,
    Grant,
    Receipt,
    RollbackQuery,
    RollbackResponse,
)
from cluster.power.ledger.rollback_detection import RollbackDetector
from cluster.power.ledger.state import Froze, Frozen, LedgerState, Opened, Switched, apply_entry
from cluster.power.rows import AccountReport, Credit
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL, Epoch, PowerDomainId
from tests.support.harness.power.delayed_ledgers import Bench, BenchNode

TENTH = 10**8


def row_of(node: BenchNode) -> AccountReport:
    row = node.ledger.row(node.now)
    assert row is not None
    return row


def restart_agent(bench: Bench, node: BenchNode) -> None:
    """Restart a node from its disk, until it has asked its peers whether that disk
    is an old copy.
    """
    node.start()
    node.persist_all()
    node.apply_commands()
    node.persist_all()
    node.is_low()
    node.persist_all()


def restore_old_disk(bench: Bench, donor: BenchNode, recipient: BenchNode) -> None:
    """Let the donor give away a part of its budget share, and then restart it from an older disk.

    That disk still shows the share from before the transfer.
    """
    old = list(donor.log)
    assert donor.give(recipient, 2 * TENTH)
    bench.settle()
    for node in bench.nodes:
        node.wait(60.0)
        node.sent.clear()
    donor.log = old
    restart_agent(bench, donor)


def allowed_watts(bench: Bench) -> int:
    return sum(node.ledger.allowance_watts for node in bench.nodes)


def test_disk_rollback_is_detected_by_a_grant_recipient() -> None:
    bench = Bench()
    donor, recipient, _ = bench.begin()
    restore_old_disk(bench, donor, recipient)

    bench.settle()

    assert donor.ledger.allowance_watts == 0
    assert allowed_watts(bench) <= 3000
    assert recipient.id.short in donor.alarms[-1]
    assert not donor.give(recipient, TENTH)


def test_transfers_wait_for_rollback_replies_from_all_live_peers() -> None:
    bench = Bench()
    node, other, _ = bench.begin()
    restart_agent(bench, node)

    early = node.give(other, TENTH)
    bench.settle()
    later = node.give(other, TENTH)

    assert (early, later) == (False, True)


def test_rollback_check_times_out_without_replies() -> None:
    node, other, third = Bench().begin()
    restart_agent(node.bench, node)
    node.receive(other, AccountUpdate(row=row_of(other)))

    asked = []
    while node.ledger.is_checking_rollback:
        due = node.ledger.deadline()
        assert due is not None
        node.wait(max(0.01, due - node.now))
        asked.append(node.now)

    assert asked[-1] == pytest.approx(3.0)
    assert node.give(third, TENTH)


def test_rollback_check_waits_at_most_a_second_for_silent_peers() -> None:
    node, other, third = Bench().begin()
    restart_agent(node.bench, node)
    ask = node.messages(RollbackQuery)[0]
    other.receive(node, ask)
    node.receive(other, other.messages(RollbackResponse)[0])

    node.wait(0.9)
    early = node.ledger.is_checking_rollback
    node.wait(0.2)

    assert (early, node.ledger.is_checking_rollback) == (True, False)
    assert node.give(third, TENTH)


def test_new_ledger_skips_the_rollback_query() -> None:
    node, *_ = Bench().begin()

    assert not node.ledger.is_checking_rollback
    assert node.messages(RollbackQuery) == []


def test_rollback_claim_is_cleared_when_the_witness_retracts() -> None:
    node, other, _ = Bench().begin()
    restart_agent(node.bench, node)
    node.receive(
        other,
        AccountUpdate(row=replace(row_of(other), credits=(Credit(donor=node.id, sequence=9),))),
    )
    assert node.ledger.allowance_watts == 0

    node.wait(1.1)
    other.receive(node, node.messages(RollbackQuery)[-1])
    node.receive(other, other.messages(RollbackResponse)[-1])

    assert node.ledger.allowance_watts == 1000
    assert node.view.quarantine == ""


def test_two_rollback_witnesses_cause_permanent_quarantine() -> None:
    node, other, third = Bench().begin()
    restart_agent(node.bench, node)

    for one in (other, third):
        node.receive(
            one,
            AccountUpdate(row=replace(row_of(one), credits=(Credit(donor=node.id, sequence=9),))),
        )
    node.persist_all()
    node.sent.clear()
    node.start()
    node.apply_commands()

    assert node.ledger.allowance_watts == 0
    assert "old copy" in node.view.quarantine


def test_single_peer_row_cannot_quarantine_a_confirmed_node() -> None:
    bench = Bench()
    node, liar, third = bench.begin()
    restart_agent(bench, node)
    bench.settle()

    for sequence in (10**9, 7, 8):
        row = replace(row_of(liar), credits=(Credit(donor=node.id, sequence=sequence),))
        node.receive(liar, AccountUpdate(row=row))

    assert node.ledger.allowance_watts == 1000
    assert len(node.alarms) == 1
    assert not node.give(liar, TENTH)
    assert node.give(third, TENTH)


def test_false_grant_sequence_gap_does_not_quarantine_the_receiver() -> None:
    bench = Bench()
    node, liar, _ = bench.begin()

    node.receive(liar, Grant(epoch=FIRST_EPOCH, sequence=7, shares=1, row=row_of(liar)))

    assert node.ledger.allowance_watts == 1000
    assert liar.id.short in node.alarms[0]


def test_snapshot_rollback_is_detected_after_gossip_suspicion() -> None:
    bench = Bench()
    donor, recipient, _ = bench.begin()
    restore_old_disk(bench, donor, recipient)
    donor.ledger._rollback_detector._check_started_seconds = (
        None  # as if all had confirmed it long ago
    )
    donor.ledger._rollback_detector._confirmed = {recipient.id: None}
    donor.receive(recipient, Receipt(epoch=FIRST_EPOCH, sequence=1, row=row_of(recipient)))
    before = donor.ledger.allowance_watts

    donor.take(donor.ledger.recheck_rollback(donor.now))
    bench.settle()

    assert before == 1000
    assert donor.ledger.allowance_watts == 0


def test_higher_incarnation_seen_by_peers_counts_as_rollback_claim() -> None:
    bench = Bench()
    node, other, _ = bench.begin()
    old = list(node.log)
    for _ in range(3):
        restart_agent(bench, node)
        other.receive(node, AccountUpdate(row=row_of(node)))
    node.log = old
    restart_agent(bench, node)

    bench.settle()

    assert node.ledger.allowance_watts == 0
    assert "incarnation 4" in node.alarms[-1]


def test_receipt_for_duplicate_grant_names_the_latest_transfer() -> None:
    bench = Bench()
    donor, recipient, _ = bench.begin()
    first = None
    for _ in range(2):
        assert donor.give(recipient, TENTH)
        donor.is_low()
        donor.persist_all()
        first = first or donor.messages(Grant)[0]
        bench.settle()

    recipient.receive(donor, first)

    assert [one.sequence for one in recipient.messages(Receipt)] == [2]


def test_quarantined_ledger_sends_no_grants() -> None:
    bench = Bench()
    donor, recipient, third = bench.begin()
    donor.give(recipient, TENTH)
    donor.is_low()
    donor.persist_all()
    restart_agent(bench, donor)
    donor.receive(
        third,
        AccountUpdate(row=replace(row_of(third), credits=(Credit(donor=donor.id, sequence=9),))),
    )
    donor.sent.clear()

    for _ in range(20):
        donor.wait(0.5)

    assert donor.messages(Grant) == []


def test_retired_rollback_witness_is_ignored() -> None:
    bench = Bench(4)
    node, liar, *others = bench.begin()
    restart_agent(bench, node)
    node.receive(
        liar, AccountUpdate(row=replace(row_of(liar), credits=(Credit(donor=node.id, sequence=9),)))
    )
    bench.desk.retire(FIRST_EPOCH, liar.id, None)
    del liar.ledger

    for one in (node, *others):
        one.apply_commands()
    bench.settle()

    assert node.ledger_state.epoch is not None
    assert node.ledger_state.epoch.number == 2
    assert sum(one.ledger_state.own_shares for one in (node, *others)) == SHARES_TOTAL


def test_joined_node_with_lost_ledger_does_not_reopen_its_account() -> None:
    bench = Bench(strangers=1)
    bench.begin()
    newcomer = bench.strangers[0]
    bench.desk.join(newcomer.id, "spare0", FIRST_EPOCH)
    newcomer.start(may_found=False)
    newcomer.apply_commands()
    newcomer.persist_all()

    assert not any(isinstance(one, Opened) for one in newcomer.log)
    assert newcomer.view.quarantine
    assert newcomer.ledger.allowance_watts == 0


def test_peer_in_the_next_epoch_is_no_evidence_while_the_switch_is_being_written() -> None:
    own, peer, following = NodeId(b"a" * 16), NodeId(b"b" * 16), Epoch(2, 0)
    state = LedgerState(
        node_id=own, domain_id=PowerDomainId("rack:r01"), incarnation=2, epoch=FIRST_EPOCH,
        members=(own, peer),
    )  # fmt: skip
    account = Account(apply_entry(state, Froze(frozen=Frozen(rank=0, digest=b"d"))))
    account.persist(Switched(epoch=following, members=(own, peer), own_shares=1, statement=b"s"))
    detector = RollbackDetector(account)
    row = AccountReport(node_id=peer, stamp=1, epoch=following, shares=0, version=state.version)

    detector.handle_response(
        peer,
        RollbackResponse(epoch=following, incarnation=2, known_incarnation=2, sequence=0, row=row),
    )

    assert not detector.claims
    assert account.is_trusted


def test_response_is_evidence_of_a_rollback_even_without_a_credit_in_its_row() -> None:
    bench = Bench()
    node, other, _ = bench.begin()
    restart_agent(bench, node)
    other.receive(node, node.messages(RollbackQuery)[0])
    response = other.messages(RollbackResponse)[0]

    node.receive(other, replace(response, sequence=5, row=replace(response.row, credits=())))

    assert node.ledger.allowance_watts == 0


def test_peer_that_appears_after_the_rollback_check_is_still_queried() -> None:
    bench = Bench()
    node, other, third = bench.begin()
    restart_agent(bench, node)
    other.receive(node, node.messages(RollbackQuery)[0])
    node.receive(other, other.messages(RollbackResponse)[0])
    node.wait(1.1)
    assert not node.ledger.is_checking_rollback

    def queried_within(seconds: float) -> set[NodeId]:
        node.sent.clear()
        node.wait(seconds)
        return {to for to, message in node.sent if isinstance(message, RollbackQuery)}

    assert queried_within(2.0) == set()
    node.receive(third, AccountUpdate(row=row_of(third)))
    assert queried_within(2.0) == {third.id}


def test_claim_about_an_epoch_that_this_incarnation_began_lowers_no_cap() -> None:
    bench = Bench()
    node, other, third = bench.begin()
    bench.desk.retire(FIRST_EPOCH, third.id, None)
    del third.ledger
    node.apply_commands()
    other.apply_commands()
    bench.settle()
    allowance_watts = node.ledger.allowance_watts

    claim = replace(row_of(other), credits=(Credit(donor=node.id, sequence=5),))
    node.receive(other, AccountUpdate(row=claim))

    assert node.ledger.allowance_watts == allowance_watts > 0
    assert "impossible in this incarnation" in node.alarms[-1]


def test_no_closing_statement_is_signed_before_the_rollback_check_ends() -> None:
    bench = Bench()
    node, other, third = bench.begin()
    restart_agent(bench, node)
    bench.desk.retire(FIRST_EPOCH, third.id, None)

    node.apply_commands()
    assert Froze not in node.written
    other.receive(node, node.messages(RollbackQuery)[0])
    node.receive(other, other.messages(RollbackResponse)[0])

    assert Froze in node.written


def test_rollback_query_of_a_non_member_is_not_answered() -> None:
    bench = Bench(strangers=1)
    node, other, _ = bench.begin()
    stranger = bench.strangers[0]
    restart_agent(bench, node)
    query = node.messages(RollbackQuery)[0]

    other.receive(stranger, replace(query, row=replace(query.row, node_id=stranger.id)))

    assert other.messages(RollbackResponse) == []


def restarted_detector(*, is_frozen: bool) -> tuple[RollbackDetector, AccountReport]:
    own, peer = NodeId(b"a" * 16), NodeId(b"b" * 16)
    state = LedgerState(
        node_id=own, domain_id=PowerDomainId("rack:r01"), incarnation=2, epoch=FIRST_EPOCH,
        members=(own, peer),
    )  # fmt: skip
    if is_frozen:
        state = apply_entry(state, Froze(frozen=Frozen(rank=0, digest=b"d")))
    detector = RollbackDetector(Account(state))
    detector.start(0.0)
    row = AccountReport(node_id=peer, stamp=1, epoch=FIRST_EPOCH, shares=0, version=state.version)
    return detector, row


@pytest.mark.parametrize(
    ("epoch", "is_frozen", "is_old_copy"),
    [(FIRST_EPOCH, False, False), (Epoch(2, 0), False, True), (Epoch(2, 0), True, False)],
)
def test_disk_from_before_an_epoch_ended_creates_no_shares(epoch, is_frozen, is_old_copy) -> None:
    """A node detects that its disk is an old copy if it predates another node's removal from the
    budget.

    A peer can complete such a removal only with this node's consent, so a disk that lacks the
    consent must be old.
    """
    detector, row = restarted_detector(is_frozen=is_frozen)

    detector.handle_response(
        row.node_id,
        RollbackResponse(epoch=epoch, incarnation=2, known_incarnation=2, sequence=0, row=row),
    )

    assert bool(detector.claims) == is_old_copy


@pytest.mark.parametrize("is_frozen", [False, True])
def test_transfers_of_another_epoch_are_not_compared(is_frozen) -> None:
    """A restarted node asks its peers whether its disk is an old copy, and one answer suggests so.

    A later answer cannot clear that suspicion if it is about another accounting period (epoch) of
    the budget.
    """
    detector, row = restarted_detector(is_frozen=is_frozen)
    response = RollbackResponse(
        epoch=FIRST_EPOCH, incarnation=2, known_incarnation=3, sequence=0, row=row
    )
    detector.handle_response(row.node_id, response)
    epoch = FIRST_EPOCH if is_frozen else Epoch(FIRST_EPOCH.number, FIRST_EPOCH.rank + 1)

    detector.handle_response(row.node_id, replace(response, epoch=epoch, known_incarnation=2))

    assert detector.claims


@pytest.mark.parametrize("was_found_frozen", [False, True])
def test_account_that_was_found_frozen_is_checked_in_the_next_epoch(was_found_frozen) -> None:
    """A node restarts while another node's removal from the budget is in progress.

    Once the removal is complete, it asks its peers again whether its disk is an old copy. It may
    have given watts away after the removal, in a run that the disk no longer shows.
    """
    detector, _ = restarted_detector(is_frozen=was_found_frozen)

    detector.handle_epoch_switched(5.0)

    assert detector.is_checking == was_found_frozen
