"""Measured speed: `python -m tests.benchmarks.measured_speed {speed,energy} TRACES`, or `models`.

`speed` and `energy` run real PyTorch loops as jobs of a real agent, and need TRAINING_ENV. Each
simulated GPU replays a randomly chosen recorded sweep, which the agent's controllers cannot see.
"""

import argparse
import contextlib
import json
import random
import socket
import tempfile
import time
from pathlib import Path
from statistics import fmean

from esnode.drivers.simulated.sweeps import points_of
from esnode.model.interpolation import interpolate
from tests.benchmarks.power_optimizer import training_sweeps
from tests.support.builders.gpu_data_sheets import LISTED, UNLISTED, right_pairs
from tests.support.builders.profiles import policy
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.control.policy_agents import apply, esnode, policy_agent, wait_for_limits
from tests.support.harness.jobs.job_agents import end_all
from tests.support.harness.training.paced_training import PACED_LOOP, SWEEP_HEADER, published_speeds
from tests.support.harness.training.training_programs import training_environment

GPUS = 8
HIGHEST_WATTS = 700
SECONDS_PER_LIMIT = 30


def jobs_of(agent):
    """Return the rows of `esnode jobs`, with the index of each job's GPU."""
    uuids = [gpu["uuid"] for gpu in agent.get("/v1/cluster/gpus").json()["gpus"]]
    gpus = {job["id"]: job["gpus"] for job in agent.get("/v1/jobs").json()["jobs"]}
    rows = agent.get("/v1/cluster/jobs?standalone=1").json()["jobs"]
    return [row | {"gpu": uuids.index(gpus[row["id"]][0])} for row in rows if gpus[row["id"]]]


def submit(agent, folder, name, arguments, *, has_counter):
    training = training_environment()
    spec = {
        "name": name,
        "command": training.command("alone", PACED_LOOP, "--step-seconds=0.2", *arguments),
        "devices": {"gpu": 1},
        "workdir": str(folder),
        "environment": training.variables,
        "instrument": not has_counter,
    }
    if has_counter:
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        spec["command"].append(f"--counter={port}")
        spec["metrics_url"] = f"http://127.0.0.1:{port}/metrics"
    (folder / "job.json").write_text(json.dumps(spec))
    esnode(agent, "job", "submit", folder / "job.json")


@contextlib.contextmanager
def training_node(sweeps, arguments=(), *, has_counter=False):
    hardware = f"h100x{GPUS}"
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        stack.callback(end_all, folder / "agent-state")
        flags = (f"--hardware=simulated:{hardware}",)
        agent = stack.enter_context(policy_agent(folder, *flags))
        stack.enter_context(published_speeds(agent, hardware, folder))
        for index, sweep in enumerate(sweeps):
            rows = (
                f"d,n,1,o,{watts},{step.seconds},{step.draw_watts}\n"
                for watts, step in sweep.items()
            )
            (folder / "sweep.csv").write_text(SWEEP_HEADER + "".join(rows))
            esnode(agent, "simulated", "replay", index, folder / "sweep.csv")
        for index in range(GPUS):
            submit(agent, folder, f"train-{index}", arguments, has_counter=has_counter)
        wait_until(
            lambda: sum("training" in job for job in jobs_of(agent)) == GPUS,
            seconds=600,
            why="every job trains",
        )
        yield agent


def truth(sweep, watts, field):
    points = [(point.limit_ratio, getattr(point, field)) for point in points_of(sweep)]
    return interpolate(points, watts / HIGHEST_WATTS)


def measure_speed(sweeps):
    def limit_to(watts):
        apply(agent, policy("", "throttle_power", limit_watts=watts))
        wait_for_limits(agent, *[watts] * GPUS)
        time.sleep(3)

    def show(title, watts):
        jobs = jobs_of(agent)
        true_speeds = [truth(sweep, watts, "speed_ratio") for sweep in sweeps]
        pairs = [(job["speed_ratio"], true_speeds[job["gpu"]]) for job in jobs]
        errors = [100 * abs(shown - true) for shown, true in pairs]
        print("  shown/true:", *(f"{shown:.0%}/{true:.0%}" for shown, true in pairs))
        measured = sum("is_speed_measured" in job for job in jobs)
        print(
            f"{title}: mean {fmean(errors):.1f}, worst {max(errors):.1f} points; {measured} marked"
        )

    with training_node(sweeps) as agent:
        time.sleep(SECONDS_PER_LIMIT)
        for watts, title in ((350, "assumed"), (450, "between two limits"), (300, "below both")):
            limit_to(watts)
            show(f"{watts} W, {title}", watts)
            time.sleep(SECONDS_PER_LIMIT)
            show(f"{watts} W, after {SECONDS_PER_LIMIT} s", watts)


def measure_energy(sweeps, options):
    """Print the GPU energy per training step, compared with running without a power limit.

    One figure covers the whole run, and one its last fifth.
    """
    arguments = [f"--evaluation-steps={options.evaluation_steps}"]
    with training_node(sweeps, arguments, has_counter=options.counter) as agent:
        apply(agent, policy("", "optimize_power", max_slowdown="5%", window=options.window))
        history = []
        for _ in range(options.minutes * 30):
            time.sleep(2)
            gpus = agent.get("/v1/cluster/gpus").json()["gpus"]
            history.append([gpu["cap_watts"] for gpu in gpus])
        print(esnode(agent, "efficiency"))
    for title, part in (("whole run", history), ("last fifth", history[-len(history) // 5 :])):
        saved = []
        slowdowns = []
        for sweep, series in zip(sweeps, zip(*part, strict=True), strict=True):
            speed = fmean(truth(sweep, watts, "speed_ratio") for watts in series)
            draw = fmean(truth(sweep, watts, "draw_ratio") for watts in series)
            saved.append(1 - draw / speed / truth(sweep, HIGHEST_WATTS, "draw_ratio"))
            slowdowns.append(1 / speed - 1)
        print(
            f"{title}: saved {fmean(saved):.2%}; "
            f"slowdown mean {fmean(slowdowns):.1%}, worst {max(slowdowns):.1%}"
        )


def measure_models():
    for title, sheets in (("listed", LISTED), ("unlisted", UNLISTED)):
        for load in ("compute", "mixed", "decode"):
            for per_watt in (False, True):
                right, count = right_pairs(sheets, load, per_watt=per_watt)
                print(f"{title}, {load}, {'per watt' if per_watt else 'speed'}: {right}/{count}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", choices=("speed", "energy", "models"))
    parser.add_argument("traces", type=Path, nargs="?")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--counter", action="store_true", help="a hand-written counter, no hook")
    parser.add_argument("--evaluation-steps", type=int, default=15, help="after every 100 steps")
    parser.add_argument("--window", default="30s")
    parser.add_argument("--minutes", type=int, default=30)
    options = parser.parse_args()
    if options.what == "models":
        measure_models()
        return
    if options.traces is None:
        parser.error("name the folder of the recorded sweeps")
    sweeps = random.Random(options.seed).sample(training_sweeps(options.traces), GPUS)
    if options.what == "speed":
        measure_speed(sweeps)
    else:
        measure_energy(sweeps, options)


if __name__ == "__main__":
    main()
