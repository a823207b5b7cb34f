"""The agent counts a training job's steps to measure its speed.

From that, it learns how the speed depends on power, detects slowdowns, and finds the most efficient
power limit.
"""

from types import SimpleNamespace

import msgspec
import pytest

from cluster.base.structs import replace
from esnode.control.policy.model import OptimizePower
from esnode.control.policy.throughput import sample_of
from esnode.control.policy.tuner import Tuner
from esnode.insights.accounting.report import build_report
from esnode.insights.accounting.usage import UsagePage, UsageQuery, UsageRow
from esnode.jobs.cluster.queries.gpu_listing import gpu_state
from esnode.jobs.hook.esnode_hook.step_clock import StepClock
from esnode.jobs.hook.step_reports import StepReport
from esnode.jobs.inventory.current import Inventory
from esnode.jobs.inventory.pace_sources import HookSource
from esnode.jobs.inventory.pace_tracker import PaceTracker
from esnode.jobs.inventory.workloads import Workload
from esnode.jobs.placement.measured_runs import MeasuredRun
from esnode.model.interpolation import interpolate
from esnode.model.readings.app import AppReading, TokenCount
from esnode.model.readings.gpu import GpuProcess
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.model.speed_curves import DEFAULT
from esnode.views.text.jobs.table import speed_notes
from tests.support.harness.training.paced_nodes import DRAW_WATTS, JOB, PacedNode, gpu_at


def measured_node(step_seconds=0.5):
    node = PacedNode(step_seconds)
    node.run(120 + int(30 * step_seconds))
    node.run(60 + int(30 * step_seconds), 400)
    return node


def test_rate_leaves_out_pauses_and_remaining_time_includes_them():
    node = PacedNode()
    node.run(665)

    training = node.row.training

    assert training.step == node.clock.totals.steps
    assert training.steps_per_second == pytest.approx(2, rel=0.03)
    assert training.joules_per_step == pytest.approx(DRAW_WATTS / 2, rel=0.03)
    assert training.remaining_seconds == pytest.approx(0.6 * (100_000 - training.step), rel=0.04)
    assert not node.analyzer.incidents


def test_rate_is_unknown_during_warm_up():
    node = PacedNode()
    node.run(62)

    assert node.row.training.steps_per_second is None


def test_frequent_waits_for_data_are_part_of_the_steps():
    clock = StepClock()
    for step in range(4000):
        clock.add(0.1 * step + 2 * (step // 8))

    assert clock.totals.steady_seconds / clock.totals.steady_steps == pytest.approx(0.35, rel=0.02)


def test_speed_is_assumed_from_the_seen_draw_until_measured():
    node = PacedNode()
    node.run(100)
    node.run(3, 400)

    (reported,) = node.usage.speeds.values()

    assert reported.ratio == pytest.approx(interpolate(DEFAULT, 400 / DRAW_WATTS))
    assert node.row.speed_percent == round(100 * reported.ratio)
    assert not node.row.is_speed_measured


@pytest.mark.parametrize("step_seconds", [0.02, 0.5, 3, 20])
def test_jobs_and_report_show_the_measured_speed(step_seconds):
    node = measured_node(step_seconds)

    (reported,) = node.usage.speeds.values()

    assert node.row.is_speed_measured
    assert node.row.speed_percent == round(100 * reported.ratio) == pytest.approx(90, abs=3)


@pytest.mark.parametrize(("seconds", "is_measured"), [(0, False), (600, True)])
def test_whole_run_is_measured_once_little_of_it_was_assumed(seconds, is_measured):
    node = measured_node()
    node.run(seconds, 400)
    rows = [UsageRow(bucket.consumer, usage) for bucket, usage in node.usage.pending.items()]

    report = build_report(UsageQuery(), [("n1", "r1", UsagePage(rows=rows))], {}, node.now)

    assert report["rows"][0]["is_slowdown_measured"] == is_measured


def test_measured_slowdown_needs_no_throttle_reason():
    node = PacedNode()
    node.run(120)
    node.run(60, 400, reasons=())

    assert node.row.speed_percent == pytest.approx(90, abs=2)


@pytest.mark.parametrize("limit", [300, 500])
def test_speed_at_a_new_limit_is_an_estimate(limit):
    node = measured_node()
    node.run(2, limit)

    assert not node.row.is_speed_measured


def test_job_that_never_ran_uncapped_is_not_called_measured():
    node = PacedNode()
    node.run(120, 500)
    node.run(60, 400)

    assert not node.row.is_speed_measured
    assert node.row.is_demand_assumed


def test_heat_does_not_enter_the_curve():
    node = measured_node()
    node.step_seconds *= 2
    node.run(100, 400, reasons=("sw_power_cap", "sw_thermal_slowdown"))
    node.step_seconds /= 2
    node.run(2, 400)

    assert node.row.is_speed_measured
    assert node.row.speed_percent == pytest.approx(90, abs=2)


def test_changed_work_is_not_blamed_on_the_limit():
    node = measured_node()
    node.step_seconds *= 2
    node.run(200, 400)

    assert node.row.speed_percent == pytest.approx(90, abs=2)
    assert not node.row.is_speed_measured


def test_curve_survives_a_restart_and_is_an_estimate_for_the_next_run():
    node = measured_node()
    stored = msgspec.json.encode(node.curves.runs.records)
    node.curves.runs.records = msgspec.json.decode(stored, type=dict[str, MeasuredRun])
    node.tracker = PaceTracker()
    node.run(60, 400)
    assert node.row.is_speed_measured

    node.start(replace(JOB, id=JOB.id[:-1] + "a"))
    node.run(120, 400)

    assert node.row.speed_percent == pytest.approx(90, abs=2)
    assert not node.row.is_speed_measured


def test_fall_in_steps_starts_an_incident_that_ends_with_it():
    node = PacedNode()
    node.run(200)
    node.step_seconds *= 1.5
    node.run(90)
    (incident,) = node.analyzer.incidents
    assert incident.symptom.endswith("steps/s")

    node.step_seconds /= 1.5
    node.run(60)

    assert incident.ended_ms is not None


def test_overdue_step_shows_its_age_and_a_stall_hides_the_speed():
    node = PacedNode()
    node.run(100)
    assert node.row.training.last_step_age_seconds is None

    node.run(46, is_hanging=True)
    (note,) = speed_notes([{"name": "train", "training": node.row.training._asdict()}])
    assert note.startswith("train: last step 46 s ago")

    node.run(100, is_hanging=True)
    assert node.row.speed_percent is None


def test_stall_is_shown_until_a_pause_of_that_length_has_ended():
    node = PacedNode()
    node.run(100)
    node.run(200, is_hanging=True)
    training = node.row.training
    assert (training.is_busy, training.remaining_seconds) == (True, None)
    assert training.stalled_seconds == pytest.approx(200, abs=1)

    node.run(30)
    node.run(200, is_hanging=True)

    assert node.row.training.stalled_seconds is None


def test_optimizer_settles_despite_evaluations_and_releases_a_stalled_job():
    node = PacedNode()
    tuner = Tuner(OptimizePower(max_slowdown_ratio=0.05, window_seconds=30, floor_watts=0))

    def limit_after(seconds, **state):
        for _ in range(seconds):
            node.run(1, tuner.limit_watts or 700, **state)
            tuner.observe(sample_of(node.workload, node.snapshot))
        return tuner.limit_watts

    assert limit_after(1800) == 490
    assert limit_after(200, is_hanging=True) == 490
    assert limit_after(100, is_hanging=True) is None


def test_count_continues_across_exiting_and_restarted_processes():
    source = HookSource()
    rounds = ({1: 5, 2: 5}, {1: 9, 2: 9}, {2: 12}, {3: 2})

    totals = [
        source.merge({pid: StepReport(steps=steps) for pid, steps in counts.items()}).steps
        for counts in rounds
    ]

    assert totals == [5, 9, 12, 14]


def snapshot_of(reading, now=0):
    gpus = (GpuState(uuid="GPU-1", is_up=True, reading=reading),)
    source = SimpleNamespace(target="url", last_success_at_seconds=now)
    return Snapshot(taken_at_seconds=now, sequence=now, gpus=gpus, sources=(source,))


def test_outside_process_on_the_gpu_cannot_report_for_a_job():
    outside = GpuProcess(pid=7, kind="compute", name="python", memory_used_bytes=1)
    inventory = Inventory(lambda: (JOB,), lambda job: (5,))

    (workload,) = inventory.workloads(snapshot_of(replace(gpu_at(700), processes=(outside,))))

    assert inventory.reporting_pids(workload) == [5]


def pace_of_pod(app_at):
    tracker = PaceTracker()
    for now in range(300):
        pod = Workload(
            kind="kubernetes", id="a/b", name="b", gpus=("GPU-1",), labels={}, app=app_at(now)
        )
        paces = tracker.observe(snapshot_of(gpu_at(700), now), [pod], {})
    return paces[pod.key]


def test_pod_counts_steps_at_its_metrics_url():
    pace = pace_of_pod(
        lambda now: AppReading(endpoint="url", engine="generic", progress_total=now // 1.3)
    )

    assert pace.training.steps_per_second == pytest.approx(1 / 1.3, rel=0.03)


@pytest.mark.parametrize(("waiting", "rates"), [(0, []), (3, [900])])
def test_server_is_measured_only_while_requests_wait(waiting, rates):
    def app_at(now):
        tokens = (TokenCount(model="m", kind="generation", tokens_total=900 * now),)
        return AppReading(endpoint="url", engine="vllm", tokens=tokens, requests_waiting=waiting)

    pace = pace_of_pod(app_at)

    assert [level.per_second for level in pace.levels] == rates
    assert pace.training is None


def test_gpu_at_its_default_limit_is_not_capped():
    reading = replace(gpu_at(450), power_limit_default_watts=450)

    assert gpu_state(reading, has_jobs=True) == "busy"
