"""The cluster's job queue works beside an agent of 0.7.0, and after a rollback to that release."""

import contextlib
import json

import pytest

from tests.compat.racks import ONE, THREE, TWO, UpgradingRack
from tests.compat.release import install
from tests.support.harness.agents import eventually

pytestmark = [pytest.mark.process, pytest.mark.slow]


class SendingRack(UpgradingRack):
    def flags_of(self, name):
        return (*super().flags_of(name), "--jobs-to-peers=true")


def test_older_agent_gives_and_takes_jobs_and_reads_a_changed_priority(tmp_path, tmp_path_factory):
    release = install(tmp_path_factory.mktemp("release"), "0.7.0")
    with contextlib.ExitStack() as stack:
        rack = SendingRack(tmp_path, stack, release)
        rack.environments |= {ONE: {}, TWO: {}}
        rack.form()
        rack.run("job", "limits", "--priority", "6")

        def submit(node, name):
            words = ("job", "submit", "--json", "--gpus=2", "--name", name, "--", "sleep", "3600")
            return json.loads(rack.run(*words, on=node))["id"]

        def has_states(node, **expected):
            rows = json.loads(rack.run("jobs", "--json", on=node))["jobs"]
            assert {row["name"]: row["state"] for row in rows} == expected

        jobs = {name: submit(ONE, name) for name in "abcd"}
        eventually(lambda: has_states(THREE, a="running", b="running", c="running", d="queued"))
        rack.run("job", "priority", "6", "d")
        rack.agents[ONE].end()
        rack.environments[ONE] = release.environment
        rack.start(ONE)

        # The older agent on ONE finds the GPUs that the newer one frees.
        (on_two,) = [name for name, job in jobs.items() if rack.running_at(job) == [TWO]]
        rack.run("job", "cancel", on_two, on=TWO)
        eventually(lambda: has_states(TWO, **dict.fromkeys(jobs.keys() - {on_two}, "running")))
