"""`python -m tests.soak.jobs [--minutes 2] [--seed 1]`: jobs under random process kills.

Agents, supervisors and the jobs' own processes are killed or suspended at random. Each copy of a
job holds a lock while any of its processes lives, so the job itself detects a second copy. The exit
code is 0 only if no job ever ran twice at once, and every job runs again after the faults end.
"""

import argparse
import json
import os
import random
import signal
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from tests.support.harness.agent.agents import AgentProcess, NotInTime, running_agent, wait_until
from tests.support.harness.jobs.job_agents import end_all, folder_of, jobs, submit

FLAGS = ("--hardware=simulated:h100x8", "--control-settle=1s")
COUNT = 8
LIFE_SECONDS = (0.2, 12.0)
"""The range of an agent's lifetime. Some agents die while they adopt their predecessor's jobs."""
PAUSE_SECONDS = (0.0, 0.8)
PEACE_SECONDS = 90.0
SCRIPT = """
exec 9>>{place}/$ESNODE_JOB_ID.lock
flock -n 9 || echo "$ESNODE_JOB_ID $ESNODE_JOB_EPOCH $ESNODE_JOB_ATTEMPT" >> {place}/doubles
echo x >> {place}/begun
setsid sleep 3600 & trap '' TERM; sleep 3600; sleep 3600
"""
MORE = (
    "devices: {gpu: 1}\nidempotent: true\nstop: {grace: 200ms}\n"
    "restart: {policy: on-failure, maximum: 1000, backoff: 50ms}\n"
)
FAULTS = ("supervisor", "main", "halt supervisor", "halt main")


def break_one(agent: AgentProcess, job: str, fault: str) -> bool:
    """Kill or suspend a job's main process, or the helper process that watches it.

    Return whether that process existed.
    """
    try:
        document = json.loads((folder_of(agent, job) / "state.json").read_text())
        one = document["supervisor" if "supervisor" in fault else "main"]
        os.kill(one["pid"], signal.SIGSTOP if "halt" in fault else signal.SIGKILL)
        if "halt" in fault:
            time.sleep(0.5)
            os.kill(one["pid"], signal.SIGCONT)
    except OSError, TypeError, ValueError:
        return False
    return True


def storm(place: Path, seconds: float, rng: random.Random) -> Counter[str]:
    """Inject faults for `seconds`, and return their number by kind."""
    counts: Counter[str] = Counter()
    ends = time.perf_counter() + seconds
    ids: list[str] = []
    while time.perf_counter() < ends:
        with running_agent(place, *FLAGS) as agent:
            while len(ids) < COUNT:
                ids.append(submit(agent, SCRIPT.format(place=place), MORE))
            until = min(ends, time.perf_counter() + rng.uniform(*LIFE_SECONDS))
            while time.perf_counter() < until:
                time.sleep(rng.uniform(*PAUSE_SECONDS))
                fault = rng.choice(FAULTS)
                counts[fault] += break_one(agent, rng.choice(ids), fault)
            agent.end(signal.SIGKILL)
            counts["agent"] += 1
    return counts


def main() -> int:
    """Inject faults, and then check that every job runs again."""
    parser = argparse.ArgumentParser(prog="python -m tests.soak.jobs")
    parser.add_argument("--minutes", type=float, default=2.0)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        place = Path(folder)
        try:
            counts = storm(place, 60.0 * options.minutes, random.Random(options.seed))
            with running_agent(place, *FLAGS) as agent:
                is_well = True
                try:
                    wait_until(
                        lambda: (
                            [one["state"] for one in jobs(agent).values()] == ["running"] * COUNT
                        ),
                        seconds=PEACE_SECONDS,
                        why="all jobs",
                    )
                except NotInTime:
                    is_well = False
                ends = [(one["id"], one["state"], one["reason"]) for one in jobs(agent).values()]
        finally:
            end_all(place / "agent-state")
        doubles = (place / "doubles").read_text() if (place / "doubles").exists() else ""
        begun = len((place / "begun").read_text().splitlines())
    print(f"seed {options.seed}: {dict(counts)}; {begun} starts of {COUNT} jobs")
    print(f"two copies at once: {doubles or 'never'}")
    print("all run again in peace" if is_well else f"not all run again: {ends}")
    return 0 if is_well and not doubles else 1


if __name__ == "__main__":
    sys.exit(main())
