"""A scripted protocol state machine, for tests of the UDP driver."""

import math
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import trio

from cluster.gossip.effects import Send
from cluster.gossip.inputs import Datagram, Input, PortUnreachable
from cluster.gossip.messages import Address
from cluster.transport.binding import open_udp_socket
from cluster.transport.udp import UdpDriver
from esnode.base.clock import unix_seconds


@dataclass(frozen=True)
class Noted:
    """An output of the scripted state machine that is not a datagram to send."""

    what: str


@dataclass
class ScriptedCore:
    """A protocol state machine that records its inputs, and answers each with the outputs of
    `reply`.
    """

    reply: Callable[[Input], Sequence[Send | Noted]] = lambda came: ()
    due_seconds: float | None = None
    interval_seconds: float = math.inf
    came: list[Input] = field(default_factory=list)
    advanced: list[float] = field(default_factory=list)

    def receive(self, came: Input, now: float) -> Sequence[Send | Noted]:
        self.came.append(came)
        return self.reply(came)

    def advance(self, now: float) -> Sequence[Send | Noted]:
        self.advanced.append(now)
        self.due_seconds = now + self.interval_seconds
        return ()

    def deadline(self) -> float | None:
        return self.due_seconds

    @property
    def datagrams(self) -> list[bytes]:
        return [one.data for one in self.came if isinstance(one, Datagram)]

    @property
    def refused(self) -> list[Address]:
        return [one.address for one in self.came if isinstance(one, PortUnreachable)]


class Driven:
    """A scripted state machine with its socket and its UDP driver."""

    def __init__(self, core: ScriptedCore, host: str = "127.0.0.1") -> None:
        self.core = core
        self.socket = open_udp_socket(host, 0)
        self.carried_out: list[Noted] = []
        self.driver: UdpDriver[Any] = UdpDriver(
            udp_socket=self.socket,
            core=core,
            carry_out=self.carried_out.append,
            clock=trio.current_time,
            unix_clock=unix_seconds,
        )

    @property
    def port(self) -> int:
        return int(self.driver.address.rpartition(":")[2])

    def send(self, to: str, data: bytes = b"x") -> None:
        self.driver.submit([Send(to=Address(to), datagram=data)])


@asynccontextmanager
async def driven(*all_driven: Driven) -> AsyncIterator[None]:
    async with trio.open_nursery() as nursery:
        for one in all_driven:
            nursery.start_soon(one.driver.run)
        yield
        nursery.cancel_scope.cancel()
    for one in all_driven:
        one.socket.close()


def unused_port(host: str) -> int:
    with open_udp_socket(host, 0) as one:
        return int(one.getsockname()[1])
