"""Scenarios that operate a rack with budgets for its phases and PDU banks.

They run the real agents and commands on a virtual clock. Run this module in its own process,
because it permanently replaces the clock, threads and network. It prints each command and its
output.
"""

import re
import shutil
import sys
from pathlib import Path

from esnode.agent.api.control_socket import NAME as SOCKET_NAME
from esnode.client import socket_endpoint
from esnode.drivers.simulated.physics import chassis_power_watts
from esnode.model.interpolation import interpolate
from esnode.power.forecast.model import SPEED_CURVE
from esnode.power.site.file import declared_racks, load_site
from esnode.sdk.base.session import Session
from esnode.sdk.power.reconciler import Reconciler
from simulations.life.cluster import ADMIN, Cluster
from simulations.life.draws import limit_watts, wall_watts
from tests.simulation.entry_point import named, run_and_exit
from tests.simulation.row_life import SEED
from tests.simulation.site_life import Site

BREAKER = "breaker = { amps = 8, volts = 400, phases = 3 }"
PHASE_BUDGET_WATTS, PHASE_PEAK_WATTS = 1477, 1847
"""The budget and the peak of one phase.

They fit two nodes at their lowest limits, but not at their highest.
"""
LOWEST_LIMIT_WATTS = 200


class WiredRack(Site):
    """A simulated rack whose nodes are wired to phases and PDU banks.

    After every change of a GPU limit, it checks that given groups of nodes stay within their
    allowed watts.
    """

    def __init__(self, folder, count):
        self.life = Cluster(SEED, folder, lambda line: print(line, file=sys.__stdout__, flush=True))
        self.bounds = {}
        self.life.on_join = self._watch
        self.life._observing_ratio = 0
        for number in range(1, count + 1):
            self.life.add(f"n{number}", "r01")
        self.wait(5)

    def _check(self):
        for names, watts in self.bounds.items():
            servers = (self.life.servers[name] for name in names.split())
            gpus = (gpu for server in servers if server.is_powered for gpu in server.hardware.gpus)
            if (caps := wall_watts(map(limit_watts, gpus))) > watts:
                self.life.fail("bound", f"{names}: {caps:.0f} W of {watts} W")

    def keep_phases(self, *phases):
        self.keep(dict.fromkeys(phases, PHASE_PEAK_WATTS))

    def write(self, *lines):
        Path("site.toml").write_text("\n".join(["[racks.r01]", *lines, ""]))

    def wire(self, l1, l2, l3, *more):
        lists = (f"phases.L{n} = {names.split()}" for n, names in enumerate((l1, l2, l3), 1))
        self.write(BREAKER, *lists, *more)

    def actions(self, file="site.toml"):
        steps = self.keyed("n1", f"power site plan {file} --json").document["steps"]
        return [step["line"] for step in steps]

    def check_export(self, options="--prune"):
        Path("exported.toml").write_text(self.keyed("n1", "power site export").stdout)
        assert self.actions(f"exported.toml {options}") == []

    def members(self):
        """Return the names of the nodes in each phase and bank."""
        return {
            domain: " ".join(sorted(server.name for server in self.life.rack(domain)))
            for domain in self.life.circuits
        }

    def unmet(self, name="n1"):
        domains = self.run(name, "power status --json").document["currencies"]
        rack = next(domain for domain in domains if domain["currency"] == "rack:r01")
        return {condition["kind"]: condition for condition in rack["unmet_conditions"]}

    def health(self, name):
        """Return the rack's state, and the codes of the warnings about it."""
        status = self.run(name, "cluster status --json").document
        codes = [
            warning["code"]
            for warning in status["warnings"]
            if warning["subject"] == "r01" and warning["severity"] != "info"
        ]
        return status["racks"][0]["state"], codes

    def is_open(self, name):
        return self.life.servers[name].agent.power.deps.gate.is_open

    def minute_watts(self, names):
        servers = [self.life.servers[name] for name in names.split()]
        joules = 0
        for _ in range(60):
            self.wait(1)
            joules += sum(chassis_power_watts(server.hardware.machine) for server in servers)
        print(f"{names} drew {joules / 60:.0f} W for a minute")
        return joules / 60

    def destroy(self, name):
        server = self.life.servers.pop(name)
        server.power_off()
        self.life.destroyed[name] = server
        self.wait(15)


def unstated(folder):
    """The operator has not said which node is on which phase, so one phase can be overloaded.

    The budget's preview and the status warn of that. Adding the wiring to the site file ends the
    overload.
    """
    rack = WiredRack(folder, 3)
    command = "power budget set r01 --breaker 4A --volts 400 --phases 3 --peak breaker"
    preview = " ".join(rack.sign("n1", command).output.split())
    assert "one phase carries 738 W continuously" in preview
    assert rack.run("n2", "power status").exit_code == 1
    assert rack.unmet("n2")["phases_unstated"]["severity"] == "warning"
    rack.until(lambda: "can overload one phase" in rack.run("n3", "cluster alerts").output)
    rack.check_export()
    rack.load(1.0, "n1")
    rack.wait(20)
    assert rack.minute_watts("n1") > 923  # the full rating of its phase

    assert "one phase carries" not in rack.sign("n1", f"{command} --spread").output
    assert "phases_unstated" not in rack.unmet()
    rack.until(lambda: rack.health("n3") == ("ok", []))

    rack.sign("n1", "power budget set r01 3kW")
    assert "2,216 W continuously" in rack.unmet()["above_rating"]["text"]
    shown = rack.run("n2", "power status")
    assert shown.exit_code == 1
    assert "breaker NOT protected" in shown.output
    assert "breaker NOT protected" in rack.run("n2", "cluster status").output
    assert rack.health("n3") == ("degraded", ["rack-condition-unmet"])
    rack.check_export(options="")
    rack.sign("n1", "power budget set r01 3kW --breaker 6A --volts 400 --phases 3 --spread")
    rack.until(lambda: rack.health("n3") == ("ok", []))

    breaker = "breaker = { amps = 4, volts = 400, phases = 3 }"
    rack.write(breaker, 'phases = { L1 = "n1", L2 = "n2", L3 = "n3" }')
    rack.apply()
    rack.keep({"n1": 923, "n2": 923, "n3": 923})
    assert 0.9 * 738 < rack.minute_watts("n1") <= 738
    assert not rack.unmet()
    phase = "power budget set phase:r01.l1 800W --peak breaker --dry-run"
    preview = " ".join(rack.sign("n1", phase).output.split())
    assert "caps may total 923 W" in preview
    assert "the breaker can trip: phase:r01.l1 has 800 W" in preview
    assert "keeps the breaker" in rack.sign("n1", command.replace("4A", "3.9A")).output


def operate(folder):
    """One `power site apply` gives each phase of a rack its own budget.

    Then nodes are moved to other phases, and finally the budget is removed.
    """
    rack = WiredRack(folder, 6)
    rack.wire("n1 n2 n3", "n4 n5", "n6")
    refusal = rack.apply(exit_code=1)
    assert "line 1: r01: phase L1 of r01 has 1,477 W, but n1, n2, n3 would need" in refusal
    rack.wire("n1 n2", "n3 n4", "n5")
    assert "No phase lists n6" in rack.apply(exit_code=1)
    assert rack.life.config("r01") is None

    rack.wire("n1 n2", "n3 n4", "n5 n6 switch", "static = { switch = 50 }")
    rack.apply()
    rack.keep_phases("n1 n2", "n3 n4", "n5 n6")
    rack.load(1.0, "n1", "n2")  # only now, so that no agent sees its GPU's uncapped demand
    assert "Nothing to change" in rack.apply("n6")
    rack.check_export()
    assert 0.9 * PHASE_BUDGET_WATTS < rack.minute_watts("n1 n2") <= PHASE_BUDGET_WATTS
    tree = rack.run("n6", "power site status").output
    assert "\n  phase:r01.l3 " in tree
    overview = rack.run("n6", "cluster status").output
    assert "phase:r01.l1" in overview
    assert "phase:r01.l2" not in overview  # it neither binds nor has a problem
    assert "phase:r01.l1" in rack.run("n6", "power explain n1").output
    assert rack.run("n6", "power status phase:r01.l1").exit_code == 0
    preview = rack.keyed("n6", "power budget set r01 4kW --peak 5kW --dry-run").output
    predicted = re.search(r"phase:r01.l1 +(\d+)% +(\d+)%\nphase:r01.l2 +idle", preview).groups()
    # The GPUs were never seen uncapped, so their present demand counts as 630 of 700 W.
    actual_watts = (rack.limit("n1") + rack.limit("n2")) / 2
    for percent, demand_watts in zip(predicted, (630, 700), strict=True):
        speed_ratio = interpolate(SPEED_CURVE, actual_watts / demand_watts)
        assert abs(int(percent) - 100 * (1 - speed_ratio)) <= 3
    assert "includes the present budgets of" in rack.run("n6", "power capacity r01").output
    assert rack.run("n6", "power capacity phase:r01.l1").exit_code == 0

    rack.sign("n1", "power budget set phase:r01.l1 1400W")
    rack.wire("n1 n3", "n2 n4", "n5 n6 switch", "static = { switch = 50 }")
    assert "would escape the cut" in rack.apply(exit_code=1)
    rack.keep_phases("n5 n6")
    rack.apply(options="--undo-cuts")
    rack.keep_phases("n1 n3", "n2 n4", "n5 n6")
    assert rack.members() == {
        "phase:r01.l1": "n1 n3",
        "phase:r01.l2": "n2 n4",
        "phase:r01.l3": "n5 n6",
    }
    rack.until(lambda: rack.limit("n2") > 400 and rack.is_open("n2") and rack.is_open("n3"))

    rack.sign("n1", "power slot add r01 pump --static 40W")
    rack.sign("n1", "power slot set r01 u01 --floor 600")
    slots = {slot.name: slot.floor_watts for slot in rack.life.config("phase:r01.l1").slots}
    assert slots == {"n1": 600, "n3": 550, "pump": 40}
    assert "no room" not in rack.sign("n1", "power slot add r01 x --static 400W", 1).output
    rack.sign("n1", "power slot remove r01 pump")
    by_hand = rack.sign("n1", "power slot add phase:r01.l1 fan --static 9W", exit_code=1)
    assert "Change the slot in the rack" in by_hand.output
    added = rack.sign("n1", "power limit add phase:r01.l2 --to 1250W --for 20s --reason test")
    assert "within the limit" in added.output
    assert rack.limit("n2") + rack.limit("n4") < 560
    rack.wait(25)
    assert rack.actions() == []

    rack.write('budget = "4 kW"')
    assert "omits breaker and phases" in rack.apply()
    assert len(rack.members()) == 3
    assert "would be parked" in rack.sign("n1", "power budget remove phase:r01.l2", 1).output
    rack.keep({})
    removal = rack.sign("n1", "power budget remove r01")
    assert "6 of 6 reachable nodes are released" in removal.output
    rack.until(lambda: {rack.limit(name) for name in rack.life.servers} == {700})
    rack.sign("n1", "power budget set r01 4400W")
    rack.until(lambda: all(map(rack.is_open, rack.life.servers)))
    rack.wire("n1 n2", "n3 n4", "n5 n6 switch")
    rack.apply(options="--undo-cuts")
    rack.keep_phases("n1 n2", "n3 n4", "n5 n6")
    assert "phase:r01.l1.2" in rack.members()
    assert "PHASE r01.l1.2" in rack.run("n1", "power status phase:r01.l1").output
    rack.check_export()


def membership(folder):
    """Nodes join, die and are replaced, in a rack that has only one node on each phase."""
    rack = WiredRack(folder, 3)
    life = rack.life
    rack.load(1.0, "n1", "n2", "n3")
    rack.wire("n1", "n2", "n3")
    rack.apply()

    life.add("n4", "r01")
    rack.wait(5)
    assert "on no listed phase" in rack.sign("n1", "power join n4 --slot u04").output
    rack.load(1.0, "n4")
    rack.keep_phases("n1 n4", "n2 n4", "n3 n4")
    rack.wait(20)
    assert rack.unmet()["unlisted_node"]["nodes"] == ["n4"]
    assert rack.is_open("n4")
    life.add("n5", "r01")
    rack.wait(5)
    assert "No phase lists n4, n5" in rack.sign("n1", "power join n5 --slot u05", 1).output

    rack.keep_phases("n1 n4")
    rack.wire("n1 n4", "n2 n5", "n3")
    # The rack has grade C until n5 has a slot.
    assert "lists n5, but" in rack.apply(options="--wait 20s", exit_code=1)
    rack.sign("n1", "power join n5 --slot u05")
    rack.load(1.0, "n5")
    rack.keep_phases("n1 n4", "n2 n5")
    assert list(rack.members().values()) == ["n1 n4", "n2 n5", "n3"]
    assert rack.actions() == []

    # The only node of L3 is replaced by one that the file does not know.
    rack.destroy("n3")
    life.add("n6", "r01")
    rack.wait(5)
    recovery = rack.sign("n1", "cluster recover n3 --powered-off --replace-with n6", exit_code=1)
    assert "n6 is parked" in recovery.output
    rack.load(1.0, "n6")
    rack.wait(10)
    assert rack.limit("n6") == LOWEST_LIMIT_WATTS
    assert not rack.is_open("n6")
    assert rack.unmet()["outside_circuit"]["nodes"] == ["n6"]
    assert rack.run("n1", "power status").exit_code == 1
    assert rack.tree()["phase:r01.l1"]["grade"] == "C"
    rack.wire("n1 n4", "n2 n5", "n6")
    rack.apply()
    rack.until(lambda: rack.limit("n6") > 500 and rack.is_open("n6"))

    # A spare that the file lists takes over at once.
    rack.keep_phases("n1 n4")
    rack.destroy("n5")
    rack.sign("n1", "cluster recover n5 --powered-off")
    rack.wire("n1 n4", "n2 n7", "n6")
    rack.apply()
    life.add("n7", "r01")
    rack.wait(5)
    rack.sign("n1", "power join n7 --slot u05")
    rack.load(1.0, "n7")
    rack.keep_phases("n1 n4", "n2 n7")

    # Reimaged nodes return to their phases, also the only node of a phase.
    rack.keep({})
    for name in ("n4", "n6"):
        rack.destroy(name)
        shutil.rmtree(life.destroyed.pop(name).folder)
        life.add(name, "r01")
        rack.wait(10)
        rack.sign("n1", f"cluster recover {name} --powered-off")
        rack.until(lambda: rack.is_open(name))  # noqa: B023
        rack.wait(5)
        domains = rack.run("n1", "power status --json").document["currencies"]
        assert not any(domain["outside_nodes"] for domain in domains)
    rack.keep_phases("n1 n4", "n2 n7")
    assert sorted(rack.members().values()) == ["n1 n4", "n2 n7", "n6"]

    # A node is plugged into another phase while it is off.
    life.servers["n4"].power_off()
    rack.wait(15)
    rack.wire("n1", "n2 n7", "n4 n6")
    assert "n4 is down" in rack.apply()
    rack.keep_phases("n2 n7")
    life.start(life.servers["n4"])
    rack.wait(15)
    rack.keep_phases("n2 n7", "n4 n6")
    assert not rack.is_open("n4")
    rack.apply()
    rack.until(lambda: rack.is_open("n4"))
    assert not rack.unmet()
    rack.check_export()


def feeds_and_banks(folder):
    """A rack's two power feeds are wired between pairs of lines, and one PDU bank has its own
    breaker.

    The budgets must protect all of these circuits.
    """
    rack = WiredRack(folder, 4)
    rack.load(1.0, "n1", "n2", "n3", "n4")
    breaker = 'breaker = { amps = "15A", volts = 208, phases = 3 }'
    feeds = (f'phases.{feed} = {{ L1 = "n1", L2 = "n2", L3 = "n3" }}' for feed in "ab")
    rack.write(breaker, *feeds)
    assert "6 phases and banks of r01 would count n4" in rack.apply(exit_code=1)
    rack.write(
        breaker,
        'phases.a = { XY = "n[1-2]", YZ = "n3", ZX = "n4" }',
        'phases.b = { L1-L2 = "n1", L2-L3 = "n[2-3]", L3-L1 = "n4" }',
        'banks.b1 = { nodes = "n[1-3]", breaker = { amps = 16, volts = 208, phases = 1 } }',
        'banks.b2 = { nodes = "n4", budget = "800 W" }',
    )
    rack.apply()
    rack.keep({"n1 n2": 1801, "n2 n3": 1801, "n1 n2 n3": 3328, "n4": 800})
    assert rack.minute_watts("n1 n2") <= 1440
    assert 0.9 * 1440 < rack.minute_watts("n2 n3") <= 1440
    rack.check_export()
    rack.keep({})
    rack.write('budget = "4 kW"', 'phases = "spread"')
    rack.apply(options="--prune")
    assert rack.members() == {}
    rack.until(lambda: all(map(rack.is_open, rack.life.servers)))


def shadow_mode(folder):
    """In shadow mode, an operator can enter and correct the rack's wiring before any limit is
    enforced.
    """
    rack = WiredRack(folder, 4)

    def restart(*, is_observing):
        for server in rack.life.servers.values():
            server.stop()
            server.is_observing = is_observing
            rack.life.start(server)
        rack.wait(10)

    restart(is_observing=True)
    rack.load(1.0, "n1", "n2", "n3", "n4")
    rack.wire("n1 n2", "n3", "n4")
    rack.apply()
    rack.wire("n1", "n2 n3", "n4")
    rack.apply()
    assert rack.limit("n2") == 700
    assert "phase:" not in rack.run("n1", "cluster status").output
    assert "does not include its phases" in rack.run("n1", "report").output
    restart(is_observing=False)
    rack.keep_phases("n2 n3")
    rack.until(lambda: all(map(rack.is_open, rack.life.servers)))
    assert rack.actions() == []


def reconcile(folder):
    """`power reconcile`, which the Helm chart runs, creates a budget for each phase and adds new
    nodes to it.
    """
    rack = WiredRack(folder, 3)
    server = rack.life.servers["n1"]

    def settle(steps):
        declared, lines = load_site("site.toml"), []
        session = Session(
            socket_endpoint(server.folder / SOCKET_NAME),
            operator_dir=rack.life.key_folder(ADMIN),
            on_progress=lambda progress: lines.append(str(progress)),
        )
        reconciler = Reconciler(session, declared_racks(declared), declared)
        for _ in range(steps):
            reconciler.step()
            rack.wait(1)
        print(*lines, sep="\n")
        return "\n".join(lines)

    rack.load(1.0, "n1", "n2", "n3")
    rack.wire("n1 n4", "n2 n5", "n3", "nodes = 5")
    assert "lists n4, n5, but" in settle(12)
    assert not rack.unmet()
    rack.life.add("n4", "r01")
    rack.load(1.0, "n4")
    settle(20)
    rack.keep_phases("n1 n4")
    assert rack.is_open("n4")

    # The sixth slot could be on any phase, and two of them have no room for it.
    rack.wire("n1 n4", "n2 n5", "n3", "nodes = 6")
    assert "slot u06 could be plugged into any phase" in settle(12)
    assert "circuit_unbounded" in rack.unmet()
    rack.life.add("n6", "r01")
    assert "No phase lists n6" in settle(20)
    assert rack.limit("n6") == LOWEST_LIMIT_WATTS
    assert not rack.is_open("n6")
    rack.wire("n1 n4", "n2 n5", "n3 n6", "nodes = 6")
    settle(10)
    rack.until(lambda: rack.is_open("n6"))
    assert rack.actions() == []


SCENARIOS = (unstated, operate, membership, feeds_and_banks, shadow_mode, reconcile)


if __name__ == "__main__":
    run_and_exit(lambda folder, name: named(SCENARIOS, name)(folder))
