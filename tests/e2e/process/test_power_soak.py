"""A short run of the rack power soak, with seeded faults and an independent budget check."""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import REPOSITORY, clean_environment

pytestmark = [pytest.mark.process, pytest.mark.slow]

OPTIONS = ("--seconds", "90", "--nodes", "6", "--seed", "7", "--faults", "kill,stop,full,torn")
"""The options of the soak run.

One kind of fault is left out: replacing a node's power accounting file by an old copy. That holds
the node at its lowest limits permanently, and has its own test.
"""


def test_rack_stays_within_budget_through_seeded_faults(tmp_path: Path) -> None:
    with tempfile.TemporaryDirectory() as short:  # socket paths under tmp_path would be too long
        done = subprocess.run(
            [sys.executable, "-m", "tests.soak.power", *OPTIONS],
            cwd=REPOSITORY,
            env=clean_environment(tmp_path, TMPDIR=short),
            capture_output=True,
            text=True,
            timeout=600,
            check=False,
        )
        left_behind = list(Path(short).iterdir())

    assert done.returncode == 0, (done.stdout, done.stderr)
    report = json.loads(done.stdout)
    assert report["over"] == 0
    assert report["instants"] > 200
    assert sum(report["faults"].values()) >= 5
    assert report["tracebacks"] == 0
    assert left_behind == []
