"""Tests a node that was removed from the budget as powered off, and then boots again with its old
disk.
"""

from simulations.power.site import Site


def test_retired_node_that_returns_gives_up_its_cap_and_keeps_its_gate_closed():
    site = Site(3, 1, loss_ratio=0.0)
    site.run_for(20.0)
    node = max(site.nodes.values(), key=lambda one: one.machine.limit_watts)
    site.kill(node)
    node.machine.reboot()
    node.is_retired = True
    site.operator.retire(site.epoch(), node.node_id, None)
    site.publish()
    site.run_for(20.0)

    node.records_persisted_count = site.operator.count
    node.start()
    site.run_for(20.0)

    assert node.machine.limit_watts == 0
    assert not node.machine.is_gate_open
