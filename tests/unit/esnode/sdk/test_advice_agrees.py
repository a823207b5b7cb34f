"""The advice on a strict budget agrees between commands, and with the lines around it."""

import pytest

from cluster.base.structs import replace
from esnode.power.forecast.demand import fit_settled_meter
from esnode.sdk.forecast.capacity_document import describe_capacity
from esnode.sdk.forecast.strict_budget import strict_advice, strict_cost
from tests.unit.esnode.sdk.test_stated_errors import IDS, STRICT, readings


def preview(setting, nodes):
    return strict_advice(
        "r01", setting, nodes, peak_step="add `--peak {watts}W`", is_in_force=False
    )


def test_only_the_lowest_adequate_peak_reads_as_the_rating_that_is_needed():
    document = describe_capacity("r01", STRICT.layout, STRICT.budget_watts, None, readings(), 0)
    lowest_watts = document["outlook"]["peak_watts"]

    example = preview(STRICT, readings())[-1]

    assert f"rated for {lowest_watts:,} W" in document["strict_budget_advice"][-1]
    assert lowest_watts < 3375
    assert "rated for" not in example
    assert "For the usual rating of 1.25 times the budget, add `--peak 3375W`" in example


def test_two_gains_are_said_to_overlap():
    assert preview(STRICT, readings())[-1].endswith("The two gains overlap.")
    assert "overlap" not in preview(STRICT, readings(None))[-1]


def test_calibration_step_says_how_to_drain_and_what_to_load():
    _, step, _ = preview(STRICT, readings())

    assert "`esnode cluster drain n`" in step
    assert "the CPUs for 25 minutes" in step


@pytest.mark.parametrize("budget_watts", [STRICT.budget_watts, 1900])
def test_every_step_that_drains_a_node_returns_it_to_service(budget_watts):
    nodes = readings()
    nodes[IDS[0]] = readings(watts=70)[IDS[0]]  # an idle node makes esnode worth recommending
    document = describe_capacity("r01", STRICT.layout, budget_watts, None, nodes, 0)

    lines = [*document["outlook"]["recommendation"]["steps"], *preview(STRICT, nodes)]
    draining = [line for line in lines if "cluster drain" in line]

    assert len(draining) == 2
    assert all(
        "restart the agents, and run `esnode cluster undrain n`" in line for line in draining
    )


def test_calibration_step_names_a_node_that_has_a_meter():
    nodes = readings()
    first = nodes[IDS[0]]
    nodes[IDS[0]] = replace(first, name="a", demand=replace(first.demand, meter=None))

    assert (
        "such as n, before you set the budget, run `esnode cluster drain n`"
        in (preview(STRICT, nodes)[1])
    )


def test_budget_below_the_floors_gets_no_advice():
    setting = STRICT._replace(budget_watts=STRICT.layout.lowest_budget_watts - 1)

    assert preview(setting, readings()) == []


def test_range_of_a_peak_covers_any_slope_that_a_steady_load_hides():
    setting = STRICT._replace(budget_watts=2400)
    flat, typical, steep = (
        strict_cost(setting, readings(slope=slope), 3000).peak_gain for slope in (1.0, 1.25, 1.6)
    )

    assert flat.points < steep.points
    assert flat[1:] == typical[1:] == steep[1:]


def test_late_meter_is_fitted_to_the_mean_of_a_load_that_keeps_changing():
    def gpu_watts(second):
        return (5100, 5100, 2000, 4100)[second // 30 % 4]

    pairs = {
        1000 * second: (gpu_watts(second), 2500 + 1.06 * gpu_watts(second - 15))
        for second in range(0, 360, 5)
    }

    base_watts, slope = fit_settled_meter(pairs, 5600)

    assert base_watts + slope * 4075 == pytest.approx(2500 + 1.06 * 4075, rel=0.01)


@pytest.mark.parametrize("seconds", range(45, 125, 10))
def test_short_record_of_a_steady_load_is_fitted_without_the_late_meters_first_readings(seconds):
    pairs = {1000 * second: (522, 392 if second < 10 else 875) for second in range(0, seconds, 5)}

    base_watts, slope = fit_settled_meter(pairs, 700)

    assert base_watts + slope * 522 == pytest.approx(875)
