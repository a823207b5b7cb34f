"""Status commands and the drain preview, against real agents."""

import json
import signal
import socket
import sys
from contextlib import ExitStack

import psutil
import pytest

from tests.support.harness.agent.agents import ask, started_agent, wait_until
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.power.power_racks import NAMES, PowerRack

pytestmark = pytest.mark.process
ONE, TWO, THREE = NAMES
SLOW_GROUP_LOOKUP = """
import grp, sys, time
from esnode.cli import main
look_up = grp.getgrnam
grp.getgrnam = lambda name: time.sleep(1.5) or look_up(name)
del sys.argv[1:4]
main()
"""


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def wait_for_warnings(rack, *codes):
    def found():
        return {
            warning["code"] for warning in rack.agents[ONE].get("/v1/cluster").json()["warnings"]
        }

    wait_until(lambda: found() >= set(codes), seconds=90, why=f"warnings {codes}")


def test_the_control_socket_accepts_connections_before_healthz_answers(tmp_path):
    with started_agent(tmp_path, within=(sys.executable, "-c", SLOW_GROUP_LOOKUP)) as agent:

        def answers():
            connections = psutil.Process(agent.pid).net_connections("tcp")
            return [ask(c.laddr.port, "/healthz") for c in connections if c.status == "LISTEN"]

        wait_until(answers, seconds=60, why="/healthz")
        with socket.socket(socket.AF_UNIX) as client:
            assert client.connect_ex(str(agent.state_dir / "agent.sock")) == 0
        assert (agent.state_dir / "agent.json").exists()


@pytest.mark.slow
def test_all_views_show_overheating_and_name_the_setting(tmp_path, stack):
    rack = PowerRack(tmp_path, stack, (ONE, TWO), ("--scrape-interval=1s",))
    rack.form()
    rack.load(TWO, 1.0)
    rack.run("simulated", "heat", "0", "--cooling-ratio", "0.2", on=TWO)
    wait_for_warnings(rack, "gpu-overheating", "controller-observing")

    for text in (
        rack.run("cluster", "status", code=1),
        rack.run("status", on=TWO, code=1),
        rack.run("control", "status", on=TWO),
    ):
        assert "overheating" in text
        assert 'control_thermal = "enforce"' in text
        assert 'control_mode = "enforce"' in text


def test_both_views_count_static_loads_and_a_node_outside_the_budget(tmp_path, stack):
    rack = PowerRack(tmp_path, stack, (ONE,))
    rack.form()
    file = tmp_path / "rack.toml"
    file.write_text(
        f'rack = "r01"\nbudget = 2000\n[[slots]]\nslot = "u01"\nnode = "{ONE}"\nfloor = 1200\n'
        '[[slots]]\nslot = "switch"\nwatts = 300\nstatic = true\n'
    )
    rack.run("power", "genesis", "--file", str(file), "--yes")
    rack.start(TWO)
    rack.run("cluster", "join", "--name", TWO, "--token-file", str(tmp_path / "token"), on=TWO)
    wait_for_warnings(rack, "rack-caps-over-budget")

    def totals_agree():
        (row,) = rack.agents[ONE].get("/v1/cluster").json()["racks"]
        (budget,) = rack.power(ONE)["currencies"]
        expected = rack.cap(ONE) + rack.cap(TWO) + 300
        return row["power"]["cap_watts"]["value"] == budget["caps_watts"] == expected

    wait_until(totals_agree, seconds=30, why="the same total in both views")
    text = rack.run("cluster", "status", "--fail-on", "overcap", code=1)
    assert "above the budget of 2,000 W" in text


@pytest.mark.slow
def test_drain_dry_run_counts_capacity_once_and_changes_nothing(tmp_path, stack):
    rack = MovingRack(tmp_path, stack, ("--jobs-to-peers=false",))
    rack.form()
    jobs = [rack.submit(TWO, f"placement: {{nodes: [{ONE}, {TWO}]}}\n") for _ in range(2)]
    for job in jobs:
        rack.wait_for(job, TWO)

    def both_would_resume():
        text = rack.run("cluster", "drain", TWO, "--dry-run")
        return text.count(f"would move to {ONE}: resumes from its checkpoint") == 2

    wait_until(both_would_resume, seconds=60, why="both jobs have run long enough to save")

    rack.wait_for(rack.submit(ONE, "placement: {pinned: true}\n"), ONE)

    def plans():
        return json.loads(rack.run("cluster", "drain", "--dry-run", "--json", code=1))["nodes"]

    wait_until(lambda: plans()[1]["verdict"] == "blocked", seconds=30, why="one GPU is taken")
    one, two, three = plans()
    assert "pinned" in one["jobs"][0]["detail"]
    assert [job["destination"] for job in two["jobs"]] == [ONE, ""]
    assert three["verdict"] == "empty"

    rack.agents[THREE].end(signal.SIGKILL)
    text = rack.run("cluster", "drain", "--dry-run", code=1)
    assert f"{THREE}: unknown" in text
    assert [rack.running_at(job) for job in jobs] == [[TWO], [TWO]]
    assert "draining" not in rack.agents[TWO].get("/v1/cluster").text


@pytest.mark.slow
def test_a_drain_predicts_and_reports_lost_progress(tmp_path, stack):
    rack = MovingRack(tmp_path, stack, ("--jobs-to-peers=false",))
    rack.form()
    job = rack.submit(TWO, "idempotent: true\ncheckpoint: {class: none}\n")
    rack.wait_for_runs(1)

    assert "progress is lost" in rack.run("cluster", "drain", TWO, "--dry-run")
    last_line = rack.run("cluster", "drain", TWO, with_stderr=True).splitlines()[-1]
    assert job[-8:] in last_line
    assert "lost" in last_line


@pytest.mark.slow
def test_heat_overrides_the_cooldown_and_the_evacuated_gpu_gets_no_jobs(tmp_path, stack):
    rack = MovingRack(tmp_path, stack, ("--control-migration=enforce", "--control-settle=1s"))
    rack.names = (ONE, TWO)
    rack.form()

    def wait_running(job, name):
        wait_until(lambda: rack.job(name, job).get("state") == "running", seconds=120, why=name)
        return rack.job(name, job)["gpus"][0]

    job = rack.submit(ONE)
    wait_running(job, ONE)
    rack.run("migrate", job, "--to", TWO)
    hot = wait_running(job, TWO)
    rack.run("simulated", "heat", hot, "--cooling-ratio", "0.2", on=TWO)
    wait_running(job, ONE)
    rack.run("simulated", "heat", hot, "--cooling-ratio", "1", on=TWO)

    pinned = "placement: {pinned: true}\n"
    assert wait_running(rack.submit(TWO, pinned), TWO) != hot
    assert "is unschedulable" in rack.run("migrate", job, "--to", TWO, code=1, with_stderr=True)
    queued = rack.submit(TWO, pinned)
    wait_until(
        lambda: "is unschedulable" in str(rack.job(TWO, queued)["waits"]), seconds=30, why="no GPU"
    )
    assert "gets no new jobs" in rack.run("control", "status", on=TWO)
