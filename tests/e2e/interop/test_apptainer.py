"""The real Apptainer. Without setuid, it serves an image through a FUSE daemon in the job."""

import os
import shutil
import subprocess
from dataclasses import replace

import pytest

from tests.support.harness.agent.agents import needs_root
from tests.support.harness.jobs.job_processes import GIVEN, bench

pytestmark = [pytest.mark.process, pytest.mark.slow, needs_root]

# The save reads a file of the image that is in no cache yet, as a late import does.
SAVER = """
import signal, sys, time
def save(*_):
    time.sleep(1)
    print(open("/saved").read())
    sys.exit(0)
signal.signal(signal.SIGTERM, save)
print("started")
time.sleep(600)
"""
SHELL_SAVER = "trap 'sleep 1; cat /saved; exit' TERM; echo started; sleep 600 & wait"
COMMANDS = {
    "python": ("/usr/bin/python3", "-c", SAVER),
    "shell": ("/usr/bin/bash", "-c", SHELL_SAVER),
}


@pytest.fixture
def apptainer():
    program = shutil.which("apptainer")
    if program is None or not os.path.exists("/dev/fuse"):
        pytest.skip("needs Apptainer and /dev/fuse")
    return program


@pytest.fixture
def environment(apptainer):
    return {"PATH": f"{os.path.dirname(os.path.realpath(apptainer))}:/usr/bin:/bin"}


@pytest.fixture
def image(tmp_path, apptainer, environment):
    root = tmp_path / "root"
    (root / "usr").mkdir(parents=True)
    for name in ("bin", "lib", "lib64"):
        (root / name).symlink_to(f"usr/{name}")
    (root / "saved").write_text("the image is still there")
    image = tmp_path / "image.sif"
    subprocess.run([apptainer, "build", image, root], env=environment, check=True)
    return image


def test_a_script_divides_its_gpus_among_containers(tmp_path, image, environment):
    lines = {
        "apptainer exec --cleanenv": "GPU-a,GPU-b",
        "CUDA_VISIBLE_DEVICES=GPU-a apptainer exec": "GPU-a",
        "CUDA_VISIBLE_DEVICES=GPU-b apptainer exec --containall": "GPU-b",
        "SINGULARITYENV_CUDA_VISIBLE_DEVICES=GPU-a singularity exec --cleanenv": "GPU-a",
        "APPTAINERENV_CUDA_VISIBLE_DEVICES=GPU-b apptainer exec": "GPU-b",
        "apptainer exec --env CUDA_VISIBLE_DEVICES=GPU-a": "GPU-a",
    }
    show = f"--userns --bind=/usr {image} /usr/bin/printenv CUDA_VISIBLE_DEVICES 2> /dev/null"
    with bench(tmp_path / "jobs") as jobs:
        script = "\n".join(f"{line} {show}" for line in lines)
        job = jobs.job("bash", "-c", script, environment=environment)
        jobs.adapter.start(job, replace(GIVEN, gpus=("GPU-a", "GPU-b")))
        jobs.wait_for_end(job)

        assert jobs.output(job).split() == list(lines.values())


@pytest.mark.parametrize("program", COMMANDS)
def test_image_stays_mounted_until_the_job_has_saved(
    tmp_path, apptainer, image, environment, program
):
    with bench(tmp_path / "jobs") as jobs:
        options = ("exec", "--userns", "--bind=/usr", str(image))
        job = jobs.start(apptainer, *options, *COMMANDS[program], environment=environment)
        jobs.wait_for_output(job, "started")
        jobs.adapter.stop(job)
        status = jobs.wait_for_end(job)

        assert "the image is still there" in jobs.output(job)
        assert status.end == "stopped"  # not killed after the grace period
