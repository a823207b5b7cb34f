"""Examines and cleans the state directories of jobs that have ended or left the node."""

import json
import os
from collections.abc import Iterable
from pathlib import Path

import trio

from esnode.base.thread_pools import thread_pool
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.process.launch import PARSE_ERRORS, USER_FOLDERS
from esnode.model.job_states import Phase

_WAIT_SECONDS = 2.0
_LAUNCH_FILES = "launch-*.json"
"""A job has one for each epoch in which it ran on this node."""


class PrivateFiles:
    """Finds the ended jobs that have files in their private directory, for the job list."""

    def __init__(self, jobs_folder: Path) -> None:
        self._folder = jobs_folder
        self._empty: dict[JobId, int] = {}
        """The attempt after which a job had no files. Only a later attempt can add any."""

    async def of(self, jobs: Iterable[Job]) -> dict[JobId, bool]:
        """Return whether each ended job has files. A job is absent if the disk does not answer."""
        ended = {job.id: job.attempt for job in jobs if job.phase is Phase.ENDED}
        found = {job: False for job, attempt in ended.items() if self._empty.get(job) == attempt}
        if unknown := ended.keys() - found.keys():
            with trio.move_on_after(_WAIT_SECONDS):
                filled = await trio.to_thread.run_sync(
                    jobs_with_files,
                    self._folder,
                    unknown,
                    abandon_on_cancel=True,
                    limiter=thread_pool(__name__),
                )
                found |= {job: job in filled for job in unknown}
        # A job that has not run here may still get the files that it has arrived with.
        self._empty = {job: ended[job] for job in found if ended[job] and not found[job]}
        return found


def jobs_with_files(jobs_folder: Path, jobs: Iterable[JobId]) -> set[JobId]:
    """Return the jobs whose state directory holds something that they wrote. Blocks."""
    return {
        job
        for job in jobs
        if any(has_entries(f"{jobs_folder}/{job}/{name}") for name in USER_FOLDERS)
    }


def has_entries(path: Path | str) -> bool:
    """Whether a directory exists and is not empty. One that cannot be read counts as filled."""
    try:
        with os.scandir(path) as entries:
            return any(entries)
    except FileNotFoundError, NotADirectoryError:
        return False
    except OSError:
        return True


def clear_launch_files(jobs_folder: Path, jobs: Iterable[JobId]) -> set[JobId]:
    """Remove the variables from the jobs' launch files; return the jobs that are done. Blocks."""
    done = set()
    for job in jobs:
        try:
            for path in (jobs_folder / job).glob(_LAUNCH_FILES):
                _clear(path)
        except OSError:
            continue
        done.add(job)
    return done


def _clear(path: Path) -> None:
    """Keep only the working directory, which `job show` reads.

    The file is overwritten in place. That works on a full disk, and keeps the directory's
    modification time, by which the job's logs are deleted.
    """
    with os.fdopen(os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_CLOEXEC), "r+b") as file:
        content = file.read()
        try:
            cleared = json.dumps({"workdir": json.loads(content)["workdir"]}).encode()
        except PARSE_ERRORS:
            cleared = b""
        if cleared != content:
            file.seek(0)
            file.write(cleared)
            file.truncate()
