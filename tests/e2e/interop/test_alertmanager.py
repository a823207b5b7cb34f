"""Policy alerts fire and resolve in a real Alertmanager."""

import shutil
import signal
import subprocess

import httpx
import psutil
import pytest

from tests.support.builders.profiles import BUSY, policy
from tests.support.harness.agents import wait_until
from tests.support.harness.policy_agents import apply, esnode, policy_agent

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
