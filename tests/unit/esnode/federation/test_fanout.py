"""Tests sending one request to many peers."""

import trio

from esnode.federation.calls import Call
from esnode.federation.codecs import NOTHING, as_json
from esnode.federation.peers import PeerNode, PeerRequestFailed

CALL = Call("kind", NOTHING, as_json(int))
NAMES = ("fine", "garbled", "old", "silent", "down")
PEERS = [PeerNode(node_id=name, name=name, rack="r", is_live=name != "down") for name in NAMES]


class Cluster:
    name_of = staticmethod(str)

    def own(self):
        return None

    async def ask(self, node, kind, body):
        assert node != "down"
        if node == "old":
            raise PeerRequestFailed("unknown request", is_refused=True)
        await trio.sleep(3600 if node == "silent" else 0.1)
        return b"7" if node == "fine" else b"{"


async def test_ask_all_names_the_reason_for_each_missing_reply(autojump_clock):
    replies, errors = await CALL.ask_all(Cluster(), PEERS, None)
    assert replies == [(PEERS[0], 7)]
    assert errors == {
        "garbled": "invalid reply",
        "old": "needs an upgrade",
        "silent": "timed out",
        "down": "down",
    }


async def test_deadline_separates_silent_peers_from_those_never_asked(autojump_clock):
    peers = [PEERS[3], PEERS[0]]
    results = await CALL.ask_each(Cluster(), peers, None, all_seconds=1, concurrency=1)
    assert [str(result) for result in results.values()] == [
        "no answer within 1 s",
        "not queried before the timeout",
    ]
