"""Scenarios for racks whose draw is too high for one of their redundant power feeds alone.

They run the real agents and commands on a virtual clock. Run this module in its own process,
because it permanently replaces the clock, threads and network. An AC (phasor) calculation gives the
true currents. Output lines that begin with `measured` give the reaction times.
"""

import re
from pathlib import Path
from statistics import fmean

from esnode.agent.api.control_socket import NAME as SOCKET_NAME
from esnode.client import socket_endpoint
from esnode.drivers.simulated.machine import CLEAR, FaultInjected
from esnode.power.site.file import declared_racks, load_site
from esnode.sdk import Agent, Operator
from esnode.sdk.base.session import Session
from esnode.sdk.power.reconciler import Reconciler
from simulations.life.cluster import ADMIN
from simulations.life.draws import limit_watts, wall_watts
from simulations.life.feeds import wire
from simulations.phasors.currents import breaker_amperes
from simulations.phasors.wiring import WYE, Busway, Site
from tests.simulation.cords_life import CordedRacks, feed, server
from tests.simulation.entry_point import named, run_and_exit
from tests.simulation.wired_feed_life import mean_speed

NODES = ("n1", "n2", "n3")
DUAL = """
breaker = { amps = 4, volts = 400, phases = 3 }
pdus = 2
plugs = { n1 = "a.L1 a.L2 b.L1 b.L2", n2 = "a.L1 a.L2 b.L1 b.L2", n3 = "a.L3 b.L3" }
"""
"""The site file's lines for a rack on two feeds.

One feed carries 2,216 W continuously, and 2,771 W at its full rating.
"""
FEEDS = 'feeds = ["pdu-a", "pdu-b"]'
WITHIN_RATING = (FEEDS, 'budget = "2771 W"')
BRIEF_OVERLOAD = (*WITHIN_RATING, 'peak = "3463 W"')
SITE = Site(
    feeds=(feed("a", 4), feed("b", 4)),
    loads=(
        *(server(name, *((pdu, one) for pdu in "ab" for one in WYE[:2])) for name in NODES[:2]),
        server("n3", ("a", WYE[2]), ("b", WYE[2])),
    ),
)
ONE_FEED = SITE.with_failed_feed("a")
SIX_CORDS = [(pdu, phase) for pdu in "ab" for phase in WYE]
SIX_CORDS_ON_ONE_FEED = Site(
    feeds=SITE.feeds, loads=tuple(server(name, *SIX_CORDS) for name in NODES)
).with_failed_feed("a")


class FedRacks(CordedRacks):
    """Simulated racks of busy nodes, whose power feeds each have a meter."""

    def __init__(self, folder, racks=("r01",) * 3):
        super().__init__(folder, dict(zip(NODES, racks, strict=True)))
        self.load(1.0, *NODES)

    def meter(self, domain="r01", names=("pdu-a", "pdu-b")):
        self.feeds = wire(self.life, domain, names)
        self.states = self.feeds.states
        self.wait(5)

    def begin(self, *form):
        self.meter()
        self.write(DUAL, *form)
        output = " ".join(self.apply().split())
        self.until(lambda: not self.reason())
        self.wait(15)
        return output

    def text(self, command, node="n1"):
        return " ".join(self.run(node, command).output.split())

    def reason(self, node="n1"):
        domains = self.run(node, "power status --json").document["currencies"]
        return next(one["fallback"]["reason"] for one in domains if one["fallback"])

    def caps_ratio(self, site=ONE_FEED):
        """Return the highest breaker current that the GPUs' limits allow, as a fraction of the
        breaker's full rating.
        """
        servers = self.life.servers.items()
        caps = {name: wall_watts(map(limit_watts, one.hardware.gpus)) for name, one in servers}
        ratings = site.ratings_amperes()
        return max(amperes / ratings[key] for key, amperes in breaker_amperes(site, caps).items())

    def fit(self, name, seconds, site=ONE_FEED):
        """Wait until the limits fit the breakers' full ratings, and check from then on that they
        do.
        """
        assert 1.02 < self.caps_ratio(site) <= 1.25
        start = self.life.now
        while self.caps_ratio(site) > 1 and self.life.now - start < seconds:
            self.wait(0.1)
        print(f"measured {name}: {self.life.now - start:.1f} s", flush=True)
        self.keep_sites(site)
        self.wait(0)

    def lift(self, site=ONE_FEED):
        """Make the nodes idle, and wait until their caps total more than one power feed could
        carry.

        Idle nodes get the highest caps once the agents see that both feeds work.
        """
        self.keep_sites()
        self.load(0.0, *NODES)
        self.until(lambda: self.caps_ratio(site) > 1.02, seconds=70)
        self.wait(10)

    def busy_minute_ratio(self, site):
        """Make all nodes busy, and return the highest one-minute mean current as a fraction of the
        breaker's continuous rating.
        """
        self.load(1.0, *NODES)
        return self.highest_minute_ratio(site)

    def restart(self, name, version=""):
        one = self.life.servers[name]
        if one.agent:
            one.stop()
        one.old_version = version
        self.life.start(one)


def without_reaction(folder):
    """The caps are set so that one power feed alone can always carry them at its full rating.

    No breaker then depends on the agents reacting to a lost feed. The loss only lowers the allowed
    mean draw.
    """
    racks = FedRacks(folder)
    preview = racks.begin(*WITHIN_RATING)
    racks.keep_sites(ONE_FEED)
    assert "no breaker relies on a reaction" in preview
    assert "OVERLOAD" not in preview
    assert "the total of the caps fits even if all agents are absent" in preview
    assert "returns within its full rating" not in preview
    assert racks.domains() == {"phase:r01.a.l1", "phase:r01.a.l3"}
    assert racks.busy_minute_ratio(ONE_FEED) > 1.05
    assert "if one is lost, the caps still fit the full ratings" in racks.text("power status")
    racks.until(racks.is_healthy)
    racks.check_export()
    predicted = racks.run("n1", "power capacity --add 0 --json").document
    _, within_rating, _ = predicted["second_feed"]
    assert (within_rating["budget_watts"], within_rating["nodes"]) == (2771, 3)
    assert within_rating["one_feed_speed_ratio"] == predicted["fallback"]["speed_ratio"]
    assert "--fallback" not in str(predicted["outlook"]["recommendation"])
    # A higher fallback for the rack does not raise those of its phases.
    planned = racks.run("n1", "power capacity --add 0 --fallback 2700W --json").document
    assert planned["fallback"]["speed_ratio"] < within_rating["speed_ratio"] - 0.15
    assert "within one breaker's rating (2,771 W): 3 nodes at" in racks.text(
        "power capacity --add 0"
    )

    racks.states["pdu-a"] = "lost"
    racks.wait(10)
    assert 0.9 < racks.busy_minute_ratio(ONE_FEED) <= 1
    shown = racks.text("power status")
    assert "ACTIVE, met; bounds each minute's mean, and the caps by" in shown
    alerts = racks.run("n2", "cluster alerts --json").stdout
    assert "feed pdu-a carries almost no load" in alerts
    assert "phase:" not in alerts


def unlisted_load(folder):
    """With a feed lost, the metered draw stays within the other feed's continuous rating, despite a
    load that the site file omits.
    """
    racks = FedRacks(folder)
    racks.begin(*WITHIN_RATING)
    racks.feeds.undeclared_watts = 300
    racks.states["pdu-a"] = "lost"

    def rack():
        return racks.run("n1", "power status --json").document["currencies"][0]

    racks.wait(90)
    readings = []
    for _ in range(20):
        racks.wait(1)
        readings.append(rack()["metered_watts"])
    assert 1900 < fmean(readings) <= 2216, readings
    assert rack()["verdict"]["is_fallback"]
    limit = f"power limit add r01 --to {rack()['draw_watts'] + 100}W --for 1m --reason x --dry-run"
    preview = " ".join(racks.keyed("n1", limit).output.split())
    assert "the present draw is within this limit" not in preview

    # The load still counts while a meter is silent.
    racks.states.update({"pdu-a": "ok", "pdu-b": "unreachable"})
    racks.wait(20)
    silent = rack()
    assert silent["metered_watts"] is None
    assert silent["total_draw"]["watts"] > silent["draw_watts"] + 200


def with_reaction(folder):
    """The loss of one power feed overloads the other only until the agents react.

    Operators can still make changes while the feed is lost.
    """
    racks = FedRacks(folder)
    preview = racks.begin(*BRIEF_OVERLOAD)
    assert "up to 3,463 W, 125% of their full rating, for about 6 s, or 12 s" in preview
    assert "trip curve, the UPS and the cooling" in preview
    # The rack as a whole tolerates an absent agent, but n3 has no peer on its phase.
    assert "the total of the caps fits with at most 1 of 3 agents absent" in preview
    assert "returns within its full rating only while all agents run" not in preview
    assert racks.life.config("phase:r01.a.l3").limit_watts == 923
    assert racks.life.config("phase:r01.a.l1").limit_watts > 923
    assert "weakest circuit" not in " ".join(racks.apply().split())
    assert "relies on the agents' reaction" in racks.text("power status")
    assert racks.busy_minute_ratio(SITE) <= 1
    racks.check_export()

    racks.lift()
    racks.states["pdu-a"] = "lost"
    racks.fit("zero", 6)
    assert 0.9 < racks.busy_minute_ratio(ONE_FEED) <= 1

    # A restart, other budgets, a static load, a limit and a freeze all keep both ratings.
    racks.restart("n2")
    racks.write(DUAL, *WITHIN_RATING)
    racks.apply()
    racks.write(DUAL, *BRIEF_OVERLOAD, 'static = { switch = "20 W" }')
    racks.apply()
    racks.sign("n1", "power limit add r01 --to 2600W --for 15s --reason test")
    racks.wait(25)
    racks.sign("n1", "cluster freeze --reason test")
    assert racks.busy_minute_ratio(ONE_FEED) <= 1
    racks.sign("n1", "cluster unfreeze")
    assert (
        "cannot hold the floors"
        in racks.sign(
            "n1", "power budget set r01 2771 --peak 3463 --fallback 900 --feeds pdu-a,pdu-b", 1
        ).output
    )
    racks.write(DUAL)
    assert "applies now" in racks.sign("n1", "power site apply site.toml --prune", 1).output

    racks.states["pdu-a"] = "ok"
    racks.lift()
    racks.apply(options="--prune")
    racks.keep_sites(ONE_FEED)
    assert not any(config.fallback for config in racks.life._configs.values())
    racks.until(racks.is_healthy)


def without_evidence(folder):
    """If a feed's meter is silent or too many agents are down, a lost feed could go unnoticed.

    The nodes then lower their caps to what one feed can carry, as if a feed had failed.
    """
    racks = FedRacks(folder)
    racks.begin(*BRIEF_OVERLOAD)
    racks.lift()
    racks.states["pdu-b"] = "unreachable"
    racks.fit("silent meter", 12)
    racks.states["pdu-b"] = "ok"
    racks.lift()

    racks.life.servers["n2"].kill()
    racks.life.servers["n3"].kill()
    racks.fit("two absent agents", 16)
    assert racks.reason().startswith("no report from the agents of n")
    racks.states["pdu-a"] = "lost"
    racks.restart("n3")  # it has never heard n2
    racks.wait(20)
    racks.restart("n2")
    racks.states["pdu-a"] = "ok"
    racks.lift()

    racks.life.network.isolated = {racks.life.servers["n1"].host}
    racks.fit("partition", 16)
    racks.wait(10)
    racks.life.network.isolated = set()
    racks.lift()

    hardware = racks.life.servers["n3"].hardware
    hardware.apply(FaultInjected(gpu=hardware.gpus[0].uuid, kind="supply-failed"))
    racks.fit("failed supply", 45)
    assert "power supply of n3" in racks.reason()
    hardware.apply(FaultInjected(gpu=hardware.gpus[0].uuid, kind=CLEAR))
    racks.lift()

    racks.restart("n3", "0.7.0")
    racks.fit("older agent", 12)
    assert racks.reason() == "the agent of n3 is older than 0.13.0"


def absent_agent(folder):
    """The preview of a budget says how many agents may be down without harm.

    With that many down, the rack's mean draw stays within the budget.
    """
    racks = FedRacks(folder)
    racks.meter()
    breaker = "breaker = { amps = 4, volts = 400, phases = 3 }"
    racks.write(breaker, 'pdus = 2\ncords = "3+3"', FEEDS, "budget = 2769")
    assert "the mean draw with at most 1 of 3 agents absent" in " ".join(racks.apply().split())
    racks.until(lambda: not racks.reason())
    racks.wait(15)
    assert racks.busy_minute_ratio(SIX_CORDS_ON_ONE_FEED) > 1.05

    racks.life.servers["n2"].kill()
    racks.states["pdu-a"] = "lost"
    racks.wait(16)
    assert 0.9 < racks.busy_minute_ratio(SIX_CORDS_ON_ONE_FEED) <= 1


def dead_agent_with_high_caps(folder):
    """Whichever agent dies, and however high its cap is, a lost feed overloads no breaker."""
    racks = FedRacks(folder)
    racks.begin(*BRIEF_OVERLOAD)
    for name in ("n3", "n2"):
        racks.lift()
        racks.life.servers[name].kill()
        racks.wait(15)
        assert not racks.reason()
        racks.states["pdu-a"] = "lost"
        racks.fit(f"lost feed without {name}", 6)
        racks.restart(name)
        racks.states["pdu-a"] = "ok"


def previews(folder):
    """The preview of a budget that uses both power feeds states only what is known.

    Watts set aside for a future node count as load, but that node is not expected to react to a
    lost feed. Until the meters have given enough readings, the preview asks to be repeated.
    """
    racks = FedRacks(folder)
    racks.meter()
    racks.sign("n1", "power budget set r01 --breaker 16A --volts 230 --phases 1 --peak breaker")
    racks.sign("n1", "power slot add r01 spare --floor 550W")
    racks.wait(15)

    def preview():
        command = "power budget set r01 3680 --peak 4600 --feeds pdu-a,pdu-b --dry-run"
        return " ".join(racks.keyed("n1", command).output.split())

    of_budget, _, of_fallback = preview().partition("WITH A FEED LOST")
    limit = "power limit add r01 --to 2700W --mean --for 1h --reason test --dry-run"
    for text in (of_budget, of_fallback, " ".join(racks.keyed("n1", limit).output.split())):
        assert "repeat this preview" in text
    racks.wait(120)
    settled = preview()
    assert "repeat this preview" not in settled
    assert "of 3 agents absent" in settled
    # The fallback equals the present budget.
    expected, _, lost = settled.partition("EXPECTED")[2].partition("WITH A FEED LOST")
    predicted_watts = int(re.search(r"present load .*?\(was (\d+) W\)", expected)[1])
    assert abs(predicted_watts / fmean(map(racks.limit, NODES)) - 1) < 0.05
    present = re.search(r"empty slots filled .*?\(was (\d+%)\)", expected)[1]
    assert re.search(r"empty slots filled .*? (\d+%)", lost)[1] == present


def commands(folder):
    """`power budget set` lets a rack use its second power feed.

    `power limit add --lost-feed` then rehearses the loss of a feed.
    """
    racks = FedRacks(folder)
    racks.meter()
    breaker = "--breaker 4A --volts 400 --phases 3 --pdus 2 --cords 3+3"
    command = "power budget set r01 2769 --feeds pdu-a,pdu-b"
    rehearse = "power limit add r01 --lost-feed --for 20s --reason drill"
    for refused, problem in (
        (command, "unless the breaker is stated"),
        (f"power budget set r01 --feeds pdu-a,pdu-b {breaker}", "needs the higher budget"),
        (f"power budget set r01 2771 {breaker}", "above the breaker's continuous rating"),
        (f"{command.replace('2769', '2770')} {breaker}", "above the 2,769 W"),
        (f"{command} {breaker} --peak 3462", "above the 3,461 W"),
        (f"{command} {breaker.replace('3+3', '1')}", "do not allow for a lost PDU"),
        (f"{command},pdu-c {breaker}", "lists 3 meters"),
    ):
        assert problem in " ".join(racks.sign("n1", refused, exit_code=2).output.split())
    assert racks.life.config("r01") is None

    racks.sign("n1", f"power budget set r01 {breaker} --peak breaker")
    racks.sign("n1", "power slot add r01 switch --static 30W")
    assert "has no fallback" in racks.sign("n1", rehearse, exit_code=1).output
    (circuit,) = racks.domains()
    preview = " ".join(racks.sign("n1", f"{command} --peak 3461").output.split())
    assert "OVERLOAD" in preview
    assert "returns within its full rating with at most 1 of 3 agents absent" in preview
    config = racks.life.config(circuit)
    assert (config.budget_watts, config.peak_watts) == (923, 1153)
    assert config.fallback == (738, ("pdu-a", "pdu-b"), 923, "rack:r01")
    racks.check_export()

    site = SIX_CORDS_ON_ONE_FEED
    racks.lift(site)
    racks.until(racks.is_healthy)
    output = " ".join(racks.sign("n2", rehearse).output.split())
    racks.keep_sites(site)
    measured = re.search(
        rf"r01 and {circuit} were confirmed within the fallback after (\S+) s", output
    )
    print(f"measured rehearsal: {measured[1]} s", flush=True)
    assert 1 < float(measured[1]) < 6
    assert "applies already" in racks.sign("n1", rehearse, exit_code=1).output
    racks.wait(10)
    racks.lift(site)

    # An emergency cut keeps the fallback, and a raise beyond it is a fault.
    racks.sign("n1", "power budget set r01 2000")
    assert FEEDS in racks.keyed("n1", "power site export").stdout
    preview = " ".join(racks.sign("n1", "power budget set r01 2900").output.split())
    assert "OVERLOAD" in preview
    assert "of 3 agents absent. A phase, bank or line can tolerate fewer" in preview
    assert "above_rating" in racks.unmet()
    assert "its feeds together allow 2,769 W" in racks.text("power status")
    racks.sign("n1", "power budget set r01 2214 --peak breaker --fallback none")
    config = racks.life.config(circuit)
    assert (config.budget_watts, config.peak_watts, config.fallback) == (738, 923, None)
    racks.until(racks.is_healthy)


def library(folder):
    """The library states a breaker, and the rack's circuit follows each change of its feeds."""
    racks = FedRacks(folder)
    racks.meter()
    endpoint = socket_endpoint(racks.life.servers["n1"].folder / SOCKET_NAME)
    operator = Operator(Agent(endpoint), operator_dir=racks.life.key_folder(ADMIN))

    def apply(plan):
        assert operator.apply(plan).is_confirmed
        racks.keyed("n1", "power site export")  # the simulation reads the log only in a command

    def set_budget(watts, **arguments):
        apply(operator.plan_budget("r01", watts, **arguments))
        (circuit,) = racks.domains()
        config = racks.life.config(circuit)
        return config.budget_watts, config.peak_watts, config.fallback and config.fallback.watts

    breaker = {"amps": 4, "volts": 400, "phases": 3}
    apply(operator.plan_budget("r01", breaker=breaker, pdus=2, cords="3+3"))
    # A static load may be on any phase, so the phases now need a budget of their own.
    operator.apply(operator.plan_slot("r01", "switch", static_watts=30))
    assert set_budget(2769, peak_watts=3461, feeds=["pdu-a", "pdu-b"]) == (923, 1153, 738)
    assert set_budget(2214, peak_watts="breaker", fallback_watts="none") == (738, 923, None)

    apply(operator.plan_domain("row:a", ["r01"], breaker=breaker | {"amps": 8}))
    assert racks.life.config("row:a").budget_watts == 4433


def three_feeds(folder):
    """A rack on three feeds tolerates the loss of one."""
    racks = FedRacks(folder)
    racks.meter(names=("pdu-a", "pdu-b", "pdu-c"))
    racks.write(
        "breaker = { amps = 2, volts = 400, phases = 3 }",
        'pdus = 3\ncords = "6+3"\nfeeds = "pdu-a, pdu-b, pdu-c"\nbudget = 2766\npeak = 3457',
    )
    racks.apply()
    cords = [(pdu, phase) for pdu in "abc" for phase in WYE]
    site = Site(
        feeds=tuple(feed(name, 2) for name in "abc"),
        loads=tuple(server(name, *cords) for name in NODES),
    )
    two_feeds = site.with_failed_feed("c")
    assert racks.busy_minute_ratio(site) <= 1
    racks.lift(two_feeds)
    racks.states["pdu-c"] = "lost"
    racks.fit("one of three", 6, two_feeds)
    assert 0.9 < racks.busy_minute_ratio(two_feeds) <= 1


def signer(folder):
    """The site file asks for budgets that need both power feeds.

    `power reconcile`, which applies that file automatically, raises them only once both feeds have
    meters.
    """
    racks = FedRacks(folder)
    racks.write(DUAL)
    racks.apply()
    racks.write(DUAL, *BRIEF_OVERLOAD, "nodes = 3")
    declared = load_site("site.toml")
    endpoint = socket_endpoint(racks.life.servers["n1"].folder / SOCKET_NAME)
    session = Session(endpoint, operator_dir=racks.life.key_folder(ADMIN))
    reconciler = Reconciler(session, declared_racks(declared), declared)

    def reconcile():
        for _ in range(12):
            reconciler.step()
            racks.wait(1)

    racks.keep_sites(ONE_FEED)
    reconcile()
    assert racks.life.servers["n1"].agent.power.deps.rack_state.rack_config.budget_watts == 2216
    racks.keep_sites()
    racks.meter()
    reconcile()
    racks.lift()
    assert racks.actions() == []
    racks.states["pdu-b"] = "lost"
    racks.fit("reconciled", 6)


BUSWAYS = """
[domains.row-a]
contains = ["r01", "r02"]
breaker = { amps = 7, volts = 400, phases = 3 }
pdus = 2
feeds = ["pdu-a", "pdu-b"]
budget = 4849
peak = 6061

[racks.r01]
breaker = { amps = 16, volts = 400, phases = 3 }
pdus = 2
plugs = { n1 = "a.L1 b.L1", n2 = "a.L2 b.L2" }
lines = "L1, L2, L3"

[racks.r02]
breaker = { amps = 16, volts = 400, phases = 3 }
pdus = 2
plugs = { n3 = "a.L1 b.L1" }
lines = "L1, L2, L3"
"""


def busways(folder):
    """Two busways feed two racks.

    If one busway is lost, the agents bring every line of the other within its rating.
    """
    racks = FedRacks(folder, ("r01", "r01", "r02"))
    Path("site.toml").write_text(re.sub(r"(feeds|budget|peak) = .*\n", "", BUSWAYS))
    racks.apply()
    racks.meter("row:a")
    Path("site.toml").write_text(BUSWAYS.replace('"a.L2 b.L2"', '"a.L2"'))
    assert "the cords of n2" in racks.sign("n1", "power site apply site.toml", 1).output
    Path("site.toml").write_text(BUSWAYS)
    racks.apply()
    rows = {pdu: Busway(name=pdu, volts=400, rating_amperes=7) for pdu in "ab"}
    places = {"n1": ("r01", 0), "n2": ("r01", 1), "n3": ("r02", 0)}
    site = Site(
        feeds=tuple(
            feed(f"{rack}.{pdu}", 16, busway=rows[pdu]) for rack in ("r01", "r02") for pdu in "ab"
        ),
        loads=tuple(
            server(name, *((f"{rack}.{pdu}", WYE[line]) for pdu in "ab"))
            for name, (rack, line) in places.items()
        ),
    )
    one_busway = site.with_failed_feed("r01.a").with_failed_feed("r02.a")
    racks.lift(one_busway)
    racks.until(racks.is_healthy)
    racks.check_export()
    assert "relies on the agents' reaction" in racks.text("power status", "n3")
    racks.states["pdu-a"] = "lost"
    racks.fit("busway", 8, one_busway)
    assert 0.9 < racks.busy_minute_ratio(one_busway) <= 1


def busway_forecast(folder):
    """esnode predicts how fast jobs would run if one of two busways failed.

    The prediction matches the speed that they reach when it does fail.
    """
    racks = FedRacks(folder, ("r01", "r01", "r02"))
    generous = re.sub(r"(feeds|budget|peak) = .*\n", "", BUSWAYS).replace("amps = 7", "amps = 32")
    Path("site.toml").write_text(generous)
    racks.apply()
    # An uncapped record of both loads shows the demand, and the slope of the nodes' meters.
    for ratio in (0.0, 1.0):
        racks.load(ratio, *NODES)
        racks.wait(200)
    racks.meter("row:a")
    Path("site.toml").write_text(BUSWAYS)
    racks.apply()
    racks.wait(60)
    row = racks.run("n1", "power capacity row:a --add 0 --json").document
    rack = racks.run("n1", "power capacity r02 --add 0 --second-feed --json").document
    shown = racks.text("power capacity r02 --add 0 --second-feed")
    assert "with a feed lost" in shown.partition("All feeds")[0]
    assert "with all feeds assume that the budgets of row:a" in " ".join(rack["warnings"])

    racks.states["pdu-a"] = "lost"
    racks.wait(60)
    row_speed, rack_speed = mean_speed(racks), mean_speed(racks, ["n3"])
    print(f"measured speed: {row_speed:.0%}, predicted {row['fallback']['speed_ratio']:.0%}")
    # The speed curve is so steep at these limits that one step of a meter, 14 W, costs this much.
    error_max = 0.07
    assert abs(row["fallback"]["speed_ratio"] - row_speed) < error_max
    for document, speed in ((row, row_speed), (rack, rack_speed)):
        for form in document["second_feed"]:
            assert abs(form["one_feed_speed_ratio"] - speed) < error_max
    warned = racks.text("power capacity row:a --add 0")
    assert "A fallback holds" in warned
    assert "temporary limit" not in warned
    ordinary, within_rating, _ = row["second_feed"]
    assert within_rating["speed_ratio"] > ordinary["speed_ratio"] + 0.15


def stated_fallback_forecast(folder):
    """An operator states the watts that remain after a feed is lost, such as a generator's output.

    Every prediction of `power capacity --second-feed` must respect that figure.
    """
    racks = FedRacks(folder)
    racks.meter()
    racks.sign("n1", "power budget set r01 4000W --fallback 2400W --feeds pdu-a,pdu-b")
    racks.wait(60)
    predicted = racks.run("n1", "power capacity --add 0 --second-feed --json").document
    assert predicted["fallback"]["speed_ratio"] < 0.9
    for form in predicted["second_feed"]:
        assert form["one_feed_speed_ratio"] <= predicted["fallback"]["speed_ratio"] + 0.01


SCENARIOS = (
    without_reaction,
    unlisted_load,
    with_reaction,
    without_evidence,
    absent_agent,
    dead_agent_with_high_caps,
    previews,
    commands,
    library,
    three_feeds,
    signer,
    busways,
    busway_forecast,
    stated_fallback_forecast,
)


if __name__ == "__main__":
    run_and_exit(lambda folder, name: named(SCENARIOS, name)(folder))
