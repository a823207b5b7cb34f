"""A node reports that its own clock is wrong if most of its peers' clocks differ from it."""

from types import SimpleNamespace

import pytest
import trio

from cluster.base.ids import NodeId
from esnode.federation import clock_check as _clock_check
from esnode.federation.clock_check import ClockCheck
from esnode.federation.peers import PeerNode, PeerRequestFailed

SILENT = PeerRequestFailed("no answer")
OLDER = PeerRequestFailed("unknown request", is_refused=True)
EPOCH_SECONDS = 1e9


@pytest.mark.parametrize(
    ("peers", "round_trip_seconds", "offset"),
    [
        ([-3600, -3600], 0, "3,600 s ahead of n1, n2"),
        ([20], 0, "20 s behind n1"),
        ([3600, 0], 0, ""),
        ([3600, -3600], 0, ""),
        ([4, 4], 0, ""),
        ([4, 4], 3.5, ""),
        ([3600, SILENT], 0, ""),
        ([OLDER, 60], 0, "60 s behind n2"),
        ([], 0, ""),
    ],
)
async def test_a_node_is_wrong_if_most_peers_differ(
    autojump_clock, monkeypatch, peers, round_trip_seconds, offset
):
    def now():
        return EPOCH_SECONDS + trio.current_time()

    def node(number):
        return PeerNode(node_id=NodeId(bytes([number]) * 16), name=f"n{number}", rack="r01")

    async def ask(node_id, kind, body):
        await trio.sleep(round_trip_seconds)
        if isinstance(peer := peers[node_id[0] - 1], PeerRequestFailed):
            raise peer
        return str(now() + peer).encode()

    monkeypatch.setattr(_clock_check, "unix_seconds", now)
    members = [node(number) for number in range(1, len(peers) + 1)]
    cluster = SimpleNamespace(own=lambda: node(0), members=lambda: members, ask=ask)
    reports = []
    check = ClockCheck(cluster, reports.append)
    with trio.move_on_after(20):
        await check.run()

    assert reports == [offset]
    assert [one.message for one in check.conditions()] == [f"The node's clock is {offset}"] * bool(
        offset
    )
