"""The agent's side of the training hook, for one attempt of an instrumented job. Calls block."""

import contextlib
import ctypes
import os
from collections.abc import Iterator
from pathlib import Path

from esnode import _instrument
from esnode.workloads._model.checkpoint_evidence import TrainingProgress
from esnode.workloads._model.job import Job, Owner

HOOK_FOLDER = "hook"
REQUEST_FILE = "hook-request.json"


class TrainingHook:
    """Installs the hook, sends it requests and reads its status."""

    def __init__(self, job: Job, folder: Path, workdir: Path) -> None:
        assert job.spec is not None
        self._job = job
        self._spec = job.spec
        self._folder = folder
        self._checkpoints = workdir / job.spec.checkpoint_path

    def install(self) -> None:
        """Copy the hook where the job's user can read it. Raises `OSError`."""
        _instrument.install(self._folder / HOOK_FOLDER)
        (self._folder / REQUEST_FILE).unlink(missing_ok=True)

    def environment(self) -> dict[str, str]:
        """Return the variables that load the hook."""
        return _instrument.hook_environment(
            hook_folder=self._folder / HOOK_FOLDER,
            checkpoint_folder=str(self._checkpoints) if self._spec.checkpoint == "app" else None,
            job_id=self._job.id,
            attempt=self._job.history.attempts,
            request_file=str(self._folder / REQUEST_FILE),
            python_path=dict(self._spec.environment).get("PYTHONPATH"),
        )

    def request(self, request_id: str, *, then_exit: bool) -> None:
        """Ask for a save at the next step. Raises `OSError`."""
        path = self._folder / REQUEST_FILE
        _instrument.write_request(path, request_id=request_id, then_exit=then_exit)

    def status(self) -> _instrument.HookStatus | None:
        """Return the status that this attempt wrote; None if there is none."""
        status = _instrument.read_status(self._checkpoints, self._job.id)
        if status is None and os.geteuid() == 0 and self._job.owner.uid != 0:
            with _file_access_as(self._job.owner):  # NFS may deny root
                status = _instrument.read_status(self._checkpoints, self._job.id)
        is_current = status is not None and status.attempt == self._job.history.attempts
        return status if is_current else None


def progress_of(status: _instrument.HookStatus | None) -> TrainingProgress | None:
    """Convert the hook's status."""
    if status is None:
        return None
    is_unsupported = status.state == "unsupported"
    return TrainingProgress(
        is_training=status.state == "training",
        problem=(status.reason or "unsupported framework") if is_unsupported else "",
        step=status.step,
        saved_step=status.saved_step,
        resumed_step=status.resumed_step,
    )


@contextlib.contextmanager
def _file_access_as(owner: Owner) -> Iterator[None]:
    """Open files as this user, in the calling thread only. Source: setfsuid(2)."""
    libc = ctypes.CDLL(None)
    gid = libc.setfsgid(owner.gid)
    uid = libc.setfsuid(owner.uid)
    try:
        yield
    finally:
        libc.setfsuid(uid)
        libc.setfsgid(gid)
