"""Tests `power capacity` and related predictions on real agents, in a rack that is
short of power.
"""

import json
from contextlib import ExitStack
from datetime import timedelta

import pytest

from esnode.drivers.simulated import SimulatedGpus
from esnode.sdk import Agent, InvalidRequest
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.job_agents import end_all, submit
from tests.support.harness.power.power_racks import NAMES, PowerRack

pytestmark = pytest.mark.process
ONE, TWO, THREE = NAMES
OTHER = "other"


class Rack(PowerRack):
    """gpu-01 and gpu-02 are busy and record history. gpu-03 is idle. `other` is in rack r02."""

    def flags_of(self, name):
        history = f"--local-tsdb-path={self.folder / name}-history", "--enable-local-tsdb=true"
        return (*super().flags_of(name), *(history if name in (ONE, TWO) else ()))

    def capacity(self, *words, on=ONE):
        return json.loads(self.run("power", "capacity", "--json", *words, on=on))

    def headroom(self):
        return self.power(ONE)["currencies"][0]["headroom"]


@pytest.fixture(scope="module")
def rack(tmp_path_factory):
    flags = ("--scrape-interval=1s", "--jobs-from-peers=all", "--power-demand-retention-days=0")
    with ExitStack() as stack:
        rack = Rack(tmp_path_factory.mktemp("capacity"), stack, flags=flags)
        rack.form()
        rack.create_budget(shared_ratio=0.2)
        rack.start(OTHER)
        for name in rack.agents:
            stack.callback(end_all, rack.state_dir(name))
        token = rack.folder / "other-token"
        token.write_text(rack.run("cluster", "invite", "--rack", "r02"))
        rack.run("cluster", "join", "--name", OTHER, "--token-file", str(token), on=OTHER)
        rack.load(ONE, 1)
        rack.load(TWO, 1)
        wait_until(
            lambda: (
                rack.headroom()["usable_watts"] == 0
                and all(one["estimated_ratio"] for one in rack.capacity()["demand"][:2])
            ),
            seconds=90,
            why="the rack is short of power",
        )
        yield rack


@pytest.mark.parametrize("asked", [ONE, THREE, OTHER])
def test_capacity_replays_history_from_any_node(rack, asked):
    document = rack.capacity("r01", "--budget=7.5kW", on=asked)
    assert [one["source"] for one in document["demand"]] == ["history", "history", "present"]
    *fitting, last = document["rows"]
    assert [row["nodes"] for row in fitting] == [3, 4, 5, 6]
    assert document["added_nodes_max"] == 3
    speeds = [row["speed_ratio"] for row in fitting]
    assert speeds == sorted(speeds, reverse=True)
    assert speeds[0] == 1 > 0.8 > speeds[-1]
    assert last["speed_ratio"] is None
    assert last["missing_watts"] == pytest.approx(7 * rack.floor_watts / 0.97 - 7500, abs=1)


def test_capacity_with_a_peak_predicts_more_speed(rack):
    strict, peaked = rack.capacity()["rows"][0], rack.capacity("--peak=5.1kW")
    assert peaked["is_peak_usable"]
    assert strict["speed_ratio"] < peaked["rows"][0]["speed_ratio"] < 1


def test_capacity_text_names_its_sources(rack):
    text = rack.run("power", "capacity", "--add=1")
    assert "Recorded demand of 2/3 nodes" in text
    assert "Present demand of gpu-03: enable_local_tsdb is off." in text
    assert "Demand is estimated where the draw was capped: gpu-01 (" in text
    assert "floors do not fit" in text


def test_capacity_without_a_budget_needs_one_and_assumes_full_load_if_idle(rack):
    assert "pass --budget" in rack.run("power", "capacity", "r02", code=2, with_stderr=True)
    document = rack.capacity("r02", "--budget=3kW")
    assert document["is_full_load_assumed"]
    assert [row["nodes"] for row in document["rows"]] == [1, 2, 3]


def test_capacity_without_a_budget_uses_the_reported_floor_of_the_queried_node(rack):
    own, remote = (rack.capacity("r02", "--budget=3kW", on=name) for name in (OTHER, ONE))

    assert own["rows"][-1]["missing_watts"] == remote["rows"][-1]["missing_watts"] > 0


@pytest.mark.slow
def test_capacity_of_all_racks_names_those_that_are_left_out(rack):
    text = rack.run("power", "capacity", "--by=rack", code=1)
    assert "r02 is left out: rack r02 has no power budget" in text
    assert len(rack.capacity("--by=rack", "--budget=5kW")["racks"]) == 2


def test_library_reads_the_capacity_the_report_and_the_alerts(rack):
    with Agent.connect(rack.state_dir(ONE) / "agent.sock") as agent:
        capacity = agent.capacity("r01", budget_watts=7500, added_nodes=1)
        assert [one["source"] for one in capacity["demand"]] == ["history", "history", "present"]
        assert 1400 < capacity["recording"]["highest_watts"] < rack.budget_watts
        assert capacity["recording"]["coverage_ratio"] < 0.7
        report = agent.report(since=timedelta(hours=1), by="node")
        assert (len(report["nodes"]), report["predictions"]) == (4, [])
        wait_until(
            lambda: "power-shortage" in {one["code"] for one in agent.alerts()["alerts"]},
            seconds=90,
            why="the alert",
        )
        for arguments in ({"rack": "r09"}, {"budget_watts": -1}, {"since": "7d"}):
            with pytest.raises(InvalidRequest):
                agent.capacity(**arguments)


def test_capacity_over_tcp_assumes_average_demand_for_other_nodes(rack):
    document = rack.capacity("--agent", rack.agents[ONE].address)
    assert [one["source"] for one in document["demand"]] == ["history", "assumed", "assumed"]


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("r09", "known racks: r01, r02"),
        ("--budget=x", "--budget"),
        ("--peak=1kW", "above the budget"),
        ("--since=2999-01-01", "future"),
    ],
)
def test_capacity_refuses_bad_arguments(rack, words, error):
    assert error in rack.run("power", "capacity", words, code=2, with_stderr=True)


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("budget set r01 7kW", "700 W (was 307 W)"),
        ("budget set r02 1.6kW", "present load   idle"),
        ("slot add r01 switch --static 500W", "(was 307 W)"),
        ("margin set r01 10%", "(was 307 W)"),
    ],
)
def test_preview_shows_gpu_watts_and_slowdown(rack, command, expected):
    text = rack.run("power", *command.split(), "--dry-run")
    assert "WATTS PER GPU" in text
    assert "SLOWDOWN" in text
    assert expected in text


def test_status_counts_floors_as_reserved_and_not_as_usable(rack):
    wait_until(lambda: rack.headroom()["usable_watts"] == 0, seconds=60, why="no usable power")
    assert rack.headroom()["floors_watts"] > 200
    assert "slots that draw less than their floor" in rack.run("power", "status")
    power = rack.agents[OTHER].get("/v1/racks/r01").json()["rack"]["power"]
    assert power["usable_watts"]["value"] < 100 < 300 < power["reserved_watts"]["value"]


def test_job_avoids_the_starved_rack(rack):
    def runs_on(name, job):
        jobs = rack.agents[name].get("/v1/jobs").json()["jobs"]
        return any(one["id"] == job and one["state"] == "running" for one in jobs)

    for source in (OTHER, THREE):
        job = submit(rack.agents[source], "sleep 600", "devices: {gpu: 1}\n")
        wait_until(lambda job=job: runs_on(OTHER, job), seconds=60, why=f"{source}'s job in r02")


@pytest.mark.slow
def test_shadow_mode_predicts_site_limits_kept_and_lifted(tmp_path):
    def prediction():
        done = rack.run("power", "status", "--json", code=1)
        return json.loads(done)["currencies"][0]["prediction"]

    def is_held():
        return all((gpu["draw_watts"] or 0) > 395 for gpu in rack.power(ONE)["devices"])

    with ExitStack() as stack:
        flags = ("--power-control=observe", "--scrape-interval=1s")
        rack = Rack(tmp_path, stack, (ONE, TWO), flags, is_apart=True)
        for name in rack.names:
            driver = SimulatedGpus(rack.machine_path(name), "h100x2")
            for gpu in driver.discover().gpus:
                driver.set_power_limit(gpu, 400)
        rack.load(ONE, 1)
        rack.form()
        rack.run("power", "budget", "set", "r01", "3200W", "--yes")
        wait_until(is_held, seconds=60, why="the GPUs draw their limit")
        wait_until(lambda: "power_raise_limits" in rack.run("report"), seconds=60, why="a record")

        predicted, capacity = prediction(), rack.capacity("--since=now")

    limits = predicted["site_limits"]
    assert predicted["gained_ratio"] == pytest.approx(0, abs=0.005)
    assert limits["lifted_slowdown_ratio"] < 0.05 < 0.15 < limits["kept_slowdown_ratio"]
    assert capacity["rows"][0]["gpu_watts"] == pytest.approx(400, abs=15)
    assert capacity["outlook"]["are_limits_lifted"]
