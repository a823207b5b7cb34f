"""`python -m tests.benchmarks.report [--seconds 300]`: what accounting and its report cost."""

import argparse
import json
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import fmean, median

import trio

from esnode.agent.api.routes.report import encode
from esnode.insights.accounting.collector import collect_report
from esnode.insights.accounting.store import FILE_NAME
from esnode.insights.accounting.usage import UsageQuery
from esnode.views.text.usage import usage_table
from tests.benchmarks.measuring import cpu_seconds, machine_line
from tests.support.harness.agent.agents import running_agent
from tests.support.harness.control.usage import UsagePeers, stored_node

SCALING_MAX, IDLE_MAX = 12, 1.05
PAIRS = 3
SIZES = {"nodes": ((20, 100), (200, 100)), "jobs": ((2, 1000), (2, 10_000))}
"""A small cluster and one ten times as large, as (nodes, jobs per node)."""


def cluster(folder, nodes, jobs):
    folder.mkdir()
    peers = {f"n{n}": stored_node(folder / f"n{n}", jobs, 4, prefix=f"{n}-") for n in range(nodes)}
    return peers.pop("n0"), UsagePeers(peers)


def report_seconds(own, peers):
    """Return the CPU time of all nodes and the CLI, without the transport."""
    started = time.process_time()
    report = trio.run(collect_report, peers, own.recorder.page, UsageQuery())
    assert not report["unreachable"]
    usage_table(json.loads(encode(report)))
    return time.process_time() - started


def measure_scaling(folder):
    for what, sizes in SIZES.items():
        few, many = (cluster(folder / f"{what}{at}", *size) for at, size in enumerate(sizes))
        # Both sides of a round take equally long, so that other load affects them alike.
        rounds = [
            (fmean(report_seconds(*few) for _ in range(10)), report_seconds(*many))
            for _ in range(7)
        ]
        small, large = map(median, zip(*rounds, strict=True))
        print(f"10x the {what} {sizes}: {small:.3f} s, {large:.3f} s, {large / small:.1f}x")
        yield large / small <= SCALING_MAX
    stored_node(folder / "size", 8, 2160, prefix="0" * 25)
    print(f"90 days of 8 jobs: {(folder / 'size' / FILE_NAME).stat().st_size / 2**20:.1f} MiB")


def measure_idle(folder, seconds):
    """Run agents with and without accounting side by side, unscraped."""
    with ExitStack() as stack:
        agents = [
            stack.enter_context(
                running_agent(
                    folder / str(n), "--hardware=simulated:h100x8", f"--enable-accounting={n % 2}"
                )
            )
            for n in range(2 * PAIRS)
        ]
        time.sleep(15)
        before = [cpu_seconds(agent.pid) for agent in agents]
        time.sleep(seconds)
        used = [cpu_seconds(one.pid) - then for one, then in zip(agents, before, strict=True)]
        resident = [agent.resident_mib() for agent in agents]
    off, on = (fmean(used[start::2]) / seconds for start in (0, 1))
    print(f"idle CPU: off {off:.3%}, on {on:.3%}, {on / off:.3f}x; seconds: {used}")
    print(f"RSS: off {fmean(resident[0::2]):.1f} MiB, on {fmean(resident[1::2]):.1f} MiB")
    yield on / off <= IDLE_MAX


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.report")
    parser.add_argument("--seconds", type=float, default=300, help="of the idle measurement")
    options = parser.parse_args()
    print(machine_line())
    with tempfile.TemporaryDirectory() as name:
        verdicts = [*measure_scaling(Path(name)), *measure_idle(Path(name), options.seconds)]
    sys.exit(None if all(verdicts) else "a target was missed")


if __name__ == "__main__":
    main()
