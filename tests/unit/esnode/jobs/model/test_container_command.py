"""How a `docker run` or `podman run` command is parsed and rewritten."""

import json
import shlex

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.jobs.migration.job_wire import decode_job, encode_job
from esnode.jobs.model.container_command import container_command
from esnode.jobs.model.job import Job
from esnode.jobs.model.spec_parser import spec_notes, spec_of
from esnode.jobs.process.adapters import JobAllocation
from esnode.jobs.process.launch import launch_document
from esnode.model.job_states import Phase
from tests.support.builders.job_records import JOB

GPUS = ("GPU-aa-1", "GPU-bb-2")


def job_of(command, gpus=GPUS, **fields):
    spec = spec_of({"name": "box", "command": shlex.split(command), **fields})
    return Job(id=JOB, epoch=1, phase=Phase.RUNNING, spec=spec, gpus=gpus, attempt=1)


def rewritten(folder, command, gpus=GPUS, prefers_uuids=False, **fields):
    allocation = JobAllocation(boot_id="boot", gpus=gpus, prefers_cuda_uuids=prefers_uuids)
    launch = launch_document(job_of(command, gpus, **fields), allocation, folder, "/", ("none", ()))
    return container_command(launch["argv"])


@pytest.mark.parametrize(
    "command",
    [
        "docker run image a -d",
        "docker run --rm -dit --name=x -p8000:80 -e A=1 image a -d",
        "/usr/bin/docker -H unix:///s --tls container run --ipc host --init -itv /a:/b image a -d",
        "env DOCKER_HOST=unix:///s docker run image a -d",
        "podman --remote run --rm=true --device nvidia.com/gpu=all -- image a -d",
    ],
)
def test_the_image_and_its_arguments_are_found_and_kept(tmp_path, command):
    for parsed in container_command(shlex.split(command)), rewritten(tmp_path, command):
        assert (parsed.image, parsed.arguments) == ("image", ("a", "-d"))


@pytest.mark.parametrize("command", ["docker ps", "docker run", "docker exec run a", "echo run a"])
def test_other_commands_are_no_container_jobs(command):
    assert container_command(command.split()) is None


def test_the_client_stays_attached_and_the_engine_restarts_nothing(tmp_path):
    command = "docker run -dit --restart always --name web image"

    parsed = rewritten(tmp_path, command)

    assert [option.name for option in parsed.options if option.value is None] == ["-t"]
    assert (parsed.values("--restart"), parsed.values("--name")) == ([], ["web"])
    assert f"io.esnode.job={JOB}" in parsed.values("--label")
    assert "--restart is left out" in spec_notes(job_of(command).spec)[0]


@pytest.mark.parametrize(
    ("command", "option", "values"),
    [
        ("docker run --gpus all", "--gpus", ['"device=GPU-aa-1,GPU-bb-2"']),
        ("""docker run --gpus '"device=0,3"'""", "--gpus", ['"device=GPU-aa-1,GPU-bb-2"']),
        (
            """docker run --gpus 'all,"capabilities=compute,utility"'""",
            "--gpus",
            ['"device=GPU-aa-1,GPU-bb-2","capabilities=compute,utility"'],
        ),
        ("podman run --gpus all", "--gpus", list(GPUS)),
        ("podman run --device=nvidia.com/gpu=0", "--device", [f"nvidia.com/gpu={g}" for g in GPUS]),
    ],
)
def test_a_request_for_gpus_gets_the_jobs_gpus(tmp_path, command, option, values):
    parsed = rewritten(tmp_path, f"{command} -e NVIDIA_VISIBLE_DEVICES=all image")

    variables = dict(value.split("=", 1) for value in parsed.values("-e", "--env"))
    assert parsed.values(option) == values
    assert variables["NVIDIA_VISIBLE_DEVICES"] == ",".join(GPUS)
    assert variables["CUDA_VISIBLE_DEVICES"] == "0,1"
    assert variables["ESNODE_JOB_GPU_UUIDS"] == ",".join(GPUS)


@pytest.mark.parametrize(("image", "devices"), [("image", ",".join(GPUS)), ("vllm/vllm", "0,1")])
def test_container_gets_uuids_where_they_are_preferred_unless_it_is_vllm(tmp_path, image, devices):
    parsed = rewritten(tmp_path, f"docker run --gpus all {image}", prefers_uuids=True)

    assert f"CUDA_VISIBLE_DEVICES={devices}" in parsed.values("--env")


@pytest.mark.parametrize(
    ("options", "devices"),
    [
        ("--runtime nvidia", "0,1"),
        ("", ",".join(GPUS)),
        ("--gpus all -v /dev:/dev", ",".join(GPUS)),
    ],
)
def test_container_gets_indexes_only_if_it_has_just_the_jobs_gpus(tmp_path, options, devices):
    parsed = rewritten(tmp_path, f"docker run {options} image")

    assert f"CUDA_VISIBLE_DEVICES={devices}" in parsed.values("--env")


@pytest.mark.parametrize(
    "options",
    ["--gpus all", "--device amd.com/gpu=0", "--device /dev/kfd --device /dev/dri/renderD128"],
)
def test_amd_container_gets_the_devices_and_the_jobs_selection(tmp_path, options):
    gpu = "GPU-000000000000000a"

    parsed = rewritten(tmp_path, f"docker run {options} image", gpus=(gpu,))

    assert (parsed.values("--device"), parsed.values("--gpus")) == (["/dev/kfd", "/dev/dri"], [])
    assert f"ROCR_VISIBLE_DEVICES={gpu}" in parsed.values("--env")


def test_container_that_leaves_the_jobs_gpus_unused_gets_a_warning():
    (note,) = spec_notes(job_of("docker run image", devices={"gpu": 1}).spec)

    assert "asks for none" in note
    assert spec_notes(job_of("docker run --gpus all image", devices={"gpu": 1}).spec) == ()


def test_the_jobs_own_variables_reach_the_container_by_name(tmp_path):
    parsed = rewritten(tmp_path, "docker run image", environment={"A": "x", "DOCKER_HOST": "h"})

    assert "A" in parsed.values("--env")
    assert "DOCKER_HOST" not in parsed.values("--env")


@pytest.mark.parametrize(
    "command", ["sh -c 'docker run a'", "docker compose up", "nice podman run a"]
)
def test_a_container_that_the_job_cannot_own_gets_a_warning(command):
    assert "may outlive the job" in spec_notes(job_of(command).spec)[0]


def test_a_job_without_gpus_gives_its_container_none(tmp_path):
    parsed = rewritten(tmp_path, "docker run --gpus all image", gpus=())

    assert parsed.values("--gpus") == []
    assert "NVIDIA_VISIBLE_DEVICES=void" in parsed.values("--env")


@pytest.mark.parametrize(("flag", "devices"), [("", "0,1"), ("--privileged", ",".join(GPUS))])
def test_vllm_gets_indexes_only_where_they_count_the_jobs_gpus(tmp_path, flag, devices):
    parsed = rewritten(tmp_path, f"docker run --gpus all {flag} vllm/vllm-openai")

    assert f"CUDA_VISIBLE_DEVICES={devices}" in parsed.values("--env")


def test_container_job_as_0_11_0_encodes_it_is_accepted():
    job = job_of("docker run image")
    document = json.loads(encode_job(job, 0.0))
    document["spec"]["owns_container"] = True

    assert decode_job(json.dumps(document).encode()).spec == job.spec


WORDS = st.sampled_from(
    ["-d", "-it", "-e", "-eA", "--rm", "--name", "--x=", "-", "--", "a", "-t=1"]
)


@given(st.lists(WORDS | st.text(max_size=4), max_size=8))
def test_parsed_options_give_the_same_command_when_they_are_written_again(words):
    parsed = container_command(["docker", "run", *words])

    if parsed is not None:
        options = [word for option in parsed.options for word in option.words]
        again = container_command(["docker", "run", *options, "--", parsed.image])
        assert again.image == parsed.image
        assert words[len(words) - len(parsed.arguments) - 1] == parsed.image
