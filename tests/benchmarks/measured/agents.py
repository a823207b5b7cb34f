"""`python -m tests.benchmarks.measured.agents FOLDER`: follow the advice on a budget without a
peak.

Four real agents run a recorded workload in real time, behind a stand-in NVML library and late,
noisy meters. A second program resets every GPU's limit every 15 s. The run sets the budget, and
then follows both suggestions that esnode prints: to calibrate, and to allow a peak. It lasts about
20 minutes.
"""

import argparse
import copy
import re
import shlex
import shutil
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, contextmanager
from itertools import groupby
from pathlib import Path

from cluster.base.structs import replace
from esnode.drivers.simulated.demand_traces import write_demand_trace
from esnode.drivers.simulated.parts import H100
from esnode.power.forecast.outlook import SPEED_ERROR_POINTS
from simulations.replay.demand_score import tuned_static_limits
from tests.benchmarks.measured.cases import build_cases
from tests.benchmarks.scoring import scores
from tests.support.harness.agent.agents import run_esnode, wait_until
from tests.support.harness.power.nvml_racks import IDLE_WATTS, NvmlRack
from tests.support.harness.power.power_racks import boottime_seconds

PLAY_SECONDS = 180
LOADING_SECONDS = 5
LOADING_WATTS = 110
RAISE_PERIOD_SECONDS = 15
UNDO_SECONDS_MAX = 1.5
"""The time that an agent may take to undo another program's change of a GPU limit.

It covers the longest pause between two polls, and one write.
"""
BEHIND_POINTS_MAX = 1.0
_GAIN = r"gain ((at most|about) (\d+) points? of speed(?: \((-?\d+) to (\d+)\))?)"


class ConfiguredRack(NvmlRack):
    """A rack whose agents each have a configuration file, which a calibration can edit."""

    def config_file(self, name):
        path = self.folder / f"{name}.toml"
        path.touch()
        return path

    def flags_of(self, name):
        return (*super().flags_of(name), f"--config={self.config_file(name)}")

    def follow(self, command, exit_codes=(0,)):
        """Run a command that esnode has suggested, on the first node."""
        _, *words = shlex.split(command)
        first = self.names[0]
        options = (f"--state-dir={self.state_dir(first)}", f"--config={self.config_file(first)}")
        done = run_esnode(self.folder, *options, *words, timeout_seconds=1500)
        print(f"$ {command}\n{done.stdout}{done.stderr[-1500:]}", flush=True)
        assert done.returncode in exit_codes, f"{command} exited with {done.returncode}"
        return " ".join(done.stdout.split())

    def wait_for_gates(self):
        def are_open():
            return all(self.power(name)["gate"]["is_open"] for name in self.names)

        wait_until(are_open, seconds=120, why="every gate is open")


@contextmanager
def second_writer(rack, watts=H100.limit_max_watts):
    """Reset all limits periodically, and collect for how many seconds each reset lasted."""
    lasted_seconds = []
    has_ended = threading.Event()
    milliwatts = 1000 * watts
    values = {
        f"gpu.{gpu}.{key}": milliwatts
        for gpu in range(8)
        for key in ("power_limit", "enforced_power_limit")
    }

    # Copies, because a library remembers how far its user has read.
    libraries = [copy.deepcopy(machine.library) for machine in rack.machines.values()]

    def is_raised(library):
        return min(library.limits_watts()) >= watts

    def run():
        while not has_ended.wait(RAISE_PERIOD_SECONDS):
            capped = [library for library in libraries if not is_raised(library)]
            started = boottime_seconds()
            for library in capped:
                library.change(values)
            while any(map(is_raised, capped)) and not has_ended.wait(0.1):
                pass
            lasted_seconds.append(boottime_seconds() - started)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield lasted_seconds
    finally:
        has_ended.set()
        thread.join()


def play(rack, label, budget_watts):
    """Run the recorded workload, and return three figures.

    They are the slowdown, the longest time above the budget, and the highest minute's mean as a
    fraction of the budget.
    """
    rack.wait_for_gates()
    # As in the replays, jobs load before they work. A job that is throttled in its first second
    # counts as busy for five minutes, which would decide the whole run by chance.
    rack.set_demand(LOADING_WATTS)
    time.sleep(LOADING_SECONDS)
    with second_writer(rack) as lasted_seconds:
        run = rack.play()
    rack.set_demand(IDLE_WATTS)
    slowdown, _, worst = scores(rack.trace, run.limits)
    totals = map(sum, zip(*run.draws_watts.values(), strict=True))
    runs = groupby(watts > budget_watts for watts in totals)
    above_rows = max((len(list(rows)) for is_above, rows in runs if is_above), default=0)
    above_seconds = above_rows * rack.trace.step_seconds
    minute_ratio = run.highest_minute_watts / budget_watts
    print(
        f"{label}: {slowdown:.1f}% slower, worst job {worst:.1f}%; {len(lasted_seconds)} raises "
        f"lasted at most {max(lasted_seconds):.1f} s; above the budget for at most "
        f"{above_seconds:g} s; highest minute {minute_ratio:.1%}",
        flush=True,
    )
    return slowdown, above_seconds, minute_ratio


def load_after(rack, name, marker):
    wait_until(marker.exists, seconds=300, why="the calibration starts its load")
    rack.set_demands(
        H100.limit_max_watts if column in rack.trace.nodes[name] else IDLE_WATTS
        for column in range(len(rack.trace.columns))
    )


def calibrate(rack, advice):
    """Load the first node, calibrate it, and restart all agents with its settings."""
    command = re.search(r"- Calibrate.*?`(esnode power calibrate .*?)`", advice)[1]
    first = rack.names[0]
    marker = rack.folder / "load-started"
    rack.set_demand(IDLE_WATTS)
    rack.follow(f"esnode cluster drain {first}")
    time.sleep(10)  # until the agent has read the idle GPUs
    # The calibration refuses busy GPUs, so the stand-in's load begins with the load command.
    threading.Thread(target=load_after, args=(rack, first, marker), daemon=True).start()
    load = shlex.join(["sh", "-c", f"touch {marker}; sleep 3600"])
    rack.follow(command.replace("-- LOAD_COMMAND", f"--yes -- {load}"))
    rack.set_demand(IDLE_WATTS)
    rack.follow(f"esnode cluster undrain {first}")
    for name in rack.names:
        if name != first:
            shutil.copy(rack.config_file(first), rack.config_file(name))
        rack.agents[name].end()
        rack.start(name)


def is_as_stated(points, advice, way_out):
    """Whether a measured gain in speed agrees with esnode's prediction.

    The prediction may be an upper bound, a range or a single figure.
    """
    text, wording, stated, low, high = re.search(f"{way_out}.*?{_GAIN}", advice).groups()
    print(f"{way_out}: gained {points:.1f} points; stated: {text}", flush=True)
    if wording == "at most":
        return points <= int(stated)
    if low:
        return int(low) <= points <= int(high)
    return abs(points - int(stated)) <= SPEED_ERROR_POINTS


def follow_advice(rack, budget_watts):
    """Return whether every target is met."""
    rack.form()
    rack.follow(f"esnode power budget set r01 {budget_watts}W --yes")
    strict, strict_seconds, _ = play(rack, "Strict", budget_watts)
    advice = rack.follow("esnode power capacity r01 --wide")
    calibrate(rack, advice)
    calibrated, calibrated_seconds, _ = play(rack, "Calibrated", budget_watts)
    results = [is_as_stated(strict - calibrated, advice, "Calibrate")]

    advice = rack.follow("esnode power capacity r01 --wide")
    # The second writer keeps the nodes from confirming the budget, which stays signed.
    command = re.search(r"Allow a peak.*?`(esnode .*?)`", advice)[1]
    rack.follow(f"{command} --yes --wait 10s", exit_codes=(0, 1))
    peak, _, minute_ratio = play(rack, "Peak", budget_watts)
    results.append(is_as_stated(calibrated - peak, advice, "Allow a peak"))
    tuned, _, tuned_worst = scores(rack.trace, tuned_static_limits(rack.trace, budget_watts))
    print(f"Tuned caps: {tuned:.1f}% slower, worst job {tuned_worst:.1f}%")
    return (
        all(results)
        and max(strict_seconds, calibrated_seconds) <= UNDO_SECONDS_MAX
        and peak - tuned <= BEHIND_POINTS_MAX
        and minute_ratio <= 1
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, metavar="FOLDER")
    parser.add_argument("--workload", default="pretraining", metavar="NAME")
    options = parser.parse_args()
    *_, full_rack = build_cases(options.folder, [options.workload], seed=1)
    count = round(PLAY_SECONDS / full_rack.trace.step_seconds)
    trace = full_rack.trace
    trace = replace(trace, seconds=trace.seconds[:count], rows=trace.rows[:count])
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        folder = Path(name)
        write_demand_trace(folder / "demand.csv", trace, trace.rows)
        rack = ConfiguredRack(folder, stack, folder / "demand.csv")
        return 0 if follow_advice(rack, full_rack.budget_watts) else 1


if __name__ == "__main__":
    sys.exit(main())
