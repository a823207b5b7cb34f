"""Starts agents that run jobs, and reads their job state."""

import json
import signal
from pathlib import Path

from esnode.jobs.process import processes
from tests.support.harness.agent.agents import AgentProcess, run_esnode, wait_until
from tests.support.harness.jobs.tagged_processes import find_tagged

ENDED = ("succeeded", "failed", "stopped", "interrupted")


def job_command(agent: AgentProcess, *arguments: str, code: int = 0) -> str:
    """Run an `esnode job` command against this agent, and return its output.

    That includes the notes on standard error, unless the output is a JSON document.
    """
    done = run_esnode(
        agent.state_dir.parent, "--state-dir", str(agent.state_dir), "job", *arguments
    )
    assert done.returncode == code, (done.returncode, done.stdout, done.stderr)
    assert "Traceback" not in done.stderr
    return done.stdout if "--json" in arguments and code == 0 else done.stdout + done.stderr


def write_spec(agent: AgentProcess, text: str) -> str:
    path = agent.state_dir.parent / "job.yaml"
    path.write_text(text)
    return str(path)


def submit(agent: AgentProcess, script: str, more: str = "") -> str:
    """Submit a shell script as a job, and return the job's ID."""
    text = f"name: work\ncommand: [bash, -c, {json.dumps(script)}]\n{more}"
    printed = job_command(agent, "submit", "--json", write_spec(agent, text))
    return str(json.loads(printed)["id"])


def jobs(agent: AgentProcess) -> dict[str, dict[str, object]]:
    document = agent.get("/v1/jobs").json()
    listed = document["jobs"]
    assert isinstance(listed, list)
    return {one["id"]: one for one in listed}


def state(agent: AgentProcess, job: str) -> str:
    return str(jobs(agent)[job]["state"])


def wait_for(agent: AgentProcess, job: str, *states: str, seconds: float = 45.0) -> None:
    wait_until(
        lambda: state(agent, job) in states,
        seconds=seconds,
        why=f"job {job} {' or '.join(states)}, it is {jobs(agent).get(job)}",
    )


def main_pid(agent: AgentProcess, job: str) -> int:
    """Wait for a job's PID and return it. The job can write output before the agent knows it."""
    wait_until(lambda: jobs(agent)[job]["main_pid"], seconds=45, why=f"job {job} has a PID")
    pid = jobs(agent)[job]["main_pid"]
    assert isinstance(pid, int)
    return pid


def folder_of(agent: AgentProcess, job: str) -> Path:
    return agent.state_dir / "jobs" / job


def supervisor_pid(agent: AgentProcess, job: str) -> int:
    document = json.loads((folder_of(agent, job) / "state.json").read_text())
    return int(document["supervisor"]["pid"])


def output(agent: AgentProcess, job: str) -> str:
    return (folder_of(agent, job) / "output.log").read_text()


def is_alive(pid: int) -> bool:
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False
    return stat.rpartition(")")[2].split()[0] != "Z"


def end_all(agent_state_dir: Path) -> None:
    """Kill all jobs of this state directory and their supervisors, and wait until they have exited.

    A supervisor is the small process that starts and watches one job.
    """
    kept = [
        json.loads(path.read_text())["supervisor"]
        for path in (agent_state_dir / "jobs").glob("*/state.json")
    ]
    supervisors = [(one["pid"], one["start_ticks"]) for one in kept]
    processes.signal_all(supervisors, signal.SIGQUIT)
    wait_until(
        lambda: not any(processes.is_alive(*one) for one in supervisors),
        seconds=15,
        why="the end of all supervisors",
    )
    # A supervisor that has only just started may not have written its state file yet.
    jobs = {path.name for path in (agent_state_dir / "jobs").glob("*")}
    processes.kill_all((one.pid, one.start_ticks) for one in find_tagged() if one.job in jobs)
