"""The agent learns which pod or job has each GPU from the kubelet, or from files that a scheduler
writes.
"""

import ctypes
import os
from pathlib import Path

import pytest

from esnode.drivers.pod_resources import KubeletError, parse_pod_resources
from esnode.model.readings.work import Allocation
from esnode.telemetry.collectors.allocations import JobFilesCollector, KubeletCollector
from esnode.telemetry.collectors.base import CollectFailed, CollectUnavailable
from tests.support.builders.host_trees import write_tree
from tests.support.fakes.kubelets import (
    Behaviour,
    answering,
    claim,
    container,
    kubelet,
    pod,
    silent,
)


def ask(path: str, *, deadline_seconds: float = 20.0) -> tuple[Allocation, ...]:
    return KubeletCollector(path, deadline_seconds=deadline_seconds).read().allocations


def given(device: str, name: str, of: str = "main", namespace: str = "team-a") -> Allocation:
    return Allocation(device=device, kind="kubernetes", namespace=namespace, pod=name, container=of)


def test_the_kubelet_says_which_pod_has_which_gpu(tmp_path: Path) -> None:
    answer = pod(
        "team-a",
        "llama-0",
        container("main", {"nvidia.com/gpu": ["GPU-1", "GPU-2"], "cpu": ["0"]}),
        container("sidecar", {"mellanox.com/rdma": ["mlx5_0"]}),
    ) + pod("team-b", "web", container("main", {}))

    with kubelet(tmp_path, answering(answer)) as path:
        assert ask(path) == (given("GPU-1", "llama-0"), given("GPU-2", "llama-0"))


def test_every_pod_that_shares_a_gpu_is_listed(tmp_path: Path) -> None:
    answer = b"".join(
        pod("team-a", f"p{n}", container("main", {"nvidia.com/gpu.shared": [f"GPU-1::{n}"]}))
        for n in range(3)
    )

    with kubelet(tmp_path, answering(answer)) as path:
        assert [(one.pod, one.device) for one in ask(path)] == [
            ("p0", "GPU-1::0"), ("p1", "GPU-1::1"), ("p2", "GPU-1::2"),
        ]  # fmt: skip


def test_a_gpu_that_came_by_a_resource_claim_is_found() -> None:
    extra = claim("gpu.nvidia.com", "gpu-3") + claim("nic.example.com", "gpu-9")

    found = parse_pod_resources(pod("team-a", "p", container("main", {}, extra)))

    assert found == (given("gpu-3", "p"),)


def test_a_response_above_4_mib_is_accepted(tmp_path: Path) -> None:
    devices = [f"0000:{number:08x}:00.0" for number in range(300_000)]
    answer = pod("x", "many", container("a", {"x.com/vf": devices}))
    answer += pod("team-a", "llama-0", container("main", {"nvidia.com/gpu": ["GPU-1"]}))
    assert len(answer) > 4 << 20

    with kubelet(tmp_path, answering(answer)) as path:
        assert ask(path) == (given("GPU-1", "llama-0"),)


@pytest.mark.parametrize(
    ("behave", "reason"),
    [
        pytest.param(silent, "no answer within 0.2 s", id="hangs"),
        pytest.param(
            answering(b"", status="8", expected_text="rate%20limited\n"),
            "request refused: gRPC status 8 rate limited",
            id="refuses",
        ),
        pytest.param(answering(b"\x0a\x7fshort"), "the response is truncated", id="damaged"),
    ],
)
def test_unresponsive_kubelet_gives_one_line_error(
    tmp_path: Path, behave: Behaviour, reason: str
) -> None:
    with kubelet(tmp_path, behave) as path, pytest.raises(CollectFailed) as failed:
        ask(path, deadline_seconds=0.2 if behave is silent else 20.0)

    assert str(failed.value).startswith(f"kubelet at {path}: {reason}")
    assert "\n" not in str(failed.value)


def test_missing_kubelet_is_unavailable(tmp_path: Path) -> None:
    with pytest.raises(CollectUnavailable, match="no kubelet runs here"):
        ask(str(tmp_path / "kubelet.sock"))


def test_stale_kubelet_socket_is_a_failure(tmp_path: Path) -> None:
    with kubelet(tmp_path, silent) as path:
        pass

    with pytest.raises(CollectFailed, match="Connection refused"):
        ask(path)


@pytest.mark.parametrize("answer", [b"\xff" * 20, b"\x0a", b"\x0b", b"\x0a\x05ab", b"\x08\x80"])
def test_a_damaged_answer_is_refused_whole(answer: bytes) -> None:
    with pytest.raises(KubeletError):
        parse_pod_resources(answer)


# -- a scheduler's files -----------------------------------------------------------------------


def test_dcgm_exporters_job_folder_is_taken_as_it_is(tmp_path: Path) -> None:
    files = {"0": "4711\n", "1": "4711\n4712\n\n", "0.1": "99", "README": "4713\n", "7": ""}

    reading = JobFilesCollector(str(write_tree(tmp_path, files))).read()

    assert [(one.device, one.job) for one in reading.allocations] == [
        ("0", "4711"), ("0.1", "99"), ("1", "4711"), ("1", "4712"),
    ]  # fmt: skip
    assert {one.kind for one in reading.allocations} == {"hpc"}


def test_a_uid_after_the_job_is_its_user(tmp_path: Path) -> None:
    files = {"MIG-265a219d-a49f-578a-825d-222c72699c16": "45916256 262563\n"}

    (found,) = JobFilesCollector(str(write_tree(tmp_path, files))).read().allocations

    assert (found.job, found.user) == ("45916256", "262563")


def test_oversized_job_file_is_truncated_and_reported(tmp_path: Path) -> None:
    files = {"0": "\n".join(str(job) for job in range(1000))}

    reading = JobFilesCollector(str(write_tree(tmp_path, files))).read()

    assert len(reading.allocations) == 64
    assert "names 1000 jobs; 64 are shown" in reading.absent[0].reason


def test_a_missing_job_folder_is_a_failure_because_it_was_configured(tmp_path: Path) -> None:
    with pytest.raises(CollectFailed, match="does not exist"):
        JobFilesCollector(str(tmp_path / "jobs")).read()


@pytest.mark.skipif(os.geteuid() != 0, reason="root alone can become somebody who may not ask")
def test_kubelet_permission_denial_is_unavailable_not_failed(tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    with kubelet(tmp_path, silent) as path:
        os.chmod(path, 0o600)
        # Only this thread's own file system identity changes.
        before = ctypes.CDLL(None).setfsuid(65534)
        try:
            with pytest.raises(CollectUnavailable, match="only root can query"):
                ask(path)
        finally:
            ctypes.CDLL(None).setfsuid(before)
