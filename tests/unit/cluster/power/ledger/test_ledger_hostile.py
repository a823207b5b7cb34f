"""A malicious member sends false messages about its share of the power budget.

The receiving node rejects them, or limits the harm that they can do.
"""

import random
from dataclasses import replace

import pytest

from cluster.base.codec import encode_document
from cluster.base.errors import Malformed
from cluster.base.signatures import Purpose
from cluster.power.ledger.messages import (
    ClosingMessage,
    ClosingStatement,
    Grant,
    SignedClosingStatement,
    Switch,
    SwitchMessage,
    decode_message,
    encode_message,
    encode_statement,
    encode_switch,
    read_statement,
    read_switch,
)
from cluster.power.rows import AccountReport, PendingTransfer
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL, Epoch
from simulations.power.operator import DOMAIN_ID
from tests.support.harness.power.delayed_ledgers import Bench, BenchNode

TENTH = 10**8


def row_of(node: BenchNode) -> AccountReport:
    row = node.ledger.row(node.now)
    assert row is not None
    return row


def closing_message_of(bench: Bench, node: BenchNode, own_shares: int) -> ClosingMessage:
    """Return a correctly signed message in which the node claims to hold `own_shares` of the
    budget.

    Nodes send this final statement of their share when another node is removed from the budget.
    """
    record = bench.desk.rack_config.closings_of(FIRST_EPOCH)[-1]
    statement = ClosingStatement(
        node_id=node.id,
        epoch=FIRST_EPOCH,
        rank=record.rank,
        digest=record.digest,
        own_shares=own_shares,
        outbox=(),
        last_in=(0,) * len(record.members),
    )
    payload = encode_statement(DOMAIN_ID, statement)
    signature = node.signer.sign(Purpose.POWER_STATEMENT.wrap(payload))
    return ClosingMessage(signed=read_statement(payload, signature))


def switch_of(bench: Bench, node: BenchNode, rank: int) -> SwitchMessage:
    """Return a node's signed message that it has completed another node's removal from the budget.

    An operator can sign several commands for one removal. `rank` is the number of the one that the
    node followed.
    """
    record = bench.desk.rack_config.closings_of(FIRST_EPOCH)[rank]
    switch = Switch(node_id=node.id, epoch=FIRST_EPOCH, rank=rank, digest=record.digest)
    payload = encode_switch(DOMAIN_ID, switch)
    signature = node.signer.sign(Purpose.POWER_STATEMENT.wrap(payload))
    return SwitchMessage(signed=read_switch(payload, signature))


@pytest.mark.parametrize(
    "kind", [pytest.param("stated", id="a last word"), pytest.param("switched", id="a switch")]
)
def test_message_with_invalid_power_domain_is_rejected_on_decode(kind: str) -> None:
    fields: tuple[object, ...] = (bytes(16), (1, 0), 0, bytes(16))
    words = {
        "stated": ("closing-statement", "x" * 60, *fields, 0, (), (0, 0, 0)),
        "switched": ("closing-switch", "x" * 60, *fields),
    }
    payload = encode_document((1, *words[kind]))  # type: ignore[arg-type]  # documents by table

    with pytest.raises(Malformed):
        decode_message(encode_document((1, DOMAIN_ID, kind, payload, bytes(64))))


def test_messages_for_another_power_domain_are_ignored() -> None:
    bench = Bench()
    first, second, third = bench.begin()
    bench.desk.retire(FIRST_EPOCH, third.id, None)
    for node in (first, second):
        node.apply_commands()
        node.persist_all()
    payload = switch_of(bench, second, 0).signed.payload.replace(b"rack:r00", b"rack:r01")

    first.receive(second, SwitchMessage(signed=read_switch(payload, bytes(64))))

    assert first.alarms == []
    assert first.written == []


def test_grant_not_backed_by_senders_gossiped_row_is_rejected() -> None:
    bench = Bench()
    recipient, other, donor = bench.begin()
    grant = Grant(epoch=FIRST_EPOCH, sequence=1, shares=6 * TENTH, row=row_of(donor))

    recipient.receive(donor, grant)
    other.receive(donor, grant)

    assert (recipient.waiting, other.waiting) == ([], [])
    assert donor.id.short in recipient.alarms[0]


def test_grant_exceeding_the_remaining_shares_is_rejected() -> None:
    bench = Bench()
    recipient, _, donor = bench.begin()
    promise = PendingTransfer(to=recipient.id, sequence=1, shares=4 * TENTH)
    row = replace(row_of(donor), promises=(promise,))

    recipient.receive(donor, Grant(epoch=FIRST_EPOCH, sequence=1, shares=promise.shares, row=row))

    assert recipient.waiting == []


def test_conflicting_closing_statements_halt_all_receivers() -> None:
    bench = Bench(4)
    first, second, hostile, fourth = bench.begin()
    bench.desk.retire(FIRST_EPOCH, fourth.id, None)
    del fourth.ledger
    for node in (first, second, hostile):
        node.apply_commands()
        node.persist_all()
    hostile.sent.clear()
    quarter = SHARES_TOTAL // 4

    for node, stated in ((first, 0), (second, quarter)):
        node.receive(hostile, closing_message_of(bench, hostile, stated))
        node.receive(hostile, closing_message_of(bench, hostile, quarter - stated))
    bench.settle()

    assert first.ledger_state.epoch == second.ledger_state.epoch == FIRST_EPOCH
    assert first.messages(ClosingMessage) == []
    for node in (first, second):
        assert "conflicting closing statements" in node.alarms[-1]


def test_conflicting_closing_statement_is_relayed() -> None:
    bench = Bench(4)
    first, second, hostile, fourth = bench.begin()
    bench.desk.retire(FIRST_EPOCH, fourth.id, None)
    for node in (first, second, hostile):
        node.apply_commands()
        node.persist_all()
    first.sent.clear()

    for shares in (0, 1, 2):
        first.receive(hostile, closing_message_of(bench, hostile, shares))

    relayed = [one.signed.statement.own_shares for one in first.messages(ClosingMessage)]
    assert sorted(dict.fromkeys(relayed)) == [0, 1]


def test_unknown_own_closing_statement_proves_a_rollback() -> None:
    bench = Bench(4)
    first, second, _, fourth = bench.begin()
    bench.desk.retire(FIRST_EPOCH, fourth.id, None)
    first.apply_commands()
    first.receive(second, closing_message_of(bench, first, 7))

    first.persist_all()

    assert "a different closing statement" in first.view.quarantine
    assert {one.signed.statement.own_shares for one in first.messages(ClosingMessage)} == {7}


def test_next_epoch_row_alone_does_not_finish_a_lower_rank() -> None:
    bench = Bench(4)
    first, second, hostile, fourth = bench.begin()
    bench.desk.retire(FIRST_EPOCH, fourth.id, None)
    for node in (first, second, hostile):
        node.apply_commands()
        node.persist_all()
    bench.desk.retire(FIRST_EPOCH, fourth.id, None)
    for one in (second, hostile):
        bench.deliver(one)
        one.sent.clear()
    first.apply_commands()

    first.ledger.handle_report(replace(row_of(hostile), epoch=Epoch(2, 0)), first.now)
    first.wait(0.0)
    written = [one.__name__ for one in first.written]

    assert "Switched" not in written[1:]


def test_peer_claiming_two_epoch_outcomes_is_not_followed() -> None:
    bench = Bench(4)
    first, second, hostile, fourth = bench.begin()
    for _ in range(3):
        bench.desk.retire(FIRST_EPOCH, fourth.id, None)
    first.apply_commands()
    first.persist_all()

    for rank in (0, 1):
        first.receive(hostile, switch_of(bench, hostile, rank))

    assert "in two ways" in first.alarms[-1]
    assert second.ledger_state.epoch == first.ledger_state.epoch


def test_statements_for_unknown_records_use_bounded_memory() -> None:
    bench = Bench()
    node, hostile, third = bench.begin()
    bench.desk.retire(FIRST_EPOCH, third.id, None)
    node.apply_commands()
    node.persist_all()
    chance = random.Random(1)
    known = closing_message_of(bench, hostile, 5)
    for _ in range(200):
        statement = replace(known.signed.statement, digest=chance.randbytes(16))
        payload = encode_statement(DOMAIN_ID, statement)
        signature = hostile.signer.sign(Purpose.POWER_STATEMENT.wrap(payload))
        node.receive(hostile, ClosingMessage(signed=read_statement(payload, signature)))

    node.receive(hostile, known)

    assert len(node.ledger._epoch_closer._statements._statements) <= 16 + 2
    assert node.view.absent == ()


def test_closing_statements_from_nonsigners_are_ignored() -> None:
    bench = Bench(strangers=1)
    node, _, third = bench.begin()
    stranger = bench.strangers[0]
    bench.desk.retire(FIRST_EPOCH, third.id, None)
    node.apply_commands()
    node.persist_all()
    node.sent.clear()

    for one in (stranger, third):
        node.receive(one, closing_message_of(bench, one, 0))

    assert node.sent == []


def test_full_rack_closing_statement_fits_one_datagram() -> None:
    chance = random.Random(1)
    statement = ClosingStatement(
        node_id=Bench().nodes[0].id,
        epoch=FIRST_EPOCH,
        rank=0,
        digest=bytes(16),
        own_shares=10**7,
        outbox=tuple((176 + at, 60_000, 10**8) for at in range(24)),
        last_in=tuple(chance.randrange(60_000) for _ in range(200)),
    )
    payload = encode_statement(DOMAIN_ID, statement)
    signed = SignedClosingStatement(
        domain_id=DOMAIN_ID, statement=statement, payload=payload, signature=bytes(64)
    )

    assert len(encode_message(DOMAIN_ID, ClosingMessage(signed=signed))) <= 1200


def test_open_transfers_are_limited_by_closing_statement_size() -> None:
    bench = Bench(30)
    donor, *others = bench.begin()

    begun = [donor.give(one, 1000) for one in others]

    assert sum(begun) == 24
