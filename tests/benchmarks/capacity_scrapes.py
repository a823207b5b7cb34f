"""`python -m tests.benchmarks.capacity_scrapes accuracy TRACE...`, `cost [--days 30]` or `logs`.

`accuracy` estimates each demand trace from scrapes, as `power capacity --prometheus` does, and
compares that with the agent's own allocation behind a realistic meter. `cost` measures the command
against a real Prometheus, and `logs` on nvidia-smi's logs.
"""

import argparse
import os
import random
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from statistics import fmean

import psutil

from cluster.base.structs import replace
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.layout import Layout
from esnode.base.clock import unix_seconds
from esnode.drivers.simulated.demand_traces import read_demand_trace
from esnode.drivers.simulated.parts import H100
from esnode.drivers.simulated.sensors import REALISTIC
from esnode.power.budgets.genesis_file import MARGIN_PPM_DEFAULT
from esnode.power.forecast.comparison import Comparison
from esnode.power.recordings.metrics import Quantity
from esnode.power.recordings.rack import RackOptions, RecordedRack
from esnode.power.recordings.series import SeriesSet
from simulations.power.trace_pdu import METERS
from simulations.power.trace_processes import TraceProcesses
from simulations.power.trace_rack import node_watts
from simulations.replay.demand import evaluate
from tests.support.harness.agent.agents import esnode_command
from tests.support.harness.third_party.prometheus_server import backfill, prometheus_in

SCRAPE_SECONDS = 15


def estimate(trace, budget_watts, peak_watts=None, *, has_job_labels, has_meters=True):
    """Run the capacity estimate on scrapes of a demand trace, taken at random offsets.

    A GPU has a job's label while it has a process.
    """
    series, every = SeriesSet(), round(SCRAPE_SECONDS / trace.step_seconds)
    rng = random.Random(1)
    processes = TraceProcesses(trace)
    for node, columns in trace.nodes.items():
        steps = range(rng.randrange(every), len(trace.rows), every)
        for at in columns:
            labels = {"Hostname": node, "gpu": str(at), "modelName": H100.name}
            points_by_job = defaultdict(list)
            for step in steps:
                is_running = processes.is_running(at, trace.seconds[step] - trace.seconds[0])
                job = trace.columns[at].job if has_job_labels and is_running else ""
                points_by_job[job].append((round(1000 * trace.seconds[step]), trace.rows[step][at]))
            for job, points in points_by_job.items():
                series.add(Quantity.DRAW, labels | ({"hpc_job": job} if job else {}), points)
    nodes = {name: one.demand for name, one in RecordedRack(series, RackOptions()).nodes.items()}
    if not has_meters:
        nodes = {name: replace(node, meter=None) for name, node in nodes.items()}
    slots = (Slot(name=n, node_id=n, floor_watts=one.floor_watts) for n, one in nodes.items())
    layout = Layout(margin_ppm=MARGIN_PPM_DEFAULT, slots=tuple(slots))
    comparison = Comparison(layout, budget_watts, peak_watts, nodes)
    methods = ("peak" if peak_watts else "strict", "static")
    return [100 * comparison.predict(name, 0).speed_ratio for name in methods]


def accuracy(options):
    errors = {True: [], False: []}
    for path in options.traces:
        trace = read_demand_trace(path)
        highest = sum(node_watts(len(gpus), H100.limit_max_watts) for gpus in trace.nodes.values())
        for percent in map(float, options.budgets.split(",")):
            budget = round(highest * percent / 100)
            peak = options.peak and round(options.peak * budget)
            replayed, _ = evaluate(trace, budget, peak, sensors=REALISTIC, meters=options.meters)
            for has_job_labels, found in errors.items():
                ours, static = estimate(
                    trace,
                    budget,
                    peak,
                    has_job_labels=has_job_labels,
                    has_meters=options.meters != "none",
                )
                ours -= replayed["work_percent"]
                static -= replayed["static_work_percent"]
                found.append((ours, static, ours - static))
            line = (f"{error:+.1f}" for found in errors.values() for error in found[-1])
            print(f"{path.name} at {percent:g} %:", *line, file=sys.stderr)
    for has_job_labels, found in errors.items():
        for name, points in zip(
            ("esnode", "static", "gain"), zip(*found, strict=True), strict=True
        ):
            print(
                f"{name}, {'with' if has_job_labels else 'without'} job labels: mean error "
                f"{fmean(map(abs, points)):.1f} points, bias {fmean(points):+.1f}, worst "
                f"{max(points, key=abs):+.1f}"
            )


def scrapes(nodes, days):
    rng, now = random.Random(1), int(unix_seconds())
    for node in range(nodes):
        times = range(now - round(days * 86400) + node % SCRAPE_SECONDS, now, SCRAPE_SECONDS)
        levels = [rng.choice((80, 400, 650, 650)) for _ in range(len(times) // 240 + 1)]
        draws = [levels[step // 240] + rng.randrange(40) for step in range(len(times))]
        for gpu in range(8):
            labels = {"Hostname": f"n{node:02}", "gpu": gpu, "modelName": H100.name}
            yield "DCGM_FI_DEV_POWER_USAGE", labels, zip(times, draws, strict=True)


def measure(folder, nodes):
    """Return a line with the cost of one command, to itself and to the server."""
    with prometheus_in(folder, "--storage.tsdb.retention.time=1y") as server:
        (prometheus,) = psutil.Process().children()
        before = sum(prometheus.cpu_times()[:2])
        words = [f"--prometheus=127.0.0.1:{server.port}", f"--budget={6250 * nodes}"]
        line = command_cost("--since=30d", *words)
        return f"{line}; Prometheus {sum(prometheus.cpu_times()[:2]) - before:.1f} s of CPU"


def command_cost(*words):
    command = esnode_command("power", "capacity", *words)
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    assert status == 0
    return f"{usage.ru_utime + usage.ru_stime:.1f} s of CPU, {usage.ru_maxrss / 1024:.0f} MiB"


def logs(options):
    """Measure the command on logs of four 8-GPU nodes, read every `--interval` seconds."""
    for days in map(int, options.days.split(",")):
        with tempfile.TemporaryDirectory() as name:
            for node, rng in enumerate(map(random.Random, range(4))):
                with Path(name, f"n{node}.csv").open("w") as file:
                    file.write("timestamp, index, name, power.draw [W], power.limit [W]\n")
                    levels = rng.choices((80, 400, 650, 650), k=24 * days)
                    for at in range(0, 86400 * days, options.interval):
                        clock = time.strftime("%Y/%m/%d %H:%M:%S", time.gmtime(1_790_000_000 + at))
                        rest = (
                            f"{H100.name}, {levels[at // 3600] + rng.uniform(0, 40):.2f} W, 700 W"
                        )
                        file.writelines(f"{clock}.00{gpu}, {gpu}, {rest}\n" for gpu in range(8))
            print(f"{days} days: {command_cost('--file', name, '--budget=25kW')}", flush=True)


def cost(options):
    for nodes in map(int, options.nodes.split(",")):
        with tempfile.TemporaryDirectory() as name:
            backfill(Path(name), scrapes(nodes, options.days))
            line = measure(Path(name), nodes)
        print(f"{8 * nodes} GPUs, {options.days:g} days: {line}", flush=True)


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.capacity_scrapes")
    commands = parser.add_subparsers(required=True)
    command = commands.add_parser("accuracy")
    command.add_argument("traces", nargs="+", type=Path)
    command.add_argument("--budgets", default="70,80", help="percent of the maximum draw")
    command.add_argument("--meters", choices=METERS, default="node", help="of the replay")
    command.add_argument("--peak", type=float, help="as a multiple of the budget")
    command.set_defaults(run=accuracy)
    command = commands.add_parser("cost")
    command.add_argument("--nodes", default="8,80", help="of eight GPUs each")
    command.add_argument("--days", type=float, default=30)
    command.set_defaults(run=cost)
    command = commands.add_parser("logs")
    command.add_argument("--days", default="1,7")
    command.add_argument("--interval", type=int, default=5, help="in seconds")
    command.set_defaults(run=logs)
    options = parser.parse_args()
    options.run(options)


if __name__ == "__main__":
    main()
