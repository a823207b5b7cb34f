"""The shipped dashboards and alert rules show each state of a rack, in a real Prometheus.

The rack starts with fixed GPU limits, gets a budget, and is then frozen with `cluster freeze` and
unfrozen.
"""

import json
import re
import time
from contextlib import ExitStack
from string import Template

import pytest

from esnode.drivers.simulated.store import Store
from tests.support.harness.agent.agents import esnode_command, wait_until
from tests.support.harness.power.power_racks import NAMES, PowerRack
from tests.support.harness.third_party.monitoring_stack import (
    DASHBOARDS,
    RULES,
    VARIABLES,
    discovering_prometheus,
)
from tests.support.harness.views.consoles import in_terminal

pytestmark = [pytest.mark.peers, pytest.mark.slow]
BUSY, IDLE = NAMES[:2]


def read_panels(server):
    """Run every query, and return the highest value of each panel that has data."""
    variables, values = VARIABLES | {"instance": BUSY, "__rate_interval": "8s"}, {}
    for path in DASHBOARDS.glob("*.json"):
        for panel in json.loads(path.read_text())["panels"]:
            for target in panel["targets"]:
                query = f"max({Template(target['expr']).substitute(variables)})"
                if (value := server.one(query)) is not None:
                    values[panel["title"]] = max(value, values.get(panel["title"], value))
    return values


def test_dashboards_and_alerts_show_each_state(tmp_path):
    def expect(alerts, panels):
        def matches():
            time.sleep(1)  # one scrape
            values = read_panels(server)
            active = {name for name, rule in RULES.items() if server.query(rule["expr"])}
            shown = {title: values.get(title) for title in panels}
            print(active, shown)
            return active == alerts and shown == pytest.approx(panels, abs=0.06)

        wait_until(matches, seconds=120, why=f"{alerts} and {panels}")

    def restart(name, **settings):
        rack.agents[name].end()
        rack.start(name, ESNODE_POWER_CONTROL="enforce", **settings)

    def limits():
        return {gpu.limit_requested_watts for gpu in Store(rack.machine_path(BUSY)).read().gpus}

    gain, fault = "Predicted gain over site limits", "Enforcement fault"
    (tmp_path / "esnode.toml").write_text('power_control = "observe"\n')
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, (BUSY, IDLE), ["--scrape-interval=1s"])
        rack.form()
        for name in rack.names:
            rack.run("simulated", "limit", "all", "400", on=name)
        # A load that starts before the limit has settled would reveal its demand to the forecast.
        wait_until(
            lambda: (
                set(rack.agents[BUSY].samples("esnode_gpu_power_limit_watts").values()) == {400}
            ),
            seconds=60,
            why="the site's limit is in force",
        )
        rack.load(BUSY, 1)
        rack.run("power", "budget", "set", "r01", "3200W", "--yes")
        with discovering_prometheus(tmp_path, rack.agents[BUSY].address) as server:
            expect({"EsnodeShadowMode"}, {"Nodes in shadow mode": 2, fault: 0, gain: 0.2})
            assert read_panels(server)["Predicted caps"] > 2000
            command = esnode_command(
                "console", "--screen=power", f"--state-dir={rack.state_dir(BUSY)}"
            )
            with in_terminal(tmp_path, command) as console:
                console.sees("shadow mode", "Predicted")
                assert not re.search(r"[✗!] +▾", console.text)
            restart(IDLE)
            expect({"EsnodeRackUnprotected"}, {"Nodes in shadow mode": 1, fault: 1})
        (folder := tmp_path / "second").mkdir()  # a restart changes the port of the first URL
        with discovering_prometheus(folder, rack.agents[IDLE].address) as server:
            restart(BUSY)
            expect({"EsnodeSiteLimitsHoldBackWork"}, {"Nodes held by site limits": 1, gain: None})
            restart(BUSY, ESNODE_POWER_RAISE_LIMITS="true")
            rack.run("power", "budget", "set", "r01", "3200W", "--peak=3800W", "--yes")
            expect(set(), {"Peak": 3800, "Slowdown": 0, gain: None, "Predicted caps": None})
            rack.run(
                "power", "limit", "add", "r01", "--reduce=5%", "--for=1h", "--reason=test", "--yes"
            )
            expect(set(), {"Temporary limit": 3040})
            rack.run("cluster", "freeze", "--reason=test")
            # A static cap gives each GPU about 415 W, and so 71% of its speed.
            frozen = {"Nodes frozen": 2, "Nodes held by site limits": 0, "Slowdown": 0.29}
            expect({"EsnodeFrozen"}, frozen)
        rack.run("cluster", "unfreeze")
        restart(BUSY)
        wait_until(lambda: max(limits()) <= 400, seconds=60, why="no limit above the site's")
        rack.run("power", "budget", "remove", "r01", "--yes")
        wait_until(lambda: limits() == {400}, seconds=60, why="the site's limits")
