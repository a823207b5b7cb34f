"""Compares one agent with the two exporters that it replaces: node_exporter and nvitop-exporter.

All three read the same host and the same eight stand-in NVML GPUs once a second, and are scraped as
often. The baseline is the sum of both exporters.
"""

import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.benchmarks.measuring import Row, count_samples, cpu_seconds, memory_mib
from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.harness.agent.agents import ask, running_agent, wait_until
from tests.support.harness.third_party.peer_processes import node_exporter, nvitop_exporter

GPUS = 8
SETTLE_SECONDS = 5.0


def measure(*, is_quick: bool) -> Iterator[Row]:
    span_seconds = 20.0 if is_quick else 60.0
    with tempfile.TemporaryDirectory() as name, ExitStack() as running:
        folder = Path(name)
        library = NvmlLibrary(folder, gpu_count=GPUS)
        try:
            peers = [
                running.enter_context(node_exporter(folder)),
                running.enter_context(nvitop_exporter(folder, library.environment)),
            ]
        except pytest.skip.Exception as missing:
            print(f"exporters: {missing}")
            return
        agent = running.enter_context(
            running_agent(folder, "--scrape-interval=1s", **library.environment)
        )
        wait_until(lambda: len(agent.samples("esnode_gpu_up")) == GPUS, seconds=20, why="GPUs")
        servers = {"ours": [(agent.port, agent.pid)], "peer": peers}
        time.sleep(SETTLE_SECONDS)
        before = {who: _cpu(each) for who, each in servers.items()}
        started = time.perf_counter()
        while time.perf_counter() - started < span_seconds:
            bodies = {
                who: [ask(port, "/metrics").body for port, _ in each]
                for who, each in servers.items()
            }
            time.sleep(1.0)
        span_seconds = time.perf_counter() - started
        percents = {
            who: (_cpu(each) - before[who]) / span_seconds * 100 for who, each in servers.items()
        }
        resident = {
            who: sum(memory_mib(pid)[0] for _, pid in each) for who, each in servers.items()
        }
    samples = {who: sum(map(count_samples, each)) for who, each in bodies.items()}
    print(f"exporters: samples {samples}, over {span_seconds:.0f} s")
    for what, unit, figures in (
        (
            "CPU with 8 GPUs, collected and scraped each second (peers: both exporters)",
            "%",
            percents,
        ),
        ("RSS of the same", "MiB", resident),
    ):
        yield Row(what=what, unit=unit, ours=figures["ours"], peer=figures["peer"])


def _cpu(servers: list[tuple[int, int]]) -> float:
    return sum(cpu_seconds(pid) for _, pid in servers)
