"""`python -m tests.benchmarks.record_spread`: how fast an operator's signed commands reach all
nodes, in virtual time.
"""

from statistics import median

from cluster.base.ids import NodeId
from cluster.gossip.effects import FetchCertificates
from cluster.identity.operator_records import NodeRevoked
from simulations import faults
from simulations.fleet import Fleet


def catch_up_seconds(seed, partition_seconds):
    """Cut one of three nodes off while an operator signs a command.

    Return the seconds from the end of the partition until that node has the command.
    """
    fleet = Fleet(3, seed=seed, has_records=True)
    fleet.begin_old()
    first, _, lone = fleet.nodes
    fleet.run_for(2)
    faults.cut_off(fleet, [lone])
    fleet.order(first, NodeRevoked(node_id=NodeId.of_public_key(bytes(32))))
    fleet.run_for(partition_seconds)
    fleet.network.heal()
    healed = fleet.now
    fleet.run_for(60, lambda: lone.peer.roster.log.heads == first.peer.roster.log.heads)
    return fleet.now - healed


class CountingFleet(Fleet):
    """A simulated cluster that counts how often its nodes ask a peer for missing operator commands.

    The requests return nothing here, so nodes ask again, and the count is an upper bound.
    """

    syncs = 0

    def obey(self, node, record):
        super().obey(node, record)
        node.gossip.set_log_digest(2)

    def do(self, node, effects):
        self.syncs += sum(isinstance(effect, FetchCertificates) for effect in effects)
        super().do(node, effects)


def syncs_per_node(count, loss_ratio):
    """Sign one operator command, and return how often each node asks a peer for it on average.

    The periodic syncs are not counted.
    """
    fleet = CountingFleet(count, has_states=False)
    fleet.begin_old()
    for node in fleet.nodes:
        node.gossip.set_log_digest(1)
    fleet.run_for(1)
    fleet.network.change(loss_ratio=loss_ratio)
    fleet.syncs = 0
    fleet.broadcast(fleet.nodes[0], bytes(200))
    fleet.run_for(3)
    assert all(node.effect_log.records for node in fleet.nodes[1:])
    return fleet.syncs / count


def main():
    times = [catch_up_seconds(seed, cut) for seed in range(25) for cut in (2, 4, 10, 40)]
    print(f"a missed record arrives after {median(times):.1f} s, at worst {max(times):.1f} s")
    for loss_ratio in (0.0, 0.1):
        syncs = syncs_per_node(1000, loss_ratio)
        print(f"1,000 nodes, {loss_ratio:.0%} loss: {syncs:.3f} syncs per node and change")


if __name__ == "__main__":
    main()
