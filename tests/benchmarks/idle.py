"""Measures the CPU time and memory of an idle agent."""

import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from tests.benchmarks.measuring import Row, Scraper, cpu_seconds, memory_mib
from tests.support.harness.agent.agents import running_agent, wait_until
from tests.support.harness.third_party.peer_processes import node_exporter

SCRAPE_SECONDS = 5.0
SETTLE_SECONDS = 3.0

SIMULATED = "--hardware=simulated:h100x8"
AGENTS = {
    "host": ("--enable-gpu=false", "--enable-power=false"),
    "whole": (SIMULATED,),
    "fast": (SIMULATED, "--scrape-interval=1s"),
    "deep": (SIMULATED, "--scrape-interval=1s", "--gpu-detail-interval=1s"),
}


def measure(*, is_quick: bool) -> Iterator[Row]:
    """Run all programs at once, so that other load affects them alike. They are mostly idle."""
    span_seconds = 20.0 if is_quick else 90.0
    with tempfile.TemporaryDirectory() as name, ExitStack() as running:
        folder = Path(name)
        peer_port, peer_pid = running.enter_context(node_exporter(folder))
        agents = {
            name: running.enter_context(running_agent(folder, *flags, name=name))
            for name, flags in AGENTS.items()
        }
        for name in ("whole", "fast", "deep"):
            agent = agents[name]
            wait_until(lambda a=agent: len(a.samples("esnode_gpu_up")) == 8, seconds=20, why="GPUs")  # type: ignore[misc]
        scraped = [Scraper(port) for port in (peer_port, agents["host"].port, agents["whole"].port)]
        for client in scraped:
            client.scrape()
        time.sleep(SETTLE_SECONDS)
        pids = {"peer": peer_pid, **{name: agent.pid for name, agent in agents.items()}}
        started = time.perf_counter()
        before = {name: cpu_seconds(pid) for name, pid in pids.items()}
        while time.perf_counter() - started < span_seconds:
            for client in scraped:
                client.scrape()
            time.sleep(SCRAPE_SECONDS)
        span_seconds = time.perf_counter() - started
        percents = {
            name: (cpu_seconds(pid) - before[name]) / span_seconds * 100
            for name, pid in pids.items()
        }
        for client in scraped:
            client.close()
        resident = memory_mib(agents["deep"].pid)[0]
    print(f"idle: over {span_seconds:.0f} s")
    yield Row(
        what="CPU, 5 s collection, 1 scrape per 5 s, host only",
        unit="%",
        ours=percents["host"],
        peer=percents["peer"],
        most_ratio=3,
    )
    yield Row(
        what="CPU, the same with 8 simulated GPUs",
        unit="%",
        ours=percents["whole"],
        peer=percents["peer"],
        most_ratio=3,
    )
    yield Row(
        what="CPU, 1 s collection, 8 simulated GPUs, no scrape",
        unit="%",
        ours=percents["fast"],
    )
    yield Row(
        what="CPU, the same with 144 NVLinks read each second",
        unit="%",
        ours=percents["deep"],
    )
    yield Row(what="RSS of the last one", unit="MiB", ours=resident, digits=1)
