"""What each release has stored opens whole. `recorded_state.py` made the recordings."""

import json
import shutil
import subprocess
import sys
from contextlib import closing

import pytest

from tests.compat.recorded_state import (
    BOOT_ID,
    FRAMEWORKS,
    RECORDINGS,
    SAVED_STEP,
    training_command,
)
from tests.compat.release import COMMITS, LAST_RELEASE, releases_since
from tests.support.harness.agent.agents import REPOSITORY
from tests.support.harness.power.power_racks import boottime_seconds
from tests.support.harness.training.hooked_jobs import ForkServer, HookedJob
from tests.support.harness.training.training_programs import training_environment

pytestmark = pytest.mark.process
STEPS_COUNT = 12
NAMESPACES = ("unshare", "--map-root-user", "--net", "--mount", "--time", "--fork", "--kill-child")


def case(version, *more):
    return pytest.param(version, *more, marks=() if version == LAST_RELEASE else pytest.mark.slow)


def unpack(folder, version):
    archive = RECORDINGS / f"{version}.tar.xz"
    subprocess.run(["tar", "--no-same-owner", "-xf", archive, "-C", folder], check=True)


def open_in_the_recorded_boot(folder, version):
    """Open the recording as if its agents had only been restarted, because a boot clears faults."""
    has_programs = shutil.which("ip") and shutil.which("unshare")
    if not has_programs or subprocess.run([*NAMESPACES, "true"], check=False).returncode:
        pytest.skip("this needs `ip`, and user and time namespaces")
    recording = json.loads((folder / "recording.json").read_text())
    (folder / "boot_id").write_text(recording["boot_id"])
    offset_seconds = round(recording["boottime_seconds"] + 10 - boottime_seconds())
    script = f'ip link set lo up && mount --bind "$0" {BOOT_ID} && exec "$@"'
    command = [*NAMESPACES, f"--boottime={offset_seconds}", "sh", "-c", script, folder / "boot_id"]
    command += [sys.executable, "-m", "tests.compat.open_recording", folder, version]
    return subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("version", [case(version) for version in COMMITS])
def test_state_directories_open_whole(tmp_path_factory, version):
    folder = tmp_path_factory.mktemp("state")
    unpack(folder, version)

    done = open_in_the_recorded_boot(folder, version)

    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_forgotten_gpu_fault_is_noticed(tmp_path_factory):
    folder = tmp_path_factory.mktemp("state")
    unpack(folder, LAST_RELEASE)
    events = folder / "gpu-02-state/events/events.json"
    events.write_text(events.read_text().replace('"troubles"', '"renamed"'))

    done = open_in_the_recorded_boot(folder, LAST_RELEASE)

    assert done.returncode == 1
    assert "AssertionError" in done.stderr


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with closing(ForkServer(training_environment(), tmp_path_factory.mktemp("hook"))) as server:
        yield server


@pytest.mark.xdist_group("recorded-trainings")
@pytest.mark.parametrize(
    ("version", "framework"),
    [
        case(version, framework)
        for version in releases_since("0.6.0")
        for framework in FRAMEWORKS
        # That hook knew a Lightning run by its absolute folder, which a recording does not keep.
        if (version, framework) != ("0.6.0", "lightning")
    ],
)
def test_saved_training_continues_at_its_step(server, tmp_path, version, framework):
    unpack(tmp_path, version)
    with closing(HookedJob(server, tmp_path / framework)) as job:
        job.first_arguments = []
        job.earlier_attempts_count = 1

        attempt = job.start(*training_command(framework)).finish()

    assert f"esnode: resumed at step {SAVED_STEP}" in attempt.output
    assert len(attempt.steps) == STEPS_COUNT - SAVED_STEP, attempt.output
