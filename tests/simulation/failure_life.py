"""Scenarios with one ordinary failure in a busy rack.

They run the real agents and commands on a virtual clock. Run this module in its own process,
because it permanently replaces the clock, threads and network.
"""

import re
from pathlib import Path

from esnode.power.node.departure import Stop
from simulations.life.feeds import wire
from tests.simulation.entry_point import run_and_exit
from tests.simulation.feed_life import Rack

FEEDS = "--feeds pdu-a,pdu-b"
SITE = "[racks.r01]\nbudget = {}\n"
FALLBACK = 'fallback = {}\nfeeds = "pdu-a,pdu-b"\n'


class BusyRack(Rack):
    def __init__(self, count):
        super().__init__(Path.cwd(), 24, ["r01"] * count)
        self.servers = self.life.servers

    def lowest_limit(self, name, seconds):
        """Run for `seconds`, and return the lowest value that the mean GPU limit of the running
        nodes reached.
        """
        means = []
        for _ in range(seconds):
            self.wait(1)
            limits = [self.limit(name) for name, server in self.servers.items() if server.agent]
            means.append(sum(limits) / len(limits))
        print(f"measured {name}: {min(means):.0f} W", flush=True)
        return min(means)

    def is_throttled(self):
        return self.servers["n1"].agent.power.governor.power.is_throttled

    def shut_down(self, name, stop=Stop.MACHINE):
        start = self.life.now
        self.servers[name].stop(stop)
        print(f"measured stop: {self.life.now - start:.1f} s", flush=True)
        self.servers[name].power_off()
        return self.life.now - start

    def alerts(self):
        alerts = self.run("n1", "cluster alerts --json").document["alerts"]
        return {alert["code"]: alert for alert in alerts}

    def signed(self, command, exit_code=0):
        return " ".join(self.sign("n1", command, exit_code).output.split())

    def apply(self, text, options="", exit_code=0):
        Path("site.toml").write_text(text)
        return self.signed(f"power site apply site.toml {options}", exit_code)


def feed_and_pdu():
    rack = BusyRack(3)
    rack.wire()
    rack.signed(f"power budget set r01 2875 --fallback 2300 {FEEDS}")
    rack.wait(25)
    rack.states["pdu-a"] = "silent"
    assert rack.lowest_limit("feed and PDU lost", 25) >= 0.9 * 383
    assert rack.is_within()
    assert not rack.is_throttled()


def failing_meters_without_fallback():
    rack = BusyRack(3)
    rack.wire()
    rack.signed("power budget set r01 2875")
    rack.wait(25)
    for state in ("silent", "ok", "stuck", "ok", "lost", "ok"):
        rack.states["pdu-a"] = state
        rack.wait(25)
        assert not rack.is_throttled(), state


def slow_meters():
    rack = BusyRack(3)
    wire(rack.life, "r01").refresh_seconds = 30
    rack.wire()
    rack.signed("power budget set r01 4kW")
    for ratio in (0.6, 1.0, 0.6, 1.0):
        rack.load(ratio, *rack.servers)
        rack.wait(30)
    rack.signed(f"power budget set r01 2875 --fallback 2300 {FEEDS}")
    for state in ("ok", "lost", "ok", "ok"):
        rack.states["pdu-a"] = state
        rack.wait(50)
        assert not rack.is_throttled(), state
    assert rack.lowest_limit("slow meters", 60) > 500


def undeclared_load():
    rack = BusyRack(3)
    rack.wire()
    rack.signed("power budget set r01 2875")
    rack.load(0.0, *rack.servers)
    wire(rack.life, "r01").undeclared_watts = 500
    rack.wait(70)
    rack.states["pdu-a"] = "unreachable"
    rack.wait(15)
    rack.load(1.0, *rack.servers)
    rack.wait(20)
    rack.bound_watts = 2875 - 500
    assert rack.lowest_limit("undeclared load", 120) > 300
    assert rack.caps_watts() <= rack.bound_watts


def blackout():
    rack = BusyRack(4)
    for watts in (4400, 2800):
        rack.signed(f"power budget set r01 {watts}")
    rack.wait(3)
    for server in rack.servers.values():
        server.power_off()
    for name in ("n1", "n2", "n3"):
        rack.life.start(rack.servers[name])
    rack.wait(6)
    rack.load(1.0, "n1", "n2", "n3")
    rack.wait(8)
    assert rack.lowest_limit("one node stays off", 10) >= 0.9 * 324
    assert "held by n4" in rack.text("power status")
    assert "held by n4" in rack.alerts()["power-withheld"]["message"]
    rack.signed("power limit add r01 --to 2700 --for 1h --reason test --wait 0s")
    assert rack.lowest_limit("under a limit", 8) > 270


def missed_cut():
    """A node that was off while the budget was lowered must be assumed to keep its old, higher cap,
    even after its peers restart.
    """
    rack = BusyRack(3)
    rack.signed("power budget set r01 3000")
    rack.wait(5)
    rack.servers["n3"].kill()
    rack.signed("power budget set r01 2600")
    rack.wait(5)
    for name in ("n1", "n2"):
        rack.servers[name].kill()
    for name in ("n1", "n2"):
        rack.life.start(rack.servers[name])
    rack.hold(2600)
    rack.wait(20)


def neighbour_leaves(how="shutdown"):
    static_watts = 413
    rack = BusyRack(2)
    rack.load(0.0, "n1")
    rack.wait(80 if how == "shutdown" else 0)  # the forecast forgets the load
    rack.signed("power budget set r01 1600")
    rack.hold(1600)
    rack.until(lambda: rack.limit("n2") > 550, seconds=60)
    rack.load(0.0, "n2")
    rack.wait(2)
    if how == "leave":
        assert rack.run("n2", "cluster leave --yes").exit_code == 0
    if how == "drain":
        rack.life.sign(rack.servers["n1"], "cluster drain n2")
        rack.wait(10)
    if how in ("leave", "drain"):
        rack.servers["n2"].power_off()
    else:
        assert rack.shut_down("n2", Stop.AGENT if how == "sigterm" else Stop.MACHINE) < 6
    rack.load(1.0, "n1")
    rack.wait(5)
    assert rack.lowest_limit(how, 3) >= static_watts
    if how == "shutdown":
        rack.wait(75)
        assert rack.alerts()["node-failed"]["severity"] == "warning"
        assert all(alert["severity"] != "critical" for alert in rack.alerts().values())
        rack.shut_down("n1")
        rack.hold(None)
        rack.life.start(rack.servers["n2"])
        rack.load(1.0, "n2")
        rack.wait(10)
        assert rack.lowest_limit("first to boot", 1) >= 0.9 * static_watts


def restart_and_partition():
    rack = BusyRack(2)
    rack.load(0.0, "n1")
    rack.signed("power budget set r01 1600")
    rack.until(lambda: rack.limit("n2") > 550, seconds=60)
    rack.wait(20)
    limits = {rack.limit("n2")}
    rack.servers["n2"].hardware.on_write = lambda: limits.add(rack.limit("n2"))
    rack.servers["n2"].stop()
    rack.life.start(rack.servers["n2"])
    rack.wait(8)
    assert len(limits) == 1, limits
    rack.life.network.isolated = {rack.servers["n2"].host}
    assert rack.shut_down("n2") < 12


def tight_fallback():
    rack = BusyRack(4)
    rack.wire()
    assert "tolerates 0 of 4 nodes" in rack.signed(
        f"power budget set r01 3000 --fallback 2400 {FEEDS}"
    )
    rack.wait(12)
    rack.shut_down("n4")
    assert rack.lowest_limit("clean shutdown", 30) > 368
    assert "power-withheld" not in rack.alerts()
    rack.servers["n3"].power_off()
    assert rack.lowest_limit("crash", 35) > 368
    assert "cannot meet its fallback" in rack.alerts()["power-withheld"]["message"]
    rack.states["pdu-a"] = "lost"
    assert rack.lowest_limit("feed lost too", 8) < 210


def guarded_fallback():
    rack = BusyRack(3)
    rack.wire()
    site = SITE.format(3000)
    for watts in (2500, 2400, 2500):
        assert "tolerates" in rack.apply(site + FALLBACK.format(watts))
        assert rack.fallback().watts == watts
    rack.signed(f"power budget set r01 3000 --fallback 2000 {FEEDS}")
    assert "--undo-cuts raises it" in rack.apply(site + FALLBACK.format(2500))
    assert "was lowered outside the file" in rack.apply(site, "--prune", 1)
    assert rack.fallback().watts == 2000
    rack.apply(site + FALLBACK.format(2200), "--undo-cuts")
    rack.apply(site + FALLBACK.format(2500))
    assert rack.fallback().watts == 2500
    rack.states["pdu-a"] = "lost"
    rack.wait(5)
    assert "applies now" in rack.apply(site, "--prune --undo-cuts", 1)
    for change in ("slot add r01 pump --static 900W", "margin set r01 40%"):
        assert "the fallback of r01 (2,500 W) cannot hold" in rack.signed(f"power {change}", 1)
    for line in ("floor = 900", "static = {pump = 900}"):
        assert "cannot hold" in rack.apply(site + line, exit_code=1)
    assert "the fallback of r01" in rack.signed("power slot add r01 fan --static 50W")


def renamed_row():
    rack = BusyRack(2)
    site = SITE.format(2400) + '[domains.row-{}]\nbudget = 2000\ncontains = ["r01"]\n'
    rack.apply(site.format("a"))
    rack.wire("row:a")
    rack.signed(f"power budget set row:a 2000 --fallback 1600 {FEEDS}")
    rack.wait(3)
    Path("site.toml").write_text(site.format("b"))
    plan = rack.life.sign(rack.servers["n1"], "power site plan site.toml --prune").output
    assert "the fallback of row-a is then not enforced" in " ".join(plan.split())
    rack.states["pdu-a"] = "lost"
    rack.wait(5)
    assert "would lift the fallback of row-a" in rack.apply(site.format("b"), "--prune", 1)
    assert rack.life.domains == ["row:a"]


def undone_cut():
    rack = BusyRack(2)
    rack.apply(SITE.format(2000))
    for watts in (1900, 1500):
        rack.signed("power budget set r01 1500")
        assert "was cut outside the file" in rack.apply(SITE.format(2000))
        rack.apply(SITE.format(watts), "--undo-cuts")
        assert "cut from" not in rack.text("power site status")
        rack.apply(SITE.format(2000))
        assert rack.life.config("r01").budget_watts == 2000
    rack.signed("power budget remove r01")
    rack.apply(SITE.format(1800), "--undo-cuts")
    assert "was cut" not in rack.apply(SITE.format(2000))


def way_back():
    rack = BusyRack(2)

    def restart(*, is_observing):
        for server in rack.servers.values():
            server.stop()
            server.is_observing = is_observing
            rack.life.start(server)
        rack.wait(6)

    def open_gates():
        return [server.agent.power.deps.gate.is_open for server in rack.servers.values()]

    rack.servers["n1"].hardware.site_watts = 400
    rack.servers["n1"].power_off()
    restart(is_observing=False)
    rack.signed("power budget set r01 1600")
    preview = rack.signed("power budget remove r01")
    assert "no site limit to restore on n2:" in preview
    restart(is_observing=True)
    shown_watts = int(preview.partition("can draw ")[2].split()[0].replace(",", ""))
    assert rack.caps_watts() <= shown_watts < 1.05 * rack.caps_watts()
    assert "shadow mode" in rack.signed("power budget set r01 1600")
    rack.wait(2)
    assert all(open_gates())
    restart(is_observing=False)
    rack.wait(4)
    rack.hold(1600)
    restart(is_observing=True)
    assert not any(open_gates())


def raised_reserve(count, raised, domain="r01", rebooted=""):
    """Some nodes restart, and now need more watts at their lowest limits than the budget gives
    them.

    `raised` is the number of these nodes. Following the advice that esnode prints repairs the rack.
    """
    rack = BusyRack(int(count))
    budget_watts = 800 * int(count)
    rack.signed(f"power budget set r01 {budget_watts}")
    if domain != "r01":
        rack.signed(f"power budget set {domain} {budget_watts} --racks r01")
    rack.wait(5)
    for server in list(rack.servers.values())[: int(raised)]:
        server.stop()
        server.settings = (server.settings() | {"power_rest_watts": "1200"}).copy
        rack.life.start(server)
    rack.wait(15)
    advice = re.search(r"`esnode (power slot set r01 u01 [^`]+)`", rack.text("power status"))[1]
    refusal = rack.signed("power budget set r01 100", exit_code=1)
    budget_watts = int(re.search(r"minimum is ([\d,]+) W", refusal)[1].replace(",", ""))
    for name in sorted({"r01", domain}):
        rack.signed(f"power budget set {name} {budget_watts} --wait 0s")
    rack.wait(15)

    if rebooted:
        rack.servers[rebooted].power_off()
        rack.signed(f"{advice} --timeout 5s", exit_code=1)
        rack.wait(5)
        assert rack.life.config("r01").layout.pending
        rack.servers["n1"].power_off()
        for name in ("n1", rebooted):
            rack.life.start(rack.servers[name])
        rack.wait(15)

    rack.signed(advice)

    rack.hold(budget_watts)
    rack.wait(15)
    assert not rack.life.config("r01").layout.pending
    assert all("jobs may start" in rack.text("power status", name) for name in rack.servers)


if __name__ == "__main__":
    run_and_exit(lambda _folder, name, *arguments: globals()[name](*arguments))
