"""A node whose state directory is on a tmpfs would forget its power cap at a reboot.

`power budget set` warns of that. The budget can instead count the node as a constant load.
"""

import os
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from esnode.power.rack.mounts import ephemeral_reason
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.nvml_racks import SteadyRack
from tests.support.harness.power.power_racks import NAMES

pytestmark = [pytest.mark.process, pytest.mark.slow]
ONE, DISKLESS = NAMES[:2]


def test_budget_set_warns_and_a_static_load_covers_the_node(tmp_path):
    if os.geteuid() or not ephemeral_reason(Path("/dev/shm")):
        pytest.skip("needs root, and a tmpfs at /dev/shm")
    with tempfile.TemporaryDirectory(dir="/dev/shm") as memory, ExitStack() as stack:
        rack = SteadyRack(tmp_path, stack, (ONE, DISKLESS))
        rack.state_dir(DISKLESS).symlink_to(memory)
        rack.form()
        budget = "power", "budget", "set", "r01", "16kW"
        preview = rack.run(*budget, "--dry-run", with_stderr=True)
        assert f"! {DISKLESS}: state_dir does not survive a reboot" in preview

        rack.agents[DISKLESS].end()
        rack.run("cluster", "recover", DISKLESS, "--powered-off", "--yes")
        rack.run(*budget, "--yes", "--wait=0")
        rack.run("power", "slot", "add", "r01", DISKLESS, "--static", "7kW", "--yes")
        rack.state_dir(DISKLESS).unlink()
        rack.state_dir(DISKLESS).symlink_to(tempfile.mkdtemp(dir=memory))  # as after a reboot
        rack.start(DISKLESS)

        rack.run("power", "gate", on=DISKLESS)
        wait_until(lambda: rack.grade(ONE) == "B", seconds=90, why="an enforced budget")
