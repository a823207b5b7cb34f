"""Keeps the logs of finished jobs within their part of the state disk. All calls block."""

import contextlib
import os
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path

from cluster.base import system
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.retention import LOGS_DISK_RATIO, RetentionClock, jobs_to_lose_logs
from esnode.jobs.process.output import NAME, log_files, output_size

DELETED_NOTE = (
    f"esnode: this log was deleted, because the logs of finished jobs took over "
    f"{LOGS_DISK_RATIO:.0%} of the node's state disk. To keep a job's output, use --log FILE.\n"
)
_BLOCK_BYTES = 4096
"""Replacing a smaller log with the note frees nothing."""


class EndedLogs:
    """Measures each finished attempt's log once, and deletes those that exceed the limit."""

    def __init__(self, jobs_folder: Path) -> None:
        self._folder = jobs_folder
        self._measured: dict[JobId, Job] = {}
        """The state in which each job was measured. Only another attempt adds to its log."""
        self._sizes: dict[JobId, int] = {}
        """In bytes, of the logs that are larger than a block."""

    @property
    def has_any(self) -> bool:
        """Whether any log is large enough to count."""
        return bool(self._sizes)

    def measure(self, finished: Iterable[Job]) -> None:
        """Follow a change of the finished jobs."""
        jobs = {job.id: job for job in finished}
        for job in jobs.values():
            if self._measured.get(job.id) is not job:
                self._sizes[job.id] = output_size(self._folder / job.id) if job.attempt else 0
        self._sizes = {
            job: self._sizes[job] for job in jobs if self._sizes.get(job, 0) > _BLOCK_BYTES
        }
        self._measured = jobs

    def delete_excess(self, clock: RetentionClock, is_unchanged: Callable[[Job], bool]) -> None:
        """Replace logs with a note. `is_unchanged` spares a job that was resumed meanwhile."""
        try:
            disk = system.statvfs(str(self._folder))
        except OSError:
            return
        finished = self._measured.values()
        for job in jobs_to_lose_logs(finished, clock, self._sizes, disk.f_blocks * disk.f_frsize):
            if is_unchanged(job):
                with contextlib.suppress(OSError):  # retried at the next pass
                    _replace_with_note(self._folder / job.id)
                    del self._sizes[job.id]

    def delete_expired(self, jobs: Collection[JobId]) -> None:
        """Delete logs that no command can read any more. Their folders go only after a week."""
        for job in jobs:
            self._sizes.pop(job, None)
            with contextlib.suppress(OSError), _keeping_age(self._folder / job):
                for path in log_files(self._folder / job):
                    path.unlink()


def _replace_with_note(folder: Path) -> None:
    with _keeping_age(folder):
        for path in log_files(folder):
            if path.name != NAME:
                path.unlink()
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW | os.O_NONBLOCK
        with open(os.open(folder / NAME, flags, 0o600), "w", encoding="ascii") as file:
            file.write(DELETED_NOTE)


@contextlib.contextmanager
def _keeping_age(folder: Path) -> Iterator[None]:
    """An expired job's folder is deleted by its modification time."""
    before = folder.stat()
    yield
    os.utime(folder, ns=(before.st_atime_ns, before.st_mtime_ns))
