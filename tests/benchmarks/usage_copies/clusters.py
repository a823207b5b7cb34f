"""The clusters that the benchmark measures. Their real agents run inside `probe.py`."""

import json
import os
import random
import secrets
import signal
import sys
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from cluster.identity import credentials
from cluster.transport import tls
from cluster.transport.connection import StreamFailed
from cluster.transport.stream import StreamClient
from cluster.transport.stream_frames import Hello
from esnode.base.clock import monotonic_seconds, unix_seconds
from esnode.insights.accounting.copies import sender, wire
from esnode.insights.accounting.store import UsageStore
from esnode.insights.accounting.usage import (
    FIELDS,
    HOURS_MAX,
    Bucket,
    Consumer,
    NodeEnergy,
    Rates,
    Usage,
)
from tests.benchmarks.large_site import site
from tests.benchmarks.large_site.stand_ins import StandIns
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.power_racks import PowerRack

PROBE = str(Path(__file__).with_name("probe.py"))
GPUS = 8


def store_history(folder, jobs):
    """Store 90 days up to the last hour, with this many jobs of eight hours in each hour."""
    rng = random.Random(1)
    now = int(unix_seconds() // 3600)
    hours = range(now - HOURS_MAX, now)
    rows = {}
    for hour in hours:
        for slot in range(jobs):
            job = f"{folder.name}-{hour // 8}-{slot}"
            consumer = Consumer("slurm", job, "train", f"user{slot % 7}")
            amounts = {name: rng.uniform(1, 3600) for name in FIELDS[:12]}
            rows[Bucket(hour, consumer, "USD")] = Usage(**amounts)
    folder.mkdir(mode=0o700, exist_ok=True)
    position = b'{"boot_id": "", "unix_seconds": 0, "marks": {}}'
    UsageStore(folder).add(rows, position, node_energy=dict.fromkeys(hours, NodeEnergy(1e7)))


def probe_variables(folder, *, has_copies):
    return {"USAGE_PROBE": str(folder), "USAGE_COPIES": str(int(has_copies))}


def probed(folder, pid):
    """Return the figures of an agent's probe."""
    path = folder / str(pid)
    path.unlink(missing_ok=True)
    os.kill(pid, signal.SIGURG)
    wait_until(path.exists, seconds=30, why="the probe's figures")
    return json.loads(path.read_text())


class RealCluster(PowerRack):
    """Real agents in two racks. `jobs` has each node's number of jobs in its history."""

    def __init__(self, folder, stack, jobs, *, has_copies=True):
        folder.mkdir()
        names = [f"gpu-{number:02}" for number in range(1, len(jobs) + 1)]
        super().__init__(folder, stack, names, (f"--hardware=simulated:h100x{GPUS}",))
        self._variables = probe_variables(folder.parent, has_copies=has_copies)
        for name, count in zip(names, jobs, strict=True):
            store_history(self.state_dir(name), count)
        self.form(dict.fromkeys(names[len(names) // 2 :], "r02"))

    def start(self, name):
        return super().start(name, within=(sys.executable, "-P", PROBE), **self._variables)

    def wait_for_copies(self):
        def are_complete():
            nodes = self.agents[self.names[0]].get("/v1/report/copies").json()["nodes"]
            # A node that chose its holders before the second rack joined gets a third one.
            counts = (sum(bool(copy["complete_until"]) for copy in one["copies"]) for one in nodes)
            return min(counts) >= min(2, len(self.names) - 1)

        deadline = monotonic_seconds() + 600
        while not are_complete():
            assert monotonic_seconds() < deadline, "the copies are not complete"
            time.sleep(5)


class CopyingStandIns(StandIns):
    """Stand-ins that accept every copy. Two of them send theirs to the real agent."""

    async def answer(self, one, caller, kind, body):
        if kind == wire.USAGE_COPY.kind:
            return wire.USAGE_COPY.reply.frames(wire.CopyReply())
        return await super().answer(one, caller, kind, body)

    async def run(self):
        async with trio.open_nursery() as nursery:
            for one in self.members[-2:]:
                nursery.start_soon(self.send_copies, one)
            await super().run()
            nursery.cancel_scope.cancel()

    async def send_copies(self, one):
        """Send what a real node would: the whole file at first, and then its last hour."""
        folder = self.site.root / f"sender-{one.id.short}"
        store_history(folder, GPUS)
        credentials.save_node(folder / "identity", one.keys)
        own, issuer = (certificate.der for certificate in one.keys.chain)
        hello = partial(Hello, certificate=own, issuer_certificate=issuer, advertised=one.address)
        client = StreamClient(
            context=tls.client_context(folder / "identity", one.keys.authority),
            introduce=lambda seen: hello(seen=seen),
        )
        store, file = UsageStore(folder), secrets.token_hex(16)
        versions = store.days().versions

        async def send(address, kind, body):
            return (await client.ask(address, kind, body)).parts

        def part_of(day, base):
            rows = store.read_day(day)[1]
            last_hour = max(row.hour for row in rows)
            changed = [row for row in rows if not base or row.hour == last_hour]
            (part,) = wire.day_parts(day, wire.pack_day(changed), base)
            return part

        while True:
            day = max(versions)
            base, versions[day] = versions[day], versions[day] + 1
            update = wire.CopyUpdate(file, versions, unix_seconds(), Rates())
            with suppress(StreamFailed):  # until the agent runs
                while day is not None:
                    update.part, base = part_of(day, base), 0
                    address = f"127.0.0.1:{self.site.gossip_port}"
                    day = (await wire.USAGE_COPY.ask_at(send, address, update)).wanted_day
                (self.site.root / f"copied-{one.id.short}").touch()
            await trio.sleep(5 if day is not None else sender.UPDATE_SECONDS)


def start_large_site(stack, folder, nodes, *, has_copies):
    """Start one real agent among stand-ins, without budgets, which would raise its idle cost."""
    large = stack.enter_context(site.Site(nodes, has_budgets=False))
    large.env |= probe_variables(folder, has_copies=has_copies)
    store_history(large.state, GPUS)
    large.stand_ins_class = CopyingStandIns if has_copies else StandIns
    large.agent_program = Path(PROBE).read_text()
    large.start()
    if has_copies:
        large.wait(lambda: len(list(large.root.glob("copied-*"))) == 2)
        holders = large.state / sender.FILE_NAME
        large.wait(lambda: holders.exists() and len(json.loads(holders.read_text())["holders"]) > 1)
    return large
