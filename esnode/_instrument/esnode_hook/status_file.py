"""Writes the status file. Only the first rank does."""

from __future__ import annotations

import json
import threading
from typing import TYPE_CHECKING, Any

from . import formats
from .files import read_document, replace_file
from .messages import describe, log

if TYPE_CHECKING:
    from .settings import Settings

STEP_INTERVAL_SECONDS = 1.0
_ATTEMPT_FIELDS = ("step", "saved_step", "saved_at_unix_seconds", "resumed_step")


class StatusFile:
    """The status of one `train()` call. A failed write is logged once, and is no error."""

    def __init__(self, settings: Settings, framework: str, *, is_writer: bool) -> None:
        self._path = settings.job_folder / formats.STATUS_FILE
        self._is_writer = is_writer
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self._has_logged_failure = False
        earlier = read_document(self._path, formats.STATUS_SCHEMA) or {}
        is_same_run = earlier.get("run") == settings.run
        self.fields: dict[str, Any] = {
            "schema": formats.STATUS_SCHEMA,
            "attempt": settings.attempt,
            "run": settings.run,
            "state": "between",
            "framework": framework,
            "reason": None,
            **{name: earlier.get(name) if is_same_run else None for name in _ATTEMPT_FIELDS},
            "answered_request": earlier.get("answered_request") if is_same_run else None,
        }
        self.step: int | None = self.fields["step"]
        """Written in the background, so that slow storage never delays a step."""

    def update(self, **changes: Any) -> None:
        """Change fields, and write the file now."""
        with self._lock:
            self.fields.update(changes, step=self.step)
            if not self._is_writer:
                return
            try:
                self._path.parent.mkdir(parents=True, exist_ok=True)
                replace_file(self._path, json.dumps(self.fields).encode())
            except OSError as error:
                if not self._has_logged_failure:
                    log(f"cannot write {self._path}: {describe(error)}")
                self._has_logged_failure = True

    def follow_steps(self) -> None:
        """Start writing `step` in the background."""
        if self._is_writer:
            threading.Thread(target=self._write_steps, name="esnode-status", daemon=True).start()

    def close(self) -> None:
        """Stop the background writes."""
        self._closed.set()

    def _write_steps(self) -> None:
        while not self._closed.wait(STEP_INTERVAL_SECONDS):
            if self.step != self.fields["step"]:
                self.update()
