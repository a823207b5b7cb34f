"""A real agent reports GPUs that start slowly, hang, or lose PCIe lanes.

A queued job waits until the GPUs are ready.
"""

import pytest

from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until
from tests.support.harness.hardware.nvml_agents import agent_over, wait_for_ups

pytestmark = [pytest.mark.process, pytest.mark.slow]

ON_LOOPBACK = "--cluster-bind=127.0.0.1:0"


def output(agent, *words):
    done = run_esnode(agent.state_dir.parent, f"--state-dir={agent.state_dir}", *words)
    return " ".join((done.stdout + done.stderr).split())


def test_queued_job_waits_for_the_fabric_after_a_slow_start_of_nvml(tmp_path):
    library = NvmlLibrary(tmp_path)
    library.change({"gpu.fabric_state": 2})
    started = tmp_path / "started"
    with agent_over(library, tmp_path) as agent:
        wait_for_ups(agent, True, True)
        output(agent, "job", "submit", "--name=early", "--gpus=1", "--", "touch", str(started))

    library.change({"delay.nvmlInit_v2": 3})
    with running_agent(tmp_path, "--gpu-detail-interval=5m", **library.environment) as agent:
        wait_until(
            lambda: started.exists() or "Fabric Manager" in output(agent, "job", "show", "early"),
            seconds=30,
            why="the fabric's state is read",
        )
    assert not started.exists()

    library.change({"gpu.fabric_state": 3})
    with agent_over(library, tmp_path):
        wait_until(started.exists, seconds=30, why="the job starts")


def test_alerts_name_a_hung_gpu(tmp_path):
    library = NvmlLibrary(tmp_path)
    with agent_over(library, tmp_path, ON_LOOPBACK) as agent:
        output(agent, "cluster", "init", "lab", "--name=n1")
        wait_for_ups(agent, True, True)
        library.hang(1)

        def has_stalled_discovery():
            return max(agent.samples("esnode_agent_collector_stalled_seconds").values()) > 8

        wait_until(has_stalled_discovery, seconds=60, why="the next discovery")

        assert "gpu collector has stalled for GPU 1" in output(agent, "cluster", "alerts")


@pytest.mark.slow
def test_alerts_and_why_name_a_link_that_got_worse_during_a_restart(tmp_path):
    library = NvmlLibrary(tmp_path)
    with agent_over(library, tmp_path) as agent:
        levels = agent.state_dir / "hardware-levels.json"
        wait_until(lambda: "PCIe" in levels.read_text(), seconds=30, why="the links are known")
    library.change({"utilization_gpu": 100, "pcie_link_width": 8}, gpu=0)
    library.change({"pcie_link_generation": 1}, gpu=1)

    with running_agent(tmp_path, ON_LOOPBACK, **library.environment) as agent:
        output(agent, "cluster", "init", "lab", "--name=n1")
        wait_until(
            lambda: "lanes" in str(agent.status()["conditions"]), seconds=120, why="a minute"
        )

        alerts = output(agent, "cluster", "alerts")
        assert "GPU 0: the PCIe link fell from 16 lanes to 8" in alerts
        assert "GPU 1" not in alerts
        assert "16 lanes to 8" in output(agent, "why", "GPU 0")
