"""The preview of a budget predicts a slowdown from the last minutes of the job that each GPU runs
now.
"""

from math import inf
from statistics import fmean
from types import SimpleNamespace

import pytest

from esnode.jobs.placement.rules.job_curve import job_curve
from esnode.model.readings.snapshot import NodePower
from esnode.model.routes.node import DEMAND
from esnode.model.routes.power import NODE_POWER
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.forecast import record
from esnode.power.forecast.demand import GpuSample
from esnode.power.forecast.domain_part import Setting
from esnode.power.forecast.forecast import forecast
from esnode.power.measure.node_estimate.estimator import DevicesDraw, DrawEstimator
from esnode.sdk.forecast import demand
from esnode.sdk.forecast.present_work import present_work
from tests.support.builders.capacity_nodes import layout
from tests.support.builders.cluster_known import node_id

NOW_MS = 1_000_000_000
PAUSING = [690, 690, 690, 120, 120, 120] * 10


def ending_now(values, age_ms=5000):
    return {NOW_MS - age_ms - 5000 * back: one for back, one in enumerate(reversed(values))}


def work(draws, jobs, present_watts, **options):
    samples = [GpuSample(watts, 700, job=job) for watts, job in zip(draws, jobs, strict=True)]
    selected = present_work(
        ending_now(samples, **options), GpuSample(present_watts, 700), 700, NOW_MS
    )
    return [sample.draw_watts for sample in selected]


def test_earlier_job_and_the_ramp_are_left_out():
    assert work([690] * 3 + [200, *[400] * 5], "aaabbbbbb", 410) == [*[400] * 5, 410]


def test_young_job_and_stale_record_give_one_reading():
    assert work([690] * 6 + [400] * 3, "aaaaaabbb", 410) == [410]
    assert work([690] * 9, "a" * 9, 410, age_ms=120_000) == [410]


def test_unlabelled_work_ends_when_the_gpu_is_unused():
    assert work([690] * 9, [""] * 9, 70) == [70]


def previewed_line(draws, delay, window):
    """Return the straight line that the agent fits from the GPUs' draw to the meter's reading.

    The agent reads GPUs every second, and a late meter every 5 s.
    """
    estimator = DrawEstimator()
    for now in range(100, len(draws) + 1):
        if now % 5 == 0:
            watts = 400 + 1.2 * fmean(draws[now - delay - window : now - delay])
        estimator.record_devices(DevicesDraw(watts=draws[now - 1], range_watts=(200, 700)), now)
        reading = NodePower(
            power_watts=watts, source="dcmi", is_estimated=False, age_seconds=now % 5
        )
        estimator.record_meter(reading, now)
    present_watts, slope, _ = estimator.preview(now)
    base_watts = present_watts - slope * draws[-1]
    node = SimpleNamespace(
        machine=SimpleNamespace(draw_watts=watts, has_meter=True),
        has_unknown_draw=False,
        power={"cap": {}, "node_meter": {"base_watts": base_watts, "slope": slope}},
        gpus=[GpuSample(draws[-1], 700)],
        work={"gpu": [GpuSample(draws[-1], 700)]},
    )
    return demand.meter_line(node)


@pytest.mark.parametrize("late_count", [0, 2, 5])
def test_delay_of_whole_readings_is_corrected(late_count):
    line = previewed_line([100] * 150 + [600] * 60, 5 * late_count, 1)

    assert line.base_watts + line.slope * 600 == pytest.approx(400 + 1.2 * 600, rel=0.01)


@pytest.mark.parametrize(
    "job", [[600] * 60, ([600] * 32 + [130] * 11) * 2], ids=["steady", "pausing"]
)
@pytest.mark.parametrize(("delay", "window"), [(0, 1), (3, 8), (10, 1), (12, 15), (25, 1), (0, 50)])
def test_late_meter_does_not_misjudge_the_node_under_a_young_job(job, delay, window):
    line = previewed_line([100] * 150 + job, delay, window)

    assert line.base_watts + line.slope * 450 == pytest.approx(400 + 1.2 * 450, rel=0.04)


@pytest.mark.parametrize(("seconds", "inlet_watts"), [(30, 870), (900, 875)])
def test_short_record_uses_the_agents_own_fit_of_its_meter(seconds, inlet_watts):
    node = SimpleNamespace(
        machine=SimpleNamespace(draw_watts=875, has_meter=True),
        has_unknown_draw=False,
        power={"cap": {}, "node_meter": {"base_watts": 348, "slope": 1.0}},
        gpus=[GpuSample(522, 700)],
        work={},
        highest_gpu_watts=700,
        metered_pairs={1000 * at: (522, 392 if at < 25 else 875) for at in range(0, seconds, 5)},
    )

    line = demand.meter_line(node)

    assert line.base_watts + line.slope * 522 == pytest.approx(inlet_watts, abs=0.5)


def previewed(monkeypatch, draws, **device):
    """Return the slowdown that the preview predicts for a budget of 400 W per GPU.

    `draws` are the GPU's readings over time, ending with the present one.
    """
    *earlier, present = draws
    gpu = {"kind": "gpu", "device": "gpu", "draw_watts": present, "held_by": "vendor"}
    gpu |= {"minimum_watts": 200, "maximum_watts": 700, **device}

    def get(route, query=None, timeout_seconds=inf):
        if route is NODE_POWER:
            return {"cap": {"lowest_watts": 1000, "highest_watts": 1625}, "devices": [gpu]}
        points = list(ending_now(earlier).items()) if route is DEMAND else []
        return {"series": [{"name": record.DRAW, "labels": {"uuid": "gpu"}, "points": points}]}

    monkeypatch.setattr(demand, "NodeReader", lambda *_: get)
    monkeypatch.setattr(demand, "unix_seconds", lambda: NOW_MS / 1000)
    machine = InventoryNode(node_id=node_id(1), name="n1", rack="r01", state="alive")
    demands = demand.known_demands(demand.read_present_load(None, None, [machine]))
    return forecast(Setting(layout(node_id(1)), 1250), demands).slowdown_ratio()


@pytest.mark.parametrize("length", range(54, 60))
def test_preview_does_not_depend_on_the_moment_in_a_jobs_cycle(monkeypatch, length):
    steady = 1 - job_curve("mixed", 690 / 700).work_ratio(400 / 700)
    assert previewed(monkeypatch, PAUSING[:length]) == pytest.approx(steady, abs=0.005)


@pytest.mark.parametrize("load", ["compute", "mixed", "decode"])
@pytest.mark.parametrize("readings_count", [1, 30])
def test_preview_uses_the_curve_of_the_jobs_load(monkeypatch, load, readings_count):
    slowdown = previewed(monkeypatch, [690] * readings_count, load=load)
    assert slowdown == pytest.approx(1 - job_curve(load, 690 / 700).work_ratio(400 / 700))


def test_declared_draw_stands_in_for_one_that_a_limit_has_always_hidden(monkeypatch):
    slowdown = previewed(monkeypatch, [300], limit_watts=300, expected_watts=500)
    assert slowdown == pytest.approx(1 - job_curve("mixed", 500 / 700).work_ratio(400 / 700))
