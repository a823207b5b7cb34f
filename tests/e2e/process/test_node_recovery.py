"""`esnode cluster recover` with real agents and jobs."""

import json
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import run_esnode, wait_until
from tests.support.harness.jobs.migration_racks import MovingRack

pytestmark = pytest.mark.process
ONE, TWO, THREE = "gpu-01", "gpu-02", "gpu-03"
RECOVER = ("cluster", "recover", THREE, "--powered-off", "--yes")


@pytest.fixture
def rack(tmp_path):
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack, ("--jobs-to-peers=false",))
        rack.form()
        yield rack


def submit_counter(rack, node):
    spec = f"workdir: {rack.folder / 'shared'}\n"
    spec += "checkpoint: {class: app, ready: saved, shared: true}\n"
    (rack.folder / "shared").mkdir()
    job = rack.submit(node, spec)
    rack.wait_for(job, node)
    wait_until(rack.output.exists, seconds=30, why="the job writes")
    return job


def submit_file(rack, name, fields):
    (rack.folder / "job.yaml").write_text(f"name: {name}\ncommand: [sleep, '600']\n{fields}")
    return rack.run("job", "submit", "job.yaml", on=THREE, with_stderr=True)


def cluster_jobs(rack):
    return {job["name"]: job for job in rack.agents[ONE].get("/v1/cluster/jobs").json()["jobs"]}


@pytest.mark.slow
def test_reimaged_node_is_replaced_and_its_jobs_resume(rack):
    rack.create_budget()
    job = submit_counter(rack, ONE)
    submitted_at = rack.job(ONE, job)["submitted_at"]
    wait_until(lambda: rack.job(ONE, job)["energy_joules"], seconds=30, why="energy is metered")
    rack.run("migrate", "counter", "--to", THREE)
    rack.wait_for_runs(2)
    energy = rack.job(ONE, job)["energy_joules"]
    assert "unprotected" not in submit_file(rack, "once", "")
    assert "unprotected" in submit_file(rack, "pinned", "placement: {pinned: true}\n")
    wait_until(lambda: rack.job(THREE, job)["backup_node"], seconds=30, why="the backup")
    old_id = cluster_jobs(rack)["counter"]["node"]
    assert "is responding" in rack.run(*RECOVER, code=1, with_stderr=True)

    rack.power_off(THREE)
    shutil.rmtree(rack.state_dir(THREE))
    rack.start(THREE)
    joined = rack.run("cluster", "join", "--name", THREE, "--token-file", "token", on=THREE)

    assert f"esnode cluster recover {THREE} --powered-off" in joined
    held = {name: job["state"] for name, job in cluster_jobs(rack).items()}
    assert held == {"counter": "held", "once": "held", "pinned": "held"}
    assert "cluster recover" in rack.run("job", "show", "once", code=3, with_stderr=True)
    assert "job counter" in rack.run("cluster", "revoke", old_id, code=2, with_stderr=True)

    output = rack.run(*RECOVER, on=THREE, code=1, with_stderr=True)

    assert f"{old_id[:8]} is the old {THREE}" in output
    assert "was NOT recovered: the job is pinned to its node" in output
    assert "esnode job resume --restart" in output
    recovered = rack.job(rack.wait_for(job), job)
    assert (recovered["submitted_at"], recovered["attempt"]) == (submitted_at, 3)
    assert recovered["energy_joules"] >= energy
    assert recovered["progress_lost"] == "progress lost: all work since the last checkpoint"
    rack.wait_for_runs(3)
    wait_until(lambda: rack.grade(THREE) in ("A", "B"), seconds=60, why="the new node is capped")
    assert json.loads(rack.run("job", "show", "once", "--json"))["result"] == "interrupted"
    assert "did not answer" not in rack.run("cluster", "events", "--since", "1h", with_stderr=True)
    assert "jobs of" not in rack.run("jobs", with_stderr=True)
    listed = {name: job["state"] for name, job in cluster_jobs(rack).items()}
    assert listed == {"counter": "running", "once": "interrupted"}
    again = json.loads(rack.run(*RECOVER, "--json", code=1))
    assert [job["name"] for job in again["jobs"]] == ["pinned"]
    assert "is cancelled" in rack.run("job", "cancel", "pinned")
    assert json.loads(rack.run(*RECOVER, "--json"))["jobs"] == []
    assert len(rack.verified_runs()) == 3


@pytest.mark.slow
def test_concurrent_recoveries_and_the_returning_node_start_one_copy(rack):
    job = submit_counter(rack, THREE)
    rack.power_off(THREE)

    def recover(node):
        state = ("--state-dir", str(rack.state_dir(node)))
        return run_esnode(rack.folder, *RECOVER, *state, timeout_seconds=120)

    with ThreadPoolExecutor() as pool:
        runs = list(pool.map(recover, (ONE, TWO)))

    output = "\n".join(run.stdout + run.stderr for run in runs)
    assert [run.returncode for run in runs] == [0, 0], output
    owner = rack.wait_for(job, ONE, TWO)
    rack.wait_for_runs(2)
    rack.start(THREE)
    wait_until(lambda: rack.job(THREE, job).get("state") == "gone", seconds=60, why="it gives up")
    assert rack.running_at(job) == [owner]
    assert len(rack.verified_runs()) == 2

    def backups():
        paths = rack.folder.glob(f"*/jobs/backups/{job}.{owner_id}")
        return [path for path in paths if b"counter.py" in path.read_bytes()]

    owner_id = cluster_jobs(rack)["counter"]["node"]
    assert backups()
    rack.run("job", "cancel", "counter")
    wait_until(lambda: not backups(), seconds=60, why="the spec is dropped")


@pytest.mark.slow
def test_job_whose_backup_died_too_is_reported_as_missing(rack):
    submit_file(rack, "lost", "idempotent: true\n")
    job = cluster_jobs(rack)["lost"]["id"]
    wait_until(lambda: rack.job(THREE, job)["backup_node"], seconds=30, why="the backup")
    holder = rack.job(THREE, job)["backup_node"]
    survivor = ONE if holder == TWO else TWO
    wait_until(
        lambda: rack.agents[survivor].get("/v1/cluster").json()["cluster"]["jobs"]["running"],
        seconds=30,
        why="the job count is gossiped",
    )
    rack.power_off(THREE)
    rack.power_off(holder)

    output = rack.run(*RECOVER, holder, on=survivor, code=1, with_stderr=True)

    assert f"jobs of {THREE}: 1 of 1 MISSING" in output
    assert f"jobs of {holder}" not in output
    report = rack.run("report", on=survivor, code=1, with_stderr=True)
    assert "is missing, because they were removed from the cluster" in report


@pytest.mark.slow
def test_two_dead_nodes_are_recovered_together(rack):
    rack.create_budget()
    job = submit_counter(rack, ONE)
    rack.run("migrate", "counter", "--to", THREE)
    rack.wait_for_runs(2)
    rack.power_off(THREE)
    rack.power_off(TWO)

    assert f"{TWO} (" in rack.run(*RECOVER, code=1, with_stderr=True)
    assert "stays reserved" in rack.run(*RECOVER, TWO, with_stderr=True)

    assert rack.wait_for(job, ONE) == ONE


# Long, but every run checks that a job never runs twice.
def test_node_wrongly_declared_off_kills_its_copy_on_contact(rack):
    job = submit_counter(rack, THREE)
    rack.agents[THREE].end(signal.SIGKILL)
    rack.run(*RECOVER)

    rack.start(THREE)

    wait_until(lambda: rack.job(THREE, job).get("state") == "gone", seconds=60, why="it gives up")

    def last_epochs():
        return {line.split()[0] for line in rack.output.read_text().splitlines()[-50:]}

    wait_until(lambda: "1" not in last_epochs(), seconds=60, why="the old copy is killed")
