"""A job's command may have options that choose GPUs.

esnode rewrites them to name the job's own GPUs, or refuses them.
"""

import shlex
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.jobs.model.gpu_options import (
    choice_in_script,
    container_choice_in_script,
    on_own_gpus,
    uncorrectable_choice,
)

NVIDIA = {"CUDA_VISIBLE_DEVICES": "2,3", "CUDA_DEVICE_ORDER": "PCI_BUS_ID"}
AMD = {"ROCR_VISIBLE_DEVICES": "4,5", "HIP_VISIBLE_DEVICES": "0,1"}


@pytest.mark.parametrize(
    ("command", "corrected"),
    [
        ("deepspeed --num_gpus 2 a.py", "deepspeed a.py"),
        ("deepspeed --num_nodes=1 --num_gpus=2 a.py", "deepspeed a.py"),
        ("deepspeed --num_gpus=1 a.py", "deepspeed --include=localhost:2 a.py"),
        ("uv run deepspeed -q -i localhost:0,1 --module a", "uv run deepspeed -q --module a"),
        ("conda run -n deepspeed deepspeed --num_gpus 2 a", "conda run -n deepspeed deepspeed a"),
        ("accelerate launch --gpu_ids 0,1 a.py", "accelerate launch --gpu_ids=2,3 a.py"),
        ("accelerate launch -m a", "accelerate launch --gpu_ids=all -m a"),
        ("env CUDA_VISIBLE_DEVICES=0 python a.py", "env CUDA_VISIBLE_DEVICES=2 python a.py"),
        (
            "apptainer exec --env=CUDA_VISIBLE_DEVICES=0,1 a.sif a",
            "apptainer exec --env=CUDA_VISIBLE_DEVICES=2,3 a.sif a",
        ),
        ("enroot start a", "enroot start --env CUDA_VISIBLE_DEVICES --env CUDA_DEVICE_ORDER a"),
    ],
)
def test_option_gets_the_jobs_gpus(command, corrected):
    assert shlex.join(on_own_gpus(shlex.split(command), NVIDIA)) == corrected
    assert uncorrectable_choice(shlex.split(command), 2) == ""


def test_amd_options_count_within_the_gpus_that_rocr_shows():
    command = ["env", "ROCR_VISIBLE_DEVICES=0,1", "CUDA_VISIBLE_DEVICES=7"]

    assert on_own_gpus(command, AMD)[1:] == ["ROCR_VISIBLE_DEVICES=4,5", "CUDA_VISIBLE_DEVICES=0"]


@pytest.mark.parametrize(
    "command",
    [
        "deepspeed a.py --num_gpus 8 --include x",
        "python a.py deepspeed --num_gpus 8",
        "accelerate launch --gpu_ids all a.py --gpu_ids 0",
        "env CUDA_VISIBLE_DEVICES= python a.py",
        "env CUDA_VISIBLE_DEVICES=-1 python a.py",
    ],
)
def test_other_words_stay(command):
    assert on_own_gpus(shlex.split(command), NVIDIA) == shlex.split(command)
    assert uncorrectable_choice(shlex.split(command), 2) == ""


@pytest.mark.parametrize(
    "option", ["--num_gpus 4", "--exclude localhost:0", "--include a:0@b:0", "-i localhost:0,1,2"]
)
def test_option_that_needs_other_gpus_is_named(option):
    assert f"`{option}`" in uncorrectable_choice(shlex.split(f"deepspeed {option} a.py"), 2)


def test_removal_of_the_variable_is_refused():
    assert "override" in uncorrectable_choice(["env", "-u", "CUDA_VISIBLE_DEVICES", "a"], 2)


@pytest.mark.parametrize(
    ("script", "is_found"),
    [
        ("export CUDA_VISIBLE_DEVICES=0,1", True),
        ('os.environ["CUDA_VISIBLE_DEVICES"] = "0"', True),
        ("deepspeed --master_port 1 \\\n  --num_gpus $N a.py", True),
        ("for i in 0 1; do CUDA_VISIBLE_DEVICES=$i python a.py & done", True),
        ("os.environ['CUDA_VISIBLE_DEVICES'] = args.gpus", True),
        ("CUDA_VISIBLE_DEVICES=0 printenv CUDA_VISIBLE_DEVICES", True),
        ("unset CUDA_VISIBLE_DEVICES", True),
        ('if os.environ["CUDA_VISIBLE_DEVICES"] == "0":', False),
        ('CUDA_VISIBLE_DEVICES="" python a.py', False),
        ("enroot start image", True),
        ("enroot start -e CUDA_VISIBLE_DEVICES image", False),
        ("# CUDA_VISIBLE_DEVICES=0 python a.py", False),
        ("CUDA_VISIBLE_DEVICES=${CUDA_VISIBLE_DEVICES%%,*} python a.py", False),
        ("CUDA_VISIBLE_DEVICES=$ESNODE_JOB_GPU_UUIDS python a.py", False),
        ("import deepspeed\nparser.add_argument('--include')", False),
    ],
)
def test_script_that_chooses_its_gpus_is_recognized(script, is_found):
    assert bool(choice_in_script(script)) == is_found


def test_choice_is_found_after_a_megabyte_of_embedded_data():
    """A quadratic search would take an hour, and only another process can be interrupted in it."""
    script = f"weights = '{'3f' * 500_000}'\nos.environ['CUDA_VISIBLE_DEVICES'] = '0'"
    code = (
        "import sys; from esnode.jobs.model.gpu_options import choice_in_script; "
        "print(choice_in_script(sys.stdin.read()))"
    )

    found = subprocess.check_output(
        [sys.executable, "-c", code], input=script, text=True, timeout=100
    )

    assert found == "environ['CUDA_VISIBLE_DEVICES'] = '0'\n"


@pytest.mark.parametrize(
    ("options", "found"),
    [
        ('--gpus "device=$CUDA_VISIBLE_DEVICES"', "--gpus device=$CUDA_VISIBLE_DEVICES"),
        (r'--gpus "\"device=${CUDA_VISIBLE_DEVICES}\""', "--gpus device=${CUDA_VISIBLE_DEVICES}"),
        ("""--gpus '"device=0,1"'""", "--gpus device=0,1"),
        ("--rm \\\n  --gpus=all", "--gpus=all"),
        ("--device nvidia.com/gpu=0", "nvidia.com/gpu=0"),
        ("-e NVIDIA_VISIBLE_DEVICES=all", "NVIDIA_VISIBLE_DEVICES=all"),
        (r'--gpus "\"device=${ESNODE_JOB_GPU_UUIDS:?}\""', ""),
        ("--gpus all -e CUDA_VISIBLE_DEVICES=$ESNODE_JOB_GPU_UUIDS", ""),
        ("image; python train.py --gpus 2", ""),
        ("image\n# docker run --gpus all", ""),
    ],
)
def test_container_in_a_script_that_may_get_other_gpus_is_recognized(options, found):
    assert container_choice_in_script(f"set -e\ndocker run {options} image") == found


@pytest.mark.parametrize(
    ("script", "found"),
    [
        ("docker compose -f gpu.yml up -d", "docker compose"),
        ("docker-compose run train", "docker-compose"),
        ("docker compose down", ""),
        ("export GPUS=$ESNODE_JOB_GPU_UUIDS\ndocker compose up", ""),
        ("/usr/bin/docker create --gpus all image", "--gpus all"),
    ],
)
def test_other_ways_to_start_a_container_are_recognized(script, found):
    assert container_choice_in_script(script) == found


WORDS = (
    "deepspeed", "accelerate", "launch", "--num_gpus", "--num_gpus=1", "--num_nodes", "1", "2", "²",
    "-i", "localhost:0", "--gpu_ids", "CUDA_VISIBLE_DEVICES=0", "--module", "a.py", "-", "",
)  # fmt: skip


@given(st.lists(st.sampled_from(WORDS), max_size=8))
def test_any_command_keeps_the_arguments_of_its_script(words):
    command = [*words, "x", "a.py", "--num_gpus", "9"]

    assert on_own_gpus(command, NVIDIA)[-3:] == command[-3:]
    assert "9" not in uncorrectable_choice(command, 2)
