"""`python -m tests.benchmarks.web_view`: what the web view costs an agent.

It measures the CPU time of one agent in a rack of three with 0, 1 and 20 browsers, and how long a
lowered budget takes to reach its GPUs. A browser is a client that fetches its page every 3 s, as
the page's script does. With `--baseline`, it instead compares an agent that nobody watches with the
same agent of another checkout.
"""

import argparse
import http.client
import itertools
import statistics
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psutil

from esnode.cli.demo.cluster import end_jobs
from tests.support.harness.agent.agents import REPOSITORY, wait_until
from tests.support.harness.power.power_racks import PowerRack

REFRESH_SECONDS = 3.0
CUTS = 6
MIXED_PAGES = ("", "map=heat", "rack=r01", "node=gpu-01", "view=jobs", "view=usage")


def cpu_seconds(agent):
    times = psutil.Process(agent.pid).cpu_times()
    return times.user + times.system


@contextmanager
def busy_rack(names, **environment):
    """A rack under a budget, with a job on each node."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder, ExitStack() as stack:
        rack = PowerRack(Path(folder), stack, names)
        stack.callback(lambda: [end_jobs(rack.state_dir(name)) for name in names])
        start = rack.start
        rack.start = lambda name: start(name, **environment)
        rack.form()
        rack.create_budget(0.9)
        for name in names:
            rack.run("job", "submit", "--gpus=2", "-w", name, "--", "sleep", "3600", on=name)
        yield rack


@contextmanager
def browsers(port, pages):
    """Run one client for each page, spread evenly over the refresh interval."""
    is_over = threading.Event()

    def refresh(page, delay_seconds):
        connection = http.client.HTTPConnection("127.0.0.1", port)
        while not is_over.wait(delay_seconds):
            connection.request("GET", f"/?{page}", headers={"Accept": "text/html"})
            response = connection.getresponse()
            assert (response.status, bool(response.read())) == (200, True)
            delay_seconds = REFRESH_SECONDS
        connection.close()

    threads = [
        threading.Thread(target=refresh, args=(page, REFRESH_SECONDS * at / len(pages)))
        for at, page in enumerate(pages)
    ]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        is_over.set()
        for thread in threads:
            thread.join()


def cut_seconds(rack):
    """Lower the budget, and return the time from the agent storing that command until a GPU's limit
    falls.
    """
    log = rack.state_dir("gpu-01") / "operator.log"

    def limit_watts():
        return min(
            one["limit_watts"] for one in rack.power("gpu-01")["devices"] if one["kind"] == "gpu"
        )

    rack.run("power", "budget", "set", "r01", str(rack.budget_watts), "--yes")
    wait_until(lambda: limit_watts() > 560, seconds=60, why="the limits rise")
    words = ("power", "budget", "set", "r01", str(round(0.75 * rack.budget_watts)), "--yes")
    command = threading.Thread(target=rack.run, args=words)
    size = log.stat().st_size
    command.start()
    while log.stat().st_size == size:
        time.sleep(0.002)
    signed = time.perf_counter()
    while limit_watts() > 500:
        time.sleep(0.02)
    seconds = time.perf_counter() - signed
    command.join()
    return seconds


def measure_browsers(seconds):
    mixed = list(itertools.islice(itertools.cycle(MIXED_PAGES), 20))
    cases = {"none": [], "1": [""], "20": [""] * 20, "20, on six pages": mixed}
    with busy_rack(("gpu-01", "gpu-02", "gpu-03")) as rack:
        agent = rack.agents["gpu-01"]
        for name, pages in cases.items():
            with browsers(agent.port, pages):
                time.sleep(2 * REFRESH_SECONDS)
                before = cpu_seconds(agent)
                time.sleep(seconds)
                percent = 100 * (cpu_seconds(agent) - before) / seconds
                print(f"browsers {name}: {percent:.2f}% of a core, {agent.resident_mib():.1f} MiB")
                if name in ("none", "20, on six pages"):
                    cuts = [1000 * cut_seconds(rack) for _ in range(CUTS)]
                    print(
                        f"  cut: median {statistics.median(cuts):.0f} ms, most {max(cuts):.0f} ms"
                    )


def measure_unwatched(baseline, seconds):
    """Compare the CPU time of two checkouts' agents while nobody opens their web view.

    Both run at the same time, so that other load affects them alike.
    """
    checkouts = {"baseline": baseline, "this checkout": REPOSITORY}
    with ExitStack() as stack:
        agents = {
            name: stack.enter_context(busy_rack(("gpu-01",), PYTHONPATH=str(path))).agents["gpu-01"]
            for name, path in checkouts.items()
        }
        time.sleep(20)
        before = {name: cpu_seconds(agent) for name, agent in agents.items()}
        time.sleep(seconds)
        for name, agent in agents.items():
            percent = 100 * (cpu_seconds(agent) - before[name]) / seconds
            print(f"{name}: {percent:.2f}% of a core, {agent.resident_mib():.1f} MiB")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=60.0, help="of each measurement")
    parser.add_argument("--baseline", type=Path, help="a checkout without the web view")
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    if options.baseline:
        measure_unwatched(options.baseline, options.seconds)
    else:
        measure_browsers(options.seconds)


if __name__ == "__main__":
    main()
