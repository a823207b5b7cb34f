"""Tests the model behind `power capacity`.

It infers what capped GPUs would have drawn, samples their history, and predicts their speed under a
budget.
"""

import random
from math import inf

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.structs import replace
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.layout import Layout
from esnode.cli.power.capacity.ranking import rank_racks, render_ranking
from esnode.cli.power.capacity.screen import render_capacity
from esnode.model.readings.limits import LimitRange
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.forecast.demand import GpuSample, estimate_demand, fit_meter
from esnode.power.forecast.model import (
    DemandStep,
    MeterLine,
    limits_at_each_step,
    predict,
    wanted_limits,
)
from esnode.power.forecast.rack import predict_rack, predict_rack_caps, thinned, with_room_for
from esnode.power.forecast.sampling import (
    WINDOW_MS,
    choose_instants,
    choose_windows,
    resample,
    spread,
)
from esnode.power.measure.demand.gpu_uses import GpuUse
from esnode.power.measure.device_draws import DeviceLoad, DrawTracker
from esnode.power.report.held_demand import demand_steps
from esnode.sdk.forecast.capacity_document import describe_capacity
from esnode.sdk.forecast.demand import NodeReading, job_key
from tests.support.builders.capacity_nodes import layout, node
from tests.support.builders.cluster_known import node_id


@pytest.mark.parametrize("floor_watts", [800, 1000, 1100])
def test_prediction_for_a_busy_node_does_not_depend_on_its_slot_floor(floor_watts):
    slot = Slot(name="u1", floor_watts=floor_watts, node_id=node_id(1))
    rack = Layout(margin_ppm=0, slots=(slot,))
    demands = {slot.node_id: node(700)}

    assert predict_rack(rack, 1250, demands).gpu_watts == pytest.approx(400)
    assert predict_rack_caps(rack, 1250, demands) == {"u1": 1250}


def test_uncapped_draw_is_demand():
    assert estimate_demand([GpuSample(300, 400), GpuSample(700, 700, True)], 700) == [300, 700]


def test_capped_draw_becomes_the_demand_seen_when_uncapped():
    samples = [GpuSample(300, 300), GpuSample(280, 300, True), GpuSample(100, 300)]
    demand = estimate_demand(samples + [GpuSample(450, 700)] * 200, 700)
    assert demand[:3] == [pytest.approx(450, abs=5), pytest.approx(450, abs=5), 100]


def test_ramp_at_a_jobs_start_is_not_taken_for_its_demand():
    samples = [GpuSample(70, 700), GpuSample(560, 700), *[GpuSample(500, 500)] * 3]
    assert estimate_demand(samples, 700, 690) == [70, 560, 690, 690, 690]


def test_gpu_that_was_always_capped_counts_as_busy():
    assert estimate_demand([GpuSample(300, 300)] * 3, 700) == [630] * 3


@given(st.lists(st.builds(GpuSample, st.integers(0, 700), st.integers(200, 700), st.booleans())))
def test_demand_is_between_the_draw_and_the_maximum(samples):
    for sample, demand in zip(samples, estimate_demand(samples, 700), strict=True):
        assert sample.draw_watts <= demand <= 700


def held(draws, *, times_ms=None, jobs=None, highest_watts=700, **options):
    """Return the watts that an agent assumes a GPU wants, given its draws, which are a minute apart
    by default.
    """
    pairs = zip(draws, jobs or [""] * len(draws), strict=True)
    samples = [GpuSample(watts, highest_watts, job=job) for watts, job in pairs]
    times_ms = times_ms or range(0, 60_000 * len(draws), 60_000)
    return [
        step.expected_watts for step in demand_steps(samples, times_ms, highest_watts, **options)
    ]


def test_demand_is_held_through_a_pause_of_five_minutes():
    assert held([500, *[120] * 6]) == [520] * 6 + [130]


def test_ended_work_leaves_no_demand_and_new_work_asks_for_the_maximum():
    assert held([500, 70, 300, 300]) == [520, 80, 700, 320]
    assert held([500, 70, 300, 300], jobs="aabb") == [520, 520, 700, 320]


def test_single_reading_in_a_pause_holds_the_draw_that_the_agent_remembers():
    assert held([120], assumed_watts=500) == [520]
    assert held([70], assumed_watts=500) == [80]


def test_idle_draw_of_a_b200_is_not_taken_for_a_process():
    assert held([900, 200], highest_watts=1000) == [940, 210]


def recorded(draws, interval_ms=5000, **options):
    """Return a metered node whose GPU has these readings."""
    samples = [GpuSample(watts, 700) for watts in draws]
    steps = demand_steps(samples, range(0, interval_ms * len(draws), interval_ms), 700, **options)
    gpu = replace(node(0).gpus[0], steps=steps)
    return replace(node(0), gpus=(gpu,), meter=MeterLine(750, 1.25))


def test_burst_after_the_hold_counts_as_the_maximum():
    assert held([*[120] * 7, 630, 120])[-3:] == [130, 700, 700]


@pytest.mark.parametrize(
    ("interval_ms", "options", "late_ratio"),
    [(5000, {}, 0.7), (35_000, {}, 0.1), (1000, {}, 1), (5000, {"followed_ratio": 0.5}, 0.5)],
)
def test_raise_is_late_for_the_first_seconds_of_a_step(interval_ms, options, late_ratio):
    first, second = recorded([120, 630], interval_ms, **options).gpus[0].steps
    assert (first.late_ratio, second.late_ratio) == (0, pytest.approx(late_ratio))


def test_under_a_peak_the_forecast_holds_demand_as_the_agent_does():
    limits = LimitRange(device="gpu", kind="gpu", minimum_watts=200, maximum_watts=700)
    tracker = DrawTracker(settle_seconds=1)
    tracker.track([limits])
    tracker.set_uses({"gpu": GpuUse(is_open=True)})
    tracker.set_lending(is_lending=True)
    tracker.set_equal_limits({"gpu": 450})
    draws = [*[600] * 12, *[120] * 5, 500, 300, 120, 120, 120]
    asked = []
    for number, watts in enumerate(draws):
        tracker.record_loads({"gpu": DeviceLoad(draw_watts=watts, is_capped=False)}, 5 * number)
        asked.append(tracker.demand_watts("gpu"))
    (gpu,) = recorded(draws).gpus

    forecast = [wanted_limits([gpu], [step], [450])[0] for step in gpu.steps]

    assert forecast[10:] == asked[10:]
    assert forecast[12:16] == [630, 630, 450, 450]


def test_job_resumes_at_the_tuned_cap_until_its_raise_arrives():
    nodes = [recorded([650] + [120] * 4 + [650]), recorded([70] * 6)]

    # The tuned cap is 400 W. The peak and the budget both leave room for 600 W.
    *_, resumed = limits_at_each_step(nodes, 500, 2500)

    assert (resumed.early[0], resumed.settled[0]) == pytest.approx((400, 600))
    assert resumed.early_ratio == pytest.approx(0.7)


@pytest.mark.parametrize("metered_watts", [inf, 3300])
def test_ample_budget_delays_nothing(metered_watts):
    nodes = [recorded([70, 650, 120, 120, 120, 120, 700]), recorded([650, 70] * 3 + [650])]
    assert predict(nodes, 1250, metered_watts).speed_ratio == pytest.approx(1)


def test_thinned_record_keeps_the_delay_of_its_raises():
    rng = random.Random(1)
    levels = ([rng.choice((120, 120, 650)) for _ in range(300)] for _ in range(4))
    demands = {
        node_id(at): recorded([watts for watts in one for _ in range(3)])
        for at, one in enumerate(levels)
    }
    whole = list(limits_at_each_step(list(demands.values()), 1500, 5000))

    sampled = list(limits_at_each_step(list(thinned(demands, 400).values()), 1500, 5000))

    assert sampled == spread(whole, 100)
    assert any(step.early != step.settled for step in sampled[1:])


def test_sampled_window_infers_the_demand_from_before_its_start():
    times_ms = [0, 60_000, 3_600_000, 7_200_000, 10_800_000]
    assert held([120, 500, 120, 120, 300], times_ms=times_ms) == [520, 520, 520, 130, 320]


def test_pausing_job_keeps_its_watts_under_a_strict_budget_and_lends_them_under_a_peak():
    samples = [GpuSample(watts, 700) for watts in (690, *[120] * 6) * 3]
    steps = demand_steps(samples, range(0, 105_000, 5000), 700)
    steady = replace(node(*[690] * 21), meter=MeterLine(750, 1.25))
    nodes = [steady, replace(steady, gpus=(replace(steady.gpus[0], steps=steps),))]

    static = predict(nodes, 500, is_static=True)

    assert predict(nodes, 500).speed_ratio == pytest.approx(static.speed_ratio)
    assert predict(nodes, 1100, 2500).speed_ratio > static.speed_ratio + 0.2


def test_process_keeps_the_tuned_limit_under_a_peak():
    def busy_watts(has_process):
        nodes = [with_step(700, 700), with_step(120, 130, "", has_process)]
        metered = [replace(member, meter=MeterLine(750, 1.25)) for member in nodes]
        return predict(metered, 625, 2500).gpu_watts

    # Feedback leaves 0.5% of the budget unused.
    assert (busy_watts(True), busy_watts(False)) == pytest.approx((500, 670))


def test_thinning_bounds_a_large_rack_and_keeps_its_prediction():
    rng = random.Random(1)
    levels = [[rng.choice((80, 400, 650)) for _ in range(48)] for _ in range(20)]
    nodes = [node(*(watts for watts in one for _ in range(8))) for one in levels]
    large = {node_id(at): replace(one, gpus=one.gpus * 32) for at, one in enumerate(nodes)}

    steps = [one.gpus[0].steps for one in thinned(large).values()]
    sample = [node(*(step.watts for step in one)) for one in steps]

    assert {len(one) for one in steps} == {100}
    assert predict(sample, 3000).speed_ratio == pytest.approx(
        predict(nodes, 3000).speed_ratio, abs=0.01
    )
    assert len(thinned({node_id(1): nodes[0]})[node_id(1)].gpus[0].steps) == 384


def test_equal_nodes_split_the_shared_power_after_supply_losses():
    prediction = predict([node(700), node(700)], 500)
    assert prediction.gpu_watts == pytest.approx(400)
    assert prediction.speed_ratio == pytest.approx(0.665, abs=0.001)


def test_idle_node_leaves_its_share_but_not_its_floor():
    assert predict([node(700), node(70, floor_watts=1500)], 500).gpu_watts == pytest.approx(600)


def test_floor_above_the_lowest_cap_raises_the_limit():
    assert predict([node(700, floor_watts=1250)], 0).gpu_watts == pytest.approx(400)


def test_idle_rack_has_no_speed():
    assert predict([node(70)], 500).speed_ratio is None


@given(st.lists(st.tuples(st.integers(150, 700), st.integers(0, 700)), min_size=1, max_size=4))
def test_speed_rises_with_the_budget_up_to_one(demands):
    nodes = [node(*one) for one in demands]
    speeds = [round(predict(nodes, watts).speed_ratio, 9) for watts in (0, 100, 400, 900, 2500)]
    assert speeds == sorted(speeds)
    assert speeds[-1] == 1


def test_added_node_takes_an_empty_slot_before_a_new_floor():
    rack = layout(node_id(1), None)
    assert [with_room_for(rack, added).charged_watts for added in range(3)] == [2000, 2000, 3000]
    watts = [predict_rack(rack, 2500, {node_id(1): node(700)}, n).gpu_watts for n in (0, 1)]
    assert watts == pytest.approx([600, 400])


def test_single_remaining_node_gains_nothing_from_its_removed_peers():
    demands = {node_id(1): node(700, 100), node_id(2): node(100, 700)}
    rack = layout(*demands)

    alone = predict_rack(rack, 1300, demands, -1)

    assert alone == predict_rack(rack, 1300, demands, -1, is_static=True)
    assert alone.gpu_watts == pytest.approx(440)


def test_unreadable_node_counts_as_an_average_node():
    rack = layout(node_id(1), node_id(2))
    assert predict_rack(rack, 2500, {node_id(1): node(700)}).gpu_watts == pytest.approx(400)


@pytest.mark.parametrize(
    ("meter", "peak_watts", "gpu_watts"),
    [
        pytest.param(MeterLine(500, 1.5), 2000, (0.995 * 1250 - 500) / 1.5, id="the meter binds"),
        pytest.param(MeterLine(500, 1.5), 1300, 440, id="the peak binds"),
        pytest.param(None, 2000, 400, id="no meter"),
    ],
)
def test_peak_raises_limits_until_the_meter_shows_the_budget(meter, peak_watts, gpu_watts):
    demands = {node_id(1): replace(node(700), meter=meter)}
    prediction = predict_rack(layout(node_id(1)), 1250, demands, peak_watts=peak_watts)
    assert prediction.gpu_watts == pytest.approx(gpu_watts)


def test_meter_slope_is_fitted_only_if_the_load_varied():
    assert fit_meter([1000, 3000], [2100, 4300]) == pytest.approx((1000, 1.1))
    assert fit_meter([2000, 2020], [3600, 3425]) == pytest.approx((1000, 1.25))
    assert fit_meter([2000], [3500]) == (1000, 1.25)


def test_windows_span_the_recorded_time_and_skip_outages():
    day = 86_400_000
    recorded = [*range(0, day, 60_000), *range(6 * day, 7 * day, 60_000)]
    windows = choose_windows(recorded)
    assert (len(windows), windows[0], windows[-1]) == (32, 0, 7 * day - WINDOW_MS)
    assert sum(at < day for at in windows) == sum(at >= 6 * day for at in windows) == 16


def test_instants_are_shared_and_gaps_are_filled_with_own_samples():
    busy, idle = GpuSample(600, 700), GpuSample(70, 700)
    first, second = {0: busy, 5000: idle, 900_000: idle}, {100: busy, 5100: idle, 900_100: idle}
    instants = choose_instants([{"a": first}, {"b": second, "lost": {}}])
    assert instants == [0, 5000, 900_000]
    assert resample(first, instants) == resample(second, instants) == [busy, idle, idle]
    assert resample({900_100: busy}, instants) == [busy] * 3


def with_step(*step):
    return replace(node(0), gpus=(replace(node(0).gpus[0], steps=[DemandStep(*step)]),))


def test_unexpected_burst_runs_at_the_limit_that_was_left():
    assert predict([with_step(700, 70), with_step(70, 700)], 750).gpu_watts == pytest.approx(300)


def test_job_runs_at_the_pace_of_its_slowest_gpu():
    def speed(job):
        return predict([with_step(700, 700, job), with_step(400, 400, job)], 500).speed_ratio

    assert speed("gang") == pytest.approx(0.665, abs=0.001)
    assert speed("") > 0.75


@pytest.mark.parametrize(
    ("kind", "keys"), [("slurm", 1), ("hpc", 1), ("kubernetes", 2), ("systemd", 0)]
)
def test_only_scheduler_job_ids_join_gpus_of_different_nodes(kind, keys):
    nodes = (InventoryNode(node_id=node_id(1), name=name, rack="r", state="alive") for name in "ab")
    assert len({job_key(one, {"kind": kind, "job_id": "7"}) for one in nodes} - {""}) == keys


@pytest.mark.parametrize("problem", [None, "budget NOT enforced: no confirmed cap for u01"])
def test_prediction_warns_while_the_budget_is_not_enforced(problem):
    readings = {node_id(1): NodeReading(name="n1", source="present", demand=node(500))}
    document = describe_capacity("r01", layout(node_id(1)), 3000, None, readings, 0, problem)
    lines = render_capacity(document).splitlines()
    assert (f"! Rack r01: {problem}." in lines) == bool(problem)
    assert any(line.endswith("not enforced now") for line in lines) == bool(problem)


@pytest.mark.parametrize(
    ("source", "capped_ratio", "states_error"),
    [("history", 0, True), ("history", 0.99, False), ("present", None, False)],
)
def test_error_is_stated_only_for_an_uncapped_record(source, capped_ratio, states_error):
    period_ms = (0, 86_400_000) if source == "history" else None
    reading = NodeReading(
        name="n1", source=source, demand=node(500), capped_ratio=capped_ratio, period_ms=period_ms
    )
    readings = {node_id(1): reading}
    document = describe_capacity("r01", layout(node_id(1)), 3000, None, readings, 0, None)
    text = " ".join(render_capacity(document).split())
    assert ("±3 points" in text) == states_error
    assert ("Demand is estimated where the draw was capped" in text) == bool(capped_ratio)


@pytest.mark.parametrize("capped_count", [0, 1, 500])
def test_ranking_warns_once_of_the_racks_whose_record_was_capped(capped_count):
    def describe(rack):
        capped_ratio = 0.99 if int(rack[1:]) < capped_count else 0
        return documents[capped_ratio] | {"rack": rack}

    documents = {}
    for ratio in (0, 0.99):
        reading = NodeReading(
            name="n1",
            source="history",
            demand=node(700),
            least_steps=[gpu.steps for gpu in node(300).gpus] if ratio else (),
            capped_ratio=ratio,
            period_ms=(0, 1000),
        )
        readings = {node_id(1): reading}
        documents[ratio] = describe_capacity("r", layout(node_id(1)), 1300, None, readings, 0, None)
    ranking = rank_racks("rack", (f"r{number:03}" for number in range(500)), describe)
    text = " ".join(render_ranking(ranking).split())
    assert text.count("Demand is partly unknown in") == min(capped_count, 1)
    racks = {0: None, 1: "r000", 500: "r[000-499]"}[capped_count]
    assert (f"partly unknown in {racks}," in text) == bool(capped_count)


def test_static_caps_give_an_idle_nodes_power_to_nobody():
    nodes = [node(600), node(70)]

    static, traded = (predict(nodes, 500, is_static=is_static) for is_static in (True, False))

    assert static == predict([node(600), node(600)], 500)
    assert static.speed_ratio < traded.speed_ratio


def test_windows_of_31_days_do_not_all_fall_on_one_hour():
    windows = choose_windows(range(0, 31 * 86_400_000 + 1, 600_000))
    assert len({at // 3_600_000 % 24 for at in windows}) >= 20
