"""Selection of the nodes to query in a large cluster."""

from cluster.base.ids import NodeId
from cluster.status.model import NodeState
from esnode.federation.peers import PeerNode
from esnode.jobs.cluster.queue.node_selection import (
    QUERIED_NODES_MAX,
    TRIGGER_INTERVAL_SECONDS,
    FreeGpus,
    candidates,
)
from tests.support.builders.placing_places import need

OWN = PeerNode(node_id=NodeId(b"\x00" * 16), name="own", rack="r0")


def node(number: int, rack: int, free: int | None) -> PeerNode:
    """Return a peer in the rack with this number. Rack 0 is the local node's."""
    state = NodeState(agent_version="1", gpu_count=8, gpu_busy_count=8 - (free or 0))
    return PeerNode(
        node_id=NodeId(bytes([number, rack]) + bytes(14)),
        name=f"n{number}",
        rack=f"r{rack}",
        state=state if rack == 0 else None,
        free_gpus_of_rack=None if rack == 0 else free,
    )


def cluster(free_racks: tuple[int, ...], racks: int = 9) -> list[PeerNode]:
    """Return racks of ten nodes, in which only those in `free_racks` have free GPUs."""
    return [
        node(number, rack, 2 if rack in free_racks else 0)
        for rack in range(racks)
        for number in range(1, 11)
    ]


def test_free_gpus_of_any_rack_are_found_by_a_job_that_has_waited() -> None:
    for free in range(1, 9):
        for turn in range(256):
            asked = candidates(need(), OWN, cluster((free,)), turn, are_full_asked=True)
            assert f"r{free}" in [peer.rack for peer in asked]
            assert len(asked) == QUERIED_NODES_MAX


def test_full_racks_are_queried_in_rotation() -> None:
    for free in ((), (2, 5), (1, 2, 3, 4, 5)):
        others = cluster(free)
        asked = [
            peer.rack
            for turn in range(256)
            for peer in candidates(need(), OWN, others, turn, are_full_asked=True)
        ]
        assert set(asked) == {f"r{rack}" for rack in range(9)}


def test_nodes_reported_full_are_not_queried_at_first() -> None:
    asked = candidates(need(), OWN, cluster((3,)), 7)

    assert {peer.rack for peer in asked} == {"r3"}


def test_known_fast_node_is_always_queried() -> None:
    others = cluster((1, 2, 3))
    known = others[-1]

    for turn in range(256):
        asked = candidates(need(), OWN, others, turn, known=known.node_id.hex())
        assert known in asked
        assert len(asked) == len({peer.node_id for peer in asked}) == QUERIED_NODES_MAX


def test_freed_gpu_notifications_are_rate_limited() -> None:
    def free(*counts: int) -> list[PeerNode]:
        return [node(number, 0, count) for number, count in enumerate(counts, start=1)]

    received = FreeGpus()

    assert not received.are_more(free(0, 0), 100.0)
    assert received.are_more(free(1, 0), 101.0)
    assert not received.are_more(free(1, 1), 102.0)
    assert not received.are_more(free(0, 1), 103.0)
    assert received.are_more(free(0, 1), 101.0 + TRIGGER_INTERVAL_SECONDS)
    assert not received.are_more(free(0, 1), 200.0)
    assert received.are_more(free(1, 1), 201.0)
