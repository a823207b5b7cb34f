"""When `esnode power gate` times out waiting for a node's cap, it reports the right reason.

It blames the agent only if a whole request went unanswered.
"""

import importlib
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

gate = importlib.import_module("esnode.cli.power.gate")


@pytest.mark.parametrize(
    ("hangs_at", "reason"), [(9.9, "the GPU driver is missing"), (2.0, "no answer")]
)
def test_gate_blames_the_agent_only_after_a_full_request(monkeypatch, tmp_path, hangs_at, reason):
    clock = SimpleNamespace(now=0.0)

    def sleep(seconds):
        clock.now += seconds

    def query_gate(endpoint, seconds):
        if clock.now < hangs_at:
            return False, "the GPU driver is missing"
        sleep(seconds + 0.01)
        return False, "no answer"

    monkeypatch.setattr(gate, "monotonic_seconds", lambda: clock.now)
    monkeypatch.setattr(gate, "time", SimpleNamespace(sleep=sleep))
    monkeypatch.setattr(gate, "query_gate", query_gate)

    result = CliRunner().invoke(gate.gate, ["--timeout=10s", f"--socket={tmp_path}/agent.sock"])

    assert result.exit_code == 1
    assert f"the power gate is closed: {reason}" in result.stderr
