"""Runs real agents through several faults at once, and checks the servers' true draw at the wall.

    python -m tests.simulation.pairs_life strict:low-reserve+bursts@all [--trace]

A case is a mode, and disturbances in the order in which they begin, a minute apart. They strike n2,
unless `@n1` or `@all` follows, and end together. `step=60@n1` sets a parameter, and
`pause=270` delays the next disturbance by that many seconds more. The modes are:

- `strict` and `peak`: two servers of four H100s, under a budget in watts.
- `wired`: four servers of six H100s in the tutorial's rack. The currents of all breakers are judged
  too, as if one PDU had failed.

The result is one line of JSON. The draw is sampled once a second, so a shorter overload can be
missed. Run this module in its own process, because it permanently replaces the clock, threads and
network.
"""

import argparse
import gc
import os
import re
import sys
from collections import Counter
from statistics import fmean
from typing import NamedTuple

import trio

from esnode.drivers.simulated.physics import chassis_power_watts
from simulations.life.cluster import Cluster
from simulations.life.feeds import wire
from simulations.life.sandbox import patch
from simulations.life.server import REST_WATTS_PER_GPU
from simulations.life.slow_faults import install_meters, set_uncapped_load
from simulations.phasors.currents import breaker_amperes
from tests.simulation.cords_life import CONTINUOUS_RATIO, CordedRacks
from tests.simulation.entry_point import run_and_exit
from tests.simulation.pair_disturbances import (
    COOL_WATTS,
    DISTURBANCES,
    METER_FAULTS,
    RESTARTS,
    SETUPS,
)
from tests.simulation.row_life import SEED
from tests.simulation.single_failure_life import (
    physical_site,
    site_lines,
    speed,
    time_out_hung_calls,
)

NODE_BUDGET_WATTS, NODE_PEAK_WATTS = 2875, 3600
"""The rack's budget and peak for each node. Under this budget, a busy GPU gets about 340 W."""
WIRED_AMPERES = 60
CUT_SECONDS = 10
"""The time that the agents have to meet a lowered budget or limit, from the command
that sets it.
"""
TOGETHER_SECONDS = 240
RESTART_TOGETHER_SECONDS = 1500
"""A new agent is cautious for 700 s, which hides what it has forgotten about a faulty meter."""


class Load(NamedTuple):
    """A power draw or a current, with the most that it may be as a minute's mean and at any
    instant.
    """

    value: float
    mean_bound: float
    bound: float


class Second(NamedTuple):
    loads: dict
    """The loads in this second: the rack's draw under the key "rack", and each
    breaker's current.
    """
    speeds: list
    """Each node's speed in percent; None while it is idle."""


class Rack(CordedRacks):
    """Busy servers under a budget. `seconds` has the true state of every second."""

    def __init__(self, folder, mode, names):
        self.life = life = Cluster(SEED, folder, lambda line: None)
        self.sites, self.seconds, self.bounds = [], [], {}
        self._working_boots = {}
        life.on_join, life._observing_ratio = self._watch, 0
        life._gpus_count = 6 if mode == "wired" else 4
        life._sensors = "realistic" + ",period=30,mean=60,lag=10" * ("late-meter" in names)
        if "low-reserve" in names:
            patch("simulations.life.server:REST_WATTS_PER_GPU", REST_WATTS_PER_GPU // 2)
        if "fans" in names:
            set_uncapped_load(COOL_WATTS)
        install_meters()
        time_out_hung_calls()
        for number in range(1, 5 if mode == "wired" else 3):
            life.add(f"n{number}", "r01")
        if {"pdu", "pdu-lost"} & names:
            self.feeds = wire(life, "r01", ["pdu-a", "pdu-b"] if mode == "wired" else ["pdu-a"])
        for node in life.servers.values() if "no-node-meters" in names else ():
            next(DISTURBANCES["meter-lost"](self, node))
        self.wait(5)
        self._create_budget(mode)
        for ratio in (0.0, 1.0, 0.0, 1.0):  # the agents learn their meters' timing
            self.load(ratio, *life.servers)
            self.wait(90 if "late-meter" in names else 30)
        self.wait(60)
        life.loop.start(self._record)
        self.wait(60)

    def _create_budget(self, mode):
        self.wiring = None
        if mode == "wired":
            site = physical_site("a-and-b", list(self.life.servers), WIRED_AMPERES)
            self.wiring = site.with_failed_feed("b")
            self.write(*site_lines("a-and-b", "n[1-4]", WIRED_AMPERES))
            self.apply()
            config = self.life.config("r01")
            self.budget_watts, self.peak_watts = config.budget_watts, config.limit_watts
            self.bounds["budget"] = self.budget_watts, self.peak_watts
        else:
            self.budget_watts = 2 * NODE_BUDGET_WATTS
            self.peak_watts = 2 * NODE_PEAK_WATTS if mode == "peak" else self.budget_watts
            self.set_budget()

    def wait(self, seconds):
        self.life.loop.sleep(seconds)

    def may_work(self, node):
        """Whether the node may run work: it is powered, and its agent has let jobs start since it
        booted.
        """
        if node.agent and self.is_open(node.name):
            self._working_boots[node.name] = node.booted_seconds
        return node.is_powered and self._working_boots.get(node.name) == node.booted_seconds

    def set_budget(self, ratio=1.0):
        watts, peak_watts = round(self.budget_watts * ratio), round(self.peak_watts * ratio)
        options = f"--peak {peak_watts}W" if peak_watts > watts else ""
        self.sign("n1", f"power budget set r01 {watts}W {options} --wait 0s")
        if ratio < 1:
            self.bound_by("budget", watts, peak_watts)
        else:
            self.bounds["budget"] = watts, peak_watts

    def bound_by(self, name, mean_watts, watts):
        """Start checking the rack's draw against lower limits, once the agents have had time to
        meet them.
        """

        async def later():
            await trio.sleep(CUT_SECONDS)
            self.bounds[name] = mean_watts, watts

        self.life.loop.start(later)

    async def _record(self):
        ratings = self.wiring.ratings_amperes() if self.wiring else {}
        while True:
            nodes = self.life.servers.values()
            draws = {
                node.name: chassis_power_watts(node.hardware.machine) if node.is_powered else 0.0
                for node in nodes
            }
            bounds = map(min, zip(*self.bounds.values(), strict=True))
            loads = {"rack": Load(sum(draws.values()), *bounds)}
            for key, amperes in breaker_amperes(self.wiring, draws).items() if ratings else ():
                loads[key] = Load(amperes, CONTINUOUS_RATIO * ratings[key], ratings[key])
            speeds = [[speed(gpu) for gpu in node.hardware.gpus] for node in nodes]
            percents = [100 * fmean(filter(None, each)) if any(each) else None for each in speeds]
            self.seconds.append(Second(loads, percents))
            await trio.sleep(1)

    def minute_ratio(self, end=None):
        """Return the highest load of the rack or any breaker in the minute before `end`.

        The load is the minute's mean, as a fraction of the allowed mean.
        """
        minute = [second.loads for second in self.seconds[:end][-60:]]
        return max(
            sum(loads[key].value for loads in minute)
            / sum(loads[key].mean_bound for loads in minute)
            for key in minute[-1]
        )

    def speed_percent(self, index, end=None, seconds=60):
        """Return a node's mean speed in percent while it was busy; 100 if it was mostly idle."""
        speeds = list(filter(None, (one.speeds[index] for one in self.seconds[:end][-seconds:])))
        return fmean(speeds) if len(speeds) >= 0.45 * seconds else 100.0

    def status(self):
        """Return what `power status` on the first running agent says about the
        rack's protection.
        """
        node = next((one for one in self.life.servers.values() if one.agent), None)
        if node is None:
            return "no agent"
        domains = self.run(node.name, "power status --json").document.get("currencies")
        if not domains:
            return "no budget"
        domain = next(one for one in domains if one["currency"] == "rack:r01")
        words = [domain["verdict"]["protection"], domain["grade"], domain["guarantee"]]
        words += [one["kind"] for one in domain["unmet_conditions"]]
        blamed = domain["verdict"].get("cause", {}).get("nodes", ())
        return " ".join(words + [f"cause={name}" for name in blamed])

    def reserves_watts(self):
        """Return what each running agent sets aside for fans and CPUs, by the node's name."""
        return {
            name: writer.devices.chassis.rest_watts
            for name, node in self.life.servers.items()
            if (writer := node.agent and node.agent.power.limits.writer)
        }

    def describe(self):
        watts = self.seconds[-1].loads["rack"].value
        text = f"{len(self.seconds) - 60:4} s {watts:5.0f} W {self.minute_ratio():.3f}"
        for node in self.life.servers.values():
            text += f"  {node.name} {[gpu.limit_in_force_watts for gpu in node.hardware.gpus]}"
            if writer := node.agent and node.agent.power.limits.writer:
                devices = writer.devices
                text += f" cap {devices.cap_watts} reserve {devices.chassis.rest_watts}"
        return f"{text}  {self.status()}"


def instant_ratio(second):
    return max(load.value / load.bound for load in second.loads.values())


def parse_case(case):
    """Return the mode, and each disturbance's name, parameter and node."""
    mode, _, words = case.partition(":")
    return mode, re.findall(r"([a-z-]+)=?(\d*)@?(\w*)", words)


class Run:
    """One run of a test case: the simulated rack and the faults that are active.

    It also counts the status that the rack reported while it was overloaded.
    """

    def __init__(self, rack, is_traced):
        self.rack = rack
        self.reported_seconds = Counter()
        self._is_traced = is_traced
        self._running = []

    def begin(self, name, parameter, target):
        nodes = self.rack.life.servers
        arguments = [int(parameter)] if parameter else []
        for node in nodes.values() if target == "all" else [nodes[target or "n2"]]:
            self._running.append(DISTURBANCES[name](self.rack, node, *arguments))
            next(self._running[-1])

    def advance(self, seconds, *, is_ending=False):
        rack = self.rack
        for second in range(seconds):
            for disturbance in list(self._running):
                try:
                    disturbance.send(not is_ending)
                except StopIteration:
                    self._running.remove(disturbance)
            rack.wait(1)
            if second % 10 < 9:
                continue
            if self._is_traced:
                print(rack.describe(), file=sys.__stdout__, flush=True)
            if rack.minute_ratio() > 1 or sum(instant_ratio(one) > 1 for one in rack.seconds[-10:]):
                self.reported_seconds[rack.status()] += 10


def play(folder, case, heal_seconds, is_traced):
    mode, parts = parse_case(case)
    names = {name for name, _, _ in parts}
    rack = Rack(folder, mode, names)
    indexes = range(len(rack.life.servers))
    usual_speeds = [rack.speed_percent(index) for index in indexes]
    usual_status = rack.status()
    usual_reserves = rack.reserves_watts()

    run = Run(rack, is_traced)
    for part in parts:
        if part[0] == "pause":
            run.advance(int(part[1]))
        elif part[0] not in SETUPS:
            run.begin(*part)
            run.advance(60)
    is_long = names & {*METER_FAULTS} and names & {*RESTARTS}
    run.advance((RESTART_TOGETHER_SECONDS if is_long else TOGETHER_SECONDS) - 60)
    last_status, ended = rack.status(), len(rack.seconds)
    last_reserves = rack.reserves_watts()
    if is_traced and rack.life.servers["n1"].agent:
        print(rack.run("n1", "power status").output, file=sys.__stdout__, flush=True)

    is_healed = False
    while not is_healed and len(rack.seconds) < ended + heal_seconds:
        run.advance(60, is_ending=True)
        speeds = [rack.speed_percent(index, seconds=30) for index in indexes]
        is_fast = all(now > usual - 3 for now, usual in zip(speeds, usual_speeds, strict=True))
        is_healed = is_fast and rack.minute_ratio() <= 1 and rack.status() == usual_status

    ends = range(60, len(rack.seconds) + 1)
    lowest_speeds = [
        min(rack.speed_percent(index, end, 120) for end in ends[::10]) for index in indexes
    ]
    return {
        "case": case,
        "minute_ratio": round(max(map(rack.minute_ratio, ends)), 3),
        "instant_ratio": round(max(map(instant_ratio, rack.seconds)), 3),
        "seconds_over": sum(instant_ratio(second) > 1 for second in rack.seconds),
        "last_minute_ratio": round(rack.minute_ratio(ended), 3),
        "reported_while_over": run.reported_seconds,
        "points_lost": [round(a - b) for a, b in zip(usual_speeds, lowest_speeds, strict=True)],
        "last_status": last_status,
        "reserve_gained_watts": max(
            last_reserves.get(name, watts) - watts for name, watts in usual_reserves.items()
        ),
        "healed_seconds": len(rack.seconds) - ended if is_healed else None,
        "last_state": rack.describe(),
        "errors": sorted({str(one)[-160:] for one in rack.life.violations})[:2],
    }


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("case", help="\n".join((*SETUPS, *DISTURBANCES)))
    parser.add_argument("--heal", type=int, default=1800, help="seconds to regain the usual state")
    parser.add_argument("--trace", action="store_true", help="print the state every 10 s")
    options = parser.parse_args()
    gc.disable()  # finalizers would run at times that depend on the parent process
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    run_and_exit(
        lambda folder, *_: play(folder, options.case, options.heal, options.trace),
        prints_result=True,
        parent=memory,
    )


if __name__ == "__main__":
    main()
