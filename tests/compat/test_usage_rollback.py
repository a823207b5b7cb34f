"""Usage counts once beside agents of the last release, and through a rollback to that release."""

import json
import signal
import time
from contextlib import ExitStack

import pytest

from esnode.base.clock import unix_seconds
from tests.compat.racks import ONE, THREE, TWO, UpgradingRack
from tests.support.harness.agent.agents import eventually, run_esnode, wait_until
from tests.support.harness.power.power_racks import NAMES

pytestmark = [pytest.mark.process, pytest.mark.slow]

TODAY = int(unix_seconds() // 86_400)
DAYS = [time.strftime("%Y-%m-%d", time.gmtime((TODAY - ago) * 86_400)) for ago in (3, 2, 1)]
PAST = (f"--since={DAYS[0]}", f"--until={DAYS[2]}")
STORE_TWO_DAYS = f"""
import pathlib, sys
from esnode.insights.accounting.store import UsageStore
from esnode.insights.accounting.usage import Bucket, Consumer, Usage
job = Consumer("slurm", sys.argv[2], "train", "ada")
rows = {{Bucket({24 * (TODAY - 3)} + hour, job, "USD"): Usage(3600) for hour in range(48)}}
pathlib.Path(sys.argv[1]).mkdir(mode=0o700, exist_ok=True)
UsageStore(pathlib.Path(sys.argv[1])).add(rows, b'{{"boot_id":"","unix_seconds":0,"marks":{{}}}}')
"""


def hours(rack, by, on):
    words = (f"--state-dir={rack.state_dir(on)}", "report", f"--by={by}", *PAST, "--json")
    done = run_esnode(rack.folder, *words, timeout_seconds=90, **rack.environments[on])
    assert done.returncode == 0, done.stderr
    return {row["name"]: row["gpu_hours"] for row in json.loads(done.stdout)["rows"]}


def expect(rack, expected, *, by="node", on=ONE):
    def check():
        assert hours(rack, by, on) == expected

    eventually(check)


def copied_until(rack, name):
    nodes = rack.agents[ONE].get("/v1/report/copies").json()["nodes"]
    copies = (copy for node in nodes if node["name"] == name for copy in node["copies"])
    return {copy["holder"]: copy["complete_until"] for copy in copies if copy["complete_until"]}


def test_usage_counts_once_during_an_upgrade_and_a_rollback(tmp_path, release):
    each = dict.fromkeys(NAMES, 48)
    with ExitStack() as stack:
        rack = UpgradingRack(tmp_path, stack, release)
        for name in NAMES:
            release.python("-c", STORE_TWO_DAYS, str(rack.state_dir(name)), "1")
        rack.form()
        rack.upgrade(ONE)
        rack.upgrade(TWO)
        wait_until(lambda: copied_until(rack, TWO), seconds=120, why="a copy")
        wait_until(lambda: copied_until(rack, ONE), seconds=120, why="a copy")
        assert copied_until(rack, TWO).keys() == {ONE}
        expect(rack, each)
        expect(rack, each, on=THREE)
        expect(rack, dict.fromkeys(DAYS[:2], 72), by="day")

        # The release opens the file beside the copies, and changes past days in it.
        rack.agents[TWO].end()
        expect(rack, each)
        release.python("-c", STORE_TWO_DAYS, str(rack.state_dir(TWO)), "2")
        each[TWO] = 96
        rack.environments[TWO] = release.environment
        assert release.is_running(rack.start(TWO))
        expect(rack, each)
        expect(rack, each, on=TWO)

        before = copied_until(rack, TWO)
        rack.upgrade(TWO)
        wait_until(lambda: copied_until(rack, TWO) != before, seconds=120, why="a newer copy")
        rack.agents[TWO].end(signal.SIGKILL)
        expect(rack, each)
