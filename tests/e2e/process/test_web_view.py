"""The web view of three real agents shows the same figures as the commands and the API.

It runs in Chromium, behind a proxy. `WEB_SCREENSHOTS=DIR` keeps pictures.
"""

import json
import os
import re
import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio

from esnode.cli.demo.cluster import end_jobs
from esnode.cli.demo.tour import FAILED_FAN_RATIO, PROGRAM
from esnode.drivers.simulated.machine import CoolingSet
from esnode.drivers.simulated.store import Store
from esnode.views.text.cluster_text import long_watts
from tests.support.harness.agent.agents import eventually, run_esnode, wait_until
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.power.power_racks import PowerRack
from tests.support.harness.views.browser import ENTER, TAB, Browser, needs_chromium, running_browser
from tests.support.harness.views.web_pages import Pages, figures, reverse_proxy

pytestmark = pytest.mark.process

FLAGS = (
    "--control-thermal=enforce",
    "--control-migration=enforce",
    "--control-settle=5s",
    "--checkpoint-free-gib=0",
    "--jobs-from-peers=all",
)
BUDGET, CUT, PEAK = "5.00 kW", "3.80 kW", "4.10 kW"


@pytest.fixture
def rack(tmp_path: Path) -> Iterator[PowerRack]:
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, flags=FLAGS)
        stack.callback(lambda: [end_jobs(rack.state_dir(name)) for name in rack.names])
        rack.form()
        yield rack


@pytest.mark.slow
@needs_chromium
def test_browser_and_commands_follow_a_rack_through_a_cut_a_migration_and_a_failure(
    rack: PowerRack,
) -> None:
    agent = rack.agents["gpu-01"]
    assert agent.get("/", Accept="*/*").text.startswith("esnode ")
    with (
        reverse_proxy(agent.port) as address,
        running_browser(rack.folder / "browser") as browser,
        forked_commands(),
    ):
        browser.emulate(width=1280, height=600)
        browser.open(address)
        assert browser.text("h1") == "Rack r01 has no power budget"
        keep_picture(browser, "no-budget")

        node = start_work(rack)
        wait_for_figure(browser, "r01 budget", BUDGET)
        wait_for_text(browser, "h1", "Rack r01 is protected")
        wait_for_text(browser, "#jobs", "notebook")

        watch_a_cut_without_losing_the_place(rack, browser)
        wait_for_text(browser, "#tiles", f"on {node}, capped by the power budget")
        wait_for_text(browser, "#tiles", "Held but unused 1 GPU notebook", seconds=120)
        compare_views(rack, node)
        visit_every_page(browser, address)

        watch_a_hot_job_move(rack, browser, address, node)
        watch_nodes_die(rack, browser, address)


def start_work(rack: PowerRack) -> str:
    """Start a job that leaves its GPU on gpu-01 unused, and one that trains; return its node."""
    rack.run("power", "budget", "set", "r01", "5kW", "--yes")
    program = rack.folder / "train.py"
    program.write_text(PROGRAM)
    spec = {
        "name": "train",
        "command": [sys.executable, str(program), str(rack.folder / "train.log")],
        "devices": {"gpu": 2},
        "checkpoint": {"class": "app", "ready": "saved"},
        "stop": {"grace": "2s"},
    }
    (rack.folder / "train.json").write_text(json.dumps(spec))
    wait_until(
        lambda: all(
            rack.grade(name) in ("A", "B") and rack.power(name)["gate"]["is_open"]
            for name in rack.names
        ),
        seconds=60,
        why="jobs may start under the budget",
    )
    rack.run("job", "submit", "--gpus=1", "--name=notebook", "-w", "gpu-01", "--", "sleep", "3600")
    wait_until(
        lambda: (job_row(rack, "notebook").get("power_watts") or 0) > 150,
        seconds=60,
        why="notebook works",
    )
    rack.load("gpu-01", 0)
    rack.run("job", "submit", str(rack.folder / "train.json"), on="gpu-02")
    wait_until(
        lambda: job_row(rack, "train").get("state") == "running", seconds=60, why="train runs"
    )
    return job_row(rack, "train")["node_name"]


def job_row(rack: PowerRack, name: str) -> dict:
    jobs = rack.agents["gpu-01"].get("/v1/cluster/jobs").json()["jobs"]
    return next((job for job in jobs if job["name"] == name), {})


def watch_a_cut_without_losing_the_place(rack: PowerRack, browser: Browser) -> None:
    browser.evaluate("document.querySelector('#jobs tbody a').focus()")
    browser.evaluate("scrollTo(0, 200)")
    browser.evaluate("window.kept = document.activeElement")

    rack.run("power", "budget", "set", "r01", "3.8kW", "--peak", "4.1kW", "--yes")

    wait_for_figure(browser, "r01 budget", CUT)
    wait_for_figure(browser, "r01 peak", PEAK)
    wait_for_figure(browser, "r01 protection", "Enforced")
    assert browser.evaluate("window.kept === document.activeElement && window.kept.isConnected")
    assert browser.evaluate("scrollY") > 0


def compare_views(rack: PowerRack, node: str) -> None:
    """Assert that all API routes, commands and web pages show the same figures for the rack's
    power.

    Those figures change every second, so all are given API responses that were fetched together.
    """
    agent, taken = rack.agents["gpu-01"], {}
    routes = ("/status", "/v1/power", "/v1/cluster", "/v1/racks/r01", "/v1/racks/r01/power")

    def routes_agree() -> None:
        taken["/v1/cluster/jobs?standalone=1"] = agent.get("/v1/cluster/jobs").json()
        taken.update({route: agent.get(route).json() for route in routes})
        status, power, cluster, one_rack, rack_power = (taken[route] for route in routes)
        verdict = status["cluster"]["verdict"]
        assert verdict["protection"] == "enforced"
        for domain in (power["currencies"][0], rack_power["currencies"][0]):
            assert domain["verdict"] == verdict
            assert domain["headroom"]["usable_watts"] == verdict["usable_watts"]
            assert (domain["draw_watts"], domain["caps_watts"]) == (
                verdict["draw_watts"],
                verdict["caps_watts"],
            )
        for row in (cluster["racks"][0], one_rack["rack"]):
            assert row["verdict"] == verdict
            assert row["power"]["usable_watts"]["value"] == verdict["usable_watts"]
        jobs = {job["name"]: job for job in taken["/v1/cluster/jobs?standalone=1"]["jobs"]}
        assert verdict["worst_slowdown_ratio"] == pytest.approx(1 - jobs["train"]["speed_ratio"])
        assert verdict["unused_gpu_count"] == jobs["notebook"]["unused_gpu_count"] == 1
        assert verdict["longest_unused_seconds"] == pytest.approx(
            jobs["notebook"]["unused_seconds"], abs=5
        )

    eventually(routes_agree, seconds=120)
    taken["/v1/cluster?nodes=problems"] = taken["/v1/cluster"]
    taken["/v1/cluster/jobs?standalone=1&"] = taken["/v1/cluster/jobs?standalone=1"]
    verdict = taken["/status"]["cluster"]["verdict"]
    draw, caps, usable = (
        long_watts(verdict[f"{name}_watts"]) for name in ("draw", "caps", "usable")
    )
    slower = f"{100 * verdict['worst_slowdown_ratio']:.0f}%"
    user = verdict["slowest_job"]["user"]
    sentences = (
        f"{draw} of {CUT} budget ({verdict['draw_watts'] / 3800:.0%}), peak {PEAK}, enforced",
        f"1 job capped, {slower} slower (estimated): train ({user}) on {node}, by the power budget",
        "1 GPU held but unused, for",
        f"notebook ({user}) on gpu-01",
    )

    with reverse_proxy(agent.port, taken) as address:

        def printed(*command: str, columns: int = 80) -> str:
            done = run_esnode(rack.folder, "--agent", address, *command, COLUMNS=str(columns))
            assert done.returncode in (0, 1), done.stderr
            assert "no room" not in done.stdout or command == ("jobs",)
            return " ".join(done.stdout.split())

        screens = {
            command: printed(*command.split())
            for command in ("cluster status", "racks r01", "status", "power status")
        }
        screens["console"] = printed("console", "--once", columns=240)
        racks, jobs = printed("racks"), printed("jobs", columns=200)
    for view, screen in screens.items():
        assert all(sentence in screen for sentence in sentences), (view, screen)
    for view in ("cluster status", "racks r01", "status"):
        assert re.search(f"caps {caps}.{{0,20}} {usable} usable", screens[view]), view
    assert re.search(f"caps {caps} .* usable {usable}", screens["power status"])
    cells = (cell.replace(" ", "") for cell in (draw, CUT, caps, PEAK, usable, "enforced", slower))
    assert re.search(" .*".join(cells), racks), racks

    pages = Pages(lambda target: taken.get(target) or agent.get(target).json())
    for query in ("", "rack=r01"):
        shown = figures(trio.run(pages.html, query))
        expected = {
            "r01 draw": draw,
            "r01 caps": caps,
            "r01 usable": usable,
            "r01 budget": CUT,
            "r01 peak": PEAK,
            "r01 protection": "Enforced",
            "worst slowdown": f"~{slower}",
            "unused GPUs": "1",
        }
        assert expected.items() <= shown.items(), shown
        assert f"{shown['train watts']} {shown['train speed']}" in jobs

    # The duration grows, so these views need only have passed the first minute.
    assert "has left its GPU unused for" in rack.run("why", "notebook")
    assert f"of {CUT} budget" in rack.run("why", "r01")
    assert node in rack.run("why", node)
    advice = json.loads(rack.run("why", "train", "--json"))["advice"]
    assert "budget" in advice, advice
    assert re.search(rf"unused \d+[sm] .* {user} .* notebook", rack.run("gpus", "--wide"))
    (labels, seconds), *_ = agent.samples("esnode_job_gpu_unused_seconds").items()
    assert 'job_name="notebook"' in labels
    assert seconds >= 60
    rows = {row["name"]: row for row in json.loads(rack.run("report", "--json"))["rows"]}
    assert rows["notebook"]["unused_gpu_hours"] >= 55 / 3600
    assert rows["train"]["unused_gpu_hours"] == 0


def visit_every_page(browser: Browser, address: str) -> None:
    """Each page loads cleanly and fits a phone. The first links are followed by keyboard."""
    browser.open(address)
    for _ in range(7):  # "Skip to content", the logo, and the five pages
        browser.press(TAB)
    browser.press(ENTER)
    wait_for_text(browser, "#by-job", "notebook")
    browser.emulate(width=360, height=700, scheme="dark")
    for query, expected in {
        "": "GPU map",
        "rack=r01": "Who holds the watts",
        "node=gpu-01": "Unused for",
        "view=jobs": "train",
        "view=usage": "By user",
        "view=gpus": "free",
        "view=events": "budget",
        "node=gpu-02&period=7d": "GPU memory",
        "rack=r01&period=7d": "Highest draw of the last 7 days",
    }.items():
        browser.open(f"{address}/?{query}")
        wait_for_text(browser, "main", expected, seconds=180)
        assert browser.evaluate("document.documentElement.scrollWidth") <= 360, query
        if query == "rack=r01":
            assert browser.evaluate("document.querySelectorAll('.plot .series .line').length") >= 4
    assert browser.evaluate("getComputedStyle(document.body).backgroundColor") == "rgb(13, 16, 23)"
    browser.emulate(width=1280, height=600)
    assert browser.errors() == []


def watch_a_hot_job_move(rack: PowerRack, browser: Browser, address: str, node: str) -> None:
    (other,) = {"gpu-02", "gpu-03"} - {node}
    browser.open(f"{address}/?job={job_row(rack, 'train')['id']}")
    assert browser.figure("job node") == node
    # The GPU needs more power to overheat.
    rack.run("power", "budget", "set", "r01", "6kW", "--peak", "6.5kW", "--yes")
    gpu = rack.agents[node].status()["gpus"][0]["uuid"]
    failure = CoolingSet(gpu=gpu, cooling_ratio=FAILED_FAN_RATIO)

    Store(rack.machine_path(node)).change(lambda _: [failure], cause="test")

    wait_for_figure(browser, "job node", other, seconds=180)
    wait_for_text(browser, "#events", "Job train moved")
    keep_picture(browser, "migrated")


def watch_nodes_die(rack: PowerRack, browser: Browser, address: str) -> None:
    browser.open(address)

    rack.agents["gpu-02"].end(signal.SIGKILL)
    wait_for_text(browser, "#problems", "Check the power and the agent of gpu-02.", seconds=120)
    wait_for_text(browser, "#map", "gpu-02 Failed")
    wait_for_text(browser, "#racks", "Draw at least ")
    keep_picture(browser, "node-failed")

    rack.agents["gpu-03"].end(signal.SIGKILL)
    wait_for_text(browser, ".banners", "gpu-01 is isolated.", seconds=120)
    assert browser.errors() == []

    rack.agents["gpu-01"].end(signal.SIGKILL)
    wait_for_text(browser, "#lost", "The agent on gpu-01 does not answer.")
    assert browser.text(".pulse").startswith("Offline")
    assert all("502" in error for error in browser.errors())
    keep_picture(browser, "agent-gone")


def wait_for_text(browser: Browser, selector: str, text: str, seconds: float = 60) -> None:
    def is_shown() -> None:
        assert text in browser.text(selector)

    eventually(is_shown, seconds=seconds)


def wait_for_figure(browser: Browser, name: str, text: str, seconds: float = 60) -> None:
    def is_shown() -> None:
        assert browser.figure(name) == text, browser.text()

    eventually(is_shown, seconds=seconds)


def keep_picture(browser: Browser, name: str) -> None:
    if folder := os.environ.get("WEB_SCREENSHOTS"):
        Path(folder, f"{name}.png").write_bytes(browser.screenshot())
