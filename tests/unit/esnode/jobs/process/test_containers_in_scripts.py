"""If a job's script calls `docker run`, the container gets only that job's GPUs."""

import os
import shlex
import subprocess

import pytest

from esnode.jobs.process.containers.in_script import NotOwnGpu, on_job_gpus
from esnode.jobs.process.containers.wrappers import renew_wrappers, wrap_container_programs

UUIDS = ["GPU-aa-1", "GPU-bb-2"]
BOTH = "--gpus '\"device=GPU-aa-1,GPU-bb-2\"'"
SECOND = "--gpus '\"device=GPU-bb-2\"'"


def translated(options, indexes="2,3", client="docker"):
    words = [client, "run", *shlex.split(options), "image", "train", "--gpus", "8"]
    result = on_job_gpus(words, UUIDS, indexes.split(","))
    assert result[-4:] == words[-4:]
    return shlex.join(result[2:-4])


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("--rm --gpus all", f"--rm {BOTH}"),
        ("--gpus=2", BOTH),
        ("--gpus '\"device=2,3\"'", BOTH),
        ("--gpus device=3", SECOND),
        ("--gpus device=1", SECOND),
        ("--gpus device=GPU-bb-2", "--gpus device=GPU-bb-2"),
        ("--gpus device=0:1", "--gpus device=0:1"),
        ("--device nvidia.com/gpu=3", "--device nvidia.com/gpu=GPU-bb-2"),
        ("-e NVIDIA_VISIBLE_DEVICES=all", "-e NVIDIA_VISIBLE_DEVICES=GPU-aa-1,GPU-bb-2"),
        ("--gpus all -e CUDA_VISIBLE_DEVICES=3", f"{BOTH} -e CUDA_VISIBLE_DEVICES=1"),
        ("--gpus device=3 -e CUDA_VISIBLE_DEVICES=0", f"{SECOND} -e CUDA_VISIBLE_DEVICES=0"),
        ("-v /data:/data", "-v /data:/data"),
    ],
)
def test_a_request_means_the_jobs_gpus(options, expected):
    assert translated(options) == expected


@pytest.mark.parametrize(
    ("options", "indexes"),
    [("--gpus 3", "2,3"), ("--gpus device=5", "2,3"), ("--gpus device=0", "1,2")],
)
def test_a_request_for_other_gpus_or_an_ambiguous_one_is_refused(options, indexes):
    with pytest.raises(NotOwnGpu):
        translated(options, indexes)


@pytest.mark.parametrize("verb", ["create", "container create"])
def test_a_container_that_is_only_created_gets_the_jobs_gpus(verb):
    words = on_job_gpus(f"docker {verb} --gpus all image run".split(), UUIDS, ["2", "3"])

    assert shlex.join(words) == f"docker create {BOTH} image run"


def test_podman_gets_one_option_for_each_gpu():
    assert translated("--gpus all", client="podman") == "--gpus GPU-aa-1 --gpus GPU-bb-2"


def test_the_wrappers_run_the_programs_on_the_jobs_path(tmp_path):
    programs = tmp_path / "my programs"
    programs.mkdir()
    (programs / "docker").write_text('#!/bin/sh\necho "$@"\n')
    (programs / "apptainer").write_text("#!/bin/sh\necho $APPTAINERENV_CUDA_VISIBLE_DEVICES\n")
    for program in programs.iterdir():
        program.chmod(0o755)
    environment = {
        "PATH": f"{programs}:{os.defpath}",
        "CUDA_VISIBLE_DEVICES": "2,3",
        "APPTAINERENV_CUDA_VISIBLE_DEVICES": "2,3",
    }
    environment["PATH"] = wrap_container_programs(tmp_path, environment, UUIDS)
    script = """docker ps; docker run --gpus device=3 image; docker run --gpus 4 image; echo $?
        apptainer exec; CUDA_VISIBLE_DEVICES=3 apptainer exec"""

    done = subprocess.run(["sh", "-c", script], env=environment, capture_output=True, check=True)

    lines = ["ps", 'run --gpus "device=GPU-bb-2" image', "125", "2,3", "3"]
    assert done.stdout.decode().splitlines() == lines
    assert b"asks for 4 GPUs, but the job has 2" in done.stderr


@pytest.fixture
def run_in_job(tmp_path):
    """Return a function that runs a script in a job whose state directory is `tmp_path`."""
    (tmp_path / "docker").write_text('#!/bin/sh\necho "$@"\n')
    (tmp_path / "docker").chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.defpath}", "CUDA_VISIBLE_DEVICES": "2,3"}
    environment["PATH"] = wrap_container_programs(tmp_path, environment, UUIDS)
    return lambda script: subprocess.run(
        ["sh", "-c", script], env=environment, capture_output=True, text=True, check=False
    )


def test_a_wrapper_that_cannot_run_its_script_refuses_gpus_until_it_is_renewed(
    tmp_path, run_in_job
):
    (script,) = (tmp_path / "bin").glob(".*.zip")
    script.unlink()

    refused = run_in_job("docker ps; docker run --gpus all image")
    renew_wrappers(tmp_path)

    assert (refused.returncode, refused.stdout) == (125, "ps\n")
    assert "cannot limit the container to the job's GPUs" in refused.stderr
    assert '"device=GPU-aa-1,GPU-bb-2"' in run_in_job("docker run --gpus all image").stdout
