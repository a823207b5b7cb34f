"""Tests that what release 0.8.0 has stored still applies after an upgrade.

This covers the servers' power cords, an interrupted budget change, per-user job limits, the metrics
history, and how often each job has crashed.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys

import pytest

from tests.compat.racks import ONE, TWO, UpgradingRack
from tests.compat.release import install
from tests.compat.test_upgrade_from_0_7_0 import check_nothing_to_change, signed_records, until
from tests.support.harness.agent.agents import clean_environment, eventually, run_esnode, wait_until
from tests.support.harness.jobs.job_agents import supervisor_pid

pytestmark = pytest.mark.process
slow = pytest.mark.slow
slow = pytest.mark.slow

SITE = """
[domains.row-a]
contains = ["r01"]
breaker = { amps = 25, volts = 208, phases = 3 }

[racks.r01]
breaker = { amps = 20, volts = 208, phases = 3 }
banks = { count = 6, amps = 5 }
cords = "4+2"
lines = "L1, L2, L3"
peak = "none"
"""
BANKS_WATTS = 4 * 0.8 * 5 * 208
"""The most watts that a node with six power cords may draw.

If two of its supplies fail, four cords must carry it, each within 80% of a 5 A PDU bank at 208 V.
"""
PLUGGED_SITE = """
[racks.r01]
breaker = { amps = 20, volts = 208, phases = 3 }
banks = { count = 6, amps = 5, phases = "L1-L2, L2-L3, L3-L1" }
cords = "2+1"
plugs."gpu-[01-02]" = "in turn"
peak = "none"
"""
"""A site file in which each node is plugged into three PDU banks that no other node uses.

Any two of these banks must be able to carry the node.
"""
INTERRUPTED_COMMAND = """
import os
from esnode.cli import cli
import esnode.sdk._site as site

sign = site.sign_intent
site.sign_intent = lambda *given, is_open: sign(*given, is_open=True) if is_open else os._exit(0)
cli()
"""
"""A script that runs a `power site` command of the old release, and exits just before its last
step.

That step would have marked the change as finished.
"""


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return install(tmp_path_factory.mktemp("release"), "0.8.0")


@pytest.fixture
def rack(tmp_path, release):
    with contextlib.ExitStack() as stack:
        yield UpgradingRack(tmp_path, stack, release)


def form(rack, release, *names):
    rack.names = names
    rack.form()
    assert all(map(release.is_running, rack.agents.values()))


def write_site(rack, text):
    (rack.folder / "site.toml").write_text(text)
    eventually(lambda: rack.run("power", "site", "plan", "site.toml"))


def enforced_bounds(rack):
    """Return every budget and peak that applies to each node, and assert that all are enforced."""
    found = {}
    for name in rack.names:
        power = rack.power(name)
        assert power["gate"]["is_open"]
        assert power["currencies"]
        for domain in power["currencies"]:
            assert domain["grade"] in ("A", "B")
            assert not domain.get("unmet_conditions")
            bounds = (domain["budget_watts"], domain.get("peak_watts"), domain["epoch"])
            found[name, domain["currency"]] = bounds
    return found


@pytest.mark.parametrize(
    "site",
    [
        pytest.param(SITE, id="busway", marks=slow),
        pytest.param(PLUGGED_SITE, id="plugs", marks=slow),
    ],
)
def test_cords_stay_enforced_after_an_upgrade(rack, release, site):
    form(rack, release, ONE, TWO)
    write_site(rack, site)
    rack.run("power", "site", "apply", "site.toml", "--yes")
    eventually(lambda: enforced_bounds(rack))
    bounds, records = enforced_bounds(rack), signed_records(rack)
    exported = rack.run("power", "site", "export")
    for name in rack.names:
        rack.load(name, 1.0)

    def banks_bind():
        assert enforced_bounds(rack) == bounds
        assert 0.9 * BANKS_WATTS <= rack.cap(ONE) + rack.cap(TWO) <= BANKS_WATTS

    eventually(banks_bind)
    for name in rack.names:
        rack.upgrade(name)

    eventually(banks_bind)
    check_nothing_to_change(rack, exported)
    assert signed_records(rack) == records


@slow
def test_interrupted_change_stays_visible_until_the_new_command_ends_it(rack, release):
    form(rack, release, ONE, TWO)
    write_site(rack, SITE)
    words = (f"--state-dir={rack.state_dir(ONE)}", "power", "site", "apply", "site.toml", "--yes")
    subprocess.run(
        [sys.executable, "-c", INTERRUPTED_COMMAND, *words],
        cwd=rack.folder,
        env=clean_environment(rack.folder, **release.environment),
        check=True,
    )

    def is_incomplete():
        return all("change_incomplete" in json.dumps(rack.power(name)) for name in rack.names)

    until(is_incomplete, "the released agents report the open change")
    for name in rack.names:
        rack.upgrade(name)
    until(is_incomplete, "the upgraded agents report it")

    eventually(lambda: rack.run("power", "site", "apply", "site.toml", "--yes"))

    eventually(lambda: enforced_bounds(rack))


@slow
def test_user_limits_and_a_changed_priority_still_apply(rack, release):
    form(rack, release, ONE)
    running = rack.script(ONE, "sleep 3600", "running", "--gpus=1")
    user = rack.job(ONE, running)["user"]
    rack.run("job", "limits", "--priority=6", "--time=2h", "--order=submission")
    rack.run("job", "limits", "--gpus=1", f"--user={user}")
    waiting = rack.script(ONE, "true", "queued", "--gpus=1")
    rack.run("job", "priority", "2", waiting)
    settings = json.loads(rack.run("job", "limits", "--json"))

    rack.upgrade(ONE)

    def waits_for_the_limit():
        shown = json.loads(rack.run("job", "show", "--json", waiting))
        assert (shown["state"], shown["user_gpu_limit"], shown["priority"]) == ("queued", 1, 2)

    eventually(waits_for_the_limit)
    assert json.loads(rack.run("job", "limits", "--json")) == settings
    words = (f"--state-dir={rack.state_dir(ONE)}", "job", "submit", "--priority=7", "--", "true")
    refused = run_esnode(rack.folder, *words)
    assert refused.returncode == 1
    assert "priorities up to 6" in refused.stderr
    rack.run("job", "cancel", running)
    until(lambda: rack.job(ONE, waiting)["state"] == "succeeded", "the waiting job runs")


@slow
def test_crashes_under_the_release_count_after_the_upgrade(rack, release):
    form(rack, release, ONE)
    job = rack.script(ONE, "sleep 3600", "running", "--preemptible")

    def progress():
        row = rack.job(ONE, job)
        return row.get("attempt"), row.get("state")

    for attempt in (2, 3):
        os.kill(supervisor_pid(rack.agents[ONE], job), signal.SIGKILL)
        until(lambda attempt=attempt: progress() == (attempt, "running"), "the next attempt")
    rack.upgrade(ONE)
    until(lambda: progress() == (3, "running"), "the adoption")

    os.kill(supervisor_pid(rack.agents[ONE], job), signal.SIGKILL)

    until(lambda: progress() == (3, "interrupted"), "the job is held")
    assert "held after 3 crashes" in rack.job(ONE, job)["reason"]


@slow
def test_waiting_job_keeps_its_directory_and_umask(rack, release):
    form(rack, release, ONE)
    expected = subprocess.check_output(["sh", "-c", "pwd; umask"], cwd=rack.folder, text=True)
    running = rack.script(ONE, "sleep 3600", "running", "--gpus=2")
    job = rack.script(ONE, "pwd; umask", "queued", "--gpus=1")

    rack.upgrade(ONE)
    rack.run("job", "cancel", running)

    until(lambda: rack.job(ONE, job)["state"] == "succeeded", "the end")
    assert rack.run("job", "logs", job) == expected


@slow
def test_minute_history_continues_after_the_upgrade(rack, release):
    form(rack, release, ONE)
    rack.create_budget()

    def samples():
        series = rack.agents[ONE].get("/v1/history/minutes?seconds=3600").json()["series"]
        return {
            (one["name"], *one["labels"].values()): [value for _, value in one["points"]]
            for one in series
        }

    wait_until(lambda: any("rack:r01" in key for key in samples()), seconds=200, why="a minute")
    before = samples()

    rack.upgrade(ONE)

    def has_grown():
        after = samples()
        return all(len(after.get(key, ())) > len(values) for key, values in before.items())

    wait_until(has_grown, seconds=200, why="a minute of the upgraded agent")
    after = samples()
    assert {key: after[key][: len(values)] for key, values in before.items()} == before
