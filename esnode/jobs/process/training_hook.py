"""The agent's side of the training hook, for one attempt of an instrumented job. Calls block.

The *training hook* is code that esnode loads into a job's Python processes; such a job is
*instrumented*. The hook can save a checkpoint of a training loop that it supports. The two sides
communicate through files in the job's directory: the agent writes a request, and each training
process writes a report of its status. An *attempt* is one start of the job.
"""

import contextlib
import os
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path

from esnode.jobs.hook.esnode_hook import state_folder
from esnode.jobs.hook.esnode_hook.environment import hook_environment
from esnode.jobs.hook.esnode_hook.formats import KILLED_SUFFIX, PLAIN_LOOP
from esnode.jobs.hook.esnode_hook.hash_seed import should_set_hash_seed
from esnode.jobs.hook.esnode_hook.record_fields import has_unfinished_training
from esnode.jobs.hook.esnode_hook.request_file import write_request
from esnode.jobs.hook.installation import install
from esnode.jobs.hook.status import HookStatus, read_reports, read_status, remove_state
from esnode.jobs.model.checkpoint_evidence import TrainingProgress
from esnode.jobs.model.job import Job
from esnode.jobs.process.checkpoint_folder import file_access_as

HOOK_FOLDER = "hook"
REQUEST_FILE = "hook-request.json"
REPORT_FOLDER = "hook-reports"
_VERDICTS = (None, "exact", "approximate", "starts_over")


class TrainingHook:
    """Installs the hook, sends it requests and reads its reports."""

    def __init__(self, job: Job, folder: Path, workdir: Path) -> None:
        assert job.spec is not None
        self._job = job
        self._spec = job.spec
        self._folder = folder
        self._workdir = workdir
        self._checkpoints = workdir / job.spec.checkpoint_path

    def install(self) -> None:
        """Copy the hook where the job's user can read it. Raises `OSError`."""
        install(self._folder / HOOK_FOLDER)
        self.withdraw_request()
        reports = self._folder / REPORT_FOLDER
        shutil.rmtree(reports, ignore_errors=True)
        reports.mkdir(mode=0o700, exist_ok=True)
        if os.geteuid() == 0:
            os.chown(reports, self._job.owner.uid, self._job.owner.gid, follow_symlinks=False)

    def environment(self, last_environment: Mapping[str, str] | None = None) -> dict[str, str]:
        """Return the variables that load the hook. Pass the last attempt's, if they are known."""
        own = dict(self._spec.environment)
        is_resumed = self._spec.checkpoint == "app"
        with file_access_as(self._job.owner):
            sets_hash_seed = is_resumed and should_set_hash_seed(
                self._checkpoints, self._job.id, last_environment
            )
        return hook_environment(
            hook_folder=self._folder / HOOK_FOLDER,
            checkpoint_folder=str(self._checkpoints) if is_resumed else None,
            job_id=self._job.id,
            attempt=self._job.history.attempts,
            request_file=str(self._folder / REQUEST_FILE),
            python_path=own.get("PYTHONPATH"),
            report_folder=str(self._folder / REPORT_FOLDER),
            hash_seed=own.get("PYTHONHASHSEED"),
            sets_hash_seed=sets_hash_seed,
            avoids_links=not self._spec.workdir,
        )

    def request(self, request_id: str, *, then_exit: bool, awaits_stop: bool) -> None:
        """Ask for a save at the next step. Raises `OSError`."""
        path = self._folder / REQUEST_FILE
        write_request(path, request_id=request_id, then_exit=then_exit, awaits_stop=awaits_stop)

    def withdraw_request(self) -> None:
        """Remove the request, so that no process acts on it later. Raises `OSError`."""
        (self._folder / REQUEST_FILE).unlink(missing_ok=True)

    def statuses(self) -> list[HookStatus]:
        """Return the status of each training process of this attempt.

        The hook of 0.6.0, which a job keeps through an upgrade, has one status for all of them.
        """
        found = list(read_reports(self._folder / REPORT_FOLDER).values())
        if not found:
            status = read_status(self._checkpoints, self._job.id)
            if status is None:
                with file_access_as(self._job.owner):
                    status = read_status(self._checkpoints, self._job.id)
            found = [] if status is None else [status]
        return [status for status in found if status.attempt == self._job.history.attempts]

    def training_pids(self) -> set[int]:
        """Return the pid of each process in its training loop, as that process sees it."""
        reports = read_reports(self._folder / REPORT_FOLDER)
        names = (path.stem for path, report in reports.items() if is_in_loop(report))
        return {int(name) for name in names if name.isdecimal()}

    def forget_dead_trainings(self) -> None:
        """Set aside the reports of processes that crashed earlier, whose work no stop loses."""
        reports = read_reports(self._folder / REPORT_FOLDER)
        if any(report.is_alive for report in reports.values()):
            for path, report in reports.items():
                if report.state == "training" and not report.is_alive:
                    with contextlib.suppress(OSError):
                        path.rename(path.with_suffix(KILLED_SUFFIX))

    def has_killed_training(self, since_unix_seconds: float) -> bool:
        """Return whether a process has vanished inside a training call, once the attempt is over.

        A restart of the command repeats the work, so pass the time of its last start.
        """
        folder = self._folder / REPORT_FOLDER
        for path, report in (read_reports(folder) | read_reports(folder, KILLED_SUFFIX)).items():
            with contextlib.suppress(OSError):
                if report.is_in_call and path.lstat().st_mtime >= since_unix_seconds:
                    return True
        return False

    def put_back_state(self) -> None:
        """Move the hook's files into the checkpoint directory, once the attempt has ended."""
        with file_access_as(self._job.owner):
            status = read_status(self._checkpoints, self._job.id)
            # A later attempt may be using the files on another node.
            if status is None or (status.attempt or 0) <= self._job.history.attempts:
                state_folder.put_back(self._checkpoints, self._job.id)

    def has_unfinished_training(self) -> bool:
        """Return whether a training has a checkpoint, and was not seen to end."""
        with file_access_as(self._job.owner):
            return has_unfinished_training(self._checkpoints, self._job.id)

    def remove_state(self) -> None:
        """Remove the hook's checkpoints after the job's success, unless a resume needs them."""
        if not self.has_unfinished_training():
            with file_access_as(self._job.owner):
                remove_state(self._checkpoints, self._job.id)


def is_in_loop(status: HookStatus) -> bool:
    """Return whether a process is in its training loop, where it answers requests."""
    # The hook of 0.6.0 reports a failed save as a problem after a step, and can be asked again.
    has_failed = status.is_alive is None and status.state == "unsupported" and bool(status.step)
    return has_failed or (status.state == "training" and status.is_alive is not False)


def progress_of(statuses: Sequence[HookStatus]) -> TrainingProgress | None:
    """Describe the job by the training that a stop would set back the most."""
    # Only the first rank speaks for a distributed training, if any process is known as such.
    trainings = [status for status in statuses if status.is_first_rank] or statuses
    if not trainings:
        return None
    status = min(trainings, key=_urgency)
    resumed_steps = (other.resumed_step for other in trainings if other.resumed_step is not None)
    is_unsupported = status.state == "unsupported"
    worst = max(trainings, key=lambda other: _VERDICTS.index(other.verdict))
    return TrainingProgress(
        verdict=worst.verdict,
        verdict_reason=worst.verdict_reason or "",
        is_plain_loop=status.framework == PLAIN_LOOP,
        is_training=status.state == "training",
        problem=(status.reason or "unsupported framework") if is_unsupported else "",
        step=status.step,
        saved_step=status.saved_step,
        resumed_step=status.resumed_step or min(resumed_steps, default=None),
        failure="" if is_unsupported else status.reason or "",
        warnings=tuple(dict.fromkeys(text for other in trainings for text in other.warnings)),
    )


def _urgency(status: HookStatus) -> tuple[bool, int, bool, int]:
    """Return a sort key that puts first the process with the most to lose from a stop."""
    order = ("training", "unsupported", "exited", "between")
    is_saved = status.step == status.saved_step
    return not status.is_alive, order.index(status.state), is_saved, status.saved_step or 0
