"""A rack of real agents, each running either a release or the working tree."""

import json

from tests.support.builders.profiles import ALWAYS, policy
from tests.support.harness.agent.agents import eventually, run_esnode, wait_until
from tests.support.harness.control.policy_agents import write_profile
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.power.power_racks import NAMES

ONE, TWO, THREE = NAMES
FLAGS = ("--control-thermal=enforce", "--control-settle=1s", "--jobs-to-peers=false")
JOB_FIELDS = ("name", "epoch", "state", "result", "exit_code", "main_pid", "gpus", "submitted_at")


class UpgradingRack(MovingRack):
    """A rack in which each node runs the released agent and CLI until it is upgraded."""

    def __init__(self, folder, stack, release):
        self.has_policies = release is None or release.version != "0.1.0"
        """Whether the release has policies, history and the timeline, which came with 0.2.0."""
        self.has_limits = release is None or release.version not in ("0.1.0", "0.2.0")
        """Whether the release has temporary limits, accounting and job backups, from 0.3.0."""
        self.limit = None
        super().__init__(folder, stack, (*FLAGS, f"--enable-local-tsdb={self.has_policies}"))
        self.environments = dict.fromkeys(NAMES, release.environment if release else {})

    def flags_of(self, name):
        return (*super().flags_of(name), f"--local-tsdb-path={self.folder / name}-history")

    def start(self, name):
        return super().start(name, within=(), **self.environments[name])

    def run(self, *words, on=ONE):
        words = (f"--state-dir={self.state_dir(on)}", *words)
        done = run_esnode(self.folder, *words, timeout_seconds=90, **self.environments[on])
        assert done.returncode == 0, (words, done.stdout, done.stderr)
        return done.stdout

    def populate(self):
        """Use every feature that stores data; return the IDs of the jobs."""
        self.form()
        self.create_budget()
        for name in NAMES:
            self.run("control", "pause", "sharing", "--reason", "upgrade", on=name)
        if self.has_policies:
            profile = write_profile(self.folder, policy(ALWAYS, "alert"))
            self.run("apply", "-y", str(profile), "--cluster")
            for name in NAMES:
                self.run("apply", "-y", str(profile), on=name)
        if self.has_limits:
            self.run(
                "power", "limit", "add", "r01", "--reduce=1%", "--for=1h", "--reason=x", "--yes"
            )
            self.limit = self.agents[ONE].get("/v1/power/limits").json()["limits"][0]["id"]
        finished = self.script(ONE, "echo all done", "succeeded")
        self.script(TWO, "exit 3", "failed")
        running = self.script(THREE, "sleep 3600", "running", "--gpus=2")
        queued = self.script(THREE, "true", "queued", "--gpus=1")
        self.run("simulated", "heat", "0", "--cooling-ratio", "0.1", on=THREE)
        self.run("simulated", "fault", "0", "xid", "13", on=THREE)
        counter = self.submit(TWO)
        self.wait_for_runs(1)
        self.migrate(counter, TWO, ONE)
        wait_until(lambda: all(self.state(THREE).values()), seconds=90, why="events and a hot GPU")
        return {"finished": finished, "running": running, "queued": queued, "counter": counter}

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
        runs = len(self.verified_runs())

        def is_eligible():
            # A dry run exits with 0 even while the gate of a restarted target is closed.
            found = self.run("migrate", job, "--to", target, "--dry-run", "--json", on=source)
            reasons = {option["name"]: option["reason"] for option in json.loads(found)["options"]}
            assert reasons.get(target) == "", found

        eventually(is_eligible)
        self.run("migrate", job, "--to", target, on=source)
        self.wait_for(job, target)
        self.wait_for_runs(runs + 1)

    def state(self, name):
        """Return the node's state that an upgrade must preserve."""

        def get(path):
            answer = self.agents[name].get(path)
            assert answer.status == 200, answer.text
            return answer.json()

        control = get("/v1/control/rules")
        stores = {}
        if self.has_policies:
            history = json.loads(self.run("policy", "history", "--json", on=name))
            stores["profiles"] = history["revisions"]
        if self.has_limits:
            limits = get("/v1/power/limits")["limits"]
            stores["limits"] = [(limit["id"], limit["state"]) for limit in limits]
        return stores | {
            "node": get("/v1/cluster")["asked"],
            "records": [record["payload"] for record in get("/v1/cluster/operator-log")["records"]],
            "budget": [(c["budget_watts"], c["epoch"]) for c in get("/v1/power")["currencies"]],
            "jobs": {job["id"]: [job[f] for f in JOB_FIELDS] for job in get("/v1/jobs")["jobs"]},
            "events": {event["id"] for event in get("/v1/events")["events"]},
            "pauses": [feature["pause"] for feature in control["features"] if feature["pause"]],
            "thermal": [(held["gpu"], held["before_watts"]) for held in control["held_limits"]],
        }
