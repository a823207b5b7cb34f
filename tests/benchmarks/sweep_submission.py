"""`python -m tests.benchmarks.sweep_submission`: the CPU time to submit a sweep of 100 jobs.

It compares a shell loop with `job submit --each`, and counts the commands' processes. The jobs wait
for the only GPU, so that no start competes with the submissions.
"""

import resource
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.harness.agent.agents import running_agent
from tests.support.harness.jobs.job_agents import end_all

COUNT = 100


def cpu_seconds(script: str, folder: Path) -> float:
    """Run a shell script, and return the CPU time of all its processes."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(["bash", "-ec", script], cwd=folder, check=True, capture_output=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def main() -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "run.sh").write_text("true\n")
        (folder / "runs.txt").write_text("".join(f"sh run.sh {i}\n" for i in range(COUNT)))
        try:
            with running_agent(folder, "--hardware=simulated:h100x1") as agent:
                socket = str(agent.state_dir / "agent.sock")
                program = str(Path(sys.executable).with_name("esnode"))
                submit = shlex.join([program, "job", "submit", "--socket", socket, "--gpus", "1"])
                cpu_seconds(f"{submit} -- sleep 600", folder)
                each = cpu_seconds(f"{submit} --name each --each runs.txt", folder)
                one = f"{submit} --name loop-$i -- sh run.sh $i"
                loop = cpu_seconds(f"for i in $(seq {COUNT}); do {one}; done", folder)
        finally:
            end_all(folder / "agent-state")
    print(f"shell loop: {loop:.1f} s; --each: {each:.2f} s; ratio: {each / loop:.3f}")


if __name__ == "__main__":
    main()
