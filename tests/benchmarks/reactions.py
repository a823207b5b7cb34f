"""`python -m tests.benchmarks.reactions`: how soon an agent reacts, beside the last release.

Agents read the stand-in NVML library. Faults and loads begin at times that are spread evenly over
the agent's period, so that a mean does not depend on when the agent started.
"""

import re
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from statistics import fmean

from tests.benchmarks.agent_cost import SCRAPE_SECONDS, WARM_UP_SECONDS, start_agent
from tests.compat.release import LAST_RELEASE, install
from tests.support.fakes.nvml_library.library import uuid_of
from tests.support.harness.agent.agents import REPOSITORY, ask, run_esnode
from tests.support.harness.power.nvml_racks import SteadyRack

TRIALS = 8
XID_EVENT = 0x8
STEADY_SECONDS = 13
"""The time without changes after which an agent polls its GPU limits less often."""


def seconds_until(condition):
    started = time.perf_counter()
    while not condition():
        assert time.perf_counter() - started < 60, "no reaction within a minute"
        time.sleep(0.02)
    return time.perf_counter() - started


def wait_for_phase(trial, period_seconds=1):
    time.sleep((trial / TRIALS * period_seconds - time.perf_counter()) % period_seconds)


def has_sample(agent, metric, gpu, value):
    pattern = rf"^{metric}{{[^}}]*{uuid_of(gpu)}[^}}]*}} {value}\b"
    return re.search(pattern, ask(agent.port, "/metrics").text, re.MULTILINE)


def fault_seconds(agent, cause, metric, value):
    """Cause a fault on each GPU in turn, and yield the time until a scrape shows it.

    The faults begin 0.6 s apart within the agent's reading period, so two equal agents can differ
    by that much.
    """
    for gpu in range(TRIALS):
        wait_for_phase(gpu, SCRAPE_SECONDS)
        cause(gpu)
        yield seconds_until(lambda gpu=gpu: has_sample(agent, metric, gpu, value))


def job_seconds(folder, agent, checkout):
    for trial in range(TRIALS):
        marker = folder / f"started-{agent.pid}-{trial}"
        wait_for_phase(trial)
        started = time.perf_counter()
        done = run_esnode(
            folder,
            *("job", "submit", "--gpus", "1", "--", "touch", str(marker)),
            ESNODE_STATE_DIR=str(agent.state_dir),
            PYTHONPATH=str(checkout),
        )
        assert done.returncode == 0, done.stderr
        seconds_until(marker.exists)
        yield time.perf_counter() - started


def lone_agent_reactions(folder, checkout):
    """Measure a standalone agent's reaction times. Each agent is at rest before its first trial."""
    with ExitStack() as stack:
        heated, sensors = start_agent(folder, stack, "heated", checkout)
        faulty, events = start_agent(folder, stack, "faulty", checkout)
        time.sleep(WARM_UP_SECONDS)
        trials = {
            "a new temperature": fault_seconds(
                heated,
                lambda gpu: sensors.change({"temperature.0": 55}, gpu=gpu),
                "esnode_gpu_temperature_celsius",
                55,
            ),
            "a lost GPU": fault_seconds(heated, sensors.lose, "esnode_gpu_up", 0),
            "an Xid": fault_seconds(
                faulty,
                lambda gpu: events.happen(gpu, XID_EVENT, 31),
                "esnode_gpu_xid_errors_total",
                1,
            ),
        }
        return {name: list(seconds) for name, seconds in trials.items()}


def load_step_seconds(library, gpu):
    time.sleep(STEADY_SECONDS)
    wait_for_phase(gpu)
    watts = library.limits_watts()[gpu]
    library.set_load(gpu, watts, is_throttled=True, megahertz=1400)
    return seconds_until(lambda: library.limits_watts()[gpu] > watts)


def budget_seconds(rack, ratio, trial):
    """Change the rack's budget, and return the seconds from its signature until a peer's GPU limits
    have moved towards it.
    """
    library, log = rack.libraries[rack.names[1]], rack.state_dir(rack.names[0]) / "operator.log"
    time.sleep(SCRAPE_SECONDS)
    wait_for_phase(trial)
    size, before = log.stat().st_size, sum(library.limits_watts())
    words = ("power", "budget", "set", "r01", str(round(ratio * rack.budget_watts)), "--yes")
    sign = -1 if ratio < 1 else 1
    with ThreadPoolExecutor() as pool:
        command = pool.submit(rack.run, *words)
        seconds_until(lambda: log.stat().st_size > size or (command.done() and command.result()))
        seconds = seconds_until(lambda: sign * (sum(library.limits_watts()) - before) > 100)
        command.result()
    return seconds


def rack_reactions(folder, checkout):
    with ExitStack() as stack:
        rack = SteadyRack(folder / "rack", stack, checkout=checkout)
        rack.form()
        rack.create_budget()
        cuts, raises = [], []
        for trial in range(TRIALS):
            cuts.append(budget_seconds(rack, 0.85, trial))
            raises.append(budget_seconds(rack, 1, trial))
        libraries = list(rack.libraries.values())
        steps = [load_step_seconds(libraries[gpu % len(libraries)], gpu) for gpu in range(TRIALS)]
        return {"a lower budget": cuts, "a higher budget": raises, "a step in load": steps}


def print_times(what, before, after):
    print(
        f"{what}: mean {fmean(after):.2f} s ({LAST_RELEASE}: {fmean(before):.2f}), "
        f"longest {max(after):.2f} s ({max(before):.2f})",
        flush=True,
    )


def compare_job_starts(folder, checkouts):
    """Compare how long each version takes to start a job.

    The versions take turns, since they would otherwise compete for CPU time.
    """
    with ExitStack() as stack:
        trials = [
            job_seconds(folder, start_agent(folder, stack, f"jobs-{number}", path)[0], path)
            for number, path in enumerate(checkouts)
        ]
        time.sleep(WARM_UP_SECONDS)
        pairs = zip(*trials, strict=True)
        print_times("a job's start", *zip(*pairs, strict=True))


def main():
    with tempfile.TemporaryDirectory() as name, ThreadPoolExecutor(4) as pool:
        # Not in the agents' working directory, from which all of them would import it.
        release = install(Path(tempfile.mkdtemp(dir=name)), LAST_RELEASE)
        checkouts = (release.path, REPOSITORY)
        runs = [
            [pool.submit(part, Path(tempfile.mkdtemp(dir=name)), path) for path in checkouts]
            for part in (lone_agent_reactions, rack_reactions)
        ]
        for old, new in runs:
            for what, before in old.result().items():
                print_times(what, before, new.result()[what])
        compare_job_starts(Path(name), checkouts)


if __name__ == "__main__":
    main()
