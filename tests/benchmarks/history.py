"""`python -m tests.benchmarks.history`: what history and AIOps cost, and the store's size."""

import os
import random
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from esnode.drivers.simulated import SimulatedGpus
from esnode.insights.history.recorder import parse_exposition
from esnode.insights.history.store import HEAD_TICKS_MAX, HistoryStore
from tests.benchmarks.measuring import cpu_seconds, memory_mib
from tests.support.harness.agent.agents import running_agent

SERIES = 1500
TICKS_PER_DAY = 17_280
SETTINGS = {"off": "--enable-aiops=false", "on": "--enable-local-tsdb=true"}


def start(stack, folder, *flags):
    agent = stack.enter_context(running_agent(folder, "--hardware=simulated:h100x8", *flags))
    return agent, SimulatedGpus(agent.state_dir / "simulated-hardware.json", "h100x8")


def vary_load(gpus, rng):
    for gpu in gpus.discover().gpus:
        gpus.set_load(gpu.uuid, rng.uniform(0.85, 1.0))


def measure_agents(folder):
    """Compare the cost of two agents that have different settings for their metrics history.

    Meanwhile, collect enough distinct scrapes from a third agent to fill one block of the history's
    database.
    """
    rng, scrapes = random.Random(1), []
    with ExitStack() as stack:
        pair = [start(stack, folder / name, flag) for name, flag in SETTINGS.items()]
        source, source_gpus = start(stack, folder / "source", "--scrape-interval=1s")
        for _, gpus in pair:
            vary_load(gpus, rng)
        time.sleep(10)
        before = [cpu_seconds(agent.pid) for agent, _ in pair]
        for second in range(HEAD_TICKS_MAX):
            vary_load(source_gpus, rng)
            scrapes.append(source.get(timeout_seconds=60).body)
            for agent, _ in pair if second % 5 == 0 else ():
                agent.get(timeout_seconds=60)
            time.sleep(1)
            if second % 60 == 59:
                off, on = (
                    cpu_seconds(agent.pid) - then
                    for (agent, _), then in zip(pair, before, strict=True)
                )
                small, large = (agent.resident_mib() for agent, _ in pair)
                print(
                    f"minute {second // 60 + 1}: CPU {on / off:.2f}x, RSS {large / small:.2f}x",
                    flush=True,
                )
    return scrapes


def measure_store(folder, scrapes):
    """Measure the history store after ten days of these scrapes, repeated.

    Repeating them does not help compression, because each hour is compressed separately.
    """
    ticks = [list(parse_exposition(body)) for body in scrapes]
    ticks = [(tick + [(f"copy_{key}", value) for key, value in tick])[:SERIES] for tick in ticks]
    with closing(HistoryStore(folder, 2**31)) as store:
        for number in range(1, 10 * TICKS_PER_DAY + 1):
            store.append(number * 5000, ticks[number % len(ticks)])
            if number % TICKS_PER_DAY == 0:
                size = sum(file.stat().st_size for file in folder.iterdir()) / number / SERIES
                resident = memory_mib(os.getpid())[0]
                print(
                    f"day {number // TICKS_PER_DAY}: {size:.2f} B/sample, RSS {resident:.1f} MiB",
                    flush=True,
                )


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        measure_store(Path(name, "store"), measure_agents(Path(name)))
