"""`python -m tests.benchmarks.footprint CHECKOUT`: an agent and a command, against a checkout."""

import resource
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

import psutil

from tests.support.harness.agents import REPOSITORY, run_esnode, running_agent


def command_seconds(folder, agent, checkout):
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    done = run_esnode(folder, "status", "--agent", agent.address, PYTHONPATH=checkout)
    assert done.returncode in (0, 1), done.stderr
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before


def main():
    checkouts, memory = (sys.argv[1], str(REPOSITORY)), {}
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        for number, checkout in enumerate(2 * checkouts):  # the first start compiles the modules
            with running_agent(
                folder, "--hardware=simulated:h100x8", name=f"n{number}", PYTHONPATH=checkout
            ) as agent:
                time.sleep(5)
                agent.get("/metrics")
                memory[checkout] = psutil.Process(agent.pid).memory_info().rss / 2**20
        with running_agent(folder, "--hardware=simulated:h100x8") as agent:
            runs = [[command_seconds(folder, agent, one) for one in checkouts] for _ in range(11)]
    rows = {"agent, MiB": memory.values(), "status, CPU s": map(median, zip(*runs, strict=True))}
    for label, (before, after) in rows.items():
        print(f"{label}: {after:.2f} against {before:.2f}, {after / before:.2f} times")


if __name__ == "__main__":
    main()
