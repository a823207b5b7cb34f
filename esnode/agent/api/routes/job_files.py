"""Describes a job's directory, and deletes its private files once it has ended or left."""

import contextlib
import os
from itertools import islice
from pathlib import Path

import trio

from cluster.base.durable import StorageError
from cluster.base.files import is_present
from cluster.base.reserve import reserve_of
from esnode.base.thread_pools import thread_pool
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.checkpoints.cleanup import remove_tree
from esnode.jobs.model.caller import caller_process
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import Result
from esnode.jobs.process import launch, output
from esnode.jobs.process.adapters import AdapterFailed
from esnode.jobs.process.start_records import read_start_record
from esnode.jobs.supervisor.edit_watch import CHANGED_FILE
from esnode.jobs.supervisor.interactive import END_FILE
from esnode.jobs.supervisor.output_record import RECORD_FILE
from esnode.model.documents.jobs import JobDirectory
from esnode.model.job_states import PAST_PHASES

WAIT_SECONDS = 2.0
"""How long a request waits for a deletion, which then continues in the background."""
_NAMES_MAX = 5
_TRASH_BYTES = 128 * 1024
"""Room for the directory through which `remove_tree` deletes."""


class JobFiles:
    """Deletes the files of one job at a time."""

    def __init__(self, workloads: WorkloadManager) -> None:
        self._workloads = workloads
        self._limiter = trio.CapacityLimiter(1)

    async def delete(self, job_id: JobId) -> bool:
        """Return whether the files are gone; if not, call again. Raises `JobRefused`."""
        self._check_ended(job_id)
        # Files that arrived with the job and are still staged would otherwise appear afterwards.
        with contextlib.suppress(AdapterFailed):
            await self._workloads.deps.cluster.restore_checkpoint(self._workloads.find(job_id))
        with trio.move_on_after(WAIT_SECONDS) as waiting:
            await trio.to_thread.run_sync(
                self._delete, job_id, abandon_on_cancel=True, limiter=self._limiter
            )
        if waiting.cancelled_caught:
            return False
        await self._delete_variables(job_id)  # last, because the files may have filled the disk
        return True

    async def _delete_variables(self, job_id: JobId) -> None:
        """Archive a job that has failed or succeeded. A stopped job waits for `job cancel`."""

        def is_due(job: Job) -> bool:
            return job.is_resumable and job.result in (Result.FAILED, Result.SUCCEEDED)

        def archived() -> Job:
            job = self._workloads.find(job_id)  # it may have been resumed meanwhile
            return job.archived() if is_due(job) else job

        if is_due(self._workloads.find(job_id)):
            try:
                await self._workloads.journal.rewrite_with(archived)
            except StorageError as error:
                raise JobRefused(
                    f"The files of job {job_id} are deleted, but not its variables: {error}. Retry."
                ) from None

    async def are_deleted(self, job: Job) -> bool:
        """Whether the job has run on this node, and its directory and logs are deleted since."""
        if job.phase not in PAST_PHASES:
            return False
        with trio.move_on_after(WAIT_SECONDS):  # a job's state must be readable on a hung disk
            return await trio.to_thread.run_sync(
                _are_deleted,
                self._workloads.folder_of(job.id),
                abandon_on_cancel=True,
                limiter=thread_pool(__name__),
            )
        return False

    async def directory(self, job: Job) -> JobDirectory | None:
        """Return where the job ran last on this node, or is to run."""
        if job.spec is None:
            return None
        folder = self._workloads.folder_of(job.id)
        planned = job.spec.workdir or caller_process(dict(job.spec.environment)).directory
        if job.spec.workdir or not job.attempt:
            path = planned or str(folder / launch.WORK)
            return {"path": path, "is_private": not planned, "names": [], "has_more": False}
        with trio.move_on_after(WAIT_SECONDS):
            return await trio.to_thread.run_sync(
                _used_directory,
                folder,
                job,
                planned,
                abandon_on_cancel=True,
                limiter=thread_pool(__name__),
            )
        return None

    async def changed(self, job: Job) -> list[str] | None:
        """Return the files that differed at the job's last start here, or changed after it."""
        if job.spec is None or not caller_process(dict(job.spec.environment)).files:
            return None
        record = self._workloads.folder_of(job.id) / CHANGED_FILE
        with trio.move_on_after(WAIT_SECONDS):
            return await trio.to_thread.run_sync(
                read_start_record, record, abandon_on_cancel=True, limiter=thread_pool(__name__)
            )
        return None

    async def check_resumable(self, job: Job) -> None:
        """Raise `JobRefused` if the job's checkpoint was deleted with its private directory."""
        spec = job.spec
        if not job.is_resumable or spec is None or spec.checkpoint != "app" or spec.workdir:
            return
        if spec.checkpoint_path.startswith("/"):
            return
        if await trio.to_thread.run_sync(_is_work_deleted, self._workloads.folder_of(job.id)):
            raise JobRefused(
                f"The files of job {job.name} ({job.id}) were deleted, including its checkpoint. "
                "To start it over, use `esnode job resume --restart`."
            )

    def _check_ended(self, job_id: JobId) -> None:
        job = self._workloads.find(job_id)
        if job.phase not in PAST_PHASES:
            raise JobRefused(f"job {job.id} is {job.phase}: its files can be deleted once it ends")

    def _delete(self, job_id: JobId) -> None:
        folder = self._workloads.folder_of(job_id)
        try:
            if reserve := reserve_of(folder):
                reserve.make_room(_TRASH_BYTES, 1)
            self._check_ended(job_id)  # it may have been resumed while this call waited
            for path in (*folder.glob(f"{output.NAME}*"), folder / END_FILE, folder / RECORD_FILE):
                path.unlink(missing_ok=True)
            for name in (*launch.USER_FOLDERS, launch.SENT_WORK):
                remove_tree(folder / name)
        except OSError as error:
            raise JobRefused(
                f"Not all files of job {job_id} were deleted: {error.strerror}. Retry, or remove "
                f"{folder} on the job's node."
            ) from None


def _used_directory(folder: Path, job: Job, planned: str | None) -> JobDirectory:
    private = str(folder / launch.WORK)
    path = launch.launched_workdir(folder, job) or planned or private
    names: list[str] = []
    if path == private:
        with contextlib.suppress(OSError), os.scandir(os.fsencode(private)) as entries:
            names = [one.name.decode(errors="replace") for one in islice(entries, _NAMES_MAX + 1)]
    return {
        "path": path,
        "is_private": path == private,
        "names": sorted(names)[:_NAMES_MAX],
        "has_more": len(names) > _NAMES_MAX,
    }


def _are_deleted(folder: Path) -> bool:
    try:
        return _is_work_deleted(folder) and not any(folder.glob(f"{output.NAME}*"))
    except OSError:
        return False


def _is_work_deleted(folder: Path) -> bool:
    """A start creates both the fence file and the private directory."""
    try:
        return is_present(folder / launch.FENCE) and not is_present(folder / launch.WORK)
    except OSError:
        return False
