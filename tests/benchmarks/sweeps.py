"""`python -m tests.benchmarks.sweeps [each] [project] [waiting] [completion]`: what a sweep costs.

- `each` is the CPU time of `job submit --each` and of the agent, with 300 lines and with one.
- `project` is the CPU time of a repeated `job submit` among 5,000 source files, and among one.
- `waiting` is an idle agent's CPU time with 200 jobs that wait for 200, and with 400 plain jobs.
- `completion` is the CPU time of completing a job's name, after 3,000 cancelled jobs and before.
"""

import argparse
import os
import statistics
import sys
import sysconfig
import tempfile
import time
from contextlib import contextmanager
from itertools import cycle
from pathlib import Path

from tests.benchmarks.costs import FLAGS, ROUNDS, agent_in, agent_seconds, child_seconds
from tests.benchmarks.measuring import machine_line
from tests.support.builders.projects import commit_all, write_files

PROGRAM = Path(sys.executable).with_name("esnode")
IDLE_SECONDS = 180
"""Long enough that one periodic task of an agent does not decide the ratio."""


@contextmanager
def busy_agent(folder):
    """An agent whose GPUs are all taken, so that every other job waits."""
    folder.mkdir()
    with agent_in(folder, *FLAGS) as agent:
        seconds_of(agent, folder, "job submit --name busy --gpus 8 -- sleep 3600")
        yield agent


def seconds_of(agent, folder, words, *, counts_agent=True, **variables):
    before = agent_seconds(agent)
    environment = os.environ | {"ESNODE_STATE_DIR": str(agent.state_dir)} | variables
    own = child_seconds([PROGRAM, *words.split()], cwd=folder, env=environment)
    return own + counts_agent * max(0.0, agent_seconds(agent) - before)


def submit_sweep(agent, folder, name, count, options=""):
    lines = "".join(f"{sys.executable} train.py {number}\n" for number in range(count))
    write_files(folder, {"train.py": "", "runs.txt": lines})
    time.sleep(1.1)  # a submission waits out the second of a module's last edit
    return seconds_of(agent, folder, f"job submit --gpus 1 --name {name} {options} --each runs.txt")


def each(folder):
    seconds = {1: [], 300: []}
    for number in range(3):
        with busy_agent(folder / str(number)) as agent:
            for count, rounds in seconds.items():
                rounds.append(submit_sweep(agent, folder, f"of{count}", count, "--after busy"))
    one, many = map(statistics.median, seconds.values())
    print(f"--each: one line {one:.2f} s; 300 lines {many:.2f} s; ratio {many / one:.1f}")


def project(folder):
    modules = sorted(Path(sysconfig.get_path("stdlib")).glob("*.py"))
    texts = cycle(path.read_text(errors="replace")[:10_000] for path in modules)
    sources = {f"src/p{n % 100}/m{n}.py": f"# {n}\n{next(texts)}" for n in range(5000)}
    for name, files in ("small", {}), ("large", sources):
        write_files(folder / name, files | {"train.py": ""})
        commit_all(folder / name)
    words = f"job submit --gpus 1 -- {sys.executable} train.py"
    with busy_agent(folder / "agent") as agent:
        rounds = [
            [
                seconds_of(agent, folder / name, words, counts_agent=False)
                for name in ("small", "large")
            ]
            for _ in range(1 + 2 * ROUNDS)
        ]
    small, large = map(statistics.median, zip(*rounds[1:], strict=True))
    print(f"job submit: small {small:.2f} s; 5,000 files {large:.2f} s; ratio {large / small:.2f}")


def waiting(folder):
    with busy_agent(folder / "plain") as plain, busy_agent(folder / "after") as after:
        for agent, options in (plain, ""), (after, "--after first-*"):
            submit_sweep(agent, folder, "first", 200)
            submit_sweep(agent, folder, "second", 200, options)
        time.sleep(5)
        before = [agent_seconds(agent) for agent in (plain, after)]
        time.sleep(IDLE_SECONDS)
        plain_seconds, after_seconds = (
            agent_seconds(agent) - start
            for agent, start in zip((plain, after), before, strict=True)
        )
    print(f"idle with 400 plain jobs: {plain_seconds / IDLE_SECONDS:.1%} of a core")
    print(f"200 after 200 / 400 plain: {after_seconds / plain_seconds:.2f}")


def completion(folder):
    request = {
        "_ESNODE_COMPLETE": "bash_complete",
        "COMP_WORDS": "esnode job logs b",
        "COMP_CWORD": "3",
    }
    with busy_agent(folder / "none") as none, busy_agent(folder / "many") as many:
        for name in "abc":
            submit_sweep(many, folder, f"run-{name}", 1000)
        seconds_of(many, folder, "job cancel run-*")
        time.sleep(5)
        rounds = [
            [seconds_of(agent, folder, "", **request) for agent in (none, many)]
            for _ in range(2 * ROUNDS)
        ]
    few_seconds, many_seconds = map(statistics.median, zip(*rounds, strict=True))
    print(
        f"completion: {few_seconds:.2f} s; after 3,000 jobs {many_seconds / few_seconds:.2f} times"
    )


def main():
    parts = {part.__name__: part for part in (each, project, waiting, completion)}
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.sweeps")
    parser.add_argument("parts", nargs="+", choices=parts)
    print(machine_line())
    for name in parser.parse_args().parts:
        with tempfile.TemporaryDirectory() as folder:
            parts[name](Path(folder))


if __name__ == "__main__":
    main()
