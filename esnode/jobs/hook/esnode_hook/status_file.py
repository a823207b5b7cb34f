"""Writes the training hook's status, from which esnode learns a job's step and its saves.

The same fields go to two places. Every process writes a *report* on the node's own disk. The first
rank also writes the *status file* in the job's folder, with the hook's checkpoints.
"""

from __future__ import annotations

import contextlib
import json
import os
import threading
from typing import TYPE_CHECKING, Any

from . import formats, job_notes, process_reports, saved_training
from .files import replace_file
from .messages import describe, log

if TYPE_CHECKING:
    from .settings import Settings

STEP_INTERVAL_SECONDS = 1.0
_PROCESS_FIELDS = (
    "step", "saved_step", "saved_at_unix_seconds", "resumed_step", "answered_request",
    "failed_request",
)  # fmt: skip

_fields_by_pid: dict[int, dict[str, Any]] = {}
"""The status outlives a call, but a forked process starts with its own."""


class StatusFile:
    """The status during one `train()` call. A failed write is logged once, and is no error."""

    def __init__(self, settings: Settings, framework: str, *, is_first_rank: bool) -> None:
        self._settings = settings
        self._is_first_rank = is_first_rank
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self._has_logged_failure = False
        self._lasting_verdict: tuple[str | None, str | None] = (None, None)
        self._why_starts_over = ""
        self.fields = _fields_by_pid.setdefault(os.getpid(), dict.fromkeys(_PROCESS_FIELDS))
        self.fields.update(
            schema=formats.STATUS_SCHEMA,
            attempt=settings.attempt,
            run=settings.run,
            state="between",
            framework=framework,
            reason=None,
            verdict=None,
            verdict_reason=None,
            is_first_rank=is_first_rank,
            sets_hash_seed=settings.sets_hash_seed,
            can_await_stop=saved_training.CAN_WAIT,
        )
        if "command" not in self.fields:
            self.fields["command"] = process_reports.command_digest()
        # Only the first rank reads the job's folder here. The folder may not exist yet, and another
        # rank's NFS client would cache that it is missing.
        self.fields.setdefault("warnings", job_notes.warnings(settings) if is_first_rank else [])
        self.step: int | None = self.fields["step"]
        """Written in the background, so that slow storage never delays a step."""

    def update(self, **changes: Any) -> None:
        """Change fields, and write the status now."""
        with self._lock:
            self.fields.update(changes, step=self.step)
            if self._settings.report_folder is not None:
                with contextlib.suppress(OSError):  # a container may hide the folder
                    process_reports.write_report(self._settings.report_folder, self.fields)
            if self._is_first_rank:
                self._write_to_job_folder()

    def warn(self, text: str) -> None:
        """Tell the user why the job's results may differ from those of an undisturbed run."""
        if self._is_first_rank:
            log(f"warning: {text}")
            text = text[: formats.TEXT_CHARACTERS_MAX]
            self.update(
                warnings=job_notes.add_warning(self._settings, self.fields["warnings"], text)
            )

    def set_verdict(self, verdict: str, reason: str | None = None) -> None:
        """Report how this call would continue after a stop, unless a worse verdict stands."""
        known, _ = self._lasting_verdict
        if known is None or formats.VERDICTS.index(verdict) > formats.VERDICTS.index(known):
            self._lasting_verdict = verdict, reason
            self._report_verdict()

    def set_starts_over_for_now(self, reason: str) -> None:
        """Report the verdict `starts_over` until a later call gives an empty reason."""
        if reason != self._why_starts_over:
            self._why_starts_over = reason
            self._report_verdict()

    def _report_verdict(self) -> None:
        verdict, reason = self._lasting_verdict
        if self._why_starts_over:
            verdict, reason = formats.STARTS_OVER, self._why_starts_over
        self.update(
            verdict=verdict, verdict_reason=reason and reason[: formats.TEXT_CHARACTERS_MAX]
        )

    def follow_steps(self) -> None:
        """Start writing `step` in the background."""
        if self._is_first_rank:
            threading.Thread(target=self._write_steps, name="esnode-status", daemon=True).start()

    def close(self) -> None:
        """Stop the background writes."""
        self._closed.set()

    def _write_to_job_folder(self) -> None:
        path = self._settings.job_folder / formats.STATUS_FILE
        try:
            # A plain loop saves into the checkpoint folder, and a migration checks it.
            for folder in (self._settings.checkpoint_folder, path.parent):
                folder.mkdir(parents=True, exist_ok=True)
            replace_file(path, json.dumps(self.fields).encode())
        except OSError as error:
            if not self._has_logged_failure:
                log(f"cannot write {path}: {describe(error)}")
            self._has_logged_failure = True

    def _write_steps(self) -> None:
        while not self._closed.wait(STEP_INTERVAL_SECONDS):
            if self.step != self.fields["step"]:
                self.update()
