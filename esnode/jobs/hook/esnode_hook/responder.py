"""Answers checkpoint requests between the steps of one training run, on all ranks together.

This is part of the training hook, which runs in the user's Python process. esnode asks for a
checkpoint by writing a *request* file, which may also tell the process to exit afterwards. The hook
*answers* by saving, and by writing the request's ID into its status. If the hook fails, it *stands
aside*: it stops answering, and training continues as it would without the hook.
"""

from __future__ import annotations

import contextlib
import os
import time
from typing import TYPE_CHECKING

from . import environment, process_reports, state_folder
from .leaving import leave
from .messages import describe, log
from .ranks import Ranks, RanksLost, connect_ranks, decline
from .request_file import Request, read_request
from .status_file import StatusFile

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from .settings import Settings

_POLL_SECONDS = 0.02


class SaveFailed(Exception):
    """A save failed on at least one rank. Raised on all ranks."""


def report_unsupported(settings: Settings, framework: str, reason: str) -> None:
    """Report that the hook stands aside, for a failure before the ranks were connected."""
    decline()
    ranks = (os.environ.get(name, "0") for name in ("RANK", "LOCAL_RANK", "SLURM_PROCID"))
    if all(rank == "0" for rank in ranks):
        log(f"the training hook stands aside: {reason}")
        status = StatusFile(settings, framework, is_first_rank=True)
        status.update(state="unsupported", reason=reason)


class Responder:
    """Polls the request file, and reports progress in the status file."""

    def __init__(
        self, settings: Settings, framework: str, ranks_count: int, *, is_framework: bool = True
    ) -> None:
        self.settings = settings
        self.ranks: Ranks = connect_ranks(ranks_count)
        self.status = StatusFile(settings, framework, is_first_rank=self.ranks.is_first)
        self.is_active = True
        self.before_exit: Callable[[], None] = lambda: None
        # The ranks of a plain loop first wait for each other when a save is requested.
        self._has_joined = is_framework or ranks_count <= 1
        if is_framework:
            with self.guard():
                self.ranks.join(is_start_collective=True)

    @contextlib.contextmanager
    def guard(self) -> Iterator[None]:
        """Turn an error of the hook into standing aside, so that training continues."""
        try:
            yield
        except RanksLost as error:
            self.stand_aside(str(error))
        except Exception as error:
            self.stand_aside(describe(error))

    def stand_aside(self, reason: str) -> None:
        """Stop answering requests for the rest of this run."""
        if self.is_active:
            log(f"the training hook stands aside: {reason}")
            self._deactivate(state="unsupported", reason=reason)

    def start(
        self,
        step: int,
        *,
        has_resumed: bool,
        saved_at_unix_seconds: float | None,
        sees_end: bool = True,
    ) -> None:
        """Report that training starts, or resumes from a checkpoint of that time, at `step`.

        `sees_end` promises a call of `close`, unless the process is killed while it trains.
        """
        self.status.step = step
        if has_resumed:
            self.status.fields.update(
                resumed_step=step, saved_step=step, saved_at_unix_seconds=saved_at_unix_seconds
            )
            self._log(f"resumed at step {step}")
        elif self.status.fields["saved_step"] is not None:
            self.status.fields["saved_step"] = step  # the end of the previous run was saved
        self.status.update(state="training", is_in_call=sees_end)
        self.status.follow_steps()
        # A shell script may have continued with its next command, although the job is stopping.
        if self._has_joined and any(self.ranks.gather(self._is_job_stopping())):
            self._exit(has_saved=False)

    def poll(self, step: int, save: Callable[[], object]) -> None:
        """Call `save` if the ranks agree that it is requested. May end the process."""
        self.status.step = step
        if self.ranks.vote(has_request=self._new_request() is not None):
            self.answer(step, save)

    def answer(self, step: int, save: Callable[[], object]) -> None:
        """Answer a request that any rank has now. May end the process."""
        if not self._has_joined:
            self.ranks.join(is_start_collective=False)
            self._has_joined = True
        request = self._new_request()
        if not any(self.ranks.gather(request is not None)):
            return
        try:
            self.on_all_ranks(save)
        except SaveFailed as error:
            self.report_failed_save(step, error)
            return
        # During the save, the request may have been withdrawn or replaced.
        current = self._new_request()
        if answered := current or request:
            self.status.fields["answered_request"] = answered.id
        self.status.step = step
        self.status.update(saved_step=step, saved_at_unix_seconds=time.time(), reason=None)
        if self._may_exit(current):
            self._log(f"saved at step {step}; exiting")
            self._exit(has_saved=True)
        self._log(f"saved at step {step}")

    def on_all_ranks(self, action: Callable[[], object]) -> None:
        """Run part of a save, and wait until every rank has.

        Raises:
            SaveFailed: the action failed on some rank.
        """
        failure = None
        try:
            action()
        except SaveFailed:
            raise
        except Exception as error:
            failure = describe(error)
        failures = [failure for failure in self.ranks.gather(failure) if failure is not None]
        if failures:
            raise SaveFailed(failures[0])

    def report_saved(self, step: int) -> None:
        """Report a complete checkpoint that nobody requested."""
        self.status.step = step
        self.status.update(saved_step=step, saved_at_unix_seconds=time.time(), reason=None)

    def report_failed_save(self, step: int, error: SaveFailed) -> None:
        """Answer a request with a failure. The next request is tried again."""
        reason = f"the save at step {step} failed: {error}"
        self._log(reason)
        request = self._new_request()
        self.status.update(reason=reason, failed_request=request and request.id)

    def close(self) -> None:
        """Report that the training call was left, also if by an exception."""
        if self.is_active:
            self._deactivate(state="between", is_in_call=False)
        elif self.status.fields.get("is_in_call"):  # the hook stood aside during the call
            self.status.update(is_in_call=False)

    def _deactivate(self, **fields: object) -> None:
        self.is_active = False
        self.status.close()
        self.status.update(**fields)
        self.ranks.close()

    def _may_exit(self, request: Request | None) -> bool:
        """Wait for the job's other trainings. If one cannot save, the job must keep running."""
        if not any(self.ranks.gather(request is not None and request.then_exit)):
            return False
        may_exit = True
        while request is not None and may_exit:
            reports = process_reports.read_reports(self.settings.report_folder)
            current = self._request()
            may_exit = current is not None and not process_reports.has_failure(reports, request.id)
            if current != request or not process_reports.is_awaited(reports, request.id):
                break
            time.sleep(_POLL_SECONDS)
        return all(self.ranks.gather(may_exit))

    def _is_job_stopping(self) -> bool:
        """Return whether another process of the job has already saved and exited for
        this request.
        """
        request = self._request()
        reports = process_reports.read_reports(self.settings.report_folder)
        return request is not None and any(
            report.state == "exited" and report.fields["answered_request"] == request.id
            for report in reports
        )

    def _exit(self, *, has_saved: bool) -> None:
        with contextlib.suppress(Exception):
            self.before_exit()
        self.status.close()
        self.status.update(state="exited", reason=None, is_in_call=False)
        if self.ranks.is_first and self._is_last_to_save():
            state_folder.put_back(self.settings.checkpoint_folder, self.settings.job_id)
        with contextlib.suppress(Exception):
            self.ranks.gather(None)  # a launcher kills all ranks when the first one exits
        self.ranks.close()
        # No stop signal will come if only the launcher of another host has made the request.
        request = self._request()
        awaits_stop = has_saved and request is not None and request.awaits_stop
        leave(self.settings.request_file if awaits_stop else None)

    def _is_last_to_save(self) -> bool:
        """Return whether no other training of the job still writes to the hook's folder."""
        if os.environ.get(environment.LAUNCHER_FOLDER):
            return False  # other commands of a Slurm job may; `esnode instrument` waits for them
        return not any(
            report.is_alive and report.state == "training" and report.fields.get("is_first_rank")
            for report in process_reports.read_reports(self.settings.report_folder)
        )

    def _request(self) -> Request | None:
        path = self.settings.request_file
        return None if path is None else read_request(path)

    def _new_request(self) -> Request | None:
        """Return the present request, unless this process has already answered it."""
        request = self._request()
        handled = map(self.status.fields.get, ("answered_request", "failed_request"))
        return None if request is None or request.id in handled else request

    def _log(self, text: str) -> None:
        if self.ranks.is_first:
            log(text)
