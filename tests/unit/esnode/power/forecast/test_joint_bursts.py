"""With a peak, all nodes may burst at once as long as each minute's mean stays within the budget.

The capacity prediction must allow exactly the bursts that the agents would.
"""

from statistics import fmean

import pytest

from cluster.base.structs import replace
from cluster.power.ledger.fallback import Fallback
from esnode.power.forecast.demand import GpuSample
from esnode.power.forecast.domain_part import NO_BURSTS, Setting
from esnode.power.forecast.forecast import forecast
from esnode.power.forecast.model import MeterLine, limits_at_each_step
from esnode.power.forecast.nested import JointPrediction
from esnode.power.forecast.rack import thinned
from esnode.power.report.held_demand import demand_steps
from esnode.power.wiring.ratings import Rating
from esnode.sdk.forecast.capacity_document import describe_capacity
from esnode.sdk.forecast.demand import NodeReading
from esnode.sdk.forecast.lost_feed import LostFeed
from tests.support.builders.capacity_nodes import layout, node
from tests.support.builders.cluster_known import node_id

NODE_IDS = [node_id(number) for number in range(1, 5)]
PEAKED = Setting(layout(*NODE_IDS), 5000, 5750)
HELD_WATTS = 395
"""The GPU limit that the agents settle on in a fully busy rack, by following their meters."""
PEAK_WATTS = 550
"""The GPU limit that the rack's peak allows."""
SHORT_BURSTS = 4 * [120] + 2 * [700]


def rack(readings, interval_seconds=5):
    """Return metered nodes with one GPU each, which all draw the same."""
    samples = [GpuSample(watts, 700) for watts in readings]
    times_ms = [1000 * interval_seconds * number for number in range(len(samples))]
    gpu = replace(node(0).gpus[0], steps=demand_steps(samples, times_ms, 700))
    return dict.fromkeys(NODE_IDS, replace(node(0), gpus=(gpu,), meter=MeterLine(750, 1.25)))


def gpu_watts(demands, setting=PEAKED):
    return forecast(setting, demands).planned.gpu_watts


def test_only_the_peak_bounds_short_bursts():
    # The start of a burst may still run under the limits of the pause.
    assert gpu_watts(rack(20 * SHORT_BURSTS)) == pytest.approx(PEAK_WATTS, rel=0.1)


@pytest.mark.parametrize("pause_readings", [1, 2, 5, 14])
@pytest.mark.parametrize("burst_readings", [1, 2, 3, 8, 30])
def test_every_minute_keeps_the_budget(pause_readings, burst_readings):
    readings = 12 * (pause_readings * [120] + burst_readings * [700])
    limits = limits_at_each_step(list(rack(readings).values()), 1750, 5000)

    draws = [min(watts, step.settled[0]) for watts, step in zip(readings, limits, strict=True)]

    assert max(fmean(draws[first : first + 12]) for first in range(len(draws) - 11)) <= 400


def test_thinning_does_not_turn_a_lasting_rise_into_a_burst():
    sample = thinned(rack(50 * (36 * [120] + 24 * [700])), 96)
    assert gpu_watts(sample) == pytest.approx(HELD_WATTS, rel=0.03)


@pytest.mark.parametrize("interval_seconds", [15, 60])
def test_sparse_readings_get_no_credit_for_bursts(interval_seconds):
    assert gpu_watts(rack(20 * [120, 120, 700], interval_seconds)) == pytest.approx(HELD_WATTS)


@pytest.mark.parametrize(
    "setting",
    [
        pytest.param(PEAKED._replace(burst_peak_watts=NO_BURSTS), id="a limit on the mean"),
        pytest.param(PEAKED.with_fallback(Fallback(4500, ("a", "b"))), id="brief overload"),
    ],
)
def test_some_budgets_allow_no_joint_bursts(setting):
    demands = rack(20 * SHORT_BURSTS)
    planned = forecast(setting, demands).planned

    assert planned.gpu_watts == pytest.approx(HELD_WATTS)
    nested = JointPrediction(demands, {"rack": setting})
    assert nested.speed_ratio(NODE_IDS) == pytest.approx(planned.speed_ratio)


def test_capacity_predicts_no_joint_bursts_once_a_feed_is_lost():
    demands = rack(20 * SHORT_BURSTS)
    readings = {key: NodeReading(name=str(key), demand=one) for key, one in demands.items()}
    held = forecast(PEAKED._replace(burst_peak_watts=NO_BURSTS), demands).planned.speed_ratio

    document = describe_capacity(
        "r1",
        PEAKED.layout,
        5000,
        5750,
        readings,
        0,
        lost_feed=LostFeed(watts=5000, rating=Rating(5000, 5750)),
    )

    assert document["rows"][0]["speed_ratio"] > held + 0.1
    assert document["fallback"]["speed_ratio"] == round(held, 4)
    ordinary, *with_fallbacks = (row["one_feed_speed_ratio"] for row in document["second_feed"])
    assert ordinary == document["rows"][0]["speed_ratio"]
    assert max(with_fallbacks) <= round(held, 4)
