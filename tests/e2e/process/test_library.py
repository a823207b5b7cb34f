"""`esnode.sdk` and its examples on real agents, from a laptop that has only the operator's keys."""

import json
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import pytest

from esnode.base.clock import unix_seconds
from esnode.base.times import utc_text
from esnode.sdk import Agent, EsnodeError, Operator, Rejected, TimedOut
from tests.support.harness.agent.agents import REPOSITORY, clean_environment, wait_until
from tests.support.harness.power.power_racks import PowerRack
from tests.support.harness.power.temporary_limits import is_within
from tests.support.harness.third_party.sshd import needs_sshd, running_sshd

pytestmark = [pytest.mark.process, pytest.mark.xdist_group("library")]
ONE, TWO, FAR = "gpu-01", "gpu-02", "far-01"
WAIT = {"timeout_seconds": 180}
SLEEP = {"command": ["sleep", "600"], "idempotent": True, "stop": {"grace": "5s"}}


def join(rack, name, rack_name):
    token = rack.folder / "token"
    token.write_text(rack.run("cluster", "invite", "--rack", rack_name))
    rack.start(name)
    rack.run("cluster", "join", "--name", name, "--token-file", str(token), on=name)

    def has_joined():
        nodes = rack.agents[ONE].get("/v1/cluster").json()["nodes"]
        return any(node["name"] == name and node["version"] for node in nodes)

    wait_until(has_joined, seconds=120, why=f"{name} reports")


@pytest.fixture(scope="module")
def rack():
    """Two nodes of r01 under a budget, and one node of r02 without."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (folder / "rack").mkdir()
        rack = PowerRack(folder / "rack", stack, (ONE, TWO), ("--jobs-from-peers=all",))
        rack.form()
        rack.create_budget(0.9)
        join(rack, FAR, "r02")
        rack.laptop = folder / "laptop"
        shutil.copytree(rack.folder / ".config", rack.laptop / ".config")
        yield rack


@pytest.fixture
def operator(rack):
    with Agent.connect(rack.state_dir(ONE) / "agent.sock") as agent:
        operator = Operator(agent, operator_dir=rack.laptop / ".config/esnode/lab")
        yield operator
        operator.apply(operator.plan_limit_cancellation(None))


def run_script(rack, *arguments, typed="", code=0, **environment):
    environment = environment or {"ESNODE_SOCKET": str(rack.state_dir(ONE) / "agent.sock")}
    done = subprocess.run(
        [sys.executable, *map(str, arguments)],
        cwd=rack.laptop,
        env=clean_environment(rack.laptop, **environment),
        input=typed,
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert done.returncode == code, done
    assert "Traceback" not in done.stderr
    assert [path.name for path in rack.laptop.iterdir()] == [".config"]
    return done.stdout + done.stderr


def lower_watts(operator, ratio):
    return int(ratio * operator.agent.rack_power("r01")["budget_watts"])


def test_agent_reads_typed_documents_over_the_socket_and_http(rack, operator):
    with Agent.connect(url=rack.agents[TWO].address) as over_http:
        for agent, name in ((operator.agent, ONE), (over_http, TWO)):
            assert len(agent.status()["gpus"]) == 2
            assert agent.power()["node"] == agent.cluster()["asked"]["name"] == name
            assert {ONE, TWO} <= {slot["node"] for slot in agent.rack_power("R01")["slots"]}
            assert {ONE, TWO} <= {node["name"] for node in agent.jobs()["nodes"]}
            first, *later = agent.events()
            assert agent.events(after=first["id"])[: len(later)] == later


@pytest.mark.slow
def test_set_budget_example_returns_when_the_hardware_is_within_the_budget(rack, operator):
    script, before = REPOSITORY / "docs/examples/set_budget.py", lower_watts(operator, 1)
    watts = lower_watts(operator, 0.85)

    output = run_script(rack, script, "r01", watts)

    assert is_within(rack, watts)
    assert "2 of 2 nodes enforce the new budget" in output
    assert "nothing to change" in run_script(rack, script, "r01", watts)
    assert "is too low" in run_script(rack, script, "r01", 100, code=1)
    operator.apply(operator.plan_budget("r01", before), **WAIT)


@pytest.mark.slow
def test_demand_response_example_keeps_one_limit_for_an_event(rack, operator):
    script, now = REPOSITORY / "docs/examples/demand_response.py", unix_seconds()
    watts = lower_watts(operator, 0.85)
    event = {"event": "EV-17", "revision": 1, "status": "active", "limit_watts": watts}
    event |= {"start": utc_text(now - 60), "end": utc_text(now + 3600)}

    def send(code=0, **changes):
        return run_script(rack, script, "r01", typed=json.dumps(event | changes), code=code)

    def limits():
        return [limit["rack_watts"] for limit in operator.agent.limits()]

    result = send().splitlines()[-1]
    assert re.fullmatch(r"limit \w{8} is met", result)
    assert is_within(rack, watts)
    assert send() == f"{result}\n"
    assert limits() == [{"r01": watts}]

    assert "is met" in send(revision=2, limit_watts=watts - 50)
    assert "ignored" in send()
    assert limits() == [{"r01": watts - 50}]

    assert "over" in send(revision=2, status="completed")
    assert "ignored" in send(revision=2)
    assert "$.limit_watts" in send(revision=3, limit_watts="12kW", code=1)
    assert limits() == []


@needs_sshd
@pytest.mark.peers
def test_first_script_of_the_manual_limits_the_rack_over_ssh(rack, operator, tmp_path):
    page = (REPOSITORY / "docs/cluster/python.md").read_text()
    watts = lower_watts(operator, 0.85)
    script = re.search(r"```python\n(.*?)```", page, re.DOTALL)[1]
    script = script.replace("ssh://gpu-01", "ssh://node").replace("12_000", str(watts))

    with tempfile.TemporaryDirectory() as folder, running_sshd(Path(folder)) as sshd:
        sshd.set_login(rack.state_dir(TWO))
        output = run_script(rack, "-c", script, PATH=sshd.path)
        assert len(sshd.connections) == 1

    assert is_within(rack, watts)
    (limit,) = operator.agent.limits()
    assert output.splitlines()[-1] == f"limit {limit['id']} is met"


def test_scheduled_limit_is_added_once_and_awaited_separately(rack, operator):
    start = datetime.fromtimestamp(unix_seconds() + 3600, UTC)
    plan = operator.plan_limit(
        "r01", reduce_ratio=0.1, start=start, duration_seconds=60, reason="x"
    )

    first, again = operator.apply(plan), operator.apply(plan)

    assert not first.is_confirmed
    assert [limit["id"] for limit in operator.agent.limits()] == [first.limit_id]
    assert (again.limit_id, again.records) == (first.limit_id, ())
    with pytest.raises(TimedOut, match="the limit starts at"):
        operator.agent.wait_for_limit(first.limit_id, timeout_seconds=0)
    operator.apply(operator.plan_limit_cancellation(first.limit_id))
    with pytest.raises(Rejected, match="cancelled"):
        operator.agent.wait_for_limit(first.limit_id, timeout_seconds=0)


def test_budget_slot_and_limit_of_another_rack_are_confirmed(rack, operator):
    watts = rack.power(FAR)["cap"]["highest_watts"]

    for make_plan in (
        lambda: operator.plan_budget("r02", watts, peak_watts=watts + 200),
        lambda: operator.plan_budget("r02", watts - 50),
        lambda: operator.plan_slot("r02", "switch", static_watts=50),
        lambda: operator.plan_limit("r02", watts - 200, duration_seconds=600, reason="x"),
    ):
        assert operator.apply(make_plan(), **WAIT).is_confirmed

    assert rack.cap(FAR) <= watts - 250
    assert "switch" in [slot["slot"] for slot in operator.agent.rack_power("r02")["slots"]]
    operator.apply(operator.plan_budget_removal("r02"))
    with pytest.raises(Rejected, match="no power budget"):
        operator.agent.rack_power("r02")


def wait_until_running(operator, job_id, nodes):
    """Return the job's node. The agent caches the listing, so it can lag behind an outcome."""
    found = []

    def is_running():
        rows = [row for row in operator.agent.jobs()["jobs"] if row["id"] == job_id]
        found.extend(row["node_name"] for row in rows if row["state"] == "running")
        return found and found[-1] in nodes

    wait_until(is_running, seconds=120, why=f"the job runs on one of {nodes}")
    return found[-1]


def test_job_is_submitted_once_and_awaited(operator):
    plan = operator.plan_job({"name": "fails", "command": ["sh", "-c", "exit 7"]})

    job_id = operator.apply(plan).job_id
    assert operator.apply(plan).job_id == job_id
    job = operator.wait_for_job("fails", **WAIT)

    assert (job["id"], job["result"]) == (job_id, "failed")


def test_many_jobs_are_submitted_once_and_one_is_updated(operator):
    gate = operator.apply(operator.plan_job({"name": "gate", "command": ["sleep", "600"]})).job_id
    specs = [
        {"name": f"run-{n}", "command": ["echo", str(n)], "after": ["gate"]} for n in range(130)
    ]
    plan = operator.plan_jobs(specs)

    operator.apply(plan)
    plan.submitted_ids.clear()  # as if every answer was lost
    operator.apply(plan)
    update = operator.plan_job_update("run-129", {"environment": {"A": "1"}})
    document = operator.apply(update).document

    assert len(set(plan.submitted_ids)) == 130
    assert document["id"] == plan.submitted_ids[-1]
    assert document["spec"]["command"] == ["echo", "129"]
    assert (document["spec"]["after"], document["spec"]["environment"]["A"]) == ([gate], "1")
    operator.apply(operator.plan_job_cancellation(gate), timeout_seconds=30)


@pytest.mark.parametrize(
    "bad", [{"name": "no-command"}, {"name": "a", "command": ["absent"]}, "true"]
)
def test_a_refusal_of_many_jobs_names_the_job(operator, bad):
    with pytest.raises(EsnodeError, match=r"^specs\[1\]"):
        operator.plan_jobs([{"name": "good", "command": ["true"]}, bad])


def test_job_is_migrated_drained_stopped_and_cancelled_on_any_node(operator):
    plan = operator.plan_job({"name": "moves", **SLEEP, "placement": {"nodes": [ONE, TWO]}})
    job_id = operator.apply(plan).job_id
    source = wait_until_running(operator, job_id, [ONE, TWO])
    target = TWO if source == ONE else ONE
    with pytest.raises(TimedOut, match="has not ended"):
        operator.wait_for_job(job_id, timeout_seconds=0)

    assert operator.apply(operator.plan_migration("moves", to=target), **WAIT).is_confirmed
    wait_until_running(operator, job_id, [target])

    assert operator.apply(operator.plan_drain(target), **WAIT).is_confirmed
    wait_until_running(operator, job_id, [source])
    operator.apply(operator.plan_undrain(target))

    assert operator.apply(operator.plan_job_stop(job_id), **WAIT).is_confirmed
    operator.apply(operator.plan_job_resume(job_id, restart=True))
    assert operator.apply(operator.plan_job_cancellation(job_id), **WAIT).is_confirmed
    assert operator.wait_for_job(job_id, **WAIT)["result"] == "stopped"


@pytest.mark.slow
def test_recovery_frees_the_slot_and_the_name_of_a_dead_node(rack, operator):
    name, budget = "gpu-03", lower_watts(operator, 1)
    join(rack, name, "r01")
    operator.apply(operator.plan_budget("r01", budget + rack.floor_watts + 100), timeout_seconds=0)
    assert operator.apply(operator.plan_join(name, "u03"), **WAIT).is_confirmed
    with pytest.raises(Rejected, match="not powered off"):
        operator.plan_recovery(powered_off=name)
    rack.agents.pop(name).end(signal.SIGKILL)

    plan = operator.plan_recovery(powered_off=name, evidence="killed", **WAIT)
    assert operator.apply(plan, **WAIT).is_confirmed

    assert [step.split()[0] for step in plan.steps] == ["retire", "remove"]
    assert operator.apply(plan, **WAIT).records == ()
    operator.apply(operator.plan_slot_removal("r01", "u03"), **WAIT)
    assert operator.apply(operator.plan_budget("r01", budget), **WAIT).is_confirmed
    assert [slot["node"] for slot in operator.agent.rack_power("r01")["slots"]] == [ONE, TWO]
