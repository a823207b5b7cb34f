"""Starts an agent process on a machine whose hardware the test describes."""

from statistics import fmean

import pytest

from esnode.drivers.simulated.store import Store
from esnode.drivers.simulated.truth import truth_at
from tests.support.harness.agent.agents import (
    run_esnode,
    running_agent,
    wait_until,
)


class Machine:
    def __init__(self, folder, agent):
        self.folder = folder
        self.state = f"--state-dir={agent.state_dir}"
        self.store = Store(agent.state_dir / "simulated-hardware.json")

    def attempt(self, *words):
        return run_esnode(self.folder, self.state, *words, timeout_seconds=900)

    def run(self, *words):
        done = self.attempt(*words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def truth(self, later_seconds=0):
        machine = self.store.read_now()
        return truth_at(machine, machine.at_seconds + later_seconds)

    def wait_for_mean_limit(self, watts):
        def is_reached():
            limits = [gpu.cap_in_force_watts for gpu in self.truth().gpus]
            return fmean(limits) == pytest.approx(watts, rel=0.03)

        wait_until(is_reached, seconds=90, why=f"limits of about {watts} W")


def agent_on(folder, spec):
    flags = f"--hardware=simulated:{spec}", "--cluster-bind=127.0.0.1:0", "--enable-ipmi=false"
    return running_agent(folder, *flags)
