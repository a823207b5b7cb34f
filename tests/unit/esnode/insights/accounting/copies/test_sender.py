"""Tests which peers hold a node's copies, and for how long."""

import json
from collections import Counter

import pytest
import trio

from cluster.base.ids import NodeId
from esnode.federation.peers import PeerNode
from esnode.insights.accounting.copies import folder, sender
from esnode.insights.accounting.copies.placement import ranked
from esnode.insights.accounting.copies.wire import USAGE_COPY


@pytest.fixture
def clock(monkeypatch, autojump_clock):
    """A virtual clock. It would jump while a thread works, so there are no threads."""

    async def run_inline(work, *given, **_):
        await trio.lowlevel.checkpoint()
        return work(*given)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_inline)
    return autojump_clock


async def holders_after(node, seconds):
    """Run a newly started sender, and return the names of its holders."""
    node.restart_sender()
    with trio.move_on_after(seconds):
        await node.sender.run()
    stored = json.loads((node.node.folder / sender.FILE_NAME).read_text())["holders"]
    return {node.name_of(NodeId.parse(holder)) for holder in stored}


def add(cluster, racks):
    return [cluster.add(f"n{number}", rack=rack) for number, rack in enumerate(racks)]


@pytest.mark.parametrize(("racks", "expected"), [("aaabc", {"n3", "n4"}), ("aab", {"n1", "n2"})])
async def test_holders_are_in_other_racks_if_there_are_any(cluster, clock, racks, expected):
    assert await holders_after(add(cluster, racks)[0], 30) == expected


async def test_holders_stay_when_nodes_join_and_a_first_other_rack_gets_a_copy(cluster, clock):
    node, *_ = add(cluster, "aaa")
    await holders_after(node, 30)
    cluster.add("more", rack="a")
    assert await holders_after(node, 600) == {"n1", "n2"}

    cluster.add("far", rack="b")
    assert await holders_after(node, 600) == {"n1", "n2", "far"}


async def test_silent_holder_is_replaced_after_an_hour_across_restarts(cluster, clock):
    node, first, _ = add(cluster, "abb")
    await holders_after(node, 30)
    cluster.add("spare", rack="b")
    first.fail()
    assert await holders_after(node, 3500) == {"n1", "n2"}

    first.fail(is_live=True)
    await holders_after(node, 30)
    first.fail()
    assert await holders_after(node, 3500) == {"n1", "n2"}
    assert await holders_after(node, 200) == {"n2", "spare"}


async def test_silent_holder_stays_while_no_peer_can_replace_it(cluster, clock):
    node, first, _ = add(cluster, "abb")
    await holders_after(node, 30)
    first.fail()

    assert await holders_after(node, 4000) == {"n1", "n2"}


@pytest.mark.parametrize("cause", ["removed", "full"])
async def test_removed_or_full_holder_is_replaced_at_once(cluster, clock, cause):
    node, first, _ = add(cluster, "abb")
    await holders_after(node, 30)
    cluster.add("spare", rack="b")
    if cause == "removed":
        cluster.remove("n1")
    else:
        first.copies._bytes_max = 1000

    assert await holders_after(node, 30) == {"n2", "spare"}


async def test_holder_with_the_most_copies_declines_only_new_ones(cluster, clock, monkeypatch):
    monkeypatch.setattr(folder, "COPIES_MAX", 1)
    first, second, _ = add(cluster, "aab")

    assert await holders_after(first, 600) == {"n1", "n2"}
    assert await holders_after(second, 30) == {"n0"}


async def test_older_peers_are_asked_at_a_bounded_rate_until_a_holder_is_found(cluster, clock):
    node, *peers = add(cluster, "aa" + "b" * 30)
    for peer in peers[1:]:
        del peer.handlers[USAGE_COPY]

    assert await holders_after(node, 210) == {"n1"}
    assert len(cluster.requests) == 31


def test_copies_spread_over_the_cluster():
    nodes = [
        PeerNode(node_id=NodeId(number.to_bytes(16)), name="", rack=str(number // 8))
        for number in range(200)
    ]

    counts = Counter(peer.node_id for own in nodes for peer in ranked(own, nodes)[:2])

    assert max(counts.values()) <= 8
