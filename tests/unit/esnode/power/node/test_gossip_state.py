"""Gossip rounds a node's draw.

The node rounds its own figure in the same way, to agree with its peers.
"""

from types import SimpleNamespace

import pytest

from cluster.status.model import NodeState
from cluster.status.wire import decode_node_state, encode_node_state
from esnode.power.measure.snapshot_loads import NodeDraw
from esnode.power.node.gossip_state import gossiped_power


@pytest.mark.parametrize("age_seconds", [None, 0.5], ids=["telemetry", "estimate"])
def test_own_draw_has_the_precision_of_gossip(age_seconds):
    draw = NodeDraw(watts=2110.53, source="dcmi", is_estimated=False, age_seconds=age_seconds)
    deps = SimpleNamespace(
        clock=lambda: 0.0,
        meters=SimpleNamespace(reports=(), domain_reports=()),
        demand_estimator=SimpleNamespace(draw=draw),
    )
    state = NodeState(agent_version="0.8.0", power_draw_watts=2110.53)

    own = gossiped_power(state, deps, None, None)

    assert own.power_draw_watts == decode_node_state(encode_node_state(own)).power_draw_watts
