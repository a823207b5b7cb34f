"""`esnode instrument` is the first process of a real container, as in a pod."""

import os
import sys
import tempfile
from pathlib import Path

import pytest

from esnode.jobs.hook.installation import install
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.job_processes import bench
from tests.support.harness.jobs.wrapped_training import NEXT, POD, TRAINING
from tests.support.harness.third_party.container_engine import IMAGE, container_engine

pytestmark = [pytest.mark.process, pytest.mark.slow]

PYTHON = os.path.realpath(sys.executable)
SCRIPT = f"""
trap 'echo $? >code; sleep 0.5; cp -r out copy' EXIT
{PYTHON} -u train.py $1 2>&1 | tee log
{NEXT}
"""


@pytest.fixture(scope="module")
def engine():
    with tempfile.TemporaryDirectory() as folder, container_engine(Path(folder)) as engine:
        yield engine


def run_arguments(folder, style, *options):
    """Return the arguments of `docker run`. The container borrows this machine's programs."""
    install(folder / "hook")
    (folder / "train.py").write_text(TRAINING)
    (folder / "run.sh").write_text(SCRIPT)
    borrowed = filter(os.path.exists, sorted({"/usr", "/lib", "/lib64", sys.base_prefix}))
    return [
        *("run", "--network=none", *options, f"--volume={folder}:/job", "--workdir=/job"),
        *(f"--volume={path}:{path}:ro" for path in borrowed),
        *("--tmpfs=/tmp", IMAGE, PYTHON, "-S", "hook", "--checkpoint=out", "--job-id=run1"),
        *("--", "bash", "run.sh", style),
    ]


def assert_saved_before_the_trap(folder):
    assert (folder / "log").read_text().split()[:2] == ["training", "saving"]
    assert (folder / "code").read_text() in ("143\n", "138\n")
    assert (folder / "out/last.pt").exists()
    assert (folder / "copy/last.pt").exists()


@pytest.mark.parametrize("style", ["hook", "terminate"])
@pytest.mark.parametrize("variables", [{}, POD], ids=["plain", "pod"])
def test_engine_stops_the_script_after_the_save(engine, tmp_path, variables, style):
    options = [f"--env={name}={value}" for name, value in variables.items()]
    container = engine.docker(*run_arguments(tmp_path, style, "--detach", *options)).strip()
    wait_until(lambda: "training" in engine.docker("logs", container), seconds=120, why="a step")

    engine.docker("kill", "--signal=TERM", container)

    assert engine.docker("wait", container) == "143\n"
    assert_saved_before_the_trap(tmp_path)


@pytest.mark.parametrize("style", ["hook", "signal"])
def test_agent_stops_the_script_after_the_save(engine, tmp_path, style):
    with bench(tmp_path / "jobs") as jobs:
        job = jobs.start(
            *("docker", *run_arguments(tmp_path, style)),
            environment=engine.variables,
            workdir=str(tmp_path),
            checkpoint={"class": "app", "path": "out"},
        )
        jobs.wait_for_output(job, "training")

        def saves_on_request():
            jobs.adapter.saved_at_unix_seconds(job)
            return jobs.look(job).saves_on_request

        wait_until(saves_on_request, seconds=120, why="the container's processes are found")
        jobs.adapter.checkpoint(job)
        wait_until(lambda: jobs.adapter.is_saved(job), seconds=120, why="the save")
        jobs.adapter.stop(job)

        assert jobs.wait_for_end(job, seconds=120).checkpoint.is_saved
    assert_saved_before_the_trap(tmp_path)
