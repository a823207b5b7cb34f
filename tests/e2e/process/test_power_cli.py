"""`esnode power` with real agents, from a rack's proposed budget to a node's retirement."""

import signal
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.power_racks import NAMES, PowerRack

pytestmark = pytest.mark.process


@pytest.fixture
def rack(tmp_path: Path) -> Iterator[PowerRack]:
    with ExitStack() as stack:
        yield PowerRack(tmp_path, stack)


def domain_id(rack: PowerRack) -> dict[str, Any]:
    found: Any = rack.power(NAMES[0])["currencies"]
    return dict(found[0])


def is_failed(rack: PowerRack, name: str) -> bool:
    nodes: Any = rack.agents[NAMES[0]].get("/v1/cluster").json()["nodes"]
    return any(node["name"] == name and node["state"] == "failed" for node in nodes)


@pytest.mark.slow
def test_an_operator_runs_a_rack_from_the_command_line(rack: PowerRack) -> None:
    rack.form()
    proposed = tomllib.loads(rack.run("power", "genesis", "--propose"))
    assert [slot["node"] for slot in proposed["slots"]] == list(NAMES)
    assert "no power budget" in rack.run("power", "status")

    rack.create_budget()
    for name in NAMES:
        assert rack.run("power", "gate", "--timeout", "20s", on=name) == "open: enforcing\n"
    rack.run("power", "genesis", "--file", str(rack.folder / "rack.toml"), "--yes", code=1)

    cut = rack.budget_watts - 200
    rack.run("power", "budget", "set", "r01", str(cut), "--yes")
    rack.run("power", "budget", "set", "r01", "100", "--yes", code=1)
    rack.run("power", "budget", "set", "r07", str(cut), "--yes", code=2)
    assert domain_id(rack)["budget_watts"] == cut
    assert not any(slot["is_behind"] for slot in domain_id(rack)["slots"])
    assert "is allocated" in rack.run("power", "explain", "gpu-02")

    off = ("power", "retire", "gpu-03", "--powered-off", "--yes")
    rack.run(*off, code=1)  # refused, because the node is alive
    rack.agents.pop("gpu-03").end(signal.SIGKILL)
    wait_until(lambda: is_failed(rack, "gpu-03"), seconds=40, why="gpu-03 is given up")
    rack.run(*off)
    assert domain_id(rack)["epoch"] == [2, 0]
    assert "gpu-03" not in str(domain_id(rack)["closing"])
    log = rack.run("cluster", "log")
    assert f"the budget of rack:r01 is {cut:,} W" in log
    assert "decommissioned from rack:r01 as powered off" in log


def test_node_with_cap_unset_by_a_torn_file_is_reported_faulty(tmp_path: Path) -> None:
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, names=NAMES[:1])
        rack.form()
        rack.create_budget()
        rack.run("power", "gate", "--timeout", "20s")
        rack.agents[NAMES[0]].end(signal.SIGKILL)
        torn = rack.state_dir(NAMES[0]) / "roster.log"
        torn.write_bytes(bytes(torn.stat().st_size))
        rack.start(NAMES[0])
        wait_until(
            lambda: rack.agents[NAMES[0]].get("/v1/cluster").json()["code"] != "no-cluster",
            seconds=30,
            why="it has tried",
        )
        wait_until(
            lambda: torn.name in rack.agents[NAMES[0]].get("/v1/power").text,
            seconds=30,
            why="power control knows the cause",
        )
        # For its first 3 s, the node only says that its cap is not set yet.
        wait_until(
            lambda: "identity cannot be loaded" in rack.agents[NAMES[0]].get("/v1/power").text,
            seconds=30,
            why="power control has stopped waiting for the cluster",
        )

        power = rack.run("power", "status", code=1)
        cluster = rack.run("cluster", "status", code=1, with_stderr=True)

    assert "unavailable" in power
    assert "the node's identity cannot be loaded" in power
    assert "no power budget" not in power
    assert torn.name in power
    assert torn.name in cluster
