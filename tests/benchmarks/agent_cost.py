"""`python -m tests.benchmarks.agent_cost [monitoring] [rack] [row] [--seconds 120]`.

Compares the agent with the last release, node_exporter and nvitop-exporter, side by side.
Everything reads eight idle H100s from the stand-in NVML library, with default settings, and is
scraped every 5 s with gzip. The agent in a row has simulated GPUs, among 399 stand-in members.
"""

import argparse
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import fmean
from typing import NamedTuple
from urllib.parse import urlsplit

from esnode import __version__
from tests.benchmarks.large_site.site import Site
from tests.benchmarks.measuring import cpu_seconds, memory_mib
from tests.compat.release import LAST_RELEASE, install
from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.harness.agent.agents import (
    REPOSITORY,
    ask,
    running_agent,
)
from tests.support.harness.power.nvml_racks import SteadyRack
from tests.support.harness.third_party.peer_processes import (
    node_exporter,
    nvitop_exporter,
)

SCRAPE_SECONDS = 5
WARM_UP_SECONDS = 70
"""The wait before a measurement. An agent reads more often for a minute after a change."""
RACK_NODES = ("gpu-01", "gpu-02", "gpu-03", "gpu-04")


class Server(NamedTuple):
    port: int
    pid: int
    library: NvmlLibrary | None = None


class Cost(NamedTuple):
    core_ratio: float
    calls_per_second: float
    resident_mib: float


def make_library(folder, *, is_counting=False):
    folder.mkdir()
    library = NvmlLibrary(folder, gpu_count=8)
    if is_counting:
        library.change({"count_calls_every": 10})
    return library


def start_agent(folder, stack, name, checkout, *, is_counting=False):
    library = make_library(folder / f"{name}-library", is_counting=is_counting)
    environment = {"PYTHONPATH": str(checkout), **library.environment}
    agent = stack.enter_context(
        running_agent(folder, "--enable-ipmi=false", name=name, **environment)
    )
    version = agent.events("agent_started")[0]["version"]
    assert (version == __version__) == (checkout == REPOSITORY), f"{name} runs {version}"
    return agent, library


def scrape_for(servers, seconds):
    started = time.perf_counter()
    for round_number in range(1, round(seconds / SCRAPE_SECONDS) + 1):
        for server in servers:
            ask(server.port, "/metrics", **{"Accept-Encoding": "gzip"})
        time.sleep(max(0.0, started + round_number * SCRAPE_SECONDS - time.perf_counter()))
    return time.perf_counter() - started


def measure(groups, seconds):
    """Return the mean cost of the servers in each group."""

    def totals(server):
        calls = int(server.library.read("calls") or 0) if server.library else 0
        return cpu_seconds(server.pid), calls

    servers = [server for group in groups.values() for server in group]
    scrape_for(servers, WARM_UP_SECONDS)
    before = {server.pid: totals(server) for server in servers}
    elapsed = scrape_for(servers, seconds)

    def cost(server):
        rates = (
            (now - then) / elapsed
            for now, then in zip(totals(server), before[server.pid], strict=True)
        )
        return (*rates, memory_mib(server.pid)[0])

    costs = {
        name: Cost(*map(fmean, zip(*map(cost, group), strict=True)))
        for name, group in groups.items()
    }
    for name, (core_ratio, calls, resident) in costs.items():
        counted = f", {calls:.0f} NVML calls/s" if calls else ""
        print(f"{name}: {core_ratio:.2%} of a core, {resident:.1f} MiB{counted}")
    return costs


def print_ratio(what, ours, theirs, target):
    print(f"{what}: {ours / theirs:.2f} (target {target})", flush=True)


def start_monitoring(folder, stack, checkouts):
    groups = {}
    for name, checkout in checkouts.items():
        agent, _ = start_agent(folder, stack, name, checkout)
        groups[f"monitoring, {name}"] = [Server(agent.port, agent.pid)]
        # The library counts calls by rewriting a file, which costs its caller CPU time.
        agent, library = start_agent(folder, stack, f"counted-{name}", checkout, is_counting=True)
        groups[f"counted, {name}"] = [Server(agent.port, agent.pid, library)]
    groups["node_exporter"] = [Server(*stack.enter_context(node_exporter(folder)))]
    library = make_library(folder / "nvitop-library", is_counting=True)
    exporter = nvitop_exporter(folder, library.environment, interval_seconds=SCRAPE_SECONDS)
    groups["nvitop-exporter"] = [Server(*stack.enter_context(exporter), library)]
    return groups


def start_racks(folder, stack, checkouts):
    groups = {}
    for name, checkout in checkouts.items():
        rack = SteadyRack(folder / f"rack-{name}", stack, RACK_NODES, checkout)
        rack.form()
        rack.create_budget()
        groups[f"rack, {name}"] = [
            Server(agent.port, agent.pid, rack.libraries[node])
            for node, agent in rack.agents.items()
        ]
    return groups


def start_rows(stack, checkouts):
    groups = {}
    for name, checkout in checkouts.items():
        site = stack.enter_context(Site(400))
        site.env["PYTHONPATH"] = str(checkout)
        site.start()
        groups[f"row, {name}"] = [Server(urlsplit(site.url).port, site.agent.pid)]
    return groups


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.agent_cost")
    parser.add_argument("parts", nargs="*", default=["monitoring", "rack", "row"])
    parser.add_argument("--seconds", type=float, default=120)
    options = parser.parse_args()
    # The release is not in the agents' working directory, from which all of them would import it.
    with tempfile.TemporaryDirectory() as name, tempfile.TemporaryDirectory() as release:
        folder = Path(name)
        checkouts = {"old": install(Path(release), LAST_RELEASE).path, "new": REPOSITORY}
        with ExitStack() as stack:
            groups = {}
            if "row" in options.parts:
                groups |= start_rows(stack, checkouts)
            if "monitoring" in options.parts:
                groups |= start_monitoring(folder, stack, checkouts)
            if "rack" in options.parts:
                groups |= start_racks(folder, stack, checkouts)
            costs = measure(groups, options.seconds) if groups else {}
        if new := costs.get("monitoring, new"):
            print_ratio(
                "CPU / node_exporter", new.core_ratio, costs["node_exporter"].core_ratio, 2.5
            )
            calls = costs["nvitop-exporter"].calls_per_second
            print_ratio(
                "NVML calls / nvitop-exporter", costs["counted, new"].calls_per_second, calls, 2
            )
            old = costs["monitoring, old"]
            print_ratio(f"memory / {LAST_RELEASE}", new.resident_mib, old.resident_mib, 1)
        for part in ("rack", "row"):
            if new := costs.get(f"{part}, new"):
                old = costs[f"{part}, old"]
                print_ratio(f"CPU in a {part} / {LAST_RELEASE}", new.core_ratio, old.core_ratio, 1)


if __name__ == "__main__":
    main()
