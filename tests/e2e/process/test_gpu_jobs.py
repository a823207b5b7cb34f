"""A real agent attributes each GPU to the pod or job that holds it."""

from pathlib import Path

import pytest

from tests.support.builders.host_trees import write_tree
from tests.support.fakes.kubelets import answering, container, kubelet, pod, silent
from tests.support.harness.agent.agents import running_agent, wait_until

pytestmark = pytest.mark.process

PODS = pod("team-a", "llama-0", container("vllm", {"nvidia.com/gpu": ["nvidia0", "nvidia1"]}))
EIGHT = "--hardware=simulated:h100x8"


def test_pods_and_jobs_are_attributed_to_their_gpus(tmp_path: Path) -> None:
    jobs = write_tree(tmp_path / "jobs", {"2": "4711\n"})
    with (
        kubelet(tmp_path, answering(PODS)) as path,
        running_agent(
            tmp_path, EIGHT, f"--kubelet-socket={path}", f"--gpu-job-mapping-dir={jobs}"
        ) as agent,
    ):
        wait_until(
            lambda: len(agent.samples("esnode_gpu_job_info")) == 3, seconds=20, why="three GPUs"
        )
        wait_until(
            lambda: len(agent.samples("esnode_gpu_power_watts")) == 8, seconds=30, why="readings"
        )
        uuids = {_label(labels, "uuid") for labels in agent.samples("esnode_gpu_info")}
        found = {
            (_label(labels, "uuid") in uuids, _label(labels, "pod"), _label(labels, "job_id"))
            for labels in agent.samples("esnode_gpu_job_info")
        }

    assert found == {(True, "llama-0", ""), (True, "", "4711")}


def test_hung_kubelet_blocks_nothing(tmp_path: Path) -> None:
    with (
        kubelet(tmp_path, silent) as path,
        running_agent(
            tmp_path, EIGHT, f"--kubelet-socket={path}", "--collect-deadline=200ms"
        ) as agent,
    ):
        wait_until(
            lambda: (
                'collector="kubelet"' in str(agent.samples("esnode_agent_collector_errors_total"))
            ),
            seconds=20,
            why="the kubelet was asked",
        )
        wait_until(lambda: len(agent.samples("esnode_gpu_up")) == 8, seconds=20, why="all GPUs")

        assert agent.samples("esnode_gpu_job_info") == {}


def _label(labels: str, name: str) -> str:
    return labels.partition(f'{name}="')[2].partition('"')[0]
