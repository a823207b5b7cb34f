"""Real agents keep their budget although their power meters are slow.

One node has a lagging ACPI meter, and another a slow `ipmitool`. The GPUs are on the stand-in NVML
library.
"""

import json
from contextlib import ExitStack
from pathlib import Path

import pytest

from esnode.drivers.simulated.demand_traces import DemandTrace, TraceColumn, write_demand_trace
from simulations.replay import demand_score
from tests.support.harness.agent.agents import run_esnode, wait_until
from tests.support.harness.power.nvml_racks import NvmlRack

pytestmark = pytest.mark.process

TRACE = Path(__file__).resolve().parents[4] / "shared/fixtures/demand/llm-and-training.csv.gz"
BUDGET_WATTS = 24_960


def start_rack(tmp_path, stack, file, budget_watts, peak_watts=None):
    rack = NvmlRack(tmp_path, stack, file)
    rack.form()
    rack.set_budget(budget_watts, peak_watts)
    return rack


@pytest.mark.slow
def test_pause_between_jobs_parks_no_node_and_the_meters_are_described(tmp_path):
    columns = tuple(TraceColumn(node, gpu, node) for node in ("acpi", "bmc") for gpu in range(8))
    seconds = tuple(step / 5 for step in range(5 * 50))
    rows = tuple((70 if 18 <= at < 36 else 690,) * 16 for at in seconds)
    file = tmp_path / "pause.csv"
    write_demand_trace(file, DemandTrace(columns=columns, seconds=seconds, rows=rows), rows)
    with ExitStack() as stack:
        rack = start_rack(tmp_path, stack, file, 18_000)

        run = rack.play()

        assert run.states == {"enforcing"}
        rack.set_demand(690)
        wait_until(
            lambda: all(min(one.limits) > 660 for one in rack.machines.values()),
            seconds=60,
            why="the GPUs have their limits from before the pause",
        )
        meters = {name: rack.power(name)["node_meter"] for name in rack.names}
        assert [(one["source"], one["problem"]) for one in meters.values()] == [
            ("hwmon", None),
            ("dcmi", None),
        ]

        def meter_lines():
            agent = f"--agent={rack.agents['bmc'].address}"
            done = run_esnode(tmp_path, agent, "diagnostics", "--json", timeout_seconds=60)
            checks = json.loads(done.stdout)["checks"]
            return [one for one in checks if one["detail"].startswith("dcmi: a new reading every")]

        wait_until(
            lambda: any("a peak would" in one["advice"] for one in meter_lines()),
            seconds=90,
            why="diagnostics describes the meter",
        )


@pytest.mark.slow
@pytest.mark.skipif(not TRACE.exists(), reason="the recorded traces are not beside this checkout")
@pytest.mark.parametrize("peak_watts", [None, 31_200])
def test_agents_keep_the_bounds_behind_late_meters(tmp_path, peak_watts):
    with ExitStack() as stack:
        rack = start_rack(tmp_path, stack, TRACE, BUDGET_WATTS, peak_watts)

        run = rack.play()

    trace = rack.trace
    assert run.states == {"enforcing"}
    assert max(map(sum, run.limits)) <= demand_score.pool_watts(trace, peak_watts or BUDGET_WATTS)
    assert run.highest_minute_watts <= BUDGET_WATTS
