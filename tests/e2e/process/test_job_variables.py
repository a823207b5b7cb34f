"""What remains of a job after its end: not its variables, but its results."""

import json

import httpx
import pytest

from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until
from tests.support.harness.jobs.job_agents import end_all, job_command, submit, wait_for

pytestmark = pytest.mark.process

SECRET = "s3cr3t-value"


@pytest.fixture
def agent(tmp_path):
    try:
        with running_agent(
            tmp_path, "--hardware=simulated:h100x1", "--cluster-bind=127.0.0.1:0"
        ) as agent:
            yield agent
    finally:
        end_all(tmp_path / "agent-state")


def test_values_are_shown_only_on_request_and_only_while_the_job_can_start(agent):
    job = submit(agent, "sleep 600", f"environment: {{SLACK_URL: {SECRET}}}\n")
    wait_for(agent, job, "running")
    assert SECRET not in job_command(agent, "show", "--json", job)
    assert SECRET in job_command(agent, "show", "--json", "--with-values", job)
    assert "needs --json" in job_command(agent, "show", "--with-values", job, code=2)

    job_command(agent, "cancel", job)
    wait_for(agent, job, "stopped")

    assert SECRET not in job_command(agent, "show", "--json", "--with-values", job)
    assert json.loads(job_command(agent, "show", "--json", job))["variables_digest"] == "(hidden)"
    assert "deleted, because the job cannot start again" in job_command(agent, "show", job)


@pytest.mark.parametrize("more", ["", "checkpoint: {class: app}\n"])
def test_deleting_a_failed_job_s_files_deletes_its_variables(agent, more):
    job = submit(agent, "false", f"{more}environment: {{SLACK_URL: {SECRET}}}\n")
    wait_for(agent, job, "failed")
    assert SECRET in job_command(agent, "show", "--json", "--with-values", job)

    job_command(agent, "cancel", "--delete-files", job)

    assert SECRET not in job_command(agent, "show", "--json", "--with-values", job)
    assert SECRET.encode() not in (agent.state_dir / "jobs/journal.log").read_bytes()
    assert "had its files deleted" in job_command(agent, "resume", "--restart", job, code=1)


def test_repeated_submission_is_compared_by_the_digest(agent):
    def post(value):
        spec = {"name": "once", "command": ["true"], "environment": {"SLACK_URL": value}}
        transport = httpx.HTTPTransport(uds=str(agent.state_dir / "agent.sock"))
        with httpx.Client(transport=transport, timeout=30) as client:
            headers = {"Idempotency-Key": "first"}
            return client.post("http://agent/v1/jobs", json={"spec": spec}, headers=headers)

    job = post(SECRET).json()["id"]
    wait_for(agent, job, "succeeded")

    assert post(SECRET).json()["id"] == job
    assert post("another").status_code == 409


@pytest.mark.slow
def test_no_file_of_the_agent_keeps_a_value(agent):
    def files_with_secret():
        files = (path for path in agent.state_dir.rglob("*") if path.is_file())
        return [path.name for path in files if SECRET.encode() in path.read_bytes()]

    more = f"instrument: true\nenvironment: {{SLACK_URL: {SECRET}}}\n"
    wait_for(agent, submit(agent, "python3 -c pass", more), "succeeded")
    assert files_with_secret()

    wait_until(lambda: not files_with_secret(), seconds=90, why="the first pass of the retention")


def test_drain_names_results_in_a_private_directory(agent, tmp_path):
    def run(*words):
        done = run_esnode(tmp_path, f"--state-dir={agent.state_dir}", *words)
        assert done.returncode == 0, done.stderr
        return " ".join((done.stdout + done.stderr).split())

    key = f"--operator-dir={tmp_path / 'key'}"
    run("cluster", "init", "lab", "--name", "n1", key)
    model, empty = (
        json.loads(job_command(agent, "submit", "--json", "--private-workdir", "--", *words))["id"]
        for words in (("touch", "model.pt"), ("true",))
    )
    wait_for(agent, model, "succeeded")
    wait_for(agent, empty, "succeeded")

    for text in run("cluster", "drain", "n1", "--dry-run"), run("cluster", "drain", "n1", key):
        assert model[-8:] in text
        assert "has files in its private directory on n1" in text
        assert empty[-8:] not in text
    job_command(agent, "cancel", "--delete-files", model)
    assert "drained. Safe to unplug." in run("cluster", "drain", "n1", "--dry-run")
