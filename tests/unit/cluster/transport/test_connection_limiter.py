"""Which connection is closed when a node has more callers than connection slots."""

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


class LimiterBench:
    """A limiter with few slots, and callers that stay for 30 s unless they are evicted."""

    def __init__(self, nursery: trio.Nursery, limits: PeerConnectionLimits = SMALL) -> None:
        self.nursery = nursery
        self.limiter = ConnectionLimiter(limits, is_at_member=is_ours)
        self.gone: list[str] = []
        self.refused: list[str] = []

    async def connect_member(self, name: str, node_id: NodeId, busy: float = 0.0) -> None:
        """Connect an authenticated member, which is busy for `busy` seconds and then idle."""
        self.nursery.start_soon(self._call, name, node_id, busy)
        await wait_all_tasks_blocked()

    async def connect_stranger(self, name: str, host: str) -> None:
        """Connect a caller that never identifies itself."""
        if not self.limiter.admits(host):
            self.refused.append(name)
            return
        self.nursery.start_soon(self._stand, name, host)
        await wait_all_tasks_blocked()

    async def _call(self, name: str, node_id: NodeId, busy: float) -> None:
        with self.limiter.authenticated_slot(node_id) as may_stay:
            if not may_stay:
                self.refused.append(name)
                return
            if busy:
                await trio.sleep(busy)
            with self.limiter.idle(node_id, 30.0):
                await trio.sleep_forever()
        self.gone.append(name)

    async def _stand(self, name: str, host: str) -> None:
        try:
            with self.limiter.handshake_slot(host, 30.0):
                await trio.sleep_forever()
        except trio.TooSlowError:
            self.gone.append(name)


async def test_per_node_limit_evicts_the_longest_idle_connection(
    autojump_clock: MockClock,
) -> None:
    async with trio.open_nursery() as nursery:
        bench = LimiterBench(nursery)
        await bench.connect_member("other", OTHER)
        await bench.connect_member("busy", ONE, busy=5.0)
        for number in range(4):
            await bench.connect_member(str(number), ONE)

        assert (bench.gone, bench.refused) == (["0", "1"], [])
        nursery.cancel_scope.cancel()


async def test_node_with_all_connections_busy_is_refused_another(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        bench = LimiterBench(nursery)
        for name in "xyz":
            await bench.connect_member(name, ONE, busy=5.0)
        await bench.connect_member("late", ONE)
        await bench.connect_member("other", OTHER)

        assert (bench.gone, bench.refused) == ([], ["late"])
        nursery.cancel_scope.cancel()


async def test_idle_member_connection_is_evicted_first(
    autojump_clock: MockClock,
) -> None:
    async with trio.open_nursery() as nursery:
        bench = LimiterBench(nursery)
        for name, node_id in (("a", ONE), ("b", ONE), ("c", OTHER), ("d", OTHER)):
            await bench.connect_member(name, node_id)
        await bench.connect_member("early", THIRD)
        await trio.sleep(1.0)
        await bench.connect_member("late", THIRD)

        assert (bench.gone, bench.refused) == (["a"], ["early"])
        nursery.cancel_scope.cancel()


async def test_unknown_peers_cannot_evict_member_connections(
    autojump_clock: MockClock,
) -> None:
    async with trio.open_nursery() as nursery:
        bench = LimiterBench(nursery)
        for name, node_id in (("a", ONE), ("b", ONE), ("c", OTHER), ("d", OTHER)):
            await bench.connect_member(name, node_id)
        await bench.connect_stranger("member", "10.0.0.1")
        for number in range(20):
            await trio.sleep(1.0)
            await bench.connect_stranger(f"stranger {number}", f"192.0.2.{number}")

        assert len(bench.gone) == 16
        assert all(name.startswith("stranger") for name in bench.gone)
        await bench.connect_stranger("another member", "10.0.0.2")
        assert bench.refused == []
        nursery.cancel_scope.cancel()


async def test_one_network_filling_the_queue_does_not_block_others(
    autojump_clock: MockClock,
) -> None:
    async with trio.open_nursery() as nursery:
        bench = LimiterBench(nursery)
        for name in "abcde":
            await bench.connect_stranger(name, "192.0.2.1")
        assert (bench.gone, bench.refused) == ([], ["e"])

        await bench.connect_stranger("elsewhere", "192.0.2.2")
        await bench.connect_stranger("elsewhere too", "192.0.2.2")
        await bench.connect_stranger("more from there", "192.0.2.2")

        assert (bench.gone, bench.refused) == (["a", "b"], ["e", "more from there"])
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
    limiter = ConnectionLimiter(
        PeerConnectionLimits(
            per_network=HandshakeRate(burst_count=5.0, per_second=2.0),
            all_strangers=HandshakeRate(burst_count=8.0, per_second=2.0),
        ),
        is_at_member=is_ours,
    )

    at_once = sum(limiter.admits(host_of(number)) for number in range(1, 21))
    await trio.sleep(1.0)
    later = sum(limiter.admits(host_of(number)) for number in range(1, 21))

    assert at_once == let_in
    assert later == (20 if let_in == 20 else 2)


async def test_hundreds_may_join_at_once_behind_one_address(autojump_clock: MockClock) -> None:
    limiter = ConnectionLimiter()

    assert sum(limiter.admits("127.0.0.1") for _ in range(1000)) >= 400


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
