"""Imports are most of a command's CPU time, so the frequent ones must not load the agent's."""

import pytest

from tests.support.harness.agent.agents import run_esnode, running_agent
from tests.support.harness.jobs.job_agents import end_all

pytestmark = pytest.mark.process

COMMANDS = ("job submit --name one -- true", "status", "gpus", "jobs", "job show one", "why one")
AGENT_LIBRARIES = {"httpx", "httpcore", "trio", "rich", "cryptography", "ssl"}


def test_frequent_commands_load_no_library_of_the_agent(tmp_path):
    try:
        with running_agent(tmp_path, "--hardware=simulated:h100x1") as agent:
            state = f"--state-dir={agent.state_dir}"
            for command in COMMANDS:
                done = run_esnode(tmp_path, state, *command.split(), PYTHONPROFILEIMPORTTIME="1")
                loaded = {line.rpartition("|")[2].strip() for line in done.stderr.splitlines()}

                assert "click" in loaded, command
                assert loaded.isdisjoint(AGENT_LIBRARIES), command
    finally:
        end_all(tmp_path / "agent-state")
