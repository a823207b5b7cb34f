"""The destination of a migration can be given as a node's name or as a unique prefix of its ID."""

from types import SimpleNamespace
from typing import Any

import pytest

from cluster.base.ids import NodeId
from esnode.federation.peers import PeerNode
from esnode.jobs.cluster.service import ClusterJobService
from esnode.jobs.dependencies import JobRefused

C1 = PeerNode(node_id=NodeId(bytes.fromhex("ab" * 16)), name="c1", rack="r")
C2 = PeerNode(node_id=NodeId(bytes.fromhex("c1" * 16)), name="c2", rack="r")


@pytest.fixture
def moves() -> ClusterJobService:
    peers: Any = SimpleNamespace(others=lambda: (C1, C2), own=lambda: None)
    unused: Any = None
    return ClusterJobService(
        outbound=unused,
        scheduler=unused,
        inbound=unused,
        evacuator=unused,
        receiver=unused,
        ownership=unused,
        replacer=unused,
        staying=unused,
        listing=unused,
        finder=unused,
        backups=unused,
        recovery=unused,
        gpus=unused,
        free_gpus=unused,
        exchange=unused,
        predecessors=unused,
        handover=unused,
        peers=peers,
        is_sending=False,
    )


def test_node_name_takes_precedence_over_id_prefix(moves: ClusterJobService) -> None:
    assert moves.find_node("c1") is C1


def test_node_is_found_by_unique_id_prefix(moves: ClusterJobService) -> None:
    assert moves.find_node("C1C1") is C2
    with pytest.raises(JobRefused, match="candidates: c1, c2"):
        moves.find_node("c3")
