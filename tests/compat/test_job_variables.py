"""A job gets every variable that a release gave it, in the same form. Additions are allowed."""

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
from tests.compat.release import BEFORE_0_7_0, COMMITS
from tests.support.harness.agents import wait_until
from tests.support.harness.container_engine import container_engine
from tests.support.harness.forked_commands import forked_commands

pytestmark = pytest.mark.process

SUPERSEDED = {("0.1.0", "two GPUs in PCI order", "CUDA_VISIBLE_DEVICES")}
"""The one environment variable of a job whose value may differ from that under release 0.1.0.

Later releases put GPU indexes into this job's `CUDA_VISIBLE_DEVICES`.
"""
with_each_setting = pytest.mark.parametrize(
    ("flags", "versions"),
    [
        pytest.param((), [v for v in COMMITS if v not in BEFORE_0_7_0], id="default"),
        pytest.param(("--job-cuda-visible-devices=uuids",), BEFORE_0_7_0, id="uuids"),
    ],
)


def check_against_releases(found, versions):
    """Assert that jobs still get every environment variable that these releases gave them.

    `found` has the variables that the current code sets, by kind of job.
    """
    expected = [
        (version, kind, name, value)
        for version in versions
        for kind, variables in read_job_variables(version).items()
        if kind in found
        for name, value in variables.items()
        if (version, kind, name) not in SUPERSEDED
    ]
    assert {kind for _, kind, _, _ in expected} == found.keys()
    assert not [
        f"{version}, {kind}: {name} was {value!r}, and is {found[kind].get(name)!r}"
        for version, kind, name, value in expected
        if found[kind].get(name) != value
    ]
    for kind, variables in found.items():
        uuids = "" if kind == "no GPU" else "<UUID of GPU 0>,<UUID of GPU 1>"
        assert variables["ESNODE_JOB_GPU_UUIDS"] == uuids


@with_each_setting
def test_process_gets_the_variables_of_each_release(tmp_path, flags, versions):
    with job_environments(tmp_path, *flags) as jobs, forked_commands():
        found = {kind: jobs.of_process(kind) for kind in PROCESS_JOBS}

    check_against_releases(found, versions)


@pytest.mark.slow
@with_each_setting
def test_container_gets_the_variables_of_each_release(tmp_path, flags, versions):
    with (
        tempfile.TemporaryDirectory() as folder,
        container_engine(Path(folder)) as engine,
        job_environments(tmp_path, *flags) as jobs,
    ):
        found = {kind: jobs.of_container(kind, engine) for kind in CONTAINER_JOBS}

    check_against_releases(found, versions)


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
