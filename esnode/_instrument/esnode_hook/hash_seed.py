"""Decides whether an attempt (one start) of a job gets a `PYTHONHASHSEED` from esnode. Calls block.

`list(set(labels))` follows Python's hash seed, so a training resumes only if every attempt has the
same seed. But esnode's seed would override a launch script's `${PYTHONHASHSEED:-42}`, and the
labels would then have another order in training than in a later evaluation.

A job that has saved keeps the choice with which it saved. The hook of 0.10.0 always set the seed,
and earlier hooks never did. Neither recorded that, but only 0.10.0 wrote `sorted_hashes`.
"""

from __future__ import annotations

import contextlib
import itertools
import re
from typing import TYPE_CHECKING, NamedTuple

from . import formats, state_folder
from .files import read_document
from .launch_scripts import shell_commands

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
) -> bool:
    """Return whether to give the job a seed. `variables` is the job's own environment."""
    recorded = _recorded_choice(checkpoint_folder, job_id)
    if recorded is not None:
        return recorded
    return not _has_default(shell_commands(command, str(workdir), variables))


def _recorded_choice(checkpoint_folder: Path, job_id: str) -> bool | None:
    """Return the choice of the attempt that saved last; None if there is no single choice."""
    tops = state_folder.beside(checkpoint_folder), state_folder.inside(checkpoint_folder)
    folders = [top / formats.job_folder_name(job_id) for top in tops]
    if saves := [save for folder in folders for save in _saves(folder)]:
        # A Slurm job may run several commands side by side, each with its own launch script.
        last_run = max(saves).run
        choices = {save.sets_hash_seed for save in saves if save.run == last_run}
        return choices.pop() if len(choices) == 1 else None
    # A plain loop has only a status, which does not tell the older releases apart.
    for folder in folders:
        status = read_document(folder / formats.STATUS_FILE, formats.STATUS_SCHEMA) or {}
        if status.get("framework") == formats.PLAIN_LOOP:
            return status.get("sets_hash_seed") is not False
    return None


def _saves(job_folder: Path) -> Iterator[_Save]:
    """Read the records' JSON directly, because the agent must not load the rest of the hook."""
    with contextlib.suppress(OSError):
        for path in itertools.islice(job_folder.glob(f"*/{formats.RECORD_FILE}"), _RECORDS_MAX):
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
