"""Runs an agent that counts its cluster traffic, and times its loop while it takes a whole copy.

On SIGURG, the agent writes its figures to a file named after its PID, in the folder `USAGE_PROBE`.
With `USAGE_COPIES=0`, it sends no copies. The product has no such setting.
"""

import json
import os
import runpy
import signal
import sys
import time
from pathlib import Path

import trio

from cluster.node.host import ClusterHost
from esnode.base.clock import monotonic_seconds
from esnode.insights.accounting.copies.holder import CopyHolder
from esnode.insights.accounting.copies.sender import CopySender

TICK_SECONDS = 0.002
QUIET_SECONDS = 5.0
figures = {"stream_bytes": 0, "stall_cpu_seconds": 0.0, "stall_wall_seconds": 0.0}
hosts = []
earlier_day_at = []
"""When the last part of a past day arrived; empty while no whole copy arrives."""


def count_streams():
    """Count below TLS, so that the handshakes are included."""
    send, receive = trio.SocketStream.send_all, trio.SocketStream.receive_some

    async def send_all(stream, data):
        figures["stream_bytes"] += len(data)
        await send(stream, data)

    async def receive_some(stream, max_bytes=None):
        data = await receive(stream, max_bytes)
        figures["stream_bytes"] += len(data)
        return data

    trio.SocketStream.send_all, trio.SocketStream.receive_some = send_all, receive_some


async def time_loop():
    """Note the longest delay of a timer, and the most CPU time of all threads during one delay.

    A thread that holds the interpreter lock also stalls the loop. The wall time includes the wait
    for a core.
    """
    while monotonic_seconds() < earlier_day_at[0] + QUIET_SECONDS:
        wall, cpu = monotonic_seconds(), time.process_time()
        await trio.sleep(TICK_SECONDS)
        late = monotonic_seconds() - wall - TICK_SECONDS
        figures["stall_wall_seconds"] = max(figures["stall_wall_seconds"], late)
        figures["stall_cpu_seconds"] = max(figures["stall_cpu_seconds"], time.process_time() - cpu)
    earlier_day_at.clear()


def time_whole_copies():
    answer = CopyHolder.answer_update

    async def answer_update(holder, peer, update):
        if update.part.day < max(update.versions):
            if not earlier_day_at:
                trio.lowlevel.spawn_system_task(time_loop)
            earlier_day_at[:] = [monotonic_seconds()]
        return await answer(holder, peer, update)

    CopyHolder.answer_update = answer_update


def remember_hosts():
    init = ClusterHost.__init__

    def remember(host, **named):
        init(host, **named)
        hosts[:] = [host]

    ClusterHost.__init__ = remember


def write_figures(*_):
    datagrams = hosts[0].datagrams
    directions = (datagrams.sent, datagrams.received)
    figures["datagram_bytes"] = sum(sum(one.bytes_total.values()) for one in directions)
    path = Path(os.environ["USAGE_PROBE"], f"{os.getpid()}.new")
    path.write_text(json.dumps(figures))
    path.rename(path.with_suffix(""))


async def send_nothing(*_):
    await trio.sleep_forever()


if __name__ == "__main__":
    count_streams()
    time_whole_copies()
    remember_hosts()
    if os.environ["USAGE_COPIES"] == "0":
        CopySender.run = CopyHolder.run = send_nothing
    signal.signal(signal.SIGURG, write_figures)
    sys.argv = ["esnode", *sys.argv[sys.argv.index("agent") :]]
    runpy.run_module("esnode", run_name="__main__")
