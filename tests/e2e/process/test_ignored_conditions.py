"""An operator can silence a false alarm by copying the configuration line that the alert prints."""

import json
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import eventually, run_esnode, running_agent, wait_until
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.agent.ignored_conditions import QUIET_HOST, follow_advice
from tests.support.harness.control.policy_agents import esnode
from tests.support.harness.power.power_racks import NAMES, PowerRack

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
        assert f"On {faulty}:\n  ignore_conditions = " in alerts(1)
        page = rack.agents[asked].get("/", Accept="text/html").text
        assert f"prints on {faulty}" in page  # the web view reads only gossip
        follow_advice(rack.agents[faulty], alerts(1))

        eventually(lambda: alerts(0))
        assert "Ignored (gpu_fault:" in alerts(0)
        rack.run("cluster", "status", on=asked)

        # A GPU that waits for its replacement stays down, but makes no command fail.
        rack.run(machine, "simulated", "fault", "0", "xid", "79", on=faulty)
        eventually(lambda: rack.run("gpus", on=asked, code=1))
        eventually(lambda: alerts(1))
        follow_advice(rack.agents[faulty], alerts(1))
        eventually(lambda: rack.run("gpus", on=asked))
        assert " down " in rack.run("gpus", on=asked)
        assert "- GPU 0 is down" in rack.run("status", on=faulty)


def test_entry_or_node_name_that_matches_nothing_is_named(tmp_path):
    hardware = "--hardware=simulated:h100x2"
    entries = "--ignore-conditions=gpu_fault:1,gpu_fault:7,swap"
    with running_agent(tmp_path, hardware, entries, *QUIET_HOST) as agent:
        wait_until(lambda: len(agent.status()["gpus"]) == 2, seconds=60, why="both GPUs")
        state_dir = f"--state-dir={agent.state_dir}"

        diagnostics = run_esnode(tmp_path, state_dir, hardware, "diagnostics", "--json")
        listing = run_esnode(tmp_path, state_dir, "gpus", "--json", "--node=gpu-99")

    checks = json.loads(diagnostics.stdout)["checks"]
    unknown = [check["detail"] for check in checks if "no such GPU" in (check["advice"] or "")]
    assert unknown == ["gpu_fault:7"]
    assert "warning: no GPUs on a node named gpu-99" in listing.stderr
    assert listing.returncode == 0
