"""`sudo esnode simulated` changes the simulated hardware's files, which must keep their owner.

Otherwise, an agent that runs as an ordinary user could no longer write them.
"""

import os
import tempfile
from pathlib import Path

import pytest

from esnode.drivers.simulated.store import Store
from tests.support.harness.agent.agents import run_esnode

AGENT_UID = 65534


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_change_by_root_keeps_the_owner_of_the_directory(tmp_path):
    with tempfile.TemporaryDirectory() as name:  # other users cannot enter pytest's directory
        path = Path(name) / "machine.json"
        Store(path).create("h100x2")
        for file in (path.parent, *path.parent.iterdir()):
            os.chown(file, AGENT_UID, AGENT_UID)

        done = run_esnode(tmp_path, "simulated", "load", "all", "1.0", "--path", str(path))

        assert done.returncode == 0, done.stderr
        assert {file.stat().st_uid for file in path.parent.iterdir()} == {AGENT_UID}
