"""The record of the checkpoints from which one `train()` or `fit()` call can resume.

The training hook keeps one folder per call, below the job's checkpoint folder. A checkpoint is
written either by the hook, on request, or by the script's own settings. The record also holds the
call's *evidence*: hashes of its code, data and settings, by which a restarted job recognizes the
call. A *run* identifies one start of the job. A *claim* is an empty file by which one process
reserves the record.
"""

from __future__ import annotations

import contextlib
import json
import os
import time
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from . import best_models, checkpoint_files, dictionary_order
from .evidence import Evidence
from .files import read_document, replace_file
from .formats import RECORD_FILE, RESUME_SCHEMA

if TYPE_CHECKING:
    from .settings import Settings

CLAIM_PREFIX = "claim-"
STATE_PREFIX = "state-"
_KEPT_FOLDER = "not-loaded"
_LEFTOVER_PREFIXES = ("save-", STATE_PREFIX, best_models.PREFIX)


@dataclass
class Checkpoint:
    """A complete checkpoint."""

    path: str
    """As `Settings.stored_path` returns it."""
    step: int
    saved_at_unix_seconds: float
    files: list[str]
    fingerprint: str | None
    """A hash of samples of `files`, which shows whether the checkpoint was overwritten."""
    is_own: bool
    """Written by the hook, which may therefore remove it."""
    details: dict[str, Any] = field(default_factory=dict)
    """What the framework's adapter needs for an exact resume, beyond the checkpoint."""
    state: str | None = None
    """The start of the name of each rank's file of changed state, in the call's folder."""
    next_batch: str | None = None
    """A hash of the batch that followed, if the attempt got that far."""
    best: dict[str, Any] | None = None
    """The script's best checkpoint at that time, as `best_models` describes it."""
    other_best: list[dict[str, Any]] = field(default_factory=list)
    """The best by other metrics, and the runners-up. 0.11.0 did not write this."""
    coverage: dict[str, Any] | None = None
    """The fields of `call_state.Coverage`. 0.10.0 did not write this."""


@dataclass
class Call:
    """The content of `RECORD_FILE`."""

    evidence: Evidence
    later_evidence: dict[str, dict[str, str]] = field(default_factory=dict)
    """By the stage of the framework's start-up at which it becomes known."""
    folders: dict[str, Any] = field(default_factory=dict)
    """Where the run keeps its checkpoints and logs, as the framework's adapter describes it."""
    seeds: dict[str, int] = field(default_factory=dict)
    """The random seed of each of the call's processes, by a name that survives a restart."""
    started_in: str = ""
    """The run that last made this call, from the process `pid` below `launcher`."""
    launcher: str = ""
    pid: int = 0
    returned_in: str | None = None
    """The run in which this call last returned to the script."""
    has_script_ended: bool = False
    """The script exited without an exception after this call had returned."""
    is_finished: bool = False
    """The newest checkpoint is the end of training."""
    result: Any = None
    """The call's return value, which is returned again if the finished call is repeated."""
    checkpoints: list[Checkpoint] = field(default_factory=list)
    """Newest first: at most one of the hook and one of the script."""
    sets_hash_seed: bool | str | None = None
    """The choice of the run that last made this call; see `hash_seed`."""


class ResumeRecord:
    """A call's folder, with its record and the checkpoints that the hook wrote there."""

    def __init__(self, settings: Settings, folder: Path, call: Call) -> None:
        self._settings = settings
        self.folder = folder
        self.call = call

    @classmethod
    def load(cls, settings: Settings, folder: Path) -> ResumeRecord | None:
        """Return the record in a folder; None if there is no valid record."""
        fields = read_document(folder / RECORD_FILE, RESUME_SCHEMA)
        if fields is None:
            return None
        try:
            checkpoints = [build(Checkpoint, entry) for entry in fields["checkpoints"]]
            evidence = build(Evidence, fields["evidence"])
            call = build(Call, {**fields, "checkpoints": checkpoints, "evidence": evidence})
        except (KeyError, TypeError):
            return None
        if isinstance(sorted_hashes := fields.get("sorted_hashes"), dict):
            dictionary_order.sorted_hashes.update(sorted_hashes)
        return cls(settings, folder, call)

    def store(self) -> None:
        """Persist the record."""
        self.folder.mkdir(parents=True, exist_ok=True)
        fields = {"schema": RESUME_SCHEMA, **asdict(self.call)}
        text = json.dumps(fields, default=str)
        known = dictionary_order.sorted_hashes
        fields["sorted_hashes"] = {found: known[found] for found in known if found in text}
        content = json.dumps(fields, default=str)
        replace_file(self.folder / RECORD_FILE, content.encode(), is_durable=True)

    def newest_intact(self) -> Checkpoint | None:
        """Return the newest checkpoint that is still as this job wrote it."""
        return next(filter(self._is_intact, self.call.checkpoints), None)

    def add(self, path: Path, step: int, *, is_own: bool, **more: Any) -> None:
        """Record a complete checkpoint, then remove the hook's checkpoint that it supersedes."""
        stored = self._settings.stored_path(path)
        inside = not os.path.isabs(stored)
        names = checkpoint_files.file_names(path)
        if not names:
            raise FileNotFoundError(f"{path} was not written")
        new = Checkpoint(
            path=stored,
            step=step,
            saved_at_unix_seconds=time.time(),
            files=names,
            fingerprint=checkpoint_files.fingerprint(path, names),
            is_own=is_own,
            **more,
        )
        own = [old for old in self.call.checkpoints if old.is_own and old.path != new.path]
        # A checkpoint outside the folder does not travel with the job, so it supersedes nothing.
        earlier = self.call.checkpoints
        self.call.checkpoints = [new] if inside else [new, *own]
        self.call.is_finished = False
        try:
            self.store()
        except OSError:
            self.call.checkpoints = earlier
            raise
        if inside:
            self._remove_intact(own)
        self.remove_leftovers((*_LEFTOVER_PREFIXES, CLAIM_PREFIX))

    def remove_leftovers(self, prefixes: tuple[str, ...] = _LEFTOVER_PREFIXES) -> None:
        """Remove interrupted saves and superseded checkpoints from the call's folder."""
        kept = {part for entry in self.call.checkpoints for part in Path(entry.path).parts}
        kept.update(entry.state for entry in self.call.checkpoints if entry.state)
        for entry in self.call.checkpoints:
            kept.update(map(best_models.kept_name, filter(None, (entry.best, *entry.other_best))))
        for path in self.folder.iterdir():
            if path.name.startswith(prefixes) and path.name.partition(".")[0] not in kept:
                checkpoint_files.remove(path)

    def set_aside(self, checkpoint: Checkpoint) -> Path:
        """Keep a checkpoint from being removed as a leftover, and return its path."""
        path = self._settings.present_path(checkpoint.path)
        if checkpoint.is_own:
            kept = self.folder / _KEPT_FOLDER
            checkpoint_files.remove(kept)
            with contextlib.suppress(OSError):
                checkpoint_files.carry_over(path, kept)  # Trainer still reads the original
                return kept
        return path

    def delete(self) -> None:
        """Remove the record and the hook's checkpoints."""
        self._remove_intact([entry for entry in self.call.checkpoints if entry.is_own])
        checkpoint_files.remove(self.folder)

    def _is_intact(self, checkpoint: Checkpoint) -> bool:
        path = self._settings.present_path(checkpoint.path)
        found = checkpoint_files.fingerprint(path, checkpoint.files)
        return found is not None and found == checkpoint.fingerprint

    def _remove_intact(self, checkpoints: list[Checkpoint]) -> None:
        """Spare a checkpoint that has changed: it belongs to whoever overwrote it."""
        for checkpoint in filter(self._is_intact, checkpoints):
            checkpoint_files.remove(self._settings.present_path(checkpoint.path))


def load_records(settings: Settings) -> list[ResumeRecord]:
    """Return the valid records of a job."""
    folders = sorted(settings.job_folder.glob(f"*/{RECORD_FILE}"))
    loaded = (ResumeRecord.load(settings, path.parent) for path in folders)
    return [record for record in loaded if record is not None]


def build(kind: Any, fields: dict[str, Any]) -> Any:
    """Create a dataclass from the fields that it knows. Raises `TypeError` if one is missing."""
    return kind(**{name: fields[name] for name in kind.__dataclass_fields__ if name in fields})
