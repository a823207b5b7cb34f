"""Starts a new agent behind a meter whose value may not change, in a rack with a peak.

    python -m tests.simulation.first_value_life node:freeze+crash+rise+start
    python -m tests.simulation.first_value_life rack:coarse=200+idle+stop+start

A case names the meters that the nodes follow, `node` or `rack`, and steps that are 5 s apart. The
steps strike n2. `rise` is from a load of 0.2, which n2 then has from the beginning. The result is
one line of JSON: the highest minute, and the busy nodes' mean speed after the last step.
"""

import argparse
import gc
from statistics import fmean

from simulations.life.sandbox import patch
from simulations.life.slow_faults import coarsen_meter, freeze_meter, set_uncapped_load
from tests.simulation.entry_point import run_and_exit
from tests.simulation.pair_disturbances import COOL_WATTS
from tests.simulation.pairs_life import Rack

AFTER_SECONDS = 1000
"""A new agent is cautious for 700 s, which hides a wrong trust in its meter."""


class Steps:
    """The steps of a case, by their names."""

    def __init__(self, rack, meters):
        self._rack = rack
        self._node = rack.life.servers["n2"]
        self._has_rack_meter = meters == "rack"
        self._load_ratio = 1.0

    def load(self, ratio):
        self._load_ratio = ratio
        if self._node.is_powered:
            self._rack.load(ratio, "n2")

    def rise(self):
        self.load(1.0)

    def idle(self):
        self.load(0.0)
        self._rack.wait(400)  # longer than the readings that a stopping agent leaves

    def cool(self):
        """Leave a third of each reserve unused, which only a meter can show."""
        set_uncapped_load(COOL_WATTS)
        self._rack.wait(300)

    def coarse(self, watts):
        if self._has_rack_meter:
            patch("simulations.life.feeds:_STEP_WATTS", watts)
            patch("simulations.life.feeds:_NOISE_RATIO", 0.0)
        for node in self._rack.life.servers.values():
            coarsen_meter(node, watts)

    def freeze(self):
        if self._has_rack_meter:
            self._rack.feeds.states["pdu-a"] = "stuck"
        else:
            freeze_meter(self._node, is_frozen=True)

    def crash(self):
        self._node.kill()

    def stop(self):
        self._node.stop()

    def off(self):
        self._node.power_off()

    def start(self):
        was_powered = self._node.is_powered
        self._rack.life.start(self._node)
        if not was_powered:
            while not self._rack.is_open("n2"):
                self._rack.wait(1)
            self.load(self._load_ratio)


def play(folder, case):
    meters, _, words = case.partition(":")
    rack = Rack(folder, "peak", {"pdu", "no-node-meters"} if meters == "rack" else set())
    steps = Steps(rack, meters)
    if "rise" in words:
        steps.load(0.2)
        rack.wait(60)
    began = len(rack.seconds)
    for word in words.split("+"):
        name, *arguments = word.split("=")
        getattr(steps, name)(*map(int, arguments))
        rack.wait(5)
    rack.wait(AFTER_SECONDS)
    speeds = (speed for second in rack.seconds[-AFTER_SECONDS:] for speed in second.speeds)
    return {
        "case": case,
        "minute_ratio": round(max(map(rack.minute_ratio, range(began, len(rack.seconds)))), 3),
        "speed_percent": round(fmean(filter(None, speeds)), 2),
    }


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("case")
    case = parser.parse_args().case
    gc.disable()  # finalizers would run at times that depend on the parent process
    run_and_exit(lambda folder, *_: play(folder, case), prints_result=True)


if __name__ == "__main__":
    main()
