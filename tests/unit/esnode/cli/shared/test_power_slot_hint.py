"""When a node joins a rack with a power budget, `cluster join` prints how to add it
to that budget.
"""

from pathlib import Path
from typing import Any

import pytest

from esnode.cli.shared.slot_advice import slot_hint
from tests.support.fakes.agent_api import fake_agent, joined_answer
from tests.support.harness.cluster.cluster_machines import Machine, found, new_machine, token_of

FULL = [
    {"slot": "u01", "node_id": "a" * 32, "state": "silent"},
    {"slot": "u40", "node_id": None, "state": "static"},
]


def power(*slots: dict[str, Any]) -> dict[str, Any]:
    return {
        "schema": "esnode.power/1",
        "currencies": [{"currency": "rack:r01", "slots": [*FULL, *slots]}],
    }


def node(**more: str) -> dict[str, str]:
    return {"id": "9" * 32, "name": "gpu-04", "rack": "r01", **more}


@pytest.mark.parametrize("state", ["empty", "off"])
def test_hint_names_a_free_slot_and_the_join_command(state: str) -> None:
    line = slot_hint(power({"slot": "u07", "node_id": None, "state": state}), node())

    assert line.endswith("`esnode power join gpu-04 --slot u07`")


def test_a_full_rack_suggests_a_new_slot() -> None:
    assert slot_hint(power(), node()).endswith("`esnode power join gpu-04 --slot u02`")


def test_an_empty_slot_comes_before_that_of_a_retired_node() -> None:
    retired = {"slot": "u02", "node": "gpu-02", "node_id": "b" * 32, "state": "off"}
    empty = {"slot": "u07", "node_id": None, "state": "empty"}

    assert slot_hint(power(retired, empty), node(), {"b" * 32}).endswith("--slot u07`")


def test_hint_does_not_choose_among_failed_members() -> None:
    slots = [
        {"slot": f"u0{digit}", "node": f"gpu-0{digit}", "node_id": digit * 32, "state": "missing"}
        for digit in "23"
    ]

    line = slot_hint(power(*slots), node(), {"2" * 32, "3" * 32})

    assert "replaces an unreachable node (gpu-02, gpu-03)" in line
    assert "`esnode cluster recover OLD --powered-off --replace-with gpu-04`" in line


def test_no_hint_if_the_node_has_or_needs_no_slot() -> None:
    assert slot_hint(power(), node(id="a" * 32)) == ""
    assert slot_hint(power(), node(rack="r02")) == ""
    assert slot_hint({"currencies": []}, node()) == ""


def test_cluster_join_prints_the_slot_hint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    token = token_of(found(new_machine(tmp_path, monkeypatch)))
    second = Machine(tmp_path / "second")
    answers: Any = {
        "/v1/control/cluster/join": joined_answer("gpu-04"),
        "/v1/power": (200, power()),
    }
    with fake_agent(second.state, answers=answers):
        result = second.run("join", "--name", "gpu-04", typed=token)

    assert result.exit_code == 0, result.output
    assert "rack r01 has a power budget, and gpu-04 runs no jobs" in result.stdout
