"""Builds jobs, and the backups of their records that peers keep in case the job's node dies."""

import msgspec

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from esnode.jobs.cluster.recovery.backups import JobBackup, backup_of
from esnode.jobs.migration.job_wire import encode_job
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.records import Result
from esnode.jobs.model.spec import JobSpec
from esnode.model.job_states import Phase

JOB = JobId("0" * 26)
OWNER, HOLDER, OTHER = (NodeId(bytes([number]) * 16) for number in (1, 2, 3))
SPEC = JobSpec(name="train", command=("secret-command",), checkpoint="app")


def job(spec: JobSpec = SPEC, **changes: object) -> Job:
    """Return a queued job that has never moved to another node."""
    owner = Owner(uid=1000, gid=1000, user="ml")
    queued = Job(id=JOB, epoch=1, came_epoch=1, phase=Phase.QUEUED, spec=spec, owner=owner)
    return replace(queued, **changes)


def stopped(spec: JobSpec = SPEC, **changes: object) -> Job:
    """Return a job that its user stopped during its first attempt."""
    ended = job(spec, phase=Phase.ENDED, result=Result.STOPPED, attempt=1, reason="asked to stop")
    return replace(ended, **changes)


def backup(of: Job | None = None, **changes: object) -> JobBackup:
    """Return the backup of a job that the node `OWNER` runs, as its peers would store it."""
    of = of or job()
    return msgspec.structs.replace(backup_of(of, OWNER.hex(), "n1", encode_job(of, 0.0)), **changes)
