"""The service's umask must not lock users out of their jobs or hide the agent's address."""

import pytest

from tests.support.harness.agent.agents import run_esnode, running_agent


@pytest.mark.process
def test_shared_paths_stay_accessible(tmp_path):
    with running_agent(tmp_path, within=("sh", "-c", 'umask 077; exec "$@"', "sh")) as agent:
        done = run_esnode(tmp_path, f"--state-dir={agent.state_dir}", "job", "submit", "--", "true")
        assert done.returncode == 0, done.stderr
        paths = (agent.state_dir / name for name in (".", "jobs", "agent.json"))

        assert [path.stat().st_mode & 0o777 for path in paths] == [0o711, 0o711, 0o644]
