"""On three real agents whose GPUs are all busy, a job leaves a drained node before others start."""

import json
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import run_esnode, wait_until
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.jobs.serving_pairs import ENGINE

pytestmark = pytest.mark.process
ONE, TWO, THREE = "gpu-01", "gpu-02", "gpu-03"


def wait_for_why(rack: MovingRack, job: str, text: str) -> None:
    def is_explained() -> bool:
        done = run_esnode(rack.folder, f"--state-dir={rack.state_dir(ONE)}", "why", job)
        return text in " ".join(done.stdout.split())

    wait_until(is_explained, seconds=30, why=text)


@pytest.mark.slow
def test_freed_gpu_goes_to_the_job_that_must_leave(tmp_path: Path) -> None:
    def submit(node: str, name: str, *options: str) -> str:
        words = ("job", "submit", "--json", f"--name={name}", *options, "--", "sleep", "600")
        return str(json.loads(rack.run(*words, on=node))["id"])

    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack)
        rack.form()
        rack.wait_for(submit(TWO, "wide", "--gpus=2", f"--node={TWO}"), TWO)
        for name in ("ends", "stays"):
            rack.wait_for(submit(THREE, name, "--gpus=1", f"--node={THREE}"), THREE)
        leaving = rack.submit(ONE, "priority: 8\n")
        rack.wait_for(leaving, ONE)
        rack.wait_for(submit(ONE, "pinned", "--gpus=1", f"--node={ONE}"), ONE)
        low = submit(ONE, "low", "--gpus=1", "--priority=1")

        def low_states() -> set[str | None]:
            return {rack.job(node, low).get("state") for node in (TWO, THREE)} - {None}

        rack.run("cluster", "drain", ONE, "--wait=0s")
        wait_until(lambda: low_states() == {"queued"}, seconds=30, why="the queued job leaves")
        wait_for_why(rack, leaving, "position 1 in the queue")
        wait_for_why(rack, low, "behind counter of")
        assert rack.running_at(leaving) == [ONE]
        rack.run("job", "cancel", "ends", on=THREE)

        rack.wait_for(leaving, THREE)
        rack.wait_for_runs(2)
        assert low_states() == {"queued"}


@pytest.mark.slow
@pytest.mark.parametrize("filler", ["--preemptible", "--priority=4"])
def test_replicated_server_gets_a_gpu_for_its_replacement(tmp_path: Path, filler: str) -> None:
    """The replacement has an ID of its own, which must be the one that has the turn."""
    script = tmp_path / "engine.py"
    address = '("127.0.0.1", int(os.environ["ESNODE_JOB_PORT"]))'
    script.write_text(ENGINE.replace('("0.0.0.0", 8000)', address))
    spec = {
        "name": "serve",
        "command": [sys.executable, str(script), str(tmp_path / "broken"), "0"],
        "adapter": "engine",
        "engine": {"kind": "vllm", "url": "http://127.0.0.1:$ESNODE_JOB_PORT", "replicated": True},
        "devices": {"gpu": 1},
        "priority": 9,
        "stop": {"grace": "2s"},
    }
    (tmp_path / "serve.yaml").write_text(json.dumps(spec))

    def submit(node: str, *words: str) -> str:
        return str(json.loads(rack.run("job", "submit", "--json", *words, on=node))["id"])

    def running_on(node: str) -> list[str]:
        jobs = rack.agents[node].get("/v1/jobs").json()["jobs"]
        return [job["name"] for job in jobs if job["state"] == "running"]

    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack, ("--control-preemption=enforce", "--control-settle=1s"))
        rack.form()
        sleep = ("--", "sleep", "600")
        for node, options in ((TWO, ()), (THREE, (filler,))):
            job = submit(node, f"--name={node}", "--gpus=2", f"--node={node}", *options, *sleep)
            rack.wait_for(job, node)
        rack.wait_for(submit(ONE, str(tmp_path / "serve.yaml")), ONE)
        submit(THREE, "--name=low", "--gpus=2", "--priority=1", *sleep)

        rack.run("cluster", "drain", ONE, "--wait=0s")
        if filler != "--preemptible":
            wait_for_why(rack, "serve", "position 1 in the queue")
            rack.run("job", "cancel", THREE, on=THREE)

        wait_until(lambda: running_on(THREE) == ["serve"], seconds=40, why="the replacement")
        wait_until(lambda: running_on(ONE) == [], seconds=40, why="the original ends")
