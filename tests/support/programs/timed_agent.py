"""Runs `esnode agent` on a virtual clock while a GPU, a collector and finally the disk hang.

Usage: `python -m tests.support.programs.timed_agent`, in an empty directory. Prints JSON with the
virtual seconds that each promised operation took.
"""

import contextlib
import json
import os
import signal
import sys
import time

import trio

from tests.support.harness.virtual_time import VirtualTime

VIRTUAL = VirtualTime()  # before the imports that bind `time.sleep` as a default argument

from esnode.agent.node import Node  # noqa: E402
from esnode.cli import main  # noqa: E402
from esnode.drivers.simulated.driver import SimulatedGpus  # noqa: E402
from esnode.telemetry.collectors.cpu import CpuCollector  # noqa: E402

FLAGS = (
    "--hardware=simulated:h100x2", "--scrape-interval=1s", "--collect-deadline=2s",
    "--listen-address=127.0.0.1:0", "--state-dir=state", "--enable-ipmi=false",
    "--enable-units=false", "--control-mode=enforce", "--kubelet-socket=none",
)  # fmt: skip
GIVE_UP_SECONDS = 30
now = VIRTUAL.clock.current_time
SECONDS: dict[str, float] = {}
STARTED: dict[str, float] = {}


def hang(*arguments):
    time.sleep(10**6)


async def seconds_until(condition):
    start = now()
    with trio.move_on_after(GIVE_UP_SECONDS):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.05)
    return now() - start


async def request(node, path, headers=""):
    stream = await trio.open_tcp_stream("127.0.0.1", int(node.addresses[0].rpartition(":")[2]))
    await stream.send_all(f"GET {path} HTTP/1.1\r\nHost: x\r\n{headers}\r\n".encode())
    return stream


async def scrape(node):
    """Return the samples, and record the longest time until the connection was closed."""
    start, body = now(), b""
    async with await request(node, "/metrics", "Connection: close\r\n") as stream:
        async for data in stream:
            body += data
    SECONDS["scrape"] = max(SECONDS.get("scrape", 0.0), now() - start)
    lines = (line.rpartition(" ") for line in body.decode().splitlines() if line[:7] == "esnode_")
    return {name: float(value) for name, _, value in lines}


def values(samples, prefix):
    return [value for name, value in samples.items() if name.startswith(prefix)]


async def exercise(node):
    await trio.sleep(3)
    assert values(await scrape(node), "esnode_gpu_up") == [1, 1]
    STARTED["hang"], lateness, ages = now(), [], []
    for _ in range(12):
        await trio.sleep(0.5)
        samples = await scrape(node)
        lateness += values(samples, "esnode_agent_tick_lateness_seconds")
        is_stalled = sum(values(samples, "esnode_agent_collector_stalls_total")) >= 2
        if is_stalled and sorted(values(samples, "esnode_gpu_up")) == [0, 1]:
            SECONDS.setdefault("stall", now() - STARTED["hang"])
        ages.append(min(values(samples, "esnode_gpu_reading_age_seconds")))
    SECONDS.update(tick_lateness=max(lateness), reading_age=max(ages))

    await trio.Path("state/control").mkdir(exist_ok=True)
    await trio.Path("state/control/PAUSED.thermal").touch()
    SECONDS["pause_file"] = await seconds_until(
        lambda: node.executor.guardrails.pause_of("thermal")
    )
    os.kill(os.getpid(), signal.SIGUSR2)
    SECONDS["pause_signal"] = await seconds_until(
        lambda: node.executor.guardrails.pause_of("policy")
    )
    await trio.sleep(1)

    _clients = [await request(node, path) for path in ("/events", "/metrics")]
    await trio.sleep(0.1)
    os.fsync = SimulatedGpus.release = hang
    STARTED["stop"] = now()
    os.kill(os.getpid(), signal.SIGTERM)
    await trio.sleep(GIVE_UP_SECONDS)
    print(json.dumps(SECONDS | {"stop": GIVE_UP_SECONDS}), flush=True)
    os._exit(0)


def run_on_virtual_clock():
    real_run, node_run = trio.run, Node.run
    read_gpu, read_cpu = SimulatedGpus.read, CpuCollector.read
    SimulatedGpus.read = lambda self, gpu: hang() if STARTED and gpu.index else read_gpu(self, gpu)
    CpuCollector.read = lambda self: hang() if STARTED else read_cpu(self)

    async def run_and_exercise(node, *, task_status):
        trio.lowlevel.spawn_system_task(exercise, node)
        await node_run(node, task_status=task_status)

    trio.run, Node.run = lambda main: real_run(main, clock=VIRTUAL.clock), run_and_exercise
    sys.argv = ["esnode", "agent", *FLAGS]
    with contextlib.suppress(SystemExit):
        main()
    print(json.dumps(SECONDS | {"stop": now() - STARTED["stop"]}))


if __name__ == "__main__":
    run_on_virtual_clock()
