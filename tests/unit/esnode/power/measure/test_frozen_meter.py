"""A power meter that keeps repeating exactly the same value may be stuck.

The agent distrusts it if its readings used to be noisy, but not if a constant value is plausible.
"""

import pytest

from tests.support.builders.metered_server import IDLE_WATTS, LIMIT_WATTS, TRUE_WATTS, MeteredServer

RIGHT_WATTS = 1260
FROZEN = "has stopped changing, although it used to waver"


def server_with(sensors, seed=1):
    server = MeteredServer(sensors, rest_watts=RIGHT_WATTS, seed=seed)
    server.run(300)
    return server


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_frozen_meter_under_steady_gpus_is_dropped_and_then_named(seed):
    server = server_with("realistic", seed)

    server.is_frozen = True
    server.run(90)
    assert server.sources[-1] == "reserve"
    server.run(90)
    assert server.tracker.meter.problem == FROZEN

    server.is_frozen = False
    server.run(15)
    assert (server.sources[-1], server.tracker.meter.problem) == ("node_meter", "")


def test_second_freeze_is_noticed_soon_after_a_long_one():
    server = server_with("realistic")
    for is_frozen, seconds in ((True, 2000), (False, 40), (True, 240)):
        server.is_frozen = is_frozen
        server.run(seconds)

    assert server.sources[-1] == "reserve"


def test_frozen_meter_without_noise_is_noticed_while_the_gpus_burst():
    server = server_with("period=10,mean=10,step=14")
    server.burst(10)

    server.is_frozen = True
    server.burst(4)

    assert server.sources[-1] == "reserve"


@pytest.mark.parametrize(
    "sensors",
    [
        "ideal",
        "period=10,mean=10,lag=2,step=14",
        "period=5,step=50,noise=0.2%",
        "period=10,mean=10,step=200,noise=1%",
        "period=60,mean=60,step=1,noise=1%",
    ],
)
def test_working_meter_keeps_its_trust_while_it_repeats_a_value(sensors):
    server = server_with(sensors)
    server.burst(10)
    # Some of these draws lie at the edge of a step, and others in its middle.
    for watts in (LIMIT_WATTS, 330, 322, 317, IDLE_WATTS):
        server.run(240, watts)

    assert set(server.sources[200:]) == {"node_meter"}


@pytest.mark.parametrize("gpu_watts", [IDLE_WATTS, LIMIT_WATTS])
def test_coarse_meter_keeps_its_trust_after_a_load_without_a_sensor_has_come_and_gone(gpu_watts):
    server = MeteredServer("period=10,mean=10,lag=2,step=14", rest_watts=1500)
    for seconds, extra_watts in ((95, 120), (43, 0), (117, 200), (66, 60), (84, 200)) * 3:
        server.other_watts = TRUE_WATTS + extra_watts
        server.run(seconds, gpu_watts)

    server.other_watts = TRUE_WATTS
    server.run(1200, gpu_watts)

    assert set(server.sources[200:]) == {"node_meter"}


def test_noisy_meter_may_be_steady_on_an_idle_node():
    server = server_with("realistic")
    server.run(30, IDLE_WATTS)

    server.is_frozen = True
    server.run(400, IDLE_WATTS)

    assert server.tracker.meter.problem == ""


def test_fans_that_follow_the_load_late_are_not_taken_for_noise():
    sensors = "period=10,mean=10,lag=2,step=14,fans=20"
    server = MeteredServer(sensors, rest_watts=RIGHT_WATTS, fans_ratio=0.3)
    for _ in range(4):
        server.run(35, IDLE_WATTS)
        server.run(45)

    server.run(400)

    assert set(server.sources[50:]) == {"node_meter"}
