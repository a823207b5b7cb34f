"""Tests stored GPU usage across restarts and disk faults, and the limits on its size."""

import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest
import trio

from esnode.insights.accounting import recorder, store
from esnode.insights.accounting.meter import UsageMeter
from esnode.insights.accounting.store import FILE_NAME, HOURS_MAX, UsageStore
from esnode.insights.accounting.usage import Bucket, Consumer, Rates, Usage, UsageQuery
from esnode.jobs.inventory.scheduler_jobs import SchedulerJob, TrackedJob
from esnode.jobs.inventory.workloads import Workload
from esnode.model.readings.snapshot import NodePower, PowerState
from tests.support.fakes.failing_disk import fail_lookups
from tests.support.harness.control.usage import GPU, HOUR, START, UsageNode, slurm, stored_node


@pytest.fixture
def node(tmp_path, monkeypatch):
    node = UsageNode(tmp_path)
    node.jobs = (slurm("1"),)
    monkeypatch.setattr(recorder, "_LAST_WRITE_SECONDS", 60)
    monkeypatch.setattr(recorder, "unix_seconds", lambda: START + node.seconds)
    monkeypatch.setattr(recorder, "monotonic_seconds", lambda: node.seconds)
    return node


async def work(node, seconds=100):
    async with node.running():
        node.run_for(seconds, 500, *node.jobs)


async def joules(node):
    return (await node.report())["total"]["energy_kilowatt_hours"] * 3.6e6


@pytest.mark.parametrize("event", ["stop", "crash", "driver reload", "reboot"])
async def test_total_matches_the_counter_after_a_restart(node, event):
    await work(node)
    path = node.folder / FILE_NAME
    written = path.read_bytes()
    await work(node)
    if event == "crash":
        path.write_bytes(written)
    elif event != "stop":
        node.counter, node.boot = 0.0, event if event == "reboot" else node.boot
    node.step(4000 if event == "reboot" else 600, 500)  # a rebooted counter passes its old value
    await work(node)
    assert await joules(node) == pytest.approx(node.true_joules, rel=1e-4)
    kinds = {row["kind"] for row in (await node.report())["rows"]}
    assert kinds == ({"slurm", "unobserved"} if event == "reboot" else {"slurm"})


async def test_first_usage_is_written_within_seconds(node, monkeypatch):
    monkeypatch.setattr(recorder, "_CHECK_SECONDS", 0.01)
    monkeypatch.setattr(recorder, "_WRITE_SECONDS", 3600)
    node.jobs = ()
    async with node.running():
        node.run_for(3, 500)
        with trio.fail_after(60):
            while UsageStore(node.folder).position() is None:  # noqa: ASYNC110  # a file
                await trio.sleep(0.01)


async def test_report_is_incomplete_until_the_downtime_is_counted(node, monkeypatch):
    monkeypatch.setattr(recorder, "_START_SECONDS", 0)
    await work(node)
    is_waiting = trio.Event()

    async def wait_until_ready():
        is_waiting.set()
        await trio.sleep_forever()

    monkeypatch.setattr(node, "wait_until_ready", wait_until_ready)
    starting = recorder.UsageRecorder(node, UsageStore(node.folder))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(starting.run)
        await is_waiting.wait()
        page = await starting.page(UsageQuery())
        nursery.cancel_scope.cancel()

    assert "the agent is starting" in page.error


async def test_failing_disk_keeps_usage_in_memory_and_writes_it_later(node, monkeypatch):
    monkeypatch.setattr(recorder, "_CHECK_SECONDS", 0.01)
    node.folder /= "unmounted"
    async with node.running():
        node.run_for(100, 500, *node.jobs)
        with trio.fail_after(60):
            while not (error := (await node.report())["nodes"][0]["error"]):  # noqa: ASYNC110
                await trio.sleep(0.01)
        assert "new usage is only in memory: cannot write usage.sqlite3" in error
        assert await joules(node) == pytest.approx(50_000, rel=1e-4)
        node.folder.mkdir()
    await work(node, 0)
    assert await joules(node) == pytest.approx(50_000, rel=1e-4)
    assert (await node.report())["nodes"][0]["error"] is None


async def test_newer_format_is_reported_and_left_unchanged(node):
    path = node.folder / FILE_NAME
    with closing(sqlite3.connect(path)) as db:
        db.execute("PRAGMA user_version = 2")
    before = path.read_bytes()
    await work(node)
    assert "from a newer esnode" in (await node.report())["nodes"][0]["error"]
    assert path.read_bytes() == before


async def test_damaged_file_is_set_aside_and_recording_continues(node):
    (node.folder / FILE_NAME).write_bytes(b"x" * 5000)
    await work(node)
    assert "damaged" in (await node.report())["nodes"][0]["error"]
    assert (node.folder / f"{FILE_NAME}.damaged").stat().st_size == 5000
    assert await joules(node) == pytest.approx(50_000, rel=1e-4)


@pytest.mark.parametrize("damage", [bytes(4096), b"", None])
@pytest.mark.parametrize("is_queried", [False, True])
async def test_file_lost_while_running_is_reported_for_the_periods_it_touches(
    node, damage, is_queried
):
    path = node.folder / FILE_NAME
    await work(node)
    async with node.running():
        if damage is None:
            path.unlink()
        else:
            path.write_bytes(damage)
        node.run_for(100, 500, *node.jobs)
        if is_queried:
            assert "is lost" in (await node.report())["nodes"][0]["error"]
    (node.folder / f"{FILE_NAME}.damaged").unlink(missing_ok=True)
    await work(node, 3600)
    assert "usage before 2027-01-15T08:03:20Z is lost" in (await node.report())["nodes"][0]["error"]
    assert (await node.report(since=START + 3600))["nodes"][0]["error"] is None
    assert await joules(node) == pytest.approx(3700 * 500, rel=1e-4)


async def test_corrected_counter_adds_nothing_at_a_restart(node):
    async with node.running() as running:
        (gpu,) = (snapshot := node.step(1, 500, *node.jobs)).gpus
        reading = replace(gpu.reading, energy_joules_total=node.counter + 20_000)
        running.observe(replace(snapshot, gpus=(replace(gpu, reading=reading),)))
    node.counter += 20_000  # a counter jump, which the first agent had excluded
    node.step(100, 500)
    await work(node)
    assert await joules(node) == pytest.approx(node.true_joules, rel=1e-4)


async def test_counter_that_stalls_while_the_agent_is_down_leaves_energy_unknown(node):
    await work(node)
    node.seconds += 3600
    marks = (await node.recorder._load_marks()).copy()
    meter, snapshot = UsageMeter(marks), node.step(0, 500, *node.jobs)
    meter.observe(snapshot, node.workloads(snapshot), node.context())
    assert {usage.metered_seconds for usage in meter.pending.values()} == {0}


@pytest.mark.parametrize(("job_id", "name"), [("127", "0-prepare"), ("123_4", "train")])
async def test_job_has_one_row_before_during_and_after_its_listing(node, job_id, name):
    job = SchedulerJob(id=job_id, attempt="0", cgroup_id="127", name=name, user="ana")
    listed = Workload(
        kind="slurm", id=job_id, name=job_id, gpus=(GPU,), labels={}, tracked=TrackedJob(job=job)
    )
    node.jobs = (slurm("127", user="1001"),)
    await work(node)
    async with node.running():
        node.run_for(100, 500, *node.jobs)
        node.workloads = lambda snapshot: [listed]
        node.run_for(100, 500, *node.jobs)
        del node.workloads
        node.run_for(100, 500, *node.jobs)
    (row,) = (await node.report(job=name))["rows"]
    assert (row["id"], row["user"]) == (job_id, "ana")
    assert row["energy_kilowatt_hours"] * 3.6e6 == pytest.approx(node.true_joules, rel=1e-4)


async def test_whole_node_energy_is_reported_beside_the_gpus(node):
    meter = NodePower(power_watts=1000, source="dcmi", is_estimated=False, age_seconds=0)
    for _ in range(2):
        async with node.running() as running:
            for joules_total in (0.0, 1.8e6):
                power = PowerState(node=meter, node_energy_joules_total=joules_total)
                running.observe(replace(node.step(1, 500), power=power))
            unwritten = (await node.report())["nodes"]
    assert unwritten == (await node.report())["nodes"]
    assert (unwritten[0]["node_kilowatt_hours"], unwritten[0]["is_node_estimated"]) == (1, False)


@pytest.mark.parametrize("earlier", [Rates(None, "EUR"), Rates(9.0, "USD")])
@pytest.mark.parametrize("is_written", [False, True])
async def test_energy_without_a_rate_in_this_currency_gets_the_present_rate(
    node, earlier, is_written
):
    node.configured = earlier
    async with node.running():
        node.run_for(7200, 500, *node.jobs)
        node.configured = Rates(0.25, "EUR", 400)
        total = (await node.report())["total"]
    total = (await node.report())["total"] if is_written else total
    assert (total["cost"], total["currency"], total["carbon_kilograms"]) == (0.25, "EUR", 0.4)


def test_retention_counts_recorded_hours_and_ignores_a_wrong_clock(tmp_path):
    stored_node(tmp_path / "n", 1, HOURS_MAX + 10)
    usage = UsageStore(tmp_path / "n")
    assert usage.page(UsageQuery(), "").first_hour == HOUR + 10
    usage.add({Bucket(2 * HOUR, Consumer("idle"), ""): Usage(1)}, b"")
    assert usage.page(UsageQuery(), "").first_hour == HOUR + 11


def test_size_bound_deletes_the_oldest_hours(tmp_path):
    usage = UsageStore(tmp_path, bytes_max=200_000)
    for hour in range(60):
        rows = (Bucket(HOUR + hour, Consumer("slurm", f"{hour}-{n}"), "") for n in range(200))
        usage.add(dict.fromkeys(rows, Usage(1.5, 1.5, 1.5)), b"")
    assert (tmp_path / store.FILE_NAME).stat().st_size <= 200_000
    assert HOUR < usage.page(UsageQuery(), "").first_hour < HOUR + 59


async def test_a_file_that_cannot_be_examined_is_an_error_and_not_empty(node, monkeypatch):
    await work(node)
    fail_lookups(monkeypatch, node.folder / FILE_NAME)

    with pytest.raises(store.StoreError, match="Input/output error"):
        UsageStore(node.folder).position()
