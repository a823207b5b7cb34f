"""`python -m tests.benchmarks.jobs [--count 100]`: the overhead and latency of jobs.

It runs `--count` jobs (20 by default) on one real agent. It measures the memory and CPU time of
their supervisors, how soon a restarted agent has adopted them all, and how soon a high-priority job
preempts another on a full machine. The preempted job exits at once.
"""

import argparse
import os
import signal
import statistics
import tempfile
import time
from pathlib import Path

from tests.support.harness.agent.agents import running_agent, wait_until
from tests.support.harness.jobs.job_agents import (
    end_all,
    jobs,
    main_pid,
    submit,
    supervisor_pid,
    wait_for,
)

IDLE_SECONDS = 20.0
LOW = "devices: {gpu: 1}\npriority: 2\npreemptible: true\nidempotent: true\n"


def rollup_kib(pid: int, name: str) -> int:
    for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines():
        if line.startswith(f"{name}:"):
            return int(line.split()[1])
    return 0


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def many_jobs(place: Path, count: int) -> None:
    with running_agent(place, "--hardware=simulated:h100x8") as agent:
        ids = [submit(agent, "sleep 600") for _ in range(count)]
        for job in ids:
            wait_for(agent, job, "running")
        pids = [main_pid(agent, job) for job in ids]
        supervisors = [supervisor_pid(agent, job) for job in ids]
        for name in ("Rss", "Pss"):
            kib = statistics.median(rollup_kib(pid, name) for pid in supervisors)
            print(f"supervisor, {name}: {kib / 1024:.1f} MiB (median of {count})")
        before = sum(map(cpu_seconds, supervisors)), cpu_seconds(agent.pid)
        time.sleep(IDLE_SECONDS)
        used = sum(map(cpu_seconds, supervisors)) - before[0]
        agent_used = cpu_seconds(agent.pid) - before[1]
        print(f"supervisors, all {count}: {used:.2f} s of CPU in {IDLE_SECONDS:g} s")
        resident = rollup_kib(agent.pid, "Rss") / 1024
        cores = agent_used / IDLE_SECONDS
        print(f"agent with {count} jobs: {cores:.1%} of a core, {resident:.0f} MiB resident")
        killed = time.perf_counter()
        agent.end(signal.SIGKILL)
    with running_agent(place, "--hardware=simulated:h100x8") as agent:
        began = time.perf_counter()
        wait_until(
            lambda: all(jobs(agent)[job]["state"] == "running" for job in ids),
            seconds=30,
            why="adoption",
        )
        now = time.perf_counter()
        is_same = [main_pid(agent, job) for job in ids] == pids
        print(
            f"adopted {count} jobs {now - began:.2f} s after the agent serves, {now - killed:.2f} s"
            f" after the one before was killed; same processes: {is_same}"
        )


def high_priority(place: Path) -> float:
    with running_agent(
        place,
        "--hardware=simulated:h100x2",
        "--control-preemption=enforce",
        "--control-settle=1s",  # so that the new agent may act at once
    ) as agent:
        for job in [submit(agent, "sleep 600", LOW) for _ in range(2)]:
            wait_for(agent, job, "running")
        time.sleep(3)
        began = time.perf_counter()
        job = submit(agent, "sleep 600", "devices: {gpu: 1}\npriority: 8\n")
        wait_for(agent, job, "running", seconds=60)
        return time.perf_counter() - began


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.jobs")
    parser.add_argument("--count", type=int, default=20, help="so many jobs at one agent")
    parser.add_argument("--runs", type=int, default=5, help="of a job of high priority")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        many_jobs(Path(folder), options.count)
        end_all(Path(folder) / "agent-state")
    if not options.runs:
        return
    took = []
    for _ in range(options.runs):
        with tempfile.TemporaryDirectory() as folder:
            took.append(high_priority(Path(folder)))
            end_all(Path(folder) / "agent-state")
    print(
        f"high priority on a full node: {statistics.median(took):.2f} s"
        f" ({min(took):.2f}-{max(took):.2f}, {options.runs} runs) from the command to its start"
    )


if __name__ == "__main__":
    main()
