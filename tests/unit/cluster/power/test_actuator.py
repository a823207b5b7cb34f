"""A new power cap takes time to reach the hardware, and the draw takes time to follow it.

Meanwhile, a node must assume the higher of the old and the new cap. Tests that upper bound at each
instant.
"""

import pytest

from cluster.power.actuator import (
    POLL_AGE_SECONDS_MAX,
    RAISE_WATTS_MIN,
    RETRY_SECONDS,
    TRIES_MAX,
    Actuator,
    Effect,
    GateClosed,
    GateOpened,
    HardwareRefused,
    WriteCap,
)
from tests.support.harness.power.actuator_bench import MAXIMUM, made, poll_until, settled, writes


def test_draw_bound_is_unknown_before_first_read() -> None:
    actuator = made()

    assert actuator.bound_watts(0.0) is None
    assert actuator.set_target(500, 0.0) == [WriteCap(watts=500)]
    assert actuator.bound_watts(0.0) is None


def test_restart_assumes_maximum_cap_until_settle_time_passes() -> None:
    actuator = made(is_gate_open=True, now=5.0)

    actuator.handle_poll(500, 5.0)
    poll_until(actuator, 500, 6.9)
    early = actuator.bound_watts(6.9)
    poll_until(actuator, 500, 7.0)

    assert early == MAXIMUM
    assert actuator.bound_watts(7.0) == 500


def test_cap_increase_counts_as_soon_as_it_is_requested() -> None:
    actuator = settled(500)

    effects = actuator.set_target(900, 10.0)

    assert writes(effects) == [900]
    assert actuator.bound_watts(10.0) == 900


def test_cap_decrease_counts_only_after_settling() -> None:
    actuator = settled(900)

    effects = actuator.set_target(500, 10.0)
    during = actuator.bound_watts(10.0)
    actuator.handle_write_result(500, 10.1)
    poll_until(actuator, 500, 12.09)
    early = actuator.bound_watts(12.11)
    poll_until(actuator, 500, 12.11)

    assert writes(effects) == [500]
    assert during == 900
    assert early == 900
    assert actuator.bound_watts(12.11) == 500


@pytest.mark.parametrize(
    ("taken_at", "settled_at"),
    [
        pytest.param(10.0, 12.0, id="in time, so it settles since the hardware took it"),
        pytest.param(9.2, 13.3, id="later than it should have, so nothing is known before"),
        pytest.param(None, 13.3, id="nobody knows when"),
    ],
)
def test_settle_time_starts_at_delayed_read_back(taken_at: float | None, settled_at: float) -> None:
    actuator = settled(900)
    actuator.set_target(500, 9.2)
    poll_until(actuator, 900, 10.2)

    actuator.handle_write_result(500, 11.3, taken_seconds=taken_at)
    poll_until(actuator, 500, settled_at - 0.01)
    before = actuator.bound_watts(settled_at)
    poll_until(actuator, 500, settled_at + 0.01)

    assert before == 900
    assert actuator.bound_watts(settled_at + 0.01) == 500


def test_cap_decrease_counts_only_after_a_read_following_settle_time() -> None:
    actuator = settled(900)
    actuator.set_target(500, 10.0)
    actuator.handle_write_result(500, 10.1)
    poll_until(actuator, 500, 11.9)

    actuator.handle_poll(500, 13.0, begun=12.0)
    slow_look = actuator.bound_watts(13.0)
    actuator.handle_poll(500, 13.1)

    assert slow_look == 900
    assert actuator.bound_watts(13.1) == 500


def test_cap_is_unknown_after_a_pause_or_hung_read() -> None:
    actuator = settled(900)
    actuator.set_target(500, 10.0)
    actuator.handle_write_result(500, 10.1)
    poll_until(actuator, 500, 12.2)

    assert actuator.bound_watts(13.6) == 500
    assert actuator.bound_watts(14.0) is None
    assert actuator.view(14.0).in_force_watts is None


@pytest.mark.parametrize(
    "found", [pytest.param(500, id="as it was"), pytest.param(MAXIMUM, id="reset meanwhile")]
)
def test_read_gap_restarts_the_settle_time(found: int) -> None:
    actuator = settled(500)

    effects = actuator.handle_poll(found, 60.0)
    for effect in effects:
        if isinstance(effect, WriteCap):
            actuator.handle_write_result(500, 60.1)

    assert actuator.bound_watts(60.2) == MAXIMUM
    poll_until(actuator, 500, 61.9)
    assert actuator.bound_watts(61.9) == MAXIMUM
    poll_until(actuator, 500, 62.3)
    assert actuator.bound_watts(62.3) == 500


def test_gate_closes_on_lost_cap_and_reopens_once_restored() -> None:
    actuator = settled(500)
    actuator.set_target(600, 10.0)
    actuator.handle_write_result(600, 10.1)
    poll_until(actuator, 600, 12.5)

    effects = actuator.handle_poll(MAXIMUM, 12.6)
    actuator.handle_write_result(600, 12.7)
    during = poll_until(actuator, 600, 14.6)
    after = poll_until(actuator, 600, 14.8)

    assert GateClosed(reason="the power cap that was set is no longer in effect") in effects
    assert GateOpened() not in during
    assert GateOpened() in after


def test_requested_increase_counts_even_if_read_back_is_lower() -> None:
    actuator = settled(500)
    actuator.set_target(900, 10.0)

    actuator.handle_write_result(500, 10.1)
    actuator.set_target(500, 10.1)
    poll_until(actuator, 500, 12.0)
    early = actuator.bound_watts(12.0)
    poll_until(actuator, 500, 12.2)

    assert early == 900
    assert actuator.bound_watts(12.2) == 500


def test_empty_read_back_keeps_previous_cap_then_becomes_unknown() -> None:
    actuator = settled(900)
    actuator.set_target(500, 10.0)

    effects = actuator.handle_write_result(None, 10.1)

    assert actuator.bound_watts(10.2) == 900
    assert actuator.bound_watts(20.0) is None
    assert writes(effects) == [500]


def test_writes_are_serialized_and_use_the_latest_target() -> None:
    actuator = settled(900)
    actuator.set_target(500, 10.0)

    meanwhile = actuator.set_target(300, 10.01)
    after = actuator.handle_write_result(500, 10.1)

    assert writes(meanwhile) == []
    assert writes(after) == [300]


def test_small_increase_is_skipped_but_small_decrease_is_written() -> None:
    actuator = settled(500)

    assert actuator.set_target(500 + RAISE_WATTS_MIN - 1, 10.0) == []
    assert writes(actuator.set_target(499, 10.0)) == [499]


def test_cap_is_clamped_to_hardware_maximum() -> None:
    actuator = settled(500)

    assert writes(actuator.set_target(10 * MAXIMUM, 10.0)) == [MAXIMUM]


def test_hardware_is_marked_refusing_after_four_failed_writes() -> None:
    actuator = settled(900)
    actuator.set_target(500, 10.0)

    reported = [
        actuator.handle_write_result(900, 10.0 + 0.1 * number) for number in range(1, TRIES_MAX + 1)
    ]

    assert [writes(one) for one in reported] == [[500], [500], [500], []]
    assert HardwareRefused(wanted_watts=500, in_force_watts=900) in reported[-1]
    assert actuator.is_refusing
    assert actuator.bound_watts(10.5) == 900


def test_refused_write_is_retried_indefinitely_with_backoff() -> None:
    actuator = settled(900)
    actuator.set_target(500, 10.0)
    now = 10.0
    for _ in range(TRIES_MAX):
        actuator.handle_write_result(900, now)

    waits = []
    for _ in range(7):
        due = actuator.deadline()
        assert due is not None
        waits.append(round(due - now, 2))
        now = max(now, due)
        while not writes(actuator.advance(now)):
            later = actuator.deadline()
            assert later is not None
            waits[-1] += round(later - now, 2)
            now = later
        actuator.handle_write_result(900, now)

    assert [round(one, 1) for one in waits] == [0.3, 0.6, 1.2, 2.4, 4.8, 5.0, 5.0]


def test_successful_write_clears_refusing_state() -> None:
    actuator = settled(900)
    actuator.set_target(500, 10.0)
    for _ in range(TRIES_MAX):
        actuator.handle_write_result(900, 10.0)

    actuator.advance(11.0)
    actuator.handle_write_result(500, 11.1)
    poll_until(actuator, 500, 13.2)

    assert not actuator.is_refusing
    assert actuator.bound_watts(13.2) == 500


def test_ignored_increase_does_not_end_a_refusal() -> None:
    actuator = settled(900)
    actuator.set_target(500, 10.0)
    for _ in range(TRIES_MAX):
        actuator.handle_write_result(900, 10.0)

    assert writes(actuator.set_target(1500, 11.0)) == [1500]
    actuator.handle_write_result(900, 11.1)
    assert actuator.is_refusing

    assert writes(poll_until(actuator, 900, 20.0)) == [1500]
    actuator.handle_write_result(1500, 20.1)
    assert not actuator.is_refusing


def test_new_decrease_skips_pending_retry_delay() -> None:
    actuator = settled(900)
    actuator.set_target(500, 10.0)
    for _ in range(TRIES_MAX):
        actuator.handle_write_result(900, 10.0)

    assert writes(actuator.set_target(400, 10.01)) == [400]


def test_rejected_increase_is_retried_with_delay() -> None:
    actuator = settled(500)
    actuator.set_target(900, 10.0)

    first = actuator.handle_write_result(500, 10.1)
    early = actuator.advance(10.2)
    due = actuator.advance(10.5)

    assert (writes(first), writes(early), writes(due)) == ([], [], [900])
    assert not actuator.is_refusing


def test_external_cap_increase_is_counted_and_reverted() -> None:
    actuator = settled(500)

    effects = actuator.handle_poll(800, 10.0)

    assert writes(effects) == [500]
    assert actuator.bound_watts(10.0) == 800


def test_read_during_a_write_does_not_lower_the_bound() -> None:
    actuator = settled(900)
    actuator.set_target(500, 10.0)

    assert actuator.handle_poll(500, 10.01) == []
    assert actuator.bound_watts(10.02) == 900


def test_reads_during_a_slow_write_keep_cap_known_and_gate_open() -> None:
    actuator = settled(900)
    actuator.set_target(500, 10.0)

    effects = poll_until(actuator, 900, 12.0)

    assert effects == []
    assert actuator.bound_watts(12.0) == 900
    assert actuator.view(12.0).in_force_watts == 900
    actuator.handle_write_result(500, 12.1)
    assert actuator.bound_watts(12.1) == 900
    poll_until(actuator, 500, 14.2)
    assert actuator.bound_watts(14.2) == 500


@pytest.mark.parametrize(
    "found", [pytest.param(None, id="nothing"), pytest.param(MAXIMUM, id="more than was known")]
)
def test_unexpected_cap_read_during_a_write_closes_the_gate(
    found: int | None,
) -> None:
    actuator = settled(900)
    actuator.set_target(500, 10.0)

    effects = poll_while_writing(actuator, found)

    assert actuator.bound_watts(12.0) is None
    assert [type(one) for one in effects] == [GateClosed]


def poll_while_writing(actuator: Actuator, watts: int | None) -> list[Effect]:
    """Tell the state machine that writes power caps, every 0.2 s from time 10 to 12, that the
    hardware has this cap. Return the actions that it requests.
    """
    return [one for tick in range(1, 11) for one in actuator.handle_poll(watts, 10.0 + 0.2 * tick)]


def test_lowered_cap_must_settle_however_long_the_machine_has_run() -> None:
    actuator = made(is_gate_open=True, now=1e6)

    actuator.handle_poll(500, 1e6)

    assert actuator.bound_watts(1e6) == MAXIMUM


@pytest.mark.parametrize("step_watts", [RAISE_WATTS_MIN - 1, RAISE_WATTS_MIN])
def test_smallest_increase_that_is_written(step_watts: int) -> None:
    effects = settled(500).set_target(500 + step_watts, 10.0)

    assert bool(writes(effects)) is (step_watts == RAISE_WATTS_MIN)


def test_successful_increase_does_not_delay_the_next() -> None:
    actuator = settled(500)
    actuator.set_target(700, 10.0)
    actuator.handle_write_result(700, 10.0)

    assert writes(actuator.set_target(900, 10.0)) == [900]


def test_superseded_write_resets_the_backoff() -> None:
    actuator = settled(900)
    actuator.set_target(500, 10.0)
    for _ in range(TRIES_MAX):
        actuator.handle_write_result(900, 10.0)
    now = 10.0 + RETRY_SECONDS
    assert writes(poll_until(actuator, 900, now)) == [500]

    actuator.set_target(400, now)
    assert writes(actuator.handle_write_result(900, now)) == [400]
    actuator.handle_write_result(900, now)

    assert writes(poll_until(actuator, 900, now + RETRY_SECONDS)) == [400]


def test_busy_driver_is_retried_with_a_backoff_while_nothing_must_be_lowered() -> None:
    actuator = settled(500)
    actuator.set_driver_busy(is_busy=True)
    actuator.set_target(900, 10.0)

    effects = actuator.handle_write_result(None, 10.0)

    assert writes(effects) == []
    assert writes(poll_until(actuator, 500, 10.0 + RETRY_SECONDS)) == [900]


def test_failures_under_a_busy_driver_do_not_count_once_it_recovers() -> None:
    actuator = settled(900)
    actuator.set_driver_busy(is_busy=True)
    actuator.set_target(500, 10.0)
    for _ in range(TRIES_MAX - 1):
        actuator.handle_write_result(900, 10.0)

    actuator.set_driver_busy(is_busy=False)
    actuator.handle_write_result(900, 10.0)

    assert not actuator.is_refusing


@pytest.mark.parametrize(
    ("delay_seconds", "extension_seconds"), [(0.1, 0.1), (1e3, POLL_AGE_SECONDS_MAX)]
)
def test_planned_poll_delay_extends_the_bound_by_a_limited_time(delay_seconds, extension_seconds):
    actuator = settled(500)

    actuator.expect_poll_delay(delay_seconds)

    expiry = 10.0 + POLL_AGE_SECONDS_MAX + extension_seconds
    assert actuator.bound_watts(expiry - 0.01) == 500
    assert actuator.bound_watts(expiry + 0.01) is None


def test_actuator_without_a_target_wants_nothing_lower() -> None:
    assert not made().is_lower_wanted(500)


@pytest.mark.parametrize(("watts", "is_written"), [(400, True), (500, False), (600, False)])
def test_only_a_lower_target_bypasses_the_backoff(watts: int, is_written: bool) -> None:
    actuator = settled(900)
    actuator.set_target(500, 10.0)
    for _ in range(TRIES_MAX):
        actuator.handle_write_result(900, 10.0)

    assert bool(writes(actuator.set_target(watts, 10.0))) is is_written


def test_settled_actuator_wakes_when_its_poll_expires() -> None:
    assert settled(500).deadline() == 10.0 + POLL_AGE_SECONDS_MAX


def test_unreadable_write_is_retried_at_once_unless_the_driver_is_busy() -> None:
    actuator = settled(500)
    actuator.set_target(900, 10.0)

    assert writes(actuator.handle_write_result(None, 10.0)) == [900]


def test_refusal_ends_without_the_backoff_once_the_target_can_be_met() -> None:
    actuator = settled(500)
    actuator.set_target(100, 10.0)
    for _ in range(TRIES_MAX):
        actuator.handle_write_result(300, 10.0)
    assert actuator.is_refusing

    assert writes(actuator.set_target(200, 10.0)) == []
    assert writes(actuator.set_target(500, 10.0)) == [500]
    actuator.handle_write_result(500, 10.1)
    assert not actuator.is_refusing


def test_backoff_of_a_failed_raise_does_not_delay_a_reduction() -> None:
    actuator = settled(500)
    actuator.set_target(900, 10.0)
    actuator.handle_write_result(500, 10.0)
    assert writes(actuator.handle_poll(500, 10.1)) == []

    assert writes(actuator.handle_poll(1000, 10.2)) == [900]
