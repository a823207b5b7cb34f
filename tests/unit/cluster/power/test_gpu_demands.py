"""A node gossips, for each GPU, its workload type and the watts that it would draw without a limit.

Tests how these values are encoded, and that older agents can still read the message.
"""

import pytest

from cluster.base.codec import decode_document, encode_document
from cluster.base.structs import replace
from cluster.status.model import GPUS_MAX, GpuDigest, NodeState
from cluster.status.wire import STATE_BYTES_MAX, decode_node_state, encode_node_state
from cluster.status.work import WorkDigest

PLAIN = GpuDigest(index=0, is_up=True, power_draw_watts=500.0, power_cap_watts=500.0)
KNOWN = replace(PLAIN, uncapped_draw_watts=1399.0, load="compute")


def state(*gpus, **fields):
    return NodeState(agent_version="0.8.0", gpus=gpus, work=WorkDigest(), **fields)


@pytest.mark.parametrize("work", [None, WorkDigest()])
@pytest.mark.parametrize(
    "gpus", [(KNOWN, PLAIN), (PLAIN, KNOWN), (replace(PLAIN, load="decode"),), (PLAIN,)]
)
def test_demands_arrive_with_their_gpus(gpus, work):
    sent = replace(state(*gpus), work=work)
    assert decode_node_state(encode_node_state(sent)) == sent


def test_demands_only_follow_the_fields_of_older_agents():
    older = decode_document(encode_node_state(state(PLAIN, PLAIN)))
    assert decode_document(encode_node_state(state(KNOWN, PLAIN))) == (*older, (1399,), (1,))


@pytest.mark.parametrize(
    "extras", [("text", 7), ((-5,), (99,)), (("x", 1, 2), ((),)), ((2**63,), (b"",))]
)
def test_invalid_demands_count_as_absent(extras):
    older = decode_document(encode_node_state(state(PLAIN)))
    assert decode_node_state(encode_document((*older, *extras))) == state(PLAIN)


def test_demands_take_no_room_from_other_fields():
    sizes = set()
    for length in range(1, 41):
        fields = {"flags": ("f" * 40,) * 10, "acknowledged_changes": ("c" * length,) * 6}
        without = encode_node_state(state(*[PLAIN] * GPUS_MAX, **fields))
        data = encode_node_state(state(*[KNOWN] * GPUS_MAX, **fields))
        assert data == without or len(data) <= STATE_BYTES_MAX
        sizes.add(len(data) - len(without))

    assert sizes == {0, 4 * GPUS_MAX + 6}
