"""`python -m tests.benchmarks.costs [commands] [processes] [gap]`: what commands and jobs cost.

- `commands` runs every reading command and page against two agents, with 10 and with 3,000 ended
  jobs. A figure is the CPU time of the command plus the agent's, as a median. It needs `nvitop`.
- `memory` is the resident memory of an agent with 10,000 ended jobs of 55 variables each.
- `idle` is the CPU time of an idle agent with 1,000 and with 10,000 such jobs.
- `processes` is the CPU time of an agent with 8 jobs, beside 500 more processes and without. Run it
  as an ordinary user, because only an agent without cgroups has to search for its jobs' processes.
- `gap` is the wall time for which a GPU idles between jobs of 8 s. Slurm's side needs root.
"""

import argparse
import os
import random
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from pathlib import Path

import psutil

from cluster.base import system
from cluster.base.durable import RecordLog
from esnode.base.clock import unix_seconds
from esnode.jobs.model.ids import make_job_id
from esnode.jobs.model.journal import KIND, JobJournal
from esnode.jobs.model.records import Ended, Result, Starting, Submitted, encode_record
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.model.stored_spec import encode_stored_spec
from esnode.jobs.process.expiry import POLL_SECONDS
from tests.benchmarks.agent_cost import make_library
from tests.benchmarks.measuring import machine_line
from tests.support.harness.agent.agents import running_agent, wait_until
from tests.support.harness.jobs.job_agents import end_all, submit, wait_for
from tests.support.harness.third_party.peer_processes import find_program
from tests.support.harness.third_party.slurm import slurm_cluster

FLAGS = ("--hardware=simulated:h100x8", "--cluster-bind=127.0.0.1:0")
HISTORIES = (10, 3000)
ROUNDS = 5
COMMANDS = (
    "status", "gpus", "jobs", "cluster status", "power status", "job logs live", "job show live",
    "why live", "job show run-5", "why run-5", "job submit -- true", "jobs --all",
    "job wait run-*", "report", "cluster events",
)  # fmt: skip
PAGES = ("/", "/?view=jobs", "/?view=gpus", "/?view=usage", "/status", "/metrics", "/v1/jobs")
MEMORY_JOBS = 10_000
IDLE_HISTORIES = (1000, MEMORY_JOBS)
IDLE_SECONDS = 2 * POLL_SECONDS
VARIABLES = {f"VARIABLE_NUMBER_{number}": f"/opt/value/{number:040}" for number in range(55)}
GAP_JOBS = 4
GAP_SCRIPT = "date +%s.%N >> {times}; sleep 8; date +%s.%N >> {times}"


def write_history(state_folder, count, *, result=Result.SUCCEEDED, environment=None):
    """Write a journal of jobs that have just ended."""
    state_folder.mkdir(mode=0o711, parents=True)
    journal = JobJournal(state_folder, unix_seconds)
    journal.load()
    now = unix_seconds()
    owner = {"uid": os.getuid(), "gid": os.getgid(), "user": system.user_name()}
    code = int(result is Result.FAILED)
    records = []
    for number in range(count):
        command = ["python", "run.py", str(number)]
        spec = spec_of(
            {"name": f"run-{number}", "command": command, "environment": environment or {}}
        )
        job = {"job": make_job_id(now, random.Random(number)), "epoch": 1, "at_unix_seconds": now}
        records += (
            Submitted(**job, **owner, spec=encode_stored_spec(spec), waits_since_unix_seconds=now),
            Starting(**job, attempt=1, boot_id="earlier"),
            Ended(**job, result=result, reason=f"ended with code {code}", exit_code=code),
        )

    # As an agent leaves it before a compaction, which is the most to read.
    log = RecordLog(journal.path, KIND, "")
    log.load(may_lose_records=False)
    log.append(list(map(encode_record, records)))


def write_logs(state_folder):
    """Give each job of the journal its folder, with a log of 10 kB."""
    journal = JobJournal(state_folder, unix_seconds)
    journal.load()
    for job in journal.table:
        (journal.folder / job.id).mkdir()
        (journal.folder / job.id / "output.log").write_text("step\n" * 2000)


@contextmanager
def agent_in(folder, *flags):
    try:
        with running_agent(folder, *flags) as agent:
            yield agent
    finally:
        end_all(folder / "agent-state")


def agent_seconds(agent):
    """Return the CPU time of all the agent's threads, in finer steps than /proc/PID/stat has."""
    files = Path(f"/proc/{agent.pid}/task").glob("*/schedstat")
    return sum(int(file.read_text().split()[0]) for file in files) / 1e9


def child_seconds(command, **options):
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, capture_output=True, check=False, **options)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def command_seconds(agent, words):
    program = Path(sys.executable).with_name("esnode")
    before = agent_seconds(agent)
    own = child_seconds([program, f"--state-dir={agent.state_dir}", *words.split()], cwd="/")
    return own + max(0.0, agent_seconds(agent) - before)


def page_seconds(agent, path):
    before = agent_seconds(agent)
    agent.get(path, Accept="text/html" if path[:2] in ("/", "/?") else "*/*")
    time.sleep(0.05)  # the kernel adds up a thread's time when the thread goes to sleep
    return max(0.0, agent_seconds(agent) - before)


def commands(folder):
    environment = os.environ | make_library(folder / "library").environment
    nvitop = [find_program("nvitop"), "-1"]
    with ExitStack() as stack:
        agents = []
        for count in HISTORIES:
            write_history(folder / str(count) / "agent-state", count)
            agent = stack.enter_context(agent_in(folder / str(count), *FLAGS))
            command_seconds(
                agent, "cluster init lab --name n1 --operator-dir " + str(folder / f"k{count}")
            )
            command_seconds(agent, "job submit --name live --gpus 1 -- sleep 3600")
            agents.append(agent)
        print("| Command | 10 jobs | / nvitop -1 | 3,000 jobs | / 10 jobs |")
        print("|---|---|---|---|---|")
        for words in COMMANDS:
            rounds = [
                (
                    child_seconds(nvitop, env=environment),
                    *(command_seconds(one, words) for one in agents),
                )
                for _ in range(ROUNDS)
            ]
            peer, few, many = map(statistics.median, zip(*rounds, strict=True))
            cells = f"{1000 * few:.0f} ms", f"{few / peer:.2f}", f"{1000 * many:.0f} ms"
            print(f"| `{words}` | {' | '.join(cells)} | {many / few:.2f} |", flush=True)
        for path in PAGES:  # only the first request builds a page
            few, many = (1000 * page_seconds(agent, path) for agent in agents)
            print(f"| `{path}` | {few:.0f} ms | | {many:.0f} ms | |")


def memory(folder):
    # A failed job can be resumed, so it keeps its variables.
    for result in (Result.SUCCEEDED, Result.FAILED):
        state_folder = folder / result / "agent-state"
        write_history(state_folder, MEMORY_JOBS, result=result, environment=VARIABLES)
        with agent_in(folder / result, *FLAGS) as agent:
            time.sleep(POLL_SECONDS + 20)  # the first pass of the retention rewrites the journal
            idle = agent.resident_mib()
            agent.get("/v1/jobs")
            listed = agent.resident_mib()
            print(f"jobs that {result}: {idle:.0f} MiB; after listing them {listed:.0f} MiB")


def idle(folder):
    """Run both agents at once, so that other load affects them alike."""
    for result in (Result.SUCCEEDED, Result.FAILED):
        with ExitStack() as stack:
            agents = []
            for count in IDLE_HISTORIES:
                own = folder / f"{result}{count}"
                write_history(own / "agent-state", count, result=result, environment=VARIABLES)
                write_logs(own / "agent-state")
                agents.append(stack.enter_context(agent_in(own, *FLAGS)))
                command_seconds(agents[-1], f"cluster init lab --name n1 --operator-dir {own}/key")
            time.sleep(2 * POLL_SECONDS + 20)  # the retention's first passes examine every job
            before = list(map(agent_seconds, agents))
            time.sleep(IDLE_SECONDS)
            few, many = (
                (agent_seconds(agent) - seconds) / IDLE_SECONDS
                for agent, seconds in zip(agents, before, strict=True)
            )
            print(
                f"jobs that {result}: {few:.2%} and {many:.2%} of a core, ratio {many / few:.2f}; "
                f"{agents[-1].resident_mib():.0f} MiB",
                flush=True,
            )


def processes(folder):
    def cpu_ratio():
        before = psutil.Process(agent.pid).cpu_times()
        time.sleep(20)
        after = psutil.Process(agent.pid).cpu_times()
        return (after.user + after.system - before.user - before.system) / 20

    with agent_in(folder, *FLAGS) as agent, ExitStack() as stack:
        for _ in range(8):
            wait_for(agent, submit(agent, "sleep 600", "devices: {gpu: 1}\n"), "running")
        time.sleep(10)  # young jobs are polled more often
        alone = cpu_ratio()
        for _ in range(500):
            stack.callback(stack.enter_context(subprocess.Popen(["sleep", "600"])).kill)
        crowded = cpu_ratio()
    print(f"agent with 8 jobs: {alone:.1%} of a core")
    print(f"beside 500 more processes / without: {crowded / alone:.2f}")


def median_gap(times):
    def is_done():
        return times.exists() and len(times.read_text().split()) == 2 * GAP_JOBS

    wait_until(is_done, seconds=120, why="the jobs have run")
    instants = list(map(float, times.read_text().split()))
    return statistics.median(start - end for end, start in list(pairwise(instants))[1::2])


def gap(folder):
    with agent_in(folder, "--hardware=simulated:h100x1") as agent:
        for _ in range(GAP_JOBS):
            submit(agent, GAP_SCRIPT.format(times=folder / "ours"), "devices: {gpu: 1}\n")
        ours = median_gap(folder / "ours")
    with slurm_cluster(nodes=("s1",), gpus=1) as slurm:
        for _ in range(GAP_JOBS):
            script = GAP_SCRIPT.format(times=folder / "slurm")
            slurm.run("sbatch", "--gres=gpu:1", "--wrap", script, cwd=folder)
        theirs = median_gap(folder / "slurm")
    print(f"idle GPU between jobs: {ours:.2f} s; Slurm {theirs:.2f} s; ratio {ours / theirs:.2f}")


def main():
    parts = {part.__name__: part for part in (commands, memory, idle, processes, gap)}
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.costs")
    parser.add_argument("parts", nargs="+", choices=parts)
    print(machine_line())
    for name in parser.parse_args().parts:
        with tempfile.TemporaryDirectory() as folder:
            parts[name](Path(folder))


if __name__ == "__main__":
    main()
