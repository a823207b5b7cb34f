"""Reads GPU power from log files, with the default options."""

import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack

from esnode.recordings._log_files import PIPE_BYTES_MAX, find_logs
from esnode.recordings._log_table import LogOptions
from esnode.recordings._logs import LogSource
from esnode.recordings.series import SeriesSet

FILES_BYTES_MAX = PIPE_BYTES_MAX
"""Applies only to a pipe."""


def read_csv_files(
    paths: Sequence[str], series: SeriesSet, *, since_ms: int, on_progress: Callable[[str], None]
) -> None:
    """Add the files' GPUs. A file without node names is one node, named after the file."""
    with ExitStack() as stack:
        logs = find_logs(paths, stack)
        LogSource(logs, LogOptions(), (since_ms, sys.maxsize), on_progress).read(series)
