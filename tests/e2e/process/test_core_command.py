"""`esnode-core`, the predecessor's command name."""

import subprocess
import sys

import pytest

from esnode import __version__
from esnode.base.state_dir import announced_address
from esnode.client import fetch_status
from tests.support.harness.agent.agents import clean_environment, wait_until

pytestmark = pytest.mark.process
CORE = [sys.executable, "-c", "from esnode.cli import core_main; core_main()"]


@pytest.mark.parametrize("flags", [[], ["--scrape-interval", "2s"]])
def test_without_a_command_it_runs_the_agent(tmp_path, flags):
    environment = clean_environment(
        tmp_path, ESNODE_STATE_DIR=str(tmp_path), ESNODE_LISTEN_ADDRESS="127.0.0.1:0"
    )
    with subprocess.Popen([*CORE, *flags], cwd=tmp_path, env=environment) as agent:
        try:
            wait_until(lambda: announced_address(tmp_path), seconds=60, why="the agent's start")
            sources = fetch_status(announced_address(tmp_path))["sources"]
        finally:
            agent.terminate()
    cpu = next(source for source in sources if source["collector"] == "cpu")
    assert cpu["interval_seconds"] == (2 if flags else 5)


def test_commands_work_as_in_esnode():
    assert __version__ in subprocess.check_output([*CORE, "version"], text=True)
