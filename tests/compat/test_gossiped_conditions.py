"""Nodes now include their health conditions in gossip.

Agents of earlier releases can still read it.
"""

from cluster.rack.conditions import Condition, ConditionKind
from cluster.rack.model import NodeState
from cluster.rack.wire import encode_node_state

DECODE = """
import sys
from cluster.rack.wire import decode_node_state
first, second = (decode_node_state(bytes.fromhex(data)) for data in sys.argv[1:])
print(first == second, *first.flags)
"""


def test_release_reads_the_flags_beside_conditions(each_release):
    hot = Condition.of(ConditionKind.OVERHEATING, "GPU 0 is overheating", "GPU-0")
    states = [
        encode_node_state(NodeState(agent_version="0.3.0", flags=(hot.flag,), conditions=found))
        for found in ((hot,), ())
    ]
    assert states[0] != states[1]
    output = each_release.python("-c", DECODE, *(state.hex() for state in states))
    ignores_conditions = each_release.version in ("0.1.0", "0.2.0")
    assert output.split() == [str(ignores_conditions), "overheating"]
