"""A job gets every variable that the last release gave it, in the same form."""

import json
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.compat.job_variables import (
    CONTAINER_JOBS,
    PROCESS_JOBS,
    job_environments,
    read_job_variables,
)
from tests.compat.racks import ONE, TWO, UpgradingRack
from tests.compat.release import LAST_RELEASE
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.third_party.container_engine import container_engine

pytestmark = pytest.mark.process


def check_against_the_release(found):
    """Assert that jobs still get every environment variable that the last release gave them.

    `found` has the variables that the current code sets, by kind of job. Additions are allowed.
    """
    released = read_job_variables(LAST_RELEASE)
    assert not [
        f"{kind}: {name} was {value!r}, and is {variables.get(name)!r}"
        for kind, variables in found.items()
        for name, value in released[kind].items()
        if variables.get(name) != value
    ]
    for kind, variables in found.items():
        uuids = "" if kind == "no GPU" else "<UUID of GPU 0>,<UUID of GPU 1>"
        assert variables["ESNODE_JOB_GPU_UUIDS"] == uuids


def test_process_gets_the_variables_of_the_last_release(tmp_path):
    with job_environments(tmp_path) as jobs, forked_commands():
        found = {kind: jobs.of_process(kind) for kind in PROCESS_JOBS}

    check_against_the_release(found)


@pytest.mark.slow
def test_container_gets_the_variables_of_the_last_release(tmp_path):
    with (
        tempfile.TemporaryDirectory() as folder,
        container_engine(Path(folder)) as engine,
        job_environments(tmp_path) as jobs,
    ):
        found = {kind: jobs.of_container(kind, engine) for kind in CONTAINER_JOBS}

    check_against_the_release(found)


@pytest.mark.slow
def test_job_gets_the_uuids_of_its_new_gpus_after_a_move(tmp_path):
    script = "echo on $ESNODE_JOB_GPU_UUIDS; exec sleep 3600"

    def printed():
        lines = rack.run("job", "logs", job, "--tail", "all").splitlines()
        return [line.split()[1] for line in lines if line.startswith("on ")]

    with ExitStack() as stack:
        rack = UpgradingRack(tmp_path, stack, None)
        rack.names = (ONE, TWO)
        rack.form()
        words = ("job", "submit", "--json", "--gpus=2", "--preemptible", "--", "sh", "-c", script)
        job = json.loads(rack.run(*words))["id"]
        wait_until(printed, seconds=60, why="the first attempt")
        before = rack.job(ONE, job)["gpus"]

        rack.run("job", "migrate", job, "--to", TWO)

        wait_until(lambda: len(printed()) == 2, seconds=60, why="the second attempt")
        after = rack.job(TWO, job)["gpus"]
        assert printed() == [",".join(before), ",".join(after)]
        assert set(before).isdisjoint(after)
