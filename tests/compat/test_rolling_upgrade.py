"""A rack that was built and used with a released version is upgraded node by node."""

import json
from contextlib import ExitStack

import pytest

from tests.compat.racks import ONE, THREE, TWO, UpgradingRack, eventually
from tests.compat.release import install
from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until
from tests.support.harness.power.power_racks import NAMES

pytestmark = pytest.mark.process


def recorded(rack, name):
    """Return a node's history samples and timeline events. An upgrade may only add to them."""
    agent = rack.agents[name]
    samples = agent.get("/tsdb/export?metrics=esnode_gpu_power_limit_watts").text.splitlines()
    events = agent.get("/v1/cluster/timeline?since=0").json()["events"]
    events = [(e["kind"], e["subject"], e["after"]) for e in events if name in e["seen_by"]]
    assert samples[0].startswith("esnode_gpu_power_limit_watts")
    assert events
    return {*samples, *events}


def usage(rack, name):
    """Return data that an upgrade must keep: a node's recorded energy use, and a compliance record.

    That record says whether the rack met an operator's temporary power limit.
    """
    agent = rack.agents[name]
    rows = agent.get("/v1/report?since=0&by=node").json()["rows"]
    record = agent.get(f"/v1/power/limits/{rack.limit}").json()["record"]
    energy = sum(row["energy_kilowatt_hours"] or 0 for row in rows if row["name"] == name)
    assert record
    return energy, (record["baseline_watts"], record["enforced_after_seconds"])


def check_limit_is_stored_as_enforced(rack, name):
    paths = rack.state_dir(name).glob(f"power/limits/{rack.limit}-*.json")
    assert any(
        json.loads(path.read_bytes())["enforced_after_seconds"] is not None for path in paths
    )


def upgrade_and_compare(rack, name, release):
    assert release.is_running(rack.agents[name])
    eventually(lambda: check_limit_is_stored_as_enforced(rack, name))
    before, history = rack.state(name), recorded(rack, name)
    energy_before, record_before = usage(rack, name)
    audits = {path: path.read_bytes() for path in rack.state_dir(name).glob("*/audit*.jsonl")}
    assert len(audits) == 2  # power and control

    rack.upgrade(name)

    def is_restored():
        assert rack.state(name) == before
        assert history <= recorded(rack, name)
        assert all(rack.sees_all(node) and rack.grade(node) in ("A", "B") for node in NAMES)

    assert not release.is_running(rack.agents[name])
    eventually(is_restored)
    energy, record = usage(rack, name)
    assert energy >= energy_before
    assert record == record_before
    assert all(path.read_bytes().startswith(content) for path, content in audits.items())
    rack.run("audit", "verify", on=name)


@pytest.mark.slow
def test_a_rolling_upgrade_loses_nothing(tmp_path, release):
    with ExitStack() as stack:
        rack = UpgradingRack(tmp_path, stack, release)
        jobs = rack.populate()
        counter, queued = jobs["counter"], jobs["queued"]

        upgrade_and_compare(rack, ONE, release)
        rack.migrate(counter, ONE, TWO)  # new agent with an old supervisor, to an old agent
        rack.migrate(counter, TWO, ONE)
        upgrade_and_compare(rack, TWO, release)
        upgrade_and_compare(rack, THREE, release)

        assert "all done" in rack.run("job", "logs", jobs["finished"])
        rack.run("job", "stop", jobs["running"], on=THREE)
        wait_until(lambda: rack.job(THREE, queued)["state"] == "succeeded", seconds=60, why="queue")
        assert [epoch for epoch, _ in rack.verified_runs()] == [1, 2, 3, 4]
        steps = [line.split()[1] for line in rack.output.read_text().splitlines()]
        assert steps.count("1") == 1, "the counter restarted from the beginning"
        assert rack.check_budget().violation_count == 0


@pytest.mark.slow
def test_backup_of_0_3_0_resumes_its_job_after_an_upgrade(tmp_path, tmp_path_factory):
    """A job backup that 0.3.0 wrote is enough to recover the job after an upgrade.

    The job's node is dead before the upgrade, so it cannot send the backup again.
    """
    with ExitStack() as stack:
        rack = UpgradingRack(tmp_path, stack, install(tmp_path_factory.mktemp("release"), "0.3.0"))
        rack.form()
        job = rack.script(THREE, "sleep 3600", "running", "--preemptible")
        wait_until(lambda: rack.job(THREE, job).get("backup_node"), seconds=60, why="the backup")
        rack.power_off(THREE)
        rack.upgrade(ONE)
        rack.upgrade(TWO)

        eventually(lambda: rack.run("cluster", "recover", THREE, "--powered-off", "--yes"))

        assert rack.wait_for(job, ONE, TWO)


WRITE_SCHEDULER_STORES = """
import pathlib, sys, time, trio
from esnode.base.state_file import StateFile
from esnode.control.schedulers.jobs import JobTable
from esnode.control.schedulers.model import Cause, Migration, Reason, Step
from esnode.jobs.inventory.scheduler_jobs import SchedulerJob, TrackedJob

job = SchedulerJob(id="7", attempt="0", cgroup_id="7", name="train", user="u", gang="g")
table = JobTable(running={"7": TrackedJob(job=job, energy_joules=5e6, capped_seconds=90.0)})
migration = Migration(
    job="7", attempt="0", reason=Reason(Cause.HEAT, "GPU 0"), step=Step.FAILED, detail="no room",
    began_unix_seconds=time.time(), expires_unix_seconds=time.time() + 600,
)
folder = pathlib.Path(sys.argv[1])
trio.run(StateFile(folder / "jobs.json", JobTable).save, table)
trio.run(StateFile(folder / "migrations.json", dict).save, {"7": migration})
"""


@pytest.mark.slow
def test_scheduler_stores_survive_an_upgrade_and_a_rollback(tmp_path, release):
    """An agent's stored state about Slurm survives an upgrade and a rollback.

    Slurm is unreachable, so the agent knows only what it has stored.
    """
    (tmp_path / "agent-state").mkdir(mode=0o700)
    release.python("-c", WRITE_SCHEDULER_STORES, str(tmp_path / "agent-state" / "scheduler"))

    def scheduler():
        return agent.get("/v1/scheduler").json()

    # The port hides the names of jobs until Slurm has said that they are public.
    visible = {"ESNODE_NAMES_VISIBLE_TO": "127.0.0.1"}
    for environment in (release.environment, {}, release.environment):
        with running_agent(
            tmp_path, "--scheduler=slurm", PATH=str(tmp_path), **environment, **visible
        ) as agent:
            wait_until(lambda: scheduler()["error"], seconds=60, why="a poll")
            status = scheduler()
            agent.end()
        (job,), (migration,) = status["jobs"], status["migrations"]
        assert (job["name"], job["energy_joules"], job["capped_seconds"]) == ("train", 5e6, 90)
        assert (migration["reason"], migration["detail"]) == ("overheating: GPU 0", "no room")
        assert status["gang"]


@pytest.mark.slow
def test_upgrade_neither_parks_nor_throttles_a_b200_node(tmp_path, tmp_path_factory):
    """An upgrade from 0.3.0 does not lower the GPU limits of a B200 node.

    The budget was set under 0.3.0, which assumed less draw for fans and CPUs than this version
    does. The new agent must also not mistake the old agent's GPU limits for an administrator's.
    """
    release = install(tmp_path_factory.mktemp("release"), "0.3.0")
    flags = ("--hardware=simulated:b200x2", "--cluster-bind=127.0.0.1:0")

    def run(*words, **environment):
        done = run_esnode(tmp_path, *words, f"--state-dir={agent.state_dir}", **environment)
        assert done.returncode == 0, done.stderr

    def wait_for_limits(is_expected):
        def holds():
            power = agent.get("/v1/power").json()
            limits = [device["limit_watts"] or 0 for device in power["devices"]]
            is_ready = power["state"] == "enforcing" and power["gate"]["is_open"]
            return is_ready and all(map(is_expected, limits))

        wait_until(holds, seconds=60, why="the limits")

    with running_agent(tmp_path, *flags, **release.environment) as agent:
        run("cluster", "init", "lab", "--name=n1", **release.environment)
        run("power", "budget", "set", "r01", "2200W", "--yes", **release.environment)
        wait_for_limits(lambda watts: 550 < watts < 600)

    with running_agent(tmp_path, *flags) as agent:
        wait_for_limits(lambda watts: 550 < watts < 600)
        assert agent.get("/v1/power").json()["cap"]["needed_floor_watts"] == 2479
        run("power", "budget", "set", "r01", "4kW", "--yes")
        wait_for_limits(lambda watts: watts == 1000)
