"""Scenarios that operate a site whose power budgets all come from one site file.

They run the real agents and commands on a virtual clock. Run this module in its own process,
because it permanently replaces the clock, threads and network. It prints each command and its
output.
"""

import re
import sys
from collections import Counter
from pathlib import Path
from types import SimpleNamespace

import pytest

from cluster.power.meter import MeterReport, MeterState
from esnode.agent.api.control_socket import NAME as SOCKET_NAME
from esnode.client import socket_endpoint
from esnode.drivers.simulated.physics import chassis_power_watts
from esnode.power.site.file import declared_racks, load_site
from esnode.sdk.base.errors import Unreachable
from esnode.sdk.base.plan import apply
from esnode.sdk.base.session import Session
from esnode.sdk.power.reconciler import Reconciler
from esnode.sdk.power.site import plan_site
from simulations.life.cluster import ADMIN, Cluster
from simulations.life.draws import limit_watts, wall_watts
from simulations.life.invariants import MARGIN_RATIO
from simulations.life.sandbox import patch
from tests.simulation.entry_point import named, run_and_exit
from tests.simulation.row_life import SEED, Row

RACKS = {"n1": "r01", "n2": "r01", "n3": "r02", "n4": "r02", "n5": "r03", "n6": "r03"}
FILE = """\
[domains.site]
budget = {site}
contains = ["row-a", "row-b"]

[domains.row-a]
budget = {a}
contains = ["r01", "r02"]

[domains.row-b]
budget = {b}
contains = ["r03"]

[racks.r01]
budget = "4 kW"
nodes = 2
{more}
[racks.r02]
budget = "4 kW"
nodes = 2

[racks.r03]
budget = "4 kW"
nodes = 2
"""
ROW_A, ROW_B, SITE = ("r01", "r02"), ("r03",), ("r01", "r02", "r03")


class Site(Row):
    """Three racks that start without budgets.

    After every change of a GPU limit, all budgets are checked.
    """

    def __init__(self, folder):
        self.life = Cluster(SEED, folder, lambda line: print(line, file=sys.__stdout__, flush=True))
        self.bounds = {}
        self.life.on_join = self._watch
        for name, rack in RACKS.items():
            self.life.add(name, rack)
        self.wait(5)

    def _check(self):
        for racks, watts in self.bounds.items():
            if (caps := self.caps_in(racks)) > watts * (1 - MARGIN_RATIO):
                self.life.fail("bound", f"{racks}: {caps:.0f} W of {watts} W")

    def caps_in(self, racks):
        servers = [one for one in self.life.servers.values() if one.rack in racks]
        return wall_watts(limit_watts(gpu) for one in servers for gpu in one.hardware.gpus)

    def keep(self, bounds):
        self.bounds = bounds
        self._check()

    def write(self, site, a, b, more=""):
        Path("site.toml").write_text(FILE.format(site=site, a=a, b=b, more=more))

    def keyed(self, name, command):
        server = self.life.servers[name]
        self.until(lambda: self.life.is_current(server))
        return self.life.sign(server, command)

    def apply(self, name="n1", options="", exit_code=0):
        return self.sign(name, f"power site apply site.toml {options}", exit_code).output

    def store_fixed_rack(self, *, r01_watts, r02_watts, row_watts):
        """Sign a row in which r02 is a static load, as earlier releases did for its old agents."""
        self.sign("n1", f"power budget set r01 {r01_watts}W")
        self.sign("n1", f"power budget set r02 {r02_watts}W")
        self.sign("n1", f"power budget set row:a {row_watts}W --racks r01")
        self.sign("n1", f"power slot add row:a rack:r02 --static {r02_watts}W")

    def actions(self, file="site.toml"):
        steps = self.keyed("n4", f"power site plan {file} --json").document["steps"]
        return [(one["action"], one["domain"]) for one in steps]

    def tree(self, domain=""):
        rows = self.run("n6", f"power site status {domain} --json").document["domains"]
        return {one["id"]: one for one in rows}

    def check_export(self):
        Path("exported.toml").write_text(self.keyed("n5", "power site export").stdout)
        assert self.actions("exported.toml --prune") == []


def operate(site):
    """Create all budgets from the site file, move watts between rows, and keep a budget that an
    operator has lowered by hand.
    """
    site.write(4800, 1000, 2000)
    assert "site.toml: line 5: row-a: 1,000 W cannot hold" in site.apply(exit_code=1)
    assert site.tree()["rack:r01"]["budget_watts"] is None
    site.load(1.0, *RACKS)
    site.write(4800, 3400, 2000, "static = { switch = 50 }")
    assert "SLOWDOWN" in site.apply()
    site.keep({SITE: 4750, ROW_A: 3350, ROW_B: 2000})
    assert "Nothing to change" in site.apply("n6")
    site.check_export()
    site.until(lambda: site.tree()["site:main"]["is_binding"])
    depths = {key: one["depth"] for key, one in site.tree().items()}
    assert list(depths.items())[:3] == [("site:main", 0), ("row:a", 1), ("rack:r01", 2)]
    assert list(site.tree("row-b")) == ["row:b", "rack:r03"]
    assert "\n  row-a " in site.run("n2", "power site status").output
    assert "ROW a" in site.run("n6", "power status row-a").output

    site.write(480_000, 3400, 2000)
    assert "! site: 480,000 W is" in site.keyed("n1", "power site plan site.toml").output
    site.sign("n1", "cluster freeze --reason test")
    assert "FROZEN all racks" in site.run("n2", "power site status").output
    assert "r01 is frozen" in site.sign("n1", "power budget remove row-a", exit_code=1).output
    site.sign("n1", "cluster unfreeze --domain site")
    site.sign("n5", "cluster freeze --domain row-a --reason test")
    frozen = [name for name in RACKS if "freeze" in site.run(name, "power status --json").document]
    assert frozen == ["n1", "n2", "n3", "n4"]
    site.until(lambda: not any(one["is_binding"] for one in site.tree("row-a").values()))
    assert "domains row-a, row-b, site" in site.sign("n5", "cluster unfreeze --rack b", 2).output
    site.sign("n5", "cluster unfreeze --rack row-a")
    explained = site.run("n6", "power explain n1").output
    assert all(name in explained for name in ("rack:r01", "row:a", "site:main"))

    site.write(4800, 3000, 2400)
    assert site.actions() == [("lower", "row:a"), ("raise", "row:b")]
    site.keep({SITE: 4750, ROW_A: 3350, ROW_B: 2400})
    site.life.servers["n2"].kill()
    site.wait(15)
    assert "n2 is allocated" in site.run("n6", "power explain n2").output
    assert "not reachable: n2" in site.apply("n5")
    site.keep({SITE: 4750, ROW_A: 2950, ROW_B: 2400})
    site.life.start(site.life.servers["n2"])

    site.write(4800, 3400, 2000)
    site.keep({SITE: 4750, ROW_A: 3350, ROW_B: 2400})
    assert "cut" not in site.apply(), "a row that the file lowered is no emergency cut"
    site.sign("n3", "power budget set row-a 2900")
    site.keep({SITE: 4750, ROW_A: 2850, ROW_B: 2000})
    assert "row-a was cut outside the file" in site.apply()
    cuts = {key: one["cut_from_watts"] for key, one in site.tree().items() if one["cut_from_watts"]}
    assert cuts == {"row:a": 3400}
    for command in ("power site status", "cluster status"):
        assert re.search(r"\n  row-a .*cut from 3.40 kW", site.run("n6", command).output)
    site.wait(5)
    site.keep({SITE: 4750, ROW_A: 3350, ROW_B: 2000})
    assert "raise row-a from 2,900 W to 3,400 W" in site.apply(options="--undo-cuts")

    Path("site.toml").write_text(Path("site.toml").read_text().replace('["r03"]', '"r02, r03"'))
    assert "row-b: 2,000 W cannot hold" in site.apply(exit_code=1)
    Path("site.toml").write_text(Path("site.toml").read_text().replace("= 2000", "= 3000"))
    site.keep({SITE: 4750, ROW_A: 3350})
    site.apply()
    site.keep({SITE: 4750, ROW_A: 3350, ("r02", "r03"): 3000})

    site.sign("n1", "power limit add --all --reduce 10% --for 1h --reason grid")
    site.keep({SITE: 4320 - 50})


def divide(site):
    """A site sets aside watts for so many future nodes that one shared budget cannot list them all.

    esnode then divides the site's budget into parts.
    """
    for rack, nodes in (("r01", ("n1", "n2")), ("r03", ("n5", "n6"))):
        slots = [f'{{slot="{name}",node="{name}",floor=620}}' for name in nodes]
        slots += [f'{{slot="s{number}",floor=1}}' for number in range(130)]
        Path("rack.toml").write_text(f'rack="{rack}"\nbudget=4000\nslots=[{",".join(slots)}]')
        site.sign(nodes[0], "power create --file rack.toml")
    site.load(1.0, *RACKS)
    site.write(5000, 3400, 2000)
    assert "their budgets total 5,400 W, above its 5,000 W" in site.apply(exit_code=1)
    site.write(5400, 3400, 2000)
    assert "divide 5,400 W of site among its 2 parts" in site.apply()
    site.keep({SITE: 5400})
    site.check_export()
    site.until(lambda: site.tree()["site:main"]["grade"] == "A")
    assert site.tree()["site:main"]["parts"] == ["row:a", "row:b"]

    assert "is divided" in site.sign("n1", "power budget set row-b 2100", exit_code=1).output
    assert "is divided" in site.sign("n1", "power budget remove row-b", exit_code=1).output
    assert "site apply" in site.sign("n1", "power budget set site 6kW", exit_code=1).output
    site.write(5400, 3000, 2400)
    site.apply("n5")
    site.until(lambda: site.caps_in(ROW_B) > 2100)

    site.sign("n1", "power limit add site --to 4800 --for 1h --reason ups")
    site.keep({SITE: 4800})
    site.wait(5)
    text = Path("site.toml").read_text()
    Path("site.toml").write_text(text[text.index("[domains.row-a]") :])
    assert "--prune removes it" in site.apply()
    site.apply(options="--prune")
    site.until(lambda: "site:main" not in site.tree())


def reconcile(site):
    """The Helm chart's reconciler, which runs `power reconcile`, applies the site file.

    It also adds a new node to the budgets of its rack, row and site.
    """
    server = site.life.servers["n1"]

    def settle(steps=40):
        declared = load_site("site.toml")
        session = Session(
            socket_endpoint(server.folder / SOCKET_NAME),
            operator_dir=site.life.key_folder(ADMIN),
            on_progress=lambda progress: lines.append(str(progress)),
        )
        reconciler, lines = Reconciler(session, declared_racks(declared), declared), []
        for _ in range(steps):
            reconciler.step()
            site.wait(1)
        assert lines[-1].endswith("as declared"), lines
        return "\n".join(lines)

    site.load(1.0, *RACKS)
    site.write(5400, 4000, 2000, "floor = 100")
    assert "floor of 100 W is too low" in settle(20)
    assert "floor" not in site.keyed("n5", "power site export").stdout
    site.keep({SITE: 5400, ROW_A: 4000, ROW_B: 2000})
    site.write(5400, 4000, 2000, "floor = 600")
    settle(5)
    assert site.actions() == []
    for domain in site.run("n1", "power status --json").document["currencies"]:
        assert [slot["floor_watts"] for slot in domain["slots"]].count(600) == 2
    site.check_export()
    assert Path("exported.toml").read_text().count('floor = "600 W"') == 1

    site.keep({})  # a new server boots at its default limits
    site.life.add("n7", "r01")
    site.load(1.0, "n7")
    site.write(5400, 4000, 2000, "static = { switch = 50 }\nfloor = 600")
    Path("site.toml").write_text(Path("site.toml").read_text().replace("nodes = 2", "nodes = 3", 1))
    settle()
    site.keep({SITE: 5350, ROW_A: 3950, ROW_B: 2000})
    assert site.run("n7", "power status --json").document["state"] == "enforcing"


def rewrite(**replacements):
    text = Path("site.toml").read_text()
    for row, racks in replacements.items():
        text = re.sub(rf"(domains.row-{row}\]\n.*\ncontains = ).*", rf'\1"{racks}"', text)
    Path("site.toml").write_text(text)


def interrupt(site, text):
    """Apply the site file, but lose the connection after the step whose progress message has this
    text.
    """

    def on_progress(progress):
        if text in progress.message:
            raise Unreachable("connection lost")

    server = site.life.servers["n3"]
    site.until(lambda: site.life.is_current(server))
    session = Session(
        socket_endpoint(server.folder / SOCKET_NAME), operator_dir=site.life.key_folder(ADMIN)
    )
    plan = plan_site(session, load_site("site.toml"), undo_cuts=False, prune=False)
    with pytest.raises(Unreachable):
        apply(session, plan, timeout_seconds=60, on_progress=on_progress)
    site.wait(3)


def count_requests(site, command):
    """Run a command, and return how often it requested each path of the agent's API."""
    counts = Counter()

    def counting(endpoint, path, **options):
        counts[path] += 1
        return request(endpoint, path, **options)

    request = patch("esnode.client:request_document", counting)
    site.keyed("n1", command)
    patch("esnode.client:request_document", request)
    return counts


def move(site):
    """Move a rack and its watts to another row and back, despite interruptions and a reboot."""
    site.load(1.0, *RACKS)
    site.write(5400, 3600, 1800)
    site.apply()
    site.write(5400, 1800, 3600)
    rewrite(a="r01", b="r02, r03")
    assert site.actions() == [
        ("lower", "row:a"), ("raise", "row:b"), ("change-racks", "row:b"),
        ("remove-racks", "row:a"), ("lower", "row:a"),
    ]  # fmt: skip
    assert count_requests(site, "power site plan site.toml")["/v1/cluster"] == 1
    site.life.servers["n1"].kill()
    site.wait(15)
    assert "remaining nodes are up. Start n1" in site.apply("n3", exit_code=1)
    site.life.start(site.life.servers["n1"])
    site.wait(5)

    site.keep({SITE: 5400, ROW_A: 3600, ROW_B: 3600})
    interrupt(site, "remove slot r02/u01")
    site.keep({SITE: 5400, ("r01",): 3600, ("r02", "r03"): 3600})
    interrupt(site, " left row:a")
    site.wait(5)
    assert site.run("n3", "power status --json").document["gate"]["is_open"]
    site.apply("n3")
    site.keep({SITE: 5400, ("r01",): 1800, ("r02", "r03"): 3600})
    assert "Nothing to change" in site.apply()
    assert list(site.tree("row-b")) == ["row:b", "rack:r02", "rack:r03"]
    site.until(lambda: site.caps_in(("r01",)) > 1600 and site.caps_in(("r02",)) > 1500)
    site.check_export()

    site.life.servers["n4"].kill()
    site.life.start(site.life.servers["n4"])
    site.wait(5)
    site.write(5400, 3600, 1800)
    site.keep({SITE: 5400, ("r01",): 3600, ROW_B: 3600})
    site.apply("n4")
    site.keep({SITE: 5400, ROW_A: 3600, ROW_B: 1800})
    site.load(0.0, "n1", "n2", "n3")
    site.until(lambda: site.limit("n4") > 600, seconds=120)
    for name in RACKS:
        document = site.run(name, "power status --json").document
        assert [one["alarms"] for one in document["currencies"]] == [[], [], []]
        assert document["state"] == "enforcing"


def set_version(site, name, version):
    server = site.life.servers[name]
    server.stop()
    server.old_version = version
    site.life.start(server)
    site.wait(15)


def upgrade(site):
    """An earlier release has stored a rack as fixed, so the row counts it as a constant load.

    A site file converts the rack once its agents are supported and the row's budget has room.
    """

    def write(rack_watts, row_watts):
        Path("site.toml").write_text(
            f'domains.row-a = {{ budget = {row_watts}, contains = ["r01", "r02"] }}\n'
            "racks.r01 = { budget = 4000 }\n"
            f"racks.r02 = {{ budget = {rack_watts} }}\n"
        )

    site.load(1.0, *RACKS)
    site.store_fixed_rack(r01_watts=4000, r02_watts=1600, row_watts=3400)
    write(1600, 3400)
    assert "r02 stays fixed" in site.apply()
    site.keep({ROW_A: 3400, ("r02",): 1600})
    site.until(lambda: list(site.tree("row-a")) == ["row:a", "rack:r01", "rack:r02"])
    assert len(site.run("n4", "power status --json").document["currencies"]) == 1
    site.check_export()
    assert "static load of 1,600 W" in site.sign("n1", "power budget set r02 2kW", 1).output
    assert "static load of 1,600 W" in site.sign("n1", "power budget remove r02", 1).output

    write(1900, 3400)
    site.keep({ROW_A: 3400, ("r02",): 1900})
    site.apply()
    site.until(lambda: site.caps_in(("r02",)) > 1700)
    set_version(site, "n3", "0.12.0")  # a cut is still possible
    write(1400, 2900)
    site.apply()
    site.keep({ROW_A: 2900, ("r02",): 1400})

    assert "Nothing to change" in site.apply()

    set_version(site, "n3", "")
    assert "r02 stays fixed" in site.apply()
    assert site.actions() == []
    write(4000, 4200)
    site.keep({ROW_A: 4200})
    site.apply()
    assert "Nothing to change" in site.apply()
    site.load(0.0, "n1", "n2")
    site.until(lambda: site.caps_in(("r02",)) > 2000)


def meter(site):
    """A load that only the row's meter sees throttles both racks, and no other row."""
    extra, is_working = 0, True

    def reports(role="rack"):
        servers = [one for one in site.life.servers.values() if one.rack in ROW_A]
        watts = extra + sum(chassis_power_watts(one.hardware.machine) for one in servers)
        report = MeterReport(
            id="busway", fingerprint=1, age_seconds=0, max_age_seconds=10,
            state=MeterState.OK if is_working else MeterState.UNREACHABLE,
            watts=watts if is_working else None,
        )  # fmt: skip
        return (report,) if role == "domain" else ()

    site.load(1.0, *RACKS)
    site.write(9000, '3800\nmeters = ["busway"]', 2000)
    assert "set the meters of row-a to busway" in site.apply()
    site.check_export()
    site.until(lambda: "no node reads meter busway" in site.run("n3", "power status").output)
    poller = SimpleNamespace(reports=reports, statuses=tuple)
    site.life.servers["n1"].agent.power.deps.meters._poller = poller
    site.until(lambda: site.domain("n4")["metered_watts"] and site.caps_in(ROW_A) > 3550)
    assert re.search(r"busway +row:a .* ok .* n1", site.run("n4", "power status").output)
    site.wait(20)  # until the first budget no longer excuses an excess

    extra, others = 500, site.caps_in(ROW_B)
    site.until(lambda: max(site.caps_in((rack,)) for rack in ROW_A) < 1690, seconds=15)
    site.until(lambda: reports("domain")[0].watts <= 3800, seconds=20)
    assert site.caps_in(ROW_B) > others - 20
    extra, is_working = 0, False
    site.wait(100)
    assert site.caps_in(ROW_A) < 3400, "a throttle stays while the draw is unknown"
    site.write(9000, 3800, 2000)
    site.apply()
    site.until(lambda: site.caps_in(ROW_A) > 3500, seconds=150)


def reset(site):
    """A node loses the files that record its share of each power budget.

    The operator must then run `power reset` for the node's rack, its row and the site.
    """
    site.load(1.0, *RACKS)
    site.write(5400, 3600, 1800)
    site.apply()
    site.keep({SITE: 5400, ROW_A: 3600, ROW_B: 1800})
    server = site.life.servers["n2"]
    server.kill()
    for path in server.ledger_path.parent.glob("ledger-*.log"):
        path.unlink()
    site.life.start(server)
    site.wait(5)

    for name, following in (("r01", "row:a"), ("row:a", "site:main")):
        assert f"power reset {following}`" in site.sign("n1", f"power reset {name}").output
    assert "quarantined too" not in site.sign("n1", "power reset site:main").output
    site.until(lambda: site.limit("n2") > 400)


def replace_row(site):
    """All nodes of a row's only rack die, and a new node then replaces them."""
    site.load(1.0, *RACKS)
    site.write(4800, 4200, 1800)
    site.apply()
    site.keep({SITE: 4800, ROW_A: 4200, ROW_B: 1800})
    for name in ("n5", "n6"):
        site.life.servers[name].power_off()
        site.life.destroyed[name] = site.life.servers.pop(name)
    site.wait(15)

    output = site.sign("n1", "cluster recover n5 n6 --powered-off", exit_code=1).output
    site.until(lambda: site.caps_in(ROW_A) > 3450)
    assert re.search(r"r03 .* no node", site.run("n1", "power site status").output)
    assert "has no node in the cluster" in site.run("n1", "power status r03").output
    assert "Nothing to change" in site.apply()
    site.bounds = {}  # until the new node has heard of the budgets
    site.life.add("n7", "r03")
    site.load(1.0, "n7")
    site.wait(5)
    site.keep({SITE: 4800, ROW_A: 4200, ROW_B: 1800})
    for command in dict.fromkeys(re.findall(r"`esnode (power reset [^`]+)`", output)):
        site.sign("n1", command)
    site.sign("n1", "power join n7 --slot u01")
    site.until(lambda: site.limit("n7") > 300)
    assert "CAPACITY of row:b" in site.run("n7", "power capacity row-b").output


SCENARIOS = (operate, divide, reconcile, move, upgrade, meter, reset, replace_row)


if __name__ == "__main__":
    run_and_exit(lambda folder, name: named(SCENARIOS, name)(Site(folder)))
