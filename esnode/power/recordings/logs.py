"""Reads GPU power logs from files, as input for the estimate of a rack's capacity.

A log can cover months, which is too much to keep in memory. So the files are read in two passes.
The first pass keeps a *track* of each GPU: a coarse summary of its draw over the whole period. The
tracks determine a few *windows*: short periods that represent the recording. The second pass keeps
the individual samples within those windows.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import pairwise
from pathlib import Path
from statistics import median_low

from esnode.power.forecast.sampling import STEP_MS_MIN, window_ms_for
from esnode.power.forecast.track import Track, windows_of
from esnode.power.recordings import RecordingError, metrics
from esnode.power.recordings.labels import origin_of, value_of
from esnode.power.recordings.log_files import LogFile, node_names
from esnode.power.recordings.log_table import LogOptions, LogTable, SeriesKey, quantity_of
from esnode.power.recordings.metrics import Labels, Quantity
from esnode.power.recordings.plausibility import DrawCheck
from esnode.power.recordings.series import GPU_WATTS_MAX, GPU_WATTS_MIN, SeriesSet

# How many of a series' first times are kept, to find its sampling interval and repeated times.
_FIRST_TIMES = 32
_SERIES_MAX = 100_000
_PROGRESS_READINGS = 200_000


class _Scanned:
    """The first pass over one series of draws."""

    def __init__(self, key: SeriesKey, *, is_named_gpu: bool) -> None:
        self.track = Track()
        self.maxima = Track()
        _, labels = key
        self.check = DrawCheck(metrics.model_of(dict(labels)), is_named_gpu=is_named_gpu)
        self.first_times: list[int] = []

    @property
    def has_repeated_times(self) -> bool:
        """Whether the series has many readings per second, as if several GPUs had been merged.

        A log that has readings in every consecutive second is exempt: it may just be sampled faster
        than its timestamps can show.
        """
        seconds = sorted({at // 1000 for at in self.first_times})
        is_fast = all(later - earlier == 1 for earlier, later in pairwise(seconds))
        return len(self.first_times) >= 1.5 * len(seconds) and not is_fast


class LogSource:
    """Reads GPU power from log files.

    The constructor scans every file once, keeping only a coarse `Track` of each GPU. `read` chooses
    windows from those tracks, and reads the files again for the samples in them. Each series also
    gets the label `folder`, which names its file's folder.
    """

    def __init__(
        self,
        files: Sequence[LogFile],
        options: LogOptions,
        period_ms: tuple[int, int],
        on_progress: Callable[[str], None],
    ) -> None:
        self._since_ms, self._until_ms = period_ms
        self._on_progress = on_progress
        tables = [LogTable(file, options) for file in files]
        self._scans = {table: self._scan(table) for table in tables}
        self._origin = files[0].path if len(files) == 1 else f"{len(files)} files"
        if not any(self._scans.values()):
            for table in tables:  # beside usable logs, such a log is only left out
                table.require_rows()
            when = " after --since and before --until" if self._has_rows(tables) else ""
            raise RecordingError(f"{self._origin}: has no readings{when}")
        self._nodes = node_names({table.path: self._periods(table) for table in tables})

    @staticmethod
    def _has_rows(tables: Sequence[LogTable]) -> bool:
        return any(next(table.readings(lambda *_: True), None) for table in tables)

    def _overlaps_period(self, first_ms: int, last_ms: int) -> bool:
        return self._since_ms <= last_ms and first_ms <= self._until_ms

    def _scan(self, table: LogTable) -> dict[SeriesKey, _Scanned]:
        """Make the first pass over a log, and note what may make its series misleading."""
        scans: dict[SeriesKey, _Scanned] = {}
        readings = table.readings(self._overlaps_period, only_draws=True)
        for count, (key, at_ms, watts) in enumerate(readings):
            if count % _PROGRESS_READINGS == 0:
                self._on_progress(f"reading {table.path}: {count:,} readings")
            scanned = scans.get(key)
            if scanned is None:
                quantity, labels = key
                if quantity is Quantity.HIGHEST_DRAW:
                    of_draw = scans.get((Quantity.DRAW, labels))
                    if of_draw and GPU_WATTS_MIN <= watts <= GPU_WATTS_MAX:
                        of_draw.maxima.add(at_ms, watts)
                    continue
                scanned = _Scanned(key, is_named_gpu=table.names_gpus)
                scans[key] = scanned
            scanned.check.add(watts)
            if len(scanned.first_times) < _FIRST_TIMES:
                scanned.first_times.append(at_ms)
                if len(scans) > _SERIES_MAX:
                    raise RecordingError(
                        f"{table.path}: has over {_SERIES_MAX:,} series; pass --columns gpu=NAME"
                    )
            if GPU_WATTS_MIN <= watts <= GPU_WATTS_MAX:
                scanned.track.add(at_ms, watts)
        _require_names(table.path, [dict(labels) for _, labels in scans])
        if any(scanned.has_repeated_times for scanned in scans.values()):
            table.warnings[
                f"{table.path} has several readings of one GPU at the same time. If it holds "
                "several nodes, they were merged; pass --columns node=NAME."
            ] = None
        is_one_per_node = {*table.round_sizes.values()} == {1}
        if is_one_per_node and not all(scanned.check.is_gpu for scanned in scans.values()):
            table.warnings[
                "The log has one draw per node, and nothing says that it is a GPU's. If these are "
                "whole nodes, this estimate is wrong: record each GPU's draw."
            ] = None
        return scans

    def _periods(self, table: LogTable) -> dict[str, tuple[int, int]]:
        """Return the period of each GPU whose node only the file's name can tell."""
        return {
            metrics.index_of(dict(labels)): scanned.track.period_ms
            for (_, labels), scanned in self._scans[table].items()
            if scanned.track and not origin_of(dict(labels), metrics.NODE_LABELS)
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
        """Add all GPUs to `series`, or only those that match `group`, a label and its value.

        The first pass has scanned each log. This call chooses the windows to replay from those
        scans, and reads the logs again for the samples in these windows.
        """

        def is_selected(labels: Labels) -> bool:
            if group is None:
                return True
            label, value = group
            return value_of(labels, label).lower() == value.lower()

        series.origin = self._origin

        # Register each selected GPU, without samples so far. `tables` serves as an ordered set.
        tables = {}
        tracks = []
        gaps = []
        gpus = set()
        for table, scan in self._scans.items():
            self._add_unread(table, series, is_selected)
            for key, scanned in scan.items():
                if is_selected(labels := self._labels(table, key)):
                    # The windows may miss the readings that are too high.
                    series.whole_checks.append((table.path, scanned.check))
                    series.add(Quantity.DRAW, labels, ())
                    series.add_track(labels, scanned.track, scanned.maxima)
                    tables[table] = True
                    if scanned.track:
                        tracks.append(scanned.track)
                    gaps += [
                        # The gaps between readings give the log's sampling interval.
                        later - earlier
                        for earlier, later in pairwise(sorted({*scanned.first_times}))
                    ]
                    gpu = metrics.uuid_of(labels) or metrics.index_of(labels)
                    gpus.add((metrics.node_of(labels, series.node_labels), gpu))
        if not tracks:
            return
        series.stated_gpu_count = max(table.stated_gpu_count for table in tables)

        # The sampling interval is the median gap, rounded to whole seconds.
        window_ms = window_ms_for(round(median_low(gaps or [0]), -3))
        starts = windows_of(tracks, len(gpus), window_ms)

        def is_wanted(first_ms: int, last_ms: int) -> bool:
            started_count = bisect_right(starts, last_ms)
            if not started_count or first_ms >= starts[started_count - 1] + window_ms:
                return False
            return self._overlaps_period(first_ms, last_ms)

        # The second pass keeps at most one sample per `STEP_MS_MIN` of each series.
        for table in tables:
            self._on_progress(f"sampling {table.path}")
            points_by_key: defaultdict[SeriesKey, list[tuple[int, float]]] = defaultdict(list)
            selected: dict[SeriesKey, bool] = {}
            for key, at_ms, watts in table.readings(is_wanted):
                if key not in selected:
                    selected[key] = is_selected(self._labels(table, key))
                if not selected[key]:
                    continue
                points = points_by_key[key]
                if not points or abs(at_ms - points[-1][0]) >= STEP_MS_MIN:
                    points.append((at_ms, watts))
            for key, points in points_by_key.items():
                series.add(quantity_of(key), self._labels(table, key), sorted(points))
            series.warnings |= table.warnings
            if table.skipped_warning:
                series.warnings[table.skipped_warning] = None
            series.round_sizes.update(table.round_sizes.values())

    def _add_unread(
        self, table: LogTable, series: SeriesSet, is_selected: Callable[[Labels], bool]
    ) -> None:
        """Add a log's GPUs that have no reading, so that the estimate counts them."""
        scan = self._scans[table]
        if not scan and is_selected(labels := self._labels(table, (Quantity.DRAW, frozenset()))):
            read_nodes = {self._nodes[other.path] for other, found in self._scans.items() if found}
            if self._nodes[table.path] not in read_nodes:
                series.add(Quantity.DRAW, {**labels, "gpu": "0"}, ())
            elif not self._has_rows([table]):
                series.warnings[
                    f"{table.path} has no readings. If it is another node's log, this estimate is "
                    "too high."
                ] = None

        # A row without the node's name, in a log that names nodes, is an event and not a GPU.
        names_nodes = any(map(_names_node, scan))
        for key in table.series_with_blanks - scan.keys():
            labels = self._labels(table, key)
            is_gpu = metrics.uuid_of(labels) or metrics.index_of(labels)
            if is_gpu and is_selected(labels) and (_names_node(key) or not names_nodes):
                series.add(Quantity.DRAW, labels, ())


def _names_node(key: SeriesKey) -> bool:
    _, labels = key
    return bool(origin_of(dict(labels), metrics.NODE_LABELS))


def _require_names(path: str, label_sets: Sequence[Labels]) -> None:
    """Refuse readings that lack a name which others have. They would count as one more GPU."""
    names: dict[str, Sequence[object]] = {
        "node": [origin_of(labels, metrics.NODE_LABELS) for labels in label_sets],
        "GPU": [metrics.uuid_of(labels) or metrics.index_of(labels) for labels in label_sets],
    }
    for noun, found in names.items():
        if any(found) and not all(found):
            raise RecordingError(
                f"{path}: some readings name their {noun}, and others do not; complete or remove "
                "those"
            )
