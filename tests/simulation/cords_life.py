"""Scenarios for racks whose servers have several power cords.

They run the real agents and commands on a virtual clock. Run this module in its own process,
because it permanently replaces the clock, threads and network. An independent AC (phasor)
calculation gives the true currents.
"""

import re
import sys
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path

from esnode.drivers.simulated.machine import CLEAR, FaultInjected
from esnode.drivers.simulated.physics import chassis_power_watts
from esnode.sdk.base import log as sdk_log
from esnode.sdk.base.errors import Unreachable
from simulations.life import operations
from simulations.life.cluster import Cluster
from simulations.life.draws import limit_watts, wall_watts
from simulations.phasors.currents import breaker_amperes
from simulations.phasors.peaks import BreakerPeaks
from simulations.phasors.wiring import WYE, Bank, Busway, Cord, Feed, Load, Site, rotated
from tests.simulation.entry_point import named, run_and_exit
from tests.simulation.row_life import SEED
from tests.simulation.wiring_life import WiredRack

CONTINUOUS_RATIO = 0.8
GRID = Busway(name="grid", volts=400)


def feed(name, amperes, bank_amperes=None, *, busway=GRID, rotation=0):
    """Return a 400 V PDU, with six banks or none."""
    banks = [Bank(connection=phase, rating_amperes=bank_amperes) for phase in WYE * 2]
    return Feed(
        name=name,
        busway=busway,
        rating_amperes=amperes,
        has_neutral=True,
        banks=tuple(banks) if bank_amperes else (),
        taps=rotated(rotation),
    )


def server(name, *cords):
    return Load(name=name, cords=tuple(Cord(*cord) for cord in cords))


class CordedRacks(WiredRack):
    """Simulated racks that check for an overloaded breaker after every change of a GPU limit.

    The check uses each physical wiring in `sites`.
    """

    def __init__(self, folder, racks):
        self.life = Cluster(SEED, folder, lambda line: print(line, file=sys.__stdout__, flush=True))
        self.sites = []
        self.life.on_join = self._watch
        self.life._observing_ratio = 0
        for name, rack in racks.items():
            self.life.add(name, rack)
        self.wait(5)

    def _check(self):
        caps = {
            name: wall_watts(map(limit_watts, one.hardware.gpus))
            for name, one in self.life.servers.items()
        }
        for site in self.sites:
            ratings = site.ratings_amperes()
            for breaker, amperes in breaker_amperes(site, caps).items():
                if amperes > ratings[breaker]:
                    self.life.fail("bound", f"{breaker}: {amperes:.2f} of {ratings[breaker]} A")

    def keep_sites(self, *sites):
        self.sites = sites
        self._check()

    def highest_minute_ratio(self, site):
        """Return the highest one-minute mean current, as a fraction of the continuous rating."""
        peaks = BreakerPeaks()
        for _ in range(62):
            self.wait(1)
            servers = self.life.servers.items()
            watts = {name: chassis_power_watts(one.hardware.machine) for name, one in servers}
            peaks.record(breaker_amperes(site, watts), self.life.now)
        ratings = site.ratings_amperes()
        ratios = {key: mean / ratings[key] for key, mean in peaks.highest_minute_amperes.items()}
        print({" ".join(key): round(ratio / CONTINUOUS_RATIO, 2) for key, ratio in ratios.items()})
        return max(ratios.values()) / CONTINUOUS_RATIO

    def domains(self):
        return {key for key in self.life._budgeted() if not key.startswith(("rack:", "row:"))}

    def is_healthy(self, name="n1"):
        """Whether no rack, row or circuit has a warning.

        Warnings about single nodes are ignored.
        """
        warnings = self.run(name, "cluster status --json").document["warnings"]
        subjects = {warning["subject"] for warning in warnings if warning["severity"] != "info"}
        return subjects <= self.life.servers.keys()


def without_supplies(site, *supplies):
    loads = (
        replace(load, failed_supplies=frozenset(supplies)) if load.static_watts is None else load
        for load in site.loads
    )
    return replace(site, loads=tuple(loads))


def options(folder):
    """The options of `power budget set` are enough to protect the breakers of a PDU's banks.

    While the servers load all banks equally, the rack's budget protects them. Once a network switch
    makes the load unequal, each bank needs its own budget.
    """
    racks = CordedRacks(folder, dict.fromkeys(("n1", "n2", "n3"), "r01"))
    racks.load(1.0, "n1", "n2", "n3")
    command = "power budget set r01 --breaker 32A --volts 230/400 --phases 3 --peak breaker"
    assert "bank breakers are not stated" in racks.sign("n1", f"{command} --spread").output
    assert racks.unmet()["banks_unstated"]["severity"] == "warning"
    racks.until(lambda: not racks.is_healthy("n2"))

    preview = racks.sign("n1", f"{command} --banks 6x3A --cords 4+2").output
    assert "at worst 50% on a phase, 25% on a bank" in preview
    nodes = (server(name, *(("a", bank) for bank in range(1, 7))) for name in racks.life.servers)
    site = Site(feeds=(feed("a", 32, 3),), loads=tuple(nodes))
    racks.keep_sites(site, without_supplies(site, 0, 3))
    assert racks.domains() == set()
    assert 0.9 < racks.highest_minute_ratio(without_supplies(site, 0, 3)) <= 1
    shown = racks.run("n2", "power status").output
    assert "covers the feed of 32 A, 6 banks of 3 A" in shown
    assert "allows up to 2 failed supplies in a node; assumes power factor 1" in shown
    racks.until(racks.is_healthy)

    racks.sign("n1", "power slot add r01 switch --static 60W")
    site = site.with_load(Load(name="switch", cords=(Cord("a", 2),), static_watts=60))
    racks.keep_sites(without_supplies(site, 0, 3))
    assert racks.domains() == {"bank:r01.1"}
    racks.wait(10)
    assert 0.9 < racks.highest_minute_ratio(without_supplies(site, 0, 3)) <= 1
    assert not racks.unmet()
    racks.check_export()

    # The options that the command omits keep their values.
    assert "is already 2,212 W" in racks.sign("n1", f"{command} --if-changed").output
    shown = racks.run("n2", "power status").output
    assert "this budget covers bank 1, bank 2, bank 3" in shown
    assert re.search(r"\nn2 +n2 +1\d\dW +1\d\dW", shown)  # a quarter of its draw and its cap
    for command in ("power explain n1", "power site status", "power capacity r01"):
        assert racks.run("n2", command).exit_code == 0
    racks.keep_sites()
    racks.sign("n1", "power slot remove r01 switch")
    assert racks.domains() == set()
    racks.until(racks.is_healthy)


def reserved_slot(folder):
    """An operator sets aside watts in the budget for a future node, whose phase is still unknown.

    Those watts count as a load on every phase, both before and while the node joins.
    """
    racks = CordedRacks(folder, dict.fromkeys(("n1", "n2"), "r01"))
    racks.load(1.0, "n1", "n2")
    racks.write(
        "breaker = { amps = 7, volts = 400, phases = 3 }", 'phases = { L1 = "n1", L2 = "n2" }'
    )
    racks.apply()
    racks.sign("n1", "power slot add r01 u09 --floor 550W")

    racks.life.add("n3", "r01")
    racks.until(lambda: racks.limit("n3") == 200)
    loads = (server("n1", ("a", WYE[0])), server("n2", ("a", WYE[1])), server("n3", ("a", WYE[0])))
    site = Site(feeds=(feed("a", 7),), loads=loads)
    racks.keep_sites(site)
    racks.load(1.0, "n3")
    assert racks.highest_minute_ratio(site) <= 1
    joined = racks.sign("n1", "power join n3 --slot u09").output
    assert "take " not in joined  # no reservation is released
    assert racks.members() == {"phase:r01.l1": "n1 n3", "phase:r01.l2": "n2 n3"}
    racks.until(lambda: racks.is_open("n3"))
    assert racks.actions() == []


BUSWAY_FILE = """
[domains.row-a]
contains = ["r01", "r02"]
breaker = {{ amps = {amps}, volts = "230/400", phases = 3 }}

[racks.r01]
breaker = {{ amps = 16, volts = 400, phases = 3 }}
plugs = {{ n1 = "L1", n2 = "L2" }}
lines = "L1, L2, L3"

[racks.r02]
breaker = {{ amps = 16, volts = 400, phases = 3 }}
plugs = {{ n3 = "L3" }}
{lines}
"""


def interrupted(folder):
    """After `power site apply` is interrupted, the status shows a warning.

    Running the command again completes the change.
    """
    racks = CordedRacks(folder, {"n1": "r01", "n2": "r01", "n3": "r02"})
    Path("site.toml").write_text(BUSWAY_FILE.format(amps=8, lines='lines = "L2, L3, L1"'))
    post_records = sdk_log.post_records
    allowed = [0]

    def post_until_disconnected(endpoint, records):
        if not allowed[0]:
            raise Unreachable("the connection was lost")
        allowed[0] -= 1
        return post_records(endpoint, records)

    sdk_log.post_records = post_until_disconnected
    for attempt in count(1):
        # The first record registers the key, and a creation begins again with its portions.
        allowed[0] = 1 + attempt % 2
        if racks.keyed("n1", "power site apply site.toml --yes").exit_code == 0:
            break
        racks.wait(4)
        for name in ("n1", "n3"):
            status = racks.run(name, "cluster status")
            assert status.exit_code == 1
            assert "has begun and not ended" in " ".join(status.output.split())
    assert attempt > 6
    racks.until(racks.is_healthy)
    assert racks.actions() == []


def busway(folder):
    """Nodes of two racks draw from the same line of a busway, which must not be overloaded.

    The racks connect to the busway's three lines in different orders.
    """
    racks = CordedRacks(folder, {"n1": "r01", "n2": "r01", "n3": "r02"})
    racks.load(1.0, "n1", "n2", "n3")
    Path("site.toml").write_text(BUSWAY_FILE.format(amps=8, lines=""))
    assert "connection to its busway is not stated" in " ".join(racks.apply().split())
    racks.until(lambda: not racks.is_healthy())

    Path("site.toml").write_text(BUSWAY_FILE.format(amps=8, lines='lines = "L2, L3, L1"'))
    racks.apply()
    row = Busway(name="row", volts=400, rating_amperes=8)
    site = Site(
        feeds=(feed("r01", 16, busway=row), feed("r02", 16, busway=row, rotation=1)),
        loads=(
            server("n1", ("r01", WYE[0])),
            server("n2", ("r01", WYE[1])),
            server("n3", ("r02", WYE[2])),
        ),
    )
    racks.keep_sites(site)
    assert racks.domains() == {"phase:r01.l1", "phase:r01.l2", "line:row-a.l1", "line:row-a.l2"}
    assert 0.9 < racks.highest_minute_ratio(site) <= 1
    assert racks.limit("n2") == 700
    assert "\n  line:row-a.l1 " in racks.run("n2", "power site status").output
    assert "row:a at 8 A" in racks.run("n2", "power status").output
    racks.until(racks.is_healthy)
    racks.check_export()

    # Watts follow the load across the racks, and a frozen rack keeps its part.
    racks.load(0.0, "n3")
    racks.until(lambda: racks.limit("n1") > 550)
    racks.load(1.0, "n3")
    racks.sign("n1", "power limit add line:row-a.l1 --to 1300W --for 20s --reason test")
    assert "follows the wiring" in racks.sign("n1", "power budget remove line:row-a.l1", 1).output
    racks.wait(25)

    raised = racks.sign("n1", "power budget set row:a 30kW").output
    assert "the breaker can trip: row:a has 30,000 W" in raised
    assert "row:a has 30,000 W" in racks.unmet()["above_rating"]["text"]
    racks.apply(options="--undo-cuts")

    # The only node of a line dies, and the file lists its replacement.
    racks.keep_sites()
    racks.destroy("n2")
    racks.life.add("n4", "r01")
    racks.wait(5)
    recovery = racks.sign("n1", "cluster recover n2 --powered-off --replace-with n4", exit_code=1)
    assert "n4 is parked" in recovery.output
    text = BUSWAY_FILE.format(amps=8, lines="").replace("n2 =", "n4 =")
    Path("site.toml").write_text(text)
    racks.apply()
    racks.until(lambda: racks.is_open("n4") and racks.is_healthy())

    # A rack leaves the busway, and then a breaker that carries the other one needs no ledger.
    text = text.replace('"r01", "r02"', '"r01"')
    Path("site.toml").write_text(text)
    racks.apply()
    racks.until(lambda: racks.limit("n3") == 700 and racks.is_healthy())
    Path("site.toml").write_text(text.replace("amps = 8", "amps = 16"))
    racks.apply()
    assert not any(domain.startswith("line:") for domain in racks.domains())


THREE_FEEDS = """
breaker = { amps = 4, volts = 400, phases = 3 }
pdus = 3
cords = "4+2"
plugs.n1 = "a.L1 a.L2 b.L1 b.L2 c.L1 c.L3"
plugs.n2 = "a.L1 a.L3 b.L2 b.L3 c.L1 c.L2"
plugs.n3 = "a.L2 a.L2 b.L1 b.L3 c.L2 c.L3"
plugs.n4 = "a.L1 a.L3 b.L1 b.L3 c.L2 c.L3"
"""


def three_feeds(folder):
    """Four servers on three power feeds may draw more than a single feed carries, and any feed may
    fail.
    """
    racks = CordedRacks(folder, dict.fromkeys(("n1", "n2", "n3"), "r01"))
    racks.load(1.0, "n1", "n2", "n3")
    racks.write(THREE_FEEDS)
    racks.apply()
    racks.life.add("n4", "r01")
    racks.until(lambda: racks.limit("n4") == 200)
    racks.load(1.0, "n4")
    loads = []
    for line in THREE_FEEDS.splitlines()[-4:]:
        name, outlets = line.removeprefix("plugs.").replace('"', "").split(" = ")
        loads.append(server(name, *((one[0], WYE[int(one[-1]) - 1]) for one in outlets.split())))
    site = Site(feeds=tuple(feed(name, 4) for name in "abc"), loads=tuple(loads))
    racks.keep_sites(*(site.with_failed_feed(name) for name in "abc"))
    racks.sign("n1", "power join n4 --slot u04")
    racks.wait(20)
    assert 0.9 < racks.highest_minute_ratio(site.with_failed_feed("b")) <= 1
    watts = sum(chassis_power_watts(one.hardware.machine) for one in racks.life.servers.values())
    assert watts > 1.4 * 2216  # the continuous rating of one feed
    racks.until(racks.is_healthy)
    racks.check_export()

    # A reboot and a freeze keep the portions.
    racks.life.servers["n3"].stop()
    racks.life.start(racks.life.servers["n3"])
    racks.sign("n1", "cluster freeze --reason test")
    racks.sign("n1", "cluster unfreeze")
    racks.load(0.0, "n1", "n2")
    assert racks.highest_minute_ratio(site.with_failed_feed("c")) <= 1
    preview = racks.keyed("n1", f"power budget set {min(racks.domains())} 700W --dry-run")
    assert preview.exit_code == 0

    # A node's portion of a feed rises with more spare supplies, and falls again with fewer. It
    # never falls below what the loss of a PDU needs.
    racks.keep_sites(*(site.with_failed_feed(name) for name in "abc"))
    for cords in ("3+3", "5+1"):
        racks.write(THREE_FEEDS.replace("4+2", cords))
        racks.apply()
        racks.until(racks.is_healthy)


def failed_supply(folder):
    """If more power supplies fail than a server has spare, nodes of every rack report that, and no
    work stops.
    """
    racks = CordedRacks(folder, {"n1": "r01", "n2": "r01", "n3": "r02"})
    racks.load(1.0, "n2")
    command = "power budget set r01 --breaker 16A --volts 400 --phases 3"
    racks.sign("n1", f"{command} --cords 5+1")
    hardware = racks.life.servers["n2"].hardware
    hardware.apply(FaultInjected(gpu=hardware.gpus[0].uuid, kind="supply-failed"))
    racks.until(lambda: "supply-fault" in racks.run("n1", "cluster alerts --json").stdout)
    assert not racks.unmet("n1")

    racks.sign("n1", f"{command} --cords 6")
    racks.until(lambda: "supplies_failed" in racks.unmet("n1"))
    assert racks.unmet("n1")["supplies_failed"]["nodes"] == ["n2"]
    assert racks.unmet("n2")["supplies_failed"]["details"] == [
        "1 failed, and the wiring allows none"
    ]
    for view in ("cluster alerts", "power status r01"):
        shown = partial(racks.run, "n3", view)
        racks.until(lambda shown=shown: "supplies have failed" in " ".join(shown().output.split()))
    status = racks.run("n2", "power status --json")
    assert (status.exit_code, status.document["currencies"][0]["grade"]) == (1, "A")
    assert (racks.is_open("n2"), racks.limit("n2")) == (True, 700)

    hardware.apply(FaultInjected(gpu=hardware.gpus[0].uuid, kind=CLEAR))
    racks.until(lambda: not racks.unmet("n1") and racks.is_healthy("n3"))


def static_supply(folder):
    """A failed power supply is reported even on a node that the budget counts as a constant load.

    The failure matters there too, because the node's draw shifts to its remaining cords.
    """
    racks = CordedRacks(folder, {"n1": "r01"})
    racks.sign("n1", "power budget set r01 --breaker 16A --volts 400 --phases 3 --cords 6")
    racks.life.add("n2", "r01")
    racks.wait(5)
    racks.sign("n1", "power slot add r01 storage --static 1500W --node n2")
    hardware = racks.life.servers["n2"].hardware
    hardware.apply(FaultInjected(gpu=hardware.gpus[0].uuid, kind="supply-failed"))
    racks.until(lambda: list(racks.unmet("n1")) == ["supplies_failed"])

    # The static slot's watts cover that limit.
    racks.until(lambda: racks.is_open("n2") and racks.limit("n2") == 700)
    racks.life.servers["n2"].is_observing = True
    operations.power_off(racks.life, "n2")
    operations.up(racks.life, "n2")
    racks.until(lambda: racks.is_open("n2") and racks.limit("n2") == 700)


def growing_row(folder):
    """A rack is added to a row of racks that share a breaker.

    The row's breaker is stored, and the rack's draw counts on the row's three supply lines.
    """
    racks = CordedRacks(folder, {"n1": "r01", "n2": "r02", "n3": "r03"})
    tables = (
        f"[racks.r0{number}]\nbreaker = {{ amps = 16, volts = 400, phases = 3 }}\n"
        f'phases = {{ L1 = "n{number}" }}\nlines = "L1, L2, L3"\n'
        for number in (1, 2, 3)
    )
    Path("site.toml").write_text("\n".join(tables))
    racks.apply()
    racks.sign("n1", "power budget set row:a 6kW --racks r01")
    command = "power budget set row:a 6kW --breaker 12A --volts 400 --phases 3 --racks r01,r02"
    for name, line in (("n2", command), ("n3", "power budget set row:a 6kW --racks r01,r02,r03")):
        racks.sign("n1", line)
        racks.until(partial(racks.is_healthy, name))
        assert "row:a at 12 A" in " ".join(racks.run(name, "power status").output.split())
        assert racks.life.config("line:row-a.l1").holders == racks.life.config("row:a").holders


SCENARIOS = (
    options,
    reserved_slot,
    interrupted,
    busway,
    three_feeds,
    failed_supply,
    static_supply,
    growing_row,
)


if __name__ == "__main__":
    run_and_exit(lambda folder, name: named(SCENARIOS, name)(folder))
