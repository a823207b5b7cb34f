"""`python -m tests.benchmarks.gossip.agent FOLDER HOST`: one node, gossip only.

Prints `{"ready": true}` once its sockets are open, and then reads these commands:

    go            become a member
    publish SIZE  publish a signed state of SIZE bytes each second; 0 stops
    sample S      every S seconds, record the age of each rack peer's newest state; 0 stops
    report        print the counters since the start, and the state ages since the last report

Each membership event is printed as a line of JSON, with its CLOCK_MONOTONIC time.
"""

import gc
import json
import os
import random
import secrets
import sys
import time
from collections import Counter
from pathlib import Path

import trio

from cluster.base.files import node_folder
from cluster.gossip.effects import MemberChanged, Paused, Rejected
from cluster.identity.credentials import load_node
from cluster.membership.peer import Alarm, Effect
from cluster.node.host import ClusterHost, HostSettings
from cluster.transport.binding import open_both_sockets

PORT = 7947
AGE_BUCKET_SECONDS = 0.01
REPORT_SECONDS = 0.05
"""Events are printed in batches, because each line wakes the benchmark, which shares the CPUs."""
_STAMP_BYTES = 8


def boottime_seconds() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def unix_seconds() -> float:
    return time.clock_gettime(time.CLOCK_REALTIME)


def say(*lines: dict[str, object]) -> None:
    os.write(1, b"".join(json.dumps(one).encode() + b"\n" for one in lines))


class Agent:
    """A gossip node that takes commands from standard input."""

    def __init__(self, folder: Path, host: str) -> None:
        self.publishing = trio.CancelScope()
        self.sampling = trio.CancelScope()
        self.rejected: Counter[str] = Counter()
        self.ages: Counter[int] = Counter()
        self.missing_count = 0
        self.seen: list[dict[str, object]] = []
        self.has_seen = trio.Event()
        self.rng = random.Random(secrets.randbits(128))
        self.host = ClusterHost(
            keys=load_node(node_folder(folder)),
            state_folder=folder,
            sockets=open_both_sockets(host, PORT),
            settings=HostSettings(agent_version="0.2.0"),
            clock=boottime_seconds,
            unix_clock=unix_seconds,
            rng=self.rng,
            on_effect=self.receive,
        )

    def receive(self, effect: Effect) -> None:
        match effect:
            case MemberChanged(node_id=node_id, after=after):
                self.see(id=node_id.hex(), after=str(after))
            case Paused(pause_seconds=seconds):
                self.see(paused=seconds)
            case Rejected(reason=reason):
                self.rejected[str(reason)] += 1
            case Alarm(line=line):
                print(line, file=sys.stderr, flush=True)
            case _:
                pass

    def see(self, **what: object) -> None:
        self.seen.append({"at": time.perf_counter(), **what})
        self.has_seen.set()

    async def send(self) -> None:
        """Print the membership events in batches, until cancelled."""
        while True:
            await self.has_seen.wait()
            await trio.sleep(REPORT_SECONDS)
            self.has_seen = trio.Event()
            say(*self.seen)
            self.seen.clear()

    async def obey(self, nursery: trio.Nursery) -> None:
        """Execute commands until standard input closes."""
        held = b""
        while True:
            await trio.lowlevel.wait_readable(0)
            data = os.read(0, 4096)
            if not data:
                nursery.cancel_scope.cancel()
                return
            *lines, held = (held + data).split(b"\n")
            for line in lines:
                word, _, value = line.decode().partition(" ")
                await self.do(word, value, nursery)

    async def do(self, word: str, value: str, nursery: trio.Nursery) -> None:
        match word:
            case "go":
                await nursery.start(self.host.run)
            case "publish":
                self.publishing.cancel()
                if int(value):
                    nursery.start_soon(self.publish, int(value))
            case "sample":
                self.sampling.cancel()
                if float(value):
                    nursery.start_soon(self.sample, float(value))
            case "report":
                self.report()
            case _:
                raise SystemExit(f"no command: {word}")

    async def publish(self, size_bytes: int) -> None:
        """Publish a state once a second, at a random offset within the second."""
        padding = self.rng.randbytes(size_bytes - _STAMP_BYTES)
        with trio.CancelScope() as self.publishing:
            due = trio.current_time() + self.rng.random()
            while True:
                await trio.sleep_until(due)
                due += 1.0
                stamp = time.perf_counter_ns().to_bytes(_STAMP_BYTES, "big")
                self.host.publish(stamp + padding, None)

    async def sample(self, interval_seconds: float) -> None:
        with trio.CancelScope() as self.sampling:
            while True:
                await trio.sleep(interval_seconds)
                now_ns = time.perf_counter_ns()
                for member in self.host.view().gossip.members:
                    if not member.state:
                        self.missing_count += 1
                        continue
                    made_ns = int.from_bytes(member.state[:_STAMP_BYTES], "big")
                    self.ages[round((now_ns - made_ns) / 1e9 / AGE_BUCKET_SECONDS)] += 1

    def report(self) -> None:
        datagrams = self.host.datagrams
        say(
            {
                "report": {
                    "ages": dict(self.ages),
                    "missing": self.missing_count,
                    "received": dict(datagrams.received.datagrams_total),
                    "received_bytes": dict(datagrams.received.bytes_total),
                    "sent": dict(datagrams.sent.datagrams_total),
                    "errors": dict(datagrams.errors_total),
                    "rejected": dict(self.rejected),
                    "lag_max_seconds": datagrams.take_lag_max_seconds(),
                    "streams": dict(self.host.stream_client.exchanges_total),
                    "checks": self.host.view().gossip.checks_total,
                }
            }
        )
        self.ages.clear()
        self.missing_count = 0


async def main(folder: Path, host: str) -> None:
    agent = Agent(folder, host)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(agent.obey, nursery)
        nursery.start_soon(agent.send)
        say({"ready": True})


if __name__ == "__main__":
    gc.collect()
    gc.freeze()  # as in the agent, so that the collector skips objects from start-up
    trio.run(main, Path(sys.argv[1]), sys.argv[2])
