"""Scenarios in which racks go from fixed GPU limits to an enforced budget and back.

Pass the scenarios' names as arguments.
"""

from pathlib import Path

from tests.simulation.entry_point import run_and_exit
from tests.simulation.row_life import Row

SITE_WATTS = 400


class CappedRow(Row):
    """Two racks whose GPUs have fixed limits, and whose agents are in shadow mode and so write
    none.
    """

    def _watch(self, server):
        super()._watch(server)
        server.is_observing, server.hardware.site_watts = True, SITE_WATTS
        server.hardware.reset()

    def enforce(self, name, *, may_raise):
        server = self.life.servers[name]
        server.stop()
        server.is_observing, server.may_raise_limits = False, may_raise
        self.life.start(server)

    def alerts(self, name="n3"):
        alerts = self.run(name, "cluster alerts --json").document["alerts"]
        return {(one["code"], one["severity"]): one for one in alerts if one["rack"] == "r01"}


def handover(row):
    row.load(1.0, "n1", "n2")
    row.wait(8)
    assert "points faster" in row.sign("n1", "power budget set r01 3kW").output
    (early,) = (
        p for p in row.run("n1", "report --json").document["predictions"] if p["rack"] == "r01"
    )
    assert (early["slowdown_ratio"], early["site_limits"]) == (None, None)
    assert "unknown until 20 s of GPU work" in row.run("n1", "report").output
    row.wait(15)
    assert "predicted node caps" in row.alerts()["rack-shadow-mode", "info"]["message"]
    racks = row.run("n3", "cluster status --json").document["racks"]
    assert [rack["state"] for rack in racks] == ["ok", "ok"]
    assert row.run("n3", "power status").exit_code == 1

    row.hold(round(row.caps_watts() / 0.97) + 1)  # after every write, while n2 observes
    row.enforce("n1", may_raise=True)
    row.wait(70)
    assert row.limit("n1") == SITE_WATTS
    assert ("rack-unprotected", "warning") in row.alerts()
    (rack,) = row.run("n1", "power status --json").document["currencies"]
    period = row.run("n1", "report --json").document["predictions"][0]
    for limits in (rack["prediction"]["site_limits"], period["site_limits"]):
        assert sorted(limits["nodes"]) == ["n1", "n2"]
    assert rack["stranded_watts"] == 0
    assert "until every node" in " ".join(row.run("n1", "power explain").output.split())

    row.hold(None)
    row.enforce("n2", may_raise=False)
    row.wait(30)
    assert (row.limit("n1") > 600, row.limit("n2")) == (True, SITE_WATTS)
    assert row.alerts()["site-limited", "info"]["node"] == "n2"
    assert "GPU limits hold back n2;" in row.run("n3", "power status r01").output

    lowest = []
    row.life.servers["n1"].hardware.on_write = lambda: lowest.append(row.limit("n1"))
    row.enforce("n1", may_raise=True)
    row.wait(10)
    assert min(lowest, default=700) > SITE_WATTS


def under_peak(row):
    """A rack in shadow mode gets a budget with a peak, and then one node begins to enforce it."""
    row.load(1.0, "n1", "n2")
    budget = round(row.caps_watts() / 2 / 0.97) + 150
    row.sign("n1", f"power budget set r01 {budget} --peak {round(1.25 * budget)}")
    keep_static_caps(row, "n1")


def under_row(row):
    """A row of racks in shadow mode gets a budget with a peak, and then one rack begins to enforce
    it.
    """
    row.load(1.0, "n1", "n3", "n4")
    budget = round(row.caps_watts() / 0.97) + 300
    row.sign("n1", "power budget set row:a 7kW --racks r01,r02")
    row.sign("n1", f"power budget set row:a {budget} --peak {round(1.25 * budget)}")
    row.enforce("n2", may_raise=True)
    keep_static_caps(row, "n1")
    for name in ("n3", "n4"):
        row.enforce(name, may_raise=True)
    row.until(lambda: row.limit("n1") > SITE_WATTS)


def keep_static_caps(row, name):
    row.enforce(name, may_raise=True)
    row.wait(10)
    for second in range(10, 80):
        row.wait(1)
        assert row.limit(name) == SITE_WATTS, (second, row.limit(name))


def floors(row):
    def apply(floor, exit_code):
        Path("site.toml").write_text(f'[racks.r01]\nbudget = "3 kW"\nfloor = "{floor} W"\n')
        return row.sign("n1", "power site apply site.toml", exit_code).output

    assert "is too low" in apply(100, 1)
    assert "do not fit" in apply(2000, 1)
    apply(600, 0)
    (rack,) = row.run("n1", "power status --json").document["currencies"]
    assert [slot["floor_watts"] for slot in rack["slots"]] == [600, 600]
    assert "set the floor" not in apply(600, 0)


def way_back(row):
    row.sign("n1", "power budget set r01 1.4kW")
    row.run("n4", "control pause")
    row.wait(15)
    assert "n4: Automatic actions are paused" in row.run("n1", "cluster status").output
    assert ("site-limited", "info") not in row.alerts("n1")
    assert "stay in force on n2." in row.sign("n1", "power budget set r01 1.5kW").output
    row.sign("n1", "power budget remove r01")
    row.until(lambda: row.limit("n1") == row.limit("n2") == SITE_WATTS)


def play(folder, *parts):
    row = CappedRow(folder)
    for part in parts:
        globals()[part](row)


if __name__ == "__main__":
    run_and_exit(play)
