"""Capacity predictions and the reported speed of running jobs come from the same
estimate of speed.
"""

import pytest

from cluster.base.structs import replace
from esnode.jobs.cluster.queries.job_speed import estimate_speed
from esnode.jobs.placement.rules.curves import replay_curve
from esnode.model.readings.gpu import SW_POWER_CAP, GpuIdentity, GpuProcess, GpuReading
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.power.forecast.demand import GpuSample
from esnode.power.forecast.model import GpuDemand, NodeDemand, predict
from esnode.power.forecast.uncapped_draw import UncappedDraws
from esnode.power.report.held_demand import demand_steps


def snapshot(demand, limit, pid=1):
    reading = GpuReading(
        identity=GpuIdentity(uuid="gpu", index=0, name="H100", vendor="nvidia"),
        power_average_watts=min(demand, limit),
        power_limit_enforced_watts=limit,
        power_limit_max_watts=700,
        utilization_ratio=1.0,
        throttle_reasons=(SW_POWER_CAP,) if demand > limit else (),
        processes=(GpuProcess(pid=pid, kind="compute", name=None, memory_used_bytes=None),),
    )
    gpu = GpuState(uuid="gpu", is_up=True, reading=reading)
    return replace(Snapshot(taken_at_seconds=0.0, sequence=1), gpus=(gpu,))


@pytest.mark.parametrize("was_uncapped", [True, False])
@pytest.mark.parametrize("demand", [550, 690])
@pytest.mark.parametrize("limit", [275, 403, 480])
def test_job_speed_equals_the_prediction(limit, demand, was_uncapped):
    draws, capped = UncappedDraws(), snapshot(demand, limit)
    for one in (snapshot(demand, 700), capped)[not was_uncapped :]:
        draws.observe(one)
    ratio = draws.ratio("gpu")
    steps = demand_steps([GpuSample(limit, limit)], [0], 700, ratio and ratio * 700)
    gpus = (GpuDemand(lowest_watts=200, highest_watts=700, steps=steps),)
    node = NodeDemand(floor_watts=200, lowest_watts=200, highest_watts=700, gpus=gpus)

    speed = estimate_speed([capped.gpus[0].reading], replay_curve(ratio), None, lambda gpu: "rack")

    assert speed.ratio == pytest.approx(predict([node], limit - 200).speed_ratio)
    assert speed.ratio < 1


def test_uncapped_draw_is_forgotten_when_other_work_takes_the_gpu():
    draws = UncappedDraws()
    draws.observe(snapshot(690, 700))
    draws.observe(snapshot(500, 300, pid=2))
    assert draws.ratio("gpu") is None


def test_pauses_of_a_capped_job_do_not_lower_its_uncapped_draw():
    draws = UncappedDraws()
    draws.observe(snapshot(690, 700))
    for demand in (690, 125) * 50:
        draws.observe(snapshot(demand, 403))
    assert draws.ratio("gpu") == pytest.approx(690 / 700)


@pytest.mark.parametrize(("pid", "ratio"), [(1, 690 / 700), (2, None)])
def test_uncapped_draw_survives_a_restart_if_the_job_does(pid, ratio):
    before, after = UncappedDraws(), UncappedDraws()
    before.observe(snapshot(690, 700))
    after.restore(before.records())
    after.observe(snapshot(690, 403, pid=pid))
    assert after.ratio("gpu") == ratio


def with_reading(taken, **fields):
    (gpu,) = taken.gpus
    return replace(taken, gpus=(replace(gpu, reading=replace(gpu.reading, **fields)),))


def test_mean_over_the_start_of_a_job_or_of_a_cap_does_not_change_the_uncapped_draw():
    draws = UncappedDraws()
    draws.observe(with_reading(snapshot(560, 700), power_instant_watts=690))
    draws.observe(with_reading(snapshot(690, 403), power_average_watts=692))
    assert draws.ratio("gpu") == pytest.approx(690 / 700)
