"""Overloads a rack of real agents with a load that has no slot, and measures the throttle's end.

    python -m tests.simulation.emergency_life SCENARIO [--trace]

Two servers have a budget of 5,750 W and one PDU. The load lasts for 90 s, and then shrinks or goes.
The result is one line of JSON about the five minutes after that. Run this module in its own
process, because it permanently replaces the clock, threads and network.
"""

import gc
import sys
from itertools import count
from statistics import fmean
from typing import NamedTuple

import trio

from esnode.drivers.simulated.physics import chassis_power_watts
from simulations.life.slow_faults import set_uncapped_load
from tests.simulation.entry_point import run_and_exit
from tests.simulation.pair_disturbances import COOL_WATTS
from tests.simulation.pairs_life import Rack

OVERLOAD_SECONDS = 90
RELEASE_SECONDS = 300
WORK_SECONDS, PAUSE_SECONDS = 20, 10


class Scenario(NamedTuple):
    first_watts: int
    later_watts: int
    mode: str = "peak"
    is_pausing: bool = False
    """All jobs work for 20 s, and then pause for 10 s."""
    meter_ratio: float = 1.0
    """What the PDU shows of the true draw."""
    is_cool: bool = False
    """Fans and CPUs leave a part of their reserve unused."""
    restarts: bool = False
    """The jobs end during the overload. All agents restart, and the next jobs begin later."""


SCENARIOS = {
    "pausing_jobs": Scenario(1000, 0, is_pausing=True),
    "halved": Scenario(1600, 800),
    "quartered": Scenario(1600, 400),
    "gone": Scenario(1600, 0),
    "strict_halved": Scenario(1200, 600, "strict"),
    "strict_pausing_jobs": Scenario(1000, 600, "strict", is_pausing=True),
    "high_meter": Scenario(1600, 0, "strict", meter_ratio=1.05, is_cool=True),
    "high_meter_pausing_jobs": Scenario(1600, 0, is_pausing=True, meter_ratio=1.05),
    "restart_between_jobs": Scenario(800, 800, "strict", restarts=True),
}


class OverloadedRack(Rack):
    """A rack with one PDU, and a load beside its servers."""

    def __init__(self, folder, scenario, is_traced):
        super().__init__(folder, scenario.mode, {"pdu", "fans"} if scenario.is_cool else {"pdu"})
        self.load_watts = 0
        self.draws_watts = []
        self.deepest_cut_ratio = 0.0
        self._is_traced = is_traced
        self.feeds._draw_watts = lambda: scenario.meter_ratio * self.watts()
        if scenario.is_cool:
            set_uncapped_load(COOL_WATTS)

    def watts(self):
        machines = (one.hardware.machine for one in self.life.servers.values())
        return self.load_watts + sum(map(chassis_power_watts, machines))

    def cut_ratio(self):
        agents = filter(None, (one.agent for one in self.life.servers.values()))
        cuts = (ppm for agent in agents for ppm in agent.power.deps.cuts_ppm.values())
        return max(cuts, default=0) / 1e6

    def observe(self, seconds):
        for _ in range(seconds):
            self.wait(1)
            self.draws_watts.append(self.watts())
            self.deepest_cut_ratio = max(self.deepest_cut_ratio, self.cut_ratio())
            if self._is_traced and len(self.draws_watts) % 5 == 0:
                line = f"{self.watts():5.0f} W, cut {self.cut_ratio():.3f}: {self.describe()}"
                print(line, file=sys.__stdout__, flush=True)

    def mean_speed_percent(self):
        return fmean(self.speed_percent(index) for index in range(len(self.life.servers)))

    async def pause_jobs(self):
        for second in count():
            is_working = second % (WORK_SECONDS + PAUSE_SECONDS) < WORK_SECONDS
            self.load(float(is_working), *self.life.servers)
            await trio.sleep(1)

    def restart_between_jobs(self):
        self.load(0.0, *self.life.servers)
        self.observe(70)
        for one in self.life.servers.values():
            one.stop()
            self.wait(3)
            self.life.start(one)
        self.observe(200)
        self.load(1.0, *self.life.servers)


def play(folder, name, *options):
    gc.disable()
    scenario = SCENARIOS[name]
    rack = OverloadedRack(folder, scenario, "--trace" in options)
    if scenario.is_pausing:
        rack.life.loop.start(rack.pause_jobs)
        rack.observe(90)
    usual_speed_percent = rack.mean_speed_percent()
    rack.load_watts = scenario.first_watts
    rack.observe(OVERLOAD_SECONDS)
    overload_status = rack.status()
    rack.load_watts = scenario.later_watts
    rack.draws_watts.clear()
    if scenario.restarts:
        rack.restart_between_jobs()
    rack.observe(90 if scenario.restarts else RELEASE_SECONDS)

    draws = rack.draws_watts
    minutes = [fmean(draws[start : start + 60]) for start in range(len(draws) - 59)]
    return {
        "deepest_cut_ratio": round(rack.deepest_cut_ratio, 3),
        "last_cut_ratio": round(rack.cut_ratio(), 3),
        "last_ratio": round(fmean(draws[-30:]) / rack.budget_watts, 3),
        # What the jobs draw, of what the budget leaves them beside the load.
        "jobs_ratio": round(
            (fmean(draws[-30:]) - rack.load_watts) / (rack.budget_watts - rack.load_watts), 3
        ),
        "minute_ratio": round(max(minutes) / rack.budget_watts, 3),
        "seconds_over": sum(watts > rack.peak_watts for watts in draws),
        "usual_speed_percent": round(usual_speed_percent),
        "last_speed_percent": round(rack.mean_speed_percent()),
        "overload_status": overload_status,
        "last_status": rack.status(),
        "capacity": " ".join(rack.run("n1", "power capacity r01").output.split()),
        "errors": sorted({str(one)[-160:] for one in rack.life.violations})[:2],
    }


if __name__ == "__main__":
    run_and_exit(play, prints_result=True)
