"""Scenarios in which jobs migrate because their rack is short of power.

There are two racks, each with one node of four simulated GPUs, which give the speeds. Run this
module in its own process, because it permanently replaces the clock, threads and network.
"""

import re
import sys
from pathlib import Path
from statistics import fmean

from cluster.migration import policy
from esnode.cli.demo.slowdown import work
from esnode.jobs.cluster.evacuation import power_gain
from simulations.life.cluster import Cluster
from simulations.life.defect_operations import stall_driver
from simulations.life.server import Server
from tests.simulation.entry_point import run_and_exit
from tests.simulation.row_life import SEED, Row


class Racks(Row):
    """Two racks: r01 with the node n1, and r02 with n2.

    Both nodes reserve the default watts for fans and CPUs.
    """

    def __init__(self, folder):
        life_settings = Server.settings
        Server.settings = lambda server: {
            key: value for key, value in life_settings(server).items() if key != "power_rest_watts"
        }
        self.life = Cluster(SEED, folder, lambda line: print(line, file=sys.__stdout__, flush=True))
        self.life._gpus_count = 4
        self.bound_watts = None
        self.life.on_join = self._watch
        self.starts_count = 0

    def start(self, first_watts, second_watts, second_jobs_count=0, load="mixed"):
        """Fill the first rack with jobs that may move, and start some in the second."""
        for name, rack, watts, count in (
            ("n1", "r01", first_watts, 4),
            ("n2", "r02", second_watts, second_jobs_count),
        ):
            self.life.add(name, rack)
            self.wait(5)
            self.sign(name, f"power budget set {rack} {watts}W")
            self.wait(10)
            for number in range(count):
                Path("job.yaml").write_text(
                    f"name: {name}-{number}\ncommand: ['true']\ndevices: {{gpu: 1}}\nload: {load}\n"
                )
                self.run(name, "job submit job.yaml --checkpoint ck")
        self.until(lambda: self.placement() == [4, second_jobs_count])
        self.wait(20)
        for server in self.life.servers.values():
            server.hardware.on_start = self._count_start

    def _count_start(self, process):
        self.starts_count += 1

    def placement(self):
        return [len(server.hardware.running) for server in self.life.servers.values()]

    def speeds(self, *names):
        machines = (self.life.servers[name].hardware.machine for name in names)
        return [
            work(gpu, machine.inlet_celsius)
            for machine in machines
            for gpu in machine.gpus
            if gpu.load.ratio
        ]

    def move_one_job(self, placement):
        """Wait until a job has migrated, and return the GPUs' mean speed before and after the
        migration.
        """
        before = fmean(self.speeds("n1", "n2"))
        self.until(lambda: self.placement() == placement, seconds=200)
        self.wait(20)
        after = fmean(self.speeds("n1", "n2"))
        print(f"mean speed {before:.1%} -> {after:.1%}", file=sys.__stdout__, flush=True)
        return before, after

    def reason(self):
        return " ".join(self.run("n1", "migrations --json").output.split())


def freed_watts(racks):
    """A job migrates out of a rack that is short of power, although it gains too little speed
    itself.

    The move is justified by the watts that it frees for the rack's other jobs.
    """
    racks.start(3500, 3500)
    before, after = racks.move_one_job([3, 1])
    assert after > before + 0.05
    assert "no job in the rack of n2 slows" in racks.reason()


def older_destination(racks):
    racks.start(3500, 3500)
    power_gain.ARRIVAL.kind = "unknown"  # to the destination, which has registered its handlers
    racks.move_one_job([3, 1])
    assert "in the rack of n2" not in racks.reason()


def both_short(racks):
    """Both racks are short of power, and a job migrates from one to the other.

    The jobs there slow down as much as the audit log predicted, and no job moves back.
    """
    # Without the rate limits, only the gain decides whether a job moves again.
    policy.COOL_DOWN_SECONDS = policy.HOUR_SECONDS = 1.0
    racks.start(2900, 3800, second_jobs_count=2, load="compute")  # the simulated GPUs' curve
    speed_there = min(racks.speeds("n2"))
    before, after = racks.move_one_job([3, 3])
    assert after > before + 0.03
    stated = int(re.search(r"rack of n2 lose up to (\d+)%", racks.reason())[1])
    lost = 100 * (speed_there - min(racks.speeds("n2")))
    print(f"worst loss: {stated}% stated, {lost:.1f}% true", file=sys.__stdout__, flush=True)
    assert abs(stated - lost) < 5

    racks.wait(200)
    assert racks.starts_count == 1
    for node in ("n1", "n2"):
        refusal = " ".join(racks.run(node, f"why {node}-1").output.split())
        assert "with the other jobs' gains and losses, is below the minimum" in refusal


def one_row(racks):
    """Two racks share one row budget, which slows their jobs.

    No job migrates between them, because it would get the same watts in the other rack.
    """
    racks.start(5000, 5000)
    racks.sign("n1", "power budget set row:a 5600W --racks r01,r02")
    racks.wait(200)
    assert max(racks.speeds("n1")) < 0.9
    assert racks.starts_count == 0
    assert "is below the minimum" in " ".join(racks.run("n1", "why n1-1").output.split())


def stalling_driver(racks):
    racks.start(3200, 3200)
    for _ in range(5):
        stall_driver(racks.life, "n1", 3)
        racks.wait(35)
    assert racks.starts_count >= 1


if __name__ == "__main__":
    run_and_exit(lambda folder, name: globals()[name](Racks(folder)))
