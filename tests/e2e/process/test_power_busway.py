"""Two racks of real agents share a busway, and each server has six power cords.

One site file keeps every breaker within its rating, and a misplugged cord raises an alert.
"""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from threading import Event

import pytest

from esnode.cli.simulated.trace import load_changes
from esnode.drivers.simulated.demand_traces import read_demand_trace
from esnode.drivers.simulated.machine import FaultInjected
from esnode.drivers.simulated.machine import Load as GpuLoad
from esnode.drivers.simulated.store import Store
from simulations.phasors.wiring import DELTA, Bank, Busway, Cord, Feed, Load, Site, rotated
from tests.support.builders.demand_traces import demand_file
from tests.support.builders.meters import config_text
from tests.support.fakes.banked_pdus import metered_site
from tests.support.harness.agent.agents import eventually, wait_until
from tests.support.harness.power.power_racks import PowerRack, boottime_seconds

pytestmark = [pytest.mark.process, pytest.mark.peers, pytest.mark.slow]

RACKS = {"gpu-01": "r01", "gpu-02": "r02", "gpu-03": "r01"}
FIRST, OTHER, ADDED = RACKS
CONTINUOUS_RATIO = 0.8
ROW = Busway(name="row", volts=208, rating_amperes=25)
RACK_TABLE = """
[racks.{rack}]
breaker = {{ amps = 20, volts = 208, phases = 3 }}
banks = {{ count = 6, amps = 5 }}
cords = "4+2"
lines = "{lines}"
"""
SITE_FILE = (
    '[domains.row-a]\ncontains = ["r01", "r02"]\nbreaker = { amps = 25, volts = 208, phases = 3 }\n'
    + RACK_TABLE.format(rack="r01", lines="L1, L2, L3")
    + RACK_TABLE.format(rack="r02", lines="L2, L3, L1")
)
BANKS = tuple(Bank(connection=pair, rating_amperes=5) for pair in DELTA * 2)
WIRING = Site(
    feeds=tuple(
        Feed(
            name=rack,
            busway=ROW,
            rating_amperes=20,
            has_neutral=False,
            banks=BANKS,
            taps=rotated(steps),
        )
        for steps, rack in enumerate(("r01", "r02"))
    ),
    loads=tuple(
        Load(name=name, cords=tuple(Cord(rack, bank) for bank in range(1, 7)))
        for name, rack in RACKS.items()
    ),
)


@contextmanager
def replaying(path, trace, node):
    """Play the demand of a trace's node on a machine's two GPUs, from its busiest part."""
    store, stopped, started = Store(path), Event(), boottime_seconds()

    def play():
        while not stopped.wait(0.5):
            row = trace.row_at((180 + boottime_seconds() - started) % trace.seconds[-1])
            watts = {gpu: row[trace.nodes[node][gpu]] for gpu in (0, 1)}
            store.change(partial(load_changes, watts, GpuLoad(ratio=1.0)), cause="replay")

    with ThreadPoolExecutor(1) as pool:
        player = pool.submit(play)
        try:
            yield
        finally:
            stopped.set()
            player.result()


def mismatches(rack):
    alerts = rack.agents[OTHER].get("/v1/cluster").json()["warnings"]
    return [alert for alert in alerts if alert["code"] == "wiring-mismatch"]


def watch(rack, seconds):
    """Wait for `seconds`, and assert throughout that the correct wiring raises no alert."""
    end = boottime_seconds() + seconds
    while boottime_seconds() < end:
        assert mismatches(rack) == []
        time.sleep(2)


def test_no_breaker_exceeds_its_bound_and_a_wrong_cord_raises_the_alert(tmp_path):
    trace = read_demand_trace(demand_file("llm-and-training"))
    config = tmp_path / "pdus.toml"
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, [FIRST, OTHER], flags=[f"--config={config}"])
        paths = {name: rack.machine_path(name) for name in RACKS}
        site = stack.enter_context(metered_site(WIRING, paths))
        tables = (
            pdu.table | {"rack": name, "interval": "2s", "timeout": "10s"}
            for name, pdu in site.pdus.items()
        )
        config.write_text(config_text(*tables))
        rack.form(RACKS)
        (tmp_path / "site.toml").write_text(SITE_FILE)
        print(rack.run("power", "site", "apply", str(tmp_path / "site.toml"), "--yes"))

        def is_protected():
            racks = rack.agents[FIRST].get("/v1/cluster").json()["racks"]
            return [one["verdict"]["protection"] for one in racks] == ["enforced"] * 2

        wait_until(is_protected, seconds=60, why="both racks are protected")
        site.reset_peaks()
        stack.enter_context(replaying(paths[FIRST], trace, "n1"))
        stack.enter_context(replaying(paths[OTHER], trace, "n3"))

        # The worst allowed failure takes both supplies of one phase. The BMC reports only one.
        for name, supplies in ((FIRST, (0, 3)), (OTHER, (2, 5)), (ADDED, (0, 3))):
            for supply in supplies:
                site.fail_supply(name, supply)
        store = Store(paths[FIRST])
        fault = FaultInjected(gpu=store.read().gpus[0].uuid, kind="supply-failed")
        store.change(lambda machine: [fault], cause="test")
        watch(rack, 20)

        floor = rack.power(FIRST)["cap"]["floor_watts"]
        rack.run("power", "slot", "add", "r01", "u02", "--floor", f"{floor}W", "--yes")
        rack.start(ADDED)
        token = tmp_path / "token"
        token.write_text(rack.run("cluster", "invite", "--rack", "r01"))
        rack.run("cluster", "join", "--name", ADDED, "--token-file", str(token), on=ADDED)
        wait_until(lambda: rack.cap(ADDED), seconds=60, why="the new node is capped")
        stack.enter_context(replaying(paths[ADDED], trace, "n2"))
        eventually(lambda: rack.run("power", "join", ADDED, "--slot", "u02", "--yes"), seconds=60)
        wait_until(is_protected, seconds=90, why="the new node is within the budgets")
        watch(rack, 130)

        ratings = WIRING.ratings_amperes()
        instant = {key: value / ratings[key] for key, value in site.highest_amperes().items()}
        minute = {
            key: value / (CONTINUOUS_RATIO * ratings[key])
            for key, value in site.highest_minute_amperes().items()
        }
        print({" ".join(key): (round(instant[key], 2), round(minute[key], 2)) for key in ratings})
        assert max(instant.values()) <= 1
        assert 0.85 < max(minute.values()) <= 1

        def shows_the_true_currents():
            samples = rack.agents[ADDED].samples("esnode_rack_current_amperes")
            (shown,) = (value for labels, value in samples.items() if '"bank2"' in labels)
            assert shown == pytest.approx(site.amperes()["r01", "bank2"], rel=0.1)

        eventually(shows_the_true_currents)

        site.wiring = WIRING.with_moved_cord(FIRST, 0, Cord("r01", 2))
        # Until the spare supplies fail, the bank stays within what its budget counts.
        for name in (FIRST, ADDED):
            site.fail_supply(name, 4)
            site.fail_supply(name, 5)
        wait_until(lambda: mismatches(rack), seconds=240, why="the wrong cord raises the alert")
        alerts = " ".join(rack.run("cluster", "alerts", on=OTHER, code=1).split())
        print(alerts, rack.run("power", "status", on=ADDED, code=1))
        assert re.search(r"Bank 2 of r01 carries [\d.]+ A, but the stated wiring gives", alerts)

        def shows_the_wrong_cord():
            page = rack.agents[OTHER].get("/?rack=r01", Accept="text/html").text
            assert re.search(r'data-figure="r01 bank2">\d\.\d A<', page)
            assert "contradict the stated wiring" in page

        # A page waits only briefly for another rack's nodes.
        eventually(shows_the_wrong_cord)
