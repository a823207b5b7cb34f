"""Scenarios in which a rack loses one of its power feeds.

They run the real agents and commands on a virtual clock. Run this module in its own process,
because it permanently replaces the clock, threads and network. Output lines that begin with
`measured` give the reaction times. A second argument is the seed.
"""

import sys
from pathlib import Path

from esnode.power.budgets.declared import read_declared_racks
from esnode.power.node.held_back import power_shortfall
from esnode.sdk import Agent, Operator
from esnode.sdk.power.reconciler import Reconciler
from simulations.life.cluster import Cluster
from simulations.life.feeds import wire
from tests.simulation.entry_point import run_and_exit
from tests.simulation.row_life import Row

FALLBACK_WATTS = 2300
SET = f"power budget set r01 3kW --fallback {FALLBACK_WATTS} --feeds pdu-a,pdu-b"


class Rack(Row):
    """Three busy nodes with one GPU each, and two metered feeds."""

    def __init__(self, folder, seed, racks):
        self.life = Cluster(seed, folder, lambda line: print(line, file=sys.__stdout__, flush=True))
        self.life._gpus_count, self.life._observing_ratio = 1, 0
        self.bound_watts, self.life.on_join = None, self._watch
        for number, rack in enumerate(racks, 1):
            self.life.add(f"n{number}", rack)
            self.wait(self.life._rng.random())
        self.load(1.0, *self.life.servers)
        self.wait(4)

    def wire(self, domain="r01"):
        self.states = wire(self.life, domain).states
        self.wait(5)

    def begin(self, options=""):
        self.wire()
        output = self.sign("n1", f"{SET} {options}").output
        self.wait(12 + self.life._rng.random())
        assert self.is_lifted()
        return " ".join(output.split())

    def is_lifted(self):
        return self.caps_watts() > 2700

    def is_within(self):
        return self.caps_watts() <= FALLBACK_WATTS

    def timed(self, name, is_done, seconds):
        start = self.life.now
        while not is_done() and self.life.now - start < seconds:
            self.wait(0.1)
        print(f"measured {name}: {self.life.now - start:.1f} s", flush=True)
        assert is_done(), (name, self.life.describe_limits())

    def text(self, command, node="n1"):
        return " ".join(self.run(node, command).output.split())

    def fallback(self):
        return self.life.config("r01").fallback


def lost_feed(rack):
    assert "up to 3,300 W, 143% of the fallback, for about 6 s, or 12 s" in rack.begin(
        "--peak 3300"
    )
    assert "lifted while pdu-a, pdu-b work; reactive" in rack.text("power status")
    rack.states["pdu-a"] = "lost"
    rack.timed("zero", rack.is_within, 6)
    rack.bound_watts = FALLBACK_WATTS
    for state in ("lost", "ok", "lost"):
        rack.states["pdu-a"] = state
        rack.wait(12)
    assert rack.text("cluster alerts").count("feed pdu-a carries almost no load") == 1
    assert "ACTIVE, met" in rack.text("power status")
    assert "under the fallback" in rack.text("power status")
    shortfall = power_shortfall(rack.life.servers["n1"].agent.power)
    assert shortfall.demand_watts > shortfall.cap_watts
    assert shortfall.temporary_limit.startswith("the fallback of")
    assert shortfall.is_fallback
    print(f"measured use: {rack.caps_watts() / FALLBACK_WATTS:.1%}", flush=True)
    assert rack.caps_watts() >= 0.9 * FALLBACK_WATTS
    assert "after the last good readings" in rack.text("cluster events")
    rack.life.servers["n2"].kill()
    rack.life.start(rack.life.servers["n2"])
    rack.wait(8)
    rack.states["pdu-a"], rack.bound_watts = "ok", None
    rack.timed("return", rack.is_lifted, 60)
    assert "fallback" not in rack.text("cluster alerts")


def silent_meter_and_agent(rack):
    rack.begin()
    rack.states["pdu-b"] = "silent"
    rack.life.servers["n2"].kill()
    rack.timed("silent", rack.is_within, 12)
    rack.bound_watts = FALLBACK_WATTS
    rack.wait(15)
    assert "no fresh reading of feed pdu-b" in rack.text("cluster alerts")


def restart_then_stuck_meter(rack):
    rack.begin()
    rack.life.servers["n2"].stop()
    rack.life.start(rack.life.servers["n2"])
    rack.wait(5)
    rack.timed("restart, after 5 s", rack.is_lifted, 12)
    rack.wait(5)
    assert "falls back" not in rack.text("cluster events")
    rack.sign("n1", "power budget set r01 6kW")  # or the emergency throttle would cut first
    rack.states["pdu-a"] = "stuck"
    rack.timed("stuck", rack.is_within, 18)
    assert "the meter of feed pdu-a is stuck" in rack.text("cluster alerts")


def agents_beyond_cover(rack):
    rack.begin()
    dead, older = rack.life.servers["n2"], rack.life.servers["n3"]
    older.stop()
    older.old_version = "0.4.0"
    rack.life.start(older)
    rack.wait(20)
    assert "fallback" not in rack.text("cluster alerts")
    dead.kill()
    rack.wait(22)
    assert "in advance" in rack.text("cluster alerts")


def commands(rack):
    assert "reads a meter pdu-a" in rack.sign("n1", SET, exit_code=1).output
    rack.wire()
    assert "floors" in rack.sign("n1", SET.replace("2300", "900"), exit_code=1).output
    rack.sign("n1", SET.replace("2300", "3000"), exit_code=2)
    rack.sign("n1", SET.partition(" --feeds")[0], exit_code=2)
    assert rack.life.config("r01") is None
    assert "% of the fallback" not in rack.sign("n1", SET.replace("3kW", "2875")).output
    assert "130% of the fallback" in rack.sign("n1", "power budget set r01 3kW").output
    rack.sign("n1", SET.replace("2300", "2400") + " --keep-cut")
    assert rack.fallback().watts == FALLBACK_WATTS
    changed = rack.sign("n1", SET.replace("2300", "2200") + " --if-changed --json")
    assert changed.document["accepted"]
    assert "all GPUs busy 711 W" in " ".join(changed.output.partition("A FEED LOST")[2].split())
    lost = rack.run("n1", "power capacity --add 0 --json").document
    assert 0.3 < lost["fallback"]["speed_ratio"] < lost["rows"][0]["speed_ratio"]
    equal = rack.run("n1", "power capacity --add 0 --budget 2200 --json").document["outlook"]
    assert abs(lost["fallback"]["speed_ratio"] - equal["rows"][0]["strict_speed_ratio"]) < 0.01
    assert "With a feed lost (2,200 W)" in rack.text("power capacity --add 0")
    exported = rack.run("n1", "power site export").stdout
    rack.sign("n1", "power budget set r01 3kW --fallback none")
    assert rack.fallback() is None
    planned = rack.run("n1", "power capacity --add 1 --fallback 2.6kW --json").document["fallback"]
    assert planned["added_speed_ratio"] < lost["fallback"]["speed_ratio"] < planned["speed_ratio"]
    assert "r01: With a feed lost (900 W), the floors do not fit" in rack.text(
        "power capacity --by rack --fallback 900"
    )
    assert rack.run("n1", "power capacity --fallback 3kW").exit_code == 2
    for text, option, watts in (
        (exported, "", 2200),
        ('[racks.r01]\nbudget = "3 kW"', "", 2200),
        ('[racks.r01]\nbudget = "3 kW"', "--prune", None),
    ):
        Path("site.toml").write_text(text)
        rack.sign("n1", f"power site apply site.toml {option}")
        assert (rack.fallback() and rack.fallback().watts) == watts


def signer(rack):
    rack.sign("n1", "power budget set r01 2300")
    table = {"power": "3kW", "nodes": 3, "fallback": "2.3kW", "feeds": ["pdu-a", "pdu-b"]}
    server = rack.life.servers["n1"]
    with Agent.connect(state_dir=server.folder) as agent:
        operator = Operator(agent, operator_dir=rack.life.key_folder("admin"))
        slowdown = operator.predict_slowdown(operator.plan_budget("r01", 2500), is_full_load=True)
        preview = rack.sign("n1", "power budget set r01 2500 --dry-run").output
        assert slowdown > 0
        assert f" {slowdown:.0%}" in preview.partition("\nall GPUs busy")[2].splitlines()[0]
    reconciler = Reconciler(operator._session, read_declared_racks({"r01": table}))
    for expected in ((2300, False), (3000, True)):
        for _ in range(3):
            reconciler.step()
            rack.wait(1)
        config = server.agent.power.deps.rack_state.rack_config
        assert (config.budget_watts, bool(config.fallback)) == expected
        rack.wire()


def row(rack):
    rack.sign("n1", "power budget set r01 3kW")
    rack.sign("n3", "power budget set r02 2kW")
    rack.sign("n1", "power budget set row:a 3kW --racks r01,r02")
    rack.life.servers["n3"].meter_tables = [{}]  # r02 depends on the readings of r01
    rack.wire("row:a")
    rack.sign("n3", SET.replace("r01", "row:a"))
    rack.wait(15)
    assert rack.is_lifted()
    rack.states["pdu-b"] = "lost"
    rack.timed("zero in a row", rack.is_within, 8)
    rack.wait(6)
    assert "ACTIVE, met" in rack.text("power status row:a", "n3")
    (domain,) = rack.run("n1", "cluster status --json").document["domains"]
    assert domain["limit_watts"] == FALLBACK_WATTS


def quiet(rack, seconds=3600):
    """Assert that a changing load never makes the agents wrongly assume a lost feed and lower the
    budget. This takes too long for the regular test runs.
    """
    rack.begin()
    states = [one.agent.power.deps.rack_state for one in rack.life.servers.values()]
    for second in range(seconds):
        if second % 45 == 0:
            rack.load(rack.life._rng.choice((0.0, 0.6, 1.0)), *rack.life.servers)
        rack.wait(1)
        assert not any(active := [one.fallbacks.active for one in states]), (second, active)
    print(f"measured false fallbacks in {seconds} s: 0", flush=True)


def play(folder, scenario, seed="24", *arguments):
    racks = ("r01", "r01", "r02" if scenario == "row" else "r01")
    globals()[scenario](Rack(folder, int(seed), racks), *map(int, arguments))


if __name__ == "__main__":
    run_and_exit(play)
