"""Decides whether a start of a job gets its resume arguments. Calls block.

These arguments, such as `--resume ckpt/last.pt`, make a program load its own checkpoint. They are
added only once the job has written a checkpoint. `{latest}` in a path stands for the highest number
that such a checkpoint has.
"""

from __future__ import annotations

import contextlib
import glob
import os
import re
from pathlib import Path

from .saved_files import CLOCK_SKEW_SECONDS, SETTINGS_SUFFIXES, saved_files

LATEST = "{latest}"
_COMPLETE_RATIO = 0.99
"""A numbered checkpoint that is smaller than this share of the one before it was cut short."""


def choose(words: list[str], folder: Path, workdir: Path, since_unix_seconds: float) -> list[str]:
    """Return the arguments to add; none before the job has written a checkpoint.

    If an argument names a path in the checkpoint folder, the checkpoint must be there. A file from
    before `since_unix_seconds` belongs to an earlier job.
    """
    since_unix_seconds -= CLOCK_SKEW_SECONDS
    if pattern := next((_value(word) for word in words if LATEST in word), None):
        number = _latest_number(workdir / pattern, since_unix_seconds)
        return [] if number is None else [word.replace(LATEST, number) for word in words]
    folder = Path(os.path.normpath(workdir / folder))
    values = map(_value, words)
    paths = [Path(os.path.normpath(workdir / value)) for value in values if _is_path(value)]
    targets = [path for path in paths if path.is_relative_to(folder)] or [folder]
    return words if all(_sizes(target, since_unix_seconds) for target in targets) else []


def _latest_number(pattern: Path, since_unix_seconds: float) -> str | None:
    """Return the number of the newest complete checkpoint, as its name spells it."""
    first, *others = str(pattern).split(LATEST)
    name = re.compile(re.escape(first) + r"(\d+)" + r"(?:\1)".join(map(re.escape, others)))
    matches = map(name.fullmatch, glob.glob("[0-9]*".join(map(glob.escape, [first, *others]))))
    newest_first = sorted(filter(None, matches), key=lambda match: -int(match[1]))
    found = ((match[1], _sizes(Path(match[0]), since_unix_seconds)) for match in newest_first)
    saved = (pair for pair in found if pair[1])
    number, sizes = next(saved, (None, []))
    previous_number, previous_sizes = next(saved, (None, []))
    if len(sizes) < len(previous_sizes) or sum(sizes) < _COMPLETE_RATIO * sum(previous_sizes):
        return previous_number
    return number


def _sizes(top: Path, since_unix_seconds: float) -> list[int]:
    """Return the sizes of the checkpoint's files that this job has written."""
    sizes = []
    for path, written in saved_files(top):
        if written >= since_unix_seconds and (path == top or path.suffix not in SETTINGS_SUFFIXES):
            with contextlib.suppress(OSError):
                sizes.append(path.stat().st_size)
    return sizes


def _value(word: str) -> str:
    """Return the value of `--option=value` or `key=value`. A file's name may contain `=` too."""
    name, _, value = word.partition("=")
    return value if value and os.sep not in name and LATEST not in name else word


def _is_path(value: str) -> bool:
    return os.sep in value or Path(value).suffix[1:].isalpha()
