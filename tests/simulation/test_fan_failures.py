"""Dying and mended fans over a machine with work on it: bounded changes, and nobody starves."""

import random
from dataclasses import replace

import pytest

from esnode.control.audit import verify
from esnode.control.guardrails.types import THERMAL
from tests.support.harness.cooling_halls import MOVABLE, CoolingHall
from tests.support.harness.later import later

CHANGES_PER_HOUR_MAX = 100
"""Of one GPU's limit: a step each 30 s down from the care's own figures, and the way back."""
SECONDS_BETWEEN_STOPS = THERMAL.cooldown_seconds
"""Of one job, however many fans die under it."""
HOUR_SECONDS = 3600.0


@pytest.mark.parametrize("seed", [0, 1, *later(range(2, 8))])
async def test_jobs_and_power_recover_after_fan_failures(tmp_path, mock_clock, seed: int) -> None:
    rng = random.Random(seed)
    hall = CoolingHall(tmp_path, mock_clock, spec="h100x4")
    async with hall.life():
        names = ("a", "b", "c")
        jobs = [await hall.submit(replace(MOVABLE, name=name)) for name in names]
        for _ in range(8):
            hall.cool(rng.randrange(4), rng.choice((0.1, 0.3, 0.6, 1.0)))
            await hall.run(rng.uniform(20.0, 120.0))
        stormy_seconds = hall.world.now_seconds - 1000.0
        for index in range(4):
            hall.cool(index, 1.0)

        await hall.run_until(lambda: len(hall.jobs.running()) == 3)
        await hall.run_until(lambda: all(hall.requested_watts(index) == 700 for index in range(4)))

        assert sorted(hall.jobs.running()) == sorted(jobs)

    hours = max(1.0, stormy_seconds / HOUR_SECONDS)
    for index in range(4):
        changes = sum(gpu == index for _, gpu, _ in hall.limits)
        assert changes <= CHANGES_PER_HOUR_MAX * hours
    for job in jobs:
        starts = sum(one == job for one, _ in hall.jobs.starts)
        assert starts <= 2 + stormy_seconds / SECONDS_BETWEEN_STOPS
    assert verify(hall.folder / "control").broken == ""
    befores = [one.text("id") for one in hall.entries("before")]
    assert len(befores) == len(set(befores)) <= 60
