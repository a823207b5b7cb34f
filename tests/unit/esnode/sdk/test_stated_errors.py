"""esnode states a predicted gain, an upper bound or an error range only if its recorded data
support it.
"""

import pytest

from cluster.base.structs import replace
from esnode.cli.power.capacity.screen import render_capacity
from esnode.power.forecast.calibration import OtherDraw, other_draw
from esnode.power.forecast.domain_part import Setting
from esnode.power.forecast.model import MeterLine
from esnode.sdk.forecast.capacity_document import describe_capacity
from esnode.sdk.forecast.demand import NodeReading
from esnode.sdk.forecast.strict_budget import strict_cost
from tests.support.builders.capacity_nodes import layout, node
from tests.support.builders.cluster_known import node_id

IDS = (node_id(1), node_id(2))
STRICT = Setting(layout(*IDS), 2700)
LIGHT = OtherDraw(600)
FULL = OtherDraw(600, is_at_full_load=True)


def readings(other=LIGHT, slope=1.25, watts=650, **more):
    """Return the recorded data of two nodes under a constant load.

    `slope` is the assumed ratio of a node's draw to its GPU's draw. It does not change the meter's
    reading at this load.
    """
    demand = node(*[watts] * 60)
    (gpu,) = demand.gpus
    gpu = replace(gpu, steps=[step._replace(seconds=5.0) for step in gpu.steps])
    demand = replace(demand, gpus=(gpu,), meter=MeterLine(1306 - slope * watts, slope))
    more = {"source": "history", "period_ms": (0, 300_000), "interval_ms": 5000} | more
    reading = NodeReading(name="n", demand=demand, is_calibrated=False, other_draw=other, **more)
    return dict.fromkeys(IDS, reading)


def record(*gpu_watts, other_watts=2000):
    return {
        5000 * step: (watts, watts / 0.92 + other_watts) for step, watts in enumerate(gpu_watts)
    }


def test_calibration_gain_is_a_bound_that_does_not_depend_on_the_fitted_slope():
    (text,) = {
        str(strict_cost(STRICT, readings(slope=slope)).calibration_gain) for slope in (1, 1.6)
    }

    assert text.startswith("at most")
    assert "(" not in text


def test_capacity_states_no_other_gain_of_a_calibration_than_the_bound():
    document = describe_capacity("r01", STRICT.layout, 2700, None, readings(), 0)

    text = " ".join(render_capacity(document).split())

    assert "calibrated" in {case["case"] for case in document["outlook"]["alternatives"]}
    assert "The recorded load would gain at most" in text
    assert "If calibration" not in text


def test_results_that_assume_a_calibration_say_that_its_reserve_is_estimated():
    budget_watts = STRICT.layout.lowest_budget_watts - 50

    text = render_capacity(
        describe_capacity("r01", STRICT.layout, budget_watts, None, readings(), 0)
    )

    assert "estimated from the meters, and may turn out higher" in " ".join(text.split())


def test_speeds_that_assume_a_calibration_have_no_error_range():
    budget_watts = STRICT.layout.lowest_budget_watts - 50

    document = describe_capacity("r01", STRICT.layout, budget_watts, None, readings(), 0)

    assert document["outlook"]["is_after_calibration"]
    assert document["speed_error_points"] is None


def test_calibration_gain_has_a_range_after_full_load():
    gain = strict_cost(STRICT, readings(FULL)).calibration_gain

    assert gain.low_points < gain.points < gain.high_points
    assert gain.high_points == strict_cost(STRICT, readings()).calibration_gain.high_points


def test_capped_cpu_leaves_the_calibration_gain_a_bound():
    nodes = readings(FULL, floor_parts={"cpus_watts": 200})

    assert strict_cost(STRICT, nodes).calibration_gain.points is None


def test_calibration_gain_needs_recorded_meter_readings():
    assert strict_cost(STRICT, readings(None)).calibration_gain is None


@pytest.mark.parametrize(
    ("more", "has_range"),
    [
        ({}, True),
        ({"interval_ms": 1000}, True),
        ({"interval_ms": 15_000}, False),
        ({"capped_ratio": 0.5}, False),
    ],
)
def test_ranges_are_stated_only_for_a_dense_uncapped_record(more, has_range):
    nodes = readings(FULL, **more)
    cost = strict_cost(STRICT, nodes)
    text = render_capacity(describe_capacity("r01", STRICT.layout, 2700, None, nodes, 0))

    assert ("±3 points" in text) == has_range
    assert (" to " in str(cost.peak_gain)) == has_range
    assert (" to " in str(cost.calibration_gain)) == has_range


def test_assumed_full_load_has_no_error_range():
    document = describe_capacity("r01", STRICT.layout, 2700, None, readings(watts=70), 0)

    assert document["is_full_load_assumed"]
    assert document["speed_error_points"] is None


@pytest.mark.parametrize(
    ("gpu_watts", "is_full"),
    [
        ([5550] * 60, True),
        ([5550] * 30, False),
        ([4520] * 200, False),
        ([5550, 5550, 900] * 99, False),
    ],
    ids=["five-minutes", "too-short", "lighter", "bursts"],
)
def test_full_load_must_last_for_minutes(gpu_watts, is_full):
    assert other_draw(record(*gpu_watts), 5600) == (pytest.approx(2000), is_full)


def test_long_record_gives_the_bound_of_its_last_minutes():
    latest = {600_000 + time_ms: pair for time_ms, pair in record(*[3000] * 60).items()}
    earlier = record(*[4500] * 100, other_watts=2400)

    assert other_draw(earlier | latest, 5600) == other_draw(latest, 5600)


def test_late_meter_after_a_job_ends_does_not_tighten_the_bound():
    late = {5000 * step: (560, 8000) for step in range(6)}

    assert other_draw(record(*[560] * 60) | late, 5600).watts == pytest.approx(2000)
