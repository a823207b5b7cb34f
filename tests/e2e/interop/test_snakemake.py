"""The real Snakemake runs a workflow on two agents, with the profile in `deploy/snakemake`."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import REPOSITORY, clean_environment, slowness, wait_until
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.power.power_racks import NAMES

pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.xdist_group("snakemake"),
    pytest.mark.skipif(not shutil.which("snakemake"), reason="needs Snakemake"),
]

NODES = HERE, THERE = NAMES[:2]
GPU_COUNT = 4
ENDLESS_RUNS = """
rule all:
    input: expand("run-{number}", number=range(5))

rule train:
    output: "run-{number}"
    resources: gpu=1
    shell: "sleep 600"
"""


@pytest.fixture(scope="module")
def rack(tmp_path_factory):
    with contextlib.ExitStack() as stack:
        made = MovingRack(tmp_path_factory.mktemp("rack"), stack)
        made.names = NODES
        made.form()
        yield made


class Workflow:
    """One run of Snakemake, in a process group of its own as at a terminal."""

    def __init__(self, rack, folder):
        self._rack, self.folder = rack, folder
        self._earlier_ids = set()
        self._earlier_ids = {job["id"] for job in self.jobs()}
        self.process = None

    def start(self, snakefile, *options):
        (self.folder / "Snakefile").write_text(snakefile)
        environment = clean_environment(
            self.folder,
            PATH=f"{self.folder}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}",
            ESNODE_STATE_DIR=str(self._rack.state_dir(HERE)),
        )
        profile = f"--profile={REPOSITORY}/deploy/snakemake"
        with (self.folder / "log").open("w") as log:
            self.process = subprocess.Popen(
                ["snakemake", profile, "--seconds-between-status-checks=1", *options],
                cwd=self.folder,
                env=environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    @property
    def log(self):
        return (self.folder / "log").read_text()

    def exit_code(self):
        return self.process.wait(timeout=180 * slowness())

    def wait_until(self, condition, why):
        wait_until(lambda: condition() or self.process.poll() is not None, seconds=180, why=why)
        assert self.process.poll() is None, self.log

    def jobs(self):
        """Return the current record of each of this workflow's jobs."""
        rows = (row for node in NODES for row in self._rows(node))
        return [row for row in rows if row["id"] not in self._earlier_ids and not row["to_node"]]

    def _rows(self, node):
        rows = self._rack.agents[node].get("/v1/jobs").json()["jobs"]
        return [row | {"node": node} for row in rows if row["phase"] != "declined"]

    def states(self):
        return sorted(job["state"] for job in self.jobs())


@pytest.fixture
def workflow(rack, tmp_path):
    made = Workflow(rack, tmp_path)
    yield made
    if made.process and made.process.poll() is None:
        os.killpg(made.process.pid, signal.SIGKILL)
        made.process.wait()
    if unfinished := [job["id"] for job in made.jobs() if job["phase"] != "ended"]:
        rack.run("job", "cancel", *unfinished, on=HERE)


def test_each_rule_gets_its_gpus_and_limits(rack, workflow):
    workflow.start("""
rule Evaluate_Both:
    input: "wide-1", "wide-2"
    output: "report"
    resources: gpu=1, gpu_model="h100", mem="2GB", runtime="2h"
    shell: "echo $ESNODE_JOB_GPU_UUIDS > {output}"

rule wide:
    input: "data"
    output: "wide-{number}"
    resources: gpu=2
    shell: "echo $ESNODE_JOB_GPU_UUIDS > {output}; until test -e wide-1 -a -e wide-2; do sleep 1; done"

rule prepare:
    output: "data"
    shell: "echo ${{ESNODE_JOB_GPU_UUIDS:-}} > {output}"
""")  # noqa: E501

    assert workflow.exit_code() == 0, workflow.log
    names = ("data", "wide-1", "wide-2", "report")
    counts = [(workflow.folder / name).read_text().count("GPU-") for name in names]
    assert counts == [0, 2, 2, 1]
    jobs = sorted(workflow.jobs(), key=lambda job: job["id"])
    assert {job["node"] for job in jobs[1:3]} == set(NODES)
    first, last = (
        json.loads(rack.run("job", "show", "--json", job["id"], on=HERE))["spec"]
        for job in (jobs[0], jobs[-1])
    )
    assert not first.get("memory")
    assert (first["cpus"], last.get("cpus", 0)) == (1, 0)
    assert last["name"].endswith("-evaluate-both")
    assert (last["time_limit"], last["devices"]["gpu_model"]) == ("7200s", ["h100"])
    assert str(last["memory"]).startswith("2000000000")
    assert "warning" not in workflow.log.replace("warning: memory is reserved", "")


def test_other_default_resources_set_no_memory_limit(rack, workflow):
    with (workflow.folder / "large").open("wb") as file:
        file.truncate(1234 * 2**20)
    snakefile = """
rule stated:
    input: "estimated", "small"
    output: "stated"
    resources: mem_mb=1500
    shell: "touch {output}"

rule estimated:
    input: "large"
    output: "estimated"
    resources: gpu=1, gpu_manufacturer="nvidia"
    shell: "touch {output}"

rule small:
    output: "small"
    resources: gpu=1
    shell: "touch {output}"
"""

    workflow.start(snakefile, "--default-resources", "runtime=120")

    assert workflow.exit_code() == 0, workflow.log
    shown = (rack.run("job", "show", "--json", job["id"], on=HERE) for job in workflow.jobs())
    specs = [json.loads(text)["spec"] for text in shown]
    limited = [spec["name"].rpartition("-")[2] for spec in specs if spec.get("memory")]
    assert (len(specs), limited) == (3, ["stated"])


def test_rule_for_another_manufacturer_is_refused(workflow):
    resources = 'resources: gpu=1, gpu_manufacturer="amd"'
    workflow.start(f'rule train:\n    output: "model"\n    {resources}\n    shell: "true"\n')

    assert workflow.exit_code() == 1
    assert workflow.jobs() == []
    assert "The job was not submitted" in workflow.log


def test_failing_rule_fails_the_workflow_and_names_its_log(workflow):
    workflow.start("""
rule evaluate:
    input: "model"
    output: "report"
    shell: "touch {output}"

rule train:
    output: "model"
    resources: gpu=1
    shell: "exit 42"
""")

    assert workflow.exit_code() == 1
    (job,) = workflow.jobs()
    assert job["state"] == "failed"
    assert f"esnode job logs {job['id']}" in workflow.log


def test_rule_that_no_node_can_run_fails_with_the_reason(workflow):
    workflow.start('rule train:\n    output: "model"\n    resources: gpu=3\n    shell: "true"\n')

    assert workflow.exit_code() == 1
    assert "needs 3 GPUs on one node, but the node has 2" in workflow.log


def test_workflow_follows_a_job_that_migrates(rack, workflow):
    workflow.start("""
rule train:
    output: "model"
    resources: gpu=1, esnode_extra="--preemptible"
    shell: "echo >> starts; until test $(wc -l < starts) = 2; do sleep 1; done; touch {output}"
""")
    workflow.wait_until((workflow.folder / "starts").exists, "the rule starts")
    (job,) = workflow.jobs()
    (destination,) = set(NODES) - {job["node"]}

    rack.run("job", "migrate", job["id"], "--to", destination, on=HERE)

    assert workflow.exit_code() == 0, workflow.log
    (moved,) = workflow.jobs()
    assert (moved["id"], moved["node"], moved["state"]) == (job["id"], destination, "succeeded")


@pytest.mark.parametrize("is_checking_status", [False, True])
def test_ctrl_c_frees_every_gpu(rack, workflow, is_checking_status):
    """Ctrl-C in Snakemake frees the GPUs of all its jobs.

    That must also hold during a status check, when Snakemake omits the jobs being checked from its
    cancel command.
    """
    folder = workflow.folder
    (folder / "bin").mkdir()
    (folder / "bin/esnode").write_text(
        '#!/bin/sh\nwhile [ "$2" = show -a -e hold ]; do touch held; sleep 0.1; done\n'
        f'exec {Path(sys.executable).parent}/esnode "$@"\n'
    )
    (folder / "bin/esnode").chmod(0o755)
    other = rack.run(
        "job", "submit", "--parsable", "--name=smk-other", "--", "sleep", "600"
    ).strip()
    workflow.start(ENDLESS_RUNS)
    busy = ["queued", *["running"] * (GPU_COUNT + 1)]
    workflow.wait_until(lambda: workflow.states() == busy, "all GPUs are in use")
    if is_checking_status:
        (folder / "hold").touch()
        workflow.wait_until((folder / "held").exists, "a status check")

    os.killpg(workflow.process.pid, signal.SIGINT)

    def unfinished():
        return [job["id"] for job in workflow.jobs() if job["phase"] != "ended"]

    try:
        wait_until(lambda: unfinished() == [other], seconds=60, why="all five jobs are cancelled")
    finally:
        (folder / "hold").unlink(missing_ok=True)
    assert workflow.exit_code() != 0
    assert sum(job["is_cancelled"] for job in workflow.jobs()) == 5
    wait_until(
        lambda: len(json.loads(rack.run("gpus", "--free", "--json"))["gpus"]) == GPU_COUNT,
        seconds=60,
        why="all GPUs are free",
    )
    assert "If jobs remain" not in workflow.log

    workflow.start(ENDLESS_RUNS.replace("sleep 600", "touch {output}"))
    assert workflow.exit_code() == 1  # Snakemake takes over the cancelled job that was queued
    assert "again with --rerun-incomplete" in workflow.log
    workflow.start(ENDLESS_RUNS.replace("sleep 600", "touch {output}"), "--rerun-incomplete")
    assert workflow.exit_code() == 0, workflow.log
