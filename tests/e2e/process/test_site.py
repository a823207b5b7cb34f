"""Six real agents in three racks and two rows, set up from one file."""

import json
import signal
from contextlib import ExitStack

import pytest

from esnode.cli.demo.budget_checker import BudgetChecker
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.power_racks import MARGIN_RATIO, PowerRack, boottime_seconds

pytestmark = [pytest.mark.process, pytest.mark.slow]

RACKS = {"n1": "r01", "n2": "r01", "n3": "r02", "n4": "r02", "n5": "r03", "n6": "r03"}
SITE = """\
[domains.site]
budget = "10 kW"
contains = ["row-a", "row-b"]

[domains.row-a]
budget = "6.4 kW"
contains = ["r01", "r02"]

[domains.row-b]
budget = "4.6 kW"
contains = ["r03"]

[racks]
r01 = { budget = "4.4 kW" }
r02 = { budget = "4.4 kW" }
r03 = { budget = "4.6 kW" }
"""


def test_every_budget_holds_while_load_moves_a_node_joins_one_dies_and_a_row_is_cut(tmp_path):
    with ExitStack() as stack:
        site, file = PowerRack(tmp_path, stack, ("n1",)), tmp_path / "site.toml"

        def run(line, **options):
            return site.run(*line.split(), **{"on": "n1"} | options)

        def add(name, rack):
            (tmp_path / "token").write_text(run(f"cluster invite --rack {rack}"))
            site.start(name)
            run(f"cluster join --name {name} --token-file {tmp_path}/token", on=name)

        def watch(names, watts):
            paths = [site.machine_path(name) for name in names.split()]
            allowed = watts * (1 - MARGIN_RATIO)
            return BudgetChecker(paths, allowed_watts=allowed, since_seconds=boottime_seconds())

        def nodes():
            return site.agents["n1"].get("/v1/cluster").json()["nodes"]

        site.start("n1")
        run("cluster init lab --name n1")
        for name, rack in list(RACKS.items())[1:]:
            add(name, rack)
        wait_until(
            lambda: sum(bool(one["power"]["lowest_watts"]["value"]) for one in nodes()) == 6,
            seconds=90,
            why="every node reports its range",
        )
        file.write_text(SITE)
        run(f"power site apply {file} --yes")
        assert "Nothing to change" in run(f"power site apply {file} --yes", on="n6")
        checkers = [
            watch("n1 n2 n3 n4 n5 n6", 10_000),
            watch("n1 n2 n3 n4", 6400),
            watch("n5 n6", 4600),
            watch("n1 n2", 4400),
            watch("n3 n4", 4400),
        ]

        for busy, idle in ((("n1", "n2"), ("n3", "n4")), (("n3", "n4"), ("n1", "n2"))):
            for name in (*busy, *idle):
                site.load(name, float(name in busy))
            wait_until(
                lambda busy=busy: sum(map(site.cap, busy)) > 3700,
                seconds=90,
                why="watts cross racks",
            )

        add("n7", "r03")
        wait_until(
            lambda: site.power("n7")["state"] == "parked",
            seconds=90,
            why="the new node waits for its slots",
        )
        wait_until(
            lambda: all(one["power"]["lowest_watts"]["value"] for one in nodes()),
            seconds=90,
            why="n7 reports",
        )
        run("power join n7 --slot u03 --yes")
        wait_until(
            lambda: site.power("n7")["gate"]["is_open"], seconds=90, why="the new node may work"
        )
        checkers += [watch("n1 n2 n3 n4 n5 n6 n7", 10_000), watch("n5 n6 n7", 4600)]
        for name in site.agents:
            site.load(name, 1.0)

        site.agents.pop("n2").end(signal.SIGKILL)
        run("power limit add row-a --to 5.8kW --for 1h --reason ups --yes --wait 55s")
        checkers.append(watch("n1 n2 n3 n4", 5800))
        rows = json.loads(run("power site status row-a --json"))["domains"]

        assert (rows[0]["id"], rows[0]["limit_watts"]) == ("row:a", 5800)
        results = [checker.conclude() for checker in checkers]
        assert [one.violation_count for one in results] == [0] * len(checkers)
        assert all(one.instants for one in results)
