"""A real agent that caps its GPUs through a real helper process."""

import json
import socket
import subprocess
from contextlib import contextmanager

import pytest

from tests.support.harness.agent.agents import (
    clean_environment,
    esnode_command,
    run_esnode,
    running_agent,
    wait_until,
)

pytestmark = pytest.mark.process


@contextmanager
def helper(folder, environment):
    """Start the helper as systemd does, with its listening socket as descriptor 3."""
    (folder / "helper.sock").unlink(missing_ok=True)
    activate = ("sh", "-c", 'LISTEN_PID=$$ LISTEN_FDS=1 exec "$@" 3<&0', "sh")
    with socket.create_server(str(folder / "helper.sock"), family=socket.AF_UNIX) as listener:
        process = subprocess.Popen(
            [*activate, *esnode_command("power-helper", f"--journal-dir={folder}")],
            stdin=listener,
            env=clean_environment(folder, **environment),
        )
    try:
        yield process
    finally:
        process.kill()
        process.wait()


@pytest.mark.slow
def test_the_gate_is_open_only_while_the_helper_confirms_the_cap(tmp_path):
    environment = {
        "ESNODE_STATE_DIR": str(tmp_path / "agent-state"),
        "ESNODE_POWER_HELPER_SOCKET": str(tmp_path / "helper.sock"),
        "ESNODE_HARDWARE": "simulated:h100x2",
    }

    def esnode(words, code=0):
        done = run_esnode(tmp_path, *words.split(), timeout_seconds=90, **environment)
        assert done.returncode == code, done.stderr
        return done.stderr if code else done.stdout

    def wait_for_closed_gate():
        wait_until(lambda: agent.value("esnode_power_gate_open") == 0, seconds=30, why="gate")

    esnode("cluster init lab --name n1")
    with running_agent(tmp_path, "--cluster-bind=127.0.0.1:0", **environment) as agent:
        assert "only 1 of 2 nodes" in esnode("power budget set r01 2kW --yes --min-nodes 2", 1)
        esnode("power budget set r01 2kW --yes --wait 1s", 1)
        assert "cannot connect to the power helper" in esnode("power gate --timeout 1s", 1)

        with helper(tmp_path, environment):
            esnode("power gate")
            esnode("release")
            wait_for_closed_gate()
            esnode("release --resume")
            esnode("power gate")
        wait_for_closed_gate()

        lower = "power budget set r01 1.8kW --yes --if-changed --json --wait 0s"
        assert [json.loads(esnode(lower))["accepted"] for _ in range(2)] == [True, False]
        with helper(tmp_path, environment):
            esnode("power gate")
            wait_until(
                lambda: (agent.value("esnode_power_cap_watts") or 2000) < 1800,
                seconds=30,
                why="the new helper lowers the cap",
            )


def test_the_helper_needs_socket_activation(tmp_path):
    done = run_esnode(tmp_path, "power-helper")

    assert done.returncode == 2
    assert "esnode-power.socket" in done.stderr
