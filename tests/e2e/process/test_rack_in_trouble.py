"""A node ignores its GPU power limits, and overloads its rack.

The alerts name that node. If the operator has opted in, its job is moved to a node that obeys its
limits.
"""

import json
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import run_esnode, wait_until
from tests.support.harness.jobs.migration_racks import MovingRack

pytestmark = pytest.mark.process
OBEDIENT, OFFENDER = "gpu-01", "gpu-03"
POLICY = """\
apiVersion: v1
kind: EfficiencyProfile
metadata: {name: watch, version: 1.0.0}
selectors: {}
policies:
  - {name: busy, target: gpu_utilization, condition: "> 50", action: {type: alert}}
"""


def listed(rack):
    state = ("--state-dir", str(rack.state_dir(OBEDIENT)))
    alerts = json.loads(run_esnode(rack.folder, "cluster", "alerts", "--json", *state).stdout)
    return {(alert["code"], alert["node"]): alert for alert in alerts["alerts"]}


@pytest.mark.slow
def test_offender_is_named_everywhere_and_its_job_moves_to_an_obedient_node(tmp_path):
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack, ("--control-overdraw=enforce", "--control-settle=1s"))
        rack.form()
        rack.create_budget(shared_ratio=0.1)
        rack.run("control", "pause", "overdraw", on=OFFENDER)
        rack.run("cluster", "drain", OBEDIENT, "--yes")
        rack.run("cluster", "drain", "gpu-02", "--yes")
        job = rack.submit(OFFENDER)
        rack.wait_for(job, OFFENDER, seconds=60)
        rack.run("cluster", "undrain", "gpu-02")
        (tmp_path / "watch.yaml").write_text(POLICY)
        rack.run("apply", "-f", str(tmp_path / "watch.yaml"), "--yes", on=OFFENDER)
        for name in (OBEDIENT, OFFENDER):
            rack.load(name, 1.0)
        for fault in ("refuse-limit", "forget-limit"):
            rack.run("simulated", "fault", "all", fault, on=OFFENDER)

        expected = {
            ("power-cap-ignored", OFFENDER),
            ("policy-firing", OFFENDER),
            ("emergency-throttle", None),
        }
        wait_until(lambda: expected <= listed(rack).keys(), seconds=90, why="the offender is named")

        alerts = listed(rack)
        assert next(iter(alerts)) == ("rack-over-budget", None)
        assert alerts["rack-over-budget", None]["age_seconds"] >= 9
        assert "gpu_utilization > 50" in alerts["policy-firing", OFFENDER]["message"]
        serious = {node for (_, node), alert in alerts.items() if alert["severity"] == "critical"}
        assert serious == {None, OFFENDER}
        assert f"Next: Move its jobs with `esnode cluster drain {OFFENDER}`" in rack.run(
            "cluster", "alerts", code=1
        )
        assert "Ignores its cap" in rack.run("status", on=OFFENDER, code=1)
        assert 'kind="power_cap_ignored"' in rack.agents[OFFENDER].get().text
        assert rack.running_at(job) == [OFFENDER]

        rack.run("control", "resume", "overdraw", on=OFFENDER)

        rack.wait_for(job, "gpu-02", seconds=120)
        rack.wait_for_runs(2)
        assert "requeue job counter" in rack.run("why", "counter", on=OFFENDER)
