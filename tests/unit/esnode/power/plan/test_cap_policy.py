"""Tests how a node chooses its cap in special cases.

They include a rack under `cluster freeze`, peers that run an older release, and an inference server
that needs watts for bursts.
"""

import pytest

from esnode.power.plan.policy import CapPolicy
from tests.support.harness.power.demand_racks import rack_of


@pytest.fixture
def bursty(tmp_path):
    """Return a node with one busy GPU and an idle one, beside a busy node."""
    return rack_of(tmp_path, lambda at: [700, 70, 700, 700])


@pytest.mark.parametrize("is_frozen", [False, True])
@pytest.mark.parametrize("is_busy", [False, True])
def test_node_pools_its_allowance_unless_it_is_frozen(tmp_path, is_busy, is_frozen):
    watts = 700 if is_busy else 120
    rack, node = rack_of(tmp_path, lambda at: [watts, watts, 700, 700])
    node._link.apply(CapPolicy(is_frozen=is_frozen))
    rack.world.run_until(12)

    assert node.power.may_lend == (not is_frozen)


def test_gain_is_neutral_beside_older_peers_and_zero_while_frozen(bursty):
    (rack, node), gains = bursty, []
    for policy in ({}, {"older_peers": tuple(rack.nodes)[1:]}, {"is_frozen": True}):
        node._link.apply(CapPolicy(**policy))
        rack.world.run_until(rack.world.now + 10)
        gains.append(node.power.view(node.now).demand.gain_ratio)

    assert 0 < gains[0] < 1
    assert gains[1:] == [1, 0]
    assert len(set(node.gpus.limits_watts)) == 1
