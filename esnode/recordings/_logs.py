"""Reads power logs in two passes: the draw of the whole period, and then the windows to replay."""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import pairwise
from pathlib import Path
from statistics import median_low

from esnode.power.capacity._track import Track, windows_of
from esnode.power.capacity.sampling import STEP_MS_MIN, window_ms_for
from esnode.recordings import RecordingError, metrics
from esnode.recordings._labels import origin_of, value_of
from esnode.recordings._log_files import LogFile, node_names
from esnode.recordings._log_table import LogOptions, LogTable, SeriesKey
from esnode.recordings._plausibility import DrawCheck
from esnode.recordings.metrics import Labels, Quantity
from esnode.recordings.series import GPU_WATTS_MAX, GPU_WATTS_MIN, SeriesSet

_FIRST_TIMES = 32
_SERIES_MAX = 100_000
_PROGRESS_READINGS = 200_000


class _Scanned:
    """The first pass over one series of draws."""

    def __init__(self, key: SeriesKey, *, is_named_gpu: bool) -> None:
        self.track = Track()
        self.check = DrawCheck(metrics.model_of(dict(key[1])), is_named_gpu=is_named_gpu)
        self.first_times: list[int] = []

    @property
    def has_repeated_times(self) -> bool:
        """Whether most times repeat, other than in a fast log that has only whole seconds."""
        seconds = sorted({at // 1000 for at in self.first_times})
        is_fast = all(b - a == 1 for a, b in pairwise(seconds))
        return len(self.first_times) >= 1.5 * len(seconds) and not is_fast


class LogSource:
    """Log files. Each also has the label `folder`."""

    def __init__(
        self,
        files: Sequence[LogFile],
        options: LogOptions,
        period_ms: tuple[int, int],
        on_progress: Callable[[str], None],
    ) -> None:
        self._period = range(period_ms[0], period_ms[1] + 1)
        self._on_progress = on_progress
        tables = [LogTable(file, options) for file in files]
        self._scans = {table: self._scan(table) for table in tables}
        self._origin = files[0].path if len(files) == 1 else f"{len(files)} files"
        if not any(self._scans.values()):
            when = " after --since and before --until" * self._has_rows(tables)
            raise RecordingError(f"{self._origin}: has no readings{when}")
        self._nodes = node_names({table.path: self._periods(table) for table in tables})

    @staticmethod
    def _has_rows(tables: Sequence[LogTable]) -> bool:
        return any(next(table.readings(lambda _: True), None) for table in tables)

    def _scan(self, table: LogTable) -> dict[SeriesKey, _Scanned]:
        found: dict[SeriesKey, _Scanned] = {}
        readings = table.readings(self._period.__contains__, only_draws=True)
        for count, (key, at_ms, watts) in enumerate(readings):
            if count % _PROGRESS_READINGS == 0:
                self._on_progress(f"reading {table.path}: {count:,} readings")
            if (one := found.get(key)) is None:
                one = found[key] = _Scanned(key, is_named_gpu=table.names_gpus)
            one.check.add(watts)
            if len(one.first_times) < _FIRST_TIMES:
                one.first_times.append(at_ms)
                if len(found) > _SERIES_MAX:
                    raise RecordingError(
                        f"{table.path}: has over {_SERIES_MAX:,} series; pass --columns gpu=NAME"
                    )
            if GPU_WATTS_MIN <= watts <= GPU_WATTS_MAX:
                one.track.add(at_ms, watts)
        if any(one.has_repeated_times for one in found.values()):
            table.warnings[
                f"{table.path} has several readings of one GPU at the same time. If it holds "
                "several nodes, they were merged; pass --columns node=NAME."
            ] = None
        is_one_per_node = {*table.round_sizes.values()} == {1}
        if is_one_per_node and not all(one.check.is_gpu for one in found.values()):
            table.warnings[
                "The log has one draw per node, and nothing says that it is a GPU's. If these are "
                "whole nodes, this estimate is wrong: record each GPU's draw."
            ] = None
        return found

    def _periods(self, table: LogTable) -> dict[str, tuple[int, int]]:
        """Return the period of each GPU whose node only the file's name can tell."""
        return {
            metrics.index_of(dict(labels)): one.track.period_ms
            for (_, labels), one in self._scans[table].items()
            if one.track and not origin_of(dict(labels), metrics.NODE_LABELS)
        }

    def _labels(self, table: LogTable, key: SeriesKey) -> Labels:
        folder = Path(table.path).absolute().parent.name
        return {
            "instance": self._nodes[table.path].replace(":", "-"),
            "folder": folder,
            **dict(key[1]),
        }

    def label_sets(self) -> list[Labels]:
        """Return the labels of every series of draws."""
        return [self._labels(table, key) for table, scan in self._scans.items() for key in scan]

    def read(self, series: SeriesSet, group: tuple[str, str] | None = None) -> None:
        """Add all GPUs, or those that have a label with a value."""

        def is_selected(labels: Labels) -> bool:
            return group is None or value_of(labels, group[0]).lower() == group[1].lower()

        series.origin = self._origin
        tables = {}
        tracks = []
        gaps = []
        gpus = set()
        for table, scan in self._scans.items():
            if not scan and is_selected(
                labels := self._labels(table, (Quantity.DRAW, frozenset()))
            ):
                series.add(Quantity.DRAW, {**labels, "gpu": "0"}, ())  # reported as left out
            for key, one in scan.items():
                if is_selected(labels := self._labels(table, key)):
                    one.check.require_plausible(table.path)  # the windows may miss such readings
                    series.highest_watts = max(series.highest_watts, one.check.highest_watts)
                    series.add(Quantity.DRAW, labels, ())
                    series.add_track(labels, one.track)
                    tables[table] = True
                    tracks += [one.track] if one.track else []
                    gaps += [b - a for a, b in pairwise(sorted({*one.first_times}))]
                    gpu = metrics.uuid_of(labels) or metrics.index_of(labels)
                    gpus.add((metrics.node_of(labels, series.node_labels), gpu))
        if not tracks:
            return
        window_ms = window_ms_for(round(median_low(gaps or [0]), -3))
        starts = windows_of(tracks, len(gpus), window_ms)

        def is_wanted(at_ms: int) -> bool:
            before = bisect_right(starts, at_ms)
            return before > 0 and at_ms < starts[before - 1] + window_ms and at_ms in self._period

        for table in tables:
            self._on_progress(f"sampling {table.path}")
            found: defaultdict[SeriesKey, list[tuple[int, float]]] = defaultdict(list)
            selected: dict[SeriesKey, bool] = {}
            for key, at_ms, watts in table.readings(is_wanted):
                if key not in selected:
                    selected[key] = is_selected(self._labels(table, key))
                if selected[key] and (
                    not found[key] or abs(at_ms - found[key][-1][0]) >= STEP_MS_MIN
                ):
                    found[key].append((at_ms, watts))
            for key, points in found.items():
                series.add(key[0], self._labels(table, key), sorted(points))
            series.warnings |= table.warnings
            if table.skipped_warning:
                series.warnings[table.skipped_warning] = None
            series.round_sizes.update(table.round_sizes.values())
