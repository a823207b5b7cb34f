"""Without setuid, Apptainer serves an image through a FUSE daemon that is part of the job."""

import os
import shutil
import subprocess

import pytest

from tests.support.harness.agents import needs_root
from tests.support.harness.job_processes import bench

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


@pytest.mark.parametrize("program", COMMANDS)
def test_image_stays_mounted_until_the_job_has_saved(tmp_path, program):
    apptainer = shutil.which("apptainer")
    if apptainer is None or not os.path.exists("/dev/fuse"):
        pytest.skip("needs Apptainer and /dev/fuse")
    root = tmp_path / "root"
    (root / "usr").mkdir(parents=True)
    for name in ("bin", "lib", "lib64"):
        (root / name).symlink_to(f"usr/{name}")
    (root / "saved").write_text("the image is still there")
    image = tmp_path / "image.sif"
    environment = {"PATH": f"{os.path.dirname(os.path.realpath(apptainer))}:/usr/bin:/bin"}
    subprocess.run([apptainer, "build", image, root], env=environment, check=True)

    with bench(tmp_path / "jobs") as jobs:
        options = ("exec", "--userns", "--bind=/usr", str(image))
        job = jobs.start(apptainer, *options, *COMMANDS[program], environment=environment)
        jobs.wait_for_output(job, "started")
        jobs.adapter.stop(job)
        status = jobs.wait_for_end(job)

        assert "the image is still there" in jobs.output(job)
        assert status.end == "stopped"  # not killed after the grace period
