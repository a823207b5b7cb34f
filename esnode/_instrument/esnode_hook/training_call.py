"""Saves and resumes one `train()` or `fit()` call, independently of the framework."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, NamedTuple

from . import checkpoint_files
from .call_matching import claim_record
from .messages import describe, log
from .responder import Responder, SaveFailed

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from .resume_record import ResumeRecord


class Plan(NamedTuple):
    """How a call starts. The first rank decides."""

    folder: str = ""
    """The call's folder, relative to the checkpoint folder."""
    has_run_before: bool = False
    checkpoint: str | None = None
    saved_at_unix_seconds: float | None = None
    is_finished: bool = False
    """The checkpoint is the end of training, so the call only has to load it."""
    result: Any = None


class TrainingCall:
    """Every method is called on all ranks, and none raises an error into the script.

    `write` saves the framework's checkpoint below a folder, and returns its path. If
    `visible_folder` lies in the checkpoint folder, a complete checkpoint is moved there.
    """

    def __init__(
        self,
        responder: Responder,
        write: Callable[[Path], Path],
        visible_folder: Path | None = None,
    ) -> None:
        self.responder = responder
        self.plan = Plan()
        self.has_unsaved_work = False
        self._write = write
        self._visible_folder = visible_folder
        self._top = responder.settings.checkpoint_folder
        self._record: ResumeRecord | None = None

    @property
    def resume_path(self) -> Path | None:
        """The checkpoint to resume from; None if this call has none."""
        return None if self.plan.checkpoint is None else self._top / self.plan.checkpoint

    def prepare(self, identity: tuple[str, str]) -> None:
        """Find the call's checkpoint."""
        ranks = self.responder.ranks
        with self.responder.guard():
            decision = ranks.gather(self._decide(identity) if ranks.is_first else "")[0]
            if isinstance(decision, str):
                self.responder.stand_aside(decision)
            elif all(ranks.gather((self._top / decision.folder).is_dir())):
                self.plan = decision
            else:
                self.responder.stand_aside(f"{self._top} is not shared by all ranks")

    def start(self, step: int, *, has_resumed: bool) -> None:
        """Report the step at which the framework starts."""
        if not self.responder.is_active:
            return
        with self.responder.guard():
            self.responder.start(
                step, has_resumed=has_resumed, saved_at_unix_seconds=self.plan.saved_at_unix_seconds
            )

    def between_steps(self, step: int) -> None:
        """Answer a request, if there is one. May end the process."""
        if not self.responder.is_active:
            return
        with self.responder.guard():
            self.responder.poll(step, lambda: self._save(step))

    def script_saved(self, path: Path, step: int) -> None:
        """Record a checkpoint that the script's own settings caused."""
        if not self.responder.is_active:
            return
        with self.responder.guard():
            self.responder.ranks.gather(None)  # every rank has written its files
            try:
                self._on_first_rank(lambda record: record.add(path, step, is_own=False))
            except SaveFailed:
                return
            if checkpoint_files.relative_to(path, self._top) is not None:
                self.has_unsaved_work = False
                self.responder.report_saved(step)

    def finish(self, step: int, *, is_finished: bool, result: Any = None) -> None:
        """Save the end of training, so that a later attempt need not train again.

        `is_finished` is false if training stopped early, for a reason that may be temporary.
        """
        if not self.responder.is_active:
            return

        def mark(record: ResumeRecord) -> None:
            record.call.returned_in = self.responder.settings.run
            record.call.is_finished = is_finished and not self.has_unsaved_work
            record.call.result = result
            record.store()

        with self.responder.guard():
            try:
                try:
                    self._save(step)
                finally:
                    self._on_first_rank(mark)
            except SaveFailed as error:
                self.responder.report_failed_save(step, error)
                return
            self.responder.report_saved(step)
            self.responder.answer(step, lambda: None)

    def _decide(self, identity: tuple[str, str]) -> Plan | str:
        """Return the plan, or the reason why there is none."""
        try:
            record, has_run_before = claim_record(self.responder.settings, *identity)
            checkpoint = record.newest_intact()
        except Exception as error:
            return f"cannot use the checkpoint folder: {describe(error)}"
        self._record = record
        plan = Plan(str(record.folder.relative_to(self._top)), has_run_before)
        recorded = record.call.checkpoints
        if recorded and checkpoint is not recorded[0]:
            log(f"the checkpoint {self._top / recorded[0].path} is missing or has changed")
        if checkpoint is None:
            return plan
        return plan._replace(
            checkpoint=checkpoint.path,
            saved_at_unix_seconds=checkpoint.saved_at_unix_seconds,
            is_finished=record.call.is_finished and checkpoint is recorded[0],
            result=record.call.result,
        )

    def _save(self, step: int) -> None:
        if not self.has_unsaved_work:
            return
        # A new folder: the previous checkpoint stays intact until this one is recorded.
        name = self.responder.ranks.gather(f"save-{step}-{os.urandom(4).hex()}")[0]
        folder = self._top / self.plan.folder / name
        written: list[Path] = []
        try:
            self.responder.on_all_ranks(lambda: written.append(self._write(folder)))
            self._on_first_rank(lambda record: self._commit(record, written[0], step))
        except SaveFailed:
            if self.responder.ranks.is_first:
                checkpoint_files.remove(folder)
            raise
        self.has_unsaved_work = False

    def _commit(self, record: ResumeRecord, path: Path, step: int) -> None:
        checkpoint_files.flush(path)
        visible = self._visible_folder
        if visible is not None and checkpoint_files.relative_to(visible, self._top) is not None:
            target = visible / path.name
            if not os.path.lexists(target):
                visible.mkdir(parents=True, exist_ok=True)
                path = path.rename(target)
        record.add(path, step, is_own=True)

    def _on_first_rank(self, action: Callable[[ResumeRecord], None]) -> None:
        record = self._record
        self.responder.on_all_ranks(lambda: None if record is None else action(record))
