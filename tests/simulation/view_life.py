"""Scenarios in which a reader opens the web view of a rack that has a fault, or only observes.

They run the real agents and pages on a virtual clock. Run this module in its own process, because
it permanently replaces the clock, threads and network.
"""

import re
import sys

from esnode.agent.api.routes.web_view import WebView
from esnode.agent.api.web import Request
from esnode.drivers.simulated.machine import NEEDS_RESET, CoolingSet, FaultInjected
from esnode.drivers.simulated.physics import chassis_power_watts
from simulations.life import operations
from simulations.life.server import CURRENT
from tests.simulation.entry_point import named, run_and_exit
from tests.simulation.gpu_drain_life import TWO_NODES, TWO_RACKS, Site
from tests.simulation.wiring_life import PHASE_BUDGET_WATTS, WiredRack
from tests.support.harness.views.web_pages import figures, visible_text


def page(life, query="", node="n1", *, hides_names=False):
    agent = life.servers[node].agent
    app = agent.public_app if hides_names else agent._endpoints._control_app

    async def respond():
        CURRENT.set(agent)
        return await WebView(app).respond(Request({"headers": [], "query_string": query.encode()}))

    markup = life.loop.call(respond).body.decode()
    print(f"?{query}: {visible_text(markup)}", file=sys.__stdout__)
    return markup


def silent_nodes_phase_is_the_closest_circuit(folder):
    rack = WiredRack(folder, 4)
    rack.wire("n1 n2", "n3", "n4")
    rack.apply()
    for name, ratio in (("n1", 1.0), ("n2", 1.0), ("n3", 1.0)):
        rack.load(ratio, name)
    rack.wait(90)
    rack.life.servers["n2"].kill()
    rack.wait(40)

    closest = figures(page(rack.life))["r01 closest circuit"]

    on_phase = (rack.life.servers[name].hardware.machine for name in ("n1", "n2"))
    true_percent = 100 * sum(map(chassis_power_watts, on_phase)) / PHASE_BUDGET_WATTS
    found = re.search(r"phase:r01.l1, may be at up to (\d+)%.*does not report", closest)
    assert found, closest
    assert true_percent <= int(found[1]) + 1, (true_percent, closest)
    assert re.search(r"n2 .* k?W\?", visible_text(page(rack.life, "rack=r01")))
    assert re.search(r"n2 .*W\?", rack.run("n1", "power status").output)


def shadow_mode_shows_its_prediction_and_no_harmful_remedy(folder):
    site = Site(folder, TWO_RACKS)
    for name in ("n1", "n2"):
        operations.switch_mode(site.life, name)
        operations.load(site.life, name, 1.0)
    site.sleep(30)
    operations.budget(site.life, "n1", 0.2, 0, "admin", 0)
    site.sleep(60)

    overview, of_rack = page(site.life), page(site.life, "rack=r01")

    (domain,) = site.run("power status --json").document["domains"]
    expected_percent = 100 * domain["prediction"]["slowdown_ratio"]
    for markup in (overview, of_rack):
        assert abs(int(figures(markup)["predicted slowdown"].strip("~%")) - expected_percent) <= 3
        assert "enforcing it would cap the nodes at" in visible_text(markup)
    assert figures(of_rack)["n2 cap"] != "-"
    assert "predicted slowdown" in figures(page(site.life, node="n3"))  # from another rack
    for text in (visible_text(overview), site.text("cluster alerts")):
        assert "The budget is only observed" in text
        assert "power off" not in text


def peers_page_says_which_gpu_an_alert_means(folder):
    site = Site(folder)
    hardware = site.servers["n2"].hardware
    operations.load(site.life, "n2", 1.0)
    hardware.apply(CoolingSet(gpu=site.uuid(1), cooling_ratio=0.1))
    site.sleep(120)
    hardware.apply(FaultInjected(gpu=site.uuid(0), kind=NEEDS_RESET))
    site.sleep(20)

    for hides_names in (False, True):
        text = visible_text(page(site.life, hides_names=hides_names))
        alerts = text.partition("Alerts")[2].partition("GPU map")[0]
        assert re.search(r"GPU 0[^.]*reset", alerts), alerts
        assert re.search(r"GPU 1 is (overheating|in thermal slowdown): [^.]*\d+ C", alerts), alerts
        assert "A GPU needs" not in alerts
    of_node = page(site.life, "node=n2", hides_names=True)
    assert re.search(r'"badge (warning|critical)">.*?Overheating', of_node)
    assert "(hidden)" not in visible_text(of_node).partition("Held by")[2].partition("Jobs")[0]


def preempted_job_says_so_and_waits_anew(folder):
    site = Site(folder, TWO_NODES)
    site.submit("other", "--node n2")
    site.submit("low", "--node n1 --priority 1 --preemptible --time 1h", "n1")
    site.sleep(900)
    site.submit("high", "--node n1 --priority 9", "n1")
    site.sleep(60)

    text = visible_text(page(site.life, "view=jobs&show=waiting"))

    assert "Was preempted; " in text
    assert not re.search(r"\b1[56] min\b", text)  # that would include the time in which it ran
    assert not re.search(r"\(L\d\)", visible_text(page(site.life, "view=events&show=all")))


SCENARIOS = (
    shadow_mode_shows_its_prediction_and_no_harmful_remedy,
    silent_nodes_phase_is_the_closest_circuit,
    peers_page_says_which_gpu_an_alert_means,
    preempted_job_says_so_and_waits_anew,
)

if __name__ == "__main__":
    run_and_exit(lambda folder, name: named(SCENARIOS, name)(folder))
