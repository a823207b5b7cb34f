"""A real agent resolves pods through the kubelet alone, and a hung kubelet delays no scrape."""

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.fakes.kubelets import answering, container, kubelet, pod, silent
from tests.support.fakes.nvml_library.library import NvmlLibrary, uuid_of
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.hardware.nvml_agents import agent_over, source, wait_for_ups

pytestmark = pytest.mark.process


@pytest.fixture
def api_server() -> Iterator[socket.socket]:
    """Yield a listener that never accepts, so that any connection stays in its backlog."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        yield listener


def test_pods_are_resolved_without_contacting_the_api_server(
    tmp_path: Path, api_server: socket.socket
) -> None:
    library = NvmlLibrary(tmp_path)
    of_gpu = pod("team-a", "llama-0", container("main", {"nvidia.com/gpu": [uuid_of(1)]}))
    host, port = api_server.getsockname()
    environment = {"KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": str(port)}

    with (
        kubelet(tmp_path, answering(of_gpu)) as path,
        agent_over(library, tmp_path, f"--kubelet-socket={path}", **environment) as agent,
    ):
        wait_until(lambda: agent.samples("esnode_gpu_job_info"), seconds=30, why="the pod")

        (labels,) = agent.samples("esnode_gpu_job_info")
        assert 'pod="llama-0"' in labels
        assert uuid_of(1) in labels
    with pytest.raises(BlockingIOError):
        api_server.accept()


def test_hung_kubelet_does_not_delay_scrapes(tmp_path: Path) -> None:
    library = NvmlLibrary(tmp_path)

    with (
        kubelet(tmp_path, silent) as path,
        agent_over(library, tmp_path, f"--kubelet-socket={path}") as agent,
    ):
        wait_for_ups(agent, True, True)
        wait_until(
            lambda: source(agent, "kubelet")["state"] == "failed", seconds=30, why="it is said"
        )

        for _ in range(20):
            answer = agent.get("/metrics")
            assert (answer.status, "esnode_gpu_power_watts{" in answer.text) == (200, True)
        assert not agent.samples("esnode_gpu_job_info")
