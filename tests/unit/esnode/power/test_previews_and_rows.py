"""Tests what the preview of a budget and `power capacity` tell an operator.

This includes how much of its row's budget a rack can expect, and the load that a prediction
assumes.
"""

import pytest

from cluster.base.structs import replace
from esnode.cli.power.capacity.verdict import NAMES, growth, recommendation
from esnode.jobs.placement.rules.job_curve import job_curve
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.forecast.domain_part import Setting, rack_part
from esnode.power.forecast.forecast import forecast
from esnode.power.forecast.model import MeterLine
from esnode.sdk.forecast.capacity_document import describe_capacity
from esnode.sdk.forecast.demand import (
    Node,
    NodeReading,
    known_demands,
    meter_line,
    read_present,
    reading_of_node,
)
from esnode.sdk.forecast.predictions import describe_effect
from esnode.sdk.previews.advice import breaker_note, compute_bound_note, site_limit_warnings
from esnode.sdk.previews.effects import Load, load_effect
from esnode.views.text.power.slowdown import effect_cells
from tests.support.builders.capacity_nodes import layout, node
from tests.support.builders.cluster_known import node_id

OWN = node_id(1)
OTHER = node_id(2)
METER = MeterLine(600, 1.25)


@pytest.mark.parametrize(
    ("other_demand", "other_budget", "part_watts"),
    [
        pytest.param(700, 1600, 1250, id="busy"),
        pytest.param(70, 1600, 1500, id="idle"),
        pytest.param(280, 1600, 1400, id="light"),
        pytest.param(700, 1050, 1450, id="held by its own budget"),
        pytest.param(None, 1600, 1250, id="unreadable"),
    ],
)
def test_rack_gets_what_its_neighbour_leaves_of_the_row(other_demand, other_budget, part_watts):
    demands = {OWN: node(700)} | ({OTHER: node(other_demand)} if other_demand else {})
    row = Setting(layout(OWN, OTHER), 2500)

    part = rack_part(
        Setting(layout(OWN), 1600), row, [Setting(layout(OTHER), other_budget)], demands
    )

    assert (part.budget_watts, part.peak_watts) == (part_watts, None)


def test_rack_gets_the_unused_floor_of_its_neighbour_under_a_peak():
    demands = {OWN: replace(node(700), meter=METER), OTHER: replace(node(80), meter=METER)}
    rack, other = (Setting(layout(member), 1600, 2000) for member in demands)

    part = rack_part(rack, Setting(layout(*demands), 2100, 2600), [other], demands)

    assert (part.budget_watts, part.peak_watts) == (2100 - 700, 2600 - 1000)


def site_limited(meter):
    """Return a node whose GPU wants 630 W, but has an administrator's limit of 440 W.

    That allows the node 1,300 W at the wall.
    """
    free = replace(node(630), meter=meter)
    limited = replace(free, gpus=(replace(free.gpus[0], ceiling_watts=440),))
    narrowed = replace(
        free, highest_watts=1300, gpus=(replace(node(440).gpus[0], highest_watts=440),)
    )
    return {OWN: NodeReading(name="n1", demand=narrowed, limited=limited)}


@pytest.mark.parametrize(
    ("meter", "rating_watts", "advice"),
    [
        (METER, None, "already allow 1.3 kW; `--peak 1.3kW` keeps them"),
        (METER, 1290, "would exceed the breaker's rating"),
        (None, None, "needs a rack or node meters"),
        (MeterLine(725, 1.25), None, "would still hold them to 415 W"),
    ],
)
def test_preview_says_that_it_lowers_the_sites_limits(meter, rating_watts, advice):
    readings = site_limited(meter)
    expected = forecast(Setting(layout(OWN), 1250), known_demands(readings))

    warning, _ = site_limit_warnings(expected, readings, rating_watts)

    assert "from the site's 440 W to 400 W" in warning
    assert advice in warning


def test_full_load_is_unknown_and_not_idle_while_limits_cannot_move():
    setting = Setting(layout(OWN), 1250)
    pinned = replace(node(70), highest_watts=node(70).lowest_watts)

    assert (
        effect_cells(load_effect(Load.FULL, forecast(setting, {OWN: pinned}).at_full_load()))[0]
        == "unknown"
    )


def test_present_load_is_called_idle_only_if_no_gpu_has_work():
    setting = Setting(layout(OWN), 1250)
    pinned = replace(node(700), highest_watts=node(700).lowest_watts)

    assert effect_cells(load_effect(Load.PRESENT, forecast(setting, {OWN: pinned})))[0] == "unknown"
    assert effect_cells(load_effect(Load.PRESENT, forecast(setting, {OWN: node(70)})))[0] == "idle"


@pytest.mark.parametrize("gossiped_watts", [800, 1400, 2000])
def test_meter_line_pairs_the_gpus_draw_with_the_nodes_draw_of_the_same_moment(gossiped_watts):
    power = {
        "cap": {"lowest_watts": 1000, "highest_watts": 2000, "draw_watts": 1400},
        "devices": [{"kind": "gpu", "draw_watts": 600, "minimum_watts": 200, "maximum_watts": 700}],
    }
    machine = InventoryNode(
        node_id=OWN, name="n1", rack="r01", state="alive", draw_watts=gossiped_watts
    )
    read = Node(machine=machine, get=lambda *_, **__: power)
    read_present(read)

    line = meter_line(read)

    assert line.base_watts + 600 * line.slope == pytest.approx(1400)


@pytest.mark.parametrize("lowest_draw_watts", [None, 240])
def test_gpu_that_cannot_reach_its_lowest_limit_gets_the_same_watts_from_a_cap(lowest_draw_watts):
    gpu = {"kind": "gpu", "device": "gpu", "draw_watts": 700, "held_by": "vendor"}
    gpu |= {"minimum_watts": 200, "maximum_watts": 700, "lowest_draw_watts": lowest_draw_watts}
    cap = {"lowest_watts": 800 + (lowest_draw_watts or 200), "highest_watts": 1500}
    machine = InventoryNode(node_id=OWN, name="n1", rack="r01", state="alive")
    read = Node(machine=machine, get=lambda *_, **__: {"cap": cap, "devices": [gpu]})
    read_present(read)

    demand = reading_of_node(read, [0]).demand

    assert demand.lowest_watts - demand.gpus[0].lowest_watts == 800


@pytest.mark.parametrize(("version", "may_burst"), [("0.12.0", False), ("0.13.0", True)])
def test_forecast_expects_no_joint_bursts_from_an_agent_without_pooling(version, may_burst):
    gpu = {"kind": "gpu", "device": "gpu", "draw_watts": 700, "held_by": "vendor"}
    gpu |= {"minimum_watts": 200, "maximum_watts": 700}
    cap = {"lowest_watts": 1000, "highest_watts": 1500}
    machine = InventoryNode(node_id=OWN, name="n1", rack="r01", state="alive", version=version)
    read = Node(machine=machine, get=lambda *_, **__: {"cap": cap, "devices": [gpu]})
    read_present(read)

    assert reading_of_node(read, [0]).demand.may_burst is may_burst


def test_advised_peak_ends_the_warning():
    readings = site_limited(METER)
    expected = forecast(Setting(layout(OWN), 1250, 1300), known_demands(readings))
    warnings = site_limit_warnings(expected, readings, None)
    assert "lowers" not in " ".join(warnings)


def test_preview_report_and_capacity_agree_under_a_sites_limits():
    readings = site_limited(METER)
    setting = Setting(layout(OWN), 1250)

    expected = forecast(setting, known_demands(readings))
    previewed = expected.slowdown_ratio()
    reported = describe_effect(expected, readings)
    (row,) = describe_capacity("r01", *setting[:3], readings, 0)["outlook"]["rows"]

    assert previewed == pytest.approx(1 - row["strict_speed_ratio"], abs=1e-3)
    assert previewed == pytest.approx(reported["site_limits"]["kept_slowdown_ratio"], abs=1e-3)
    assert reported["slowdown_ratio"] == pytest.approx(0.1, abs=0.01)


def test_breaker_is_advised_as_a_busy_racks_peak_only_with_meters():
    setting = Setting(layout(OWN), 1250)

    (note,) = breaker_note(forecast(setting, {OWN: replace(node(500), meter=METER)}), 1560)

    assert "`--peak breaker`, the slowdown would be 0% at the present load" in note
    assert not list(breaker_note(forecast(setting, {OWN: node(500)}), 1560))


def test_peak_without_a_meter_gains_nothing_at_full_load():
    demands = {OWN: node(700), OTHER: node(700)}
    strict, peaked = (Setting(layout(*demands), 2500, peak) for peak in (None, 3100))

    assert forecast(peaked, demands).at_full_load().slowdown_ratio() == pytest.approx(
        forecast(strict, demands).at_full_load().slowdown_ratio()
    )


def test_capacity_without_meters_says_what_a_meter_would_gain():
    readings = {OWN: NodeReading(name="n1", demand=node(700))}

    document = describe_capacity("r01", layout(OWN), 1250, None, readings, 0)

    (row,), (metered,) = (document["outlook"][key] for key in ("rows", "alternatives"))
    assert (document["has_meters"], metered["case"]) == (False, "metered")
    assert metered["peak_speed_ratio"] > row["peak_speed_ratio"] == row["strict_speed_ratio"]


def test_plan_leads_with_the_breaker_and_leaves_calibration_for_later():
    readings = {
        key: NodeReading(name="n", demand=replace(node(watts), meter=METER), is_calibrated=False)
        for key, watts in ((OWN, 700), (OTHER, 70))
    }

    document = describe_capacity("r01", layout(*readings), 2200, None, readings, 0)

    first, last = document["outlook"]["recommendation"]["steps"]
    assert first.startswith(
        "Run `esnode power budget set r01 2200W --breaker AMPS --volts V --phases N --peak breaker`"
    )
    assert last.startswith("Later, to check the default reserve, run `esnode power calibrate")


@pytest.mark.parametrize(("peak_watts", "is_set"), [(None, False), (2750, True)])
def test_capacity_does_not_ask_for_the_peak_that_is_set(peak_watts, is_set):
    readings = {
        key: NodeReading(name="n", demand=replace(node(watts), meter=METER))
        for key, watts in ((OWN, 700), (OTHER, 70))
    }

    document = describe_capacity(
        "r01", layout(*readings), 2200, peak_watts, readings, 0, is_present=True
    )

    text = " ".join(recommendation(document))
    assert ("is already set: a peak of 2.75 kW" in text) == is_set
    assert ("esnode power budget set" in text) != is_set


def test_compute_bound_work_is_mentioned_only_if_it_slows_more():
    idle = {OWN: node(70)}
    assert "about 17%" in next(compute_bound_note(forecast(Setting(layout(OWN), 1480), idle)))
    assert not list(compute_bound_note(forecast(Setting(layout(OWN), 1625), idle)))


def test_capacity_table_has_the_limits_of_an_uncalibrated_agent():
    reading = NodeReading(name="n1", demand=replace(node(700), meter=METER), is_calibrated=False)

    outlook = describe_capacity("r01", layout(OWN), 1250, None, {OWN: reading}, 0)["outlook"]

    (row,) = outlook["rows"]
    (calibrated,) = outlook["alternatives"]
    assert row["gpu_watts"] == 400
    assert calibrated["case"] == "calibrated"
    assert calibrated["strict_speed_ratio"] > row["strict_speed_ratio"]


@pytest.mark.parametrize(
    ("speed", "text"), [(0.8, "at most 80% speed"), (0.99, "fit at 98% speed")]
)
def test_full_rack_says_whether_its_present_nodes_reach_the_target(speed, text):
    row = {f"{method}_speed_ratio": speed for method in NAMES} | {"peak_speed_ratio": None}
    outlook = {"added_nodes": {"strict": 0}, "growth_speed_ratio": 0.98, "rows": [row]}

    assert text in next(growth(outlook))


@pytest.mark.parametrize(("is_full", "draw_ratio"), [(False, None), (True, 1.0)])
def test_preview_and_job_views_agree_at_the_same_demand(is_full, draw_ratio):
    expected = forecast(Setting(layout(OWN), 1226), {OWN: node(630)})
    preview = (expected.at_full_load() if is_full else expected).planned

    job_speed = job_curve("mixed", draw_ratio).work_ratio(preview.gpu_watts / 700)

    assert preview.speed_ratio == pytest.approx(job_speed, abs=0.005)
