"""0.13.0 relays a GPU's drain, never takes it for the node's, and opens a state that has one."""

import contextlib
import json

import pytest

from tests.compat.racks import ONE, TWO, UpgradingRack
from tests.compat.release import install
from tests.support.harness.agent.agents import eventually, run_esnode

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_gpu_drain_through_an_upgrade_a_rollback_and_another_upgrade(tmp_path, tmp_path_factory):
    release = install(tmp_path_factory.mktemp("release"), "0.13.0")
    with contextlib.ExitStack() as stack:
        rack = UpgradingRack(tmp_path, stack, release)
        rack.names = (ONE, TWO)
        rack.form()
        rack.upgrade(ONE)

        def assert_availability(*expected):
            for asked in rack.names:
                gpus = rack.agents[asked].get("/v1/cluster/gpus").json()["gpus"]
                of_one = [gpu["availability"] for gpu in gpus if gpu["node_name"] == ONE]
                assert of_one == list(expected)
                assert {gpu["availability"] for gpu in gpus if gpu["node_name"] == TWO} == {"free"}

        def records(name):
            return rack.agents[name].get("/v1/cluster/operator-log").json()["records"]

        eventually(lambda: assert_availability("free", "free"))
        before = records(ONE)
        words = (f"--state-dir={rack.state_dir(ONE)}", "cluster", "drain", TWO, "--gpu=0")
        refused = run_esnode(tmp_path, *words)
        assert refused.returncode == 2
        assert f"{TWO} runs esnode 0.13.0" in refused.stderr
        assert "cannot drain a single GPU" in refused.stderr
        assert records(ONE) == before

        rack.run("cluster", "drain", ONE, "--gpu=1", "--reason=fan")
        eventually(lambda: assert_availability("free", "closed"))
        assert "drained (fan)" in rack.run("gpus", "--json", on=TWO)

        def assert_old_agent_is_informed():
            assert len(records(TWO)) == len(records(ONE))
            rows = json.loads(rack.run("nodes", "--json", on=TWO))["nodes"]
            assert {row["name"]: row["flags"] for row in rows}[ONE] == ["gpu_drained"]

        eventually(assert_old_agent_is_informed)

        rack.agents[ONE].end()
        rack.environments[ONE] = release.environment
        rack.start(ONE)
        assert release.is_running(rack.agents[ONE])
        eventually(lambda: assert_availability("free", "free"))
        assert len(records(ONE)) == len(records(TWO)) > len(before)
        rack.script(ONE, "true", "succeeded", "--gpus=2")

        rack.upgrade(ONE)
        eventually(lambda: assert_availability("free", "closed"))
