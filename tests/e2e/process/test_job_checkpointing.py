"""Jobs keep their progress when they are migrated, requeued or stopped, however they save
checkpoints.

The commands are run from other nodes than the job's.
"""

import json
import re
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import clean_environment, esnode_command, wait_until
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.jobs.migration_racks import MovingRack

pytestmark = pytest.mark.process
ONE, TWO, THREE = "gpu-01", "gpu-02", "gpu-03"

PROGRAM = """
import os, pathlib, signal, sys, time

style, path, received = sys.argv[1], pathlib.Path("step"), []
step = int(path.read_text()) if path.exists() else 0
if style not in ("periodic", "never"):
    number = signal.SIGTERM if style == "term" else signal.SIGUSR1
    signal.signal(number, lambda *_: received.append(True))
print("start", step, flush=True)
while True:
    step += 1
    is_asked = bool(received)
    if is_asked:
        print("saving", flush=True)
    while is_asked and os.path.exists("hold"):
        pathlib.Path("held").touch()
        time.sleep(0.05)
    if is_asked or style == "periodic":
        pathlib.Path("step.tmp").write_text(str(step))
        os.replace("step.tmp", path)
    print("step", step, flush=True)
    if is_asked and style == "continue":
        received.clear()
        pathlib.Path("checkpoint_ready").touch()
    elif is_asked and style == "reraise":
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)
    elif is_asked:
        sys.exit(143 if style == "exit143" else 0)
    time.sleep(0.2)
"""
STYLES = {
    "continue": "exec {} continue",
    "exit0": "exec {} exit0",
    "exit143": "exec {} exit143",
    "reraise": "exec {} reraise",
    "term": "exec {} term",
    "periodic": "exec {} periodic",
    "wrapper": "{} exit0; true",
    "wrapper-term": "{} term; true",
    "wrapper-exit-trap": "trap true EXIT; {} exit0; true",
    "wrapper-forwards": "trap 'kill -USR1 $!; wait' USR1; {} exit0 & wait",
    "tee": "{} term 2>&1 | tee out.log",
    "shell-term-and-exit-traps": (
        "trap true EXIT; trap 'stop=1' TERM; n=$(cat step || echo 0); echo start $n; "
        "until [ $stop ]; do echo step $((++n)); sleep 0.2; done; echo $n > step"
    ),
}
REPEATS_STEPS = ("continue", "periodic")


@pytest.fixture
def rack(tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack, ("--jobs-to-peers=false",))
        rack.form()
        yield rack


@forked_commands()
def submit(rack, name, script, **more):
    command = ["bash", "-c", script.format(f"{sys.executable} {rack.folder}/program.py")]
    spec = {"name": name, "command": command, "checkpoint": {"class": "app"}, **more}
    (rack.folder / "job.json").write_text(json.dumps(spec))
    return json.loads(rack.run("job", "submit", "--json", "job.json"))["id"]


def wait_for_attempts(rack, job, count):
    def attempts():
        logs = rack.folder.glob(f"*/jobs/{job}/output.log")
        return sum(len(re.findall(r"start \d+\nstep", log.read_text())) for log in logs)

    wait_until(lambda: attempts() >= count, seconds=180, why=f"attempt {count} of {job} works")


def numbers(word, log):
    return [int(number) for number in re.findall(rf"^{word} (\d+)$", log, re.MULTILINE)]


@pytest.mark.slow
def test_every_style_resumes_after_migration_requeue_stop_and_drain(rack):
    placement = {"nodes": [ONE, TWO]}
    jobs = {name: submit(rack, name, text, placement=placement) for name, text in STYLES.items()}

    def all_work(attempt):
        for job in jobs.values():
            wait_for_attempts(rack, job, attempt)

    all_work(1)
    with forked_commands():  # the tests below start `migrate` and `job logs` as new processes
        for name in jobs:
            printed = rack.run("migrate", name, "--to", TWO, on=THREE)
            assert ("progress lost" in printed) == (name == "periodic"), printed
    all_work(2)
    assert rack.run("job", "stop", "--requeue", *jobs, on=THREE).count("progress") == 1
    all_work(3)
    stopped = rack.run("job", "stop", *jobs, on=THREE)
    assert (stopped.count(f"is stopped on {TWO}"), stopped.count("progress")) == (len(jobs), 1)
    rack.run("job", "resume", *jobs, on=ONE)
    all_work(4)
    rack.run("cluster", "drain", TWO, "--wait", "0s", on=THREE)
    all_work(5)

    for name in jobs:
        with forked_commands():
            log = rack.run("job", "logs", name, "--tail", "all", on=THREE)
        starts, steps = numbers("start", log), numbers("step", log)
        assert (len(starts), starts) == (5, sorted(set(starts))), name
        if name not in REPEATS_STEPS:
            assert steps == list(range(1, len(steps) + 1)), name


@pytest.mark.slow
def test_lost_progress_is_reported_by_the_command_the_event_and_job_show(rack):
    job = submit(rack, "careless", "exec {} never")
    wait_for_attempts(rack, job, 1)
    loss = "progress lost: the job wrote no checkpoint"

    assert loss in rack.run("migrate", "careless", "--to", TWO, code=1)

    wait_for_attempts(rack, job, 2)
    assert loss in rack.run("job", "show", "careless", on=TWO)
    assert loss in rack.run("cluster", "events", "--json")


@pytest.mark.slow
def test_an_exit_on_the_signal_is_no_success_even_if_the_agent_was_down(rack):
    job = submit(rack, "train", "exec {} exit0")
    wait_for_attempts(rack, job, 1)
    work = rack.state_dir(ONE) / "jobs" / job / "work"
    (work / "hold").touch()
    rack.run("migrate", "train", "--to", TWO, "--no-wait")
    wait_until((work / "held").exists, seconds=60, why="the job got the signal")

    rack.agents[ONE].end(signal.SIGKILL)
    (work / "hold").unlink()
    wait_until((work / "step").exists, seconds=60, why="the job saved")
    rack.start(ONE)

    wait_for_attempts(rack, job, 2)
    assert numbers("start", rack.run("job", "logs", "train"))[1] > 0


@pytest.mark.slow
def test_logs_follow_a_job_across_nodes_and_an_unreachable_owner_is_named(rack):
    job = submit(rack, "train", "exec {} exit0")
    wait_for_attempts(rack, job, 1)
    command = esnode_command("--state-dir", str(rack.state_dir(THREE)), "job", "logs", "-f", job)
    environment = clean_environment(rack.folder)
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as follower:
        try:
            for attempt, node in enumerate((TWO, ONE, TWO), 2):
                rack.run("migrate", "train", "--to", node, on=THREE)
                wait_for_attempts(rack, job, attempt)
            assert f"is running on {TWO}" in rack.run("job", "explain", "train", on=THREE)
            assert re.search(rf"{TWO} +running", rack.run("job", "where", "train", on=THREE))
            rack.run("job", "cancel", "train", on=THREE)
            followed = follower.communicate(timeout=60)[0]
        finally:
            follower.kill()

    steps = numbers("step", followed)
    assert steps == list(range(1, len(steps) + 1))
    assert followed == rack.run("job", "logs", "train")
    assert rack.run("logs", "train", "-n", "2").splitlines() == followed.splitlines()[-2:]
    assert rack.run("logs", "train", "-n", "2B") == followed[-2:]
    assert rack.run("logs", "train", "--bytes", "2") == followed[-2:]
    assert (
        rack.run("job", "logs", "train", "--tail", "3").splitlines() == followed.splitlines()[-3:]
    )
    assert "was cancelled" in rack.run("job", "resume", "train", code=1, with_stderr=True)
    rack.agents[TWO].end(signal.SIGKILL)
    for verb in ("show", "stop"):
        error = rack.run("job", verb, "train", on=THREE, code=3, with_stderr=True)
        assert f"The job is on {TWO}, which is unreachable" in error


@pytest.mark.slow
def test_a_node_that_trusts_no_peer_requires_the_operator_key(tmp_path):
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack, ("--jobs-from-peers=none",))
        rack.form()
        job = rack.submit(ONE)
        rack.wait_for(job, ONE)
        assert job in rack.run("job", "show", "counter", on=TWO)
        keys = (tmp_path / ".config/esnode/lab").rename(tmp_path / "keys")

        for verb in ("show", "logs", "cancel"):
            error = rack.run("job", verb, "counter", on=TWO, code=4, with_stderr=True)
            assert 'jobs_from_peers = "none"' in error
        assert rack.running_at(job) == [ONE]

        rack.run("job", "stop", "counter", "--operator-dir", str(keys), on=TWO)
        assert re.search(rf"operator \S+ via {TWO}", rack.job(ONE, job)["reason"])
