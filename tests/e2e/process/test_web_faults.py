"""One agent's pages show another rack's phases, banks and faults as they are.

`WEB_SCREENSHOTS=DIR` keeps pictures.
"""

import re
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from esnode.cli.demo.cluster import end_jobs
from tests.e2e.process.test_web_view import keep_picture
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.agent.ignored_conditions import QUIET_HOST, follow_advice
from tests.support.harness.power.power_racks import NAMES, PowerRack
from tests.support.harness.views.browser import needs_chromium, running_browser
from tests.support.harness.views.web_pages import visible_text

pytestmark = [pytest.mark.process, pytest.mark.slow]

ASKED, FAULTY, OTHER = NAMES
IGNORE_HEAT = 'ignore_conditions = ["overheating:1", "thermal_slowdown:1", "gpu_throttle:1"]'


@contextmanager
def wired_rack(folder, breaker_amperes):
    """The two nodes of r02 are on different banks and phases, and `ASKED` is in r01."""
    site_file = folder / "site.toml"
    site_file.write_text(
        f"""
        [racks.r02]
        breaker = {{ amps = {breaker_amperes}, volts = 208, phases = 3 }}
        pdus = 2
        banks = {{ count = 6, amps = 15, phases = "L1-L2, L2-L3, L3-L1" }}
        cords = "1+1"
        plugs.{FAULTY} = "a.1, b.1"
        plugs.{OTHER} = "a.2, b.2"
        """
    )
    with ExitStack() as stack:
        rack = PowerRack(folder, stack, NAMES, (*QUIET_HOST, "--jobs-from-peers=all"))
        stack.callback(lambda: [end_jobs(rack.state_dir(name)) for name in rack.names])
        rack.form({FAULTY: "r02", OTHER: "r02"})
        rack.run("power", "site", "apply", str(site_file), "--yes")
        yield rack


def wait_for_page(agent, query, pattern):
    def is_shown():
        return re.search(pattern, visible_text(agent.get(query, Accept="text/html").text))

    wait_until(is_shown, seconds=150, why=f"{query} shows {pattern}")


@forked_commands()
def test_rack_page_lists_the_phases_that_a_small_breaker_bounds(tmp_path):
    phase = r"phase:r02\.a\.l\d-l\d ~?[\d.]+ k?W of [\d.]+ kW \(\d+%\), peak [\d.]+ kW Enforced"

    with wired_rack(tmp_path, breaker_amperes=20) as rack:
        for name in (ASKED, OTHER):
            wait_for_page(rack.agents[name], "/?rack=r02", f"Phases and banks {phase} .*{phase}")


@needs_chromium
@forked_commands()
def test_pages_follow_a_rack_with_banks_through_heat_a_lost_gpu_and_its_budgets_removal(tmp_path):
    with (
        wired_rack(tmp_path, breaker_amperes=60) as rack,
        running_browser(tmp_path / "browser") as browser,
    ):
        agent = rack.agents[ASKED]
        shows = partial(wait_for_page, agent)
        browser.emulate(width=1280, height=600)

        def look_at(query, name):
            browser.open(f"http://127.0.0.1:{agent.port}{query}")
            assert not browser.errors()
            keep_picture(browser, name)

        def simulate(*words):
            rack.run("simulated", *words, on=FAULTY)

        shows("/?rack=r02", r"Phases and banks.* bank:r02\S+ .*Enforced")
        rack.run("job", "submit", "--gpus=2", "--name=train", "-w", FAULTY, "--", "sleep", "3600")
        shows("/?view=jobs", "train.* Running")

        simulate("heat", "1", "--cooling-ratio", "0.1")
        shows("/", r"Slowest job ~\d+% slower train .*throttled by heat")
        shows(f"/?node={FAULTY}", "1 of 2 GPUs are healthy; 1 overheating")
        look_at("/", "hot-overview")
        follow_advice(rack.agents[FAULTY], IGNORE_HEAT)
        shows("/", r"Ignored \(\w+:GPU-[\w-]{36}\): GPU 1 is overheating")
        shows("/?view=gpus", "Ignored: ")
        simulate("heat", "1", "--cooling-ratio", "1")
        shows("/?view=events", "GPU 1 has cooled")

        simulate("fault", "0", "lost")
        shows(f"/?node={FAULTY}", "GPU 0 does not answer")
        assert "GPU 0 does not answer" in rack.run("jobs")
        look_at(f"/?node={FAULTY}", "lost-gpu")
        simulate("fault", "0", "clear")
        shows("/?view=events", "GPU 0 answers again")
        events = agent.get("/v1/cluster/timeline").json()["events"]
        assert not [event["reason"] for event in events if "GPU-" in event["reason"]]

        shows("/?rack=r01", r"Any 60 s without a budget ~?[\d.]+ k?W")
        shows("/?rack=r02", r"bank:r02\S+ ?Budget, against any 60 s")
        caps = agent.get(f"/v1/history/minutes?node={FAULTY}&metric=esnode_node_confirmed*").json()
        assert caps["series"]
        look_at("/?rack=r02&period=7d", "wired-rack")

        rack.run("power", "budget", "remove", "r02", "--yes")
        for _ in range(20):
            racks = agent.get("/v1/cluster").json()["racks"]
            assert "unknown" not in [one["verdict"]["protection"] for one in racks]
        look_at("/?rack=r01", "rack-without-budget")
