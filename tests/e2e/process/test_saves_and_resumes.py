"""What a user sees when a job cannot save, or saves by itself. The agents have no cgroups."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until
from tests.support.harness.jobs.job_agents import end_all, job_command, output, wait_for
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.training.training_programs import PROGRAMS

pytestmark = pytest.mark.process
OWN_SAVES = ("--", sys.executable, str(PROGRAMS / "loop_own_saves.py"))
LOOP = """
import itertools, pathlib, time, esnode_hook

for step in itertools.count():
    esnode_hook.checkpoint_if_requested(step, lambda: pathlib.Path("out/state").write_text("x"))
    time.sleep(0.05)
"""


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    folder = tmp_path_factory.mktemp("jobs")
    (folder / "sys").mkdir()
    with running_agent(
        folder, "--hardware=simulated:h100x2", f"--sysfs-path={folder}/sys"
    ) as agent:
        yield agent
        end_all(agent.state_dir)


def submit(agent, folder, *words):
    options = ("--json", "--instrument", "--checkpoint=out", "--preemptible", f"--workdir={folder}")
    job = json.loads(job_command(agent, "submit", *options, *words))["id"]
    wait_until(lambda: "started" in output(agent, job), seconds=60, why="the start")
    return job


def shown(agent, job):
    return json.loads(job_command(agent, "show", job, "--json"))


def test_steps_are_counted_and_a_job_that_cannot_resume_is_warned_of(agent, tmp_path):
    job = submit(agent, tmp_path, *OWN_SAVES)

    wait_until(lambda: shown(agent, job)["resume_warning"], seconds=60, why="the warning")

    assert shown(agent, job)["training"]["step"] > 0
    assert "--resume-args" in job_command(agent, "show", job)
    assert "--resume-args" in job_command(agent, "list")


@pytest.mark.slow
def test_resume_arguments_are_added_once_a_checkpoint_exists(agent, tmp_path):
    job = submit(agent, tmp_path, "--resume-args=--init_from=resume", *OWN_SAVES)

    def restart(starts_count):
        job_command(agent, "stop", job)
        wait_for(agent, job, "stopped")
        job_command(agent, "resume", job)
        wait_until(lambda: output(agent, job).count("started") == starts_count, seconds=60, why=job)

    restart(2)
    assert "--init_from" not in output(agent, job)
    (tmp_path / "may-save").touch()
    wait_until((tmp_path / "out/ckpt.pt").exists, seconds=60, why="the save")
    restart(3)

    wait_until(lambda: "loaded weights" in output(agent, job), seconds=60, why="the resume")
    wait_until(lambda: shown(agent, job)["training"], seconds=60, why="steps")
    assert shown(agent, job)["resume_warning"] is None
    assert shown(agent, job)["checkpoint"]["verdict"] == "approximate"
    assert "with the arguments --init_from=resume" in job_command(agent, "show", job)


def test_restart_after_a_crash_gets_the_resume_arguments(agent, tmp_path):
    script = 'echo started "$@"; mkdir -p out; echo x > out/step_7; test -n "$1"'
    spec = {
        "name": "crash",
        "command": ["sh", "-c", script, "sh"],
        "workdir": str(tmp_path),
        "checkpoint": {"class": "app", "path": "out", "resume_args": "out/step_{latest}"},
        "restart": {"policy": "on-failure", "backoff": "1s"},
    }
    (tmp_path / "job.json").write_text(json.dumps(spec))

    job = json.loads(job_command(agent, "submit", "--json", str(tmp_path / "job.json")))["id"]

    wait_for(agent, job, "succeeded")
    assert output(agent, job).split() == ["started", "started", "out/step_7"]


@pytest.mark.slow
def test_full_disk_is_named_at_once_and_a_migration_leaves_the_job_running(tmp_path):
    out = tmp_path / "out"
    out.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", str(out)]
    if os.geteuid() or subprocess.run(mount, capture_output=True, check=False).returncode:
        pytest.skip("needs the right to mount a file system")
    with ExitStack() as stack:
        stack.callback(subprocess.run, ["umount", "--lazy", str(out)], check=True)
        rack = MovingRack(tmp_path, stack, ("--jobs-to-peers=false",))
        rack.form()
        options = ("--name=train", "--instrument", "--checkpoint=out", f"--workdir={tmp_path}")
        rack.run("job", "submit", *options, "--", sys.executable, "-c", LOOP)

        def show():
            return json.loads(rack.run("job", "show", "train", "--json"))

        wait_until(lambda: show()["checkpoint"]["step"], seconds=60, why="a step")
        with pytest.raises(OSError, match="No space"), (out / "filler").open("wb", 0) as filler:
            filler.writelines([b"x" * 512] * 1000)

        state = f"--state-dir={rack.state_dir('gpu-01')}"
        moved = run_esnode(tmp_path, state, "job", "migrate", "train", timeout_seconds=120)

        assert moved.returncode == 1
        assert "No space left on device; the job keeps running" in " ".join(moved.stdout.split())
        step = show()["checkpoint"]["step"]
        wait_until(lambda: show()["checkpoint"]["step"] > step, seconds=60, why="more steps")
        assert (show()["state"], show()["attempt"]) == ("running", 1)
        assert "No space left on device" in rack.run("job", "stop", "train")
