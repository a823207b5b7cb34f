"""A rack that was built and used with the released version is upgraded node by node."""

import json
from contextlib import ExitStack

import pytest

from tests.support.harness.agents import run_esnode, wait_until
from tests.support.harness.migration_racks import MovingRack
from tests.support.harness.power_racks import NAMES

pytestmark = pytest.mark.process
ONE, TWO, THREE = NAMES
FLAGS = ("--control-thermal=enforce", "--control-settle=1s", "--jobs-to-peers=false")
JOB_FIELDS = ("name", "epoch", "state", "result", "exit_code", "main_pid", "gpus", "submitted_at")


class UpgradingRack(MovingRack):
    """Each node runs the released agent and CLI until it is upgraded."""

    def __init__(self, folder, stack, release):
        super().__init__(folder, stack, FLAGS)
        self.environments = dict.fromkeys(NAMES, release.environment)

    def start(self, name):
        return super().start(name, within=(), **self.environments[name])

    def run(self, *words, on=ONE):
        words = (f"--state-dir={self.state_dir(on)}", *words)
        done = run_esnode(self.folder, *words, timeout_seconds=90, **self.environments[on])
        assert done.returncode == 0, (words, done.stdout, done.stderr)
        return done.stdout

    def upgrade(self, name):
        self.agents[name].end()
        self.environments[name] = {}
        self.start(name)

    def script(self, name, script, state, *flags):
        words = ("job", "submit", "--json", *flags, "--", "sh", "-c", script)
        job = json.loads(self.run(*words, on=name))["id"]
        wait_until(lambda: self.job(name, job)["state"] == state, seconds=60, why=state)
        return job

    def migrate(self, job, source, target):
        runs = len(self.judge())
        eventually(lambda: self.run("migrate", job, "--to", target, "--dry-run", on=source))
        self.run("migrate", job, "--to", target, on=source)
        self.wait_for(job, target)
        self.wait_for_runs(runs + 1)

    def state(self, name):
        """Everything that an upgrade of this node must preserve."""

        def get(path):
            answer = self.agents[name].get(path)
            assert answer.status == 200, answer.text
            return answer.json()

        control = get("/v1/control/rules")
        return {
            "node": get("/v1/cluster")["asked"],
            "records": [record["payload"] for record in get("/v1/cluster/operator-log")["records"]],
            "budget": [(c["budget_watts"], c["epoch"]) for c in get("/v1/power")["currencies"]],
            "jobs": {job["id"]: [job[f] for f in JOB_FIELDS] for job in get("/v1/jobs")["jobs"]},
            "events": {event["id"] for event in get("/v1/events")["events"]},
            "pauses": [feature["pause"] for feature in control["features"] if feature["pause"]],
            "thermal": [(held["gpu"], held["before_watts"]) for held in control["held_limits"]],
        }


def eventually(check):
    """Repeat `check` until its assertions hold; after a minute, let it fail."""

    def passes():
        try:
            check()
        except AssertionError:
            return False
        return True

    try:
        wait_until(passes, seconds=60, why="the check passes")
    except AssertionError:
        check()


def upgrade_and_compare(rack, name, release):
    assert release.is_running(rack.agents[name])
    before = rack.state(name)
    audits = {path: path.read_bytes() for path in rack.state_dir(name).glob("*/audit*.jsonl")}
    assert len(audits) == 2  # power and control

    rack.upgrade(name)

    def is_restored():
        assert rack.state(name) == before
        assert all(rack.sees_all(node) and rack.grade(node) in ("A", "B") for node in NAMES)

    assert not release.is_running(rack.agents[name])
    eventually(is_restored)
    assert all(path.read_bytes().startswith(content) for path, content in audits.items())
    rack.run("audit", "verify", on=name)


def test_a_rolling_upgrade_loses_nothing(tmp_path, release):
    with ExitStack() as stack:
        rack = UpgradingRack(tmp_path, stack, release)
        rack.form()
        rack.found()
        for name in NAMES:
            rack.run("control", "pause", "sharing", "--reason", "upgrade", on=name)
        finished = rack.script(ONE, "echo all done", "succeeded")
        rack.script(TWO, "exit 3", "failed")
        running = rack.script(THREE, "sleep 3600", "running", "--gpus=2")
        queued = rack.script(THREE, "true", "queued", "--gpus=1")
        rack.run("simulated", "heat", "0", "--cooling-ratio", "0.1", on=THREE)
        rack.run("simulated", "fault", "0", "xid", "13", on=THREE)
        counter = rack.submit(TWO)
        rack.wait_for_runs(1)
        rack.migrate(counter, TWO, ONE)
        wait_until(lambda: all(rack.state(THREE).values()), seconds=90, why="events and a hot GPU")

        upgrade_and_compare(rack, ONE, release)
        rack.migrate(counter, ONE, TWO)  # new agent with an old supervisor, to an old agent
        rack.migrate(counter, TWO, ONE)
        upgrade_and_compare(rack, TWO, release)
        upgrade_and_compare(rack, THREE, release)

        assert "all done" in rack.run("job", "logs", finished)
        rack.run("job", "stop", running, on=THREE)
        wait_until(lambda: rack.job(THREE, queued)["state"] == "succeeded", seconds=60, why="queue")
        assert [epoch for epoch, _ in rack.judge()] == [1, 2, 3, 4]
        steps = [line.split()[1] for line in rack.output.read_text().splitlines()]
        assert steps.count("1") == 1, "the counter restarted from the beginning"
        assert rack.verdict().over == 0
