"""The cases of the benchmark, and their replays through the agent's own code."""

import json
from bisect import bisect_left
from itertools import repeat
from math import ceil
from pathlib import Path
from typing import NamedTuple

from esnode.drivers.simulated.demand_traces import DemandTrace
from esnode.drivers.simulated.parts import H100
from esnode.drivers.simulated.sensors import REALISTIC
from esnode.power.measure.uncapped_bound import EFFICIENCY
from simulations.power.runs import PEAK_RATIO
from simulations.power.trace_node import inlet_watts
from simulations.power.trace_rack import TraceRack
from simulations.replay.demand_score import work_percent
from tests.benchmarks.fixed_limits import fixed_limit_budget
from tests.benchmarks.measured.racks import GPUS, build_demand, read_run_times, read_workloads
from tests.benchmarks.queue.trace import GPUS_PER_NODE

USE_PERCENTS = (50, 75, 100)
VARYING = "varying"
USES = {VARYING: (75, 100, 75, 50), **{f"{percent}%": (percent,) for percent in USE_PERCENTS}}
"""The share of GPUs in use, in each of a case's equal phases. The full rack comes last."""
SET_UPS = ("strict", "calibrated", "peak")
FULL_RACK_SLOWDOWN_PERCENT = 4.0
"""The slowdown from which each workload's budget is derived.

The budget is chosen so that the best fixed limit that keeps a reserve for fans and CPUs slows a
fully used rack by this much.
"""
_CALIBRATION_MARGIN_RATIO = 1.05


class Case(NamedTuple):
    workload: str
    use: str
    seed: int
    budget_watts: int
    trace: DemandTrace

    @property
    def peak_watts(self) -> int:
        return int(PEAK_RATIO * self.budget_watts)

    def fixed(self, limit_watts: float):
        """Return this limit for every GPU, at every time."""
        return list(repeat([limit_watts] * GPUS, len(self.trace.rows)))


def calibrated_rest_watts() -> int:
    """Return the non-GPU draw that a calibration would measure on the simulated nodes, with its
    margin.
    """
    gpu_watts = GPUS_PER_NODE * H100.limit_max_watts
    load_watts = inlet_watts(gpu_watts, GPUS_PER_NODE) / EFFICIENCY.wall_watts(1)
    return ceil(_CALIBRATION_MARGIN_RATIO * (load_watts - gpu_watts))


def budget_of(full_rack: DemandTrace) -> int:
    limits = range(H100.limit_min_watts, H100.limit_max_watts + 1)

    def speed_percent(watts):
        return work_percent(full_rack, [[watts] * GPUS] * len(full_rack.rows))

    index = bisect_left(limits, 100 - FULL_RACK_SLOWDOWN_PERCENT, key=speed_percent)
    return fixed_limit_budget(full_rack, limits[index])


def build_cases(folder: Path, names: list[str] | None, seed: int) -> list[Case]:
    run_times = read_run_times(folder)
    cases = []
    for number, (name, workload) in enumerate(read_workloads(folder).items()):
        if names and name not in names:
            continue
        traces = {
            use: build_demand(workload, percents, run_times, 100 * seed + number)
            for use, percents in USES.items()
        }
        budget_watts = budget_of(traces["100%"])
        cases += [Case(name, use, seed, budget_watts, trace) for use, trace in traces.items()]
    return cases


def replay(case: Case, set_up: str, cache: Path | None = None) -> list[list[int]]:
    """Return the limits that the agents set."""
    use = case.use.removesuffix("%")
    file = cache and cache / f"{case.workload}-{use}-{case.seed}-{set_up}.json"
    if file and file.exists():
        return json.loads(file.read_text())
    limits = TraceRack(
        case.trace,
        case.budget_watts,
        peak_watts=case.peak_watts if set_up == "peak" else None,
        seed=case.seed,
        sensors=REALISTIC,
        rest_watts=calibrated_rest_watts() if set_up == "calibrated" else None,
    ).play()
    if file:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(json.dumps(limits))
    return limits
