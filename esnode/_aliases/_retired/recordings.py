"""Released functions for recordings that the agent no longer uses."""

import io
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack

from esnode.recordings._log_files import find_logs
from esnode.recordings._log_table import LogOptions
from esnode.recordings._logs import LogSource
from esnode.recordings._server import ServerSource
from esnode.recordings.csv_cells import _DELIMITERS, _reader
from esnode.recordings.matchers import Matcher
from esnode.recordings.prometheus_api import PrometheusApi
from esnode.recordings.series import SeriesSet


def read_rows(text: str, header_pattern: re.Pattern[str]) -> Iterator[tuple[int, list[str]]]:
    """Yield line numbers and trimmed cells, from the first line that has a header cell.

    Raises `csv.Error`. Yields nothing if there is no such line near the start.
    """
    stream = io.StringIO(text)
    for skipped in range(20):
        start, line = stream.tell(), stream.readline()
        splits = {one: next(_reader([line], delimiter=one), list[str]()) for one in _DELIMITERS}
        headers = [
            delimiter
            for delimiter, cells in splits.items()
            if len(cells) > 1 and any(header_pattern.fullmatch(cell.strip()) for cell in cells)
        ]
        if headers:
            stream.seek(start)
            reader = _reader(stream, delimiter=max(headers, key=lambda one: len(splits[one])))
            for row in reader:
                if any(cells := [cell.replace("\xa0", " ").strip() for cell in row]):
                    yield skipped + reader.line_num, cells
            return


def read_csv_files(
    paths: Sequence[str], series: SeriesSet, *, since_ms: int, on_progress: Callable[[str], None]
) -> None:
    """Add the files' GPUs. A file without node names is one node, named after the file."""
    with ExitStack() as stack:
        logs = find_logs(paths, stack)
        LogSource(logs, LogOptions(), (since_ms, sys.maxsize), on_progress).read(series)


def read_prometheus(
    api: PrometheusApi,
    series: SeriesSet,
    *,
    matchers: Sequence[Matcher],
    node_power: Sequence[Matcher] | None,
    period_ms: tuple[int, int],
    on_progress: Callable[[str], None],
) -> None:
    """Add the GPUs that match, and their nodes' meters. `node_power` replaces the known meters."""
    ServerSource(api, matchers, node_power, period_ms, on_progress).read(series)
