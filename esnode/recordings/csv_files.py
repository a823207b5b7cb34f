"""Reads GPU power from the CSV of `nvidia-smi --query-gpu` or of a Grafana panel.

A file is *long* if each row is one GPU at one time, and *wide* if each column is a GPU.
"""

import csv
import re
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from statistics import median_low

from esnode.inputs.errors import BadDocument, BadValue, shortened
from esnode.inputs.files import read_file
from esnode.power.capacity.sampling import choose_windows, window_ms_for
from esnode.recordings import RecordingError, metrics
from esnode.recordings.csv_cells import parse_cell_time, parse_cell_watts, read_rows
from esnode.recordings.matchers import parse_matchers
from esnode.recordings.metrics import Labels, Quantity
from esnode.recordings.series import WINDOWS_MAX, SeriesSet

FILES_BYTES_MAX = 256 << 20
_TIME_HEADER = re.compile(r"(\S+: )?(time|timestamp|date ?time)", re.IGNORECASE)
"""pdsh and clush put the node's name before each line."""
_DRAWS = ("power.draw", "power.draw.average", "power.draw.instant", "value")
_LIMITS = {
    "power.limit": Quantity.LIMIT,
    "enforced.power.limit": Quantity.LIMIT,
    "power.min_limit": Quantity.LOWEST_LIMIT,
    "power.max_limit": Quantity.HIGHEST_LIMIT,
}
_LABELS = {
    "name": "modelName", "gpu_name": "modelName", "modelname": "modelName",
    "pci.bus_id": "gpu_id", "gpu_bus_id": "gpu_id", "gpu_i_id": "GPU_I_ID",
}  # fmt: skip
_LEGEND = re.compile(
    r"(?:(?P<node>\S+?)(?:\s*[:/|,]\s*|\s+-?\s*|[-_](?=gpu)))?(?:gpu[ #]?)?(?P<gpu>[0-9]{1,2})",
    re.IGNORECASE,
)
_QUERY = "nvidia-smi --query-gpu=timestamp,index,name,power.draw,power.limit --format=csv -l 5"

_Key = tuple[Quantity, tuple[tuple[str, str], ...]]


def read_csv_files(
    paths: Sequence[str], series: SeriesSet, *, since_ms: int, on_progress: Callable[[str], None]
) -> None:
    """Add the files' GPUs. A file without node names is one node, named after the file."""
    files, left_bytes = [], FILES_BYTES_MAX
    stems = [Path(path).stem for path in paths]
    for path, stem in zip(paths, stems, strict=True):
        on_progress(f"reading {path}")
        try:
            text = read_file(path, left_bytes)
        except BadDocument as error:
            raise RecordingError(f"{path}: {error}") from error
        left_bytes -= len(text)
        files.append(_CsvFile(path, text, stem if stems.count(stem) == 1 else path))
    times = [sorted({at for at, _, _ in file.rows() if at >= since_ms}) for file in files]
    for file, found in zip(files, times, strict=True):
        if not found:
            raise RecordingError(f"{file.path}: has no readings{' after --since' * bool(since_ms)}")
    gaps = [later - at for at, later in pairwise(times[0]) if later - at > 500]
    window_ms = window_ms_for(median_low(gaps or [0]))
    starts = choose_windows((at for found in times for at in found), WINDOWS_MAX, window_ms)

    def is_wanted(at_ms: int) -> bool:
        before = bisect_right(starts, at_ms)
        return before > 0 and at_ms < starts[before - 1] + window_ms

    for file in files:
        on_progress(f"sampling {file.path}")
        for (quantity, labels), points in file.read(is_wanted).items():
            series.add(quantity, dict(labels), sorted(points.items()))
    series.origin = paths[0] if len(paths) == 1 else f"{len(paths)} files"


class _CsvFile:
    """One file's text."""

    def __init__(self, path: str, text: str, node: str) -> None:
        self.path = path
        self._text = text
        self._node = node
        self._line = 1
        with self._located():
            header = next(read_rows(text, _TIME_HEADER), (1, []))
        self._line, self._header = header
        if not self._header:
            raise RecordingError(
                f"{path}: has no header with a time column; export a Grafana panel, "
                f"or run `{_QUERY}`"
            )
        self._time = next(i for i, cell in enumerate(self._header) if _TIME_HEADER.fullmatch(cell))
        self._names = [
            re.sub(r"\s*(\[.*\]|#[A-Z])$", "", cell).lower().removeprefix("gpu.")
            for cell in self._header
        ]
        draws = (self._names.index(name) for name in _DRAWS if name in self._names)
        self._draw = next(draws, None)
        self._has_nodes = not {*self._names}.isdisjoint((*metrics.NODE_LABELS, "series", "metric"))

    def rows(self) -> Iterator[tuple[int, str, list[str]]]:
        """Yield each row's time, node and cells."""
        with self._located():
            short, is_after_header = None, False
            latest_ms: dict[str, int] = {}
            for line, cells in read_rows(self._text, _TIME_HEADER):
                if short is not None:  # only the last line may have been cut off
                    raise BadDocument(f"has {short} cells, but the header has {len(self._header)}")
                self._line = line
                if len(cells) < len(self._header) or any(cells[len(self._header) :]):
                    short = len(cells)
                elif _TIME_HEADER.fullmatch(cells[self._time]):
                    is_after_header = True
                else:
                    node, _, time = cells[self._time].rpartition(": ")
                    with self._parsing(time):
                        at_ms = parse_cell_time(time)
                    if is_after_header and not self._has_nodes and at_ms < latest_ms.get(node, 0):
                        raise BadDocument(
                            "starts again at an earlier time, as if several nodes' files were "
                            "joined; pass each with its own --file"
                        )
                    is_after_header, latest_ms[node] = False, at_ms
                    yield at_ms, node or self._node, cells

    def read(self, is_wanted: Callable[[int], bool]) -> Mapping[_Key, dict[int, float]]:
        """Return the series at the wanted times."""
        found: defaultdict[_Key, dict[int, float]] = defaultdict(dict)
        with self._located():
            wide = self._wide_columns() if self._draw is None else {}
            for at_ms, node, cells in self.rows():
                if is_wanted(at_ms):
                    for column, (quantity, labels) in (wide or self._long_columns(cells)).items():
                        if cells[column]:
                            key = quantity, tuple({"instance": node, **labels}.items())
                            with self._parsing(cells[column]):
                                found[key][at_ms] = parse_cell_watts(cells[column])
        return found

    def _wide_columns(self) -> dict[int, tuple[Quantity, Labels]]:
        self._line = next(read_rows(self._text, _TIME_HEADER))[0]
        if {"index", "uuid", "name"} & {*self._names}:
            raise BadDocument(f"has no column power.draw; record with `{_QUERY}`")
        columns = {i: cell for i, cell in enumerate(self._header) if cell and i != self._time}
        if len({*columns.values()}) < len(columns):
            raise BadDocument(
                "has columns of the same name; set the legend to {{Hostname}} GPU {{gpu}}"
            )
        series = {column: _series_of(legend) for column, legend in columns.items()}
        return {column: one for column, one in series.items() if one is not None}

    def _long_columns(self, cells: Sequence[str]) -> dict[int, tuple[Quantity, Labels]]:
        assert self._draw is not None
        named = dict(zip(self._names, cells, strict=False))
        renamed = ((_LABELS.get(name, name), cell) for name, cell in named.items())
        labels: Labels = {key: cell for key, cell in renamed if key in metrics.KNOWN_LABELS}
        quantity = metrics.GPU_METRICS.get(named.get("__name__", metrics.DRAW_METRICS[0]))
        if legend := named.get("series") or named.get("metric"):
            quantity, labels = _series_of(legend) or (None, {})
        if quantity is None:
            return {}
        if not (metrics.index_of(labels) or metrics.uuid_of(labels)):
            raise BadDocument(f"has no column index or uuid; record with `{_QUERY}`")
        limits = {i: _LIMITS[name] for i, name in enumerate(self._names) if name in _LIMITS}
        return {column: (one, labels) for column, one in {self._draw: quantity, **limits}.items()}

    @contextmanager
    def _parsing(self, cell: str) -> Iterator[None]:
        try:
            yield
        except BadValue as error:
            raise BadDocument(f"{shortened(cell)!r} {error}") from error

    @contextmanager
    def _located(self) -> Iterator[None]:
        try:
            yield
        except (BadDocument, csv.Error) as error:
            raise RecordingError(f"{self.path}: line {self._line}: {error}") from error


def _series_of(legend: str) -> tuple[Quantity, Labels] | None:
    """Read a series' name in Grafana; None if it is another metric."""
    name, brace, rest = legend.partition("{")
    if brace and (matchers := parse_matchers(brace + rest)) is not None:
        labels = {"__name__": name.strip(), **{one.label: one.value for one in matchers}}
        quantity = metrics.GPU_METRICS.get(labels["__name__"] or metrics.DRAW_METRICS[0])
        return None if quantity is None else (quantity, labels)
    if found := _LEGEND.fullmatch(legend):
        node = found["node"] if (found["node"] or "gpu").lower() != "gpu" else ""
        return Quantity.DRAW, {"gpu": str(int(found["gpu"])), **({"host": node} if node else {})}
    raise BadDocument(
        f"cannot tell the GPU of {shortened(legend)!r}; export one series per GPU, with the legend "
        "{{Hostname}} GPU {{gpu}}"
    )
