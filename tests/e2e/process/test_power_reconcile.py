"""`esnode power reconcile` adds new nodes to a rack's budget automatically, here with real agents.

If the budget has room for one more node and two compete, only one is added. `budget set --keep-cut`
does not raise a budget again that an operator has lowered.
"""

import subprocess
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import clean_environment, esnode_command, wait_until
from tests.support.harness.power.power_racks import NAMES, PowerRack

pytestmark = pytest.mark.process


@pytest.mark.slow
def test_one_of_two_nodes_takes_the_slot_and_a_cut_is_kept(tmp_path):
    file, log = tmp_path / "racks.yaml", tmp_path / "reconcile.log"
    file.write_text("r01: {power: 4kW, nodes: 2}\n")
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, NAMES[:1])
        rack.form()
        keys = str(tmp_path / "keys")
        rack.run(
            "cluster", "operator", "add", "helm", "--role=operator", "--rack=r01", "--to", keys
        )
        words = ("power", "reconcile", str(file), "--interval=1s", "--operator-dir", keys)
        signer = subprocess.Popen(
            esnode_command(*words, "--state-dir", str(rack.state_dir(NAMES[0]))),
            env=clean_environment(tmp_path),
            stdout=stack.enter_context(log.open("w")),
        )
        stack.enter_context(signer)
        stack.callback(signer.kill)

        def wait_for_line(text):
            wait_until(lambda: text in log.read_text(), seconds=120, why=text)

        def has_open_gate(name):
            return rack.agents[name].get("/readyz?gate=1").status == 200

        wait_for_line("r01: as declared")
        token = rack.run("cluster", "invite", "--rack", "r01").strip()
        for name in NAMES[1:]:
            rack.start(name)
            rack.run("cluster", "join", token, "--name", name, on=name)
        wait_for_line("waits for a slot: all 2 are taken")
        (domain,) = rack.power(NAMES[0])["currencies"]
        holders = {slot["node"] for slot in domain["slots"]}
        (loser,) = set(NAMES) - holders
        wait_until(lambda: all(map(has_open_gate, holders)), seconds=120, why="open gates")
        wait_until(lambda: not has_open_gate(loser), seconds=120, why="a closed gate")

        rack.run("power", "budget", "set", "r01", "3.5kW", "--yes", "--wait=0s")
        wait_for_line("is not raised automatically")
        output = rack.run(
            "power", "budget", "set", "r01", "4kW", "--keep-cut", "--yes", "--wait=0s",
            with_stderr=True,
        )  # fmt: skip
        assert "is already 3,500 W" in output
        assert rack.power(NAMES[0])["currencies"][0]["budget_watts"] == 3500
