"""A real agent stops a job in order: drain, checkpoint, stop signal, kill."""

import json
import signal
import socket
import time

import pytest

from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until
from tests.support.harness.jobs.job_agents import (
    end_all,
    is_alive,
    job_command,
    jobs,
    main_pid,
    output,
    state,
    submit,
    wait_for,
)
from tests.support.harness.third_party.peer_processes import free_port

pytestmark = pytest.mark.process

HARDWARE = "--hardware=simulated:h100x2"

SERVER = """
import http.server, os, pathlib, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        count = pathlib.Path(sys.argv[2]).read_text()
        running = f'vllm:num_requests_running{{model_name="m"}} {count}\\n'
        running += 'vllm:generation_tokens_total{model_name="m"} 7\\n'
        body = (running + 'vllm:num_requests_waiting{model_name="m"} 0\\n').encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def log_message(self, *words):
        pass
http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
"""

SAVER = """
trap 'sleep 0.5; echo $n > saved; touch checkpoint_ready' USR1
trap 'exit 0' TERM
n=$(cat saved 2>/dev/null || echo 0)
echo from $n
while true; do n=$((n+1)); echo step $n; sleep 0.1; done
"""


@pytest.fixture
def place(tmp_path):
    yield tmp_path
    end_all(tmp_path / "agent-state")


def test_model_server_stops_only_after_requests_drain(place):
    port = free_port()
    (place / "server.py").write_text(SERVER)
    (place / "running").write_text("3")
    spec = (
        f"name: engine\ncommand: [python3, {place}/server.py, '{port}', {place}/running]\n"
        f"adapter: engine\nengine: {{kind: vllm, url: 'http://127.0.0.1:{port}'}}\n"
    )
    with running_agent(place, HARDWARE) as agent:
        (place / "engine.yaml").write_text(spec)
        job = json.loads(job_command(agent, "submit", "--json", str(place / "engine.yaml")))["id"]
        wait_for(agent, job, "running")
        wait_until(
            lambda: agent.get("/v1/jobs/engine/ready").status == 200, seconds=30, why="it answers"
        )

        job_command(agent, "stop", job)
        wait_for(agent, job, "draining")
        assert agent.get(f"/v1/jobs/{job}/ready").status == 503
        time.sleep(3)
        assert state(agent, job) == "draining"
        (place / "running").write_text("0")

        wait_for(agent, job, "stopped", seconds=30)


def test_model_server_on_its_own_port_is_probed_scraped_and_drained(place):
    (place / "server.py").write_text(SERVER)
    (place / "running").write_text("3")
    line = f"exec python3 {place}/server.py $ESNODE_JOB_PORT {place}/running"
    (place / "engine.yaml").write_text(
        f"name: engine\ncommand: [sh, -c, '{line}']\nadapter: engine\n"
        "engine:\n  kind: vllm\n  url: http://127.0.0.1:$ESNODE_JOB_PORT\n"
    )
    with running_agent(place, HARDWARE) as agent:
        job = json.loads(job_command(agent, "submit", "--json", str(place / "engine.yaml")))["id"]
        wait_until(
            lambda: agent.get("/v1/jobs/engine/ready").status == 200, seconds=30, why="it answers"
        )
        wait_until(lambda: jobs(agent)[job]["models"] == ["m"], seconds=60, why="it is scraped")
        address = json.loads(job_command(agent, "show", "--json", job))["address"]
        assert address in job_command(agent, "show", job)
        assert address in job_command(agent, "show", job)
        socket.create_connection(("127.0.0.1", int(address.rpartition(":")[2]))).close()

        job_command(agent, "stop", job)
        wait_for(agent, job, "draining")
        (place / "running").write_text("0")

        wait_for(agent, job, "stopped", seconds=30)
        assert json.loads(job_command(agent, "show", "--json", job))["address"] is None


def test_job_is_stopped_after_checkpoint_and_resumes_from_it(place):
    more = "checkpoint: {class: app}"
    with running_agent(place, HARDWARE) as agent:
        job = submit(agent, SAVER, more)
        wait_for(agent, job, "running")
        first = main_pid(agent, job)
        wait_until(lambda: "step 4" in output(agent, job), seconds=30, why="some progress")

        job_command(agent, "stop", "--requeue", job)
        wait_until(
            lambda: jobs(agent)[job]["attempt"] == 2 and state(agent, job) == "running",
            seconds=30,
            why="its second run",
        )
        saved = int((agent.state_dir / "jobs" / job / "work" / "saved").read_text())
        wait_until(
            lambda: f"from {saved}" in job_command(agent, "logs", job, "--tail=all"),
            seconds=30,
            why="its own word",
        )

    assert saved > 3
    assert not is_alive(first)


def test_checkpoint_timeout_stops_the_job_and_reports_lost_progress(place):
    more = "checkpoint: {class: app, timeout: 1s}"
    with running_agent(place, HARDWARE) as agent:
        job = submit(agent, "trap : USR1; sleep 600", more)
        wait_for(agent, job, "running")

        job_command(agent, "stop", job)

        wait_for(agent, job, "stopped", seconds=30)
        assert "progress lost: the job wrote no checkpoint" in jobs(agent)[job]["reason"]


def test_a_cancel_does_not_wait_for_a_drain_or_a_save(place):
    with running_agent(place, HARDWARE) as agent:
        job = submit(agent, "trap : USR1; sleep 600", "checkpoint: {class: app, timeout: 600s}")
        wait_for(agent, job, "running")
        job_command(agent, "stop", "--no-wait", job)
        wait_for(agent, job, "saving")

        job_command(agent, "cancel", job)

        wait_for(agent, job, "stopped", seconds=30)


def test_job_show_names_a_cancellation_once(place):
    with running_agent(place, HARDWARE) as agent:
        job = submit(agent, "sleep 600")
        wait_for(agent, job, "running")
        job_command(agent, "cancel", job)
        wait_for(agent, job, "stopped", seconds=30)

        shown = job_command(agent, "show", job)

    (state,) = (line for line in shown.splitlines() if line.strip().lower().startswith("state"))
    assert state.count("cancelled") == 1, shown


def test_stop_interrupted_by_agent_crash_is_finished_after_restart(place):
    with running_agent(place, HARDWARE) as agent:
        job = submit(agent, "trap '' TERM; sleep 600; sleep 600", "stop: {grace: 3s}")
        wait_for(agent, job, "running")
        pid = main_pid(agent, job)
        job_command(agent, "stop", job)
        agent.end(signal.SIGKILL)

    with running_agent(place, HARDWARE) as agent:
        wait_for(agent, job, "stopped", seconds=30)

    assert not is_alive(pid)


@pytest.mark.slow
def test_restartable_job_is_preempted_and_resumes_later(place):
    low = "devices: {gpu: 2}\npriority: 2\npreemptible: true\nidempotent: true\n"
    modes = ("--control-preemption=enforce", "--control-settle=1s")
    with running_agent(place, HARDWARE, *modes) as agent:
        victim = submit(agent, "sleep 600", low)
        wait_for(agent, victim, "running")

        high = submit(agent, "sleep 4", "devices: {gpu: 1}\npriority: 8\n")
        wait_for(agent, high, "running", seconds=25)
        assert state(agent, victim) == "queued"
        assert "preempted for work" in str(jobs(agent)[victim]["reason"])

        wait_for(agent, high, "succeeded")
        wait_for(agent, victim, "running")
        assert jobs(agent)[victim]["requeues"] == 1
        output = run_esnode(place, f"--state-dir={agent.state_dir}", "why", victim).stdout

    for part in (
        "before  act-1  preemption: preempt work",
        "after  act-1  preemption: done",
        "is queued",
        "was scheduled",
        "priority of work 8",
        "requeued, to restart within 2.0 h",
        "by rule make-room",
    ):
        assert part in output


def test_observe_mode_does_not_preempt(place):
    low = "devices: {gpu: 2}\npriority: 2\npreemptible: true\nidempotent: true\n"
    with running_agent(place, HARDWARE) as agent:
        victim = submit(agent, "sleep 600", low)
        wait_for(agent, victim, "running")

        high = submit(agent, "sleep 4", "devices: {gpu: 1}\npriority: 8\n")
        wait_until(
            lambda: "would preempt work" in job_command(agent, "explain", high),
            seconds=30,
            why="its reason",
        )

        assert state(agent, victim) == "running"
