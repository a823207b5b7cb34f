"""Tests the job speeds that `power capacity` predicts, for esnode and for the best fixed limits."""

from math import inf

import pytest

from cluster.base.structs import replace
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.layout import Layout
from esnode.cli.power.capacity.verdict import recommendation
from esnode.power.forecast.demand import GpuSample
from esnode.power.forecast.domain_part import Setting
from esnode.power.forecast.forecast import forecast
from esnode.power.forecast.model import (
    DemandStep,
    GpuDemand,
    MeterLine,
    NodeDemand,
    limits_at_each_step,
)
from esnode.power.forecast.rack import thinned
from esnode.power.report.held_demand import demand_steps
from esnode.sdk.forecast.capacity_document import describe_capacity
from esnode.sdk.forecast.demand import NodeReading
from tests.support.builders.capacity_nodes import layout, node
from tests.support.builders.cluster_known import node_id

RACK = layout(node_id(1), node_id(2))
PEAKED = Setting(RACK, 2500, 3000)
"""A budget with a peak.

Fixed, equal GPU limits would be 400 W within the budget, and 600 W within the peak.
"""


def rack(*draws):
    """Return metered nodes with one GPU each, read every 5 s."""
    demands = {}
    for number, readings in enumerate(draws, 1):
        samples = [GpuSample(watts, 700) for watts in readings]
        steps = demand_steps(samples, range(0, 5000 * len(samples), 5000), 700)
        gpu = replace(node(0).gpus[0], steps=steps)
        demands[node_id(number)] = replace(node(0), gpus=(gpu,), meter=MeterLine(750, 1.25))
    return demands


def beside_a_burst(readings_count):
    """Return a busy node, and one that draws 100 W except for a burst of this many readings."""
    return rack([700] * 240, [100] * 101 + [700] * readings_count + [100] * (139 - readings_count))


@pytest.mark.parametrize(
    ("burst_readings", "limit_watts"),
    [
        pytest.param(0, 600, id="the peak binds"),
        pytest.param(6, 500, id="half a minute"),  # 1.5 times the limit, plus 50 W, is 800 W
        pytest.param(12, 400, id="a whole minute leaves tuned caps"),
    ],
)
def test_best_fixed_limits_keep_the_peak_and_every_minute(burst_readings, limit_watts):
    expected = forecast(PEAKED, beside_a_burst(burst_readings))

    assert expected.tuned.gpu_watts == pytest.approx(400)
    assert expected.best_fixed.gpu_watts == pytest.approx(limit_watts)


def test_busiest_minute_counts_although_thinning_leaves_it_out():
    demands = rack([700] * 2400, [100] * 5 + [700] * 12 + [100] * 2383)
    sample = thinned(demands, 96)

    assert {step.watts for step in sample[node_id(2)].gpus[0].steps} == {100}
    assert forecast(PEAKED, sample).best_fixed.gpu_watts == pytest.approx(400)


def test_without_a_peak_the_best_fixed_limits_are_tuned_caps():
    expected = forecast(Setting(RACK, 2500), beside_a_burst(0))
    assert expected.best_fixed == expected.tuned


def test_best_fixed_limits_replace_those_of_the_site():
    free = beside_a_burst(0)
    limited = {
        key: replace(one, gpus=(replace(one.gpus[0], ceiling_watts=300),))
        for key, one in free.items()
    }

    expected = forecast(PEAKED, limited)

    assert expected.best_fixed == forecast(PEAKED, free).best_fixed
    assert expected.planned.speed_ratio == pytest.approx(expected.now.speed_ratio)
    assert expected.gain().points < -40 < 0 < expected.gain(expected.lifted).points


def test_forecast_without_gpus_is_unknown():
    expected = forecast(PEAKED, {})
    assert (expected.slowdown_ratio(), expected.gain()) == (None, None)


def test_capacity_states_its_gain_against_the_best_fixed_limits():
    demands = beside_a_burst(0)
    readings = {key: NodeReading(name="n", demand=demand) for key, demand in demands.items()}
    expected = forecast(PEAKED, demands)

    document = describe_capacity("r01", RACK, 2500, 3000, readings, 0)

    advice = document["outlook"]["recommendation"]
    assert advice["best_fixed_gain"]["points"] == pytest.approx(expected.gain().points, abs=0.01)
    assert advice["gain"]["points"] > 30 > 5 > advice["best_fixed_gain"]["points"]
    assert "The gain over the best fixed limits is 3 points" in " ".join(recommendation(document))


def test_capacity_says_so_if_fixed_limits_do_as_well():
    demands = rack([550] * 24, [70] * 24)
    readings = {key: NodeReading(name="n", demand=demand) for key, demand in demands.items()}

    text = " ".join(recommendation(describe_capacity("r01", RACK, 2500, 3000, readings, 0)))

    assert "The best fixed limits do as well, but they keep the budget only while demand" in text


@pytest.mark.parametrize("metered_watts", [inf, 2600])
def test_pausing_job_without_a_reserve_gives_its_watts_to_a_busy_one(metered_watts):
    def limits(*, is_reserve_off):
        """Return two predicted limits: a busy GPU's while another GPU pauses, and the other GPU's
        when its burst begins.
        """
        samples = [GpuSample(watts, 700, job="bursts") for watts in (700, 120, 120, 120, 120, 700)]
        steps = demand_steps(samples, range(0, 30_000, 5000), 700, is_reserve_off=is_reserve_off)
        busy = node(*6 * [700])
        gpu = replace(busy.gpus[0], steps=steps, is_reserve_off=is_reserve_off)
        pausing = replace(busy, gpus=(gpu,))
        *_, pause, burst = limits_at_each_step([busy, pausing], 625, metered_watts)
        return pause.settled[0], burst.early[1]

    assert limits(is_reserve_off=False) == pytest.approx((450, 450), abs=11)
    assert limits(is_reserve_off=True) == pytest.approx((700, 200))


def test_best_fixed_limits_are_set_by_the_meter_and_keep_no_reserve():
    def rack_with(reserve_watts):
        gpus = [
            GpuDemand(lowest_watts=200, highest_watts=700, steps=[DemandStep(watts, watts)])
            for watts in (700, 70)
        ]
        nodes = {
            node_id(number): NodeDemand(
                floor_watts=reserve_watts + 200,
                lowest_watts=reserve_watts + 200,
                highest_watts=reserve_watts + 700,
                gpus=(gpu,),
                meter=MeterLine(300, 1.0),
            )
            for number, gpu in enumerate(gpus, 1)
        }
        slots = (Slot(name=str(key), node_id=key, floor_watts=reserve_watts + 200) for key in nodes)
        return forecast(Setting(Layout(margin_ppm=0, slots=tuple(slots)), 1500, 1800), nodes)

    # The peak leaves each GPU (1,800 W - 2 x 300 W) / 2, whatever esnode would reserve.
    assert [rack_with(watts).best_fixed.gpu_watts for watts in (300, 500)] == pytest.approx(
        [600] * 2
    )
