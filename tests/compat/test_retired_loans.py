"""Tests code that is kept for compatibility with earlier releases.

It accounts for the energy that busy nodes borrow from nodes which leave their watts unused.
"""

import random

import pytest
from cluster.rack.loans import Loans

from cluster.base.ids import NodeId
from cluster.rack.ledger.messages import AllowanceLoan

LENDER, ALLOWANCE = NodeId(bytes(16)), 6000


def test_lender_gives_less_than_it_left_unused_and_nothing_for_a_gap():
    loans = Loans()

    lent = [loans.settle(1000, ALLOWANCE, now) for now in (0, 1, 1, 2, 60)]

    assert lent == [0, 900, 0, 900, 0]


def test_borrower_follows_a_steady_loan_and_never_lends_it_on():
    loans = Loans()
    for now in range(40):
        for stamp in (now, now, now - 1):  # with a copy, and an overtaken loan
            loans.receive(LENDER, AllowanceLoan(stamp=stamp, joules=800))
        assert loans.settle(loans.borrowed_watts / 2, ALLOWANCE, now) == 0

    assert loans.borrowed_watts == pytest.approx(800, abs=5)


@pytest.mark.parametrize("seed", range(5))
def test_borrowed_energy_exceeds_the_loans_by_at_most_a_second_and_is_repaid(seed):
    rng, loans, joules, owed = random.Random(seed), Loans(), 0, 0.0
    for now in range(600):
        joules = rng.choice((0, 0, 500, 20_000)) if rng.random() < 0.1 else joules
        received = joules * (rng.random() < 0.7 and now < 500)
        loans.receive(LENDER, AllowanceLoan(stamp=now, joules=received))
        owed = max(0.0, owed + loans.borrowed_watts - received)
        loans.settle(0.0, ALLOWANCE, now)
        assert owed <= ALLOWANCE

    assert owed < 10
