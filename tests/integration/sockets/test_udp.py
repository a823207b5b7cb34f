"""The UDP transport over real sockets on loopback."""

import socket
import struct
import time

import pytest
import trio
import trio.testing

from cluster.gossip.effects import Paused, Send
from cluster.gossip.inputs import Backlog, Datagram, Input
from cluster.gossip.messages import Address
from cluster.transport.binding import (
    SO_TIMESTAMPNS,
    BindError,
    open_both_sockets,
    open_tcp_socket,
    open_udp_socket,
)
from cluster.transport.udp import BATCH_COUNT, FRESH_SECONDS, STALE_SECONDS, UdpDriver
from esnode.base.clock import unix_seconds
from tests.support.fakes.udp_cores import Driven, Noted, ScriptedCore, driven, unused_port
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.cluster.hosts import until

HOSTS = [pytest.param("127.0.0.1", id="ipv4"), pytest.param("::1", id="ipv6")]


def written(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


@pytest.mark.parametrize("host", HOSTS)
async def test_datagram_arrives_with_the_senders_address(host: str) -> None:
    one, two = Driven(ScriptedCore(), host), Driven(ScriptedCore(), host)

    async with driven(one, two):
        one.send(two.driver.address, b"hello")
        await until(lambda: two.core.came, seconds=20)

    assert two.core.came == [Datagram(source=one.driver.address, data=b"hello")]
    assert one.driver.address == written(host, one.port)


@pytest.mark.parametrize("host", HOSTS)
async def test_refused_port_is_reported_with_its_address(host: str) -> None:
    one = Driven(ScriptedCore(), host)
    nobody = written(host, unused_port(host))

    async with driven(one):
        one.send(nobody)
        await until(lambda: one.core.refused, seconds=20)

    assert one.core.refused == [nobody]
    assert one.driver.errors_total["icmp-econnrefused"] == 1


async def test_a_wildcard_of_ipv6_serves_both_families_under_their_plain_addresses() -> None:
    both, four, six = (
        Driven(ScriptedCore(), "::"),
        Driven(ScriptedCore(), "127.0.0.1"),
        Driven(ScriptedCore(), "::1"),
    )

    async with driven(both, four, six):
        four.send(f"127.0.0.1:{both.port}", b"4")
        six.send(f"[::1]:{both.port}", b"6")
        await until(lambda: len(both.core.came) == 2, seconds=20)
        both.send(four.driver.address, b"to 4")
        both.send(six.driver.address, b"to 6")
        await until(lambda: four.core.came and six.core.came, seconds=20)

    sources = {one.data: one.source for one in both.core.came if isinstance(one, Datagram)}
    assert sources == {b"4": four.driver.address, b"6": six.driver.address}
    assert four.core.came == [Datagram(source=Address(f"127.0.0.1:{both.port}"), data=b"to 4")]
    assert six.core.came == [Datagram(source=Address(f"[::1]:{both.port}"), data=b"to 6")]


@pytest.mark.parametrize("host", HOSTS)
async def test_ipv6_wildcard_socket_reports_refusals_of_both_families(host: str) -> None:
    both = Driven(ScriptedCore(), "::")
    nobody = written(host, unused_port(host))

    async with driven(both):
        both.send(nobody)
        await until(lambda: both.core.refused, seconds=20)

    assert both.core.refused == [nobody]


async def test_refusal_does_not_drop_datagrams_to_other_peers() -> None:
    one, two = Driven(ScriptedCore()), Driven(ScriptedCore())
    nobody = f"127.0.0.1:{unused_port('127.0.0.1')}"

    async with driven(one, two):
        for number in range(100):
            one.send(nobody)
            one.send(two.driver.address, str(number).encode())
        await until(lambda: len(two.core.came) == 100, seconds=20)
        await until(lambda: one.core.refused, seconds=20)

    assert two.core.datagrams == [str(number).encode() for number in range(100)]
    assert set(one.core.refused) == {nobody}
    assert one.driver.sent.datagrams_total.total() == 200


async def test_timer_fires_without_traffic_and_is_rescheduled_on_submit() -> None:
    core = ScriptedCore(due_seconds=trio.current_time() + 60)
    one = Driven(core)

    async with driven(one):
        await trio.sleep(0.05)
        core.due_seconds = trio.current_time() + 0.05
        one.driver.submit([])
        await until(lambda: core.advanced, seconds=20)

    assert len(core.advanced) == 1
    assert 0 <= one.driver.lag_seconds < 1
    assert one.driver.take_lag_max_seconds() == one.driver.lag_seconds
    assert one.driver.take_lag_max_seconds() == 0


async def test_deadline_set_in_the_past_is_not_counted_as_lag() -> None:
    core = ScriptedCore()
    one = Driven(core)

    async with driven(one):
        await trio.sleep(0.01)
        core.due_seconds = trio.current_time() - 60
        one.driver.submit([])
        await until(lambda: core.advanced, seconds=20)

    assert one.driver.take_lag_max_seconds() < 1


async def test_state_machine_without_a_deadline_is_not_advanced() -> None:
    one = Driven(ScriptedCore(due_seconds=None))

    async with driven(one):
        await trio.sleep(0.1)

    assert one.core.advanced == []


async def test_event_loop_lag_is_measured() -> None:
    core = ScriptedCore()
    one = Driven(core)

    async with driven(one):
        await trio.testing.wait_all_tasks_blocked()
        core.due_seconds = trio.current_time() + 0.02
        one.driver.submit([])
        time.sleep(0.15)  # noqa: ASYNC251  # nothing else runs meanwhile, which is the point
        await until(lambda: core.advanced, seconds=20)

    assert 0.1 < one.driver.take_lag_max_seconds() < 2


async def test_a_flood_starves_neither_timers_nor_other_tasks() -> None:
    def check(came: Input) -> list[Send | Noted]:
        time.sleep(0.0002)  # about the time of a signature check
        return []

    core = ScriptedCore(check, due_seconds=trio.current_time(), interval_seconds=0.01)
    one = Driven(core)
    turns = 0

    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as flooder:
        flooder.connect(("127.0.0.1", one.port))
        async with driven(one):
            end = trio.current_time() + 0.5
            while trio.current_time() < end:
                for _ in range(2 * BATCH_COUNT):
                    flooder.send(b"junk")
                turns += 1
                await trio.lowlevel.checkpoint()

    assert len(core.came) > 5 * BATCH_COUNT
    assert len(core.advanced) > 5
    assert turns > 5


async def test_oversized_datagram_is_truncated_and_still_detectable() -> None:
    one = Driven(ScriptedCore())

    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.connect(("127.0.0.1", one.port))
        async with driven(one):
            sender.send(bytes(60_000))
            sender.send(b"")
            sender.send(b"after")
            await until(lambda: len(one.core.came) == 3, seconds=20)

    assert [len(data) for data in one.core.datagrams] == [1401, 0, 5]


async def test_send_failures_are_counted_and_other_datagrams_are_sent() -> None:
    one, two = Driven(ScriptedCore()), Driven(ScriptedCore())

    async with driven(one, two):
        one.send("gpu-17:7947")
        one.send("[::1]:7947")
        one.send("nonsense")
        one.send("127.0.0.1:0")
        one.send(two.driver.address, bytes(70_000))
        one.send("255.255.255.255:7947")
        one.send(two.driver.address, b"still here")
        await until(lambda: two.core.came, seconds=20)

    assert two.core.datagrams == [b"still here"]
    assert one.driver.errors_total == {
        "send-no-address": 4,
        "send-emsgsize": 1,
        "send-eacces": 1,
    }


async def test_effects_run_in_order_before_their_followups() -> None:
    carried: list[str] = []
    core = ScriptedCore()

    def carry_out(effect: Send | Noted) -> None:
        assert isinstance(effect, Noted)
        carried.append(effect.what)
        if effect.what == "first":
            driver.submit([Noted("led to")])

    with open_udp_socket("127.0.0.1", 0) as udp_socket:
        driver: UdpDriver[Send | Noted] = UdpDriver(
            udp_socket=udp_socket,
            core=core,
            carry_out=carry_out,
            clock=trio.current_time,
            unix_clock=unix_seconds,
        )
        driver.submit([Noted("first"), Noted("second")])

    assert carried == ["first", "second", "led to"]


async def test_reply_is_sent_immediately() -> None:
    def echo(came: Input) -> list[Send | Noted]:
        assert isinstance(came, Datagram)
        return [Noted("heard"), Send(to=came.source, datagram=b"re: " + came.data)]

    one, two = Driven(ScriptedCore()), Driven(ScriptedCore(reply=echo))

    async with driven(one, two):
        one.send(two.driver.address, b"there?")
        await until(lambda: one.core.came, seconds=20)

    assert one.core.datagrams == [b"re: there?"]
    assert two.carried_out == [Noted("heard")]
    assert two.driver.received.bytes_total == {"other": 6}
    assert two.driver.sent.bytes_total == {"other": 10}


async def test_state_machine_exception_ends_the_loop() -> None:
    def fail(came: Input) -> list[Send | Noted]:
        raise KeyError("a bug")

    one = Driven(ScriptedCore(reply=fail))
    one.send(one.driver.address)

    with pytest.raises(KeyError, match="a bug"), one.socket, trio.fail_after(5):
        await one.driver.run()


def test_port_in_use_gives_one_line_error() -> None:
    with open_udp_socket("127.0.0.1", 0) as holder:
        port = holder.getsockname()[1]

        with pytest.raises(BindError) as caught:
            open_udp_socket("127.0.0.1", port)

    line = f"UDP port {port} is in use; stop what holds it, or choose another port"
    assert str(caught.value) == line


@pytest.mark.parametrize(
    ("host", "line"),
    [
        pytest.param("192.0.2.1", "192.0.2.1 is not an address of this machine", id="foreign"),
        pytest.param("no.such.host.invalid", "cannot bind no.such.host.invalid: ", id="unknown"),
        pytest.param("a..b", "'a..b' is not a host name", id="no-name"),
    ],
)
def test_unbindable_host_gives_one_line_error(host: str, line: str) -> None:
    for open_one in (open_udp_socket, open_tcp_socket):
        with pytest.raises(BindError) as caught:
            open_one(host, 0)

        assert str(caught.value).startswith(line)
        assert "\n" not in str(caught.value)


@pytest.mark.parametrize("host", HOSTS)
def test_udp_and_tcp_sockets_share_one_port(host: str) -> None:
    datagrams, streams = open_both_sockets(host, 0)

    with datagrams, streams:
        assert datagrams.getsockname()[1] == streams.getsockname()[1] > 0
        with pytest.raises(BindError, match=r"TCP port \d+ is in use"):
            open_tcp_socket(host, streams.getsockname()[1])


def test_a_taken_tcp_port_leaves_no_udp_socket_behind() -> None:
    with open_tcp_socket("127.0.0.1", 0) as holder:
        port = holder.getsockname()[1]

        with pytest.raises(BindError, match=f"TCP port {port} is in use"):
            open_both_sockets("127.0.0.1", port)

        open_udp_socket("127.0.0.1", port).close()


def test_receive_buffer_is_enlarged() -> None:
    with (
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as plain,
        open_udp_socket("127.0.0.1", 0) as ours,
    ):
        usual = plain.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)

        assert ours.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) >= usual


async def test_queued_datagram_delay_signals_a_receive_backlog() -> None:
    late, other = Driven(ScriptedCore()), Driven(ScriptedCore())
    other.send(late.driver.address, b"1")
    other.send(late.driver.address, b"2")
    await trio.sleep(1.5 * FRESH_SECONDS)

    async with driven(late, other):
        await until(lambda: len(late.core.datagrams) == 2, seconds=20)
        other.send(late.driver.address, b"3")
        await until(lambda: len(late.core.datagrams) == 3, seconds=20)

    reported, *rest = late.core.came
    assert isinstance(reported, Backlog)
    assert reported.waited_seconds > FRESH_SECONDS
    assert all(isinstance(one, Datagram) for one in rest)


async def test_datagrams_older_than_a_second_are_dropped() -> None:
    late, other = Driven(ScriptedCore()), Driven(ScriptedCore())
    for number in range(100):
        other.send(late.driver.address, str(number).encode())
    await trio.sleep(1.1 * STALE_SECONDS)
    other.send(late.driver.address, b"new")

    async with driven(late, other):
        await until(lambda: b"new" in late.core.datagrams, seconds=20)

    assert isinstance(late.core.came[0], Backlog)
    assert late.core.datagrams == [b"0", b"new"]
    assert late.driver.errors_total["too-late"] == 99


async def test_datagrams_received_during_a_pause_are_dropped() -> None:
    def reply(came: Input) -> list[Paused]:
        return [Paused(pause_seconds=5.0)] if came == first else []

    sleeper, other = Driven(ScriptedCore(reply)), Driven(ScriptedCore())
    first = Datagram(source=other.driver.address, data=b"0")
    for number in range(100):
        other.send(sleeper.driver.address, str(number).encode())
    await trio.sleep(2 * FRESH_SECONDS)
    other.send(sleeper.driver.address, b"awake as well")

    async with driven(sleeper, other):
        await until(lambda: len(sleeper.core.came) > 1, seconds=20)

    assert sleeper.core.datagrams == [b"0", b"awake as well"]
    assert sleeper.driver.errors_total["slept-through"] == 99


@pytest.fixture(scope="module", autouse=True)
def arrival_timestamps():
    """Wait until Linux timestamps packets on arrival.

    It enables that with a delay, and until then stamps them when they are read.
    """
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
        probe.bind(("127.0.0.1", 0))

        def is_stamped_on_arrival():
            probe.sendto(b"x", probe.getsockname())
            before_read = time.time_ns()
            seconds, nanoseconds = struct.unpack("=qq", probe.recvmsg(1, 256)[1][0][2])
            return seconds * 10**9 + nanoseconds < before_read

        wait_until(is_stamped_on_arrival, seconds=30, why="the kernel stamps datagrams")
        yield
