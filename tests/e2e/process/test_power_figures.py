"""All commands and routes report the same draw, headroom and slowdown for a rack.

The rack also has equipment with a constant load. It goes from shadow mode to enforcement, and then
loses a node. The sensors are ideal, so that a steady rack gives the same reading to every request.
"""

import re
import signal
from contextlib import ExitStack

import pytest
from prometheus_client.parser import text_string_to_metric_families

from esnode.views.console.navigation import Navigation
from esnode.views.console.store import Store
from esnode.views.text.cluster_text import long_watts
from tests.support.harness.agent.agents import eventually, wait_until
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.power.power_racks import PowerRack
from tests.support.harness.views.web_pages import figures, visible_text

pytestmark = [pytest.mark.process, pytest.mark.peers]

BUSY, IDLE, REMOTE = "gpu-01", "gpu-02", "gpu-03"
BUDGET_WATTS = 3500
STATIC_WATTS = 500
SITE_FILE = f"""
[racks.r01]
budget = "{BUDGET_WATTS} W"
static = {{ switch = "{STATIC_WATTS} W" }}

[racks.r02]
budget = "2 kW"
"""


class IdealRack(PowerRack):
    control = "observe"

    def start(self, name, **more):
        settings = {"ESNODE_SIMULATED_SENSORS": "ideal", "ESNODE_POWER_CONTROL": self.control}
        return super().start(name, **settings | more)


def number(pattern, text):
    found = re.search(pattern, text)
    assert found, (pattern, text)
    return int(found[1].replace(",", ""))


def console_text(agent):
    store = Store(2.0)
    navigation = Navigation(store, "power", is_readonly=True)
    for _ in range(3):  # a screen asks for more documents once it has the first ones
        navigation.build()
        for query in navigation.used:
            response = None if query.node else agent.get(query.path)
            if response and response.status == 200:
                store.entries[query].document = response.json()
                store.entries[query].received_at = 0
    lines = navigation.draw(160, 50)
    return "\n".join("".join(segment.text for segment in line) for line in lines)


def read_documents(rack, views):
    agent = rack.agents[BUSY]
    for name, node, path in (
        ("/v1/power", BUSY, "/v1/power"),
        ("/v1/racks/r01/power", BUSY, "/v1/racks/r01/power"),
        ("another rack's /v1/racks/r01/power", REMOTE, "/v1/racks/r01/power"),
    ):
        domains = rack.agents[node].get(path).json().get("currencies")
        assert domains, "a restarted agent needs a moment to reach the rack"
        (domain,) = domains
        views["draw"][name] = domain["total_draw"]["watts"]
        views["headroom"][name] = domain["total_draw"]["headroom_watts"]
        add_verdict(views, f"{name} verdict", domain["verdict"])
    add_verdict(views, "/status", agent.get("/status").json()["cluster"]["verdict"])
    for node in (BUSY, REMOTE):
        row = rack.agents[node].get("/v1/cluster").json()["racks"][0]
        add_verdict(views, f"/v1/cluster of {node}", row["verdict"])
        views["draw"][f"totals of {node}"] = row["power"]["total_draw_watts"]["value"]
        views["draw"][f"domain of {node}"] = row["domain"]["draw_watts"]

    samples = {
        sample.name: sample.value
        for family in text_string_to_metric_families(agent.get("/metrics?profile=full").text)
        for sample in family.samples
    }
    views["draw"]["metric"] = samples.get("esnode_rack_power_total_draw_watts")
    views["headroom"]["metric"] = samples.get("esnode_rack_power_headroom_watts")
    (job,) = agent.get("/v1/cluster/jobs").json()["jobs"]
    views["slowdown"]["jobs"] = round(100 * (1 - (job["speed_ratio"] or 1)))


def add_verdict(views, name, verdict):
    views["draw"][name] = verdict["draw_watts"]
    views["headroom"][name] = verdict.get("headroom_watts")
    views["slowdown"][name] = round(100 * (verdict["worst_slowdown_ratio"] or 0))


def slowdown_in(text):
    return number(r"(\d+)% slower", text) if "% slower" in text else 0


def read_commands(rack, views, *, power_code, cluster_code):
    for node in (BUSY, REMOTE):
        text = rack.run("power", "status", "r01", "--units", "w", on=node, code=power_code)
        views["draw"][f"headline on {node}"] = number(r"~([\d,]+) W of 3,500 W budget", text)
        views["draw"][f"totals on {node}"] = number(r"\n draw +\D*([\d,]+) W", text)
        views["headroom"][f"totals on {node}"] = number(r"\n headroom +\D*?(-?[\d,]+) W", text)
        views["slowdown"][f"power status on {node}"] = slowdown_in(text)
    text = rack.run("cluster", "status", "--units", "w", code=cluster_code)
    views["draw"]["cluster status"] = number(r"RACK r01 \D*([\d,]+) W of", text)
    views["slowdown"]["cluster status"] = slowdown_in(text)
    table = rack.run("racks", "--units=w", "--columns=RACK,DRAW,HEADROOM", code=cluster_code)
    views["draw"]["racks"] = number(r"\nr01 +~([\d,]+)", table)
    views["headroom"]["racks"] = number(r"\nr01 +\S+ +~(-?[\d,]+)", table)
    return text


def compare_views(rack, *, power_code, cluster_code=0, reporting=()):
    """Wait until all commands and API routes report the same figures for the rack.

    Return the figures, and the output of two of the commands.
    """
    agent, result = rack.agents[BUSY], {}

    def agree():
        views = {"draw": {}, "headroom": {}, "slowdown": {}}
        read_documents(rack, views)
        assert all(len(set(values.values())) == 1 for values in views.values()), views
        result["status"] = read_commands(
            rack, views, power_code=power_code, cluster_code=cluster_code
        )
        console = console_text(agent)
        views["draw"]["console"] = number(r"([\d,]+) W, \d+% of the budget", console)
        views["slowdown"]["console"] = slowdown_in(console)
        page = agent.get("/?rack=r01", Accept="text/html").text
        views["slowdown"]["web"] = slowdown_in(visible_text(page))
        assert all(len(set(values.values())) == 1 for values in views.values()), views

        result.update({name: next(iter(values.values())) for name, values in views.items()})
        if reporting:  # the views can also agree on a draw that has just changed
            expected_watts = nodes_watts(rack, *reporting) + STATIC_WATTS
            assert result["draw"] == pytest.approx(expected_watts, abs=5)
        assert figures(page)["r01 draw"].endswith("~" + long_watts(result["draw"]))
        result["page"] = visible_text(page)

    eventually(agree, seconds=90)
    assert result["draw"] + result["headroom"] == BUDGET_WATTS
    return result


def nodes_watts(rack, *names):
    return sum(rack.power(name)["cap"]["draw_watts"] for name in names)


def job_watts(rack):
    jobs = rack.agents[BUSY].get("/v1/cluster/jobs").json()["jobs"]
    return sum(job["power_watts"] or 0 for job in jobs)


@pytest.mark.slow
@forked_commands()
def test_every_view_has_one_draw_headroom_and_slowdown(tmp_path):
    with ExitStack() as stack:
        rack = IdealRack(tmp_path, stack)
        rack.form({REMOTE: "r02"})
        (tmp_path / "site.toml").write_text(SITE_FILE)
        rack.run("power", "site", "apply", str(tmp_path / "site.toml"), "--yes")
        rack.run("job", "submit", "--gpus=2", "--name=train", "-w", BUSY, "--", "sleep", "3600")
        wait_until(lambda: job_watts(rack) > 1000, seconds=60, why="the job draws its demand")

        compare_views(rack, power_code=1, reporting=(BUSY, IDLE))

        rack.control = "enforce"
        for name in rack.names:
            rack.agents[name].end(signal.SIGTERM)
            rack.start(name)
        wait_until(
            lambda: (
                rack.agents[BUSY]
                .get("/status")
                .json()["cluster"]["verdict"]["worst_slowdown_ratio"]
            ),
            seconds=90,
            why="the budget slows the job",
        )
        enforced = compare_views(rack, power_code=0)
        assert enforced["slowdown"] > 0
        assert "by the power budget" in enforced["status"]

        # The other node takes its share, and keeps it when its agent dies.
        rack.load(IDLE, 1.0)
        wait_until(lambda: rack.cap(IDLE) > rack.cap(BUSY) - 50, seconds=60, why="shares are equal")
        rack.agents[IDLE].end(signal.SIGKILL)
        wait_until(
            lambda: not rack.power(BUSY)["currencies"][0]["total_draw"]["is_complete"],
            seconds=60,
            why="the node is silent",
        )
        silent = compare_views(rack, power_code=0, cluster_code=1, reporting=(BUSY,))
        # The job was just as slow while that node reported.
        assert "by the power budget" in " ".join(silent["status"].split())
        assert f"Rack r01 is protected, but {IDLE} is not reporting" in silent["page"]
