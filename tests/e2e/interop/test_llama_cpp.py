"""An agent beside a real llama.cpp server, whose process holds a simulated GPU."""

import json
import os
import shutil
import subprocess
from contextlib import ExitStack, contextmanager

import httpx
import psutil
import pytest

from tests.support.builders.gguf_models import write_tiny_model
from tests.support.harness.agent.agents import running_agent, wait_until
from tests.support.harness.jobs.job_agents import end_all, job_command, jobs, wait_for
from tests.support.harness.power.power_racks import NAMES, PowerRack

SERVER = shutil.which("llama-server")
pytestmark = [
    pytest.mark.process,
    pytest.mark.peers,
    pytest.mark.slow,
    pytest.mark.skipif(
        SERVER is None, reason="llama-server (conda-forge: llama.cpp) is not in PATH"
    ),
]


@contextmanager
def llama_server(folder):
    model = write_tiny_model(folder / "tiny.gguf")
    command = [SERVER, "-m", model, "--host", "127.0.0.1", "--port", "0", "--metrics", "-t", "1"]
    with (
        (folder / "llama.log").open("w") as log,
        subprocess.Popen(command, stdout=log, stderr=log) as process,
    ):
        try:
            sockets = psutil.Process(process.pid).net_connections
            wait_until(sockets, seconds=60, why="the server's port")
            url = f"http://127.0.0.1:{sockets()[0].laddr.port}"
            with httpx.Client(base_url=url, timeout=60, trust_env=False) as client:
                wait_until(lambda: client.get("/health").is_success, seconds=60, why="the model")
                yield process.pid, url, client
        finally:
            process.kill()


def test_only_the_servers_gpu_keeps_a_reserve_and_its_latency_is_reported(tmp_path):
    with ExitStack() as stack:
        pid, url, client = stack.enter_context(llama_server(tmp_path))
        flags = "--enable-app=true", f"--app-metrics-url={url}/metrics", "--scrape-interval=1s"
        rack = PowerRack(tmp_path, stack, NAMES[:1], flags)
        rack.form()
        rack.create_budget(shared_ratio=0.3)
        path = f"--path={rack.machine_path(NAMES[0])}"
        for gpu, ratio, owner in ((0, 1.0, os.getpid()), (1, 0.01, pid)):
            rack.run(
                "simulated", "load", str(gpu), str(ratio), path, f"--pid={owner}", "--past-gate"
            )

        def is_reserved():
            training, server = rack.power(NAMES[0])["devices"]
            busy_watts = training["limit_watts"]
            is_kept = max(270, busy_watts - 20) <= server["limit_watts"] <= busy_watts + 20
            return is_kept and server["serving_reserve"] and not training["serving_reserve"]

        def has_latency():
            request = {"prompt": "hello", "n_predict": 8, "grammar": "root ::= [a-z]{8}"}
            client.post("/completion", json=request).raise_for_status()
            rows = json.loads(rack.run("report", "--json"))["rows"]
            return any(row["next_token_seconds"] for row in rows)

        wait_until(is_reserved, seconds=90, why="the reserve")
        assert f"for the inference server at {url}/metrics" in " ".join(
            rack.run("power", "explain", NAMES[0]).split()
        )
        wait_until(has_latency, seconds=90, why="the server's latency")
        assert rack.check_budget().violation_count == 0


@pytest.mark.parametrize(
    "start",
    ["exec {} --api-key k1,k2", "exec {} --api-key-file keys", "LLAMA_API_KEY=$(cat keys) exec {}"],
)
def test_server_with_an_api_key_reports_its_tokens_and_drains(tmp_path, start):
    model = write_tiny_model(tmp_path / "tiny.gguf")
    (tmp_path / "keys").write_text("k1\n")
    server = f"{SERVER} -m {model} --host 127.0.0.1 --port $ESNODE_JOB_PORT --metrics -t 1"
    spec = {
        "name": "llama",
        "command": ["sh", "-c", start.format(server)],
        "workdir": str(tmp_path),
        "adapter": "engine",
        "engine": {"kind": "llama.cpp", "url": "http://127.0.0.1:$ESNODE_JOB_PORT"},
    }
    (tmp_path / "job.json").write_text(json.dumps(spec))
    with ExitStack() as stack:
        stack.callback(end_all, tmp_path / "agent-state")
        agent = stack.enter_context(running_agent(tmp_path, "--hardware=simulated:h100x1"))
        job = json.loads(job_command(agent, "submit", "--json", str(tmp_path / "job.json")))["id"]
        ready = f"/v1/jobs/{job}/ready"
        wait_until(lambda: agent.get(ready).status == 200, seconds=60, why="the model")
        url = "http://" + json.loads(job_command(agent, "show", "--json", job))["address"]
        assert httpx.get(f"{url}/metrics", trust_env=False).status_code == 401

        def has_tokens():
            request = {"prompt": "hello", "n_predict": 8, "grammar": "root ::= [a-z]{8}"}
            key = {"Authorization": "Bearer k1"}
            httpx.post(f"{url}/completion", json=request, headers=key, timeout=60, trust_env=False)
            return jobs(agent)[job]["tokens"]

        wait_until(has_tokens, seconds=90, why="the job's tokens")
        job_command(agent, "stop", job)
        wait_for(agent, job, "stopped", seconds=60)  # the drain's timeout is 300 s
