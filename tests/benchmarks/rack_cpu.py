"""`python -m tests.benchmarks.rack_cpu [SECONDS]`: an agent's CPU under a rack budget.

A rack of this version and a rack of the last release run side by side. Each has three nodes of
eight GPUs, of which two nodes are busy and capped.
"""

import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from tests.benchmarks.measuring import cpu_seconds
from tests.compat.release import LAST_RELEASE, install
from tests.support.harness.agent.agents import REPOSITORY
from tests.support.harness.power.power_racks import PowerRack

EIGHT_GPUS = ("--hardware", "simulated:h100x8", "--power-rest-watts", "2400")
WARM_UP_SECONDS = 30


class VersionRack(PowerRack):
    checkout = REPOSITORY

    def start(self, name, **more):
        return super().start(name, PYTHONPATH=str(self.checkout), **more)


def compare(baseline, seconds, *, flags=(), busy_count=0):
    """Return the CPU use of an agent of the older version and of this one, as
    fractions of a core.
    """
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        racks = [VersionRack(Path(name) / one, stack, flags=flags) for one in ("old", "new")]
        racks[0].checkout = baseline
        for rack in racks:
            rack.form()
            rack.create_budget()
            for node in rack.names[:busy_count]:
                rack.load(node, 1.0)

        def means():
            return [
                sum(cpu_seconds(agent.pid) for agent in rack.agents.values()) / len(rack.agents)
                for rack in racks
            ]

        time.sleep(WARM_UP_SECONDS)
        print(f"measuring for {seconds:g} s", flush=True)
        before = means()
        time.sleep(seconds)
        return [(now - then) / seconds for now, then in zip(means(), before, strict=True)]


def main():
    seconds = float(sys.argv[1]) if sys.argv[1:] else 120
    with tempfile.TemporaryDirectory() as name:
        release = install(Path(name), LAST_RELEASE)
        old, new = compare(release.path, seconds, flags=EIGHT_GPUS, busy_count=2)
    print(f"CPU per agent: {LAST_RELEASE} {old:.2%}, now {new:.2%}, ratio {new / old:.2f}")


if __name__ == "__main__":
    main()
