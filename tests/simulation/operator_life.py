"""Scenarios in which an operator changes budgets or members during faults and other changes.

They run the real agents and commands on a virtual clock. Run this module in its own process,
because it permanently replaces the clock, threads and network. It prints each command and its
output.
"""

import re
import sys
import textwrap
from contextlib import contextmanager, suppress
from pathlib import Path

from esnode.agent.api.control_socket import NAME as SOCKET_NAME
from esnode.client import socket_endpoint
from esnode.drivers.simulated.machine import FaultInjected
from esnode.power.site.file import declared_racks, load_site
from esnode.sdk import Agent, Operator
from esnode.sdk.base.session import Session
from esnode.sdk.power.reconciler import Reconciler
from simulations.life import operations
from simulations.life.cluster import ADMIN, Cluster
from simulations.life.operator_operations import forked, second_operator
from simulations.life.sandbox import patch
from tests.simulation.entry_point import run_and_exit
from tests.simulation.row_life import SEED
from tests.simulation.site_life import Site


class BusySite(Site):
    """A site with one busy H100 node for each given rack name.

    A node's lowest possible cap is about 550 W.
    """

    def __init__(self, *racks, observing=()):
        self.life = Cluster(
            SEED, Path.cwd(), lambda line: print(line, file=sys.__stdout__, flush=True)
        )
        self.bounds, self._observing = {}, observing
        self.life.on_join = self._watch
        for number, rack in enumerate(racks, 1):
            self.life.add(f"n{number}", rack)
        self.load(1.0, *self.life.servers)
        self.wait(5)

    def _watch(self, server):
        super()._watch(server)
        server.is_observing = server.name in self._observing

    def declare(self, rack_watts=1100, static="", **rows):
        racks = sorted({server.rack for server in self.life.servers.values()})
        tables = [f"[racks.{rack}]\nbudget = {rack_watts}\n{static}" for rack in racks]
        for name, (watts, *inside) in rows.items():
            tables.append(f"[domains.row-{name}]\nbudget = {watts}\ncontains = {inside}")
        Path("site.toml").write_text("\n".join(tables))

    def budget(self, domain):
        return self.life.config(domain).budget_watts

    def add_limit(self, options, exit_code=0):
        command = f"power limit add {options} --for 1h --reason test --json --wait 15s"
        return self.sign("n1", command, exit_code).document["limit_id"]

    def exit_codes(self, *commands):
        running = (name for name, server in self.life.servers.items() if server.agent)
        return {self.run(name, command).exit_code for name in running for command in commands}

    def restart_as(self, name, version):
        server = self.life.servers[name]
        server.stop()
        server.old_version = version
        self.life.start(server)
        self.wait(8)


@contextmanager
def without(*checks):
    """Disable these safety checks, so that a command skips them as it would in an older version."""
    originals = {check: patch(check, lambda *_: []) for check in checks}
    yield
    for check, original in originals.items():
        patch(check, original)


def cut_survives_site_apply():
    site = BusySite("r01", "r02", "r03")
    site.declare(a=(2000, "r01", "r02"), b=(2000, "r03"))
    site.apply()
    site.declare(a=(1500, "r01"), b=(2000, "r02", "r03"))
    with second_operator(site.life, 1, lambda: site.sign("n1", "power budget set row-b 1400W")):
        assert "is not raised above 1,400 W" in site.apply()
    assert site.budget("row:b") == 1400
    site.keep({("r02", "r03"): 1400})
    site.declare(a=(1500, "r01", "r02"), b=(2000, "r03"))
    assert "would escape the cut" in site.apply(exit_code=1)
    site.declare(a=(1500, "r01"), c=(2000, "r02", "r03"))
    assert "would escape the cut" in site.apply(options="--prune", exit_code=1)
    site.keep({})
    site.apply(options="--prune --undo-cuts")


def limit_keeps_its_racks():
    site = BusySite("r01", "r02")
    site.declare(a=(2000, "r01", "r02"))
    site.apply()
    site.declare(a=(2000, "r01"), b=(1100, "r02"))
    coming = site.add_limit("--all --to 1400W --from +2h --daily")
    assert f"would lift temporary limit {coming}" in site.apply(exit_code=1)
    site.sign("n1", f"power limit cancel {coming}")
    added = []
    with second_operator(site.life, 2, lambda: added.append(site.add_limit("--all --to 1400W"))):
        assert "would lift temporary limit" in site.apply(exit_code=1)
    site.keep({("r01", "r02"): 1400})
    site.declare(c=(2000, "r01", "r02"))
    assert "would lift temporary limit" in site.apply(options="--prune", exit_code=1)
    site.keep({})
    site.declare(a=(2000, "r01"), b=(1100, "r02"))
    with (
        without("esnode.sdk.power.domain_departure:compare_bounds"),
        without("esnode.sdk.power.site:compare_bounds"),
    ):
        site.apply()
    report = site.run("n1", f"power limit report {added[0]}")
    assert (report.exit_code, "a rack left" in report.output) == (1, True)


def removed_key_keeps_its_commands():
    site = BusySite("r01", "r02")
    life = site.life
    site.declare(rack_watts=900)
    site.apply()
    operations.add_key(life, "n1")
    site.wait(6)
    with forked(life, "n2"):
        for command in ("budget set r02 1000W", "slot add r02 pump --static 200W"):
            assert life.sign(life.servers["n2"], f"power {command} --yes", "ops").exit_code == 0
        for watts in range(997, 1001):
            life.sign(life.servers["n1"], f"power budget set r01 {watts}W --yes --wait 0s")
    site.until(lambda: all(map(life.is_current, life.servers.values())))
    assert (site.budget("r01"), site.budget("r02")) == (1000, 1000)
    assert site.exit_codes("cluster log") == {0}
    site.keep({("r02",): 800})
    site.sign("n1", "cluster operator remove ops")
    site.sign("n2", "power budget set r02 1000W")
    site.restart_as("n2", "")
    assert "pump" in site.run("n2", "power status").output


def removed_key_keeps_its_limits_on_request():
    site = BusySite("r01", "r01")
    site.sign("n1", "power budget set r01 2.2kW")
    operations.add_key(site.life, "n1")
    site.wait(6)
    for terms in ("--to 1500W", "--to 1400W --from +2h --daily"):
        command = f"power limit add r01 {terms} --for 1h --reason utility --yes"
        assert site.life.sign(site.life.servers["n1"], command, "ops").exit_code == 0
    site.wait(5)
    site.keep({("r01",): 1500})

    removal = words(site.sign("n1", "cluster operator remove ops --keep-limits"))
    site.wait(40)

    assert "lifts" not in removal
    limits = site.run("n2", "power limit list --json").document["limits"]
    assert [limit["operator"] for limit in limits] == ["authority", "authority"]
    site.keep({})
    for limit in limits:
        assert limit["id"] in removal
        site.sign("n1", f"power limit cancel {limit['id']}")
    site.until(lambda: site.caps_in(("r01",)) > 2000)


def lone_restarted_node_recovers_from_a_limit():
    site = BusySite("r01", "r01")
    site.sign("n1", "power budget set r01 2kW")
    site.wait(10)
    site.life.servers["n2"].kill()
    site.restart_as("n1", "")
    start_watts = site.limit("n1")

    site.sign("n1", "power limit add r01 --to 1.8kW --for 20s --reason test --wait 0s")
    site.until(lambda: site.limit("n1") < 0.9 * start_watts)
    site.wait(50)
    assert site.limit("n1") == start_watts

    # No peer has verified the ledger, so the node takes no more than it had.
    site.sign("n1", "power budget set r01 2.3kW --wait 0s")
    site.wait(15)
    assert site.limit("n1") == start_watts


def one_stopped_agent_leaves_frozen_limits():
    site = BusySite("r01", "r01", "r01")
    site.sign("n1", "power budget set r01 2.7kW --peak 3.6kW")
    site.wait(5)
    assert site.keyed("n1", "cluster freeze --rack r01 --reason test").exit_code == 0
    site.wait(25)
    frozen_watts = site.limit("n1")

    site.life.servers["n3"].stop()
    site.wait(30)

    assert site.limit("n1") >= 0.98 * frozen_watts, (site.limit("n1"), frozen_watts)


def drained_peer_holds_a_backup():
    site = BusySite("r01", "r01")
    site.load(0.0, "n2")  # a drain fails while other processes use a GPU
    site.sign("n1", "cluster drain n2")
    site.wait(3)
    site.run("n1", "job submit --name train --preemptible --gpus 1 -- true")
    site.wait(5)
    site.life.servers.pop("n1").power_off()
    site.wait(20)

    site.sign("n2", "cluster recover n1 --powered-off")

    assert "queued" in site.run("n2", "job show train").output


def nothing_relies_on_an_unsupported_agent():
    """Beside an agent before 0.13.0, a budget can only be cut, and the status names that agent."""
    site = BusySite("r01", "r01", "r02")
    site.load(0.0, "n2")
    site.sign("n1", "power budget set r01 1700W --peak 2400W")

    def unmet_kinds():
        (rack,) = site.run("n1", "power status --json").document["currencies"]
        return [condition["kind"] for condition in rack["unmet_conditions"]]

    site.restart_as("n2", "0.13.0")
    site.sign("n1", "power budget set r01 1800W --peak 2400W")
    assert "older_agent" not in unmet_kinds()
    site.wait(40)
    limit_watts = site.limit("n1")

    site.restart_as("n2", "0.12.0")
    site.until(lambda: site.limit("n1") < limit_watts - 50)  # n2 now counts at its cap
    assert "older_agent" in unmet_kinds()
    assert "raises: n2" in " ".join(site.run("n1", "cluster alerts").output.split())
    Path("site.toml").write_text("[racks.r01]\nbudget = 2500")
    for command in (
        "budget set r01 1900W --peak 2400W",
        "budget set r01 1800W --peak 2500W",
        "budget set r02 900W",
        "budget remove r01",
        "slot add r01 pump --static 100W",
        "margin set r01 5%",
        "site apply site.toml",
    ):
        assert "upgrade n2 first" in site.sign("n1", f"power {command}", 1).output

    site.sign("n1", "power budget set r01 1700W")
    Path("site.toml").write_text("[racks.r01]\nbudget = 1600")
    site.apply()
    site.keep({("r01",): 1600})
    site.add_limit("r01 --to 1500W")
    assert site.keyed("n1", "cluster freeze --rack r01 --reason test --wait 15s").exit_code == 0
    assert site.keyed("n1", "cluster unfreeze --wait 15s").exit_code == 0

    operations.destroy(site.life, "n2", "server")
    site.wait(30)
    site.sign("n1", "cluster recover n2 --powered-off")
    site.sign("n1", "power budget set r02 900W")


def row_counts_a_fixed_rack_as_it_is():
    site = BusySite("r01", "r02")
    site.store_fixed_rack(r01_watts=800, r02_watts=800, row_watts=1600)
    site.declare(rack_watts=800, a=(1600, "r01", "r02"))
    site.apply()
    with without("esnode.sdk.power.budgets:check_divisions"):
        site.sign("n1", "power budget set r02 950W")
        site.until(lambda: site.caps_in(("r01", "r02")) < 1550)
        site.sign("n1", "power budget set r02 1300W")
    assert site.exit_codes("power status row:a", "power site status") == {1}
    site.apply()
    site.until(lambda: site.exit_codes("power status row:a") == {0})
    row, *racks = site.run("n1", "power site status --json").document["domains"]
    assert row["draw_watts"] == sum(rack["draw_watts"] for rack in racks)
    operations.switch_mode(site.life, "n2")
    site.until(lambda: site.domain("n1")["grade"] == "C")
    site.add_limit("row-a --to 1500W", exit_code=1)


def divided_domain_waits_for_a_cut():
    site = BusySite("r01", "r02")
    patch("esnode.power.site.changes:fits_genesis", lambda name, _: name.startswith("rack:"))
    site.declare(rack_watts=850, a=(1700, "r01", "r02"))
    site.apply()
    site.keep({("r01", "r02"): 1700})
    operations.down(site.life, "n2", "kill")
    site.sign("n1", "power budget set r02 650W --wait 8s", 1)
    assert "cannot be raised until" in site.sign("n1", "power budget set r01 1050W", 1).output
    assert site.exit_codes("power status r02", "power site status r02") == {1}
    operations.up(site.life, "n2")
    site.until(lambda: site.run("n1", "power status r02").exit_code == 0)
    site.sign("n1", "power budget set r01 1050W")


def divided_domain_is_raised_on_one_side_of_a_partition():
    site = BusySite("r01", "r02")
    life = site.life
    patch("esnode.power.site.changes:fits_genesis", lambda name, _: name.startswith("rack:"))
    site.declare(rack_watts=850, a=(1900, "r01", "r02"))
    site.apply()
    site.keep({("r01", "r02"): 1900})
    site.until(lambda: life.is_current(life.servers["n2"]))  # the apply's last record
    with forked(life, "n2"):
        site.wait(25)  # until failures are declared
        site.declare(rack_watts=900, static="static = { switch = 9 }", a=(1900, "r01", "r02"))
        assert "only 1 of the 2 nodes" in site.keyed("n2", "power site plan site.toml").output
        first, second = (
            life.sign(life.servers[f"n{n}"], f"power budget set r0{n} 1050W --yes") for n in (1, 2)
        )
        site.wait(10)
        assert (first.exit_code, second.exit_code) == (0, 1)
        assert life.sign(life.servers["n2"], "power budget set r02 800W --yes").exit_code == 0


def divided_domain_is_raised_on_one_side_before_gossip_shows_the_partition():
    site = BusySite("r01", "r02")
    life = site.life
    patch("esnode.power.site.changes:fits_genesis", lambda name, _: name.startswith("rack:"))
    site.declare(rack_watts=850, a=(1900, "r01", "r02"))
    site.apply()
    site.keep({("r01", "r02"): 1900})
    site.until(lambda: life.is_current(life.servers["n2"]))
    site.sign("n2", "power budget set r02 860W")
    site.until(lambda: life.is_current(life.servers["n1"]))
    with forked(life, "n2"):
        second, first = (
            life.sign(life.servers[f"n{n}"], f"power budget set r0{n} 1040W --yes") for n in (2, 1)
        )
        assert (first.exit_code, second.exit_code) == (0, 1)
        assert "only 1 of the 2 nodes" in second.output


def job_limit_for_nobody_is_warned_of():
    site = BusySite("r01")
    for user in ("root", "0", "Root", "@root"):
        done = site.keyed("n1", f"job limits --user {user} --gpus 1")
        assert done.exit_code == 0
        assert ("no account named" in done.output) == (user != "root")
    assert site.keyed("n1", "job limits --order Fair").exit_code == 0


def predictions_name_what_they_leave_out():
    site = BusySite("r01", "r01", "r02", observing=["n2"])
    site.load(0.0, "n3")
    site.declare(rack_watts=2000)
    site.apply()
    assert "only part of rack r01 enforces (n1)" in site.run("n1", "report").output
    commands = (
        "budget set r02 900W",
        "slot add r02 pump --static 50W",
        "limit add r02 --to 800W --for 1h --reason test",
    )

    def previews():
        outputs = (site.keyed("n3", f"power {one} --dry-run").output for one in commands)
        return [" ".join(output.split()) for output in outputs]

    assert not any("Not included" in text for text in previews())
    assert "is available to other nodes" in site.run("n3", "power explain n3").output
    site.declare(rack_watts=2000, a=(1000, "r02"))
    site.apply()
    limit = site.add_limit("r02 --to 950W")
    assert site.keyed("n3", "cluster freeze --rack r02 --reason test").exit_code == 0
    budget, *others = previews()
    assert f"the freeze of r02; temporary limit {limit}." in budget
    assert "ALL GPUS BUSY row-a idle" in budget
    for text in others:
        assert f"the freeze of r02; temporary limit {limit}; the budget of row-a." in text
    explained = site.run("n3", "power explain n3").output
    assert ("is frozen" in explained, "is available to other nodes" in explained) == (True, False)
    site.wait(10)
    capacity = site.run("n3", "power capacity r02").output
    assert "! A freeze holds r02 at static caps" in capacity
    assert "! A temporary limit holds r02 to 950 W" in capacity
    assert "! A freeze" not in site.run("n1", "power capacity r01").output
    site.keyed("n1", "cluster freeze --rack r01 --reason test")
    for command in ("power status", "report"):
        assert "A freeze holds r01" in site.run("n1", command).output


def prediction_follows_a_reserve_that_is_off():
    site = BusySite("r01", "r01")
    site.declare(rack_watts=3000)
    site.apply()
    site.wait(30)
    site.load(0.2, "n2")
    site.wait(90)

    def speed():
        document = site.run("n1", "power capacity --budget 1700 --add 0 --json").document
        return document["rows"][0]["strict_speed_ratio"]

    with_reserve = speed()
    operations.reserve(site.life, "n2", "off")
    site.wait(10)
    assert speed() > with_reserve + 0.03


def raise_under_a_full_row_predicts_no_gain():
    site = BusySite("r01", "r02")
    site.declare(rack_watts=1000, a=(1600, "r01", "r02"))
    site.apply()
    preview = site.keyed("n1", "power budget set r01 2kW --dry-run").output
    with Agent.connect(state_dir=site.life.servers["n1"].folder) as agent:
        operator = Operator(agent, operator_dir=site.life.key_folder("admin"))
        slowdown = operator.predict_slowdown(operator.plan_budget("r01", 2000), is_full_load=True)
    assert re.search(r"all GPUs busy .* 0%", preview)
    assert slowdown > 0.05
    assert re.search(rf"row-a +[1-9]\d*% +{slowdown:.0%}", preview)
    preview = site.keyed("n1", "power budget set row-a 3kW --dry-run").output
    assert re.search(r"r02 +\d+% +[1-9]\d*%", preview)
    site.wait(60)
    for subject in ("r01", "--by rack"):
        text = site.run("n1", f"power capacity {subject}").output
        assert "No set-up is recommended" in text
        assert "budget set" not in text
    site.load(0.0, "n2")
    site.wait(120)
    text = site.run("n1", "power capacity row-a --since 1m").output
    assert "The prediction includes the present budgets of r01, r02" in text
    rack = site.run("n1", "power capacity r01 --since 1m --add 0 --json").document
    assert abs(rack["rows"][0]["gpu_watts"] / site.limit("n1") - 1) < 0.03
    preview = site.keyed("n1", "power budget set r01 999W --dry-run").output
    assert re.search(rf"row-a +{1 - rack['rows'][0]['speed_ratio']:.0%}", preview), preview
    assert "the budget of row-a" in site.sign("n1", "power budget set r01 900W").output


def site_applies_in_shadow_mode(*observing):
    site = BusySite("r01", "r02", observing=observing)
    for watts in (50, 80):
        site.declare(static=f"static = {{ switch = {watts} }}", a=(1800, "r01", "r02"))
        assert "shadow mode" in site.apply(options="--wait 15s")
    site.declare(a=(1100, "r02"), b=(1100, "r01"))
    assert "Rename the domain" in site.apply(exit_code=1)
    site.declare(b=(900, "r01"), c=(900, "r02"))
    site.apply(options="--prune --wait 15s")
    for name in observing:
        operations.switch_mode(site.life, name)
    assert "Nothing to change" in site.apply()
    site.keep({("r01", "r02"): 1800 - 160})


def second_apply_finishes_the_first():
    def interrupt():
        raise KeyboardInterrupt

    site = BusySite("r01", "r02")
    for watts, rows in (
        (20, {"a": (1800, "r01"), "b": (1800, "r02")}),
        (40, {"a": (1700, "r02"), "b": (1900, "r01")}),
    ):
        site.declare(static=f"static = {{ switch = {watts} }}", **rows)
        for _ in range(40):
            is_lowering = watts == 40 and site.budget("row:a") == 1800  # this takes two records
            with second_operator(site.life, 1 + is_lowering, interrupt):
                outcome = site.keyed("n1", "power site apply site.toml --yes")
            if outcome.exit_code == 0:
                break
        assert "Nothing to change" in outcome.output


def unmet_limit_has_one_verdict():
    site = BusySite("r01", "r02")
    site.declare(a=(2000, "r01", "r02"))
    site.apply()
    for domain, watts in (("row:a", 900), ("r02", 400)):
        views = (f"power status {domain}", "power site status")
        site.until(lambda views=views: site.exit_codes(*views) == {0})
        added = site.add_limit(f"{domain} --to {watts}W", exit_code=1)
        site.wait(15)
        assert site.exit_codes(*views) == {1}
        assert f"limit {added}" in site.run("n1", "cluster alerts").output
        assert "is not met" in site.run("n1", "power site status").output
        site.sign("n1", f"power limit cancel {added}")


def two_joins_cannot_take_one_slot():
    site = BusySite("r01", "r01")
    life = site.life
    site.sign("n1", "power budget set r01 2400W")
    site.sign("n1", "power slot add r01 spare --floor 560W")
    for name in ("n3", "n4"):
        life.add(name, "r01")
    site.wait(5)
    with forked(life, "n2"):
        life.network.isolated.add(life.servers["n4"].host)
        for pause_seconds, first_exit_code in ((0, 1), (25, 0)):  # until failures are declared
            site.wait(pause_seconds)
            joins = (("n1", "n3"), ("n2", "n4"))
            options = "--slot spare --yes --timeout 2s --wait 0s"
            outcomes = [
                life.sign(life.servers[via], f"power join {new} {options}") for via, new in joins
            ]
            assert [one.exit_code for one in outcomes] == [first_exit_code, 1]
    assert len(life.config("r01").joined) == 1


def peers_show_a_quarantined_node():
    site = BusySite("r01", "r01", "r02")
    site.declare(rack_watts=2000, a=(2800, "r01", "r02"))
    site.apply()
    operations.lose_ledger(site.life, "n2")
    site.wait(10)
    for name in ("n1", "n3"):
        assert re.search(r"n2 .*quarantined", site.run(name, "power status r01").output)

    timed_out = words(site.sign("n1", "power margin set r01 5% --timeout 10s", 1))
    assert "the ledger of n2 is quarantined" in timed_out.partition("timed out")[2]
    site.sign("n1", re.search(r"first run `esnode (.*?)`", timed_out)[1])
    site.sign("n1", "power margin set r01 5%")


def peers_name_the_node_with_a_lost_gpu():
    site = BusySite("r01", "r01", "r01")
    site.sign("n1", "power budget set r01 2.4kW --peak 3.2kW")
    hardware = site.life.servers["n2"].hardware
    hardware.apply(FaultInjected(gpu=hardware.gpus[0].uuid, kind="lost"))
    site.wait(30)
    assert "`esnode power explain n2` names the cause" in words(site.run("n1", "power explain"))
    explained = words(site.run("n1", "power explain n2"))
    assert "gpu:0" in explained
    assert "n2 is enforcing" not in explained


def replacement_enforces_when_the_recovery_ends():
    site = BusySite("r01", "r01", "r01")
    site.sign("n1", "power budget set r01 3kW")
    operations.power_off(site.life, "n2")
    site.life.add("n4", "r01")
    site.wait(30)
    site.sign("n1", "cluster recover n2 --powered-off --replace-with n4")
    assert "NOT enforced" not in words(site.run("n1", "power status"))


def exit_codes_match_the_hardware(fault):
    """An operator in rack r02 changes the power of rack r01, whose node n3 has the given fault.

    Each command's exit code must agree with whether the GPUs' limits really changed.
    """
    site = BusySite("r02", "r01", "r01", observing=["n3"] * (fault == "observing"))
    life, is_absent = site.life, fault in ("dead", "partitioned")
    site.load(0.0, "n2")
    site.sign("n1", "power budget set r01 1900W")
    site.wait(5)
    if is_absent:
        operations.down(life, "n3", "kill") if fault == "dead" else operations.isolate(life, "n3")

    def cut(command, watts):
        exit_code = site.keyed("n1", f"power {command} --yes --wait 12s").exit_code
        holds = site.caps_in(("r01",)) <= watts
        if fault == "observing":  # nothing bounds that node
            assert exit_code == command.startswith("limit")
        else:
            assert exit_code == (not holds) == (is_absent and watts < 1500), life.describe_limits()

    for watts in (1850, 1400):  # the idle node can make up for the first cuts only
        cut(f"budget set r01 {watts}W", watts)
        Path("site.toml").write_text(f"[racks.r01]\nbudget = {watts - 20}")
        cut("site apply site.toml", watts - 20)
        cut(f"limit add r01 --to {watts - 40}W --for 1h --reason test", watts - 40)
    site.sign("n1", "power slot add r01 pump --static 100W --timeout 12s", is_absent)
    assert is_absent or fault == "observing" or site.caps_in(("r01",)) <= 1260
    freeze = site.keyed("n1", "cluster freeze --rack r01 --reason test --wait 15s")
    assert freeze.exit_code == 0
    assert fault != "healthy" or abs(site.limit("n2") - site.limit("n3")) < 15
    assert site.keyed("n1", "cluster unfreeze --wait 15s").exit_code == 0
    site.sign("n1", "power budget set r01 2500W")
    life.add("n4", "r01")
    site.wait(5)
    site.sign("n2", "power join n4 --slot u9 --timeout 12s --wait 12s", is_absent)
    assert life.has_slot(life.servers["n4"]) != is_absent
    if is_absent:
        for name in ("n2", "n4"):
            operations.down(life, name, "kill")
        site.wait(20)
        assert site.keyed("n1", "cluster freeze --rack r01 --reason test --wait 2s").exit_code == 1


def words(outcome):
    return " ".join(outcome.output.split())


def first_preview_uses_only_the_terms_of_the_tutorial():
    site = BusySite("r01", "r01")
    preview = words(site.sign("n1", "power budget set r01 1.8kW --peak 2.2kW --dry-run --wide"))
    assert "NODE DRAWS NOW FLOOR FIRST CAP" in preview
    assert "3% is kept free" in preview
    prose = re.sub(r"`.*?`", "", preview).lower()
    assert re.findall("slot|share|reserve|margin|calibrat|observes", prose) == []


def first_preview_fits_one_screen():
    site = BusySite(*["r01"] * 6)
    command = (
        "power budget set r01 5kW --breaker 30A --volts 208 --phases 3 --banks 3x20A --cords 6 "
        "--peak breaker --dry-run"
    )
    brief = site.sign("n1", command).output
    wide = site.sign("n1", f"{command} --wide").output
    assert sum(len(textwrap.wrap(line, 78)) or 1 for line in brief.splitlines()) < 24
    assert brief.count("\n! ") == wide.count("\n! ") >= 2
    assert "no failed supply in a node; assumes power factor 1" in brief
    assert "10,807 W x 80% = 8,645 W" in wide
    assert "extrapolated" not in brief

    site.load(0.0, *site.life.servers)
    site.wait(10)
    idle = site.sign("n1", command).output
    assert "Full load is extrapolated from idle nodes" in idle
    assert sum(len(textwrap.wrap(line, 78)) or 1 for line in idle.splitlines()) < 24


def press_ctrl_c():
    raise KeyboardInterrupt


def interrupted_join_is_finished_by_repeating_it():
    site = BusySite("r01", "r02")
    site.declare(rack_watts=2200, a=(4000, "r01", "r02"))
    site.apply()
    site.sign("n1", "power slot add r01 u03 --floor 560W")
    site.life.add("n3", "r01")
    site.wait(10)

    # The row and the rack each take a claim, the join, and the end of the claim.
    command = "power join n3 --slot u03"
    for _ in range(5):
        with second_operator(site.life, 1, press_ctrl_c):
            assert site.keyed("n1", f"{command} --yes").exit_code != 0
        site.wait(2)
    assert "finish the interrupted join" in words(site.sign("n1", command))

    for domain, member_count in (("r01", 2), ("row:a", 3)):
        config = site.life.config(domain)
        assert (len(config.holders), len(config.layout.pending)) == (member_count, 0)
    assert "is already a member" in words(site.sign("n1", command, exit_code=1))


def other_operator_finishes_a_join_on_banks():
    site = BusySite("r01", "r01")
    Path("site.toml").write_text(
        "[racks.r01]\nbudget = 3000\n"
        'banks.b1 = { nodes = "n1", budget = 900 }\n'
        'banks.b2 = { nodes = "n[2-3]", budget = 1700 }\n'
    )
    site.apply()
    operations.add_key(site.life, "n1")
    site.sign("n1", "power slot add r01 u03 --floor 560W")
    site.life.add("n3", "r01")
    site.wait(10)

    command = "power join n3 --slot u03 --yes"

    def signs_the_join():
        with second_operator(site.life, 1, press_ctrl_c):
            assert site.keyed("n1", command).exit_code != 0
        site.wait(2)
        return len(site.life.config("r01").holders) == 3

    assert any(signs_the_join() for _ in range(20))
    outcome = site.life.sign(site.life.servers["n2"], command, "ops")
    assert outcome.exit_code == 0
    assert "finish the interrupted join" in words(outcome)
    banks = [site.life.config(domain) for domain in site.life.circuits]
    assert sorted(len(bank.holders) for bank in banks) == [1, 2]
    assert not any(config.layout.pending for config in (site.life.config("r01"), *banks))


def signer_finishes_its_interrupted_joins():
    site = BusySite("r01", "r02")
    site.declare(rack_watts=2200, static="nodes = 2", a=(4000, "r01", "r02"))
    site.apply()
    site.life.add("n3", "r01")
    site.wait(10)
    declared = load_site("site.toml")
    endpoint = socket_endpoint(site.life.servers["n1"].folder / SOCKET_NAME)

    for _ in range(20):  # each signer ends after its first record
        session = Session(endpoint, operator_dir=site.life.key_folder(ADMIN))
        reconciler = Reconciler(session, declared_racks(declared), declared)
        with suppress(KeyboardInterrupt), second_operator(site.life, 1, press_ctrl_c):
            reconciler.step()
        site.wait(2)

    site.keyed("n1", "cluster operator list")  # lets the model read the log
    for domain, member_count in (("r01", 2), ("row:a", 3)):
        config = site.life.config(domain)
        assert (len(config.holders), len(config.layout.pending)) == (member_count, 0), domain


def new_node_is_counted_once():
    site = BusySite("r01", "r01")
    site.sign("n1", "power budget set r01 2.2kW")
    assert "--peak" not in words(site.sign("n1", "power slot add r01 u03 --floor 560W"))
    site.life.add("n3", "r01")
    site.load(1.0, "n3")
    site.wait(15)
    status = words(site.run("n1", "cluster status"))
    assert "within the floor reserved for slot u03; run `esnode power join n3`" in status
    assert "critical" not in status
    assert site.caps_in(("r01",)) <= 2200
    assert "caps fit the budget now" in words(site.run("n1", "power status --json"))

    # The slot covers only one node, so a second node is a real excess.
    site.life.add("n4", "r01")
    site.wait(15)
    status = words(site.run("n1", "cluster status"))
    assert "critical: r01: caps total" in status
    assert "within the floor" not in status
    joined = site.sign("n1", "power join n3").output
    assert "n3 in slot u03: unenforced" in joined


def join_advice_names_the_failed_node():
    site = BusySite("r01", "r01")
    site.sign("n1", "power budget set r01 2.2kW")
    operations.down(site.life, "n2", "kill")
    site.wait(30)
    run = site.life.run
    joined = []

    def join_with_running_agent(server, command, **options):
        """Run `cluster join` while the node's agent is running, because only then does it print
        advice.
        """
        if not command.startswith("cluster join"):
            return run(server, command, **options)
        site.life.servers[server.name] = server
        server.start()
        joined.append(run(server, command, **options))
        server.stop()
        return joined[0]

    site.life.run = join_with_running_agent
    site.life.add("n3", "r01")
    advice = words(joined[0])
    assert "`esnode cluster recover n2 --powered-off --replace-with n3` instead" in advice


def hand_over(peak):
    """Fix a rack's GPU limits with `cluster freeze`, and stop its agents one by one.

    The limits stay unchanged only if the budget has no peak.
    """
    site = BusySite("r01", "r01", "r01")
    site.sign("n1", "power budget set r01 2.7kW --peak 3.6kW")
    if peak == "removed":
        site.sign("n1", "power budget set r01 2.7kW")
    site.wait(5)
    assert site.keyed("n1", "cluster freeze --rack r01 --reason test").exit_code == 0
    frozen_watts = site.limit("n1")
    limits = []
    site.life.servers["n1"].hardware.on_write = lambda: limits.append(site.limit("n1"))
    for name in ("n2", "n3"):
        site.life.servers[name].stop()
    site.wait(20)
    site.restart_as("n1", "")
    site.wait(20)
    if peak == "removed":
        assert min(limits, default=frozen_watts) >= 0.98 * frozen_watts
        return

    assert site.limit("n1") < 0.6 * frozen_watts
    power = site.run("n1", "power status --json").document
    cap = power["cap"]
    (slot,) = (slot for slot in power["currencies"][0]["slots"] if slot["node"] == "n1")
    assert slot["demand_watts"] <= cap["highest_watts"]
    explained = words(site.run("n1", "power explain"))
    assert f"demand {cap['demand_watts']:,} W, cap {cap['in_force_watts']:,} W" in explained
    assert "Each unreachable node (n2, n3) counts against the budget" in explained
    for command in ("why n1", "power status"):
        assert "Only if a node is powered off, run" in words(site.run("n1", command))


if __name__ == "__main__":
    run_and_exit(lambda _folder, name, *arguments: globals()[name](*arguments))
