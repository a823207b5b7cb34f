"""Alerts reach a real ntfy server, and a receiver that fails is noticed."""

import json
import os
import re
import shutil
import subprocess
import threading
from contextlib import ExitStack, suppress

import httpx
import psutil
import pytest

from tests.support.fakes.chat_services import chat_services
from tests.support.harness.agent.agents import run_esnode, wait_until
from tests.support.harness.control.policy_agents import esnode, policy_agent
from tests.support.harness.power.power_racks import PowerRack

pytestmark = [pytest.mark.process, pytest.mark.peers]


@pytest.fixture
def topic(tmp_path):
    """Yield the URL of a topic, which does not reveal that the server is ntfy."""
    if (program := shutil.which("ntfy")) is None:
        pytest.skip("ntfy is not installed")
    command = [program, "serve", f"--config={os.devnull}", "--listen-http=127.0.0.1:0"]
    with subprocess.Popen(command, cwd=tmp_path) as process:
        try:
            sockets = psutil.Process(process.pid).net_connections
            wait_until(lambda: sockets("tcp4"), seconds=60, why="ntfy listens")
            yield f"http://127.0.0.1:{sockets('tcp4')[0].laddr.port}/hunter2"
        finally:
            process.kill()


@pytest.fixture
def messages(topic):
    """Return the readable messages, as they arrive. Polling would use up ntfy's rate limit."""
    received = []

    def subscribe():
        url = f"{topic}/json?since=all"
        stream = httpx.stream("GET", url, trust_env=False, timeout=None)
        with suppress(httpx.TransportError), stream as response:
            for message in map(json.loads, response.iter_lines()):
                if "title" in message:
                    received.append(message)

    threading.Thread(target=subscribe, daemon=True).start()
    return received


def test_a_test_alert_prints_each_answer(tmp_path, topic, messages):
    with chat_services() as chat:
        chat.refusals = [(404, {})]
        urls = f"--alert-webhook-url={topic},{chat.url('discord')}"
        with policy_agent(tmp_path, urls) as agent:
            text = esnode(agent, "cluster", "alerts", "--test", code=1)
            assert "(ntfy): accepted, HTTP 200\n  Append #ntfy" in text
            assert "(discord): FAILED, HTTP 404\n  Cannot POST" in text
            assert "hunter2" not in text
            wait_until(lambda: messages, seconds=60, why="ntfy shows the alert")
            (message,) = messages
            assert "test alert from esnode" in message["message"]

            def kinds():
                return [condition["kind"] for condition in agent.status()["conditions"]]

            wait_until(lambda: "alert_undelivered" in kinds(), seconds=60, why="the warning")
            assert "hunter2" not in json.dumps(agent.status())
            esnode(agent, "cluster", "alerts", "--test")
            wait_until(lambda: "alert_undelivered" not in kinds(), seconds=60, why="it ends")


@pytest.mark.slow
def test_forty_gpus_fail_at_once(tmp_path, topic, messages):
    with ExitStack() as stack:
        chat = stack.enter_context(chat_services())
        chat.refusals = [(401, {})] * 1000
        flags = (f"--alert-webhook-url={topic},{chat.url('slack')}", "--cluster-alerts=on")
        names = [f"gpu-0{number}" for number in range(1, 6)]
        rack = PowerRack(tmp_path, stack, names, (*flags, "--hardware=simulated:h100x8"))
        rack.form()
        for name in rack.names:
            for index in range(8):
                path = f"--path={rack.machine_path(name)}"
                run_esnode(tmp_path, "simulated", "fault", str(index), "lost", path)

        def text():
            return "\n".join(message["message"] for message in messages)

        def gpus_shown():
            return set(re.findall(r"\[critical, firing\] .*Xid 79.*(GPU-[\w-]+)", text()))

        wait_until(lambda: len(gpus_shown()) == 40, seconds=240, why="ntfy shows all GPUs")
        assert not any("attachment" in message for message in messages)
        wait_until(lambda: "Cannot deliver alerts" in text(), seconds=240, why="the other URL")
        for agent in rack.agents.values():
            warnings = agent.get("/v1/cluster").json()["warnings"]
            assert "alert-undelivered" in [warning["code"] for warning in warnings]
