"""Policy alerts fire and resolve in a real Alertmanager."""

import json
import shutil
import signal
import subprocess
import threading
import time
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer

import httpx
import psutil
import pytest

from esnode.agent.alerts.sender import ROUND_SECONDS
from tests.support.builders.profiles import BUSY, policy
from tests.support.harness.agent.agents import run_esnode, slowness, wait_until
from tests.support.harness.control.policy_agents import apply, esnode, policy_agent
from tests.support.harness.power.power_racks import PowerRack

pytestmark = [pytest.mark.process, pytest.mark.peers]


@pytest.fixture
def alertmanager(tmp_path):
    program = shutil.which("prometheus-alertmanager") or shutil.which("alertmanager")
    if program is None:
        pytest.skip("Alertmanager is not installed")
    config = tmp_path / "alertmanager.yml"
    config.write_text("route: {receiver: none}\nreceivers: [{name: none}]\n")
    command = [
        program, f"--config.file={config}", f"--storage.path={tmp_path}/alerts",
        "--web.listen-address=127.0.0.1:0", "--cluster.listen-address=",
    ]  # fmt: skip
    with subprocess.Popen(command) as process:
        try:
            sockets = psutil.Process(process.pid).net_connections
            wait_until(lambda: sockets("tcp4"), seconds=60, why="Alertmanager listens")
            yield f"http://user:hunter2@127.0.0.1:{sockets('tcp4')[0].laddr.port}"
        finally:
            process.kill()


@pytest.mark.slow
def test_an_alert_fires_in_monitor_mode_and_resolves_after_a_crash(tmp_path, alertmanager):
    def active():
        return httpx.get(f"{alertmanager}/api/v2/alerts", trust_env=False).json()

    flags = (f"--alertmanager-url={alertmanager}", "--enforcement-mode=monitor")
    with policy_agent(tmp_path, *flags) as agent:
        esnode(agent, "simulated", "load", 1, 1)
        apply(agent, policy(BUSY, "alert", name="busy", message='82°C "hot"', channel="ops"))
        wait_until(active, seconds=60, why="the alert")
        (alert,) = active()
        assert alert["labels"].items() >= {("alertname", "busy"), ("channel", "ops")}
        assert alert["annotations"]["summary"] == '82°C "hot"'
        assert "hunter2" not in str(agent.events()) + esnode(agent, "policy", "status")
        agent.end(signal.SIGKILL)
    esnode(agent, "simulated", "load", 1, 0)
    with policy_agent(tmp_path, *flags):
        wait_until(lambda: not active(), seconds=60, why="the alert resolves")


@pytest.fixture
def webhook():
    """Yield a URL, and the list of alerts that were posted to it."""
    received = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            received.extend(json.loads(body)["alerts"])
            self.send_response(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/hook", received
        server.shutdown()


@pytest.mark.slow
def test_death_of_the_sender_is_announced_once_and_so_is_its_return(
    tmp_path, alertmanager, webhook
):
    url, received = webhook
    flags = (
        f"--alertmanager-url={alertmanager}",
        f"--alert-webhook-url={url}",
        "--cluster-alerts=on",
    )

    def senders():
        live = {name: agent for name, agent in rack.agents.items() if agent.process.poll() is None}
        receivers = {name: agent.status()["alert_receivers"] for name, agent in live.items()}
        return [name for name, rows in receivers.items() if any(row["is_sender"] for row in rows)]

    def statuses(code):
        return [one["status"] for one in received if one["labels"]["alertname"] == code]

    def active():
        alerts = httpx.get(f"{alertmanager}/api/v2/alerts", trust_env=False).json()
        return [(one["labels"]["alertname"], one["labels"].get("node")) for one in alerts]

    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, flags=flags)
        rack.form()
        wait_until(lambda: len(senders()) == 1, seconds=90, why="one node sends")
        (sender,) = senders()
        other = next(name for name in rack.names if name != sender)
        run_esnode(
            tmp_path, "simulated", "fault", "0", "lost", f"--path={rack.machine_path(other)}"
        )
        wait_until(lambda: received, seconds=120, why="the fault is announced")
        code = received[0]["labels"]["alertname"]
        time.sleep(2 * ROUND_SECONDS * slowness())  # an earlier death may repeat the alert

        rack.agents[sender].end(signal.SIGKILL)
        wait_until(lambda: statuses("node-failed"), seconds=180, why="the death is announced")
        wait_until(
            lambda: ("node-failed", sender) in active(), seconds=60, why="Alertmanager knows"
        )
        rack.start(sender)
        wait_until(
            lambda: len(statuses("node-failed")) > 1, seconds=180, why="the return is announced"
        )
        wait_until(
            lambda: ("node-failed", sender) not in active(), seconds=60, why="it is resolved"
        )

        assert statuses("node-failed") == ["firing", "resolved"]
        assert statuses(code) == ["firing"]
        assert (code, other) in active()
        assert "hunter2" not in str([agent.status() for agent in rack.agents.values()])
