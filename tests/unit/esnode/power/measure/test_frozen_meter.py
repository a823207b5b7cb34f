"""A power meter that keeps repeating exactly the same value may be stuck.

The agent distrusts it if its readings used to be noisy, but not if a constant value is plausible.
"""

import pytest

from esnode.power.measure.meter_verdict import MeterState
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
    assert server.tracker.meter.verdict.problem == FROZEN

    server.is_frozen = False
    server.run(15)
    assert (server.sources[-1], server.tracker.meter.verdict.problem) == ("node_meter", "")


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

    assert server.tracker.meter.verdict.problem == ""


def test_fans_that_follow_the_load_late_are_not_taken_for_noise():
    sensors = "period=10,mean=10,lag=2,step=14,fans=20"
    server = MeteredServer(sensors, rest_watts=RIGHT_WATTS, fans_ratio=0.3)
    for _ in range(4):
        server.run(35, IDLE_WATTS)
        server.run(45)

    server.run(400)

    assert set(server.sources[50:]) == {"node_meter"}


def frozen_under_load(sensors="realistic", before_watts=LIMIT_WATTS):
    server = server_with(sensors)
    server.run(100, before_watts)
    server.is_frozen = True
    server.run(40, before_watts)
    return server


def return_gpu(server, gpu_watts):
    server.lost = ("gpu3",)
    server.run(20, gpu_watts)
    server.lost = ()


@pytest.mark.parametrize("sensors", ["realistic", "period=10,mean=10,step=14"])
@pytest.mark.parametrize("forget", [lambda server, _: server.crash(), return_gpu])
@pytest.mark.parametrize(("before", "after"), [(130, LIMIT_WATTS), (LIMIT_WATTS, IDLE_WATTS)])
def test_distrust_outlasts_the_estimator_until_the_value_changes(sensors, forget, before, after):
    server = frozen_under_load(sensors, before)
    server.run(330, after)

    forget(server, after)
    server.run(1200, after)

    assert set(server.sources[-1200:]) == {"reserve"}
    assert server.tracker.meter.verdict.state is MeterState.STUCK
    assert server.reserve_watts == RIGHT_WATTS

    server.is_frozen = False
    server.run(75, after)
    assert server.sources[-1] == "node_meter"
    assert server.tracker.meter.verdict.draw.watts == pytest.approx(
        (4 * after + TRUE_WATTS) / 0.92, rel=0.03
    )


def test_stuck_meter_stays_distrusted_when_the_load_returns_to_what_it_shows():
    server = frozen_under_load("period=10,mean=10,step=14")
    server.run(100, IDLE_WATTS)

    server.run(600)

    assert server.tracker.meter.verdict.state is MeterState.STUCK


@pytest.mark.parametrize(("before", "after"), [(130, LIMIT_WATTS), (LIMIT_WATTS, IDLE_WATTS)])
def test_value_that_ignores_a_change_while_the_agent_is_down_is_stuck(before, after):
    server = frozen_under_load("period=10,mean=10,step=14", before)

    server.crash()
    server.run(60, after)
    assert server.tracker.meter.verdict.state is MeterState.SUSPECT
    server.run(900, after)

    assert set(server.sources[-960:]) == {"reserve"}
    assert server.tracker.meter.verdict.state is MeterState.STUCK
    assert server.reserve_watts == RIGHT_WATTS


@pytest.mark.parametrize("frozen_seconds", [0, 40, 300])
def test_next_agent_knows_that_a_frozen_meter_used_to_waver(frozen_seconds):
    server = frozen_under_load()
    server.run(frozen_seconds)

    server.crash()
    server.run(240)

    assert server.tracker.meter.verdict.problem == FROZEN


@pytest.mark.parametrize(
    "sensors", ["ideal", "period=10,mean=10,step=200", "period=60,mean=60,step=1,noise=1%"]
)
@pytest.mark.parametrize("steady_seconds", [35, 50, 400])
def test_next_agent_trusts_a_working_meter_that_repeats_its_value(sensors, steady_seconds):
    server = server_with(sensors)
    server.run(steady_seconds, IDLE_WATTS)

    server.crash()
    for _ in range(300):
        server.run(1, IDLE_WATTS)
        assert server.tracker.meter.verdict.problem == ""

    # The slowest meter may show the earlier load for one more period.
    assert set(server.sources[-240:]) == {"node_meter"}


def test_wrong_values_that_keep_changing_are_not_stored():
    server = server_with("realistic")

    server.wrong_watts = 30_000
    server.run(60)

    assert server.tracker.meter.verdict.state is MeterState.TOO_HIGH
    assert server.tracker.meter.held_values == ()


def test_stuck_value_is_not_reported_as_a_measurement():
    server = frozen_under_load("period=10,mean=10,step=14", before_watts=130)

    server.run(200)

    assert server.tracker.meter.verdict.state is MeterState.STUCK
    assert server.draw.is_estimated


def test_stuck_value_below_the_gpus_draw_is_not_reported():
    server = frozen_under_load("period=10,mean=10,step=14", before_watts=IDLE_WATTS)
    server.limit_watts = 700

    server.run(200, 700)

    assert server.draw.watts >= (4 * 700 + TRUE_WATTS) / 0.92
    assert server.draw.is_estimated


def swap_meter(server, gpu_watts):
    server.meter_source = "psu"
    server.run(1, gpu_watts)
    server.meter_source = "dcmi"


@pytest.mark.parametrize("sensors", ["realistic", "period=10,mean=10,step=14"])
@pytest.mark.parametrize("new_fit", [lambda server, _: server.crash(), return_gpu, swap_meter])
def test_first_value_of_a_fit_is_shown_but_raises_no_cap(sensors, new_fit):
    server = server_with(sensors)
    server.run(12, 200)
    server.is_frozen = True
    server.run(5, 200)

    new_fit(server, LIMIT_WATTS)
    for _ in range(1200):
        server.run(1)
        assert server.tracker.feedback_watts >= server.tracker.bound_watts - 1

    server.is_frozen = False
    server.other_watts = TRUE_WATTS - 300
    server.run(900)
    assert server.tracker.feedback_watts < server.tracker.bound_watts - 200


def test_first_value_of_a_fit_lowers_no_learned_reserve():
    server = MeteredServer()
    learned_watts = server.reserve_watts
    server.is_frozen, server.shown_watts = True, 2200.0

    server.crash()
    server.run(1200)

    assert server.draw.watts == 2200
    assert server.reserve_watts == learned_watts


def test_first_value_of_a_fit_may_raise_the_reserve():
    server = server_with("ideal")
    server.other_watts = TRUE_WATTS + 2000

    server.crash()
    server.run(900)

    assert not server.tracker.meter.verdict.may_raise_cap
    assert server.reserve_watts > TRUE_WATTS + 1500
