"""Shared set-up for gossip scenarios, and one scenario that runs in its own process."""

import sys

from cluster.base.members import MemberState
from simulations import faults
from simulations.fleet import Fleet
from simulations.observations import AllSee, changes_to


def joined(count: int, *, seed: int = 1, rack_size: int = 10) -> Fleet:
    """Return a simulated fleet whose nodes have joined at once, and all see each other."""
    fleet = Fleet(count, seed=seed, rack_size=rack_size)
    fleet.start_all()
    fleet.run_for(5.0)
    assert AllSee(fleet, fleet.nodes)()
    return fleet


def run_eventful(seed: int) -> str:
    """Simulate a join, packet loss, a crash and a pause.

    Return a digest of all messages and events.
    """
    fleet = joined(12, seed=seed, rack_size=4)
    fleet.network.change(loss_ratio=0.1, duplicate_ratio=0.1)
    faults.crash(fleet.nodes[3], is_host_up=False)
    faults.pause(fleet.nodes[5])
    fleet.run_for(4.0)
    faults.resume(fleet, fleet.nodes[5])
    fleet.run_for(6.0)
    assert changes_to(fleet, MemberState.FAILED)
    return fleet.world.trace_digest


if __name__ == "__main__":
    print(run_eventful(int(sys.argv[1])))
