"""Scenarios that create, extend and limit the power budget of a row of racks.

They run the real agents and commands on a virtual clock. Run this module in its own process,
because it permanently replaces the clock, threads and network. It prints each command and its
output.
"""

import random
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from esnode.control.schedulers.health import NodeHealth
from esnode.control.schedulers.model import Headroom
from esnode.power.node.stats import count_power
from simulations.life.cluster import Cluster, Outcome
from simulations.life.draws import limit_watts, wall_watts
from simulations.life.invariants import MARGIN_RATIO
from simulations.life.server import Server
from tests.simulation.entry_point import run_and_exit

SEED = 24
RACKS = {"n1": "r01", "n2": "r01", "n3": "r02", "n4": "r02"}
SWITCH_WATTS = 100


class Row:
    """Two racks under the row budget `row:a`.

    The GPU limits are checked against it after every change.
    """

    def __init__(self, folder: Path) -> None:
        self.life = Cluster(SEED, folder, lambda line: print(line, file=sys.__stdout__, flush=True))
        self.bound_watts: float | None = None
        self.life.on_join = self._watch
        for name, rack in RACKS.items():
            self.life.add(name, rack)
        self.wait(5)
        self.sign("n1", "power budget set r01 4kW")
        self.sign("n3", "power budget set r02 4kW")

    def _watch(self, server: Server) -> None:
        server.hardware.site_watts = None
        server.hardware.reset()
        server.hardware.on_write = self._check

    def _check(self) -> None:
        if self.bound_watts is not None and self.caps_watts() > self.bound_watts:
            self.life.fail("bound", f"{self.caps_watts():.0f} W of {self.bound_watts:.0f} W")

    def caps_watts(self) -> float:
        """Return what the powered servers can draw, from their GPUs' limits."""
        servers = [server for server in self.life.servers.values() if server.is_powered]
        return wall_watts(limit_watts(gpu) for server in servers for gpu in server.hardware.gpus)

    def limit(self, name: str) -> int:
        return limit_watts(self.life.servers[name].hardware.gpus[0])

    def hold(self, budget_watts: int | None) -> None:
        """From now on, check after every change that the GPU limits fit this budget.

        None ends the checks.
        """
        self.bound_watts = budget_watts and budget_watts * (1 - MARGIN_RATIO)
        self._check()

    def wait(self, seconds: float) -> None:
        self.life.loop.sleep(seconds)
        assert not self.life.violations, self.life.violations

    def until(self, is_done: Callable[[], bool], seconds: float = 40) -> None:
        is_met = self.life.wait_for(is_done, seconds=seconds)
        assert is_met, (self.life.describe_limits(), self.life.violations)
        self.wait(0)

    def load(self, ratio: float, *names: str) -> None:
        for name in names:
            hardware = self.life.servers[name].hardware
            hardware.background_ratio = ratio
            hardware.update_loads()

    def run(self, name: str, command: str) -> Outcome:
        return self.life.run(self.life.servers[name], command)

    def sign(self, name: str, command: str, exit_code: int = 0) -> Outcome:
        server = self.life.servers[name]
        self.until(lambda: self.life.is_current(server))
        outcome = self.life.sign(server, f"{command} --yes")
        assert outcome.exit_code == exit_code, outcome.output
        return outcome

    def domain(self, name: str) -> dict[str, Any]:
        """Return the power status of the row `row:a`, as this node reports it."""
        domains = self.run(name, "power status --json").document["currencies"]
        return dict(next(one for one in domains if one["currency"] == "row:a"))


def operate(row: Row) -> None:
    """Create the row, trade watts between its racks, and set a temporary limit on it."""
    row.sign("n1", "power budget set row:a 3.2kW", exit_code=1)
    row.sign("n1", "power budget set row:a 3.2kW --racks r01,r09", exit_code=2)
    row.sign("n1", "power budget set row:a 1kW --racks r01,r02", exit_code=1)
    row.sign("n1", "power budget set row:a 3.2kW --racks r01,r02")
    row.wait(3)
    row.hold(3200)
    for busy, idle in (("n1", "n4"), ("n4", "n1")):
        row.load(0.0, idle)
        row.load(1.0, busy)
        row.until(lambda: row.limit(busy) > 600, seconds=15)  # noqa: B023
    row.run("n1", "job submit --name train --gpus 1 -- true")
    row.wait(5)
    row.load(1.0, *RACKS)
    row.wait(20)
    for name in ("n1", "n4"):
        domain = row.domain(name)
        assert {slot["node"]: slot["state"] for slot in domain["slots"]} == dict.fromkeys(
            RACKS, "enforcing"
        )
        assert (domain["grade"], domain["draw_known_count"]) == ("A", len(RACKS))
    status = row.run("n2", "cluster status --json").document
    assert status["cluster"]["power"]["budget_watts"]["value"] == 3200
    assert [(one["id"], one["is_binding"]) for one in status["domains"]] == [("row:a", True)]
    assert "holds nodes back" in row.run("n2", "cluster status").output
    assert "ROW a  grade A" in row.run("n3", "power status row:a").output
    assert "row:a" in row.run("n3", "power capacity --add 0").output
    capacity = " ".join(row.run("n3", "power capacity row:a --add 0").output.split())
    assert "CAPACITY of row:a" in capacity
    assert "includes the present budgets of r01" in capacity
    assert "of the time. The slowest job runs at" in capacity

    row.until(lambda: "by the budget of row:a" in row.run("n1", "why train").output)
    for command in ("why train", "power explain"):
        said = " ".join(row.run("n1", command).output.split())
        assert " most. Its other watts are held by n" in said.partition("row:a limits n")[2]
    check_binding_row(row)
    row.load(0.0, "n3", "n4")
    row.until(lambda: max(map(row.limit, RACKS)) > 450)
    row.sign("n2", "cluster freeze --reason test")
    assert max(map(row.limit, RACKS)) - min(map(row.limit, RACKS)) <= 2
    row.sign("n2", "cluster unfreeze")
    row.load(1.0, *RACKS)
    row.wait(8)

    added = row.sign("n3", "power limit add row:a --to 2700 --for 1h --reason ups --json")
    row.hold(2700)
    row.wait(12)
    assert row.run("n1", f"power limit report {added.document['limit_id']}").exit_code == 0
    row.hold(3200)
    row.sign("n1", "power limit cancel --mine")
    row.until(lambda: row.caps_watts() > 2950)

    row.sign("n2", "power budget set row:a 2.9kW")
    row.hold(2900)
    row.hold(3500)
    row.sign("n2", "power budget set row:a 2.9kW --peak 3.5kW")
    row.until(lambda: row.domain("n4")["guarantee"] == "minute")


def check_binding_row(row: Row) -> None:
    """Check that esnode names the row's budget, and not the rack's, as what limits the busy nodes.

    This covers the metrics, the usage report, and what schedulers are told.
    """
    agent = row.life.servers["n1"].agent
    assert agent is not None
    stats = count_power(agent.power)
    assert stats is not None
    assert stats.bindings == stats.cap_domains == ((("rack:r01",), False), (("row:a",), True))
    monitor, executor = SimpleNamespace(power=agent.power), SimpleNamespace(now=0)
    deps: Any = SimpleNamespace(monitor=monitor, executor=executor)
    assert NodeHealth(deps)._rack_headroom() is Headroom.NONE
    row.wait(15)
    assert abs(row.run("n1", "report --json").document["total"]["gained_ratio"]) < 0.2


def grow(row: Row) -> None:
    """Add a node and a network switch to the row's budget while another node is down, then lose a
    node.
    """
    row.sign("n1", "power budget set row:a 4kW --racks r01,r02")
    row.load(1.0, *RACKS)
    row.wait(10)
    row.hold(4000)
    row.life.servers["n2"].kill()
    row.hold(None)  # a new server boots at its default limits
    row.life.add("n5", "r02")
    row.load(1.0, "n5")
    row.wait(5)
    row.sign("n3", "power join n5 --slot u03 --domain r02")
    row.wait(15)
    parked = row.run("n5", "power status --json").document
    assert (parked["state"], parked["gate"]["is_open"]) == ("parked", False)
    assert "no slot in row:a" in parked["gate"]["reason"]
    assert row.limit("n5") == 200
    assert row.domain("n1")["outside_nodes"] == ["n5"]
    assert "n5 is not included in the row's" in row.run("n1", "cluster status").output

    assert "power the node off" not in row.sign("n5", "power join n5 --slot u03").output
    row.hold(4000)
    row.until(lambda: row.limit("n5") > 280)
    assert row.run("n5", "power status --json").document["gate"]["is_open"]
    row.sign("n3", f"power slot add r01 switch --static {SWITCH_WATTS}")
    row.hold(4000 - SWITCH_WATTS)

    row.life.start(row.life.servers["n2"])
    row.until(lambda: row.domain("n4")["grade"] == "A")
    row.life.servers.pop("n3").power_off()
    before = row.caps_watts()
    row.sign("n1", "cluster recover n3 --powered-off")
    row.sign("n1", "power slot remove r02 u01")
    row.until(lambda: row.caps_watts() > before + 500)
    assert row.domain("n1")["stranded_watts"] == 0

    row.hold(None)
    row.life.add("n6", "r01")
    row.wait(3)
    row.sign("n4", "power join n6 --slot u03")
    row.hold(4000 - SWITCH_WATTS)
    assert row.run("n6", "power status --json").document["state"] == "enforcing"


def extend(row: Row) -> None:
    """Add a rack to the row while a node is down, then replace the new rack's first node."""
    row.sign("n1", "power budget set row:a 3.2kW --racks r01,r02")
    row.life.add("n5", "r03")
    row.load(1.0, "n5", *RACKS)
    row.wait(5)
    row.sign("n5", "power budget set r03 2kW")
    row.life.servers["n2"].kill()
    row.wait(20)
    assert "site apply" in row.sign("n1", "power budget set row:a 4kW --racks r01", 1).output
    assert "no room" in row.sign("n1", "power budget set row:a 2.5kW --racks r01,r02,r03", 1).output

    row.sign("n5", "power budget set row:a 3.6kW --racks r01,r02,r03")
    row.hold(3600)
    assert row.domain("n1")["racks"] == ["r01", "r02", "r03"]
    row.until(lambda: row.limit("n5") > 280)
    again = row.sign("n1", "power budget set row:a 3.6kW --racks r01,r02,r03 --if-changed")
    assert "already" in again.output

    row.life.start(row.life.servers["n2"])
    row.hold(None)
    row.life.add("n6", "r03")
    row.wait(5)
    row.sign("n1", "power join n6 --slot u02")
    row.hold(3600)
    row.life.servers.pop("n5").power_off()
    row.hold(None)
    row.life.add("n7", "r03")
    row.wait(5)
    row.sign("n1", "cluster recover n5 --powered-off --replace-with n7")
    row.hold(3600)
    row.until(lambda: row.domain("n7")["grade"] == "A")


def trade_under_limit(row: Row) -> None:
    """A row of racks stays within a temporary power limit while its load moves between nodes.

    One agent is stopped and misses the limit, so the others must draw less to make up for it.
    """
    row.sign("n1", "power budget set row:a 3.4kW --racks r01,r02")
    row.load(1.0, *RACKS)
    row.wait(10)
    row.life.servers["n2"].stop()
    row.sign("n1", "power limit add row:a --to 3000 --for 1h --reason ups")
    row.hold(3000)
    rng, names = random.Random(1), ("n1", "n3", "n4")
    for second in range(70):
        for name in names if second % 7 == 0 else ():
            row.load(rng.choice([0.0, 1.0]), name)
        row.wait(1)
        for server in map(row.life.servers.get, names):
            compliance = server.agent.power.governor.power.limit_compliances["row:a"]
            layout = server.agent.power.deps.rack_state.domain_configs["row:a"].layout
            assert compliance.is_within(layout.shared_watts(3000)), (second, compliance)


def name_the_bound(row: Row) -> None:
    """A node is under both its rack's budget and its row's.

    `esnode why` and `power explain` name the same one as the cause of its cap, and show the same
    peak.
    """

    def said(command: str) -> str:
        return " ".join(row.run("n1", command).output.split())

    row.sign("n1", "power budget set r01 2kW --peak 2.5kW")
    row.sign("n3", "power budget set r02 2kW --peak 2.5kW")
    row.sign("n1", "power budget set row:a 3kW --peak 3.01kW --racks r01,r02")
    row.run("n1", "job submit --name train --gpus 1 -- true")
    row.wait(5)
    row.load(1.0, *RACKS)
    row.wait(40)
    assert "Power-capped by the peak of row:a" in said("why train")
    for text in map(said, ("why train", "power explain")):
        assert "Of its budgets, the peak of row:a limits n1 most" in text
        assert "Raise the peak if the breaker can carry it" in text
        assert "--budget WATTS" not in text

    row.sign("n1", "power budget set row:a 3kW --peak 3.9kW")
    row.wait(40)
    assert "Power-capped by the budget of row:a" in (text := said("why train"))
    assert "Of its budgets, row:a limits n1 most" in text
    assert "Raise the peak" not in text
    assert "(node meter on 2 nodes, source not known here for 2 more)" in said("power status")
    assert "row or feed" in said("power status r01")
    assert "The row was " in said("power capacity row:a --add 0")
    assert "`esnode power explain n1` names the budget" in said("cluster alerts --json")

    row.life.servers["n2"].kill()
    row.wait(20)
    Path("site.toml").write_text(
        '[domains.row-a]\nbudget = "3.4 kW"\npeak = "3.9 kW"\ncontains = ["r01", "r02"]\n'
        + "".join(f'[racks.{rack}]\nbudget = "2 kW"\npeak = "2.5 kW"\n' for rack in ("r01", "r02"))
    )
    plan = row.life.sign(row.life.servers["n1"], "power site plan site.toml").output
    assert "SLOWDOWN assumes that the unreachable nodes are back" in plan


def borrow_up_to_the_rack(row: Row) -> None:
    """When another rack is idle, a rack with a dead agent borrows watts from it, but only up to its
    own budget.
    """
    row.sign("n1", "power budget set r01 1.65kW --peak 2.5kW")
    row.sign("n1", "power budget set row:a 2.7kW --peak 3.1kW --racks r01,r02")
    row.sign("n3", "power budget set r02 2kW --peak 2.5kW")
    row.load(1.0, "n1", "n2")
    row.wait(30)
    row.life.servers["n2"].kill()
    row.wait(75)  # until any excess is repaid
    cap = row.run("n1", "power status --json").document["cap"]
    assert cap["binding_domain"] == "rack:r01"
    assert cap["reason"] == "the continuous budget of rack:r01"


def pool_across_racks(row: Row) -> None:
    """Busy nodes borrow the watts that another rack of their row leaves unused.

    That stops if the node that passes power reports between the racks runs an older release.
    """

    def borrowed_watts() -> int:
        return row.run("n1", "power status --json").document["cap"].get("borrowed_watts", 0)

    row.sign("n1", "power budget set row:a 2.7kW --peak 3.4kW --racks r01,r02")
    row.load(1.0, "n1", "n2")
    row.wait(40)
    assert borrowed_watts() > 100

    older = row.life.servers["n2"]
    older.stop()
    older.old_version = "0.8.0"
    row.life.start(older)
    row.wait(20)
    assert borrowed_watts() == 0


if __name__ == "__main__":
    run_and_exit(lambda folder, name: globals()[name](Row(folder)))
