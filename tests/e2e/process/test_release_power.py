"""A rack counts as unprotected while one of its agents has let go of its GPUs with `esnode
release`.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.power_racks import PowerRack

pytestmark = pytest.mark.process

NAMES = ("gpu-01", "gpu-02")


@pytest.fixture
def rack(tmp_path: Path) -> Iterator[PowerRack]:
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, names=NAMES)
        rack.form()
        rack.create_budget()
        wait_until(lambda: grades(rack) == {"A"}, seconds=30, why="the rack is protected")
        yield rack


def grades(rack: PowerRack) -> set[str]:
    """Return the grade (A, B or C) with which each node rates the enforcement of the
    rack's budget.
    """
    return {rack.power(name)["currencies"][0]["grade"] for name in NAMES}


@pytest.mark.slow
def test_rack_is_unprotected_while_a_node_has_released_its_gpus(rack: PowerRack) -> None:
    rack.run("release")

    wait_until(lambda: grades(rack) == {"C"}, seconds=20, why="both say so")
    wait_until(
        lambda: rack.power("gpu-01")["cap"]["in_force_watts"] is None,
        seconds=30,
        why="it does not know its cap",
    )
    wait_until(
        lambda: not rack.power("gpu-01")["gate"]["is_open"], seconds=30, why="the gate closes"
    )
    wait_until(
        lambda: rack.power("gpu-02")["currencies"][0]["caps_watts"] is None,
        seconds=30,
        why="nobody adds up caps without it",
    )
    seen = rack.power("gpu-02")
    assert (
        seen["currencies"][0]["grade_reason"] == "budget NOT enforced: no confirmed cap for gpu-01"
    )
    assert seen["gate"]["is_open"]

    rack.run("release", "--resume")

    wait_until(lambda: grades(rack) == {"A"}, seconds=30, why="the rack is protected again")
    wait_until(lambda: rack.power("gpu-01")["gate"]["is_open"], seconds=20, why="work may start")
    assert rack.check_budget().violation_count == 0
