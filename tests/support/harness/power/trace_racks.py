"""Runs real agents with 8 simulated H100s each, whose load follows a demand trace.

A demand trace lists the watts that each GPU would draw over time without a limit.
"""

import os
import signal
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from itertools import accumulate
from pathlib import Path

from esnode.drivers.simulated.demand_traces import read_demand_trace
from esnode.drivers.simulated.machine import LoadSet
from esnode.drivers.simulated.store import Store
from esnode.drivers.simulated.truth import PhysicalTruth
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.power_racks import PowerRack, boottime_seconds


@dataclass
class Played:
    limits: list[list[int]]
    """The enforced limits, with one row per row of the trace and one column per GPU."""
    highest_minute_watts: float
    """The highest one-minute mean of the machines' true total draw."""


class TraceRack(PowerRack):
    def __init__(self, folder, stack, file):
        self.file, self.trace = file, read_demand_trace(file)
        super().__init__(folder, stack, names=tuple(self.trace.nodes))
        self._flags = (
            "--cluster-bind", "127.0.0.1:0", "--hardware", "simulated:h100x8",
            "--enable-ipmi", "false",
        )  # fmt: skip
        self._players = []
        # A simulated GPU syncs its file on each change, which a disk makes slower than a driver.
        memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
        self._machines = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=memory)))

    def machine_path(self, name):
        return self._machines / f"{name}.json"

    def run(self, *words, on=None, **options):
        return super().run(*words, on=on or self.names[0], **options)

    def set_budget(self, watts, peak_watts=None):
        peak = ("--peak", str(peak_watts)) if peak_watts else ()
        self.run("power", "budget", "set", "r01", str(watts), *peak, "--yes", "--min-nodes",
                 str(len(self.names)))  # fmt: skip
        wait_until(
            lambda: all(
                self.grade(name) in ("A", "B") and self.power(name)["gate"]["is_open"]
                for name in self.names
            ),
            seconds=60,
            why="the budget is enforced",
        )
        self.budget_watts, self.since_seconds = peak_watts or watts, boottime_seconds()

    def inject_faults(self):
        """A third of the way through the trace, make one node lose its power meter, and kill
        another node's agent for a fifth of the trace.
        """
        time.sleep(self.trace.seconds[-1] / 3)
        self.run("simulated", "fault", "all", "meter-lost", on=self.names[1])
        self.agents[self.names[0]].end(signal.SIGKILL)
        time.sleep(self.trace.seconds[-1] / 5)
        self.start(self.names[0])

    def start_trace(self, names=None):
        for name in names or self.names:
            words = ("simulated", "load", "--trace", self.file, "--node", name, "--past-gate")
            player = subprocess.Popen(
                [sys.executable, "-m", "esnode", *words, "--path", self.machine_path(name)],
                stderr=subprocess.DEVNULL,
            )
            self._stack.enter_context(player)
            self._stack.callback(player.kill)
            self._players.append(player)

    def finish_trace(self):
        """Wait for the end of the trace, and read from the machines' files what happened."""
        assert [player.wait() for player in self._players] == [0] * len(self.names)
        trace = self.trace
        limits = [[0] * len(trace.columns) for _ in trace.rows]
        draws = [0.0] * len(trace.rows)
        histories = {name: Store(self.machine_path(name)).history() for name in self.names}
        starts = {
            name: next(line.at_seconds for line in lines if isinstance(line.event, LoadSet))
            for name, lines in histories.items()
        }
        for name, columns in trace.nodes.items():
            store = Store(self.machine_path(name))
            truth = PhysicalTruth(histories[name], host_boot_id=store.clocks.host_boot_id())
            for number, at in enumerate(trace.seconds):
                elapsed = at - trace.seconds[0]
                gpus = truth.machine_at(starts[name] + elapsed).gpus
                for column in columns:
                    limits[number][column] = gpus[trace.columns[column].gpu].limit_in_force_watts
                draws[number] += truth.at(max(starts.values()) + elapsed).chassis_power_watts
        totals, rows = list(accumulate(draws, initial=0.0)), round(60 / trace.step_seconds)
        means = [(end - start) / rows for start, end in zip(totals, totals[rows:], strict=False)]
        return Played(limits, max(means))
