"""A row from a file, over a rack of this version and a rack of release 0.3.0."""

from contextlib import ExitStack

import pytest

from tests.compat.release import install
from tests.support.harness.agents import wait_until
from tests.support.harness.power_racks import PowerRack
from tests.support.harness.temporary_limits import is_within

pytestmark = [pytest.mark.process, pytest.mark.slow]
NEW, OLD = "gpu-01", "gpu-02"


def test_older_agent_trades_in_a_row_and_is_covered_under_its_limit(tmp_path):
    (tmp_path / "release").mkdir()
    release = install(tmp_path / "release", "0.3.0")
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, (NEW, OLD))
        rack.start(NEW)
        rack.run("cluster", "init", "lab", "--name", NEW)
        token = tmp_path / "token"
        token.write_text(rack.run("cluster", "invite", "--rack", "r02"))
        rack.run("cluster", "join", "--name", OLD, "--token-file", str(token), on=OLD)
        assert release.is_running(rack.start(OLD, **release.environment))
        wait_until(
            lambda: OLD in rack.agents[NEW].get("/v1/cluster").text, seconds=90, why="joined"
        )
        cap = rack.power(NEW)["cap"]
        floor = cap["lowest_watts"] + 20
        budget = round((floor + cap["highest_watts"]) / 0.97)
        slots = "".join(
            f'[[slots]]\nslot = "{name}"\nnode = "{name}"\nfloor = {floor}\n' for name in rack.names
        )
        (tmp_path / "row.toml").write_text(f'currency = "row:a"\nbudget = {budget}\n{slots}')
        rack.run("power", "create", "--file", str(tmp_path / "row.toml"), "--yes", "--wait=0s")

        for busy, idle in ((OLD, NEW), (NEW, OLD)):
            rack.load(idle, 0.0)
            rack.load(busy, 1.0)
            wait_until(
                lambda: rack.cap(busy) > rack.cap(idle) + 300 > 300,  # noqa: B023
                seconds=90,
                why=f"watts move to {busy}",
            )
        watts = budget - 200
        rack.run(
            "power", "limit", "add", "row:a", f"--to={watts}", "--for=1h", "--reason=test",
            "--wait=0s", "--yes",
        )  # fmt: skip

        wait_until(lambda: is_within(rack, watts), seconds=90, why="the new agent covers")
        wait_until(
            lambda: rack.agents[OLD].get("/v1/power/limits").json()["limits"],
            seconds=90,
            why="the older agent stores the limit, and so relays it",
        )
        assert "esnode_power_malformed_total 0" in rack.agents[OLD].get("/metrics").text
