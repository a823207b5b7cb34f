"""A container job does not migrate to an agent of release 0.5.0, which could not stop the
container.
"""

from contextlib import ExitStack

import pytest

from tests.compat.racks import ONE, TWO, UpgradingRack
from tests.compat.release import install
from tests.support.harness.agents import run_esnode

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_container_job_keeps_running_when_the_destination_is_0_5_0(tmp_path, tmp_path_factory):
    release = install(tmp_path_factory.mktemp("release"), "0.5.0")
    client = tmp_path / "docker"
    client.write_text('#!/bin/sh\n[ "$1" != run ] || exec sleep 3600\n')
    client.chmod(0o755)
    with ExitStack() as stack:
        rack = UpgradingRack(tmp_path, stack, release)
        rack.environments[ONE] = {}
        rack.form()
        rack.run("job", "submit", "--preemptible", "--", str(client), "run", "image")
        (job,) = rack.agents[ONE].get("/v1/jobs").json()["jobs"]
        rack.wait_for(job["id"], ONE)

        state = f"--state-dir={rack.state_dir(ONE)}"
        done = run_esnode(tmp_path, state, "job", "migrate", "docker", "--to", TWO)

        assert done.returncode == 1
        assert "needs an upgrade to stop a container" in done.stderr
        assert "needs an upgrade" in rack.run("migrate", "docker", "--dry-run", "--json")
        after = rack.job(ONE, job["id"])
        assert (after["state"], after["attempt"]) == ("running", 1)
