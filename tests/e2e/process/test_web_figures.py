"""Each power figure of the web view equals its command's, whatever bounds the site.

`WEB_SCREENSHOTS=DIR` keeps pictures.
"""

import json
import re
import signal
from contextlib import ExitStack

import pytest
import trio

from esnode.base.text import percent_text
from esnode.views.text.cluster_text import long_watts
from tests.e2e.process.test_web_view import keep_picture
from tests.support.harness.agent.agents import eventually, run_esnode
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.agent.ignored_conditions import QUIET_HOST
from tests.support.harness.power.power_racks import NAMES, PowerRack
from tests.support.harness.views.browser import needs_chromium, running_browser
from tests.support.harness.views.web_pages import Pages, figures, visible_text

pytestmark = [pytest.mark.process, pytest.mark.slow]

ASKED, DYING, OTHER = NAMES
SITE = f"""
[racks.r01]
budget = "2.4 kW"

[racks.r02]
breaker = {{ amps = 60, volts = 208, phases = 3 }}
budget = "5 kW"
pdus = 2
banks = {{ count = 6, amps = 15, phases = "L1-L2, L2-L3, L3-L1" }}
cords = "1+1"
plugs.{DYING} = "a.1, b.1"
plugs.{OTHER} = "a.2, b.2"

[domains.row-a]
budget = "7 kW"
contains = ["r01", "r02"]
"""
CLIPPED = """[...document.querySelectorAll('main .scroll')]
    .filter(box => box.scrollWidth > box.clientWidth + 1).map(box => box.ariaLabel)"""


def printed(rack, command):
    """Return a command's output. A dead node makes it exit with 1."""
    done = run_esnode(rack.folder, f"--state-dir={rack.state_dir(ASKED)}", *command.split())
    assert done.returncode in (0, 1), done.stderr
    return " ".join(done.stdout.split())


def compare(rack, expected_bounds):
    """Compare the pages with the commands, and the bounds in force with the expected ones."""
    pages = Pages(lambda target: rack.agents[ASKED].get(target).json())
    overview_markup, rack_markup = (trio.run(pages.html, query) for query in ("", "rack=r02"))
    overview, shown = figures(overview_markup), figures(rack_markup)
    rows = json.loads(printed(rack, "power site status --json"))["domains"]
    bounds = {}
    for row in rows:
        name = row["id"].removeprefix("rack:")
        bounds[name] = bound_watts = row["limit_watts"] or row["budget_watts"]
        if row["id"].startswith("rack:"):
            for key in ("draw", "caps", "budget", "peak", "limit"):
                watts = row[f"{key}_watts"]
                for page in (overview, shown) if name == "r02" else (overview,):
                    figure = page.get(f"{name} {key}", "")
                    assert watts is None or figure.endswith(long_watts(watts))
            continue
        figure = shown.get(f"{name} draw", "")
        assert f"{long_watts(row['draw_watts'])} of {long_watts(bound_watts)}" in figure
        assert ("limit" in figure) == bool(row["limit_watts"])
        if not row["is_draw_complete"] and row["highest_draw_watts"] is not None:
            assert f"(up to {percent_text(row['highest_draw_watts'] / bound_watts)})" in figure
        elif row["draw_watts"] is not None:
            (percent,) = re.findall(r"\(\d+%", figure)
            assert percent in printed(rack, f"power status {name}")
    assert expected_bounds.items() <= bounds.items()

    power = json.loads(printed(rack, "power status r02 --json"))["rack"]["power"]
    for slot in power["currencies"][0]["slots"]:
        assert shown.get(f"{slot['node']} cap") == long_watts(slot["cap_watts"])

    total = long_watts(min(bounds["row:a"], bounds["r01"] + bounds["r02"]))
    assert re.search(f"Power .{{1,20}} of {total}", visible_text(overview_markup))
    assert re.search(f"of {total} budget|limited to {total}", printed(rack, "cluster status"))


@needs_chromium
@forked_commands()
def test_figures_agree_under_a_cut_under_limits_and_with_a_dead_node(tmp_path):
    (tmp_path / "site.toml").write_text(SITE)
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, NAMES, QUIET_HOST)
        rack.form({DYING: "r02", OTHER: "r02"})
        rack.run("power", "site", "apply", "site.toml", "--yes")
        rows = json.loads(printed(rack, "power site status --json"))["domains"]
        bank = next(row["id"] for row in rows if row["id"].startswith("bank:"))
        bounds = {"r02": 5000, "row:a": 7000}

        def agree():
            eventually(lambda: compare(rack, bounds), seconds=120)

        def limit(domain, watts):
            options = f"--to={watts}W", "--for=1h", "--reason=test", "--yes"
            rack.run("power", "limit", "add", domain, *options)
            bounds[domain] = watts
            agree()

        agree()
        rack.run("power", "budget", "set", "r02", "4.4kW", "--yes")
        bounds["r02"] = 4400
        agree()
        limit("r02", 4000)
        limit("row:a", 5800)
        limit(bank, 1900)

        def has_unknown_rows():
            markup = rack.agents[ASKED].get("/?rack=r02", Accept="text/html").text
            assert figures(markup).get(f"{bank} highest budget") == "-"
            assert figures(markup).get("rack:r02 highest budget", "-") != "-"

        rack.agents.pop(DYING).end(signal.SIGKILL)
        eventually(has_unknown_rows, seconds=180)
        agree()

        browser = stack.enter_context(running_browser(tmp_path / "browser"))
        for width in (360, 1280):
            browser.emulate(width=width, height=700)
            for name, query in (("overview", ""), ("rack", "rack=r02")):
                browser.open(f"http://127.0.0.1:{rack.agents[ASKED].port}/?{query}")
                keep_picture(browser, f"limits-{name}-{width}")
                assert browser.evaluate("document.documentElement.scrollWidth") <= width
                assert browser.evaluate(CLIPPED) == []
                assert not browser.errors()
