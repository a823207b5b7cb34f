"""Once a job's speed and draw have been measured, esnode uses them to predict its speed on other
nodes.
"""

import pytest

from cluster.base.structs import replace
from esnode.jobs.cluster.evacuation.speeds import speed_of
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.placement.learned_curves import LearnedCurves
from esnode.jobs.placement.rules.curves import MeasuredCurve
from esnode.jobs.placement.rules.decide import explain_places
from esnode.model.job_states import Phase
from esnode.model.readings.gpu import GpuIdentity, GpuReading
from esnode.model.readings.snapshot import GpuState, Snapshot
from tests.support.builders.placing_places import machine

SPEC = spec_of({"name": "train", "command": ["true"], "devices": {"gpu": 1}})
JOB = Job(id="a", epoch=1, phase=Phase.RUNNING, spec=SPEC, gpus=("GPU-1",))


def snapshot(draw, limit):
    reading = GpuReading(
        identity=GpuIdentity(uuid="GPU-1", index=0, name="H100", vendor="nvidia"),
        utilization_ratio=1.0,
        power_average_watts=draw,
        power_limit_enforced_watts=limit,
        power_limit_max_watts=700,
        throttle_reasons=("sw_power_cap",) if draw >= limit else (),
    )
    gpu = GpuState(uuid="GPU-1", is_up=True, reading=reading)
    return Snapshot(taken_at_seconds=0, sequence=0, gpus=(gpu,))


def test_the_uncapped_draw_refines_the_default_until_the_job_outgrows_it():
    curves, capped = LearnedCurves(), snapshot(350, 350)
    curves.observe(snapshot(240, 700), [JOB])
    assert speed_of(JOB, capped) < speed_of(JOB, capped, curves.curve_of(JOB)) == 1.0
    curves.observe(capped, [JOB])
    assert curves.curve_of(JOB) is None


def test_a_measured_curve_applies_to_later_runs_of_the_same_user():
    curves, rerun = LearnedCurves(), replace(JOB, id="b")

    def work_per_watt():
        rows = explain_places(curves.request_of(rerun), [machine("n1")], 0.0)
        return next(row.raw for row in rows if row.term == "work per watt")

    before = work_per_watt()
    curves.learn(JOB, MeasuredCurve(knee_ratio=0.6, points=((0.5, 0.9), (1.0, 1.0))))
    assert work_per_watt() > 1.5 * before
    assert speed_of(rerun, snapshot(400, 525), curves.curve_of(rerun)) == pytest.approx(0.95)
    assert curves.curve_of(replace(rerun, owner=Owner(uid=7, gid=7))) is None
