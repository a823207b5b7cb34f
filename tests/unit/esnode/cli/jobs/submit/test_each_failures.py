"""After a failure, `job submit --each` and the library say which jobs may have been submitted."""

import pytest
from click.testing import CliRunner

from esnode.cli import cli
from esnode.client import socket_endpoint
from esnode.sdk import Agent, Operator, Rejected, Unreachable
from tests.support.fakes.agent_api import fake_agent

STARTING = 503, {"error": "the agent is starting", "code": "starting"}
REFUSED = 409, {"error": "job not submitted: the queue is full", "code": "job-refused"}
CRASHED = 500, {"error": "internal error"}
STORED, LOST = "stored", "lost"


@pytest.fixture
def agent(tmp_path):
    """Answers each submission with the next entry of its `script`."""

    def answer():
        if (step := agent.script.pop(0)) == LOST:
            raise ConnectionError  # the server closes the connection without a response
        body = agent.orders[-1][1]
        more_ids = [entry["job"] for entry in body["more"]]
        stored = {"schema": "esnode.job/1", "id": body["job"], "more_ids": more_ids}
        return (200, stored) if step == STORED else step

    with fake_agent(tmp_path, answers={"/v1/jobs": answer}) as agent:
        yield agent


def submit_each(folder, agent, *script):
    agent.script = list(script)
    (folder / "runs").write_text("".join(f"echo {number}\n" for number in range(250)))
    words = ["job", "submit", "--state-dir", folder, "--force", "--each", folder / "runs"]
    result = CliRunner().invoke(cli, list(map(str, words)))
    assert result.exit_code != 0
    assert not agent.script
    return " ".join(result.output.split())


@pytest.mark.parametrize("failures", [(LOST, LOST, LOST), (LOST, STARTING), (CRASHED,)])
@pytest.mark.parametrize("batch", range(3))
def test_batch_without_an_answer_is_named_as_uncertain(tmp_path, agent, batch, failures):
    printed = submit_each(tmp_path, agent, *[STORED] * batch, *failures)

    first, last = 100 * batch + 1, min(100 * batch + 100, 250)
    assert f"jobs of lines {first} to {last} may have been submitted" in printed
    assert f"runs-{first} to runs-{last}" in printed
    assert (f"before line {first} " in printed) == (batch > 0)
    assert (f"from line {last + 1} on were not" in printed) == (last < 250)
    assert "Only" not in printed


def test_refused_batch_is_not_uncertain(tmp_path, agent):
    printed = submit_each(tmp_path, agent, STORED, REFUSED)

    assert "Only 100 of 250 jobs were submitted: those before line 101" in printed
    assert "may" not in printed


def test_plan_lists_the_uncertain_jobs_until_the_agent_confirms_them(tmp_path, agent):
    operator = Operator(Agent(socket_endpoint(agent.socket_path)))
    specs = [{"name": f"run-{number}", "command": ["true"]} for number in range(250)]
    plan = operator.plan_jobs(specs, force=True)
    ids = [job.job_id for job in plan.jobs]
    agent.script = [STORED, LOST, LOST, LOST, REFUSED, STORED, REFUSED]

    with pytest.raises(Unreachable, match=rf"100 jobs from {ids[100]} to {ids[199]} may"):
        operator.apply(plan)
    assert (plan.submitted_ids, plan.uncertain_ids) == (ids[:100], ids[100:200])

    with pytest.raises(Rejected):
        operator.apply(plan)
    assert (plan.submitted_ids, plan.uncertain_ids) == (ids[:100], ids[100:200])

    with pytest.raises(Rejected):
        operator.apply(plan)
    assert (plan.submitted_ids, plan.uncertain_ids) == (ids[:200], [])
