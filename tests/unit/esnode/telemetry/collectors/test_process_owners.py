"""A process's owner is read from the cgroups that common schedulers create."""

import os
from pathlib import Path

import pytest

from esnode.telemetry.collectors.process_owners import parse_process_owner, read_process_owner

POD = "3f2a9c1e-7b1d-4c55-9b0a-1f2e3d4c5b6a"
CONTAINER = "4f1c2d3e4a5b6c7d8e9f0a1b2c3d4e5f6a7b8c9d0e1f2a3b4c5d6e7f8a9b0c1d"


@pytest.mark.parametrize(
    ("path", "line"),
    [
        pytest.param("/system.slice/vllm.service", "vllm.service", id="unit"),
        pytest.param(
            "/system.slice/system-vllm.slice/vllm@70b.service", "vllm@70b.service", id="template"
        ),
        pytest.param(
            "/user.slice/user-1000.slice/user@1000.service/app.slice/notebook.service",
            "notebook.service of uid 1000",
            id="a user's unit",
        ),
        pytest.param(
            "/user.slice/user-1000.slice/session-3.scope", "session 3 of uid 1000", id="session"
        ),
        pytest.param(
            "/system.slice/slurmstepd.scope/job_4711/step_0/user/task_0",
            "Slurm job 4711",
            id="Slurm",
        ),
        pytest.param("/slurm/uid_1000/job_4711/step_batch", "Slurm job 4711", id="Slurm, old"),
        pytest.param("/slurm_n01/uid_0/job_12", "Slurm job 12", id="several slurmd"),
        pytest.param(
            f"/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod"
            f"{POD.replace('-', '_')}.slice/cri-containerd-{CONTAINER}.scope",
            f"pod {POD}",
            id="kubelet with systemd",
        ),
        pytest.param(
            f"/kubepods/besteffort/pod{POD}/{CONTAINER}", f"pod {POD}", id="kubelet without"
        ),
        pytest.param(f"/kubepods/pod{'ab12' * 8}/x", f"pod {'ab12' * 8}", id="static pod"),
        pytest.param(f"/docker/{CONTAINER}", f"container {CONTAINER[:12]}", id="docker"),
        pytest.param(
            f"/system.slice/docker-{CONTAINER}.scope", f"container {CONTAINER[:12]}", id="scope"
        ),
        pytest.param(
            "/system.slice/esnode.service/esnode-jobs/01jd0000000000000000000000-3-0123abcd",
            "job 01jd0000000000000000000000",
            id="ours",
        ),
        pytest.param("/system.slice/a\x1b[2Jb.service", "a?[2Jb.service", id="hostile name"),
        pytest.param("/", None, id="nobody"),
        pytest.param("/slurmy/thing", None, id="no job"),
    ],
)
def test_process_owner_is_read_from_its_cgroups(path, line):
    keepers = {
        parse_process_owner(f"0::{path}\n"),
        parse_process_owner(f"3:cpu:/\n1:name=systemd:{path}\n0::/\n"),
    }

    assert [None if one is None else one.display_name for one in keepers] == [line]


def test_exited_process_has_no_owner(tmp_path: Path):
    assert read_process_owner(tmp_path, os.getpid()) is None


def test_invalid_cgroup_text_has_no_owner():
    assert (
        parse_process_owner("")
        is parse_process_owner("::::\n:\nx")
        is parse_process_owner("\ufffd" * 5000)
        is None
    )
