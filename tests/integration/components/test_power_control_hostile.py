"""Malicious power messages from a member do not crash its peer. The hosts run on loopback."""

from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from cluster.base.codec import encode_document
from cluster.gossip.messages import Application
from cluster.power.ledger.messages import OverloadReport, encode_message
from esnode.power.node.governor import POWER_CHANNEL
from tests.support.harness.cluster.hosts import until
from tests.support.harness.power.component_racks import RACK, Rack


async def test_hostile_power_messages_do_not_crash_a_peer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rack = Rack(tmp_path)
    async with AsyncExitStack() as stack:
        await rack.enter(stack)
        first, second = rack.nodes
        rack.sign(rack.genesis(400, first, second))
        await until(lambda: all(node.state == "enforcing" for node in rack.nodes))
        assert first.controller is not None
        governed = first.controller.governor
        assert governed is not None
        word = ("closing-statement", "x" * 60, bytes(16), (1, 0), 0, bytes(16), 0, (), ())
        stated = ("stated", encode_document((1, *word)), bytes(64))
        payload = encode_document((1, RACK, *stated))

        def fail(*_: object) -> None:
            raise ValueError("a mistake in this code")

        monkeypatch.setattr(governed.power, "receive", fail)
        counts = first.controller.deps.counts
        host = second.host
        assert host is not None
        for one in (payload, encode_message(RACK, OverloadReport(stamp=1, cut_ppm=0))):
            message = Application(channel=POWER_CHANNEL, priority=0, payload=one)
            host.submit(host.peer.send_application(first.node_id, message, host.now))
        await until(lambda: counts["faults"] >= 1 and counts["malformed"] >= 1)

        assert first.controller.governor is governed
        await until(lambda: any("dropped a power message" in line for line in first.notices))
