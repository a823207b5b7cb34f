"""Nodes back up their jobs' descriptions on peers, but agents before 0.7.0 do not know stopped
jobs.

Such an agent must never start a stopped job from its backup, and does not count as holding that
backup.
"""

from contextlib import ExitStack

import pytest

from esnode._cluster_jobs.recovery.backups import encode_backup
from tests.compat.racks import ONE, THREE, TWO, UpgradingRack, eventually
from tests.compat.release import install
from tests.support.builders.job_backups import backup, stopped
from tests.support.harness.agents import wait_until

pytestmark = pytest.mark.process

READ_BACKUP = """
import sys
from esnode.migration.backups import decode_backup, recovery_records

stored, _ = decode_backup(bytes.fromhex(sys.argv[1]))
print(stored.is_closed, stored.work, recovery_records(None, stored, 1001, "", 0.0))
"""


@pytest.mark.parametrize("version", ["0.3.0", "0.6.0"])
def test_older_agent_reads_a_stopped_backup_as_the_end_of_the_job(tmp_path, version):
    """A node keeps backups of its peers' job records, and older agents do not know stopped jobs.

    An older agent must read a stopped job's backup as "this job has ended". That holds both when a
    peer sends the backup, and when the agent finds it on disk after a rollback.
    """
    data = encode_backup(backup(stopped()))

    assert install(tmp_path, version).python("-c", READ_BACKUP, data.hex()) == "True b'' []\n"


@pytest.mark.slow
def test_stopped_job_is_unprotected_until_a_peer_is_upgraded(tmp_path, tmp_path_factory):
    with ExitStack() as stack:
        rack = UpgradingRack(tmp_path, stack, install(tmp_path_factory.mktemp("release"), "0.6.0"))
        rack.form()
        shared = tmp_path / "shared"
        shared.mkdir()
        spec = f"workdir: {shared}\ncheckpoint: {{class: app, ready: saved, shared: true}}\n"
        job = rack.submit(THREE, spec)
        rack.wait_for_runs(1)
        rack.run("job", "stop", job, on=THREE)

        rack.upgrade(THREE)
        wait_until(
            lambda: "needs an upgrade" in (rack.job(THREE, job).get("unprotected_reason") or ""),
            seconds=90,
            why="the older peers refuse the backup",
        )
        rack.upgrade(ONE)
        wait_until(lambda: rack.job(THREE, job)["backup_node"] == ONE, seconds=90, why="a backup")
        rack.power_off(THREE)
        outputs = []
        recover = ("cluster", "recover", THREE, "--powered-off", "--yes")
        eventually(lambda: outputs.append(rack.run(*recover)))

        assert "stopped. To resume it from its checkpoint" in " ".join(outputs[-1].split())
        assert (rack.job(ONE, job)["state"], len(rack.judge())) == ("stopped", 1)
        rack.run("job", "resume", job, on=TWO)
        rack.wait_for_runs(2)
        assert len(rack.judge()) == 2
