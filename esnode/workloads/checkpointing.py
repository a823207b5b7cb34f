"""Requests a checkpoint from a job's processes and finds out whether one was written.

A request is persisted before the signal is sent. An exit that follows is therefore attributed to
the signal even if the agent restarts in between. The job's files are inspected, never changed.
Every call blocks.
"""

import contextlib
import os
import re
import signal
import time
from collections import deque
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

import msgspec

from cluster.base.files import CredentialsError, replace_file
from esnode.runtime.clock import unix_seconds
from esnode.workloads import launch, processes
from esnode.workloads.job import Job
from esnode.workloads.outcome import CheckpointOutcome
from esnode.workloads.signal_handlers import JobProcess, flatten, process_tree, recipients

REQUEST_FILE = "checkpoint-request.json"
STARTUP_SECONDS = 5.0
"""A job that has just started gets this long to install its signal handlers."""
LATE_EXIT_SECONDS = 3600.0
"""How long after `checkpoint.timeout` an exit is still attributed to an unanswered signal."""
SCANNED_FILES_MAX = 20_000
_POLL_SECONDS = 0.1
_LOG_FILE = re.compile(r"\.(log|out|err|csv|jsonl|wandb)$|\.tfevents\.")
_PARTIAL_SUFFIXES = (".tmp", ".part", ".partial")
_SKIPPED_FOLDERS = (".git", "__pycache__", "site-packages")

_FileVersion = tuple[int, int, int]
"""Inode, modification time in nanoseconds, size."""


class _Request(msgspec.Struct, frozen=True, kw_only=True):
    """The content of `REQUEST_FILE`."""

    schema: str = "esnode.checkpoint_request/1"
    epoch: int
    attempt: int
    at_unix_seconds: float
    signalled: tuple[tuple[int, int], ...]
    """Pid and start time of each process that was sent the checkpoint signal."""
    handlers_count: int
    """Processes that handle the checkpoint signal or the stop signal."""
    ready_before: _FileVersion | None
    saved_before_unix_seconds: float | None


class Checkpointer:
    """The checkpoint requests of one attempt of a job."""

    def __init__(self, job: Job, folder: Path) -> None:
        assert job.spec is not None
        self._job, self._spec, self._folder = job, job.spec, folder
        workdir = Path(job.spec.workdir or folder / launch.WORK)
        self._ready = workdir / job.spec.checkpoint_ready
        self._data = workdir / job.spec.checkpoint_path
        self._request = self._load()

    def request(self, state: launch.SupervisorState | None) -> None:
        """Send the checkpoint signal to the processes that handle it, if there are any."""
        number = signal.Signals[f"SIG{self._spec.checkpoint_signal}"]
        either = {number, signal.Signals[f"SIG{self._spec.stop_signal}"]}
        while True:
            tree = _tree(state)
            handlers_count = sum(bool(either & process.handled) for process in flatten(tree))
            age_seconds = unix_seconds() - (self._job.started_unix_seconds or 0.0)
            if handlers_count or not tree or not 0 <= age_seconds < STARTUP_SECONDS:
                break
            time.sleep(_POLL_SECONDS)
        targets = tuple((process.pid, process.start_ticks) for process in recipients(tree, number))
        if self._request is not None and self._request.signalled and not targets:
            return  # the job is exiting in response to the previous request
        self._request = _Request(
            epoch=self._job.epoch,
            attempt=self._job.attempt,
            at_unix_seconds=unix_seconds(),
            signalled=targets,
            handlers_count=handlers_count,
            ready_before=_version(self._ready),
            saved_before_unix_seconds=self._last_write(),
        )
        with contextlib.suppress(CredentialsError):  # a full state disk must not prevent a save
            replace_file(self._folder / REQUEST_FILE, msgspec.json.encode(self._request))
        processes.signal_all(targets, number)

    def may_stop(self, state: launch.SupervisorState | None) -> bool:
        """Return whether the stop signal can be sent without interrupting a save."""
        request = self._request
        if request is None:
            return self._ready.exists()
        if self._is_ready(request):
            return True
        if request.signalled:
            return not any(processes.is_alive(*process) for process in request.signalled)
        if state is None:
            return False
        # The job saves on the stop signal or periodically. Let a save in progress finish.
        limit = min(self._spec.stop_grace_seconds, self._spec.checkpoint_timeout_seconds / 2)
        return unix_seconds() - request.at_unix_seconds > limit or not self._is_writing(state)

    def outcome(self, state: launch.SupervisorState) -> CheckpointOutcome | None:
        """Return how an ended attempt responded; None if no checkpoint was requested."""
        request = self._request
        if request is None:
            return None
        ended = state.ended_unix_seconds or unix_seconds()
        written = self._last_write()
        is_ready = self._is_ready(request)
        # Launchers such as torchrun exit with 1 after a clean stop of their workers.
        has_crashed = (
            state.exit_reason == "killed"
            or state.exit_signal in (signal.SIGKILL, signal.SIGSEGV, signal.SIGABRT, signal.SIGBUS)
            or (state.exit_code == 1 and request.handlers_count == 1)
        )
        has_written = bool(request.handlers_count) and written not in (
            None,
            request.saved_before_unix_seconds,
        )
        window_seconds = self._spec.checkpoint_timeout_seconds + LATE_EXIT_SECONDS
        kept_running = ended - request.at_unix_seconds > window_seconds or (
            is_ready and ended - (self.ready_at() or ended) > max(60, self._spec.stop_grace_seconds)
        )
        if written is None or written < (self._job.started_unix_seconds or 0.0):
            unsaved_seconds = None
        else:
            unsaved_seconds = max(0.0, ended - written)
        return CheckpointOutcome(
            caused_exit=bool(request.signalled) and not kept_running,
            is_saved=is_ready or (has_written and not has_crashed),
            is_incomplete=not is_ready and has_written and has_crashed,
            unsaved_seconds=unsaved_seconds,
        )

    def ready_at(self) -> float | None:
        """Return when this attempt last wrote its ready file, in Unix seconds."""
        version = _version(self._ready)
        at = None if version is None else version[1] / 1e9
        return at if at is not None and at >= (self._job.started_unix_seconds or 0.0) else None

    def _load(self) -> _Request | None:
        try:
            request = msgspec.json.decode((self._folder / REQUEST_FILE).read_bytes(), type=_Request)
        except (OSError, msgspec.DecodeError):
            return None
        is_current = (request.epoch, request.attempt) == (self._job.epoch, self._job.attempt)
        return request if is_current else None

    def _is_ready(self, request: _Request) -> bool:
        return _version(self._ready) not in (None, request.ready_before)

    def _last_write(self) -> float | None:
        """Return the modification time of the newest file that may be part of a checkpoint."""
        versions = (
            _version(path)
            for path in islice(_files(self._data), SCANNED_FILES_MAX)
            if not _LOG_FILE.search(path.name) and path.suffix not in _PARTIAL_SUFFIXES
        )
        return max((version[1] / 1e9 for version in versions if version), default=None)

    def _is_writing(self, state: launch.SupervisorState) -> bool:
        import psutil  # imported late: it takes 1 MiB

        folder = os.path.realpath(self._data)
        for process in flatten(_tree(state)):
            with contextlib.suppress(psutil.Error, OSError):
                for file in psutil.Process(process.pid).open_files():
                    is_data = file.mode in ("w", "r+") and not _LOG_FILE.search(file.path)
                    if is_data and file.fd > 2 and Path(file.path).is_relative_to(folder):
                        return True
        return False


def _tree(state: launch.SupervisorState | None) -> tuple[JobProcess, ...]:
    if state is None or not processes.is_alive(state.supervisor.pid, state.supervisor.start_ticks):
        return ()
    return process_tree(state.supervisor.pid)


def _files(top: Path) -> Iterator[Path]:
    """Yield files breadth first, so that a large data set does not hide a checkpoint beside it."""
    folders = deque([top])
    while folders:
        with contextlib.suppress(OSError), os.scandir(folders.popleft()) as entries:
            for entry in entries:
                if not entry.is_dir(follow_symlinks=False):
                    yield Path(entry.path)
                elif entry.name not in _SKIPPED_FOLDERS:
                    folders.append(Path(entry.path))


def _version(path: Path) -> _FileVersion | None:
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns, status.st_size
