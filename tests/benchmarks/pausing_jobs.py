"""`python -m tests.benchmarks.pausing_jobs`: each job's speed on four real agents under a peak.

Two nodes train steadily, one computes for 5 s in every 35, and one is a scraped model server with
random bursts. The baseline is tuned caps.
"""

import argparse
import random
import sys
import tempfile
import threading
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from esnode.drivers.simulated.demand_traces import DemandTrace, TraceColumn, write_demand_trace
from simulations.replay import demand_score
from tests.benchmarks.measuring import cpu_seconds
from tests.compat.release import LAST_RELEASE, install
from tests.support.builders.server_metrics import VLLM_RECORDED
from tests.support.harness.power.nvml_racks import NvmlRack

NODES = ("training-1", "training-2", "pausing", "server")
BUDGET_WATTS = 25_000
PEAK_WATTS = 31_250
ROWS_PER_SECOND = 4
LOADING_SECONDS = 12


class RecordedMetrics(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/plain")
        self.end_headers()
        self.wfile.write(VLLM_RECORDED.encode())

    def log_message(self, *_):
        pass


def write_trace(file, seconds):
    rng = random.Random(1)
    serving = []
    while len(serving) < seconds:
        serving += (
            [690] * rng.randint(1, 4) + [350] * rng.randint(3, 12) + [120] * rng.randint(0, 20)
        )
    times = tuple(row / ROWS_PER_SECOND for row in range(ROWS_PER_SECOND * seconds))
    rows = []
    for at in times:
        pausing = 690 if (at - LOADING_SECONDS) % 35 < 5 else 120
        loads = (690, 690, pausing, serving[int(at)]) if at >= LOADING_SECONDS else (120,) * 4
        rows.append([watts for watts in loads for _ in range(8)])
    columns = tuple(TraceColumn(node, gpu, node) for node in NODES for gpu in range(8))
    write_demand_trace(file, DemandTrace(columns=columns, seconds=times, rows=()), rows)


def serve_recorded_metrics(stack):
    """Return the environment variables that make an agent treat its node as a model server."""
    server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), RecordedMetrics))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    stack.callback(server.shutdown)
    return {
        "ESNODE_ENABLE_APP": "true",
        "ESNODE_APP_METRICS_URL": f"http://127.0.0.1:{server.server_port}/metrics",
    }


def start_rack(folder, stack, seconds, older_nodes):
    write_trace(folder / "trace.csv", seconds)
    rack = NvmlRack(folder, stack, folder / "trace.csv")
    rack.machines["server"].environment |= serve_recorded_metrics(stack)
    # Not in the agents' working directory, from which all of them would import it.
    release_folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    release = install(release_folder, LAST_RELEASE) if older_nodes else None
    for node in older_nodes:
        rack.machines[node].environment |= release.environment
    rack.form()
    assert all(release.is_running(rack.agents[node]) for node in older_nodes)
    return rack


def measure(rack, peak_watts):
    rack.set_budget(BUDGET_WATTS, peak_watts)
    before = {node: cpu_seconds(rack.agents[node].pid) for node in NODES}
    played = rack.play()
    trace = rack.trace
    baseline = demand_score.tuned_static_limits if peak_watts else demand_score.static_limits
    speeds = demand_score.jobs_percent(trace, played.limits)
    static = demand_score.jobs_percent(trace, baseline(trace, BUDGET_WATTS))
    print("| Job | Static caps | esnode | Agent CPU |")
    for node in NODES:
        cpu_ratio = (cpu_seconds(rack.agents[node].pid) - before[node]) / trace.seconds[-1]
        print(f"| {node} | {static[node]:.1f} | {speeds[node]:.1f} | {cpu_ratio:.2%} |")
    is_held = max(map(sum, played.limits)) <= demand_score.pool_watts(
        trace, peak_watts or BUDGET_WATTS
    )
    print(f"highest minute: {played.highest_minute_watts / BUDGET_WATTS:.1%} of the budget")
    print(f"caps {'within' if is_held else 'NOT within'} their bound")
    return is_held and played.highest_minute_watts <= BUDGET_WATTS


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--older", nargs="+", choices=NODES, default=(), help="the last release")
    parser.add_argument("--strict", action="store_true", help="allow no peak")
    parser.add_argument("--seconds", type=int, default=200)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        rack = start_rack(Path(folder), stack, options.seconds, options.older)
        return 0 if measure(rack, None if options.strict else PEAK_WATTS) else 1


if __name__ == "__main__":
    sys.exit(main())
