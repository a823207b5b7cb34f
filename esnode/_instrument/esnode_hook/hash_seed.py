"""Decides whether an attempt (one start) of a job gets a `PYTHONHASHSEED` from esnode. Calls block.

`list(set(labels))` follows Python's hash seed, so a training resumes only if every attempt has the
same seed. But esnode's seed would override a launch script's `${PYTHONHASHSEED:-42}`, and the
labels would then have another order in training than in a later evaluation.

A job that has saved keeps the choice with which it saved. The hook of 0.10.0 always set the seed,
and earlier hooks never did. Neither recorded that, but only 0.10.0 wrote `sorted_hashes` into the
record of a Trainer or Lightning call. Other programs have no such record, so the environment of
their last attempt decides. Where that is unknown too, an older job is taken to be from 0.10.0.
"""

from __future__ import annotations

import contextlib
import itertools
import re
from typing import TYPE_CHECKING, NamedTuple

from . import formats, state_folder
from .environment import SETS_HASH_SEED
from .files import read_document
from .launch_scripts import shell_commands
from .saved_files import SETTINGS_SUFFIXES, saved_files

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence
    from pathlib import Path

_NAME = "PYTHONHASHSEED"
_RECORDS_MAX = 1000
_READ = re.compile(rf"\$\{{?{_NAME}\b|-v {_NAME}\b|\b{_NAME} ?\?=")
_EXPORT = re.compile(rf"\b(export|declare -x) (.* )?{_NAME}\b|^set -(\w*a\w*|o allexport)\b")


class _Save(NamedTuple):
    saved_at_unix_seconds: float
    run: str
    sets_hash_seed: bool


def should_set_hash_seed(
    command: Sequence[str],
    workdir: Path,
    variables: Mapping[str, str],
    checkpoint_folder: Path,
    job_id: str,
    last_environment: Mapping[str, str] | None = None,
) -> bool:
    """Return whether to give the job a seed.

    `variables` is the job's own environment. `last_environment` is the one with which its last
    attempt was launched, if an agent has stored that on this node.
    """
    tops = state_folder.beside(checkpoint_folder), state_folder.inside(checkpoint_folder)
    folders = [top / formats.job_folder_name(job_id) for top in tops]
    last_choice = None if last_environment is None else _choice_in(last_environment)
    if any(map(_record_files, folders)):
        choice = _choice_of_calls(folders)
    else:
        choice = _choice_of_plain_loop(folders, last_choice)
        if choice is None:
            choice = _choice_of_other_program(folders, last_choice, checkpoint_folder)
    if choice is not None:
        return choice
    return not _has_default(shell_commands(command, str(workdir), variables))


def _choice_in(environment: Mapping[str, str]) -> bool:
    if SETS_HASH_SEED in environment:
        return environment[SETS_HASH_SEED] != "0"
    return _NAME in environment


def _choice_of_calls(folders: list[Path]) -> bool | None:
    """Return the choice of the attempt that saved last; None if there is no single choice."""
    saves = [save for folder in folders for save in _saves(folder)]
    # A Slurm job may run several commands side by side, each with its own launch script.
    last_run = max(saves).run if saves else None
    choices = {save.sets_hash_seed for save in saves if save.run == last_run}
    return choices.pop() if len(choices) == 1 else None


def _choice_of_plain_loop(folders: list[Path], last_choice: bool | None) -> bool | None:
    """Return the choice with which a plain loop has trained; None if the job has none."""
    for folder in folders:
        status = read_document(folder / formats.STATUS_FILE, formats.STATUS_SCHEMA) or {}
        if status.get("framework") == formats.PLAIN_LOOP:
            return status.get("sets_hash_seed", last_choice) is not False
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


def _record_files(job_folder: Path) -> list[Path]:
    try:
        return list(itertools.islice(job_folder.glob(f"*/{formats.RECORD_FILE}"), _RECORDS_MAX))
    except OSError:
        return []


def _saves(job_folder: Path) -> Iterator[_Save]:
    """Read the records' JSON directly, because the agent must not load the rest of the hook."""
    for path in _record_files(job_folder):
        fields = read_document(path, formats.RESUME_SCHEMA) or {}
        with contextlib.suppress(LookupError, TypeError, ValueError, OverflowError):
            saved_at = float(fields["checkpoints"][0]["saved_at_unix_seconds"])
            choice = fields.get("sets_hash_seed", "sorted_hashes" in fields)
            yield _Save(saved_at, str(fields["started_in"]), choice is not False)


def _has_default(commands: Iterable[list[str]]) -> bool:
    """Return whether shell commands read the variable, and also pass it on to a program."""
    is_read = is_passed = False
    for words in commands:
        if {"echo", "printf"}.intersection(words[:2]):
            continue
        # Passing the inherited value on, as in `PYTHONHASHSEED=$PYTHONHASHSEED`, gives no default.
        words = [word for word in words if not re.fullmatch(rf"{_NAME}=\$\{{?{_NAME}\}}?", word)]
        line = " ".join(words)
        is_prefix = any(word.startswith(f"{_NAME}=") for word in words[:-1])
        is_read = is_read or _READ.search(line) is not None
        is_passed = is_passed or is_prefix or _EXPORT.search(line) is not None
    return is_read and is_passed
