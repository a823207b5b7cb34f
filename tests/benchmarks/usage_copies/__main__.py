"""`python -m tests.benchmarks.usage_copies [PART ...]`: what the copies of usage cost and save."""

import argparse
import resource
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import fmean, median

from esnode.base.beat import AWAKE_SECONDS
from esnode.base.clock import monotonic_seconds, unix_seconds
from esnode.insights.accounting.copies.folder import CopyFolder
from esnode.insights.accounting.copies.sender import UPDATE_SECONDS
from esnode.insights.accounting.store import FILE_NAME
from tests.benchmarks.measuring import cpu_seconds, machine_line
from tests.benchmarks.usage_copies.clusters import GPUS, RealCluster, probed, start_large_site
from tests.support.harness.agent.agents import wait_until

IDLE_MAX, DOWN_MAX, LOST_SECONDS_MAX, STALL_SECONDS_MAX = 1.1, 1.5, 300, 0.1
FULL_FILE_JOBS = 120
"""This many rows in each hour nearly fill the 64 MiB of a usage file."""


def compare_idle(folder, label, pids, seconds, meanwhile=lambda: None):
    """Measure the agents with copies and those without, side by side and unscraped."""

    def traffic():
        figures = [[probed(folder, pid) for pid in side] for side in pids]
        return [fmean(one["stream_bytes"] + one["datagram_bytes"] for one in s) for s in figures]

    def cpu():
        return [fmean(map(cpu_seconds, side)) for side in pids]

    time.sleep(AWAKE_SECONDS + 5)  # a request keeps an agent awake
    before = traffic(), cpu()
    end = monotonic_seconds() + seconds
    while monotonic_seconds() < end:
        meanwhile()
        time.sleep(2)
    after_cpu = cpu()
    units = (("traffic, bytes a second", 1), ("CPU, % of a core", 100))
    for (unit, scale), earlier, later in zip(units, before, (traffic(), after_cpu), strict=True):
        on, off = (scale * (b - a) / seconds for a, b in zip(earlier, later, strict=True))
        print(f"{label}, idle {unit}: {on:.3f} with copies, {off:.3f} without, {on / off:.3f}x")
        yield on / off <= IDLE_MAX


def report_seconds(cluster, names, exit_code):
    """Return the median CPU time of a report: of all agents, and of those with the command."""

    def used():
        command = resource.getrusage(resource.RUSAGE_CHILDREN)
        agents = sum(cpu_seconds(cluster.agents[name].pid) for name in names)
        return agents, agents + command.ru_utime + command.ru_stime

    runs = []
    for _ in range(7):
        before = used()
        cluster.run("report", "--since", "30d", code=exit_code)
        runs.append([now - then for now, then in zip(used(), before, strict=True)])
    return map(median, zip(*runs, strict=True))


def eight(folder, seconds):
    with ExitStack() as stack:
        on = RealCluster(folder / "on", stack, [GPUS] * 8)
        off = RealCluster(folder / "off", stack, [GPUS] * 8, has_copies=False)
        on.wait_for_copies()
        lags = []

        def note_lags():
            records = (CopyFolder(on.state_dir(name)).records() for name in on.names)
            ends = [record.summary.complete_until for held in records for record in held]
            lags.append(unix_seconds() - min(ends))

        pids = [[agent.pid for agent in side.agents.values()] for side in (on, off)]
        yield from compare_idle(folder, "8 members", pids, seconds, note_lags)
        print(f"the oldest copy was {max(lags):.0f} s behind")
        yield max(lags) <= LOST_SECONDS_MAX
        for agent in off.agents.values():
            agent.end(signal.SIGKILL)
        yield from lose_node(on)


def lose_node(cluster):
    *others, dead = cluster.names
    asker = cluster.agents[others[0]]

    def report():
        document = asker.get("/v1/report?by=node").json()
        (hours,) = (row["gpu_hours"] for row in document["rows"] if row["name"] == dead)
        return 3600 * hours / GPUS, document["unreachable"]

    all_up = report_seconds(cluster, cluster.names, 0)
    before, _ = report()
    cluster.agents[dead].end(signal.SIGKILL)
    wait_until(lambda: report()[1] == {dead: "down"}, seconds=60, why="the node's failure")
    lost_seconds = before - report()[0]
    print(f"of a killed node's 90 days, the report lacks {lost_seconds:.0f} s")
    yield lost_seconds <= LOST_SECONDS_MAX
    one_down = report_seconds(cluster, others, 1)
    for who, up, down in zip(("the agents", "with the command"), all_up, one_down, strict=True):
        print(f"report of 30 days, {who}: {down:.2f} s, {up:.2f} s with all up, {down / up:.2f}x")
        yield down / up <= DOWN_MAX


def thousand(folder, seconds):
    with ExitStack() as stack:
        sites = [start_large_site(stack, folder, 1000, has_copies=has) for has in (True, False)]
        pids = [[large.agent.pid] for large in sites]
        yield from compare_idle(folder, "1,000 members", pids, seconds)


def stall(folder, _seconds):
    for jobs in (GPUS, FULL_FILE_JOBS):
        with ExitStack() as stack:
            cluster = RealCluster(folder / f"stall-{jobs}", stack, [0, jobs])
            holder, source = cluster.names
            cluster.wait_for_copies()
            mib = (cluster.state_dir(source) / FILE_NAME).stat().st_size / 2**20
            figures = probed(folder, cluster.agents[holder].pid)
        cpu, wall = figures["stall_cpu_seconds"], figures["stall_wall_seconds"]
        print(f"longest stall during a copy of {mib:.0f} MiB: {cpu:.3f} s of CPU, {wall:.3f} s")
        yield cpu <= STALL_SECONDS_MAX


def main():
    parts = {part.__name__: part for part in (eight, thousand, stall)}
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.usage_copies")
    parser.add_argument("parts", nargs="*", choices=parts, help="default: all")
    parser.add_argument(
        "--seconds", type=float, default=2 * UPDATE_SECONDS, help="of each idle measurement"
    )
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    print(machine_line())
    verdicts = []
    for name in options.parts or parts:
        with tempfile.TemporaryDirectory() as folder:
            verdicts += parts[name](Path(folder), options.seconds)
    sys.exit(None if all(verdicts) else "a target was missed")


if __name__ == "__main__":
    main()
