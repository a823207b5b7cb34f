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
