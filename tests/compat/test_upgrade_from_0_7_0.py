"""Tests that what release 0.7.0 has stored still applies after an upgrade.

This covers a rack's wiring, saved training runs, and the file that keeps a node capped if it loses
its state directory.
"""

import contextlib
import json
import shutil
import signal
import sys
import tomllib

import pytest

from tests.compat.racks import ONE, THREE, TWO, UpgradingRack
from tests.compat.release import install
from tests.support.harness.agent.agents import eventually, wait_until
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.training.differential import compare
from tests.support.harness.training.hooked_jobs import ForkServer, HookedJob
from tests.support.harness.training.training_programs import (
    LIGHTNING,
    LOOP_COUNTER,
    PROGRAMS,
    TRAINER,
    printed_steps,
    training_environment,
)

pytestmark = pytest.mark.process
slow = pytest.mark.slow

SITE = """
[racks.r01]
breaker = {{ amps = {amps}, volts = 400, phases = 3 }}
peak = "{peak}"
phases = {{ L1 = ["gpu-01", "gpu-02"], L2 = ["gpu-03"] }}
banks.b1 = {{ nodes = "gpu-01", breaker = {{ amps = 10, volts = 230, phases = 1 }} }}
banks.b2 = {{ nodes = "gpu-02", breaker = {{ amps = 10, volts = 230, phases = 1 }} }}
banks.b3 = {{ nodes = "gpu-03", breaker = {{ amps = 10, volts = 230, phases = 1 }} }}
"""
"""A site file. Each node has one cord, from a line to neutral, so no breaker is overloaded."""
CIRCUITS = {
    ONE: {"rack:r01", "phase:r01.l1", "bank:r01.b1"},
    TWO: {"rack:r01", "phase:r01.l1", "bank:r01.b2"},
    THREE: {"rack:r01", "phase:r01.l2", "bank:r01.b3"},
}


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return install(tmp_path_factory.mktemp("release"), "0.7.0")


@pytest.fixture
def rack(tmp_path, release):
    with contextlib.ExitStack() as stack:
        yield UpgradingRack(tmp_path, stack, release)


def until(condition, why):
    wait_until(condition, seconds=60, why=why)


def enforced_circuits(rack):
    """Return the budget and peak of each node's circuits, and assert that all are enforced."""
    found = {}
    for name in rack.names:
        power = rack.power(name)
        assert power["gate"]["is_open"]
        assert {domain["currency"] for domain in power["currencies"]} == CIRCUITS[name]
        for domain in power["currencies"]:
            assert domain["grade"] in ("A", "B")
            assert not domain.get("unmet_conditions")
            bounds = (domain["budget_watts"], domain.get("peak_watts"), domain["epoch"])
            found[name, domain["currency"]] = bounds
    return found


def signed_records(rack):
    log = rack.agents[ONE].get("/v1/cluster/operator-log").json()
    return [record["payload"] for record in log["records"]]


def apply_site(rack, text):
    """Apply a site file with the released command.

    Return the enforced circuits, and the output of the release's `power site export`.
    """
    rack.form()
    (rack.folder / "site.toml").write_text(text)
    eventually(lambda: rack.run("power", "site", "plan", "site.toml"))
    rack.run("power", "site", "apply", "site.toml", "--yes")
    eventually(lambda: enforced_circuits(rack))
    return enforced_circuits(rack), rack.run("power", "site", "export")


def wait_for_circuits(rack, circuits):
    def check():
        assert enforced_circuits(rack) == circuits

    eventually(check)


@forked_commands()
def check_nothing_to_change(rack, exported):
    (rack.folder / "exported.toml").write_text(exported)
    assert tomllib.loads(rack.run("power", "site", "export")) == tomllib.loads(exported)
    for file in ("site.toml", "exported.toml"):
        assert "Nothing to change" in rack.run("power", "site", "plan", "--prune", file)


def test_stored_wiring_stays_enforced_after_an_upgrade(rack):
    circuits, exported = apply_site(rack, SITE.format(amps=16, peak="none"))
    records = signed_records(rack)

    for name in rack.names:
        rack.upgrade(name)

    wait_for_circuits(rack, circuits)
    check_nothing_to_change(rack, exported)
    assert signed_records(rack) == records
    phase_watts, bank_watts = circuits[ONE, "phase:r01.l1"][0], circuits[THREE, "bank:r01.b3"][0]
    for name in rack.names:
        rack.load(name, 1.0)

    def phase_and_bank_bind():
        assert 0.9 * phase_watts <= rack.cap(ONE) + rack.cap(TWO) <= phase_watts
        assert 0.9 * bank_watts <= rack.cap(THREE) <= bank_watts

    eventually(phase_and_bank_bind)


@slow
def test_wiring_with_peaks_survives_an_upgrade(rack):
    """The budgets and peaks of a rack's phases survive an upgrade.

    The test uses a breaker of 32 A, because above 20 A esnode also expects a description of the
    PDUs' banks.
    """
    site = SITE.replace('peak = "{peak}"\n', "").format(amps=32)
    circuits, exported = apply_site(rack, site)
    assert all(peak > budget for budget, peak, _ in circuits.values())

    for name in rack.names:
        rack.agents[name].end(signal.SIGKILL)
    for name in rack.names:
        rack.environments[name] = {}
        rack.start(name)

    wait_for_circuits(rack, circuits)
    check_nothing_to_change(rack, exported)


@slow
def test_marker_holds_a_node_that_loses_its_state_in_the_upgrade(rack):
    rack.names = (ONE, TWO)
    rack.form()
    rack.create_budget()
    markers = rack.folder / f"{TWO}-state-budget"
    until(lambda: list(markers.glob("*.json")), "the released agent writes its marker")
    (marker,) = markers.glob("*.json")
    rack.agents[TWO].end(signal.SIGKILL)
    shutil.rmtree(rack.state_dir(TWO))

    rack.environments[TWO] = {}
    rack.start(TWO)

    def limits():
        return {gpu["limit_watts"] for gpu in rack.power(TWO)["devices"]}

    until(lambda: limits() == {200}, "the lowest limits")
    gate = rack.power(TWO)["gate"]
    assert not gate["is_open"]
    assert str(marker) in gate["reason"]
    marker.unlink()
    until(lambda: rack.power(TWO)["gate"]["is_open"] and limits() == {700}, "the release")


@slow
def test_job_that_saved_under_the_release_resumes_after_the_upgrade(rack):
    rack.names = (ONE,)
    rack.form()
    (pauses := rack.folder / "pauses").mkdir()
    (pauses / "step 5").touch()
    options = ("--instrument", "--checkpoint=out", f"--workdir={rack.folder}")
    command = (f"--env=PAUSE_FOLDER={pauses}", "--", sys.executable, str(LOOP_COUNTER))
    job = json.loads(rack.run("job", "submit", "--json", *options, *command))["id"]

    def steps():
        return printed_steps(rack.run("job", "logs", job, "--tail", "all"))

    until(lambda: 5 in steps(), "the released hook runs")
    rack.run("job", "stop", job, "--no-wait")
    until((rack.state_dir(ONE) / "jobs" / job / "hook-request.json").exists, "the request")
    (pauses / "step 5").unlink()
    until(lambda: rack.job(ONE, job)["state"] == "stopped", "the stop")

    rack.upgrade(ONE)
    rack.run("job", "resume", job)

    until(lambda: rack.job(ONE, job)["state"] == "succeeded", "the end")
    assert steps() == list(range(1, 21))


@pytest.fixture(scope="module")
def servers(tmp_path_factory, release):
    """Yield two servers that run training scripts.

    One uses the old release's code for saving and resuming, and the other uses the current code.
    """
    old_hook = tmp_path_factory.mktemp("old-hook")
    release.python("-m", "esnode", "instrument", "--install", str(old_hook))
    with contextlib.ExitStack() as stack:
        yield [
            stack.enter_context(
                contextlib.closing(ForkServer(training_environment(), folder, hook))
            )
            for folder, hook in [(old_hook, old_hook), (tmp_path_factory.mktemp("new"), None)]
        ]


@slow
@pytest.mark.parametrize(
    "script",
    [TRAINER, LIGHTNING, PROGRAMS / "trainer_comprehension.py"],
    ids=lambda script: script.stem,
)
def test_saved_training_resumes_with_the_results_of_an_undisturbed_one(tmp_path, servers, script):
    with contextlib.closing(HookedJob(servers[0], tmp_path)) as job:
        first = job.stopped_after("step 3", script)
        job.server = servers[1]

        last = job.start(script).finish()

        assert not job.status().warnings
        undisturbed = job.undisturbed(script)
        assert first.steps + last.steps == undisturbed.steps
        assert last.weights == undisturbed.weights != []


@slow
def test_saved_fold_resumes_with_the_results_of_an_undisturbed_one(tmp_path, servers):
    script = PROGRAMS / "trainer_folds.py"
    with contextlib.closing(HookedJob(servers[0], tmp_path)) as job:
        first = job.stopped_after("step 3", script)
        job.server = servers[1]

        found = compare(job, [first, job.start(script).finish()], job.undisturbed(script))

        found.assert_identical()
        assert found.steps_count == 18
