"""Temporary limits on real agents. Limits are read from the simulated hardware."""

import json
import signal
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.power_racks import PowerRack
from tests.support.harness.power.temporary_limits import is_within, loaded_rack

pytestmark = pytest.mark.process


@pytest.fixture
def rack(tmp_path):
    with ExitStack() as stack:
        yield loaded_rack(PowerRack(tmp_path, stack))


@pytest.mark.slow
def test_curtail_key_limits_the_rack_through_a_restart_until_cancelled(rack):
    keys = ("--operator-dir", str(rack.folder / "ups"), "--yes")
    rack.run("cluster", "operator", "add", "ups", "--role=curtail", "--rack=R01", "--to", keys[1])
    refusal = rack.run("power", "budget", "set", "r01", "90kW", *keys, code=4, with_stderr=True)
    assert "may only add temporary limits" in refusal
    assert len(refusal.splitlines()) <= 2, "no preview precedes the refusal"
    tariff = ("--reduce=5%", "--from=+2h", "--for=1h", "--daily", "--reason=tariff", "--yes")
    other = json.loads(rack.run("power", "limit", "add", "r01", *tariff, "--json"))["limit_id"]
    watts = int(0.8 * rack.budget_watts)
    assert not is_within(rack, watts)

    cut = ("--all", f"--to={watts}", "--for=1h", "--reason=on battery", "--json", "--wait=50s")
    limit_id = json.loads(rack.run("power", "limit", "add", *cut, *keys))["limit_id"]

    wait_until(lambda: is_within(rack, watts), seconds=30, why="the limit is in force")
    checker = rack.budget_checker()

    def is_met_everywhere():
        limits = (rack.power(name)["currencies"][0]["limit"] for name in rack.names)
        return all(limit and limit["is_met"] for limit in limits)

    wait_until(is_met_everywhere, seconds=60, why="every node sees the limit as met")
    status = rack.run("power", "status", on="gpu-02", with_stderr=True)
    assert f"on battery [{limit_id}]" in status
    assert f"tariff [{other}]" in status
    metrics = rack.agents["gpu-03"].get("/metrics").text
    assert f'esnode_rack_power_limit_watts{{currency="rack:r01"}} {watts}' in metrics
    assert "cannot cancel" in rack.run(
        "power", "limit", "cancel", other, *keys, code=4, with_stderr=True
    )

    for name in rack.names:
        rack.agents.pop(name).end(signal.SIGKILL)
    for name in rack.names:
        rack.start(name)
        wait_until(lambda: rack.power(name)["gate"]["is_open"], seconds=60, why="it is back")  # noqa: B023
    assert checker.conclude().violation_count == 0

    rack.run("power", "limit", "cancel", "--mine", *keys)
    wait_until(lambda: not is_within(rack, watts), seconds=90, why="the caps recover")
    listed = json.loads(rack.run("power", "limit", "list", "--all", "--json"))["limits"]
    assert {one["id"]: one["state"] for one in listed} == {
        other: "scheduled",
        limit_id: "cancelled",
    }
    for name in rack.names:
        record = rack.agents[name].get(f"/v1/power/limits/{limit_id}").json()["record"]
        assert record["limit_watts"] == watts


@pytest.mark.slow
def test_peers_cover_for_a_node_that_missed_an_announced_limit(rack):
    rack.agents.pop("gpu-03").end(signal.SIGKILL)
    watts = int(0.9 * rack.budget_watts)
    limit = ("r01", f"--to={watts}", "--for=1h", "--reason=feed repair")

    preview = rack.run("power", "limit", "add", *limit, "--dry-run")
    added = rack.run("power", "limit", "add", *limit, "--from=+15s", "--yes", "--json")

    assert "SLOWDOWN" in preview
    wait_until(lambda: is_within(rack, watts), seconds=60, why="the others cover")
    wait_until(
        lambda: (rack.power("gpu-02")["currencies"][0]["limit"] or {}).get("is_met"),
        seconds=60,
        why="the limit is reported as met",
    )
    assert json.loads(added)["accepted"]


@pytest.mark.slow
def test_limit_below_the_floors_applies_and_is_reported_as_unmet(rack):
    limit = ("r01", "--reduce=90%", "--for=1h", "--reason=fire", "--yes")

    output = rack.run("power", "limit", "add", *limit, code=1, with_stderr=True)

    assert "r01 cannot go below" in output
    floors = len(rack.names) * rack.floor_watts
    wait_until(lambda: is_within(rack, floors / 0.97), seconds=30, why="caps are at the floors")
    (added,) = json.loads(rack.run("power", "limit", "list", "--json"))["limits"]
    path = f"/v1/power/limits/{added['id']}"
    wait_until(
        lambda: all(
            (agent.get(path).json()["record"] or {}).get("metered_seconds")
            for agent in rack.agents.values()
        ),
        seconds=30,
        why="the draw is recorded",
    )
    report = rack.run("power", "limit", "report", added["id"][:5], code=1)
    assert "NOT MET" in report
    assert "floors, static loads and margin allow no less than" in report
    rack.run("cluster", "operator", "remove", "first", "--yes")
    assert "NOT MET" in rack.run("power", "limit", "report", added["id"], code=1)


@pytest.mark.slow
def test_limit_stays_cancelled_without_its_canceller_and_is_unenforced_without_a_budget(tmp_path):
    with ExitStack() as stack:
        rack = loaded_rack(PowerRack(tmp_path, stack, ["gpu-01"]))
        keys = ("--operator-dir", str(rack.folder / "ops"), "--yes")
        rack.run("cluster", "operator", "add", "ops", "--role=operator", "--to", keys[1])
        add = ("power", "limit", "add", "r01", "--reduce=10%", "--reason=test", "--yes", "--json")
        cancelled = json.loads(rack.run(*add, "--from=+1h", "--for=30d"))["limit_id"]
        rack.run("power", "limit", "cancel", cancelled, *keys)
        rack.run("cluster", "operator", "remove", "ops", "--yes")
        assert "No limit is active or coming" in rack.run("power", "limit", "list")

        active = json.loads(rack.run(*add, "--for=1h", "--wait=50s"))["limit_id"]
        rack.run("power", "budget", "remove", "r01", "--yes")
        assert "active (NOT enforced)" in rack.run("power", "limit", "list")
        path = f"/v1/power/limits/{active}"

        def is_stale():
            answer = rack.agents["gpu-01"].get(path).json()
            return answer["now_unix_seconds"] > answer["record"]["sampled_unix_seconds"] + 6

        wait_until(is_stale, seconds=60, why="the record has stopped")
        assert "nothing was recorded for" in rack.run("power", "limit", "report", active, code=1)


@pytest.mark.slow
def test_mean_limit_is_previewed_met_and_reported(rack):
    wait_until(lambda: rack.grade(rack.names[0]) == "A", seconds=90, why="every node is metered")
    add = ("power", "limit", "add", "r01", "--for=1h", "--reason=grid")
    impossible = rack.run(*add, "--mean", "--to=1kW", "--dry-run", code=1, with_stderr=True)
    assert "the least that feedback can hold" in impossible
    watts = int(0.8 * rack.budget_watts)

    added = rack.run(*add, "--mean", f"--to={watts}", "--yes", "--json", "--wait=55s")

    limit_id = json.loads(added)["limit_id"]
    assert "kW mean" in rack.run("power", "limit", "list")
    assert "temporary mean limit" in rack.power(rack.names[1])["cap"]["reason"]
    assert f"while limit {limit_id} applies too" in rack.run(*add, "--reduce=5%", "--dry-run")
    wait_until(
        lambda: (
            rack.agents["gpu-01"].get(f"/v1/power/limits/{limit_id}").json()["record"] or {}
        ).get("is_mean"),
        seconds=60,
        why="the limit is recorded as a mean",
    )
