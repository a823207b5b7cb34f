"""Who gives its place to whom where a node has more callers than places."""

from collections.abc import Callable

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from cluster.base.ids import NodeId
from cluster.gossip.messages import Address
from cluster.transport.connection_limiter import (
    ConnectionLimiter,
    HandshakeRate,
    MemberHosts,
    PeerConnectionLimits,
    network_of,
)

ONE, OTHER, THIRD = NodeId(bytes(16)), NodeId(bytes(15) + b"1"), NodeId(bytes(15) + b"2")
SMALL = PeerConnectionLimits(known_max=4, known_per_node_max=3, waiting_max=4)


def is_ours(host: str) -> bool:
    return host.startswith("10.0.0.")


class Hall:
    """A doorstep with few places, and callers who stay for half a minute if they may."""

    def __init__(self, nursery: trio.Nursery, limits: PeerConnectionLimits = SMALL) -> None:
        self.nursery = nursery
        self.doorstep = ConnectionLimiter(limits, is_at_member=is_ours)
        self.gone: list[str] = []
        self.refused: list[str] = []

    async def come(self, name: str, node_id: NodeId, busy: float = 0.0) -> None:
        """Somebody has said who it is, is answered for so long, and then asks nothing more."""
        self.nursery.start_soon(self._call, name, node_id, busy)
        await wait_all_tasks_blocked()

    async def knock(self, name: str, host: str) -> None:
        """Somebody connects, and says nothing."""
        if not self.doorstep.admits(host):
            self.refused.append(name)
            return
        self.nursery.start_soon(self._stand, name, host)
        await wait_all_tasks_blocked()

    async def _call(self, name: str, node_id: NodeId, busy: float) -> None:
        with self.doorstep.know(node_id) as may_stay:
            if not may_stay:
                self.refused.append(name)
                return
            if busy:
                await trio.sleep(busy)
            with self.doorstep.idle(node_id, 30.0):
                await trio.sleep_forever()
        self.gone.append(name)

    async def _stand(self, name: str, host: str) -> None:
        try:
            with self.doorstep.stand(host, 30.0):
                await trio.sleep_forever()
        except trio.TooSlowError:
            self.gone.append(name)


async def test_per_node_limit_evicts_the_longest_idle_connection(
    autojump_clock: MockClock,
) -> None:
    async with trio.open_nursery() as nursery:
        hall = Hall(nursery)
        await hall.come("other", OTHER)
        await hall.come("busy", ONE, busy=5.0)
        for number in range(4):
            await hall.come(str(number), ONE)

        assert (hall.gone, hall.refused) == (["0", "1"], [])
        nursery.cancel_scope.cancel()


async def test_node_with_all_connections_busy_is_refused_another(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        hall = Hall(nursery)
        for name in "xyz":
            await hall.come(name, ONE, busy=5.0)
        await hall.come("late", ONE)
        await hall.come("other", OTHER)

        assert (hall.gone, hall.refused) == ([], ["late"])
        nursery.cancel_scope.cancel()


async def test_idle_member_connection_is_evicted_first(
    autojump_clock: MockClock,
) -> None:
    async with trio.open_nursery() as nursery:
        hall = Hall(nursery)
        for name, node_id in (("a", ONE), ("b", ONE), ("c", OTHER), ("d", OTHER)):
            await hall.come(name, node_id)
        await hall.come("early", THIRD)
        await trio.sleep(1.0)
        await hall.come("late", THIRD)

        assert (hall.gone, hall.refused) == (["a"], ["early"])
        nursery.cancel_scope.cancel()


async def test_unknown_peers_cannot_evict_member_connections(
    autojump_clock: MockClock,
) -> None:
    async with trio.open_nursery() as nursery:
        hall = Hall(nursery)
        for name, node_id in (("a", ONE), ("b", ONE), ("c", OTHER), ("d", OTHER)):
            await hall.come(name, node_id)
        await hall.knock("member", "10.0.0.1")
        for number in range(20):
            await trio.sleep(1.0)
            await hall.knock(f"stranger {number}", f"192.0.2.{number}")

        assert len(hall.gone) == 16
        assert all(name.startswith("stranger") for name in hall.gone)
        await hall.knock("another member", "10.0.0.2")
        assert hall.refused == []
        nursery.cancel_scope.cancel()


async def test_one_network_filling_the_queue_does_not_block_others(
    autojump_clock: MockClock,
) -> None:
    async with trio.open_nursery() as nursery:
        hall = Hall(nursery)
        for name in "abcde":
            await hall.knock(name, "192.0.2.1")
        assert (hall.gone, hall.refused) == ([], ["e"])

        await hall.knock("elsewhere", "192.0.2.2")
        await hall.knock("elsewhere too", "192.0.2.2")
        await hall.knock("more from there", "192.0.2.2")

        assert (hall.gone, hall.refused) == (["a", "b"], ["e", "more from there"])
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("host_of", "let_in"),
    [
        pytest.param(lambda number: "127.0.0.1", 5, id="one-address"),
        pytest.param(lambda number: f"2001:db8::{number:x}", 5, id="one-ipv6-network"),
        pytest.param(lambda number: f"2001:db8:{number:x}::1", 8, id="many-networks"),
        pytest.param(lambda number: f"10.0.0.{number}", 20, id="members"),
    ],
)
async def test_handshakes_are_rate_limited(
    host_of: Callable[[int], str], let_in: int, autojump_clock: MockClock
) -> None:
    await trio.sleep(60.0)
    doorstep = ConnectionLimiter(
        PeerConnectionLimits(
            per_network=HandshakeRate(burst_count=5.0, per_second=2.0),
            all_strangers=HandshakeRate(burst_count=8.0, per_second=2.0),
        ),
        is_at_member=is_ours,
    )

    at_once = sum(doorstep.admits(host_of(number)) for number in range(1, 21))
    await trio.sleep(1.0)
    later = sum(doorstep.admits(host_of(number)) for number in range(1, 21))

    assert at_once == let_in
    assert later == (20 if let_in == 20 else 2)


async def test_hundreds_may_join_at_once_behind_one_address(autojump_clock: MockClock) -> None:
    doorstep = ConnectionLimiter()

    assert sum(doorstep.admits("127.0.0.1") for _ in range(1000)) >= 400


async def test_member_address_cache_is_refreshed(autojump_clock: MockClock) -> None:
    places = [Address("10.0.0.1:7947"), Address("[fd00::1]:7947")]
    is_at_member = MemberHosts(lambda: places)

    assert is_at_member("10.0.0.1")
    assert is_at_member("fd00::1")
    assert not is_at_member("10.0.0.2")
    places.append(Address("10.0.0.2:7947"))
    await trio.sleep(1.0)
    assert is_at_member("10.0.0.2")


def test_sources_are_grouped_by_network() -> None:
    assert network_of("192.0.2.7") == "192.0.2.7"
    assert network_of("2001:db8::7") == network_of("2001:db8::ffff:1") != network_of("2001:db9::7")
    assert network_of("fe80::1%3") == "fe80::/64"
