"""Names the jobs' folders that do not answer, such as a home on a dead NFS server."""

import os
from collections.abc import Iterator
from pathlib import PurePath

from cluster.base.rows import printable
from cluster.status.conditions import Condition, ConditionKind
from esnode.base.beat import next_snapshot
from esnode.base.user_checks import check_user_files, files_deadline
from esnode.base.user_folders import hung_folders, reach
from esnode.jobs.model.caller import caller_process
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.state import JobTable
from esnode.model.job_states import LIVE_PHASES, Phase

HUNG_SECONDS = 15.0
_POLL_SECONDS = 5.0


async def watch_folders(journal: JobJournal) -> None:
    """Visit the running jobs' folders until cancelled, because nothing else may do so."""
    while True:
        specs = [job.spec for job in journal.table.held(*LIVE_PHASES) if job.spec]
        for folder in sorted({folder for spec in specs for folder in folders_of(spec)}):
            with files_deadline(_POLL_SECONDS):
                await check_user_files(reach, folder)
        await next_snapshot(_POLL_SECONDS)


def folder_conditions() -> Iterator[Condition]:
    """Yield a condition for each folder that any check has long been waiting for."""
    for folder in map(printable, hung_folders(HUNG_SECONDS)):
        message = f"{folder} does not answer; the jobs that use it hang, and cannot move"
        yield Condition.of(ConditionKind.FOLDER_HUNG, message, folder)


def waiting_for_folders(job_table: JobTable) -> dict[JobId, str]:
    """Return the queued jobs that would only hang on their GPUs, with the reason."""
    return {
        job.id: f"{printable(hung)} does not answer"
        for hung in hung_folders(HUNG_SECONDS)
        for job in job_table.held(Phase.QUEUED)
        if job.spec and any(PurePath(path).is_relative_to(hung) for path in folders_of(job.spec))
    }


def folders_of(spec: JobSpec) -> list[str]:
    """Return a job's working and checkpoint folders, unless they are in the state directory."""
    workdir = spec.workdir or caller_process(dict(spec.environment)).directory or ""
    paths = (workdir, os.path.join(workdir, spec.checkpoint_path))
    return [os.path.normpath(path) for path in paths if os.path.isabs(path)]
