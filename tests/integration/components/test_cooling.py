"""When a simulated GPU overheats, the agent first lowers its power limit, and then evicts its job.

The agent remembers these steps if it crashes.
"""

import json
from dataclasses import replace
from pathlib import Path

import pytest
from trio.testing import MockClock

from esnode.control.audit import verify
from esnode.control.guardrails.rules import EVERYTHING
from esnode.control.guardrails.types import Mode
from esnode.model.readings.ignoring.entries import IgnoredConditions
from tests.support.harness.control.cooling_bench import MOVABLE, CoolingBench


@pytest.fixture
def bench(tmp_path: Path, mock_clock: MockClock) -> CoolingBench:
    return CoolingBench(tmp_path, mock_clock)


def watts_of(bench: CoolingBench, index: int) -> list[int]:
    return [watts for _, gpu, watts in bench.limits if gpu == index]


async def test_fan_failure_lowers_power_then_evicts_the_job_then_recovers(bench, mock_clock):
    async with bench.life():
        job = await bench.submit()
        hot = bench.on(job)
        await bench.run(60)
        bench.cool(hot, 0.1)

        await bench.run_until(lambda: job in bench.jobs.running() and bench.on(job) != hot)
        bench.cool(hot, 1.0)
        await bench.run_until(lambda: watts_of(bench, hot)[-1] == 700)
        await bench.run_until(lambda: not bench.life_now.heat.excluded_gpus())
        await bench.run(60)

    falls = watts_of(bench, hot)
    lowest = min(falls)
    assert lowest < 600
    assert falls == sorted(falls[: falls.index(lowest)], reverse=True) + sorted(
        falls[falls.index(lowest) :]
    )
    assert watts_of(bench, 1 - hot) == [700]
    assert [gpus for _, gpus in bench.jobs.starts] == [(bench.gpus[hot],), (bench.gpus[1 - hot],)]
    assert bench.rules_done() == ["no-new-work", "less-power", "drain", "stop"]
    results = {one.text("rule"): one.text("result") for one in bench.entries("after")}
    assert results == dict.fromkeys(bench.rules_done(), "done")
    assert verify(bench.folder / "control").broken == ""


async def test_thermal_limit_survives_an_agent_kill_and_is_later_restored(bench, mock_clock):
    async with bench.life():
        job = await bench.submit()
        hot = bench.on(job)
        bench.cool(hot, 0.1)
        await bench.run_until(lambda: "stop" in bench.rules_done())
    held = bench.requested_watts(hot)
    assert held < 700
    assert (bench.folder / "control" / "heat.json").stat().st_mode & 0o777 == 0o600

    bench.settling_seconds = 60.0
    async with bench.life() as life:
        await bench.run(30)
        assert bench.gpus[hot] in life.heat.excluded_gpus()
        assert bench.requested_watts(hot) == held
        bench.cool(hot, 1.0)

        await bench.run_until(lambda: bench.requested_watts(hot) == 700)
        await bench.run(60)

    assert [job for job, _ in bench.jobs.starts] == [job, job]
    assert bench.requested_watts(1 - hot) == 700


async def test_limit_lowered_while_agent_was_down_is_never_raised(bench, mock_clock):
    async with bench.life():
        job = await bench.submit()
        hot = bench.on(job)
        bench.cool(hot, 0.1)
        await bench.run_until(lambda: "stop" in bench.rules_done())
    lower = bench.requested_watts(hot) - 50
    bench.driver.set_power_limit(bench.driver.discover().gpus[hot], lower)
    began = bench.world.now_seconds

    bench.is_power_known = False  # the present limit might come from a rack's budget
    async with bench.life() as life:
        await bench.run(120)
        assert bench.requested_watts(hot) == lower

        life.power.deps.gate.open()
        await bench.run(60)
        bench.cool(hot, 1.0)
        await bench.run_until(lambda: not life.heat.excluded_gpus())
        await bench.run_until(lambda: not life.cooling.limits.claims)

    after = [watts for at, gpu, watts in bench.limits if gpu == hot and at > began]
    assert max(after) == after[-1] == lower


async def test_restore_returns_to_a_lower_original_limit(bench, mock_clock):
    bench.driver.set_power_limit(bench.driver.discover().gpus[0], 500)
    bench.driver.set_power_limit(bench.driver.discover().gpus[1], 500)
    async with bench.life():
        job = await bench.submit()
        hot = bench.on(job)
        bench.cool(hot, 0.1)
        await bench.run_until(lambda: "stop" in bench.rules_done())
        bench.cool(hot, 1.0)

        await bench.run_until(lambda: bench.requested_watts(hot) == 500)
        await bench.run(120)

    assert max(watts_of(bench, hot)) == 500
    assert {entry.text("result") for entry in bench.entries("after")} == {"done"}


@pytest.mark.parametrize(
    ("mode", "words"),
    [
        pytest.param(Mode.OBSERVE, {"would"}, id="observed"),
        pytest.param(Mode.OFF, set(), id="off"),
    ],
)
async def test_nonenforcing_mode_changes_nothing(tmp_path, mock_clock, mode, words):
    bench = CoolingBench(tmp_path, mock_clock, mode=mode)
    async with bench.life() as life:
        job = await bench.submit()
        hot = bench.on(job)
        bench.cool(hot, 0.1)

        await bench.run(90)
        planned = {one.word for one in life.executor.guardrails.recent_verdicts(life.executor.now)}

    assert watts_of(bench, hot) == [700]
    assert len(bench.jobs.starts) == 1
    assert {one.text("phase") for one in bench.entries()} == words
    assert planned == (words or {"off"})


async def test_pause_freezes_thermal_limits(bench, mock_clock):
    async with bench.life() as life:
        job = await bench.submit(replace(MOVABLE, is_preemptible=False))
        hot = bench.on(job)
        bench.cool(hot, 0.3)
        await bench.run_until(lambda: bench.requested_watts(hot) < 700)
        await life.executor.pause(EVERYTHING, reason="fans", by="root")
        held = bench.requested_watts(hot)

        await bench.run(60)
        bench.cool(hot, 1.0)
        await bench.run(120)
        assert bench.requested_watts(hot) == held

        await life.executor.resume(EVERYTHING, by="root")
        await bench.run_until(lambda: bench.requested_watts(hot) == 700)


async def test_nonpreemptible_job_stays_and_is_reported_once(bench, mock_clock):
    async with bench.life():
        job = await bench.submit(replace(MOVABLE, is_preemptible=False))
        hot = bench.on(job)
        bench.cool(hot, 0.1)
        await bench.run(180)

        assert bench.on(job) == hot

    reported = [line for line in bench.reported if "is not stopped" in line]
    assert len(reported) == 1
    assert "not preemptible" in reported[0]


@pytest.mark.parametrize(("is_preemptible", "pids"), [(False, ()), (True, (1,))])
async def test_unstoppable_job_gets_no_checkpoint_signal(bench, mock_clock, is_preemptible, pids):
    bench.jobs.exits_after_saving, bench.jobs.pids = True, pids
    async with bench.life():
        job = await bench.submit(replace(MOVABLE, is_preemptible=is_preemptible))
        bench.cool(bench.on(job), 0.1)
        await bench.run_until(lambda: any("is not stopped" in line for line in bench.reported), 120)
        await bench.run(3)

        assert len(bench.jobs.starts) == 1
        assert job in bench.jobs.running()
        assert bench.rules_done() == ["no-new-work", "less-power"]


async def test_job_with_a_protected_process_is_left_alone(bench, mock_clock):
    bench.jobs.pids = (1,)
    async with bench.life():
        job = await bench.submit()
        bench.cool(bench.on(job), 0.1)
        await bench.run(120)

        assert "stop" not in bench.rules_done()

    assert any("pid 1 is the init process" in line for line in bench.reported)


async def test_job_is_evicted_with_a_reason_when_limits_cannot_be_written(tmp_path, mock_clock):
    bench = CoolingBench(tmp_path, mock_clock, power_reason="power_control = observe")
    async with bench.life():
        job = await bench.submit()
        hot = bench.on(job)
        bench.cool(hot, 0.1)

        await bench.run_until(lambda: job in bench.jobs.running() and bench.on(job) != hot)

    assert watts_of(bench, hot) == [700]
    assert any(
        "cannot set a power limit: power_control = observe" in line for line in bench.reported
    )


async def test_exhausted_action_budget_switches_to_observe_with_an_alarm(tmp_path, mock_clock):
    bench = CoolingBench(tmp_path, mock_clock, thermal_per_hour=2)
    async with bench.life() as life:
        job = await bench.submit()
        hot = bench.on(job)
        bench.cool(hot, 0.1)
        await bench.run(120)

        assert life.executor.guardrails.mode("thermal") is Mode.OBSERVE
        assert len(bench.jobs.starts) == 1

    assert len(bench.rules_done()) == 2
    assert any("switched to observe mode" in line for line in bench.reported)


@pytest.mark.parametrize("content", ['{"schema": "esno', '{"schema": "other/1"}', "[]"])
async def test_torn_thermal_state_is_reported_once_and_set_aside(bench, mock_clock, content):
    (bench.folder / "control").mkdir()
    (bench.folder / "control" / "heat.json").write_text(content)
    bench.blind = {0, 1}
    async with bench.life() as life:
        await bench.run(5)
        assert (
            len([line for line in bench.reported if "cannot read the saved thermal state" in line])
            == 1
        )
        bench.blind = {1}
        await bench.run(5)

        assert life.heat.excluded_gpus() == {}
        job = await bench.submit()
        assert bench.on(job) == 0

    assert (bench.folder / "control" / "heat.json.unreadable").exists()


async def test_lost_gpu_keeps_its_thermal_limit_for_its_return(bench, mock_clock):
    async with bench.life():
        job = await bench.submit()
        hot = bench.on(job)
        bench.cool(hot, 0.1)
        await bench.run_until(lambda: "stop" in bench.rules_done())
    held = bench.requested_watts(hot)

    bench.blind = {hot}
    async with bench.life():
        await bench.run(60)

        kept = json.loads((bench.folder / "control" / "heat.json").read_text())["gpus"]

    assert [(one["ceiling_watts"], one["before_watts"]) for one in kept] == [(held, 700)]
    assert bench.requested_watts(hot) == held


async def test_limit_is_not_lowered_if_state_cannot_be_persisted(bench, mock_clock):
    async with bench.life():
        job = await bench.submit(replace(MOVABLE, is_preemptible=False))
        hot = bench.on(job)
        (bench.folder / "control" / "heat.json").mkdir()
        bench.cool(hot, 0.3)

        await bench.run(60)

    assert watts_of(bench, hot) == [700]
    failed = [one for one in bench.entries("after") if one.text("rule") == "less-power"]
    assert [one.text("result") for one in failed] == ["failed"] * len(failed)
    assert failed


async def test_lost_gpu_is_excluded_without_a_thermal_action(bench):
    async with bench.life() as life:
        await bench.run(3)
        bench.blind.add(0)
        await bench.run(bench.settings.stale_seconds + 3)

        assert list(life.heat.excluded_gpus()) == [bench.gpus[0]]
        assert not life.executor.guardrails.recent_verdicts(life.executor.now, age_seconds=60)
        assert bench.rules_done() == []


async def test_job_that_stays_on_an_ignored_hot_gpu_is_reported_once(bench):
    ignored = IgnoredConditions(entries=("overheating", "thermal_slowdown"))
    read = bench.snapshot
    bench.snapshot = lambda: replace(read(), ignored=ignored)

    def warnings():
        return [line for line in bench.reported if "is not stopped" in line]

    async with bench.life():
        job = await bench.submit(replace(MOVABLE, is_preemptible=False))
        bench.cool(bench.on(job), 0.1)
        await bench.run_until(warnings)
        await bench.run(30)

    assert len(warnings()) == len(set(warnings()))
