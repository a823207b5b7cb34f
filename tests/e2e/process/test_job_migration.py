"""Real agents migrate a real job, even if an agent is killed at any step of the migration."""

import json
import signal
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import needs_root, private_mounts, run_esnode, wait_until
from tests.support.harness.hardware.nvml_agents import wait_for_ups
from tests.support.harness.jobs.migration_racks import FAULTY, MovingRack

pytestmark = pytest.mark.process
ONE = "gpu-01"
TWO = "gpu-02"
THREE = "gpu-03"
SOURCE_FAULTS = [
    ("stop", "after"),
    ("requeued", "after"),
    ("handed", "before"),
    ("handed", "after"),
    ("released", "before"),
    ("released", "after"),
]
DESTINATION_FAULTS = [("submitted", "before"), ("submitted", "after"), ("starting", "after")]

SHARED = """placement: {nodes: [gpu-01, gpu-02]}
checkpoint: {class: app, ready: saved, shared: true}
"""


@pytest.fixture
def rack(tmp_path: Path) -> Iterator[MovingRack]:
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack)
        rack.form()
        yield rack


def restart(rack: MovingRack, name: str, **more: object) -> None:
    """Kill and restart an agent.

    Then wait until it has read both GPUs, or it could be chosen for a job while it knows only one.
    """
    rack.agents[name].end(signal.SIGKILL)
    wait_for_ups(rack.start(name, **more), True, True)


def test_job_migrates_with_its_checkpoint_and_back(rack: MovingRack) -> None:
    job = rack.submit(ONE, "placement: {nodes: [gpu-01, gpu-02]}\n")
    rack.wait_for(job, ONE)
    wait_until(lambda: rack.output.stat().st_size > 100, seconds=30, why="some work")

    output = rack.run("migrate", "counter", "--to", TWO, "--json")
    rack.wait_for(job, TWO)
    rack.wait_for_runs(2)
    rack.run("migrate", "counter", on=TWO)
    rack.wait_for(job, ONE)
    rack.wait_for_runs(3)

    moved = json.loads(output)["migrations"][0]
    assert (moved["to_name"], moved["outcome"], moved["epoch"]) == (TWO, "released", 1)
    assert moved["checkpoint_bytes"] > 0
    (first, first_count), (second, second_count), (third, _) = rack.verified_runs()
    assert (first, second, third) == (1, 2, 3)
    assert second_count > first_count > 0
    assert "gone" in rack.run("job", "where", "counter", on=TWO)


@pytest.mark.slow
def test_checkpoint_timeout_leaves_the_job_running_in_place(rack: MovingRack) -> None:
    job = rack.submit(ONE, "checkpoint: {class: app, ready: never, timeout: 1s}\n")
    rack.wait_for(job, ONE)

    words = ("--state-dir", str(rack.state_dir(ONE)), "migrate", "counter", "--to", TWO)
    done = run_esnode(rack.folder, *words)

    assert done.returncode != 0
    assert "nor exited within checkpoint.timeout, and keeps running" in done.stdout + done.stderr
    assert rack.job(ONE, job)["state"] == "running"
    lines = rack.output.read_text().splitlines()
    assert len({line.split()[2] for line in lines}) == 1  # the job was never restarted


@pytest.mark.slow
def test_job_that_does_not_fit_is_placed_on_another_node(rack: MovingRack) -> None:
    filling = [rack.submit(ONE, "placement: {pinned: true}\n") for _ in range(2)]
    for filler in filling:
        wait_until(
            lambda filler=filler: rack.job(ONE, filler)["state"] == "running", seconds=20, why="on"
        )

    jobs = [rack.submit(ONE) for _ in range(4)]

    went_to = [rack.wait_for(job, TWO, THREE) for job in jobs]
    assert sorted(went_to) == [TWO, TWO, THREE, THREE]
    # The node is full, and the dry run says so.
    assert "GPU" in rack.run("migrate", jobs[0], "--to", ONE, "--dry-run")
    for job, name in zip(jobs, went_to, strict=True):
        output = [
            run_esnode(rack.folder, "--state-dir", str(rack.state_dir(ONE)), "job", verb, job)
            for verb in ("explain", "stop")
        ]
        explained = output[0].stdout
        assert f"is running on {name}" in explained
        assert "eligible: efficiency" in explained
        assert f"is stopped on {name}" in output[1].stdout


@pytest.mark.slow
def test_job_is_not_stopped_if_its_checkpoint_does_not_fit_the_destination(
    rack: MovingRack,
) -> None:
    restart(rack, TWO, ESNODE_CHECKPOINT_FREE_GIB="1000000")
    job = rack.submit(ONE)
    rack.wait_for(job, ONE)
    wait_until(lambda: rack.output.stat().st_size > 100, seconds=30, why="some work")
    (rack.state_dir(ONE) / "jobs" / job / "work" / "saved.bin").write_bytes(b"x" * 5000)

    def is_refused() -> bool:
        words = ("--state-dir", str(rack.state_dir(ONE)), "migrate", "counter", "--to", TWO)
        done = run_esnode(rack.folder, *words)
        return "the checkpoint needs" in done.stdout + done.stderr

    wait_until(is_refused, seconds=30, why="the refusal")
    lines = rack.output.read_text().splitlines()
    assert len({line.split()[2] for line in lines}) == 1  # the job was never restarted


@pytest.mark.slow
@needs_root
def test_destination_without_the_jobs_files_is_refused(rack: MovingRack, tmp_path: Path) -> None:
    here = tmp_path / "apart" / "only-here"
    here.mkdir(parents=True)
    restart(rack, TWO, within=(*private_mounts(f"mount -t tmpfs none {here.parent}"), *FAULTY))
    job = rack.submit(
        ONE,
        f"workdir: {here}\n{SHARED}",
    )
    rack.wait_for(job, ONE)
    wait_until(
        lambda: "gpu-02" in rack.run("migrate", "counter", "--dry-run"),
        seconds=30,
        why="it is back",
    )

    output = rack.run("migrate", "counter", "--to", TWO, code=1, with_stderr=True)

    assert f"{here} does not exist on the destination" in output
    assert rack.running_at(job) == [ONE]


@pytest.mark.slow
@needs_root
def test_a_node_with_its_own_home_takes_a_job_only_if_it_has_the_same_files(
    rack: MovingRack, tmp_path: Path
) -> None:
    """The second node has a copy of one project, an older copy of another, and lacks the third."""
    home, own_home = tmp_path / "home", tmp_path / "home-of-two"
    projects = {"same": "sleep 280", "older": "echo older", "absent": None}
    for name, text in projects.items():
        for top, script in (home, "sleep 280"), (own_home, text):
            if script:
                (top / name).mkdir(parents=True)
                (top / name / "run.sh").write_text(script)
    restart(rack, TWO, within=(*private_mounts(f"mount --bind {own_home} {home}"), *FAULTY))

    def run(project: str, *words: str) -> str:
        done = run_esnode(home / project, f"--state-dir={rack.state_dir(ONE)}", "job", *words)
        return done.stdout + done.stderr

    script = ("--", "bash", "run.sh")
    wait_until(
        lambda: "another version" in run("older", "submit", f"--node={TWO}", *script),
        seconds=60,
        why="the refusal",
    )
    assert "workdir is missing" in run("absent", "submit", f"--node={TWO}", "--", "touch", "model")
    tied = f"the job's directory keeps it from moving to {TWO}"
    nodes = f"--node={ONE},{TWO}"
    assert tied in run("absent", "submit", nodes, "--", "true")
    may_start = f"the job may start on {TWO}, in another folder of the same name"
    assert may_start in run("same", "submit", nodes, "--checkpoint=out", "--", "true")
    assert tied not in run("same", "submit", nodes, "--", "true")
    copy = run("same", "submit", "--parsable", f"--node={TWO}", *script).split()[0]
    rack.wait_for(copy, TWO)

    job = run("older", "submit", "--parsable", "--preemptible", nodes, *script).split()[0]
    rack.wait_for(job, ONE)
    assert "run.sh is missing or has other content" in run("older", "migrate", job, "--to", TWO)
    assert rack.job(ONE, job)["attempt"] == 1


@pytest.mark.slow
def test_drained_node_loses_its_jobs_and_gets_none_until_undrained(
    rack: MovingRack,
) -> None:
    job = rack.submit(ONE, "placement: {nodes: [gpu-01, gpu-02]}\n")
    rack.wait_for(job, ONE, TWO)
    at = rack.wait_for(job)
    other = TWO if at == ONE else ONE

    rack.run("cluster", "drain", at, "--reason", "new fans", "--wait", "40s", on=THREE)

    assert rack.wait_for(job, other) == other
    why = rack.run("migrate", "counter", "--dry-run", on=other)
    assert "is being drained: new fans" in why
    rack.run("cluster", "undrain", at, on=THREE)
    wait_until(
        lambda: "is being drained" not in rack.run("migrate", "counter", "--dry-run", on=other),
        seconds=30,
        why="the undrain reaches the node",
    )
    rack.run("migrate", "counter", "--to", at, on=other)
    assert rack.wait_for(job, at) == at


@pytest.mark.slow
def test_agent_kill_at_any_step_never_duplicates_or_loses_the_job(
    rack: MovingRack,
) -> None:
    job = rack.submit(ONE, "placement: {nodes: [gpu-01, gpu-02]}\n")
    rack.wait_for(job, ONE, TWO)

    for kind, when in (*SOURCE_FAULTS, *DESTINATION_FAULTS):
        source = rack.wait_for(job)
        destination = TWO if source == ONE else ONE
        victim = source if (kind, when) in SOURCE_FAULTS else destination
        fault = rack.arm(victim, kind, when)
        rack.migrate_until_death(source, destination, victim)
        assert not fault.exists()
        rack.start(victim)
        at = rack.wait_for(job, seconds=60)
        assert at in (ONE, TWO), (kind, when)

    runs = rack.verified_runs()
    assert len(runs) > len(SOURCE_FAULTS)


@pytest.mark.slow
def test_job_of_a_powered_off_node_is_reclaimed_only_by_an_operator(
    rack: MovingRack,
) -> None:
    job = rack.submit(ONE, "placement: {nodes: [gpu-01, gpu-02]}\n")
    at = rack.wait_for(job, ONE, TWO)
    if at == ONE:
        rack.run("migrate", "counter", "--to", TWO)
        rack.wait_for(job, TWO)
    rack.wait_for_runs(1 if at == TWO else 2)
    rack.power_off(TWO)
    wait_until(
        lambda: "no answer" in rack.run("job", "where", "counter"), seconds=30, why="it is silent"
    )

    refused = rack.run("job", "reclaim", "counter", "--yes", code=2, with_stderr=True)
    rack.run("job", "reclaim", "counter", "--yes", "--powered-off", TWO, "--evidence", "outlet 7")

    assert "may still be running the job" in refused
    assert rack.wait_for(job, ONE) == ONE
    rack.start(TWO)
    wait_until(lambda: rack.job(TWO, job)["state"] == "gone", seconds=40, why="it has heard")
    assert rack.running_at(job) == [ONE]
    wait_until(
        lambda: len({epoch for epoch, _ in rack.verified_runs()}) >= 2,
        seconds=30,
        why="the new run writes",
    )


@pytest.mark.slow
def test_unaccepted_migration_is_reclaimed_and_no_longer_offered(
    rack: MovingRack,
) -> None:
    job = rack.submit(ONE, "placement: {nodes: [gpu-01, gpu-02]}\n")
    if rack.wait_for(job, ONE, TWO) == TWO:
        rack.run("migrate", "counter", "--to", ONE, on=TWO)
        rack.wait_for(job, ONE)
    rack.arm(TWO, "submitted", "before")
    rack.migrate_until_death(ONE, TWO, TWO)
    rack.power_off(TWO)
    assert rack.job(ONE, job)["phase"] == "handed"

    rack.run("job", "reclaim", "counter", "--yes", "--powered-off", TWO)
    assert rack.wait_for(job, ONE) == ONE
    rack.start(TWO)
    wait_until(lambda: rack.sees_all(ONE), seconds=40, why="it is back")

    assert rack.running_at(job) == [ONE]
    assert rack.job(TWO, job) == {}
    rack.verified_runs()


@pytest.mark.slow
def test_high_priority_job_preempts_on_another_node(tmp_path: Path) -> None:
    """A high-priority job preempts a job on another node, because its own node has no preemptible
    job. The preempted job is requeued.
    """
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack, ("--control-preemption=enforce", "--control-settle=1s"))
        rack.form()
        fixed = "placement: {pinned: true}\n"
        yielding = f"{fixed}preemptible: true\npriority: 2\n"
        filling = {ONE: fixed, TWO: fixed, THREE: yielding}
        for name, more in filling.items():
            for job in [rack.submit(name, more) for _ in range(2)]:
                rack.wait_for(job, name)

        urgent = rack.submit(ONE, "priority: 7\n")

        assert rack.wait_for(urgent, seconds=60) == THREE
        rows = rack.agents[THREE].get("/v1/jobs").json()["jobs"]
        waiting = [row for row in rows if row["state"] == "queued"]
        assert [row["priority"] for row in waiting] == [2]
        assert "preempted for counter" in waiting[0]["reason"]


@pytest.mark.slow
@needs_root
def test_drain_skips_a_node_without_the_shared_storage(rack: MovingRack, tmp_path: Path) -> None:
    """A drain does not move a job to a node that lacks the job's shared checkpoint storage.

    The checkpoint's path is absolute, and the job never creates that directory.
    """
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    restart(rack, ONE, ESNODE_JOBS_TO_PEERS="false")
    restart(rack, TWO, within=(*private_mounts(f"mount -t tmpfs none {scratch}"), *FAULTY))
    checkpoint = f"{{class: app, ready: saved, shared: true, path: {scratch}/run1}}"
    job = rack.submit(ONE, f"checkpoint: {checkpoint}\n")
    rack.wait_for(job, ONE)
    refusal = "is not on storage that both nodes share"
    wait_until(
        lambda: refusal in rack.run("migrate", "counter", "--dry-run", "--json"),
        seconds=60,
        why="the dry run names the refusal",
    )

    assert refusal in rack.run("migrate", "counter", "--to", TWO, code=1, with_stderr=True)
    rack.run("cluster", "drain", ONE, "--reason", "new fans", "--wait", "60s")

    rack.wait_for(job, THREE)
    rack.wait_for_runs(2)
    assert [epoch for epoch, _ in rack.verified_runs()] == [1, 2]  # stopped only once
    assert not list(scratch.iterdir())
