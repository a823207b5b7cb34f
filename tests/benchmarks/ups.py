"""Measures the time from a UPS switching to battery until the GPU limits have fallen.

For comparison, it also times a budget that is lowered with `power budget set`. Run `python -m
tests.benchmarks.ups`.
"""

import statistics
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.power_racks import PowerRack, boottime_seconds
from tests.support.harness.power.temporary_limits import is_within, loaded_rack
from tests.support.harness.third_party import nut

ROUNDS = 3


def seconds_until(condition, began):
    wait_until(condition, seconds=120, why="the limits change")
    return boottime_seconds() - began


def main():
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        rack = loaded_rack(PowerRack(folder, stack))
        ups, budget = nut.Ups(rack, stack, "20%"), rack.budget_watts
        watts, rounds = int(0.8 * budget), []

        def rest():
            seconds_until(lambda: not is_within(rack, watts), 0)
            time.sleep(3)

        for _ in range(ROUNDS):
            began = boottime_seconds()
            rack.run("power", "budget", "set", "r01", str(watts), "--yes", "--wait=0s")
            by_hand = seconds_until(lambda: is_within(rack, watts), began)
            rack.run("power", "budget", "set", "r01", str(budget), "--yes")
            rest()
            began = boottime_seconds()
            ups.set_status("OB")
            seen = seconds_until(lambda: ups.status() == "OB", began)
            rounds.append((by_hand, seen, seconds_until(lambda: is_within(rack, watts), began)))
            print("budget set {:.1f} s; upsd shows OB {:.1f} s; UPS {:.1f} s".format(*rounds[-1]))
            ups.set_status("OL")
            rest()
        by_hand, seen, by_ups = map(statistics.median, zip(*rounds, strict=True))
        print(
            f"medians: budget set {by_hand:.1f} s, UPS {by_ups:.1f} s, of which upsd {seen:.1f} s"
        )


if __name__ == "__main__":
    main()
