"""An operator overrules a false alarm with nothing but the alert's text."""

import json
from contextlib import ExitStack

import pytest

from tests.support.harness.agents import eventually, run_esnode, running_agent, wait_until
from tests.support.harness.forked_commands import forked_commands
from tests.support.harness.ignored_conditions import QUIET_HOST, follow_advice
from tests.support.harness.policy_agents import esnode
from tests.support.harness.power_racks import NAMES, PowerRack

pytestmark = pytest.mark.process


@pytest.mark.slow
@forked_commands()
def test_false_alarm_is_overruled_in_one_step_and_its_gpu_runs_a_job(tmp_path):
    # There is no configuration file yet.
    with running_agent(tmp_path, "--hardware=simulated:h100x2", *QUIET_HOST) as agent:
        esnode(agent, "simulated", "fault", "0", "needs-reset")
        eventually(lambda: esnode(agent, "status", code=1))
        esnode(agent, "job", "submit", "--name=both", "--gpus=2", "--", "true")

        follow_advice(agent, esnode(agent, "status", code=1))

        eventually(lambda: esnode(agent, "status"))
        assert "- Ignored (gpu_fault:GPU-" in esnode(agent, "status")
        wait_until(lambda: "succeeded" in esnode(agent, "jobs", "--all"), seconds=60, why="the job")
        esnode(agent, "gpus")
        assert not agent.samples("esnode_degradation_flag")
        listed_series = " ".join(agent.samples("esnode_node_condition"))
        assert 'kind="condition_ignored"' in listed_series
        assert 'kind="gpu_fault"' not in listed_series
        wait_until(
            lambda: set(agent.samples("esnode_gpu_failure_risk_score").values()) == {0},
            seconds=60,
            why="no risk",
        )
        assert "Ignored (gpu_fault:" in agent.get("/", Accept="text/html").text
        flags = (f"--state-dir={agent.state_dir}", "--hardware=simulated:h100x2")
        checks = json.loads(run_esnode(tmp_path, *flags, "diagnostics", "--json").stdout)["checks"]
        (listed,) = (check for check in checks if check["subject"] == "ignore_conditions")
        assert listed["detail"].startswith("gpu_fault:GPU-")

        esnode(agent, "simulated", "fault", "1", "needs-reset")
        eventually(lambda: esnode(agent, "status", code=1))
        follow_advice(agent, esnode(agent, "status", code=1))
        eventually(lambda: esnode(agent, "status"))
        assert esnode(agent, "status").count("- Ignored") == 2


@pytest.mark.slow
@forked_commands()
def test_alert_on_a_peer_gives_the_line_and_the_cluster_is_healthy_again(tmp_path):
    asked, faulty = NAMES[:2]
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, (asked, faulty), QUIET_HOST)
        rack.form()
        machine = f"--simulated-hardware-path={rack.machine_path(faulty)}"
        rack.run(machine, "simulated", "fault", "0", "needs-reset", on=faulty)

        def alerts(code):
            return rack.run("cluster", "alerts", on=asked, code=code)

        eventually(lambda: alerts(1))
        assert f"esnode.toml on {faulty}" in alerts(1)
        follow_advice(rack.agents[faulty], alerts(1))

        eventually(lambda: alerts(0))
        assert "Ignored (gpu_fault:" in alerts(0)
        rack.run("cluster", "status", on=asked)
