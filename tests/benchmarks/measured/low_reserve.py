"""`python -m tests.benchmarks.measured.low_reserve FOLDER`: agents that underestimate fans and
CPUs.

Four real agents run a recorded, bursty workload under a budget without a peak. They are configured
with half of what their fans and CPUs draw, and first learn the rest from their meters. For ten more
minutes, a second program then raises every GPU's limit every 15 s. Halfway through, each agent is
killed and restarted. The true draw must stay within the budget between the raises. The run lasts 17
minutes.
"""

import argparse
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from cluster.base.structs import replace
from esnode.drivers.simulated.demand_traces import write_demand_trace
from tests.benchmarks.measured.agents import ConfiguredRack, second_writer
from tests.benchmarks.measured.cases import build_cases
from tests.support.harness.power.nvml_racks import IDLE_WATTS

REST_WATTS = 900
HALF_SECONDS = 300
LEARNING_STEPS = ((700, 45), (IDLE_WATTS, 35), (700, 50), (IDLE_WATTS, 40), (700, 150))
"""The load during the first phase, as pairs of each GPU's watts and a duration in seconds.

From these changes, the agents learn the delay of their meters.
"""
RAISED_WATTS = 697
"""The GPU limit that the interfering program sets.

No agent would choose this value, so a GPU that has it has not been corrected yet.
"""


class RecordedRack(ConfiguredRack):
    """A rack that records its true draw at each step in `draws_watts`.

    The entry is None while another program's higher GPU limits are in force.
    """

    def __init__(self, *arguments):
        self.draws_watts = []
        super().__init__(*arguments)

    def start(self, name, **more):
        return super().start(name, ESNODE_POWER_REST_WATTS=str(REST_WATTS), **more)

    def _step(self, demand):
        limits, watts = super()._step(demand)
        self.draws_watts.append(None if RAISED_WATTS in limits else watts)
        return limits, watts

    def report(self, label, budget_watts):
        """Print the highest draw since the last report, and return it as a fraction
        of the budget.
        """
        draws, self.draws_watts = self.draws_watts, []
        judged = [watts for watts in draws if watts is not None]
        reserves = [self.power(name)["cap"]["floor_parts"]["reserve_watts"] for name in self.names]
        ratio = max(judged) / budget_watts
        print(
            f"{label}: highest draw {ratio:.1%} of the budget, in the "
            f"{len(judged) / len(draws):.0%} of the time without a raise; reserves {reserves} W",
            flush=True,
        )
        return ratio


def keeps_budget(rack, budget_watts):
    rack.form()
    rack.follow(f"esnode power budget set r01 {budget_watts}W --yes")
    rack.wait_for_gates()
    rack.draws_watts = []
    for watts, seconds in LEARNING_STEPS:
        rack.set_demand(watts)
        time.sleep(seconds)
    rack.report("While learning", budget_watts)

    with second_writer(rack, RAISED_WATTS):
        rack.play()
        ratios = [rack.report("Beside the second writer", budget_watts)]
        for name in rack.names:
            rack.agents[name].end(signal.SIGKILL)
            rack.start(name)
        rack.play()
        ratios.append(rack.report("Through the restarts", budget_watts))
    return max(ratios) <= 1


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, metavar="FOLDER")
    parser.add_argument("--workload", default="one-checkpointing", metavar="NAME")
    options = parser.parse_args()
    *_, full_rack = build_cases(options.folder, [options.workload], seed=1)
    trace = full_rack.trace
    count = round(HALF_SECONDS / trace.step_seconds)
    trace = replace(trace, seconds=trace.seconds[:count], rows=trace.rows[:count])
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        folder = Path(name)
        write_demand_trace(folder / "demand.csv", trace, trace.rows)
        rack = RecordedRack(folder, stack, folder / "demand.csv")
        return 0 if keeps_budget(rack, full_rack.budget_watts) else 1


if __name__ == "__main__":
    sys.exit(main())
