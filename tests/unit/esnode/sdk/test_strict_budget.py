"""The preview of a budget without a peak says how much that slows jobs.

It also names the two ways to regain speed, a calibration and a peak, and when each of them applies.
"""

import pytest

from cluster.base.structs import replace
from esnode.cli.power.capacity.screen import render_capacity, render_summary
from esnode.power.forecast.calibration import OtherDraw
from esnode.power.forecast.demand import fit_settled_meter
from esnode.power.forecast.domain_part import Setting
from esnode.power.forecast.model import MeterLine
from esnode.power.forecast.outlook import unused_reserve_watts
from esnode.sdk.forecast.capacity_document import describe_capacity
from esnode.sdk.forecast.demand import NodeReading
from esnode.sdk.forecast.strict_budget import (
    may_exceed_budget,
    peak_command,
    strict_advice,
    strict_cost,
)
from tests.support.builders.capacity_nodes import layout, node
from tests.support.builders.cluster_known import node_id

IDS = (node_id(1), node_id(2))
STRICT = Setting(layout(*IDS), 2700)
METER = MeterLine(600, 1.25)


def readings(watts=650, seconds=300, meter=METER, **more):
    demand = node(*[watts] * (seconds // 5))
    (gpu,) = demand.gpus
    gpu = replace(gpu, steps=[step._replace(seconds=5.0) for step in gpu.steps])
    demand = replace(demand, gpus=(gpu,), meter=meter)
    more = {"is_calibrated": False, "other_draw": OtherDraw(700)} | more
    return {one: NodeReading(name="n", demand=demand, **more) for one in IDS}


def advice(nodes, setting=STRICT, *, is_in_force=False, rating_watts=None):
    step = peak_command("r01", setting.budget_watts, has_breaker=bool(rating_watts))
    return strict_advice(
        "r01", setting, nodes, rating_watts=rating_watts, peak_step=step, is_in_force=is_in_force
    )


def test_busy_metered_rack_is_told_the_cost_and_both_gains():
    cost, calibration, peak = advice(readings())

    assert "fans and CPUs" in cost
    assert "If every GPU demanded its maximum power, work would run 16% slower" in cost
    assert "`esnode power calibrate --apply -- LOAD_COMMAND`" in calibration
    assert "the budget stays strict" in calibration
    assert "full rating, if no contract or PDU alarm forbids seconds above 2,700 W" in peak
    assert "`esnode power budget set r01 2700W --peak 3375W`" in peak
    assert "The present load would gain at most" in calibration
    assert "would gain about" in peak


@pytest.mark.parametrize("nodes", [readings(watts=70), readings(seconds=60)], ids=["idle", "new"])
def test_gain_is_stated_only_after_minutes_of_work(nodes):
    *lines, next_step = advice(nodes)

    assert len(lines) == 3
    assert not any("would gain" in line for line in lines)
    assert "`esnode power capacity r01 --budget 2700W`" in next_step


@pytest.mark.parametrize("more", [{"meter": None}, {"follows_rack_meter": True}])
def test_calibration_needs_a_node_meter(more):
    _, calibration, _ = advice(readings(**more))

    assert "That needs a node meter" in calibration
    assert "would gain" not in calibration


def test_assumed_meter_supports_no_gain_of_a_calibration():
    assert strict_cost(STRICT, readings(is_meter_assumed=True)).calibration_gain is None


@pytest.mark.parametrize(
    ("budget_watts", "when"), [(2700, "other nodes are idle"), (2500, "outside this budget")]
)
def test_calibration_is_advised_where_no_cap_spoils_it(budget_watts, when):
    setting = STRICT._replace(budget_watts=budget_watts)

    assert when in advice(readings(), setting, is_in_force=True)[1]
    assert "before you set the budget" in advice(readings(), setting)[1]


def test_recorded_breaker_bounds_the_peak():
    assert (
        "`esnode power budget set r01 2700W --peak breaker`"
        in advice(readings(), rating_watts=3000)[2]
    )
    assert not any("a peak" in line for line in advice(readings(), rating_watts=2700))


def test_no_peak_is_advised_that_would_rely_on_a_fallback():
    assert strict_cost(STRICT._replace(burst_peak_watts=2700.0), readings()).peak_watts is None


def test_calibrated_rack_is_told_only_of_the_peak():
    _, peak = advice(readings(is_calibrated=True))

    assert peak.startswith("- Allow a peak")


@pytest.mark.parametrize("change", [{"peak_watts": 3000}, {"budget_watts": 3250}])
def test_budget_without_that_cost_gets_no_advice(change):
    assert advice(readings(), STRICT._replace(**change)) == []


def test_capacity_names_the_ways_out_where_a_peak_only_ties():
    document = describe_capacity("r01", STRICT.layout, 2700, None, readings(), None)

    assert document["outlook"]["recommendation"]["method"] is None
    for text in (render_summary(document), render_capacity(document)):
        assert "- Calibrate" in text
        assert "- Allow a peak" in text


def test_excess_is_announced_only_if_the_loads_can_cause_it():
    assert may_exceed_budget(STRICT._replace(peak_watts=3000), readings())
    assert may_exceed_budget(Setting(STRICT.layout, 3300, 4000), {})
    assert not may_exceed_budget(Setting(STRICT.layout, 3300, 4000), readings())
    assert not may_exceed_budget(STRICT, readings())


def test_predicted_calibration_keeps_its_margin():
    # The meter leaves 150 W unused, and the measured reserve is then about 630 W at the inlet.
    assert unused_reserve_watts(replace(node(700), meter=METER)) == 118


def test_meter_is_fitted_without_the_ramp_of_the_fans():
    def node_watts(busy_seconds):
        return 1450 + 5600 + 1400 * min(1, busy_seconds / 90)

    idle = {1000 * second: (560, 1450 + 1.25 * 560) for second in range(0, 300, 5)}
    busy = {1000 * (300 + second): (5600, node_watts(second)) for second in range(0, 90, 5)}

    base_watts, slope = fit_settled_meter(idle | busy, 5600)

    assert base_watts + slope * 5600 == pytest.approx(8450, rel=0.01)
