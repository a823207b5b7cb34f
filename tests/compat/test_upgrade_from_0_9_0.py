"""The files that agents of 0.9.0 and 0.10.0 store stay readable after an upgrade.

A rack that uses both of its power feeds also stays protected. Both releases store the same files.
The files of saved training runs are tested elsewhere.
"""

import contextlib
import json
import re

import pytest

from tests.compat.racks import ONE, THREE, TWO, UpgradingRack
from tests.compat.release import install
from tests.compat.test_upgrade_from_0_7_0 import until
from tests.compat.test_upgrade_from_0_8_0 import form
from tests.support.harness.agent.agents import REPOSITORY, eventually, wait_until
from tests.support.harness.power.power_racks import NAMES
from tests.support.harness.power.second_feed import METER_SECONDS, FedRack

pytestmark = [pytest.mark.process, pytest.mark.slow]
NEW_FILES = ("power/restrictions.json", "power/gpu-ranges.json", "hardware-levels.json")
"""The files in the state directory that were new in 0.9.0."""


@pytest.fixture(scope="module", params=["0.9.0", "0.10.0"])
def release(request, tmp_path_factory):
    return install(tmp_path_factory.mktemp("release"), request.param)


@pytest.fixture
def rack(tmp_path, release):
    with contextlib.ExitStack() as stack:
        yield UpgradingRack(tmp_path, stack, release)


def stored_files(rack, name):
    folder = rack.state_dir(name)
    return {str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_file()}


def json_keys(rack, name):
    """Return the top-level keys of each JSON object that a stopped agent has stored."""
    folder = rack.state_dir(name)
    paths = (path for path in stored_files(rack, name) if path.endswith(".json"))
    documents = {path: json.loads((folder / path).read_text()) for path in paths}
    return {path: set(one) for path, one in documents.items() if isinstance(one, dict)}


def test_every_stored_file_is_read_after_an_upgrade(rack):
    rack.populate()
    until(lambda: set(NEW_FILES) <= stored_files(rack, THREE), "the release's files")
    manual = (REPOSITORY / "docs/state-directory.md").read_text()

    for name in NAMES:
        before = rack.state(name)
        rack.agents[name].end()
        keys = json_keys(rack, name)
        rack.environments[name] = {}
        rack.start(name)

        def is_unchanged(name=name, before=before):
            after = rack.state(name)
            assert after.pop("events") >= before["events"]
            assert after.items() <= before.items()

        eventually(is_unchanged)
        files = stored_files(rack, name)
        assert not [path for path in files if re.search(r"\.(unreadable|damaged)", path)]
        assert not re.search("unreadable|damaged|newer", str(rack.agents[name].events()))
        # An agent writes these only when it stops.
        assert keys.keys() - files <= {"power/meter-readings.json"}
    assert all(f"`{path}`" in manual for path in NEW_FILES)


def test_changed_time_limit_and_script_digest_still_apply(rack, release):
    form(rack, release, ONE)
    running = rack.script(ONE, "sleep 3600", "running", "--gpus=2", "--time=1h")
    rack.run("job", "time", "+1h", running)
    script = rack.folder / "run.sh"
    script.write_text("echo first")
    words = ("job", "submit", "--json", "--gpus=1", "--", "sh", "run.sh")
    waiting = json.loads(rack.run(*words))["id"]
    script.write_text("echo second")

    rack.upgrade(ONE)
    until(lambda: (rack.job(ONE, running).get("time_left_seconds") or 0) > 3600, "the limit")
    rack.run("job", "cancel", running)

    until(lambda: rack.job(ONE, waiting)["state"] == "succeeded", "the waiting job runs")
    assert re.search(r"changed.*run\.sh|run\.sh.*changed", rack.run("job", "show", waiting))


def test_lost_gpu_keeps_the_range_that_the_release_stored(rack, release):
    form(rack, release, ONE, TWO)
    rack.create_budget(shared_ratio=0.9)
    until(lambda: "power/gpu-ranges.json" in stored_files(rack, ONE), "the ranges are stored")
    rack.run("simulated", "fault", "0", "lost")

    rack.upgrade(ONE)

    def counts_the_lost_gpu():
        power = rack.power(ONE)
        assert {finding["kind"] for finding in power["findings"]} >= {"gpu_lost"}
        assert power["gate"]["is_open"]

    eventually(counts_the_lost_gpu)


@pytest.mark.peers
def test_second_feed_stays_in_use_and_protected_after_an_upgrade(tmp_path, release):
    class ReleasedRack(FedRack):
        is_upgraded = False

        def command_environment(self):
            return {} if self.is_upgraded else release.environment

        def start(self, name, **more):
            return super().start(name, **self.command_environment(), **more)

    with contextlib.ExitStack() as stack:
        rack = ReleasedRack(tmp_path, stack)
        assert all(map(release.is_running, rack.agents.values()))
        fallback_watts = rack.fallback()["watts"]
        rack.is_upgraded = True

        for name in NAMES:
            rack.agents[name].end()
            rack.start(name)
        wait_until(rack.is_lifted, seconds=180, why="the second feed is in use")

        assert rack.fallback()["watts"] == fallback_watts
        assert max(rack.lose_feed()) <= rack.usual_seconds + METER_SECONDS
