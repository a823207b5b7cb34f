"""When a node shuts down, its jobs save and are requeued, and they run again after the boot.

That holds in whichever order the agent and the jobs' processes get their signals.
"""

import json
import os
import signal
import subprocess
import time
from types import SimpleNamespace

import pytest

from esnode.base.clock import unix_seconds
from esnode.jobs.process import checkpointing, local
from esnode.jobs.process.adapters import JobAllocation
from esnode.jobs.supervisor import system_state as _system_state
from tests.support.harness.agent.agents import needs_root, run_esnode, running_agent, wait_until
from tests.support.harness.jobs.job_agents import (
    end_all,
    folder_of,
    is_alive,
    job_command,
    jobs,
    main_pid,
    output,
    submit,
    supervisor_pid,
    wait_for,
)
from tests.support.harness.jobs.job_processes import bench
from tests.support.harness.training.training_programs import (
    TRAINER,
    printed_steps,
    training_environment,
)

pytestmark = pytest.mark.process

HARDWARE = "--hardware=simulated:h100x1"
SAVES = "checkpoint: {class: app}\ndevices: {gpu: 1}\ntime_limit: 1h\n"
SAVER = """
trap 'touch saving; until [ -e may-save ]; do sleep 0.1; done; echo $n > saved; exit 0' USR1
n=$(cat saved 2>/dev/null || echo 0)
while true; do echo step $((n+=1)); sleep 0.1; done
"""
OBEYS = "trap 'exit 0' TERM; echo started; sleep 600 & wait"
DIES = "echo started; exec sleep 600"


@pytest.fixture
def place(tmp_path):
    yield tmp_path
    end_all(tmp_path / "agent-state")


@pytest.fixture
def supervised(tmp_path):
    with bench(tmp_path / "jobs") as supervised:
        yield supervised


def started(agent, script, more=""):
    job = submit(agent, script, more)
    wait_for(agent, job, "running")
    wait_until(lambda: output(agent, job), seconds=60, why="the job has its handlers")
    return job


def reboot(agent):
    options = ("--state-dir", str(agent.state_dir))
    done = run_esnode(agent.state_dir.parent, *options, "simulated", "reboot")
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_shutdown_saves_and_requeues_and_starts_nothing(place):
    with running_agent(place, HARDWARE) as agent:
        job = started(agent, SAVER, SAVES)
        once = started(agent, OBEYS)
        queued = submit(agent, "true", "devices: {gpu: 1}\n")
        work = folder_of(agent, job) / "work"

        os.kill(agent.pid, signal.SIGUSR1)
        os.kill(agent.pid, signal.SIGTERM)  # as systemd does after ExecStop
        wait_until((work / "saving").exists, seconds=60, why="the job is asked to save")
        assert "the node is shutting down" in job_command(agent, "submit", "--", "true", code=1)
        (work / "may-save").touch()
        agent.end()
    assert not (folder_of(agent, queued) / "state.json").exists()
    reboot(agent)

    with running_agent(place, HARDWARE) as agent:
        step = int((work / "saved").read_text())
        wait_until(lambda: f"step {step + 2}" in output(agent, job), seconds=60, why="it resumes")
        steps = [line for line in output(agent, job).splitlines() if line.startswith("step")]
        assert len(steps) == len(set(steps))
        seen = jobs(agent)
        assert (seen[job]["progress_lost"], seen[queued]["state"]) == (None, "queued")
        assert (seen[once]["state"], seen[once]["attempt"]) == ("interrupted", 1)


@pytest.mark.slow
def test_job_that_keeps_crashing_its_node_is_held_and_the_next_one_runs(place):
    def crash(agent, starts):
        for one in (job, saver):
            wait_until(
                lambda one=one: output(agent, one).count("started") == starts,
                seconds=60,
                why="the job starts again",
            )
        pids = [find(agent, one) for one in (job, saver) for find in (supervisor_pid, main_pid)]
        agent.end(signal.SIGKILL)
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        reboot(agent)

    with running_agent(place, HARDWARE) as agent:
        job = started(agent, DIES, SAVES)
        saves = "sleep 0.1; touch checkpoint_ready; "
        saver = started(agent, saves + DIES, "checkpoint: {class: app}\n")
        queued = submit(agent, "true", "devices: {gpu: 1}\n")
        crash(agent, 1)
    for starts in (2, 3):
        with running_agent(place, HARDWARE) as agent:
            crash(agent, starts)

    with running_agent(place, HARDWARE) as agent:
        wait_for(agent, queued, "succeeded")
        wait_for(agent, saver, "running")
        assert jobs(agent)[job]["state"] == "interrupted"
        assert "held after 3 crashes" in job_command(agent, "show", job)
        wait_until(
            lambda: "has rebooted 3 times" in str(agent.status()["conditions"]),
            seconds=60,
            why="the warning",
        )
        job_command(agent, "resume", job)
        wait_for(agent, job, "running")


def test_last_restart_says_that_it_was_the_last(place):
    with running_agent(place, HARDWARE) as agent:
        restart = "restart: {policy: on-failure, maximum: 1, backoff: 100ms}\nidempotent: true\n"
        job = submit(agent, "exit 3", restart)
        wait_for(agent, job, "failed")
        assert jobs(agent)[job]["reason"].endswith("not restarted again: restart.maximum is 1")


@pytest.mark.slow
def test_outage_is_no_run_time_and_does_not_date_the_end(place):
    with running_agent(place, HARDWARE) as agent:
        job = started(agent, DIES, "idempotent: true\ntime_limit: 8s\n")
        once = started(agent, DIES)
        pids = [find(agent, one) for one in (job, once) for find in (supervisor_pid, main_pid)]
        agent.end(signal.SIGKILL)
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
    reboot(agent)
    time.sleep(8)
    booted_at = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime())

    with running_agent(place, HARDWARE) as agent:
        wait_for(agent, once, "interrupted")
        wait_until(lambda: output(agent, job).count("started") == 2, seconds=60, why="a restart")
        assert jobs(agent)[once]["ended_at"] < booted_at
        wait_for(agent, job, "stopped")
        assert "time limit" in jobs(agent)[job]["reason"]
        state = json.loads((folder_of(agent, job) / "state.json").read_text())
        assert state["written_monotonic_seconds"] - state["started_monotonic_seconds"] > 4


@pytest.mark.parametrize(
    ("script", "fields"), [(DIES, {}), (OBEYS, {"idempotent": True}), (f"sleep 4; {OBEYS}", {})]
)
def test_exit_just_before_the_supervisors_signal_is_not_the_jobs_own(supervised, script, fields):
    job = supervised.bash(f"sleep 2; {script}", **fields)
    supervised.wait_for_output(job, "started")
    main = supervised.main_pid(job)

    supervised.signal_main(job, "SIGTERM")
    wait_until(lambda: not os.path.exists(f"/proc/{main}"), seconds=30, why="the job is reaped")
    supervised.signal_supervisor(job, signal.SIGTERM)

    assert supervised.wait_for_end(job).end == "stopped"


@pytest.mark.parametrize("verb", ["stop", "kill"])
def test_success_just_before_the_agents_signal_stays_a_success(supervised, verb):
    job = supervised.bash("sleep 2", idempotent=True)
    main = supervised.main_pid(job)

    wait_until(lambda: not os.path.exists(f"/proc/{main}"), seconds=30, why="the job is reaped")
    getattr(supervised.adapter, verb)(job)

    status = supervised.wait_for_end(job)
    assert (status.end, status.exit_code) == ("exited", 0)


@pytest.mark.parametrize(("answer", "expected"), [(b"stopping\n", True), (b"degraded\n", False)])
def test_only_a_stopping_systemd_means_a_shutdown(monkeypatch, answer, expected):
    monkeypatch.setattr(_system_state, "_HAS_SYSTEMD", True)
    monkeypatch.setattr(_system_state, "subprocess", subprocess, raising=False)
    monkeypatch.setattr("subprocess.run", lambda *_, **__: SimpleNamespace(stdout=answer))

    assert _system_state.is_system_stopping() is expected


def test_exit_after_a_checkpoint_signal_is_no_success_across_a_suspend(supervised, monkeypatch):
    script = "trap 'touch checkpoint_ready; exit 0' USR1; echo started; sleep 600 & wait"
    job = supervised.bash(script, checkpoint={"class": "app"})
    supervised.wait_for_output(job, "started")
    monkeypatch.setattr(checkpointing, "unix_seconds", lambda: unix_seconds() - 12 * 3600)

    supervised.adapter.checkpoint(job)

    assert supervised.wait_for_end(job).checkpoint.caused_exit


def test_process_of_a_later_boot_is_not_signalled_as_the_supervisor(supervised):
    job, stranger = supervised.bash("true"), supervised.bash(DIES)
    supervised.wait_for_end(job)
    supervised.wait_for_death(job)
    supervised.wait_for_output(stranger, "started")
    same_identity = supervised.state(job) | {"supervisor": supervised.state(stranger)["main"]}
    same_identity["supervisor"]["boot_id"] = "an-earlier-boot"
    supervised.path(job, "state.json").write_text(json.dumps(same_identity))

    supervised.adapter.stop(job)
    supervised.adapter.kill(job)

    time.sleep(0.2)
    assert is_alive(supervised.main_pid(stranger))


@needs_root
@pytest.mark.parametrize("kind", ["v1", "v2"])
@pytest.mark.parametrize(("file_minor", "expected"), [(7, "0 denied"), (9, "1 open")])
def test_job_is_denied_only_the_other_gpus(tmp_path, monkeypatch, kind, file_minor, expected):
    """A job is denied access to other jobs' GPUs, and to no other device. /dev/full stands in for
    the other GPU. A device file with another number must deny nothing.
    """
    os.mknod(tmp_path / "nvidia7", 0o20666, os.makedev(1, file_minor))
    monkeypatch.setattr(local, "_DEVICE_FOLDER", tmp_path)
    given = JobAllocation(
        boot_id="this-boot", gpus=("GPU-b",), runtime_ids=(("nvidia", "1"),), other_gpu_minors=(7,)
    )
    script = """
        head -c1 /dev/zero /dev/urandom > /dev/null || exit
        if head -c1 /dev/full > /dev/null 2>&1; then access=open; else access=denied; fi
        echo $CUDA_VISIBLE_DEVICES $access
    """
    with bench(tmp_path / "jobs", kind) as supervised:
        if supervised.groups.kind != kind:
            pytest.skip(f"this machine has no cgroup {kind}")
        job = supervised.job("bash", "-c", script)
        supervised.adapter.start(job, given)
        supervised.wait_for_end(job)

        assert supervised.output(job).strip() == expected


@pytest.mark.slow
def test_unmodified_trainer_repeats_no_step_after_a_reboot(place):
    training = training_environment()
    command = training.command("alone", TRAINER, "--steps=400")
    options = [f"--env={name}={value}" for name, value in training.variables.items()]
    options += ["--json", "--gpus=1", "--instrument", "--checkpoint=out", f"--workdir={place}"]
    pace = ("--step-seconds=1", "--fast-file=fast")

    def wait_for_steps(agent, count):
        wait_until(
            lambda: len(printed_steps(output(agent, job))) >= count, seconds=600, why="steps"
        )

    with running_agent(place, HARDWARE) as agent:
        job_command(agent, "submit", *options, "--", *command, *pace)
        (job,) = jobs(agent)
        wait_for_steps(agent, 3)
        agent.end(signal.SIGUSR1, seconds=150)
    reboot(agent)

    with running_agent(place, HARDWARE) as agent:
        wait_for_steps(agent, len(printed_steps(output(agent, job))) + 2)
        steps = printed_steps(output(agent, job))
        assert steps == list(range(1, len(steps) + 1))
        assert (jobs(agent)[job]["attempt"], jobs(agent)[job]["progress_lost"]) == (2, None)
