"""When a node is removed from a power budget, each remaining node states the share that it holds.

Tests how the new shares are computed from these statements, including transfers that were in
progress.
"""

from dataclasses import replace

import pytest

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.power.ledger.closing import settle_epoch
from cluster.power.ledger.commands import RetireCommand
from cluster.power.ledger.messages import ClosingStatement
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL, Epoch
from simulations.power.operator import DOMAIN_ID

THIRD = SHARES_TOTAL // 3
A, B, C, D = (NodeId(bytes([number]) * 16) for number in (1, 2, 3, 4))


def retired_of(**changes: object) -> RetireCommand:
    """Return a command that removes the node C from the budget, and keeps A and B."""
    record = RetireCommand(
        domain_id=DOMAIN_ID, epoch=FIRST_EPOCH, rank=0, members=(A, B, C), retired=(C,)
    )
    return replace(record, **changes)  # type: ignore[arg-type]  # by the tests


def closing_statement(
    node_id: NodeId,
    own: int,
    *,
    outbox: tuple[tuple[int, int, int], ...] = (),
    last_in: tuple[int, ...] = (0, 0, 0),
) -> ClosingStatement:
    """Return a node's statement of its budget share and its unfinished transfers.

    Nodes sign such a statement when another node is removed from the budget.
    """
    return ClosingStatement(
        node_id=node_id,
        epoch=FIRST_EPOCH,
        rank=0,
        digest=bytes(16),
        own_shares=own,
        outbox=outbox,
        last_in=last_in,
    )


def test_retired_shares_go_to_the_first_survivor() -> None:
    outcome = settle_epoch(
        retired_of(), {A: closing_statement(A, THIRD), B: closing_statement(B, THIRD)}
    )

    assert outcome.epoch == Epoch(2, 0)
    assert dict(outcome.own_shares) == {A: SHARES_TOTAL - THIRD, B: THIRD}


def test_retired_shares_are_split_equally_among_new_members() -> None:
    record = retired_of(added=((D, "u3"),))
    words = {
        A: closing_statement(A, THIRD),
        B: closing_statement(B, THIRD),
        D: closing_statement(D, 0),
    }

    outcome = settle_epoch(record, words)

    assert outcome.members == (A, B, D)
    assert outcome.own_shares[D] == SHARES_TOTAL - 2 * THIRD


def test_uncredited_transfer_returns_to_the_sender() -> None:
    words = {
        A: closing_statement(A, THIRD - 100, outbox=((1, 4, 100),)),
        B: closing_statement(B, THIRD),
    }

    outcome = settle_epoch(retired_of(rank=3), words)

    assert outcome.epoch == Epoch(2, 3)
    assert outcome.own_shares[A] == SHARES_TOTAL - THIRD  # its refunded transfer, and C's shares
    assert outcome.own_shares[B] == THIRD


def test_credited_transfer_stays_with_the_receiver() -> None:
    words = {
        A: closing_statement(A, THIRD - 100, outbox=((1, 4, 100),)),
        B: closing_statement(B, THIRD + 100, last_in=(4, 0, 0)),
    }

    outcome = settle_epoch(retired_of(), words)

    assert outcome.own_shares[B] == THIRD + 100


def test_transfer_to_a_retired_node_is_never_refunded() -> None:
    words = {
        B: closing_statement(B, THIRD - 100, outbox=((2, 1, 100),)),
        A: closing_statement(A, THIRD),
    }

    outcome = settle_epoch(retired_of(), words)

    assert outcome.own_shares[B] == THIRD - 100


def test_closing_statements_exceeding_total_shares_are_rejected() -> None:
    words = {A: closing_statement(A, SHARES_TOTAL), B: closing_statement(B, 1)}

    with pytest.raises(Malformed, match="exceed the total by 1 shares"):
        settle_epoch(retired_of(), words)
