"""On a Python in FIPS mode, a standalone agent serves metrics, and cluster features give one clear
error.

The test imitates RHEL 9, on which the hash BLAKE2b accepts no digest size.
"""

import pytest

from tests.support.harness.agent.agents import run_esnode, running_agent

pytestmark = pytest.mark.process

FIPS_PYTHON = """
import hashlib
def blake2b(data=b""):
    raise ValueError("[digital envelope routines] unsupported")
hashlib.blake2b = blake2b
"""


def test_cluster_commands_and_a_members_agent_give_one_error(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(FIPS_PYTHON)
    state = f"--state-dir={tmp_path}/state"

    def check_refused(*words):
        done = run_esnode(tmp_path, state, *words, PYTHONPATH=str(tmp_path))
        assert done.returncode == 2
        assert "FIPS mode" in " ".join(done.stderr.split())
        assert "Traceback" not in done.stderr

    check_refused("cluster", "init", "lab")
    check_refused("cluster", "join", "token")
    assert not (tmp_path / "state").exists()
    assert run_esnode(tmp_path, state, "cluster", "init", "lab").returncode == 0
    check_refused("agent", "--listen-address=127.0.0.1:0", "--cluster-bind=127.0.0.1:0")


def test_agent_outside_a_cluster_serves_its_metrics(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(FIPS_PYTHON)

    with running_agent(tmp_path, within=("env", f"PYTHONPATH={tmp_path}")) as agent:
        assert agent.samples("esnode_agent_build_info")
