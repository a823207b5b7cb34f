"""A row's budget covers one rack of this version and one rack of release 0.3.0."""

from contextlib import ExitStack

import pytest

from tests.compat.release import install
from tests.support.harness.agents import wait_until
from tests.support.harness.power_racks import PowerRack
from tests.support.harness.temporary_limits import is_within

pytestmark = [pytest.mark.process, pytest.mark.slow]
NEW, OLD = "gpu-01", "gpu-02"


def two_racks(tmp_path, stack):
    (tmp_path / "release").mkdir()
    release = install(tmp_path / "release", "0.3.0")
    rack = PowerRack(tmp_path, stack, (NEW, OLD))
    rack.start(NEW)
    rack.run("cluster", "init", "lab", "--name", NEW)
    token = tmp_path / "token"
    token.write_text(rack.run("cluster", "invite", "--rack", "r02"))
    rack.run("cluster", "join", "--name", OLD, "--token-file", str(token), on=OLD)
    assert release.is_running(rack.start(OLD, **release.environment))
    wait_until(lambda: OLD in rack.agents[NEW].get("/v1/cluster").text, seconds=90, why="joined")
    return rack


def test_older_agent_trades_in_a_row_and_is_covered_under_its_limit(tmp_path):
    with ExitStack() as stack:
        rack = two_racks(tmp_path, stack)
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


def test_site_file_counts_a_rack_of_an_older_agent_as_a_static_load(tmp_path):
    file = tmp_path / "site.toml"
    text = '[domains.row-a]\nbudget = {}\ncontains = "r01, r02"\n'
    text += "[racks.r01]\nbudget = 4000\n[racks.r02]\nbudget = {}\n"
    with ExitStack() as stack:
        rack = two_racks(tmp_path, stack)
        wait_until(lambda: rack.power(OLD)["cap"]["lowest_watts"], seconds=90, why="devices")
        cap = rack.power(NEW)["cap"]
        each = round((cap["lowest_watts"] + cap["highest_watts"]) / 2)
        for name in rack.names:
            rack.load(name, 1.0)

        for old_watts in (each, each + 100):
            file.write_text(text.format(2 * each, old_watts))
            rack.run("power", "site", "apply", str(file), "--yes")

            (row,) = (one for one in rack.power(NEW)["currencies"] if one["currency"] == "row:a")
            static = {one["slot"]: one["floor_watts"] for one in row["slots"] if one["is_static"]}
            assert static == {"rack:r02": old_watts}
            wait_until(lambda: is_within(rack, 2 * each), seconds=90, why="the row holds")
        assert "Nothing to change" in rack.run("power", "site", "apply", str(file))
