"""Decides whether a stopped command of `esnode instrument` is worth starting again.

Batch scripts and Kubernetes Jobs restart a command that exits with 143. That helps only if the next
*attempt* (start) continues where this one has stopped. The evidence is the hook's reports, or else
the files that the program itself has written and read back.
"""

from __future__ import annotations

import contextlib
import glob
import re
import time
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from . import job_notes, process_reports
from .formats import STARTS_OVER
from .read_watch import ReadWatch
from .resume_record import load_records
from .saved_files import (
    CLOCK_SKEW_SECONDS,
    SETTINGS_SUFFIXES,
    named_paths,
    saved_files,
    written_paths,
)
from .volatile import Volatile

if TYPE_CHECKING:
    from .settings import Settings

STALLS_MAX = 3
"""The consecutive stops without progress at which a job that has a checkpoint is given up."""


class Assessment(NamedTuple):
    """What a stop at this moment would mean."""

    refusal: str = ""
    """Why the job should not be started again; empty if it should."""
    stalls: int = 0


class Progress:
    """Follows one attempt. Create this before the command starts."""

    def __init__(self, settings: Settings, command: list[str], launcher_folder: Path) -> None:
        self._launcher_folder = launcher_folder
        self._command = command
        self._settings = settings
        self._directory = Path.cwd()
        self._started_unix_seconds = time.time()
        self.is_first_start = not job_notes.has_begun(settings)
        self.began_unix_seconds = job_notes.began_unix_seconds(settings)
        self._stalls = job_notes.stalls(settings)
        """None unless the job had a checkpoint at an earlier stop."""
        self._files = dict(saved_files(settings.checkpoint_folder))
        since = self.began_unix_seconds - CLOCK_SKEW_SECONDS
        own = (path for path, written in self._files.items() if written >= since)
        self._own_files = [] if self.is_first_start else list(own)
        self._watch = ReadWatch(
            [] if self.is_first_start else self._own_files + self._written(since)
        )

    def record_start(self) -> None:
        """Persist when the job began, which tells its files from those of earlier jobs."""
        with contextlib.suppress(OSError):  # the hook reports an unusable folder
            job_notes.begin(self._settings, self.began_unix_seconds)

    @property
    def has_own_files(self) -> bool:
        """Whether an earlier attempt has written files that are no settings."""
        return any(path.suffix not in SETTINGS_SUFFIXES for path in self._own_files)

    def assess(self) -> Assessment:
        """Assess the attempt as far as it has come."""
        reports = process_reports.read_reports(self._settings.report_folder)
        fields = [report.fields for report in reports]
        calls = [record.call for record in load_records(self._settings)]
        saved_at = [entry.saved_at_unix_seconds for call in calls for entry in call.checkpoints]
        saved_at += [
            item.get("saved_at_unix_seconds") or 0.0
            for item in fields
            if item.get("saved_step") not in (0, item.get("resumed_step"))
        ]
        new_files = self._new_files()
        has_saved = bool(new_files) or max(saved_at, default=0.0) >= self._started_unix_seconds

        verdicts = (item for item in fields if item.get("verdict") == STARTS_OVER)
        why_starts_over = next((str(item.get("verdict_reason")) for item in verdicts), "")
        has_resumed = bool(calls) or any(item.get("resumed_step") for item in fields)
        # Results that a program reads back and extends are its checkpoint, whatever their name.
        written = [] if calls else self._written(self._started_unix_seconds)
        read = set(map(_without_numbers, self._watch.read_paths()))
        if not why_starts_over and read.intersection(map(_without_numbers, written)):
            return Assessment()
        if has_saved and not has_resumed and self._has_ignored_checkpoint(new_files):
            return Assessment(
                "the program did not read its checkpoint; if it needs an option for that, "
                "--resume-args must have that option and the checkpoint's path"
            )
        if has_saved and not why_starts_over:
            return Assessment()
        # A training may start over only once, after a change of its code or data. And a study that
        # keeps its finished trials in a database makes progress all the same.
        has_finished_call = any(self._settings.is_this_attempt(call.returned_in) for call in calls)
        if why_starts_over and self._stalls != 0 and not has_finished_call:
            return Assessment(f"the job would start over: {why_starts_over}")
        has_exited = any(report.state == "exited" for report in reports)
        if self._stalls is None and not saved_at and not has_exited:
            if written:  # only a restart shows whether the program reads them back
                return Assessment(stalls=STALLS_MAX - 1)
            return Assessment(f"the job has saved nothing in {self._settings.checkpoint_folder}")
        stalls = (self._stalls or 0) + 1
        if stalls >= STALLS_MAX:
            return Assessment(f"the job has made no progress in {stalls} attempts", stalls)
        return Assessment(stalls=stalls)

    def places(self) -> list[Path]:
        """Return where this attempt and earlier ones are known to have written."""
        return written_paths(self._launcher_folder, job_notes.places(self._settings))

    def _written(self, since_unix_seconds: float) -> list[Path]:
        """Return the newer files of the places where the program may save."""
        tops = [self._settings.checkpoint_folder, self._directory]
        # A named path may be a large data set, so look there only if the checkpoint is elsewhere.
        is_empty = all(path.suffix in SETTINGS_SUFFIXES for path, _ in saved_files(tops[0]))
        if is_empty and not load_records(self._settings):
            tops += named_paths(self._command) + self.places()
        # Under `srun`, the job's log is the output of another process, perhaps on another node.
        output = set()
        for link in glob.glob("/proc/[0-9]*/fd/1") + glob.glob("/proc/[0-9]*/fd/2"):
            with contextlib.suppress(OSError):
                output.add(Path(link).readlink())
        return [
            path
            for top in dict.fromkeys(tops)
            if top != top.parent  # a container may start in `/`
            for path, written in saved_files(top, with_logs=True)
            if written >= since_unix_seconds
            and self._settings.report_folder not in path.parents
            and path not in output
            and path.suffix not in (".out", ".err")
        ]

    def _new_files(self) -> list[str]:
        """Return the files that this attempt has saved. Settings count only if they came late."""
        halfway = (self._started_unix_seconds + time.time()) / 2
        return [
            str(path)
            for path, written in saved_files(self._settings.checkpoint_folder)
            if written != self._files.get(path)
            and (path.suffix not in SETTINGS_SUFFIXES or written >= halfway)
        ]

    def _has_ignored_checkpoint(self, new_files: list[str]) -> bool:
        """Return whether the program has only written its earlier files again, and read none.

        A program that skips its finished parts reads none either, but writes new names.
        """
        without_dates = Volatile(self.began_unix_seconds).text
        earlier = {without_dates(str(path)) for path in self._own_files}
        return (
            bool(new_files)
            and earlier.issuperset(map(without_dates, new_files))
            and set(self._own_files) <= set(self._watch.watched.values()) - self._watch.read_paths()
        )


def _without_numbers(path: Path) -> str:
    """Return the same text for `step-5.pt` and its successor `step-10.pt`."""
    return re.sub(r"\d+", "", str(path))
