"""A job uses only its own GPUs, even under launchers such as DeepSpeed that choose GPUs themselves.

If one of its processes uses another GPU anyway, esnode reports that.
"""

import json
import subprocess

import pytest

from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.hardware.nvml_agents import agent_over, wait_for_ups
from tests.support.harness.jobs.job_agents import end_all, job_command, output, wait_for
from tests.support.harness.training.training_programs import training_environment

pytestmark = pytest.mark.process

REPORT = "import os; print('rank on', os.environ['CUDA_VISIBLE_DEVICES'])"


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    """Yield an agent with two GPUs, of which another job holds the first. It has no cgroups."""
    folder = tmp_path_factory.mktemp("gpus")
    (folder / "sys").mkdir()
    library = NvmlLibrary(folder)
    with agent_over(library, folder, f"--sysfs-path={folder}/sys") as agent:
        wait_for_ups(agent, True, True)
        job = submit(agent, "--", "sh", "-c", "echo on $CUDA_VISIBLE_DEVICES; exec sleep 3600")
        wait_until(lambda: "on " in output(agent, job), seconds=60, why="the first job")
        free = 1 - int(output(agent, job).split()[-1])
        yield agent, library, job, free
        end_all(agent.state_dir)


@pytest.fixture(scope="module")
def deepspeed(tmp_path_factory):
    """Install DeepSpeed's launcher in its own virtual environment.

    In the shared training environment, it would change the behaviour of Hugging Face's Trainer.
    """
    python = training_environment().program("python")
    folder = tmp_path_factory.mktemp("deepspeed")
    subprocess.run([python, "-m", "venv", folder], check=True)
    code = "import site; print(site.getsitepackages()[0])"
    (packages,) = folder.glob("lib/*/site-packages")
    (packages / "training.pth").write_bytes(subprocess.check_output([python, "-c", code]))
    subprocess.run([folder / "bin/pip", "install", "-q", "deepspeed==0.20.4"], check=True)
    return str(folder / "bin/deepspeed")


def submit(agent, *words):
    return json.loads(job_command(agent, "submit", "--json", "--gpus=1", *words))["id"]


def finished_output(agent, *words):
    job = submit(agent, *words)
    wait_for(agent, job, "succeeded", seconds=300)
    return output(agent, job)


def test_option_that_chooses_a_gpu_gets_the_jobs_own(machine):
    agent, _, _, free = machine

    command = ("env", f"CUDA_VISIBLE_DEVICES={1 - free}", "printenv", "CUDA_VISIBLE_DEVICES")

    assert finished_output(agent, "--", *command).split() == [str(free)]


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--num_gpus", "1"), ("--num_nodes=1", "--num_gpus=1")])
def test_deepspeed_starts_its_ranks_on_the_jobs_gpus(machine, deepspeed, tmp_path, options):
    agent, _, _, free = machine
    (tmp_path / "train.py").write_text(REPORT)
    # Without CUDA, DeepSpeed counts its devices by LOCAL_SIZE.
    variables = ("--env=DS_ACCELERATOR=cpu", "--env=LOCAL_SIZE=2")

    found = finished_output(agent, *variables, "--", deepspeed, *options, f"{tmp_path}/train.py")

    assert f"rank on {free}\n" in found


def test_process_on_another_gpu_is_named(machine):
    agent, library, job, free = machine
    pid = json.loads(job_command(agent, "show", job, "--json"))["main_pid"]

    library.change({"compute_process.0": f"{pid} {1 << 30}"}, gpu=free)

    text = f"(pid {pid}) uses GPU {free}, which the job was not given"
    wait_until(lambda: text in job_command(agent, "show", job), seconds=60, why="the warning")
