"""A job may wait for faster GPUs on another node, for as long as its setting `patience` says.

It keeps waiting if its agent restarts, or if another job takes the fast GPU first.
"""

import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.migration_racks import MovingRack

pytestmark = pytest.mark.process
SLOW, FAST = "gpu-01", "gpu-03"
PATIENT = "load: compute\nplacement: {patience: 10m}\n"


class MixedRack(MovingRack):
    """Two nodes with slow, free GPUs, and one node with a single fast GPU."""

    def flags_of(self, name: str) -> tuple[str, ...]:
        hardware = "b200x1" if name == FAST else "l40sx2"
        return (*super().flags_of(name), f"--hardware=simulated:{hardware}")


@pytest.fixture
def rack(tmp_path: Path) -> Iterator[MixedRack]:
    with ExitStack() as stack:
        rack = MixedRack(tmp_path, stack)
        rack.form()
        yield rack


@pytest.mark.slow
def test_wait_for_a_fast_gpu_survives_restart_and_a_lost_race(
    rack: MixedRack,
) -> None:
    filling = rack.submit(FAST, "placement: {pinned: true}\n")
    rack.wait_for(filling, FAST)
    jobs = [rack.submit(SLOW, PATIENT) for _ in range(2)]

    def is_waiting(job: str) -> bool:
        return f"times as fast on {FAST}" in "".join(rack.job(SLOW, job).get("waits", ()))

    wait_until(lambda: all(map(is_waiting, jobs)), seconds=20, why="two jobs that wait")
    rack.agents[SLOW].end(signal.SIGKILL)
    rack.start(SLOW)
    wait_until(lambda: all(map(is_waiting, jobs)), seconds=30, why="the same after a restart")

    rack.run("job", "cancel", filling, on=FAST)
    wait_until(lambda: any(rack.running_at(job) == [FAST] for job in jobs), seconds=30, why="one")
    time.sleep(8.0)  # until placement has been tried again for the other job

    (other,) = [job for job in jobs if not rack.running_at(job)]
    assert is_waiting(other)
    assert rack.job(SLOW, other)["attempt"] == 0
