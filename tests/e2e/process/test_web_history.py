"""The web view shows a week of history, with limits, restarts and gaps, on a phone and a desktop.

`WEB_SCREENSHOTS=DIR` keeps pictures.
"""

import math
import shutil
import signal
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from esnode.base.clock import unix_seconds
from esnode.config import Config
from esnode.insights.history.minutes import series
from esnode.insights.history.minutes.recorder import FOLDER, MinuteRecorder
from esnode.insights.history.series import series_key
from tests.e2e.process.test_web_view import keep_picture, wait_for_text
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.power.power_racks import PowerRack
from tests.support.harness.views.browser import Browser, needs_chromium, running_browser

pytestmark = [pytest.mark.process, pytest.mark.slow, needs_chromium]

NAMES = ("gpu-01", "gpu-02")
HOUR, DAY = 60, 1440
"""In minutes. The periods below are ranges of the minutes before the present."""
BUDGET_WATTS, LIMIT_WATTS = 3600, 2400
WITHOUT_BUDGET = range(6 * DAY, 7 * DAY)
LIMITS = (range(3 * DAY, 3 * DAY + 6 * HOUR), range(10 * HOUR, 10 * HOUR + 5), range(90, 100))
BLACKOUT = range(5 * DAY, 5 * DAY + 8 * HOUR)
OUTAGES = {"gpu-01": range(2 * DAY, 2 * DAY + 5 * HOUR), "gpu-02": range(5 * HOUR, 6 * HOUR)}
OVERLOAD = range(4 * DAY, 4 * DAY + 3)
OVERLOAD_WATTS = 3900
VIEWPORTS = {"phone": 360, "desktop": 1280}


@pytest.fixture
def rack(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[PowerRack]:
    with ExitStack() as stack, forked_commands():
        rack = PowerRack(tmp_path, stack, NAMES, flags=getattr(request, "param", ()))
        rack.form()
        yield rack


def minute_of_rack(age: int) -> dict[str, float]:
    bound_watts = LIMIT_WATTS if any(age in limit for limit in LIMITS) else BUDGET_WATTS
    watts = min(2900 + 500 * math.sin(2 * math.pi * age / DAY) + 7 * (age % 11), bound_watts - 60)
    if age in WITHOUT_BUDGET:
        return {series.MINUTE_DRAW: watts, series.NO_BOUND: 1}
    if any(age in outage for outage in OUTAGES.values()):
        return {series.PARTIAL_DRAW: watts / 2, series.BOUND: bound_watts}
    draw_watts = OVERLOAD_WATTS if age in OVERLOAD else watts
    return {series.MINUTE_DRAW: draw_watts, series.BOUND: bound_watts}


def write_week(state_dir: Path, gpus: list[str], outage: range, now: float) -> None:
    shutil.rmtree(state_dir / FOLDER, ignore_errors=True)
    with closing(MinuteRecorder(state_dir, Config(), list)) as recorder:
        for age in range(7 * DAY - HOUR, 0, -1):
            if age in BLACKOUT or age in outage:
                continue
            of_rack = minute_of_rack(age)
            watts = of_rack.get(series.PARTIAL_DRAW) or of_rack[series.MINUTE_DRAW] / 2
            samples = {series_key(name, {"domain": "rack:r01"}): of_rack[name] for name in of_rack}
            samples |= {series.NODE_DRAW: watts, series.HOST_CPU: 0.3, series.HOST_MEMORY: 0.5}
            if series.BOUND in of_rack:
                samples[series.NODE_CAP] = of_rack[series.BOUND] / 2
            for uuid in gpus:
                samples[series_key(series.GPU_DRAW, {"uuid": uuid})] = (watts - 600) / 2
                samples[series_key(series.GPU_TEMPERATURE, {"uuid": uuid})] = watts / 25
            text = "".join(f"{key} {round(value, 1)}\n" for key, value in samples.items())
            recorder.record(-60.0 * age, now - 60 * age, text.encode())
        assert not recorder.stats().error


def restart_with_a_week_of_history(rack: PowerRack) -> None:
    gpus = {
        name: [gpu["uuid"] for gpu in rack.agents[name].get("/status").json()["gpus"]]
        for name in NAMES
    }
    for name in NAMES:
        rack.agents[name].end(signal.SIGTERM)
    now = unix_seconds()
    for name in NAMES:
        write_week(rack.state_dir(name), gpus[name], OUTAGES[name], now)
    for name in NAMES:
        rack.start(name)


def segment_widths(browser: Browser, style: str) -> list[float]:
    """Return the width of each visible piece of a line in the power chart."""
    script = "[...document.querySelectorAll(arguments[0])].map(path => path.getBBox().width)"
    return list(filter(None, browser.evaluate(script, f"#power .plot .series.{style} .line")))


def visit(browser: Browser, rack: PowerRack, query: str, expected: str) -> None:
    for viewport, width in VIEWPORTS.items():
        browser.emulate(width=width, height=700)
        browser.open(f"http://127.0.0.1:{rack.agents[NAMES[0]].port}/?{query}")
        wait_for_text(browser, "main", expected, seconds=90)
        keep_picture(browser, f"{query.replace('&', '-') or 'overview'}-{viewport}")
        assert browser.evaluate("document.documentElement.scrollWidth") <= width, query
        assert "NaN" not in browser.evaluate("document.body.innerHTML")
    assert browser.errors() == []


def test_week_with_limits_restarts_and_gaps(rack: PowerRack) -> None:
    rack.run("power", "budget", "set", "r01", f"{BUDGET_WATTS}W", "--yes")
    restart_with_a_week_of_history(rack)

    with running_browser(rack.folder / "browser") as browser:
        visit(browser, rack, "", "Rack r01 is protected")
        for period in ("15m", "3h", "24h", "7d"):
            visit(browser, rack, f"rack=r01&period={period}", "Over in 3 min")
            assert browser.figure("rack:r01 highest budget") == "3.90 kW"
        # The week's chart has a gap for the blackout, and for the outages that it can resolve.
        assert len(segment_widths(browser, "draw")) >= 3
        assert len(segment_widths(browser, "budget")) == 2
        assert "Draw of the reporting nodes" in browser.text("#power")
        visit(browser, rack, "node=gpu-02&period=7d", "Means of each")


@pytest.mark.parametrize("rack", [("--power-control=observe",)], indirect=True, ids=["shadow"])
def test_lost_node_is_a_fault_in_shadow_mode_too(rack: PowerRack) -> None:
    for name in NAMES:
        rack.load(name, 1.0)
    rack.run("power", "budget", "set", "r01", "3000W", "--yes")

    with running_browser(rack.folder / "browser") as browser:
        visit(browser, rack, "", "Predicted slowdown")
        rack.agents["gpu-02"].end(signal.SIGKILL)
        wait_until(
            lambda: rack.power("gpu-01")["currencies"][0]["slots"][1]["draw_watts"] is None,
            seconds=90,
            why="the node's last report is stale",
        )
        visit(browser, rack, "node=gpu-02", "Last heard")
        assert "?." not in browser.text("main")
        visit(browser, rack, "rack=r01", "gpu-02")
        assert "gpu-02 u02 Unenforced" in browser.text("#slots")
