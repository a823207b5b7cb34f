"""Answers checkpoint requests between the steps of one training run, on all ranks together."""

from __future__ import annotations

import contextlib
import os
import time
from typing import TYPE_CHECKING

from .launcher_link import TrainingLock, mark_exited
from .leaving import leave
from .messages import describe, log
from .ranks import Ranks, join_ranks
from .request_file import Request, read_request
from .status_file import StatusFile

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from .settings import Settings


class SaveFailed(Exception):
    """A save failed on at least one rank. Raised on all ranks."""


def report_unsupported(settings: Settings, framework: str, reason: str) -> None:
    """Say that the hook stands aside, where the ranks are not connected."""
    ranks = (os.environ.get(name, "0") for name in ("RANK", "LOCAL_RANK", "SLURM_PROCID"))
    if all(rank == "0" for rank in ranks):
        log(f"the training hook stands aside: {reason}")
        StatusFile(settings, framework, is_writer=True).update(state="unsupported", reason=reason)


class Responder:
    """Polls the request file, and reports progress in the status file."""

    def __init__(self, settings: Settings, framework: str, ranks_count: int) -> None:
        self.settings = settings
        self.ranks: Ranks = join_ranks(ranks_count)
        self.status = StatusFile(settings, framework, is_writer=self.ranks.is_first)
        self.is_active = True
        self.before_exit: Callable[[], None] = lambda: None
        self._lock = TrainingLock(settings.launcher_folder)
        self._handled_ids: set[str] = set()

    @contextlib.contextmanager
    def guard(self) -> Iterator[None]:
        """Turn an error of the hook into standing aside, so that training continues."""
        try:
            yield
        except Exception as error:
            self.stand_aside(describe(error))

    def stand_aside(self, reason: str) -> None:
        """Stop answering requests for the rest of this run."""
        if self.is_active:
            log(f"the training hook stands aside: {reason}")
            self._deactivate(state="unsupported", reason=reason)

    def start(self, step: int, *, has_resumed: bool, saved_at_unix_seconds: float | None) -> None:
        """Report that training starts, or resumes from a checkpoint of that time, at `step`."""
        self._skip_answered_request()
        self.status.step = step
        if has_resumed:
            self.status.fields.update(
                resumed_step=step, saved_step=step, saved_at_unix_seconds=saved_at_unix_seconds
            )
            self._log(f"resumed at step {step}")
        elif self.status.fields["saved_step"] is not None:
            self.status.fields["saved_step"] = step  # the end of the previous run was saved
        self._lock.acquire()
        self.status.update(state="training")
        self.status.follow_steps()

    def poll(self, step: int, save: Callable[[], object]) -> None:
        """Call `save` if the ranks agree that it is requested. May end the process."""
        self.status.step = step
        if self.ranks.vote(has_request=self._new_request() is not None):
            self.answer(step, save)

    def answer(self, step: int, save: Callable[[], object]) -> None:
        """Answer a request that any rank has now. May end the process."""
        requests = self._gather_requests()
        if not requests:
            return
        try:
            self.on_all_ranks(save)
        except SaveFailed as error:
            self._handled_ids.update(request.id for request in requests)
            self.report_failed_save(step, error)
            return
        self.status.step = step
        self.status.fields.update(saved_step=step, saved_at_unix_seconds=time.time())
        # During the save, the request may have been withdrawn or replaced.
        current = self._gather_requests()
        self._handled_ids.update(request.id for request in (*requests, *current))
        answered = (current or requests)[0].id
        if any(request.then_exit for request in current):
            self._log(f"saved at step {step}; exiting")
            self._exit(answered)
        self._log(f"saved at step {step}")
        self._lock.acquire()
        self.status.update(state="training", reason=None, answered_request=answered)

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
        self.status.update(saved_step=step, saved_at_unix_seconds=time.time())

    def report_failed_save(self, step: int, error: SaveFailed) -> None:
        """Report a failed save. The next request is tried again."""
        reason = f"the save at step {step} failed: {error}"
        self._log(reason)
        self.status.update(state="unsupported", reason=reason)
        self._lock.release()

    def close(self) -> None:
        """Report that training has ended."""
        if self.is_active:
            self._deactivate(state="between")

    def _deactivate(self, **fields: str) -> None:
        self.is_active = False
        self.status.close()
        self.status.update(**fields)
        self._lock.release()
        self.ranks.close()

    def _skip_answered_request(self) -> None:
        """Do not answer a request again that an earlier run of this attempt answered."""
        answered = self.ranks.gather(self.status.fields["answered_request"])[0]
        for request in self._gather_requests():
            if request.id == answered and request.then_exit:
                # A shell script has continued with its next command, but the job is stopping.
                self._exit(answered)
        if answered is not None:
            self._handled_ids.add(answered)

    def _exit(self, answered: str) -> None:
        with contextlib.suppress(Exception):
            self.before_exit()
        self.status.close()
        self.status.update(state="exited", reason=None, answered_request=answered)
        mark_exited(self.settings.launcher_folder)
        with contextlib.suppress(Exception):
            self.ranks.gather(None)  # a launcher kills all ranks when the first one exits
        leave()

    def _new_request(self) -> Request | None:
        path = self.settings.request_file
        request = None if path is None else read_request(path)
        return None if request is None or request.id in self._handled_ids else request

    def _gather_requests(self) -> list[Request]:
        return [request for request in self.ranks.gather(self._new_request()) if request]

    def _log(self, text: str) -> None:
        if self.ranks.is_first:
            log(text)
