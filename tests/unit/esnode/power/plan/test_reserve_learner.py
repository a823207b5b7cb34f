"""A node learns from its meter how many watts to set aside for its fans and CPUs.

It lowers that amount again only if readings under load show that they need less.
"""

import pytest

from tests.support.builders.metered_server import (
    CONFIGURED_WATTS,
    IDLE_WATTS,
    LEARNED_WATTS,
    LIMIT_WATTS,
    TRUE_WATTS,
    MeteredServer,
)


def test_bursts_do_not_drain_the_reserve():
    server = MeteredServer()

    server.burst(26)

    assert server.reserve_watts > LEARNED_WATTS


def test_repeated_raises_of_one_gpu_do_not_drain_the_reserve():
    server = MeteredServer()

    server.raise_often(40)

    assert server.reserve_watts > LEARNED_WATTS


def test_reserve_rises_beside_repeated_small_raises():
    server = MeteredServer()

    server.other_watts = 1600
    server.raise_often(10)

    assert server.reserve_watts > 0.96 * 1600


def test_lost_gpu_does_not_drain_the_reserve():
    server = MeteredServer()

    server.lost = ("gpu3",)
    server.run(700)

    assert server.devices.lost_gpus_watts == {"gpu3": 700}
    assert server.reserve_watts > LEARNED_WATTS


def test_idle_fans_are_no_evidence_about_the_reserve_under_load():
    server = MeteredServer(fans_ratio=0.2)

    server.run(1500, IDLE_WATTS)

    assert server.reserve_watts > LEARNED_WATTS


@pytest.mark.parametrize("work", ["steady", "bursty"])
def test_reserve_returns_to_the_configured_one_after_a_hot_afternoon(work):
    server = MeteredServer(rest_watts=1260)
    server.other_watts = 1600
    server.run(120)
    assert server.reserve_watts > 1550

    server.other_watts = TRUE_WATTS
    server.run(1800) if work == "steady" else server.burst(80)

    assert server.reserve_watts < 1.02 * 1260


def test_stuck_coarse_meter_is_no_evidence_that_rising_gpus_replace_the_fans():
    server = MeteredServer("period=10,mean=10,step=14")
    learned_watts = server.reserve_watts

    server.is_frozen = True
    server.run(900, LIMIT_WATTS + 30)

    assert server.reserve_watts > 0.99 * learned_watts


def test_reserve_is_not_learned_again_from_a_disabled_meters_last_reading():
    server = MeteredServer()

    server.tracker.reserve_learner.forget_meter(server.devices, server.now)
    server.run(29)

    assert server.reserve_watts == CONFIGURED_WATTS


def test_reserve_is_not_learned_again_from_the_old_meter_when_a_new_one_answers_late():
    server = MeteredServer("ideal")

    server.tracker.reserve_learner.forget_meter(server.devices, server.now)
    server.has_meter, server.other_watts = False, CONFIGURED_WATTS - 100
    server.run(60)
    server.has_meter = True
    server.run(30)

    assert server.reserve_watts == CONFIGURED_WATTS


def test_returned_gpu_counts_in_the_draw_before_the_meter_shows_it():
    server = MeteredServer()
    server.lost = ("gpu3",)
    server.run(200)

    server.lost = ()
    server.run(2)

    assert server.tracker.feedback_watts > 0.97 * (4 * LIMIT_WATTS + TRUE_WATTS) / 0.92


@pytest.mark.parametrize("has_restarted", [False, True])
@pytest.mark.parametrize("gpu_watts", [IDLE_WATTS, 250])
def test_steep_fans_below_the_proving_load_do_not_lower_the_reserve(gpu_watts, has_restarted):
    server = MeteredServer(fans_ratio=0.8)
    server.run(40, gpu_watts)
    learned_watts = server.devices.rest.seen_watts
    if has_restarted:
        server.crash()

    server.run(1800, gpu_watts)

    assert server.devices.rest.seen_watts == learned_watts > 0.9 * TRUE_WATTS


def test_reserve_falls_at_the_highest_draw_that_lower_limits_allow():
    server = MeteredServer(fans_ratio=0.5)

    server.limit_watts = 220
    server.run(3000, 220)

    assert server.devices.rest.seen_watts == pytest.approx(TRUE_WATTS - 0.5 * 4 * 120, rel=0.03)


def test_reserve_that_throttles_the_only_working_gpus_falls():
    server = MeteredServer(rest_watts=1260)
    server.other_watts = 2000
    server.run(300)

    server.other_watts, server.idle_gpus = TRUE_WATTS, ("gpu0", "gpu1")
    server.run(3000)

    # The idle GPUs could draw 540 W more, for which the reserve keeps steep fans covered.
    assert 1350 < server.devices.rest.seen_watts < 1550


def test_reserve_that_keeps_an_idle_node_from_starting_work_falls_until_the_node_fits_its_cap():
    server = MeteredServer(rest_watts=1260)
    server.other_watts = 3000
    server.run(300)

    server.other_watts = TRUE_WATTS
    server.devices.set_cap(3500)
    server.run(1800, IDLE_WATTS)

    assert server.devices.lowest_watts == pytest.approx(3495, abs=5)


def test_old_reading_does_not_keep_lowering_the_reserve():
    server = MeteredServer("ideal", rest_watts=1260)
    server.other_watts = 2000
    server.run(300)
    server.other_watts = TRUE_WATTS
    server.run(30)

    server.is_frozen = True
    server.run(70, LIMIT_WATTS - 40)
    learned_watts = server.devices.rest.seen_watts
    server.run(300, LIMIT_WATTS - 40)

    assert server.devices.rest.seen_watts == learned_watts


def misread(server, gpu_watts, seconds=10):
    """Let the meter show far too much, and check that the reserve follows at once."""
    server.wrong_watts = 5500 if gpu_watts == LIMIT_WATTS else 4000
    server.run(seconds, gpu_watts)
    server.wrong_watts = 0
    assert server.reserve_watts > 3000


def settled_server(gpu_watts, rest_watts=TRUE_WATTS):
    server = MeteredServer(rest_watts=rest_watts)
    server.run(120, gpu_watts)
    return server


@pytest.mark.parametrize("rest_watts", [CONFIGURED_WATTS, TRUE_WATTS])
@pytest.mark.parametrize("gpu_watts", [IDLE_WATTS, LIMIT_WATTS])
def test_readings_at_the_earlier_level_withdraw_a_jump(gpu_watts, rest_watts):
    server = settled_server(gpu_watts, rest_watts)
    earlier_watts = server.reserve_watts
    misread(server, gpu_watts)

    server.run(15, gpu_watts)
    assert server.reserve_watts > 3000
    server.run(25, gpu_watts)

    assert server.reserve_watts == pytest.approx(earlier_watts, rel=0.01)


def test_jump_is_withdrawn_under_the_limits_that_it_has_lowered():
    server = settled_server(LIMIT_WATTS)
    misread(server, LIMIT_WATTS)

    server.limit_watts = 200
    server.run(60, 200)

    assert server.reserve_watts == TRUE_WATTS


def test_only_readings_withdraw_a_jump_also_after_a_restart():
    server = settled_server(IDLE_WATTS)
    misread(server, IDLE_WATTS)
    raised_watts = server.reserve_watts

    server.has_meter = False
    server.run(300, IDLE_WATTS)
    server.crash()
    server.run(400, IDLE_WATTS)
    assert server.reserve_watts == pytest.approx(raised_watts, abs=2)

    server.has_meter = True
    server.run(40, IDLE_WATTS)
    assert server.reserve_watts == TRUE_WATTS


def test_idle_readings_do_not_withdraw_a_jump_under_load():
    server = settled_server(LIMIT_WATTS)
    misread(server, LIMIT_WATTS)

    server.run(600, IDLE_WATTS)

    assert server.reserve_watts > 3000


def test_jump_that_lasts_is_real_and_falls_only_slowly():
    server = settled_server(IDLE_WATTS)
    misread(server, IDLE_WATTS, seconds=150)

    server.run(60, IDLE_WATTS)

    assert server.reserve_watts > 3000


def test_load_that_returns_after_a_withdrawal_stays_reserved():
    server = settled_server(LIMIT_WATTS)
    reserves = []
    for _ in range(8):
        server.other_watts = 1800
        server.run(60)
        server.other_watts = TRUE_WATTS
        server.run(60)
        reserves.append(server.reserve_watts)

    assert reserves[0] < 1.05 * TRUE_WATTS
    assert min(reserves[1:]) > 1600


def test_jump_is_withdrawn_although_the_idle_draw_varies():
    server = settled_server(IDLE_WATTS + 15)
    misread(server, IDLE_WATTS + 15)

    server.run(60, IDLE_WATTS)

    assert server.reserve_watts == TRUE_WATTS


def test_load_that_keeps_returning_is_never_withdrawn_again():
    server = settled_server(LIMIT_WATTS)
    reserves = []
    for _ in range(5):
        server.other_watts = 2400
        server.run(60)
        server.other_watts = TRUE_WATTS
        server.run(60)
        reserves.append(server.reserve_watts)
        server.run(300)

    assert min(reserves[1:]) > 2100


def test_draw_is_marked_while_the_fit_is_far_from_the_meter_after_a_gpus_return():
    server = MeteredServer()
    server.run(200)
    assert not server.draw.is_adjusted

    server.lost = ("gpu3",)
    server.run(40)
    server.lost = ()
    server.run(15)

    assert server.draw.is_adjusted
    assert not server.draw.is_estimated  # power control still trusts the meter
