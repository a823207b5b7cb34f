"""GPUs that jobs hold but do not use."""

from dataclasses import replace

import pytest

from esnode.insights.accounting.meter import UsageMeter
from esnode.insights.accounting.report import build_report
from esnode.insights.accounting.usage import Consumer, Usage, UsagePage, UsageQuery, UsageRow
from esnode.jobs.cluster.queries.listing_wire import ListedJob
from esnode.jobs.inventory.pace import Training
from esnode.jobs.inventory.unused import Unused, UnusedGpus
from esnode.views.text.usage import figure_cells, unused_hours_text
from tests.support.builders.calls import decode_job_list, encode_job_list
from tests.support.harness.control.usage import HOUR, START, UsageNode, pod, slurm

BUSY_WATTS, IDLE_WATTS = 600, 80


class Bench(UsageNode):
    def __init__(self):
        super().__init__()
        self.meter, self.unused = UsageMeter(), UnusedGpus()
        self.run(1, IDLE_WATTS, step=0)

    def run(self, count, watts, *jobs, step=1, is_utilization_known=True, limit=700.0):
        """Run `count` steps at this GPU draw, and return what esnode then reports about the first
        job's GPU use.
        """
        for _ in range(count):
            snapshot = self.step(step, watts, *jobs, limit=limit)
            if not is_utilization_known:
                (gpu,) = snapshot.gpus
                gpu = replace(gpu, reading=replace(gpu.reading, utilization_ratio=None))
                snapshot = replace(snapshot, gpus=(gpu,))
            workloads = self.workloads(snapshot)
            self.meter.observe(snapshot, workloads, self.context())
            self.unused.observe(snapshot, workloads)
        return self.unused.of(workloads[0]) if workloads else None

    def report(self, *more_rows, by="job"):
        rows = [UsageRow(bucket.consumer, usage) for bucket, usage in self.meter.pending.items()]
        page = UsagePage(rows=[*rows, *more_rows])
        return build_report(UsageQuery(by=by), [("n1", "r01", page)], {}, START + self.seconds)

    def unused_seconds(self):
        hours = {row["name"]: row["unused_gpu_hours"] for row in self.report()["rows"]}
        return {name: value and round(3600 * value) for name, value in hours.items() if name}


@pytest.mark.parametrize(("busy_seconds", "has_slowdown"), [(2, False), (60, True)])
def test_job_that_was_capped_only_as_it_started_has_no_slowdown(busy_seconds, has_slowdown):
    bench = Bench()
    bench.run(busy_seconds, 300, slurm("notebook"), limit=300.0)
    bench.run(100, IDLE_WATTS, slurm("notebook"), limit=300.0)

    (row,) = (row for row in bench.report()["rows"] if row["name"] == "notebook")

    assert (row["slowdown_ratio"] is not None) == has_slowdown


@pytest.mark.parametrize("step", [1, 5])
def test_only_the_job_that_stops_for_a_minute_is_charged_and_rows_still_add_up(step):
    bench = Bench()
    for name, pause_seconds in {"works": 0, "pauses": 25, "stops": 100}.items():
        bench.run(60 // step, BUSY_WATTS, slurm(name), step=step)
        bench.run(
            pause_seconds // step or 1,
            IDLE_WATTS if pause_seconds else BUSY_WATTS,
            slurm(name),
            step=step,
        )
        bench.run(60 // step, BUSY_WATTS, slurm(name), step=step)

    total = bench.report()["total"]
    assert bench.unused_seconds() == {"works": 0, "pauses": 0, "stops": 100 - step}
    assert total["unused_kilowatt_hours"] * 3.6e6 == pytest.approx(IDLE_WATTS * (100 - step), abs=1)
    assert total["energy_kilowatt_hours"] * 3.6e6 == pytest.approx(bench.true_joules, abs=1)
    assert total["idle_gpu_hours"] == 0


def test_short_pauses_never_add_up():
    bench = Bench()
    for _ in range(5):
        assert bench.run(59, IDLE_WATTS, slurm("1")) == Unused(0, 0)
        bench.run(1, BUSY_WATTS, slurm("1"))

    assert bench.unused_seconds() == {"1": 0}


def test_pod_without_a_process_counts_from_its_own_start():
    bench = Bench()
    bench.run(300, IDLE_WATTS)
    bench.run(50, IDLE_WATTS, slurm("before"))

    assert bench.run(60, IDLE_WATTS, pod("a")) == Unused(0, 0)
    assert bench.run(1, IDLE_WATTS, pod("a")) == Unused(1, 60)
    assert bench.unused_seconds() == {"before": 0, "ml/a": 60}


def test_pause_across_an_hour_is_charged_to_both_hours():
    bench = Bench()
    bench.run(119, BUSY_WATTS, slurm("1"), step=30)
    bench.run(70, IDLE_WATTS, slurm("1"))

    hours = {
        bucket.hour - HOUR: usage.unused_seconds
        for bucket, usage in bench.meter.pending.items()
        if bucket.consumer.id
    }
    assert hours == {0: pytest.approx(29), 1: pytest.approx(40)}


@pytest.mark.parametrize("by", ["job", "user", "node"])
def test_unknown_utilization_is_not_zero_even_beside_idle_time(by):
    bench = Bench()
    bench.run(100, IDLE_WATTS)

    assert bench.run(100, IDLE_WATTS, slurm("mig"), is_utilization_known=False) is None
    report = bench.report(by=by)
    held = [row for row in report["rows"] if row["kind"] != "idle"]
    assert [row["unused_gpu_hours"] for row in (*held, report["total"])] == [None, None]
    assert report["total"]["unused_kilowatt_hours"] is None


def test_older_records_are_unknown_and_make_a_sum_a_lower_bound():
    bench = Bench()
    bench.run(361, IDLE_WATTS, slurm("new"))

    report = bench.report(UsageRow(Consumer("slurm", "old", "old"), Usage(gpu_seconds=3600)))

    cells = {row["name"]: unused_hours_text(row) for row in report["rows"] if row["name"]}
    assert cells == {"new": "0.10", "old": "-"}
    assert unused_hours_text(report["total"]) == ">=0.10"
    assert report["total"]["use_unknown_gpu_hours"] == 1


def test_sums_that_omit_a_gap_are_marked_as_lower_bounds():
    bench = Bench()
    bench.run(100, IDLE_WATTS)
    bench.run(361, 400, slurm("1"), limit=400.0)
    assert not any(">=" in cell for cell in figure_cells(bench.report()["total"]).values())

    gap = UsageRow(Consumer("slurm", "1", "1"), Usage(gpu_seconds=3600))
    total = bench.report(gap)["total"]

    cells = figure_cells(total)
    assert (cells["KWH"], cells["CAPPED H"]) == (">=0.04", ">=0.10")
    assert total["capped_unknown_gpu_hours"] == 1


def test_gap_in_the_readings_is_not_charged():
    bench = Bench()
    bench.run(101, IDLE_WATTS, slurm("1"))
    bench.run(1, IDLE_WATTS, slurm("1"), step=5000)

    assert bench.unused_seconds() == {"1": 100}


@pytest.mark.parametrize(
    "more",
    [
        {},
        {"scheduler": "slurm", "job": "7"},
        {"speed_percent": 63, "is_speed_measured": True, "has_own_limit": False},
        {"training": Training(5, 9, 1.5, 2.0, 3, None, True, 4)},
    ],
)
def test_unused_time_and_limit_source_reach_peers_beside_any_other_fields(more):
    fields = {
        "job": "01mb2r5r6kngp8hxd16qmsw9fc",
        "epoch": 1,
        "phase": "running",
        "state": "running",
        "name": "train",
        "user": "ada",
        "priority": 4,
        "gpu_count": 2,
        "submitted_unix_seconds": 1,
        "started_unix_seconds": 2,
        "ended_unix_seconds": None,
        "why": "",
    }
    older = ListedJob(**fields | more)
    newer = replace(older, limited_by="rack", unused_gpu_count=1, unused_seconds=90)

    for job in (older, newer):
        assert decode_job_list(encode_job_list([job], 0)) == ([job], 0)
