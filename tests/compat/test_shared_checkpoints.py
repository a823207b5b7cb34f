"""A job whose checkpoint is on shared storage migrates to and from an agent of release 0.5.0."""

from contextlib import ExitStack

import pytest

from tests.compat.racks import ONE, TWO, UpgradingRack, eventually
from tests.compat.release import install
from tests.support.harness.agents import wait_until

pytestmark = pytest.mark.process


@pytest.mark.slow
def test_shared_checkpoint_migrates_to_and_from_0_5_0(tmp_path, tmp_path_factory):
    release = install(tmp_path_factory.mktemp("release"), "0.5.0")
    shared = tmp_path / "shared"
    shared.mkdir()

    def expect_refusal(job, text):
        def check():
            assert text in rack.run("migrate", job, "--to", TWO, "--dry-run", "--json")

        eventually(check)

    with ExitStack() as stack:
        rack = UpgradingRack(tmp_path, stack, release)
        rack.environments[ONE] = {}
        rack.form()
        spec = f"workdir: {shared}\ncheckpoint: {{class: app, ready: saved, shared: true}}\n"
        job = rack.submit(ONE, spec)
        wait_until(rack.output.exists, seconds=60, why="the job writes")
        (shared / "link").symlink_to(tmp_path)
        expect_refusal(job, "or upgrade the destination's agent")
        (shared / "link").unlink()

        rack.migrate(job, ONE, TWO)
        rack.migrate(job, TWO, ONE)
        assert [epoch for epoch, _ in rack.judge()] == [1, 2, 3]

        absolute = rack.script(ONE, "sleep 3600", "running", f"--checkpoint={shared}")
        expect_refusal(absolute, "needs an upgrade for an absolute checkpoint.path")
        rack.agents[ONE].end()
        rack.environments[ONE] = release.environment
        rack.start(ONE)
        rack.wait_for(absolute, ONE)  # the journal is readable after a rollback
