"""Recognizes *volatile* values, which change when a job restarts without changing its training.

Before it resumes from a checkpoint, the training hook compares hashes of the job's settings with
those of the *attempt* (start of the job) that saved. Timestamps, output folders, host names and the
like would make every attempt look different, so they are masked or left out first.
"""

from __future__ import annotations

import math
import os
import re
import time
from datetime import datetime, timezone
from typing import TYPE_CHECKING, Any

from .inspection import is_instance

if TYPE_CHECKING:
    from collections.abc import Iterable

NOW = "<now>"
"""Replaces a date or time at which the job ran."""
_DAY_SECONDS = 86_400
_JOB_DAYS_MAX = 400
_IMPORTED_AT = time.monotonic()
_IMPORTED_AT_UNIX_SECONDS = time.time()
_START_UP_SECONDS_MAX = 600

# Words in a setting's name that mark it as volatile: `output_dir`, `run_name`, `num_workers`.
_NAME = re.compile(
    r"""(^|_)(
        (output|out|log|logs|logging|save|run|exp|experiment|results?|tmp|temp|work)
            _?(dir|folder)
        | (run|exp|experiment|job|wandb)_?(name|id)
        | (ckpt|checkpoint)_?(dir|path) | default_root_dir | dirpath | last_(ckpt|checkpoint)
        | resume | overwrite | cache | cached | fingerprint | (hub|hf|auth|access)_token
        | device | host | hostname | port | pid | attempt | workers | local_rank | time?stamp
    )($|_)""",
    re.IGNORECASE | re.VERBOSE,
)
# A date with an optional time of day: `20261130`, `2026-11-30_12-00-00`.
_DATE = re.compile(
    r"(?<!\d)(20\d\d)[-_./]?(\d\d)[-_./]?(\d\d)"
    r"([T_ /.-]?\d\d[-_:.h]?\d\d([-_:.m]?\d\d([-_.]?\d+)?)?)?"
)
# Unix time in seconds, milliseconds, microseconds or nanoseconds. The first group is the seconds.
_UNIX_TIME = re.compile(r"(?<![\d.])(\d{10})(\d{3}|\d{6}|\d{9}|\.\d+)?(?!\d)")
# A duration as `str(timedelta)` and progress logs write it: `0:00:03`, `2 days, 4:05:06.5`.
_DURATION = re.compile(r"(\d+ days?, )?\d+:\d\d:\d\d(\.\d+)?")


def is_time_reading(value: object) -> bool:
    """Return whether a value says when this process did something, or how long that took."""
    if type(value) is str:
        return _DURATION.fullmatch(value) is not None
    return is_instance(value, datetime) or (type(value) is float and is_unix_time(value))


def is_volatile_name(name: str) -> bool:
    """Return whether a name is that of a run's location or bookkeeping."""
    return _NAME.search(name) is not None


def is_unix_time(value: float) -> bool:
    """Return whether a number lies between this process's start and a deadline a month from now."""
    earliest = _IMPORTED_AT_UNIX_SECONDS - _START_UP_SECONDS_MAX
    return earliest <= value <= time.time() + 30 * _DAY_SECONDS


def may_be_clock(value: Any) -> bool:
    """Return whether a value looks like a reading of this process's clocks, or a deadline."""
    if type(value) is float and _IMPORTED_AT <= value <= time.monotonic() + _DAY_SECONDS:
        # Unlike a sum of losses or a constant, the monotonic clock has whole nanoseconds.
        return abs(value - round(value, 9)) <= math.ulp(value) < abs(value - round(value, 5))
    return is_instance(value, (int, float)) and is_unix_time(value)


class Volatile:
    """Masks the times at which the job runs, and the folders of one attempt.

    The period is counted from the job's first training, so a constant is masked in every attempt
    or in none. Earlier dates, such as those of a data set, stay as they are. By default, no
    date is masked.
    """

    def __init__(self, began_unix_seconds: float = math.inf, folders: Iterable[str] = ()) -> None:
        self._earliest = began_unix_seconds - 2 * _DAY_SECONDS
        self._latest = began_unix_seconds + _JOB_DAYS_MAX * _DAY_SECONDS
        self._directory = os.getcwd()
        self._folders = {os.path.abspath(folder) for folder in folders} - {self._directory}

    def holds_output(self, folder: str) -> bool:
        """Return whether a folder is, or contains, the working directory or an output folder."""
        prefix = os.path.join(os.path.abspath(folder), "")
        return any((own + os.sep).startswith(prefix) for own in (self._directory, *self._folders))

    def is_time(self, number: float) -> bool:
        """Return whether a number is a reading of a clock."""
        # A fraction between the process's start-up and now may come from `time.monotonic()`.
        if type(number) is float and not number.is_integer():
            earliest = max(_START_UP_SECONDS_MAX, _IMPORTED_AT - _START_UP_SECONDS_MAX)
            if min(earliest, _IMPORTED_AT) <= number <= time.monotonic():
                return True
        # Otherwise it may be a Unix time in seconds, milliseconds or nanoseconds.
        return any(self._earliest * unit <= number <= self._latest * unit for unit in (1, 1e3, 1e9))

    def text(self, text: str) -> str:
        """Return a text without its volatile parts."""
        if self._folders and text and os.path.abspath(text) in self._folders:
            return "<output>"
        # A private working directory has another path on each node.
        text = "." if text == self._directory else text.replace(self._directory + os.sep, "")
        return _UNIX_TIME.sub(self._mask_unix_time, _DATE.sub(self._mask_date, text))

    def _mask_date(self, match: re.Match[str]) -> str:
        try:
            date = datetime(int(match[1]), int(match[2]), int(match[3]), tzinfo=timezone.utc)
        except ValueError:
            return match[0]
        return NOW if self._earliest <= date.timestamp() <= self._latest else match[0]

    def _mask_unix_time(self, match: re.Match[str]) -> str:
        return NOW if self._earliest <= int(match[1]) <= self._latest else match[0]
