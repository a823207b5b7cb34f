"""`python -m tests.benchmarks.single_failures_real`: three failures among four real agents.

They replay recorded training on A and B PDUs, in real time.
"""

import signal
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from esnode.drivers.simulated.physics import chassis_power_watts
from esnode.drivers.simulated.store import Store
from esnode.drivers.simulated.truth import PhysicalTruth
from simulations.phasors.currents import breaker_amperes
from simulations.phasors.peaks import BreakerPeaks
from tests.benchmarks.single_failures import LOSS_POINTS_MAX
from tests.simulation.cords_life import CONTINUOUS_RATIO
from tests.simulation.single_failure_life import (
    highest_ratio,
    physical_site,
    site_lines,
    speed,
    tuned_limit_watts,
)
from tests.support.builders.demand_traces import demand_file
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.power_racks import boottime_seconds
from tests.support.harness.power.trace_racks import TraceRack

AMPERES = 100
GRACE_SECONDS = 30
PHASE_SECONDS = 70
BOOT_SECONDS = 20


def lose_gpu(rack):
    rack.run("simulated", "fault", "3", "lost", on="n1")


def reboot(rack):
    rack.agents["n2"].end(signal.SIGUSR1)
    rack._players[1].kill()
    rack.run("simulated", "reboot", "--path", str(rack.machine_path("n2")))
    time.sleep(BOOT_SECONDS)
    rack.start("n2")
    wait_until(lambda: rack.power("n2")["gate"]["is_open"], seconds=60, why="n2 has its cap")
    rack.start_trace(["n2"])


def kill_agent(rack):
    rack.agents["n3"].end(signal.SIGKILL)


def machines_between(rack, start_seconds, end_seconds):
    """Yield the true state of every machine, twice a second."""
    truths = {}
    for name in rack.names:
        store = Store(rack.machine_path(name))
        truths[name] = PhysicalTruth(store.history(), host_boot_id=store.clocks.host_boot_id())
    for step in range(int(2 * (end_seconds - start_seconds))):
        at = start_seconds + step / 2
        yield at, {name: truth.machine_at(at) for name, truth in truths.items()}


def gained_points(samples, tuned_watts):
    """Return the healthy GPUs' work in percentage points above that of tuned caps, by node and for
    the rack.
    """
    gained, possible = Counter(), Counter()
    for machines in samples:
        for name, machine in machines.items():
            for gpu in machine.gpus:
                if gpu.load.ratio and not gpu.is_lost:
                    for key in (name, "rack"):
                        gained[key] += gpu.load.ratio * (speed(gpu) - speed(gpu, tuned_watts))
                        possible[key] += gpu.load.ratio
    return {key: round(100 * gained[key] / possible[key], 1) for key in sorted(possible)}


def draws_of(samples):
    for at, machines in samples.items():
        yield at, {name: chassis_power_watts(machine) for name, machine in machines.items()}


def breaker_ratios(site, timed_draws):
    """Return the highest current and the highest minute's mean, as fractions of their ratings."""
    peaks = BreakerPeaks()
    for at, draws in timed_draws:
        peaks.record(breaker_amperes(site, draws), at)
    full_ratio = highest_ratio(site, peaks.highest_amperes)
    minute_ratio = highest_ratio(site, peaks.highest_minute_amperes) / CONTINUOUS_RATIO
    return full_ratio, minute_ratio


def measure(folder):
    """Return the breakers' currents over the whole run, as fractions of their ratings, and the work
    under each failure.
    """
    lines = ("[racks.r01]", *site_lines("a-and-b", "n[1-4]", AMPERES))
    (folder / "site.toml").write_text("\n".join(lines))
    with ExitStack() as stack:
        rack = TraceRack(folder, stack, demand_file("training"))
        rack.form()
        rack.run("power", "site", "apply", str(folder / "site.toml"), "--yes")
        applied_seconds = boottime_seconds()
        rack.start_trace()
        time.sleep(GRACE_SECONDS)
        phases = {}
        for failure in (lose_gpu, reboot, kill_agent):
            start_seconds = boottime_seconds()
            failure(rack)
            time.sleep(PHASE_SECONDS)
            phases[failure.__name__] = start_seconds + GRACE_SECONDS, boottime_seconds()
        assert rack.power("n1")["gate"]["is_open"]
        samples = dict(machines_between(rack, applied_seconds, boottime_seconds()))

    site = physical_site("a-and-b", rack.names, AMPERES).with_failed_feed("b")
    full_ratio, minute_ratio = breaker_ratios(site, draws_of(samples))
    tuned_watts = tuned_limit_watts(site)
    points = {
        name: gained_points((samples[at] for at in samples if start <= at < end), tuned_watts)
        for name, (start, end) in phases.items()
    }
    return full_ratio, minute_ratio, points


def main():
    with tempfile.TemporaryDirectory() as folder:
        full_ratio, minute_ratio, points = measure(Path(folder))
    print(f"{full_ratio:.1%} of a full rating, {minute_ratio:.1%} of a continuous one")
    for failure, by_node in points.items():
        print(f"{failure}: points above tuned caps: {by_node}")
    worst_points = min(by_node["rack"] for by_node in points.values())
    return 0 if max(full_ratio, minute_ratio) <= 1 and worst_points >= -LOSS_POINTS_MAX else 1


if __name__ == "__main__":
    sys.exit(main())
