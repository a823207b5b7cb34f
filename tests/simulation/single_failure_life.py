"""Measures the work that a busy rack does after one failure, against fixed GPU limits.

The command is `python -m tests.simulation.single_failure_life WIRING NODES FAILURE [AMPERES]`.

It runs the real agents and commands on a virtual clock. The baselines come from an AC (phasor)
calculation and the simulated hardware alone. Run this module in its own process, because it
permanently replaces the clock, threads and network.
"""

import sys
from bisect import bisect_left
from math import sqrt
from statistics import fmean

from cluster.base.structs import replace
from esnode.drivers.base import DeviceFault
from esnode.drivers.simulated.machine import HANG, LOST, METER_LOST, FaultInjected
from esnode.drivers.simulated.physics import chassis_power_watts, operate, performance_ratio
from esnode.power.node.departure import Stop
from simulations.life.cluster import Cluster
from simulations.life.draws import wall_watts
from simulations.life.feeds import wire
from simulations.life.hardware import MODEL
from simulations.life.invariants import MARGIN_RATIO
from simulations.life.sandbox import patch
from simulations.phasors.currents import breaker_amperes
from simulations.phasors.peaks import BreakerPeaks
from simulations.phasors.wiring import DELTA, Bank, Busway, Feed, Site
from tests.simulation.cords_life import CONTINUOUS_RATIO, CordedRacks, server
from tests.simulation.entry_point import run_and_exit
from tests.simulation.row_life import SEED

WIRINGS = ("one-pdu", "a-and-b", "two-feeds")
FAILURES = (
    "none",
    "lost-gpu",
    "hung-gpu",
    "shutdown",
    "crash",
    "reboot",
    "killed-agent",
    "killed-at-high-caps",
    "upgraded-agent",
    "node-meter",
    "pdu-meter",
    "supply",
)
GPUS = 8
VOLTS = 208
AMPERES_PER_NODE = 25
"""The breaker's rating per node, which allows fixed GPU limits of about 500 W.

The tutorial's rack has 30 A.
"""
VICTIM = "n2"
_WARM_SECONDS = 45
_GRACE_SECONDS = 30
_MEASURED_SECONDS = 60
_BOOT_SECONDS = 50
_UPGRADE_SECONDS = 5
_IDLE_SECONDS = 60


def physical_site(wiring, names, amperes):
    """Return the wiring of a rack whose PDUs are delta-wired and have six banks.

    With two PDUs, the servers take three banks in turn.
    """
    grid = Busway(name="grid", volts=VOLTS)
    banks = tuple(Bank(connection=pair, rating_amperes=round(amperes / 3)) for pair in DELTA * 2)
    pdus = "a" if wiring == "one-pdu" else "ab"
    feeds = tuple(
        Feed(name=pdu, busway=grid, rating_amperes=amperes, has_neutral=False, banks=banks)
        for pdu in pdus
    )
    groups = [range(1, 7)] if wiring == "one-pdu" else [(1, 2, 3), (4, 5, 6)]
    loads = tuple(
        server(name, *((pdu, bank) for pdu in pdus for bank in groups[index % len(groups)]))
        for index, name in enumerate(names)
    )
    return Site(feeds=feeds, loads=loads)


def site_lines(wiring, nodes, amperes):
    """Yield the site file's lines for the wiring of `physical_site`. `nodes` is a name pattern."""
    yield f"breaker = {{ amps = {amperes}, volts = {VOLTS}, phases = 3 }}"
    yield f'banks = {{ count = 6, amps = {round(amperes / 3)}, phases = "L1-L2, L2-L3, L3-L1" }}'
    if wiring == "one-pdu":
        yield "cords = 6"
        return
    yield f'pdus = 2\ncords = "3+3"\nplugs."{nodes}" = "in turn"'
    if wiring == "two-feeds":
        full_watts = int(sqrt(3) * VOLTS * amperes) - 10
        yield f'feeds = ["pdu-a", "pdu-b"]\nbudget = {full_watts}\npeak = {full_watts * 5 // 4}'


def highest_ratio(site, amperes):
    """Return the highest of these currents, as a fraction of its breaker's full rating."""
    ratings = site.ratings_amperes()
    return max(current / ratings[breaker] for breaker, current in amperes.items())


def tuned_limit_watts(site, held=None):
    """Return the highest fixed, equal GPU limit that keeps the breakers within their continuous
    ratings, less esnode's margin.

    `held` maps servers to GPU limits that cannot change.
    """

    def is_too_high(watts):
        limits = {load.name: [watts] * GPUS for load in site.loads} | (held or {})
        draws = {name: wall_watts(each) for name, each in limits.items()}
        ratio = highest_ratio(site, breaker_amperes(site, draws))
        return ratio > CONTINUOUS_RATIO * (1 - MARGIN_RATIO)

    limits = range(MODEL.limit_min_watts, MODEL.limit_max_watts + 1)
    return limits[max(0, bisect_left(limits, True, key=is_too_high) - 1)]


def best_safe_points(rack, site, tuned_watts, victim_limits):
    """Return the most work that the rack could do without overloading a breaker.

    The result is in percentage points above the work under fixed, equal GPU limits. The failed
    node's GPUs have any one of `victim_limits`, and the other nodes share the remaining watts
    equally.
    """

    def points(victim_watts):
        peer_watts = tuned_limit_watts(site, {VICTIM: [victim_watts] * GPUS})
        return 100 * fmean(
            speed(gpu, victim_watts if name == VICTIM else peer_watts) - speed(gpu, tuned_watts)
            for name, gpu in rack.working_gpus()
        )

    return max(map(points, victim_limits))


def speed(gpu, watts=None):
    """Return a GPU's speed relative to uncapped, under its own limit or under `watts`."""
    if watts is not None:
        gpu = replace(gpu, limit_in_force_watts=watts)
    return performance_ratio(gpu, operate(gpu, 25.0))


class BusyRack(CordedRacks):
    """Servers with eight busy H100s behind metered PDUs."""

    def __init__(
        self, folder, wiring, count, amperes_per_node=AMPERES_PER_NODE, victim_gpus=GPUS, gpus=GPUS
    ):
        self.life = Cluster(SEED, folder, lambda line: print(line, file=sys.__stdout__, flush=True))
        self.sites = []
        self.life.on_join = self._watch
        self.life._observing_ratio = 0
        self.life._sensors = "realistic"
        names = [f"n{number}" for number in range(1, count + 1)]
        for name in names:
            self.life._gpus_count = victim_gpus if name == VICTIM else gpus
            self.life.add(name, "r01")
        self.victim = self.life.servers[VICTIM]
        self.load(1.0, *names)
        self.site = physical_site(wiring, names, count * amperes_per_node)
        self.feeds = wire(self.life, "r01", [f"pdu-{feed.name}" for feed in self.site.feeds])
        self.wait(5)
        self.write(*site_lines(wiring, f"n[1-{count}]", count * amperes_per_node))
        self.preview = " ".join(self.apply().split())
        self.wait(_WARM_SECONDS)

    def inject(self, kind):
        hardware = self.victim.hardware
        hardware.apply(FaultInjected(gpu=hardware.gpus[3].uuid, kind=kind))

    def fail(self, failure):
        """Cause a failure. Return the seconds after which the agent restarts, if it does."""
        match failure:
            case "lost-gpu":
                self.inject(LOST)
            case "hung-gpu":
                time_out_hung_calls()
                self.inject(HANG)
            case "shutdown" | "reboot":
                self.victim.stop(Stop.MACHINE)
                self.victim.power_off()
            case "crash":
                self.victim.power_off()
            case "killed-agent":
                self.victim.kill()
            case "killed-at-high-caps":
                peers = [name for name in self.life.servers if name != VICTIM]
                self.load(0.0, *peers)
                self.wait(_IDLE_SECONDS)
                self.victim.kill()
                self.load(1.0, *peers)
            case "upgraded-agent":
                self.victim.stop()
            case "node-meter":
                self.inject(METER_LOST)
            case "pdu-meter":
                self.feeds.states["pdu-a"] = "unreachable"
            case "supply":
                self.inject("supply-failed")
        return {"reboot": _BOOT_SECONDS, "upgraded-agent": _UPGRADE_SECONDS}.get(failure)

    def draws(self):
        return {
            name: chassis_power_watts(one.hardware.machine) if one.is_powered else 0.0
            for name, one in self.life.servers.items()
        }

    def working_gpus(self):
        """Yield each healthy, busy GPU with the name of its server."""
        for name, one in self.life.servers.items():
            for gpu in one.hardware.gpus:
                if gpu.load.ratio and not {LOST, HANG}.intersection(gpu.faults):
                    yield name, gpu


def time_out_hung_calls():
    """Make calls to a hung GPU fail at once, as if they had timed out.

    The simulation has no threads in which they could block.
    """

    def answering(driver, identity):
        gpu, _ = driver._advance_gpu(identity.uuid)
        if HANG in gpu.faults:
            raise DeviceFault("an earlier call has not returned")
        return original(driver, identity)

    original = patch("esnode.drivers.simulated.driver:SimulatedGpus._answering", answering)


def measure(folder, wiring, count, failure, amperes_per_node=AMPERES_PER_NODE):
    """Simulate one failure, and return the GPUs' speed and the breakers' currents.

    The speed is a gain in percentage points over the highest safe fixed GPU limits. The currents
    are fractions of the breakers' ratings.
    """
    rack = BusyRack(folder, wiring, int(count), int(amperes_per_node))
    # Fixed limits cannot react, so they must allow for a lost PDU.
    weakest = rack.site if wiring == "one-pdu" else rack.site.with_failed_feed("b")
    tuned_watts = tuned_limit_watts(weakest)
    checked = weakest if wiring == "a-and-b" else rack.site
    if failure == "supply":  # a failed supply takes the place of the lost PDU
        checked = rack.site.with_failed_supply(VICTIM, 0)
    start_second = rack.fail(failure)

    peaks = BreakerPeaks()
    gains = {name: [] for name in rack.life.servers}
    for second in range(_GRACE_SECONDS + _MEASURED_SECONDS):
        if second == start_second:
            rack.life.start(rack.victim)
        rack.wait(1)
        if rack.victim.agent and rack.is_open(VICTIM) and not rack.victim.hardware.background_ratio:
            rack.load(1.0, VICTIM)
        peaks.record(breaker_amperes(checked, rack.draws()), rack.life.now)
        print(f"{second:3} s", *(rack.limit(name) for name in gains))
        if second >= _GRACE_SECONDS:
            for name, gpu in rack.working_gpus():
                gains[name].append(100 * (speed(gpu) - speed(gpu, tuned_watts)))

    # Only these failures can leave no safe limits that match tuned caps.
    victim_limits = {
        "supply": range(MODEL.limit_min_watts, tuned_watts + 1, 5),
        "killed-at-high-caps": [rack.limit(VICTIM)],
    }.get(failure)
    best = best_safe_points(rack, checked, tuned_watts, victim_limits) if victim_limits else 0.0
    return {
        "tuned_watts": tuned_watts,
        "forced_points": min(0.0, best),
        "points": fmean(gain for samples in gains.values() for gain in samples),
        "worst_node_points": min(fmean(samples) for samples in gains.values() if samples),
        "full_ratio": highest_ratio(checked, peaks.highest_amperes),
        "minute_ratio": highest_ratio(checked, peaks.highest_minute_amperes) / CONTINUOUS_RATIO,
    }


if __name__ == "__main__":
    run_and_exit(measure, prints_result=True)
