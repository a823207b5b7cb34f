"""Fans fail and are repaired repeatedly on a busy simulated machine.

GPU limits must not change too often, and no job may be stopped again and again.
"""

import random
from dataclasses import replace

import pytest

from esnode.control.audit import verify
from esnode.control.guardrails.types import THERMAL
from tests.support.harness.control.cooling_bench import MOVABLE, CoolingBench
from tests.support.harness.slow_cases import seeds

CHANGES_PER_HOUR_MAX = 100
"""The most changes of one GPU's limit in an hour. Thermal control steps down every 30 s."""
SECONDS_BETWEEN_STOPS = THERMAL.cooldown_seconds
"""The shortest time between two stops of one job, however many fans fail."""
HOUR_SECONDS = 3600.0


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, first=0))
async def test_jobs_and_power_recover_after_fan_failures(tmp_path, mock_clock, seed: int) -> None:
    rng = random.Random(seed)
    bench = CoolingBench(tmp_path, mock_clock, spec="h100x4")
    async with bench.life():
        names = ("a", "b", "c")
        jobs = [await bench.submit(replace(MOVABLE, name=name)) for name in names]
        for _ in range(8):
            bench.cool(rng.randrange(4), rng.choice((0.1, 0.3, 0.6, 1.0)))
            await bench.run(rng.uniform(20.0, 120.0))
        stormy_seconds = bench.world.now_seconds - 1000.0
        for index in range(4):
            bench.cool(index, 1.0)

        await bench.run_until(lambda: len(bench.jobs.running()) == 3)
        await bench.run_until(
            lambda: all(bench.requested_watts(index) == 700 for index in range(4))
        )

        assert sorted(bench.jobs.running()) == sorted(jobs)

    hours = max(1.0, stormy_seconds / HOUR_SECONDS)
    for index in range(4):
        changes = sum(gpu == index for _, gpu, _ in bench.limits)
        assert changes <= CHANGES_PER_HOUR_MAX * hours
    for job in jobs:
        starts = sum(one == job for one, _ in bench.jobs.starts)
        assert starts <= 2 + stormy_seconds / SECONDS_BETWEEN_STOPS
    assert verify(bench.folder / "control").broken == ""
    befores = [one.text("id") for one in bench.entries("before")]
    assert len(befores) == len(set(befores)) <= 60
