"""The recovery of expired holds races with Slurm's own scheduling."""

import pytest
from msgspec.structs import replace

from esnode.control.schedulers.model import SchedulerError
from esnode.control.schedulers.slurm.comments import Marker, Phase, with_marker
from esnode.control.schedulers.slurm.records import JobRecord, NodeRecord
from esnode.control.schedulers.slurm.requeue import Requeuer

COMMENT = with_marker("", Marker(Phase.RELEASED, "s1", 0, 100, excluded="s1"))
PEER = NodeRecord(name="s2", state="idle", weight=1, cpus="")


class Slurm:
    """Refuses to change job 1, which has the given state from then on."""

    def __init__(self, state):
        self._state = state
        fields = {"uid": 1, "batch_flag": 1, "requeue": 1, "restarts": 1, "priority": 9}
        self._jobs = {
            job: JobRecord(id=job, number=job, state="PENDING", admin_comment=COMMENT, **fields)
            for job in "12"
        }

    async def rows(self, *_):
        return list(self._jobs.values())

    async def job(self, job_id):
        return self._jobs[job_id]

    async def excluded_nodes(self, _):
        return ["s1"]

    async def update(self, **settings):
        if settings["JobId"] == "1":
            self._jobs["1"] = replace(self._jobs["1"], state=self._state)
            raise SchedulerError("scontrol failed")


async def test_a_job_that_has_just_started_does_not_stop_the_recovery_of_others():
    assert await Requeuer(Slurm("RUNNING"), PEER).recover_expired(200) == ["2"]


async def test_any_other_failure_is_reported():
    with pytest.raises(SchedulerError):
        await Requeuer(Slurm("PENDING"), PEER).recover_expired(200)
