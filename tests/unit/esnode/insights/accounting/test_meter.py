"""Tests how a GPU's time and energy are charged to the jobs that used it."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.insights.accounting.meter import UsageMeter
from esnode.insights.accounting.usage import Rates, Usage
from esnode.jobs.placement.rules.curves import replay_curve
from esnode.model.readings.gpu import GpuProcess
from esnode.model.readings.gpu_detail import ComputeInstance, GpuDetail, GpuInstance
from esnode.model.readings.snapshot import GpuJob
from tests.support.builders import gpu_machines, job_backups
from tests.support.harness.control.usage import GPU, HOUR, START, UsageNode, pod, slurm


class Bench(UsageNode):
    def __init__(self, **context):
        super().__init__()
        self.meter, self.more_context = UsageMeter(), context
        self.run(1, 0, step=0)

    def run(self, count, watts, *jobs, step=1, **gpu):
        for _ in range(count):
            snapshot = self.step(step, watts, *jobs, **gpu)
            self.meter.observe(snapshot, self.workloads(snapshot), self.context())

    def of(self, name=None):
        total = Usage()
        for bucket, usage in self.meter.pending.items():
            if name in (None, bucket.consumer.id or bucket.consumer.kind):
                total.add(usage)
        return total


@given(
    st.lists(
        st.tuples(
            st.integers(1, 5),
            st.integers(60, 700),
            st.sets(st.sampled_from([slurm("1"), slurm("2"), pod("a")])),
            st.sampled_from(["", "", "reset", "glitch", "restart"]),
        ),
        min_size=1,
    )
)
def test_consumers_add_up_to_the_counter_across_resets_and_restarts(phases):
    bench = Bench()
    for count, watts, jobs, event in phases:
        if event == "restart":
            bench.step(5000, watts)
        elif event:
            bench.counter = 0.0 if event == "reset" else bench.counter + 1e12
        bench.run(count, watts, *jobs, step=5)
    assert bench.of().joules == pytest.approx(bench.true_joules, rel=0.01)
    assert bench.of().gpu_seconds == pytest.approx(bench.seconds)


def test_exclusive_job_gets_measured_energy_and_the_rest_is_idle():
    bench = Bench()
    bench.run(10, 70)
    bench.run(100, 500, slurm("1"))
    bench.run(2, 500)  # readings lag behind the exit
    bench.run(11, 70)
    assert (bench.of("1").joules, bench.of("1").estimated_joules) == (102 * 500 + 70, 0)
    assert bench.of("idle").joules == 20 * 70
    assert bench.of("unmanaged") == Usage()


def test_capped_time_is_known_until_a_short_jobs_end():
    bench = Bench()
    bench.run(10, 500, slurm("1"))
    bench.run(2, 500)  # readings lag behind the exit
    bench.run(3, 70)
    assert bench.of("1").limit_known_seconds == bench.of("1").gpu_seconds == 13


def test_shared_gpu_is_split_equally_and_marked_estimated():
    bench = Bench()
    bench.run(10, 400, pod("a"), pod("b"), GpuJob(uuid=GPU, kind="systemd", job_id="dcgm"))
    for name in ("ml/a", "ml/b"):
        usage = bench.of(name)
        assert (usage.gpu_seconds, usage.joules, usage.estimated_joules) == (5, 2000, 2000)
    assert {bucket.consumer.user for bucket in bench.meter.pending} == {"ml"}


def test_mig_gpu_is_split_by_instance_size():
    computes = [
        ComputeInstance(compute_instance=0, uuid=f"MIG-{n}", profile="", multiprocessor_count=size)
        for n, size in enumerate((60, 20, 20))
    ]
    instances = (GpuInstance(gpu_instance=0, profile="", compute_instances=(c,)) for c in computes)
    bench, detail = Bench(), GpuDetail(uuid=GPU, instances=tuple(instances))
    bench.run(10, 400, pod("a", mig_uuid="MIG-0"), pod("b", mig_uuid="MIG-1"), detail=detail)
    found = [(one.gpu_seconds, one.estimated_joules) for one in map(bench.of, ("ml/a", "ml/b"))]
    assert found == [pytest.approx((6, 3000)), pytest.approx((2, 1000))]
    assert (bench.of("idle").gpu_seconds, bench.of("idle").joules) == pytest.approx((2, 0))


@pytest.mark.parametrize(("job", "charged"), [("1", "1"), ("2", "unobserved")])
def test_gap_is_charged_to_a_job_only_if_it_ran_before_and_after(job, charged):
    bench = Bench()
    bench.run(1, 0, slurm("1"))
    bench.run(1, 500, slurm(job), step=7200)
    assert bench.of(charged).joules == pytest.approx(500 * 7200)
    assert {bucket.hour - HOUR for bucket in bench.meter.pending} == {0, 1, 2}


@pytest.mark.parametrize(("watts", "charged"), [(70, "idle"), (400, "unobserved")])
def test_gap_between_idle_readings_is_idle_only_if_the_energy_fits(watts, charged):
    bench = Bench()
    bench.step(600, watts)
    bench.run(1, 70)
    assert bench.of(charged).joules == pytest.approx(600 * watts + 70)


@pytest.mark.parametrize(("gpus", "held_seconds"), [((GPU,), 4000), (("GPU-other",), 0)])
def test_job_that_exited_during_a_gap_is_charged_its_time_but_no_guessed_energy(gpus, held_seconds):
    times = {"started_unix_seconds": START + 10, "exited_unix_seconds": START + 4010}
    job = job_backups.stopped(gpus=gpus, **times)
    bench = Bench(known_jobs=lambda: [job])
    bench.configured = Rates(None, "USD", None, 3.6)
    bench.step(7199, 400)
    bench.run(1, 70)

    usage = bench.of(job.id)
    assert (usage.gpu_seconds, usage.charge) == pytest.approx((held_seconds, held_seconds / 1000))
    assert usage.metered_seconds == 0
    assert bench.of("unobserved").gpu_seconds == pytest.approx(7200 - held_seconds)
    assert bench.of().metered_seconds == pytest.approx(7200)


def test_gap_without_a_counter_has_unknown_energy():
    bench = Bench()
    bench.run(1, 70, step=600, source="integrated")
    assert (bench.of().gpu_seconds, bench.of().metered_seconds) == (600, 0)


def test_cost_uses_the_rate_at_the_time_of_use():
    bench = Bench()
    for price in (0.1, 0.3):
        bench.configured = Rates(price, "USD", 400)
        bench.run(720, 500, slurm("1"), step=10)
    assert (bench.of().cost, bench.of().carbon_grams) == pytest.approx((0.4, 800))


@pytest.mark.parametrize(("static_watts", "sign"), [(300, 1), (400, 0), (500, -1)])
def test_gain_compares_the_limit_with_the_static_cap(static_watts, sign):
    bench = Bench(static_position=(static_watts - 200) / 500)
    bench.run(100, 400, slurm("1"), limit=400)
    usage, speed = bench.of("1"), replay_curve(None).work_ratio
    assert (usage.capped_seconds, usage.work) == pytest.approx((100, 100 * speed(4 / 7)))
    assert usage.static_work == pytest.approx(100 * speed(static_watts / 700))
    assert (usage.gained_work > 0) - (usage.gained_work < 0) == sign


def test_job_below_both_limits_is_neither_slowed_nor_gains():
    bench = Bench(static_position=0.4)
    bench.run(100, 300, slurm("1"), limit=600)
    usage = bench.of("1")
    assert (usage.capped_seconds, usage.work, usage.gained_work) == (0, 100, 0)


def test_policy_limit_saves_energy_and_is_no_loss_against_static_caps():
    bench = Bench(static_position=0.9, limit_source=lambda uuid: "policy")
    bench.run(1, 600, slurm("1"))
    bench.run(100, 400, slurm("1"), limit=400)
    speed = replay_curve(6 / 7).work_ratio(4 / 7)
    assert bench.of("1").saved_joules == pytest.approx(100 * (600 * speed - 400))
    assert bench.of("1").gained_work == 0


def test_optimizer_savings_are_counted_once():
    bench = Bench()
    for total in (100.0, 100.0, 250.0):
        bench.more_context = {"optimizer_joules": {("slurm", "1"): total}}
        bench.run(1, 400, slurm("1"))
    assert bench.of("1").saved_joules == 250


def test_processes_outside_any_job_are_charged_to_their_users():
    gpus = [
        gpu_machines.gpu(
            index,
            processes=(
                GpuProcess(
                    pid=index + 7, kind="compute", name="python", memory_used_bytes=2**33, user=user
                ),
            ),
        )
        for index, user in enumerate(("1001", "1001", "1002"))
    ]
    node, meter = UsageNode(), UsageMeter()
    for seconds in 100.0, 101.0:
        snapshot = replace(gpu_machines.machine(*gpus), taken_at_seconds=seconds)
        meter.observe(snapshot, node.workloads(snapshot), node.context())

    charged = {bucket.consumer.user: usage.gpu_seconds for bucket, usage in meter.pending.items()}
    assert charged == pytest.approx({"1001": 2, "1002": 1})


@pytest.mark.parametrize("demands", [(690, 560), (560, 690)])
def test_speed_follows_from_the_mean_uncapped_draw_of_a_jobs_gpus(demands):
    bench = Bench()

    def observe(limit):
        snapshot = bench.step(1, min(limit, demands[0]), slurm("1"), limit=limit)
        (workload,) = bench.workloads(snapshot)
        (first,) = snapshot.gpus
        second = bench.step(0, min(limit, demands[1]), slurm("1"), limit=limit).gpus[0].reading
        second = replace(second, identity=replace(second.identity, uuid="second", index=1))
        gpus = first, replace(first, uuid="second", reading=second)
        workloads = [replace(workload, gpus=(GPU, "second"))]
        bench.meter.observe(replace(snapshot, gpus=gpus), workloads, bench.context())

    observe(700)
    observe(400)

    (speed,) = bench.meter.speeds.values()
    assert speed.ratio == pytest.approx(replay_curve(625 / 700).work_ratio(4 / 7))
