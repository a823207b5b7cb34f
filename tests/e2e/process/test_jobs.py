"""Jobs of real agents run once and outlive the agent, and their results are recorded."""

import json
import os
import signal

import pytest

from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until
from tests.support.harness.jobs.job_agents import (
    ENDED,
    end_all,
    folder_of,
    is_alive,
    job_command,
    jobs,
    main_pid,
    output,
    state,
    submit,
    supervisor_pid,
    wait_for,
)

pytestmark = pytest.mark.process

HARDWARE = "--hardware=simulated:h100x4"


@pytest.fixture
def place(tmp_path):
    yield tmp_path
    end_all(tmp_path / "agent-state")


def test_job_runs_on_its_gpus_and_exit_and_output_are_recorded(place):
    with running_agent(place, HARDWARE) as agent:
        job = submit(
            agent, "echo $CUDA_VISIBLE_DEVICES $ESNODE_JOB_EPOCH; exit 3", "devices: {gpu: 2}"
        )
        wait_for(agent, job, "failed")

        ended = jobs(agent)[job]
        printed = job_command(agent, "logs", job)
        listing = run_esnode(place, "--state-dir", str(agent.state_dir), "gpus", "--json")

    assert (ended["exit_code"], ended["reason"]) == (3, "ended with code 3")
    gpus = ended["gpus"]
    assert isinstance(gpus, list)
    assert len(gpus) == 2
    # The scheduler takes the coolest GPUs, so their indexes vary.
    indexes = {gpu["uuid"]: gpu["index"] for gpu in json.loads(listing.stdout)["gpus"]}
    assert printed == f"{indexes[gpus[0]]},{indexes[gpus[1]]} 1\n"


def test_minimal_job_file_runs_and_is_addressable_by_name(place):
    with running_agent(place, HARDWARE) as agent:
        path = place / "ticker.yaml"
        path.write_text('name: ticker\ncommand: [bash, -c, "while date; do sleep 0.1; done"]\n')
        job_command(agent, "submit", str(path))
        wait_until(
            lambda: "ticker  running" in job_command(agent, "list"), seconds=30, why="running"
        )

        job_command(agent, "stop", "ticker")
        wait_until(
            lambda: "stopped" in job_command(agent, "list", "--all"), seconds=30, why="stopped"
        )

        assert job_command(agent, "explain", "ticker").startswith("ticker (")


def test_jobs_outlive_a_killed_agent_and_are_adopted_and_none_runs_twice(place):
    with running_agent(place, HARDWARE) as agent:
        ids = [submit(agent, f"echo begun >> {place}/{n}; sleep 600") for n in range(5)]
        for job in ids:
            wait_for(agent, job, "running")
        pids = {job: main_pid(agent, job) for job in ids}
        agent.end(signal.SIGKILL)
    assert all(map(is_alive, pids.values()))

    with running_agent(place, HARDWARE) as agent:
        for job in ids:
            wait_for(agent, job, "running", seconds=30)

        assert {job: main_pid(agent, job) for job in ids} == pids
        assert [(place / str(n)).read_text() for n in range(5)] == ["begun\n"] * 5
        for job in ids:
            job_command(agent, "cancel", job)
        for job in ids:
            wait_for(agent, job, "stopped")
    assert not any(map(is_alive, pids.values()))


def test_job_exit_while_agent_is_down_is_recorded(place):
    with running_agent(place, HARDWARE) as agent:
        script = f"until [ -e {place}/finish ]; do sleep 0.1; done; echo done; exit 0"
        job = submit(agent, script, "devices: {gpu: 1}")
        wait_for(agent, job, "running")
        supervisor = supervisor_pid(agent, job)
        agent.end(signal.SIGKILL)
    (place / "finish").touch()
    wait_until(lambda: not is_alive(supervisor), seconds=30, why="the job's exit")

    with running_agent(place, HARDWARE) as agent:
        wait_for(agent, job, "succeeded", seconds=30)

        assert output(agent, job) == "done\n"
        wait_until(lambda: submit(agent, "true"), seconds=30, why="another job")


@pytest.mark.parametrize(
    ("more", "states"),
    [
        pytest.param("", ("interrupted",), id="that may not run again"),
        pytest.param("idempotent: true", ("running",), id="that may run again"),
    ],
)
def test_job_with_killed_supervisor_is_ended_and_requeued(place, more, states):
    with running_agent(place, HARDWARE) as agent:
        job = submit(agent, f"echo begun >> {place}/begun; (setsid sleep 600 &) ; sleep 600", more)
        wait_for(agent, job, "running")
        first = main_pid(agent, job)
        os.kill(supervisor_pid(agent, job), signal.SIGKILL)

        wait_until(lambda: not is_alive(first), seconds=30, why="the end of what it left")
        wait_for(agent, job, *states, seconds=30)

        if states == ("running",):
            assert main_pid(agent, job) != first
            assert jobs(agent)[job]["requeues"] == 1


def test_killed_job_is_recorded_as_failed_with_its_signal(place):
    with running_agent(place, HARDWARE) as agent:
        job = submit(agent, "sleep 600")
        wait_for(agent, job, "running")

        os.kill(main_pid(agent, job), signal.SIGKILL)
        wait_for(agent, job, "failed")

        assert jobs(agent)[job]["exit_signal"] == 9


def test_a_job_that_ignores_its_signal_is_killed_after_its_grace_with_all_it_forked(place):
    forks = 'trap "" TERM; echo $$ > $PID_FILE; sleep 600'
    script = f"trap '' TERM; export PID_FILE={place}/pid; (setsid bash -c '{forks}' &); sleep 600"
    script += "; sleep 600"
    with running_agent(place, HARDWARE) as agent:
        job = submit(agent, script, "stop: {grace: 500ms}")
        wait_for(agent, job, "running")
        wait_until(lambda: (place / "pid").read_text().strip(), seconds=30, why="the other one")
        forked = int((place / "pid").read_text())

        job_command(agent, "stop", job)
        wait_for(agent, job, "stopped", seconds=30)

    assert not is_alive(forked)


def test_job_waits_for_busy_gpus_with_a_reason(place):
    with running_agent(place, HARDWARE) as agent:
        first = submit(agent, "sleep 600", "devices: {gpu: 3}")
        wait_for(agent, first, "running")
        second = submit(agent, "sleep 600", "devices: {gpu: 2}")
        wait_until(lambda: jobs(agent)[second]["waits"], seconds=30, why="a reason")
        assert "GPU" in job_command(agent, "explain", second)

        job_command(agent, "cancel", first)
        wait_for(agent, second, "running")
        job_command(agent, "cancel", second)


def test_resubmitting_a_job_id_does_not_run_it_twice(place):
    from esnode.client import AgentRefused, socket_endpoint
    from esnode.client import request_document as ask

    with running_agent(place, HARDWARE) as agent:
        endpoint = socket_endpoint(agent.state_dir / "agent.sock")
        job = "01jd0000000000000000000000"
        spec = {"name": "once", "command": ["bash", "-c", f"echo begun >> {place}/begun"]}
        for _ in range(3):
            ask(endpoint, "/v1/jobs", schema="esnode.job/", order={"job": job, "spec": spec})
        wait_for(agent, job, "succeeded")
        ask(endpoint, "/v1/jobs", schema="esnode.job/", order={"job": job, "spec": spec})
        other = {**spec, "name": "other"}
        with pytest.raises(AgentRefused, match="another spec"):
            ask(endpoint, "/v1/jobs", schema="esnode.job/", order={"job": job, "spec": other})

    assert (place / "begun").read_text() == "begun\n"


def test_job_output_is_bounded_by_rotation(place):
    with running_agent(place, HARDWARE) as agent:
        job = submit(
            agent, "head -c 50000000 /dev/zero | tr '\\0' x", "logs: {size: 1MiB, files: 2}"
        )
        wait_for(agent, job, "succeeded", seconds=30)

        kept = sum(path.stat().st_size for path in folder_of(agent, job).glob("output.log*"))

    assert 0 < kept <= 2 << 20
    document = json.loads((folder_of(agent, job) / "state.json").read_text())
    assert document["output_bytes_total"] == 50_000_000


def test_missing_command_fails_the_job_with_a_reason(place):
    with running_agent(place, HARDWARE) as agent:
        (place / "bad.yaml").write_text("name: bad\ncommand: [/nowhere/program]\n")
        assert "is not installed" in job_command(agent, "submit", str(place / "bad.yaml"), code=1)
        job_command(agent, "submit", "--force", "--wait", str(place / "bad.yaml"), code=1)

        assert "/nowhere/program: No such file" in job_command(agent, "show", "bad")
        assert "cannot start: No such file" in job_command(agent, "list", "--all")
        assert "/nowhere" not in str(agent.get("/v1/cluster/events").json())


def test_job_commands_are_not_accepted_over_tcp(place):
    from tests.support.harness.agent.agents import ask

    with running_agent(place, HARDWARE) as agent:
        assert ask(agent.port, "/v1/jobs", method="POST").status in (404, 405)


def test_torn_journal_loses_only_unacknowledged_requests(place):
    with running_agent(place, HARDWARE) as agent:
        job = submit(agent, "sleep 600")
        wait_for(agent, job, "running")
        agent.end(signal.SIGKILL)
    journal = place / "agent-state" / "jobs" / "journal.log"
    journal.write_bytes(journal.read_bytes() + b"\0\0\1")

    with running_agent(place, HARDWARE) as agent:
        wait_for(agent, job, "running", seconds=30)

        assert agent.events("jobs_note")
        job_command(agent, "cancel", job)
        wait_for(agent, job, *ENDED)


def test_unowned_job_processes_are_killed_before_new_jobs_start(place):
    with running_agent(place, HARDWARE) as agent:
        job = submit(agent, "sleep 600")
        wait_for(agent, job, "running")
        pid = main_pid(agent, job)
        agent.end(signal.SIGKILL)
    (place / "agent-state" / "jobs" / "journal.log").unlink()

    with running_agent(place, HARDWARE) as agent:
        wait_until(lambda: not is_alive(pid), seconds=30, why="the end of a job without a right")
        wait_until(lambda: agent.events("jobs_note"), seconds=30, why="a line about it")
        assert jobs(agent) == {}
        assert state(agent, submit(agent, "sleep 600")) in ("queued", "starting", "running")
