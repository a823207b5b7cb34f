"""A node counts its own draw as its peers do."""

from cluster.base.ids import NodeId
from cluster.rack.model import NodeState
from cluster.rack.wire import decode_node_state, encode_node_state
from esnode.power.rack.rack_state import RackStateCache


def test_own_draw_has_the_precision_of_gossip():
    node_id, rack = NodeId(bytes(16)), RackStateCache()
    state = NodeState(agent_version="0.8.0", power_draw_watts=2110.53)

    rack.record_local_state("n1", node_id, state, 0.0)

    gossiped = decode_node_state(encode_node_state(state))
    assert rack.peer_reports(0.0)[node_id].draw_watts == gossiped.power_draw_watts
