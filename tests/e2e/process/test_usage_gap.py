"""A job that ends while its agent is down is charged for the time that it ran."""

import signal
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import eventually
from tests.support.harness.power.power_racks import PowerRack

pytestmark = [pytest.mark.process, pytest.mark.slow]

NODE = "gpu-01"
RUN_SECONDS = 20
OUTAGE_SECONDS = 33
"""Longer than the job, and long enough to count as a gap in the readings."""


def test_gpu_time_matches_the_run_time_and_the_energy_is_a_lower_bound(tmp_path: Path) -> None:
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, [NODE])
        rack.form()
        rack.run("job", "submit", "--gpus=1", "--name=train", "--", "sleep", str(RUN_SECONDS))
        time.sleep(8)
        rack.agents[NODE].end(signal.SIGKILL)
        time.sleep(OUTAGE_SECONDS)
        agent = rack.start(NODE)

        def is_charged() -> None:
            rows = agent.get("/v1/report?by=job").json().get("rows", ())
            hours = sum(row["gpu_hours"] for row in rows if row["name"] == "train")
            assert 3600 * hours == pytest.approx(RUN_SECONDS, abs=3)

        eventually(is_charged, seconds=30)
        (line,) = (line for line in rack.run("report").splitlines() if line.startswith("train"))
        assert ">=" in line
