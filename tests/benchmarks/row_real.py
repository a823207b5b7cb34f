"""`python -m tests.benchmarks.row_real [DEMAND]`: bursts of four real agents in a row with phases.

Two racks of two servers share a row, and each server has a phase of its own. Every budget has a
peak. The row binds first, except for one phase. All agents restart at once, during the demand's
second burst. DEMAND is as for `more_nodes`.
"""

import argparse
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

from esnode.drivers.simulated.demand_traces import write_demand_trace
from simulations.power.runs import PEAK_RATIO
from tests.benchmarks.more_nodes import make_trace
from tests.benchmarks.scoring import scores
from tests.benchmarks.single_failures_real import draws_of, machines_between
from tests.support.harness.power.power_racks import boottime_seconds
from tests.support.harness.power.trace_racks import TraceRack

RESTART_SECONDS = 170
SAMPLES_PER_MINUTE = 120


class Domain(NamedTuple):
    nodes: tuple[str, ...]
    budget_watts: int

    @property
    def keys(self):
        """The budget and the peak, as keys of the site file."""
        return f"budget = {self.budget_watts}", f"peak = {int(PEAK_RATIO * self.budget_watts)}"


ROW = Domain(("n1", "n2", "n3", "n4"), 26_000)
RACKS = {"r01": Domain(("n1", "n2"), 14_500), "r02": Domain(("n3", "n4"), 14_500)}
PHASES = {node: Domain((node,), 6_200 if node == "n1" else 7_500) for node in ROW.nodes}


def site_lines():
    yield from ("[domains.row-a]", f"contains = {list(RACKS)}", *ROW.keys)
    for name, rack in RACKS.items():
        yield from (f"[racks.{name}]", *rack.keys)
        for number, node in enumerate(rack.nodes, 1):
            yield f"phases.L{number} = {{ nodes = {[node]}, {', '.join(PHASES[node].keys)} }}"


def restart_all(rack):
    for agent in rack.agents.values():
        agent.process.send_signal(signal.SIGTERM)
    for agent in rack.agents.values():
        agent.process.wait()
    for name in rack.names:
        rack.start(name)


def play(trace, folder):
    """Return the GPU limits in force, and the servers' true draws twice a second."""
    write_demand_trace(folder / "demand.csv", trace, trace.rows)
    (folder / "site.toml").write_text("\n".join(site_lines()))
    with ExitStack() as stack:
        rack = TraceRack(folder, stack, folder / "demand.csv")
        rack.form(dict.fromkeys(RACKS["r02"].nodes, "r02"))
        rack.run("power", "site", "apply", str(folder / "site.toml"), "--yes")
        start_seconds = boottime_seconds()
        rack.start_trace()
        time.sleep(RESTART_SECONDS)
        restart_all(rack)
        limits = rack.finish_trace().limits
        samples = dict(machines_between(rack, start_seconds, boottime_seconds()))
    return limits, [draws for _, draws in draws_of(samples)]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("demand", nargs="?", default="wave-120-40-80", metavar="DEMAND")
    trace = make_trace(parser.parse_args().demand, 1)
    with tempfile.TemporaryDirectory() as folder:
        limits, draws = play(trace, Path(folder))

    print(f"{scores(trace, limits)[0]:.1f}% slower")
    print("| Domain | Highest draw, of the budget | Highest minute |")
    is_met = True
    phases = {f"phase of {node}": phase for node, phase in PHASES.items()}
    for name, domain in {"row": ROW, **RACKS, **phases}.items():
        ratios = [sum(row[node] for node in domain.nodes) / domain.budget_watts for row in draws]
        ends = range(SAMPLES_PER_MINUTE, len(ratios) + 1)
        minute_ratio = max(fmean(ratios[end - SAMPLES_PER_MINUTE : end]) for end in ends)
        print(f"| {name} | {max(ratios):.1%} | {minute_ratio:.1%} |")
        is_met &= max(ratios) <= PEAK_RATIO and minute_ratio <= 1
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())
