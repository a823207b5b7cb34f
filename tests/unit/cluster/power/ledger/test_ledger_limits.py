"""A node tells its peers which temporary power limit it follows.

It reports a raised limit at once, but a lowered one only once its hardware is within that limit.
"""

from tests.support.harness.power.delayed_ledgers import Bench


def test_raised_limit_is_reported_at_once_and_a_lowered_one_after_it_has_settled():
    node = Bench().begin()[0]
    ledger = node.ledger

    ledger.set_limit(1500, 1500, 0.0)
    assert ledger.reported_version.watts == 3000
    node.is_low()
    assert ledger.reported_version.watts == 1500
    ledger.set_bound(None, 0.0)
    ledger.set_limit(2400, 1500, 0.0)

    assert ledger.reported_version.watts == 2400
