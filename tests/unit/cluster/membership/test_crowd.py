"""Who is answered at once, and who waits for others."""

import pytest

from cluster.membership.sync_scheduler import HOLD_SECONDS, QUIET_SECONDS, JoinBatchTimer


def test_who_comes_first_waits_for_the_quiet_since_it_may_not_be_alone() -> None:
    crowd = JoinBatchTimer()

    until = crowd.arrive(100.0)

    assert crowd.wait_seconds(until, 100.0) == pytest.approx(QUIET_SECONDS)
    assert crowd.wait_seconds(until, 100.0 + QUIET_SECONDS) == 0.0


def test_who_comes_soon_after_another_waits_for_the_quiet() -> None:
    crowd = JoinBatchTimer()
    crowd.arrive(100.0)

    until = crowd.arrive(100.2)

    assert crowd.wait_seconds(until, 100.2) == pytest.approx(QUIET_SECONDS)
    assert crowd.wait_seconds(until, 100.25) == pytest.approx(QUIET_SECONDS - 0.05)
    assert crowd.wait_seconds(until, 100.2 + QUIET_SECONDS) == 0.0


def test_each_newcomer_makes_those_before_it_wait_on() -> None:
    crowd = JoinBatchTimer()
    crowd.arrive(100.0)
    until = crowd.arrive(100.05)

    crowd.arrive(100.1)

    assert crowd.wait_seconds(until, 100.15) == pytest.approx(QUIET_SECONDS - 0.05)


def test_a_stream_of_newcomers_holds_no_answer_for_ever() -> None:
    crowd = JoinBatchTimer()
    crowd.arrive(100.0)
    until = crowd.arrive(100.01)

    for number in range(2, 400):
        crowd.arrive(100.0 + number / 100)

    assert crowd.wait_seconds(until, 103.0) == pytest.approx(0.01)
    assert crowd.wait_seconds(until, 100.01 + HOLD_SECONDS) == 0.0
