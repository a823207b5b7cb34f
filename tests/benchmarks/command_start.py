"""`python -m tests.benchmarks.command_start`: the instructions of frequent commands.

Valgrind counts the instructions of each command's own process, and those of `nvitop -1`. Unlike
CPU time, that count does not depend on the machine's load. It needs `valgrind` and `nvitop`.
"""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.benchmarks.agent_cost import make_library
from tests.benchmarks.costs import FLAGS, agent_in, write_history
from tests.benchmarks.measuring import machine_line
from tests.support.harness.third_party.peer_processes import find_program

ENDED_JOBS = 10
COMMANDS = ("status", "gpus", "jobs", "cluster status", "job submit -- true")


def count_instructions(command, folder, environment):
    """Run a command twice, because its first run may compile modules."""
    options = {"cwd": folder, "env": environment, "capture_output": True, "text": True}
    subprocess.run(command, check=True, **options)
    valgrind = [find_program("valgrind"), "--tool=cachegrind", "--cache-sim=no"]
    output = f"--cachegrind-out-file={os.devnull}"
    done = subprocess.run([*valgrind, output, *command], check=True, **options)
    return int(re.findall(r"I\s+refs:\s+([\d,]+)", done.stderr)[-1].replace(",", ""))


def compare(folder):
    environment = {key: value for key, value in os.environ.items() if not key.startswith("PYTHON")}
    library = make_library(folder / "library")
    work = folder / "work"
    work.mkdir()
    peer = count_instructions(
        [find_program("nvitop"), "-1"], work, environment | library.environment
    )
    print(f"`nvitop -1`: {peer / 1e6:.0f} million instructions")
    print("| Command | Million instructions | / nvitop -1 |")
    print("|---|---|---|")
    write_history(folder / "agent-state", ENDED_JOBS)
    with agent_in(folder, *FLAGS) as agent:
        esnode = [Path(sys.executable).with_name("esnode"), f"--state-dir={agent.state_dir}"]
        for words in (
            f"cluster init lab --name n1 --operator-dir {folder / 'keys'}",
            "job submit --name live --gpus 1 -- sleep 3600",
        ):
            subprocess.run([*esnode, *words.split()], cwd=work, check=True, capture_output=True)
        for words in COMMANDS:
            count = count_instructions([*esnode, *words.split()], work, environment)
            print(f"| `{words}` | {count / 1e6:.0f} | {count / peer:.2f} |", flush=True)


def main():
    print(machine_line())
    with tempfile.TemporaryDirectory() as folder:
        compare(Path(folder))


if __name__ == "__main__":
    main()
