"""Saves and resumes one `train()` or `fit()` call, independently of the framework.

This is the core of the training hook, which runs in the user's Python process. An *adapter* for
Transformers or Lightning calls `prepare`, `start`, `between_steps` and `finish` as training
proceeds. The terms:

- An *attempt* is one start of the job. A later attempt resumes what an earlier one saved.
- The call's *record* lists its checkpoints. Only the first rank has it: `_record` is None on the
  others, which learn each decision through `ranks.gather(...)[0]`.
- *Evidence* is hashes of the call's code, data and settings, by which its record is recognized.
- The *responder* polls for esnode's save requests. If the hook fails, the responder *stands aside*:
  it switches the hook off, and training continues. `guard()` does that for any exception.
- The *verdict* says how the call continues after a stop: exactly, approximately, or from its start.
- A *caveat* is a reason, known before any stop, why a resumed training may differ from an
  undisturbed one. The resume often turns out exact.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import os
import sys
import time
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from . import (
    best_models,
    checkpoint_files,
    evidence,
    job_notes,
    older_records,
    python_random,
    random_weights,
)
from .call_matching import claim_record, discard_series, is_known_only_by_counter, upgrade_records
from .call_state import CallState, Coverage
from .caveats import Caveats
from .dictionary_order import canonical
from .digest import Digester
from .formats import APPROXIMATE, EXACT, STARTS_OVER
from .messages import describe, log
from .responder import Responder, SaveFailed
from .resume_record import load_records
from .state_file import READ_ERRORS
from .trained_weights import TrainingMissing, WeightCheck
from .volatile import Volatile

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from .resume_record import Checkpoint, ResumeRecord

_PATHS_MAX = 100
_SECOND_VERDICT_STEPS = 16
"""While no weight changes, the verdict is given again after these steps, and at each doubling."""
_FORMAT_ERRORS = (AttributeError, KeyError, ValueError)
"""A loader's errors on a checkpoint of another layout. Other errors may be temporary."""

_places: set[str] = set()
"""The hashes of the places from which this process has made a call."""


class Adapter(Protocol):
    """A framework's side of a call."""

    reads_ahead: bool
    """A resume loads a batch before the hook can restore the state of the data sets."""

    def subject(self) -> evidence.Subject:
        """Return the objects that define the training."""

    def older_identity(self) -> tuple[str, str]:
        """Return the hashes by which esnode 0.6.0 knew the call."""

    def write(self, folder: Path) -> Path:
        """Save a checkpoint in a new folder, and return its path. Called on all ranks."""

    def details(self) -> dict[str, Any]:
        """Return JSON that a resume needs beside the checkpoint. Called on all ranks."""

    def best_checkpoints(self) -> list[str]:
        """Return the checkpoints that the script keeps for their scores, its best one first."""

    def loaders(self) -> list[Any]:
        """Return the training loaders."""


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
    """The return value of the call that had finished."""
    details: Any = None
    """What `Adapter.details` returned when the checkpoint was saved."""
    folders: Any = None
    """Those of the run that this call continues; None for a new run."""
    is_own: bool = False
    """The hook has saved the checkpoint, and not the script."""
    state: str | None = None
    """See `Checkpoint.state`."""


class TrainingCall:
    """One training call. Every method runs on all ranks, and none raises into the script."""

    def __init__(self, responder: Responder, adapter: Adapter) -> None:
        self.responder = responder
        self.plan = Plan()
        self.has_unsaved_work = False
        self.wants_batch = False
        """Whether to pass the next batch to `check_batch`. Only the first rank does."""
        self._adapter = adapter
        self._settings = responder.settings
        self._began_unix_seconds = time.time()
        self._record: ResumeRecord | None = None
        self._resumed: Checkpoint | None = None
        self._older_identity: tuple[str, str] | None = None
        self._resume_warnings: list[str] = []
        """Found while the checkpoint is chosen, and logged when the training starts."""
        self._caveats = Caveats()
        self._refusal = ""
        """Why the call has started over. Only the first rank knows."""
        self._why_unrecognizable = ""
        """Why the next attempt would not find this call's checkpoint."""
        self._first_step = 0
        self._state: CallState | None = None
        self._next_verdict_steps = _SECOND_VERDICT_STEPS
        self._weight_check: WeightCheck | None = None
        self._missing_weights: list[str] = []
        """The trained weights that no loader has loaded, unless the script does so later."""
        self._is_reviewed = False
        self._is_identity_uncertain = False
        """Only a loop's counter says that the checkpoint belongs to this call."""
        self.has_saved = False

    @property
    def resume_path(self) -> Path | None:
        """The checkpoint to resume from; None if this call has none."""
        stored = self.plan.checkpoint
        return None if stored is None else self._settings.present_path(stored)

    @property
    def has_own_checkpoint(self) -> bool:
        """Whether the call resumes from a checkpoint that the hook has saved."""
        return self.plan.is_own

    def stored_path(self, path: str | os.PathLike[str]) -> str:
        """Return a path as a record holds it: the checkpoint folder may move with the job."""
        return self._settings.stored_path(path)

    def present_path(self, stored: str) -> str:
        """Reverse `stored_path`."""
        return str(self._settings.present_path(stored))

    def prepare(self, origin: evidence.Origin) -> None:
        """Find the call's checkpoint."""
        if not self.responder.is_active:
            return
        ranks = self.responder.ranks
        with self.responder.guard():
            self._why_unrecognizable = _why_unrecognizable(origin)
            process_seeds = dict(ranks.gather(origin.process_seed))
            decision = self._decide(origin, process_seeds) if ranks.is_first else ""
            decision = ranks.gather(decision)[0]
            if isinstance(decision, str):
                self.responder.stand_aside(decision)
                return
            plan = Plan(*decision)
            needed = self._settings.present_path(plan.checkpoint or plan.folder)
            if all(ranks.gather(checkpoint_files.appears(needed))):
                self.plan = plan
            else:
                self.responder.stand_aside(f"{needed} is not shared by all ranks")

    def confirm(self, stage: str, values: dict[str, Any], *, can_start_over: bool) -> None:
        """Compare evidence that exists only at a later stage of the framework's start-up."""
        if not self.responder.is_active:
            return
        with self.responder.guard():
            changed = []
            if self._record is not None:
                call = self._record.call
                found = self._digester().of_each("", values)
                earlier = call.later_evidence.get(stage, found) if self._resumed else found
                changed = evidence.differences(found, earlier)
                call.later_evidence[stage] = found
            changed = self.responder.ranks.gather(changed)[0]
            if changed and can_start_over:
                self._restart(f"it differs from the call that saved in {evidence.listed(changed)}")
            elif changed:
                self.inexact(f"the checkpoint replaced this attempt's {evidence.listed(changed)}")

    def confirm_data(self) -> None:
        """Train a finished call again if only a loop's index says that it is this call.

        A script that skips its finished folds may count the others from 0 again. Call this
        once the data sets exist.
        """
        if not self.responder.is_active:
            return
        with self.responder.guard():
            self._is_identity_uncertain = self._is_known_only_by_index()
            has_returned = self._record is not None and self._record.call.is_finished
            if not self.responder.ranks.gather(self._is_identity_uncertain and has_returned)[0]:
                return
            if self._record is not None:
                discard_series(self._settings, self._record)
            self._restart(
                "the hook cannot see its data, so it cannot be told from a call that has "
                "finished; keep the name of each fold or trial in an attribute of its data set"
            )

    def _is_known_only_by_index(self) -> bool:
        """Return whether only a loop's counter ties the resumed checkpoint to this call."""
        if self._record is None or self._resumed is None:
            return False
        call = self._record.call
        is_repeated = call.evidence.is_repeated and not call.evidence.is_sweep
        if not is_repeated and not call.has_script_ended:
            return False
        subject = self._adapter.subject()
        # The next batch checks an interrupted call, but nothing checks a finished one.
        is_visible = evidence.is_data_visible(self._began_unix_seconds, subject) or (
            bool(call.evidence.files) and not call.is_finished
        )
        return is_known_only_by_counter(
            self._settings,
            self._record,
            list(evidence.training_data(subject)),
            is_data_visible=is_visible,
        )

    def keep_folders(self, folders: dict[str, Any]) -> None:
        """Record where the run writes, so that the next attempt can continue there."""
        if self._record is not None:
            self._record.call.folders = {**self._record.call.folders, **folders}
            self._store_if_possible()

    def carry_over(self, targets: dict[Path, Path]) -> None:
        """Make the script's earlier checkpoints appear in this attempt's output folder too."""
        if self.responder.ranks.is_first:
            for path, target in targets.items():
                try:
                    checkpoint_files.carry_over(path, target)
                except OSError as error:
                    self._resume_warnings.append(
                        f"cannot copy {path} to {target}: {describe(error)}"
                    )
        self.responder.ranks.gather(None)

    def has_job_used(self, purpose: str, folder: str) -> bool:
        """Return whether a call of this job has recorded a folder. Only the first rank knows."""
        records = load_records(self._settings) if self._record is not None else []
        return any(record.call.folders.get(purpose) == folder for record in records)

    def watch_state(self) -> None:
        """Note the state before training. Call this before the framework loads a checkpoint.

        The call starts over if that checkpoint lacks what training has made.
        """
        if not self.responder.is_active:
            return
        folder = self._settings.present_path(self.plan.folder)
        self._state = CallState(self.responder, self._adapter.subject, folder)
        if self.plan.checkpoint is None:
            return
        coverage = None if self._resumed is None else self._resumed.coverage
        if refusal := self._state.plan_resume(self.plan.state, coverage):
            self._restart(refusal)

    def require_trained_weights(self, has_initial_weights: Callable[[], bool]) -> None:
        """Start over if a checkpoint has neither trained weights nor the hook's state.

        Only 0.10.0 and earlier have recorded such checkpoints. Call this before the load.
        """
        ranks = self.responder.ranks
        if self.responder.is_active and self.plan.state is None:
            with self.responder.guard():
                is_unknown = self._resumed is not None and self._resumed.coverage is None
                if ranks.gather(is_unknown and has_initial_weights())[0]:
                    self._restart(Coverage(True, ["that state"], []).refusal)

    def load_weights(
        self,
        load: Callable[[], object],
        fallbacks: list[Callable[[], object]],
        *,
        can_start_over: bool,
        is_sharded: bool = False,
    ) -> None:
        """Load the checkpoint's weights, and check that the trained ones have arrived.

        `load` is the script's loader, and the `fallbacks` are tried next. If weights are still
        missing, the call starts over, and `resume_path` becomes None. If it cannot start over, the
        job fails before its first step, unless its weights are sharded.
        """
        check = None
        if self.responder.is_active and self._state is not None:
            with self.responder.guard(), contextlib.suppress(*READ_ERRORS):
                check = WeightCheck(self._state.walk, self._state.saved_weights())
                if can_start_over:
                    check.back_up()
        repair = functools.partial(self._repair_weights, check, fallbacks, can_start_over)
        try:
            load()
        except _FORMAT_ERRORS:
            if is_sharded or not repair() or self._missing_weights:
                raise
        else:
            repair()
        if is_sharded:
            self._missing_weights = []

    def _repair_weights(
        self, check: WeightCheck | None, fallbacks: list[Callable[[], object]], can_start_over: bool
    ) -> bool:
        """Deal with the weights that the script's loader has missed; False if there are none."""
        if not self.responder.is_active:
            return False
        with self.responder.guard():
            gather = self.responder.ranks.gather
            missing = gather(check.missing()[:_PATHS_MAX] if check else [])[0]
            if not missing:
                return False
            for fallback in fallbacks:
                with contextlib.suppress(Exception):  # the files may have the script's own format
                    fallback()
                missing = gather(check.missing()[:_PATHS_MAX] if check else [])[0]
                if not missing:
                    return True
            if can_start_over and all(gather(check is not None and check.undo())):
                self._restart(self._give_up_checkpoint(missing))
            else:
                self._weight_check, self._missing_weights = check, missing
            return True
        return False

    def _require_weights(self) -> None:
        """Fail the job if it would train on without weights that `load_weights` has missed."""
        check, self._weight_check = self._weight_check, None
        missing, self._missing_weights = self._missing_weights, []
        if not missing:
            return
        missing = self.responder.ranks.gather(check.still_missing(missing) if check else [])[0]
        if missing:
            self._fail_and_start_over(self._give_up_checkpoint(missing))

    def _fail_and_start_over(self, reason: str) -> None:
        """End a resume that can no longer be undone. The next attempt trains from the start."""
        self._start_over("")
        self.responder.status.warn(f"a training failed, and will start over: {reason}")
        self.responder.status.set_verdict(STARTS_OVER, reason)
        self.responder.ranks.gather(None)  # a launcher kills all ranks when the first exits
        raise TrainingMissing(1)

    def _give_up_checkpoint(self, missing: list[str]) -> str:
        """Keep the checkpoint for the user, and return why the call does not resume from it."""
        if self._record is not None and self._resumed is not None:
            log(f"the checkpoint is kept in {self._record.set_aside(self._resumed)}")
        return (
            "its trained weights could not be loaded; make the script's checkpoint save and load "
            f"{evidence.listed(missing)}"
        )

    @contextlib.contextmanager
    def skipped_by_resume(self) -> Iterator[None]:
        """Enclose a part of the framework's start-up that a resumed call does not run."""
        if self._state is not None:
            with self.responder.guard():
                self._state.changes.begin_skipped_part()
        yield
        if self._state is not None:
            with self.responder.guard():
                self._state.changes.end_skipped_part()

    def begin_epoch(self) -> None:
        """Call this before the script's own callbacks for an epoch."""
        if self._state is not None:
            self._state.changes.end_start_up()

    def start(self, step: int, *, has_resumed: bool) -> None:
        """Report the step at which the framework starts."""
        if not self.responder.is_active:
            return
        with self.responder.guard():
            self._first_step = step
            random_weights.forget_weights(self._adapter.subject().model)
            self.responder.start(
                step, has_resumed=has_resumed, saved_at_unix_seconds=self.plan.saved_at_unix_seconds
            )
            if has_resumed and self.plan.is_finished and self.responder.ranks.is_first:
                log("this call had finished, so it loads its result and trains no step")
            while self._resume_warnings:
                self.inexact(self._resume_warnings.pop(0))
            # Every rank reports this verdict, because each node's launcher decides on a requeue.
            refusal = self.responder.ranks.gather(self._refusal)[0]
            if refusal and not has_resumed:
                self.responder.status.set_verdict(STARTS_OVER, refusal)
            elif self._why_unrecognizable and not has_resumed:
                self.expect(STARTS_OVER, self._why_unrecognizable)

    def inexact(self, reason: str) -> None:
        """Say why the resumed call may not end like an undisturbed one."""
        if self._resumed is not None:
            self.responder.status.warn(f"a resume may not be exact: {reason}")
            self.responder.status.set_verdict(APPROXIMATE, reason)

    def expect(self, verdict: str, reason: str) -> None:
        """Say, before any stop, why this call would not resume exactly."""
        if verdict == APPROXIMATE:
            self._caveats.add(reason)
        else:
            self._announce_start_over(reason)
        self.responder.status.set_verdict(verdict, reason)

    def _announce_start_over(self, reason: str) -> None:
        if self.responder.ranks.is_first and self.responder.status.fields["verdict"] != STARTS_OVER:
            log(f"after a stop, this training would start over: {reason}")

    def restore_state(self, recreate: Callable[[set[str]], bool] | None = None) -> None:
        """Restore what the framework has not. Call this where the checkpoint was saved.

        `recreate` gets the variables that still lack a value, and returns whether it has run code.
        """
        if self._state is None or not self._state.is_restore_due or self.plan.checkpoint is None:
            return
        self._require_weights()
        if refusal := self._state.restore(recreate):
            self._fail_and_start_over(refusal)

    def note_error(self, error: Exception) -> None:
        """Call this if training raises an error, which the restored state may have caused."""
        if self._state is not None and self.responder.is_active and not self.has_saved:
            with self.responder.guard():
                self._state.note_error(error, is_first_step=not self._is_reviewed)

    def _review_resume(self) -> None:
        """Name what the resume has lost, once."""
        if self._is_reviewed or self._state is None:
            return
        self._is_reviewed = True
        # esnode 0.7.0 and 0.6.0 stored no state with their checkpoints.
        for reason in self._state.losses(has_none=self.has_own_checkpoint and not self.plan.state):
            self.inexact(reason)

    def _update_verdict(self, *, is_final: bool = True) -> Coverage | None:
        """Give the verdict on a resume from the present step, and return what a save covers.

        `is_final` is false at the first step, after which a warm-up may have changed no weight.
        """
        if self._state is None:
            return None
        status = self.responder.status
        paths, coverage = self._state.survey(reads_ahead=self._adapter.reads_ahead)
        if paths:
            status.set_verdict(APPROXIMATE, self._caveats.add_state(paths, coverage.too_large))
        # A resume, and the copy to the other ranks, write all weights.
        is_original = self._first_step == 0 and self.responder.ranks.is_first
        overwritten = self._state.changes.weights_set_by_start_up() if is_original else []
        if names := evidence.listed(overwritten):
            self.expect(APPROXIMATE, f"every start of the training overwrites {names}")
        if any(getattr(loader, "num_workers", 0) for loader in self._adapter.loaders()):
            self.expect(APPROXIMATE, "the data loader's workers may draw random numbers")
        if python_random.was_used_unseeded():
            self.expect(APPROXIMATE, python_random.CAVEAT)
        if is_final:
            if coverage.refusal:
                self._announce_start_over(coverage.refusal)
            status.set_starts_over_for_now(coverage.refusal)
        status.set_verdict(EXACT)
        if self.responder.ranks.is_first and status.fields["verdict"] == APPROXIMATE:
            self._caveats.log_new()
        return coverage

    def check_batch(self, batch: Any, *, is_order_known: bool = True) -> None:
        """Record the first batch after a save, or compare the first batch after a resume.

        `is_order_known` says that the batch needs no check if the save has recorded none.
        """
        self.wants_batch = False
        if self._record is None or not self._record.call.checkpoints:
            return
        batch_digest = self._digester().of(batch)
        newest = self._record.call.checkpoints[0]
        if self._resumed is None or self.has_saved:
            newest.next_batch = batch_digest
            self._store_if_possible()
        elif canonical(self._resumed.next_batch) not in (None, canonical(batch_digest)):
            self.inexact(
                "the next batch differs from that of an undisturbed run: the data has changed, or "
                "the data loader draws random numbers or cannot return to its position"
            )
        elif self._resumed.next_batch is None and self._is_identity_uncertain:
            self.inexact("the hook cannot see the data, so it knows this call only by its index")
        elif self._resumed.next_batch is None and not is_order_known:
            self.inexact("the data loader's position could not be verified")

    def between_steps(self, step: int) -> None:
        """Answer a request, if there is one. May end the process."""
        if not self.responder.is_active:
            return
        with self.responder.guard():
            if step > self._first_step and not self._is_reviewed:
                self._review_resume()
                self._update_verdict(is_final=False)
            elif step - self._first_step >= self._next_verdict_steps:
                self._next_verdict_steps *= 2
                if self._state is not None and not self._state.has_trained_weights:
                    self._update_verdict()
            self.responder.poll(step, lambda: self._save(step))

    def script_saved(self, path: Path, step: int, *, with_state: bool) -> None:
        """Record a checkpoint that the script's own settings caused."""
        if not self.responder.is_active or self._state is None:
            return
        with self.responder.guard():
            self.responder.ranks.gather(None)  # every rank has written its files
            try:
                state = self._state.write(step, is_own=False) if with_state else None
                coverage = self._update_verdict()
                if not with_state:
                    coverage = self._state.coverage_without_file()
                if coverage is not None and coverage.refusal:
                    # Not recorded, because an earlier checkpoint may be complete.
                    self._on_first_rank(lambda record: record.remove_leftovers())
                    return
                self._add(path, step, state, coverage, is_own=False)
            except SaveFailed:
                return
            if not os.path.isabs(self.stored_path(path)):
                self.has_unsaved_work = False
                self.responder.report_saved(step)

    def finish(self, step: int, *, is_finished: bool, result: Any = None) -> None:
        """Save the end of training, so that a later attempt need not train again.

        `is_finished` is false if training stopped early, for a reason that may be temporary.
        """
        if not self.responder.is_active:
            return

        def mark_end(record: ResumeRecord) -> None:
            # An unfinished call has ended all the same, so the next attempt must not continue it.
            record.call.returned_in = None if is_finished else self._settings.run
            record.call.is_finished = is_finished
            record.call.result = result
            record.store()
            if self._older_identity is not None:
                older_records.remove(self._settings, self._older_identity)

        with self.responder.guard():
            self._review_resume()
            try:
                if is_finished:
                    self._save(step, is_end=True)
                self._on_first_rank(mark_end)
            except SaveFailed as error:
                self.responder.report_failed_save(step, error)
            else:
                if is_finished:
                    self.responder.report_saved(step)
                    self.responder.answer(step, lambda: None)
            if self._record is not None:
                self._record.call.returned_in = self._settings.run
                self._store_if_possible()
                atexit.register(_mark_script_end, self._record, os.getpid())

    def _decide(self, origin: evidence.Origin, process_seeds: dict[str, int]) -> Plan | str:
        """Return the plan, or the reason why there is none."""
        settings = self._settings
        try:
            self._began_unix_seconds = job_notes.begin(settings)
            began, subject = self._began_unix_seconds, self._adapter.subject()
            found = evidence.gather(began, origin, subject)
            if origin.older is not None:
                upgrade_records(settings, evidence.gather(began, origin.older, subject), found)
            match = claim_record(settings, found, self._adapter.older_identity())
            record = self._record = match.record
            record.folder.mkdir(exist_ok=True)
            record.remove_leftovers()
        except OSError as error:
            return f"cannot use the checkpoint folder: {describe(error)}"
        folder = self.stored_path(record.folder)
        plan = Plan(folder, match.has_run_before, folders=record.call.folders)
        self._resume_warnings = list(match.caveats)
        self._older_identity = match.older_identity
        checkpoint, refusal = self._usable_checkpoint(record)
        if checkpoint is None:
            record.call.evidence = found
            record.call.seeds = process_seeds
            self._start_over(match.refusal or refusal)
            return plan
        self._resumed = checkpoint
        self.wants_batch = True
        record.call.seeds = record.call.seeds or process_seeds
        self._store_if_possible()
        return plan._replace(
            checkpoint=checkpoint.path,
            saved_at_unix_seconds=checkpoint.saved_at_unix_seconds,
            is_finished=record.call.is_finished and checkpoint is record.call.checkpoints[0],
            result=record.call.result,
            details=checkpoint.details,
            is_own=checkpoint.is_own,
            state=checkpoint.state,
        )

    def _usable_checkpoint(self, record: ResumeRecord) -> tuple[Checkpoint | None, str]:
        """Return the newest intact checkpoint, or why a recorded checkpoint is not used."""
        checkpoint = record.newest_intact()
        recorded = record.call.checkpoints
        if checkpoint is None:
            path = self.present_path(recorded[0].path) if recorded else None
            return None, f"the checkpoint {path} is missing or has changed" if path else ""
        if checkpoint is not recorded[0]:
            self._resume_warnings.append(
                f"the newer {self.present_path(recorded[0].path)} is missing or has changed"
            )
        put_back = functools.partial(best_models.put_back, self._settings, record.folder)
        if problem := checkpoint.best and put_back(checkpoint.best):
            return None, problem
        self._resume_warnings += filter(None, map(put_back, checkpoint.other_best))
        return checkpoint, ""

    def _restart(self, reason: str) -> None:
        """Train from the start, although the plan had a checkpoint. Called on all ranks."""
        self._start_over(reason)
        self.plan = Plan(self.plan.folder, has_run_before=True)
        if self._state is not None:
            self._state.forget_checkpoint()

    def _start_over(self, reason: str) -> None:
        """Forget the call's checkpoints, and warn the user unless `reason` is empty."""
        self._resumed = None
        self._resume_warnings = []
        self.wants_batch = False
        if self._record is not None:
            call = self._record.call
            call.checkpoints = []
            call.returned_in = None
            call.is_finished = call.has_script_ended = False
            self._store_if_possible()
        if reason:
            self._refusal = reason
            self.responder.status.warn(f"a training started over: {reason}")

    def _save(self, step: int, *, is_end: bool = False) -> None:
        if not self.has_unsaved_work or self._state is None:
            return
        # A new folder: the previous checkpoint stays intact until this one is recorded.
        name = self.responder.ranks.gather(f"save-{step}-{os.urandom(4).hex()}")[0]
        folder = self._settings.present_path(self.plan.folder) / name
        written: list[Path] = []
        try:
            self._on_first_rank(lambda _: folder.mkdir(parents=True))
            self.responder.on_all_ranks(lambda: checkpoint_files.appears(folder))
            # First, because the framework's save changes objects, such as a model card.
            state = self._state.write(step, is_own=True)
            coverage = self._state.coverage() if is_end else self._update_verdict()
            self.responder.on_all_ranks(lambda: written.append(self._adapter.write(folder)))
            self._on_first_rank(lambda _: checkpoint_files.flush(folder))
            self._add(written[0], step, state, coverage, is_own=True)
        except SaveFailed:
            if self.responder.ranks.is_first:
                checkpoint_files.remove(folder)
            raise
        self.has_unsaved_work = False

    def _add(
        self, path: Path, step: int, state: str | None, coverage: Coverage | None, *, is_own: bool
    ) -> None:
        """Add a complete checkpoint to the record. `is_own` says that the hook wrote it."""
        top = os.path.realpath(self._settings.checkpoint_folder)
        details = {**self._adapter.details(), "top": top}

        def add(record: ResumeRecord) -> None:
            paths = self._adapter.best_checkpoints()
            best = [
                best_models.keep(self._settings, record.folder, path, is_own_save=is_own)
                for path in paths
            ]
            record.add(
                path,
                step,
                is_own=is_own,
                details=details,
                state=state,
                best=next(iter(best), None),
                other_best=list(filter(None, best[1:])),
                coverage=coverage and coverage._asdict(),
            )
            self.wants_batch = self.has_saved = True
            if self._older_identity is not None:
                with contextlib.suppress(OSError):
                    older_records.supersede(self._settings, self._older_identity)

        self._on_first_rank(add)

    def _digester(self) -> Digester:
        return Digester(Volatile(self._began_unix_seconds, [self._adapter.subject().folder]))

    def _store_if_possible(self) -> None:
        """Persist the record, and ignore a failure: the next save reports a full disk."""
        with contextlib.suppress(OSError):
            if self._record is not None:
                self._record.store()

    def _on_first_rank(self, action: Callable[[ResumeRecord], None]) -> None:
        record = self._record
        self.responder.on_all_ranks(lambda: None if record is None else action(record))


def _why_unrecognizable(origin: evidence.Origin) -> str:
    """Return why the next attempt would train a call, or those before it, again."""
    if origin.is_trial:
        return "Optuna does not repeat an interrupted trial"
    is_anonymous = origin.is_repeated and not origin.has_index and not origin.is_sweep
    place = origin.required[evidence.CALLERS]
    is_later_call = place in _places
    _places.add(place)
    if is_anonymous and is_later_call:
        return "the calls of a loop without an index cannot be told apart"
    return ""


def _mark_script_end(record: ResumeRecord, pid: int) -> None:
    """Record at exit that the script ended without an exception.

    The job may start such a script again for the next member of a series, such as the next fold.
    Python sets `sys.last_value` when an exception ends the program.
    """
    has_crashed = hasattr(sys, "last_value")
    with contextlib.suppress(OSError):
        if os.getpid() == pid and not has_crashed and record.folder.is_dir():
            record.call.has_script_ended = True
            record.store()
