"""Decides, for all ranks of one training call, what to do with the state beside the model.

`changed_state` saves and restores that state in one rank. How much depends on it varies:

- Usually training changes weights, and the framework's checkpoint holds most of its work. State
  that is left out then causes a warning. If the script fails after a restore, the next attempt
  (start of the job) *falls back*: it loads only the framework's checkpoint.
- If no weight has changed, as in a model that collects features and is fitted at the end, that
  state *is the training*. The call then starts over rather than continue without any of it.

Unless their descriptions say otherwise, the methods must be called on all ranks.
"""

from __future__ import annotations

import contextlib
import os
import time
import zipfile
from typing import TYPE_CHECKING, Any, NamedTuple

from . import checkpoint_files, evidence, restore_failure
from .changed_state import ChangedState, Omissions, shortest
from .evidence import listed
from .messages import describe, log
from .reachable_state import WEIGHTS, Slot, walk
from .restore_failure import Failure
from .resume_record import STATE_PREFIX
from .state_file import READ_ERRORS, read_entries
from .volatile import Volatile

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from .responder import Responder

_PATHS_MAX = 100
_KEPT_FOLDER = "not-restored"
_CONSEQUENCE = "the results are wrong if the training depends on that state"


class Coverage(NamedTuple):
    """How much of the training a checkpoint holds. See `changed_state.Omissions` for the paths."""

    is_state_the_training: bool
    left_out: list[str]
    too_large: list[str]

    @property
    def refusal(self) -> str:
        """Why a resume from the checkpoint would lose the training; empty if it would not."""
        if not self.is_state_the_training or not self.left_out:
            return ""
        large = [path for path in self.left_out if path in self.too_large]
        cause = "the hook's size limit leaves out" if large else "the checkpoint does not hold"
        return (
            "no weight has changed, so the training's progress is in its other state, and "
            f"{cause} {listed(large or self.left_out)}"
        )


class CallState:
    """The state of one call. Create this before the framework loads a checkpoint."""

    def __init__(
        self, responder: Responder, subject: Callable[[], evidence.Subject], folder: Path
    ) -> None:
        self._responder = responder
        self._subject = subject
        self._folder = folder
        self.changes = ChangedState(self.walk)
        self.forget_checkpoint()

    def forget_checkpoint(self) -> None:
        """Train from the start."""
        self.has_trained_weights = False
        """A weight is known to have changed, in this attempt or before its checkpoint."""
        self.is_restore_due = False
        self._name: str | None = None
        self._resumed = Coverage(False, [], [])
        self._failure: Failure | None = None
        self._is_falling_back = False
        self._unreadable: list[str] = []

    def walk(self) -> dict[str, Slot]:
        """List this rank's slots."""
        subject = self._subject()
        return walk(evidence.state_roots(subject), Volatile(time.time(), [subject.folder]))

    def plan_resume(self, name: str | None, coverage: dict[str, Any] | None) -> str:
        """Prepare to resume from a checkpoint, or return why the call must start over.

        Only the first rank's `coverage` counts.
        """
        gather = self._responder.ranks.gather
        self._name = name
        self.is_restore_due = name is not None
        coverage = gather(coverage)[0]
        if coverage is not None:
            self._resumed = Coverage(*map(coverage.__getitem__, Coverage._fields))
        if name is not None and (coverage is None or self._resumed.is_state_the_training):
            self._assess_file(name, is_older=coverage is None)
        self.has_trained_weights = not self._resumed.is_state_the_training
        if self._resumed.refusal or name is None:
            return self._resumed.refusal

        fields = gather(restore_failure.read(self._failure_file(name)))[0]
        failure = self._failure = None if fields is None else Failure(*fields)
        if failure is None:
            return ""
        if self._resumed.is_state_the_training:
            reason = f"it failed twice with {failure.error} after the hook had restored"
            return f"{reason} {listed(failure.restored)}" if failure.is_repeated else ""
        self._is_falling_back = failure.is_suspect
        return ""

    def _assess_file(self, name: str, *, is_older: bool) -> None:
        """Check that the file is readable, and work out what an older hook has not recorded."""
        is_training, left_out = self._resumed.is_state_the_training, self._resumed.left_out
        try:
            if is_older:
                sources = self._subject().sources
                is_training, left_out = self.changes.assess_older_file(
                    self._file(name), sources=sources
                )
            else:
                self.saved_weights()
        except READ_ERRORS as error:
            left_out = [_unreadable(error)]
        # The other ranks may start with weights of their own, which the first rank's replace.
        is_training = self._responder.ranks.gather(is_training)[0]
        self._resumed = self._resumed._replace(
            is_state_the_training=is_training, left_out=self._of_all_ranks(left_out)
        )

    def saved_weights(self) -> dict[str, str] | None:
        """Return the digests of this rank's weights that had changed at the save, by path."""
        if self._name is None:
            return None
        with zipfile.ZipFile(self._file(self._name)) as archive:
            entries = read_entries(archive)
        return {path: entry.digest for path, entry in entries.items() if entry.kind == WEIGHTS}

    def restore(self, recreate: Callable[[set[str]], bool] | None) -> str:
        """Restore the checkpoint's state, and return why training must not continue, if so."""
        name, self.is_restore_due = str(self._name), False
        if self._is_falling_back:
            self._keep_file(name)
            return ""
        self._restore_file(name)
        if recreate is not None:
            missing = self._responder.ranks.gather(self.changes.missing_names())
            if recreate(set().union(*missing)):
                self._restore_file(name)
        if not self._resumed.is_state_the_training:
            return ""
        left_out = self._of_all_ranks(self._unreadable + self.changes.not_restored)
        return Coverage(True, left_out, []).refusal

    def _restore_file(self, name: str) -> None:
        try:
            self.changes.restore(self._file(name), sources=self._subject().sources)
        except READ_ERRORS as error:
            self._unreadable = [_unreadable(error)]

    def _keep_file(self, name: str) -> None:
        """Keep the state that a fallback drops, which the next save would remove."""
        file = self._file(name)
        kept = self._folder / _KEPT_FOLDER / file.name
        with contextlib.suppress(OSError):
            checkpoint_files.carry_over(file, kept)
            if self._responder.ranks.is_first:
                log(
                    "loading only the framework's checkpoint; until the job succeeds, the other "
                    f"state is kept in {kept}"
                )

    def note_error(self, error: Exception, *, is_first_step: bool) -> None:
        """Note an error of training for the next attempt. Any single rank may call this."""
        if self._name is None or restore_failure.is_caused_by_machine(error):
            return
        status, path = self._responder.status, self._failure_file(self._name)
        restored = shortest(self.changes.overwritten)[:_PATHS_MAX]
        kind = type(error).__name__
        failure = Failure(status.step or 0, kind, restored, is_first_step)
        if self._is_falling_back and failure.equals(self._failure):
            restore_failure.write(path, None)  # the restored state was not the cause
        if not restored:
            return
        failure = failure._replace(is_repeated=failure.equals(self._failure))
        restore_failure.write(path, failure)
        if not failure.is_suspect:
            return
        action = "loads only the framework's checkpoint"
        if self._resumed.is_state_the_training:
            action = "starts over" if failure.is_repeated else "restores the same state once more"
        when = "in its first step" if is_first_step else "twice at the same step"
        report = status.warn if self._responder.ranks.is_first else log
        report(
            f"a resumed training raised {kind} {when}, so the next attempt {action}; "
            f"resume the job unless it restarts by itself; the hook had restored {listed(restored)}"
        )

    def losses(self, *, has_none: bool) -> list[str]:
        """Return why the resume may not be exact. Call this after the first step.

        `has_none` says that an older hook has saved the checkpoint without any state.
        """
        if self._is_falling_back and self._failure is not None:
            names, error = listed(self._failure.restored), self._failure.error
            return [
                f"the hook dropped {names}, because restoring it led to {error}; {_CONSEQUENCE}"
            ]
        # A resume reads the data up to its position again, and the next batch checks that.
        lost = self._unreadable + self.changes.lost(replayed=self._subject().sources)
        lost += self.changes.beside_model() if has_none else []
        slots = self.walk() if lost else {}
        weights = [path for path in lost if path in slots and slots[path].kind == WEIGHTS]
        weight_names = listed(self._of_all_ranks(weights))
        others = self._of_all_ranks([path for path in lost if path not in weights])
        large = [path for path in others if path in self._resumed.too_large]
        reasons = []
        if weight_names:
            reasons.append(
                "the loaded weights differ from the trained ones; unless the script rounds them "
                f"when it saves, check that it saves and loads {weight_names}"
            )
        if names := listed(large):
            reasons.append(f"the hook's size limit left out {names}; {_CONSEQUENCE}")
        if names := listed([path for path in others if path not in large]):
            reasons.append(f"the checkpoint does not hold {names}; {_CONSEQUENCE}")
        return reasons

    def write(self, step: int, *, is_own: bool) -> str:
        """Store each rank's changed state, and return the start of the files' names."""
        self._check_weights()
        name: str = self._responder.ranks.gather(f"{STATE_PREFIX}{step}-{os.urandom(4).hex()}")[0]
        # After the script's own save, a resume reads one more batch before it can restore.
        only_compared = () if is_own else self._subject().sources

        def write() -> None:
            self.changes.write(self._file(name), only_compared=only_compared)
            checkpoint_files.flush(self._file(name))

        self._responder.on_all_ranks(write)
        return name

    def survey(self, *, reads_ahead: bool) -> tuple[list[str], Coverage]:
        """Return the paths that a resume would lose or cannot check, and what a save covers."""
        self._check_weights()
        sources = self._subject().sources
        found = self.changes.omissions(
            only_compared=sources if reads_ahead else (), sources=sources
        )
        return self._of_all_ranks(found.unrestorable), self._coverage_of(found)

    def coverage(self) -> Coverage:
        """Return what a save covers."""
        self._check_weights()
        return self._coverage_of(self.changes.omissions(sources=self._subject().sources))

    def _coverage_of(self, found: Omissions) -> Coverage:
        left_out, too_large = map(self._of_all_ranks, (found.left_out, found.too_large))
        return Coverage(not self.has_trained_weights, left_out, too_large)

    def coverage_without_file(self) -> Coverage:
        """Return what a checkpoint of the framework alone covers."""
        self._check_weights()
        if self.has_trained_weights:
            return Coverage(False, [], [])
        left_out = self.changes.left_out_by_framework(sources=self._subject().sources)
        return Coverage(True, self._of_all_ranks(left_out), [])

    def _check_weights(self) -> None:
        if not self.has_trained_weights:
            has_changed = self.changes.has_changed_weights()
            self.has_trained_weights = any(self._responder.ranks.gather(has_changed))
        self.changes.is_the_training = not self.has_trained_weights

    def _of_all_ranks(self, paths: list[str]) -> list[str]:
        found = self._responder.ranks.gather(paths[:_PATHS_MAX])
        return sorted({path for rank in found for path in rank})

    def _file(self, name: str) -> Path:
        return self._folder / f"{name}.{self._responder.ranks.rank}.zip"

    def _failure_file(self, name: str) -> Path:
        return self._folder / f"{name}.failure.json"


def _unreadable(error: Exception) -> str:
    return f"its state beside the model ({describe(error)})"
