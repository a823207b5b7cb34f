"""Tests two operator tasks on real agents.

Removing a rack's budget lifts its caps, and a new budget restores them. The list of equipment in a
budget can be changed from a node of another rack.
"""

import signal
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.power_racks import NAMES, PowerRack, boottime_seconds, kinds

pytestmark = pytest.mark.process

DEFAULT_WATTS = 700


def run(rack, line, **options):
    return rack.run(*line.split(), "--yes", with_stderr=True, **options)


def is_ungoverned(rack, name):
    power = rack.power(name)
    limits = [device["limit_watts"] for device in power["devices"] if device["kind"] == "gpu"]
    state = power["state"], power["gate"]["is_open"], power["currencies"], limits
    return state == ("ungoverned", True, [], [DEFAULT_WATTS] * 2)


@pytest.mark.slow
def test_removed_budget_lifts_caps_and_a_new_budget_resumes_the_ledgers(tmp_path):
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack)
        rack.form()
        for name in NAMES:
            rack.load(name, 1.0)
        rack.create_budget()
        rack.agents.pop(NAMES[2]).end(signal.SIGKILL)

        assert "the budget of rack:r01 was removed" in run(rack, "power budget remove r01")
        wait_until(lambda: is_ungoverned(rack, NAMES[1]), seconds=30, why="the cap is lifted")
        rack.agents.pop(NAMES[1]).end(signal.SIGKILL)
        for name in NAMES[1:]:
            rack.start(name)
        wait_until(
            lambda: all(is_ungoverned(rack, name) for name in NAMES),
            seconds=30,
            why="restarted agents have no cap, even one that missed the removal",
        )
        assert "esnode_rack_power_budget_watts{" not in rack.agents[NAMES[0]].get("/metrics").text
        rack.run("power", "gate")
        # Until it learns of the removal, the last node may rightly see the old budget exceeded.
        first_entry = dict.fromkeys(NAMES, 0) | {NAMES[2]: len(rack.audit(NAMES[2]))}

        assert "RESTORED BUDGET" in run(rack, "power budget set r01 4800")
        wait_until(
            lambda: all(rack.grade(name) in ("A", "B") for name in NAMES),
            seconds=60,
            why="the new budget is enforced",
        )
        rack.budget_watts, rack.since_seconds = 4800, boottime_seconds()
        wait_until(
            lambda: sum(map(rack.cap, NAMES)) > 0.98 * rack.allowed_watts,
            seconds=60,
            why="no share was lost",
        )
        assert rack.check_budget().violation_count == 0
        for name in NAMES:
            assert "emergency" not in kinds(rack.audit(name)[first_entry[name] :]), name


@pytest.mark.slow
def test_layout_changes_work_from_a_node_of_another_rack(tmp_path):
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, names=NAMES[:1])
        rack.form()
        rack.create_budget()
        token = tmp_path / "token"
        token.write_text(rack.run("cluster", "invite", "--rack", "r02"))
        rack.start("far")
        rack.run("cluster", "join", "--name", "far", "--token-file", str(token), on="far")
        wait_until(
            lambda: rack.agents["far"].get("/v1/racks/r01/power").json().get("currencies"),
            seconds=30,
            why="the other rack sees the budget",
        )

        run(rack, "power slot add r01 switch --static 100W", on="far")
        run(rack, "power margin set r01 5%", on="far")

        def layout():
            domain = rack.power(NAMES[0])["currencies"][0]
            return domain["floors_watts"], domain["margin_ratio"], domain["pending_changes"]

        expected = rack.floor_watts + 100, 0.05, []
        wait_until(lambda: layout() == expected, seconds=30, why="both changes are committed")
        assert rack.check_budget().violation_count == 0
