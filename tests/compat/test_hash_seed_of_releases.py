"""A training job that was started under 0.9.0 or 0.10.0 keeps its `PYTHONHASHSEED` after an
upgrade.

Release 0.9.0 did not set that variable, and 0.10.0 set it for every job.
"""

import json
import os
import signal
import subprocess
import sys
import zlib
from contextlib import ExitStack

import pytest

from esnode.jobs.hook.installation import install
from tests.compat import release
from tests.compat.racks import ONE, UpgradingRack
from tests.compat.test_upgrade_from_0_7_0 import until
from tests.compat.test_upgrade_from_0_8_0 import form
from tests.support.harness.training.hooked_jobs import Attempt
from tests.support.harness.training.training_programs import (
    LOOP_HOOK,
    PROGRAMS,
    training_environment,
)

pytestmark = [pytest.mark.process, pytest.mark.slow]

JOB_SEED = str(zlib.crc32(b"run1"))
DEFAULT = "export PYTHONHASHSEED=${PYTHONHASHSEED:-42}"
UNUSED_DEFAULT = f'if [ "$DETERMINISTIC" = 1 ]; then {DEFAULT}; fi'
ENDLESS_LOOP = """
import itertools, os, pathlib, sys, time

for step in itertools.count():
    sys.modules["esnode_hook"].checkpoint_if_requested(step, pathlib.Path("out/last.pt").touch)
    if step == 1:
        with open("seeds", "a") as seeds:
            print(os.environ["PYTHONHASHSEED"], file=seeds)
    time.sleep(0.05)
"""


def installed_hook(folder, version, number):
    hook = folder / f"hook-{number}"
    if version == "new":
        install(hook)
    else:
        (source := folder / f"source-{number}").mkdir()
        release.install(source, version).python("-m", "esnode", "instrument", "--install", hook)
    return hook


def run_attempts(folder, versions, script):
    """Run a shell script under each version's `esnode instrument`. Stop all but the last."""
    (folder / "run.sh").write_text(script)
    variables = training_environment().variables | {"HOME": str(folder)}
    attempts, seeds = [], []
    for number, version in enumerate(versions, start=1):
        hook = installed_hook(folder, version, number)
        is_last = number == len(versions)
        line = f"step {3 * number}"
        attempt = Attempt(folder / f"attempt-{number}", () if is_last else (line,))
        options = ["--checkpoint=out", "--job-id=run1", "--", "bash", "run.sh"]
        attempt.spawn([sys.executable, "-S", str(hook), *options], folder, variables)
        try:
            if not is_last:
                attempt.wait_for(line)
                os.kill(attempt.pid, signal.SIGTERM)
                attempt.wait_for("saving at the next step")
                attempt.release(line)
            attempts.append(attempt.finish(0 if is_last else 143))
        finally:
            attempt.kill()
        seeds.append((folder / "hash-seed").read_text().strip())
    return attempts, seeds


@pytest.mark.parametrize(
    ("versions", "first_line", "seed"),
    [
        ("0.9.0 new new", DEFAULT, "42"),
        ("0.10.0 new new", DEFAULT, JOB_SEED),
        ("new new", DEFAULT, "42"),
        ("new 0.10.0 new", "", JOB_SEED),
        ("0.11.0 new 0.11.0", "", JOB_SEED),
        ("new 0.11.0 new", UNUSED_DEFAULT, JOB_SEED),
        ("new new", UNUSED_DEFAULT, JOB_SEED),
    ],
    ids=[
        "default-from-0.9.0",
        "default-from-0.10.0",
        "default",
        "no-default",
        "rollback",
        "unused-default-rollback",
        "unused-default",
    ],
)
def test_training_with_labels_from_a_set_repeats_no_step(tmp_path, versions, first_line, seed):
    script = f"{first_line}\nexec python {PROGRAMS / 'trainer_labels.py'}"

    attempts, seeds = run_attempts(tmp_path, versions.split(), script)

    assert set(seeds) == {seed}
    assert sum(len(attempt.steps) for attempt in attempts) == 12
    assert "warning" not in attempts[-1].output


@pytest.mark.parametrize(("versions", "seed"), [("0.10.0 new new", JOB_SEED), ("new new", "42")])
def test_plain_loop_keeps_its_hash_seed(tmp_path, versions, seed):
    script = f"{DEFAULT}\nprintenv PYTHONHASHSEED >hash-seed\nexec python {LOOP_HOOK} --workers=0"

    _, seeds = run_attempts(tmp_path, versions.split(), script)

    assert set(seeds) == {seed}


@pytest.mark.parametrize(("versions", "seed"), [("0.10.0 new new", JOB_SEED), ("new new", "42")])
def test_program_that_saves_by_itself_keeps_its_hash_seed(tmp_path, versions, seed):
    (tmp_path / "run.sh").write_text(
        f"{DEFAULT}\nprintenv PYTHONHASHSEED\nmkdir -p out\ntouch out/last.pt\nexit 3"
    )
    options = ["--checkpoint=out", "--job-id=run1", "--resume-args=--resume", "--", "sh", "run.sh"]

    for number, version in enumerate(versions.split()):
        attempt = subprocess.run(
            [sys.executable, "-S", installed_hook(tmp_path, version, number), *options],
            cwd=tmp_path,
            env={"PATH": os.defpath},
            stdout=subprocess.PIPE,
            text=True,
            check=False,
        )

        assert (attempt.returncode, attempt.stdout) == (3, f"{seed}\n")


@pytest.mark.parametrize("version", ["0.9.0", "0.10.0"])
def test_plain_loop_keeps_its_hash_seed_when_its_agent_is_upgraded(tmp_path, version):
    work = tmp_path / "work"
    work.mkdir()
    (work / "loop.py").write_text(ENDLESS_LOOP)
    (work / "run.sh").write_text(f"{DEFAULT}\nexec {sys.executable} loop.py")
    (source := tmp_path / "source").mkdir()
    old = release.install(source, version)

    def wait_for_starts(count):
        path = work / "seeds"
        until(lambda: path.exists() and len(path.read_text().split()) == count, "the loop starts")
        return path.read_text().split()

    with ExitStack() as stack:
        rack = UpgradingRack(tmp_path, stack, old)
        form(rack, old, ONE)
        options = ("--json", f"--workdir={work}", "--instrument", "--checkpoint=out")
        job = json.loads(rack.run("job", "submit", *options, "--", "sh", "run.sh"))["id"]
        wait_for_starts(1)
        rack.upgrade(ONE)
        for count in (2, 3):
            rack.run("job", "stop", job)
            rack.run("job", "resume", job)
            seeds = wait_for_starts(count)
        rack.run("job", "cancel", job)

    assert set(seeds) == {"42" if version == "0.9.0" else str(zlib.crc32(job.encode()))}
