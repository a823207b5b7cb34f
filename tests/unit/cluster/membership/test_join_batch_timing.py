"""A member delays a join request briefly, to admit several nodes at once.

Tests how long it waits.
"""

import pytest

from cluster.membership.sync_scheduler import HOLD_SECONDS, QUIET_SECONDS, JoinBatchTimer


def test_first_join_waits_for_the_quiet_period() -> None:
    crowd = JoinBatchTimer()

    until = crowd.arrive(100.0)

    assert crowd.wait_seconds(until, 100.0) == pytest.approx(QUIET_SECONDS)
    assert crowd.wait_seconds(until, 100.0 + QUIET_SECONDS) == 0.0


def test_closely_following_join_waits_for_the_quiet_period() -> None:
    crowd = JoinBatchTimer()
    crowd.arrive(100.0)

    until = crowd.arrive(100.2)

    assert crowd.wait_seconds(until, 100.2) == pytest.approx(QUIET_SECONDS)
    assert crowd.wait_seconds(until, 100.25) == pytest.approx(QUIET_SECONDS - 0.05)
    assert crowd.wait_seconds(until, 100.2 + QUIET_SECONDS) == 0.0


def test_each_join_extends_the_quiet_period() -> None:
    crowd = JoinBatchTimer()
    crowd.arrive(100.0)
    until = crowd.arrive(100.05)

    crowd.arrive(100.1)

    assert crowd.wait_seconds(until, 100.15) == pytest.approx(QUIET_SECONDS - 0.05)


def test_continuous_joins_wait_at_most_the_hold_time() -> None:
    crowd = JoinBatchTimer()
    crowd.arrive(100.0)
    until = crowd.arrive(100.01)

    for number in range(2, 400):
        crowd.arrive(100.0 + number / 100)

    assert crowd.wait_seconds(until, 103.0) == pytest.approx(0.01)
    assert crowd.wait_seconds(until, 100.01 + HOLD_SECONDS) == 0.0
