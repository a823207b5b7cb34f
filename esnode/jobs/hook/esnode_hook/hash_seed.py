"""Decides whether an attempt (one start) of a job has `PYTHONHASHSEED` in its environment.

Normally it has not, and each Python that starts without a seed takes the job's; see `seed_restart`.
Releases 0.10.0 and 0.11.0 set the variable for the whole job, which overrides the default of a
launch script. Calls block.

A job that has saved keeps the choice with which it saved. The hook of 0.10.0 always set the seed,
and earlier hooks never did. Neither recorded that, but only 0.10.0 wrote `sorted_hashes` into the
record of a Trainer or Lightning call. Other programs have no such record, so the environment of
their last attempt decides. Where that is unknown too, an older job is taken to be from 0.10.0.
"""

from __future__ import annotations

import contextlib
import os
from typing import TYPE_CHECKING, Any, NamedTuple

from . import formats, record_fields
from .environment import HASH_SEED, IN_PROCESS, SETS_HASH_SEED
from .files import read_document
from .saved_files import SETTINGS_SUFFIXES, saved_files

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from pathlib import Path


class _Save(NamedTuple):
    saved_at_unix_seconds: float
    run: str
    sets_hash_seed: bool


def should_set_hash_seed(
    checkpoint_folder: Path, job_id: str, last_environment: Mapping[str, str] | None = None
) -> bool:
    """Return whether to put the job's seed into its environment.

    `last_environment` is the one with which the job's last attempt was launched, if an agent has
    stored that on this node.
    """
    if not os.path.isdir("/proc/self"):  # `seed_restart` works on Linux only
        return True
    if records := record_fields.read_records(checkpoint_folder, job_id):
        return _choice_of_calls(records)
    folders = record_fields.job_folders(checkpoint_folder, job_id)
    last_choice = None if last_environment is None else _choice_in(last_environment)
    choice = _choice_of_plain_loop(folders, last_choice)
    if choice is None:
        choice = _choice_of_other_program(folders, last_choice, checkpoint_folder)
    return bool(choice)


def _choice_in(environment: Mapping[str, str]) -> bool:
    if SETS_HASH_SEED in environment:
        return environment[SETS_HASH_SEED] == "1"
    return HASH_SEED in environment


def _was_set(stored: object) -> bool:
    """Interpret a stored `Settings.sets_hash_seed`."""
    return stored not in (False, IN_PROCESS)


def _choice_of_calls(records: list[dict[str, Any]]) -> bool:
    """Return whether the variable was set for all calls of the attempt that saved last."""
    saves = list(_saves(records))
    # A Slurm job may run several commands side by side, each with its own launch script.
    last_run = max(saves).run if saves else None
    return {save.sets_hash_seed for save in saves if save.run == last_run} == {True}


def _choice_of_plain_loop(folders: list[Path], last_choice: bool | None) -> bool | None:
    """Return the choice with which a plain loop has trained; None if the job has none."""
    for folder in folders:
        status = read_document(folder / formats.STATUS_FILE, formats.STATUS_SCHEMA) or {}
        if status.get("framework") == formats.PLAIN_LOOP:
            return _was_set(status.get("sets_hash_seed", last_choice))
    return None


def _choice_of_other_program(
    folders: list[Path], last_choice: bool | None, checkpoint_folder: Path
) -> bool | None:
    """Return the choice with which a program has saved by itself; None if there is none."""
    notes = (read_document(folder / formats.BEGAN_FILE, formats.NOTES_SCHEMA) for folder in folders)
    # A current note gives no choice, because it may come from another command of a Slurm job.
    if last_choice is None and any(note and "sets_hash_seed" not in note for note in notes):
        last_choice = True
    if last_choice is None:
        return None
    files = (path for path, _ in saved_files(checkpoint_folder))
    return last_choice if any(path.suffix not in SETTINGS_SUFFIXES for path in files) else None


def _saves(records: list[dict[str, Any]]) -> Iterator[_Save]:
    for fields in records:
        with contextlib.suppress(LookupError, TypeError, ValueError, OverflowError):
            saved_at = float(fields["checkpoints"][0]["saved_at_unix_seconds"])
            choice = fields.get("sets_hash_seed", "sorted_hashes" in fields)
            yield _Save(saved_at, str(fields["started_in"]), _was_set(choice))
