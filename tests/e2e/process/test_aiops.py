"""Tests the diagnosis of slow jobs, the GPUs' failure risk and the event timeline on two real
agents.

The agents keep no metrics history.
"""

import json
import signal
import time
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.control.policy_agents import esnode, wait_for_limits
from tests.support.harness.jobs.job_agents import end_all, jobs, submit, wait_for
from tests.support.harness.power.power_racks import NAMES, PowerRack

pytestmark = pytest.mark.process

ONE, TWO = NAMES[:2]
BASELINE_SECONDS = 30


@pytest.fixture
def rack(tmp_path):
    with ExitStack() as stack:
        flags = ("--scrape-interval=1s", "--jobs-to-peers=false")
        rack = PowerRack(tmp_path, stack, (ONE, TWO), flags)
        stack.callback(end_all, rack.state_dir(TWO))
        rack.form()
        yield rack


def timeline(rack, *options, code=0):
    return json.loads(rack.run("cluster", "events", "--json", *options, code=code))["events"]


def restart(rack, name, **environment):
    rack.agents[name].end(signal.SIGKILL)
    agent = rack.start(name, **environment)
    wait_until(
        lambda: rack.agents[ONE].get("/v1/cluster/timeline").json()["nodes"] == [ONE, TWO],
        seconds=60,
        why=f"{name} answers its peer",
    )
    return agent


def wait_until_persisted(agent, name, text):
    wait_until(lambda: text in (agent.state_dir / name).read_text(), seconds=90, why=text)


def scores(agent):
    return [gpu["risk_score"] for gpu in agent.status()["risk_assessments"]]


@pytest.mark.slow
def test_another_node_blames_a_slow_job_on_the_rack_budget(rack):
    first, second = rack.agents.values()
    assert "enable_local_tsdb" in first.get("/tsdb/export").text
    rack.create_budget(shared_ratio=1.1)
    wait_for(second, submit(second, "sleep 600", "devices: {gpu: 2}\n"), "running", seconds=60)
    wait_for_limits(second, 700, 700)
    time.sleep(BASELINE_SECONDS)
    assert "No slowdowns" in esnode(first, "aiops", "rca", "--cluster")

    rack.run("power", "budget", "set", "r01", str(2 * rack.floor_watts + 250), "--yes")
    wait_until_persisted(second, "aiops.json", "PowerThrottling")
    why = " ".join(esnode(first, "why", "work").split())
    assert "1. power throttling (1.00)" in why
    assert "by a power budget" in why
    labels = '{cause="PowerThrottling",confidence="1.0"}'
    metric = "esnode_rca_detections_total"
    wait_until(lambda: second.samples(metric)[labels] == 1, seconds=30, why=metric)
    assert {event["kind"] for event in timeline(rack, "--job=work")} == {"job", "rca"}
    assert timeline(rack, "--job=other") == []
    (cut,) = (event for event in timeline(rack, "--since=1h") if "r01 is" in event["reason"])
    assert cut["seen_by"] == [ONE, TWO]
    assert "WHAT is empty" in esnode(first, "why", "", code=2)

    restart(rack, TWO)
    assert f"{TWO}  GPU 0,1  work" in esnode(first, "aiops", "rca", "--cluster", "--job=work")


@pytest.mark.slow
def test_risk_and_timeline_survive_a_restart_and_a_dead_node_is_named(rack):
    first, second = rack.agents.values()
    wait_until(
        lambda: scores(first) == scores(second) == [0, 0], seconds=30, why="the first scores"
    )
    esnode(second, "simulated", "fault", 0, "ecc", "uncorrected", 1)
    wait_until(lambda: scores(second)[0] >= 50, seconds=60, why="a higher score")
    worst, *others = json.loads(rack.run("aiops", "risk", "--cluster", "--json"))[
        "risk_assessments"
    ]
    assert (worst["node"], worst["index"], worst["level"]) == (TWO, 0, "warning")
    assert [gpu["risk_score"] for gpu in others] == [0, 0, 0]
    before = timeline(rack, f"--node={TWO}")
    assert {event["node"] for event in before} == {TWO}
    (risk,) = (event for event in before if event["kind"] == "risk")

    wait_until_persisted(second, "aiops.json", '"uncorrected": 1')
    wait_until_persisted(second, "timeline.jsonl", '"risk"')
    second = restart(rack, TWO)
    wait_until(lambda: scores(second) == [worst["risk_score"], 0], seconds=30, why="the old score")
    assert [event for event in timeline(rack, "--since=1h") if event["kind"] == "risk"] == [risk]
    for is_last_free_gpu in (False, True):
        job = submit(second, "sleep 600", "devices: {gpu: 1}\n")
        wait_for(second, job, "running", seconds=60)
        assert (worst["gpu_id"] in jobs(second)[job]["gpus"]) == is_last_free_gpu

    first = restart(rack, ONE, ESNODE_ENABLE_AIOPS="false")
    partial = esnode(first, "aiops", "risk", "--cluster")
    assert worst["gpu_id"][:12] in partial
    assert "AIOps is off" in partial

    second.end(signal.SIGKILL)
    for command in (("cluster", "events", "--since=1h"), ("aiops", "risk", "--cluster")):
        assert f"{TWO} did not answer" in esnode(first, *command, code=1)
    assert "unknown node" in esnode(first, "cluster", "events", "--node=typo", code=2)
