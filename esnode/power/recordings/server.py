"""Reads recorded GPU power from a Prometheus server, for the estimate of a rack's capacity.

Fetching every raw sample of a long period would be too slow. So the server is first asked for a
*track* of each node: its GPUs' total draw, averaged in coarse steps over the whole period. The
tracks determine a few *windows*, which are short periods that represent the recording, and raw
samples are fetched only for those. A *meter* is a metric of a whole node's draw, such as IPMI's.

Every query names one metric exactly, as Google's service requires. Times lie on a grid from the
Unix epoch, so the result does not depend on how far the period reaches beyond the data.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property
from itertools import pairwise
from statistics import median_low

from esnode.base.times import utc_text
from esnode.power.forecast.sampling import WINDOW_MS, spread, window_ms_for
from esnode.power.forecast.track import STEPS_MAX, Track, step_ms_for, windows_of
from esnode.power.recordings import RecordingError, SourceForbids, SourceUnreachable, metrics
from esnode.power.recordings.labels import GPU_LABELS, INDEX_LABELS, describe_labels
from esnode.power.recordings.matchers import Matcher, any_of, selector
from esnode.power.recordings.metrics import Labels, Quantity
from esnode.power.recordings.prometheus_api import PrometheusApi, Series
from esnode.power.recordings.series import GPU_WATTS_MAX, GPU_WATTS_MIN, SeriesSet

_Period = tuple[int, int]
_Selection = tuple[str, tuple[Matcher, ...]]
"""A metric and its matchers."""

_MINUTE_MS = 60_000
_HOUR_MS = 3_600_000
_DAY_MS = 24 * _HOUR_MS
_POINTS_MAX = 2_000_000
_QUERY_POINTS_MAX = 50_000
_QUERY_STEPS_MAX = 10_000
_PROBES = 8
_METER_WATTS_MAX = 100_000
# The names of the draw metrics, each also in lower case, which is how Azure returns them.
_DRAWS = dict.fromkeys(form for name in metrics.DRAW_METRICS for form in (name, name.lower()))
# AMD's first partition reports the draw of the whole package, so the others are excluded.
_FIRST_PARTITION = Matcher("gpu_partition_id", "!~", "[1-9].*")


class ServerSource:
    """Reads the selected GPUs, and their nodes' meters, from one server.

    `read` finds the period in which each exporter has data, and probes its newest samples for the
    nodes and the scrape interval. It then asks the server for each node's averaged draw over the
    whole period, chooses windows from that, and fetches raw samples only for those windows.
    """

    def __init__(
        self,
        api: PrometheusApi,
        matchers: Sequence[Matcher],
        node_power: Sequence[Matcher] | None,
        period_ms: _Period,
        on_progress: Callable[[str], None],
    ) -> None:
        """`node_power` replaces the known meters."""
        self._api = api
        self._matchers = matchers
        self._node_power = node_power
        self._period_ms = period_ms
        self._on_progress = on_progress

    def label_sets(self) -> list[Labels]:
        """Return the labels of every selected series of draws."""
        if found := self._label_sets(self._matchers):
            return found
        raise self._no_data(self._matchers)

    def _label_sets(self, matchers: Sequence[Matcher]) -> list[Labels]:
        self._on_progress(f"searching {self._api.url}")
        return [
            labels
            for name, variant in _selections(matchers)
            for labels in self._series(name + selector(variant))
        ]

    @cached_property
    def _can_list_series(self) -> bool:
        """Whether `/series` is complete. Azure's covers only 12 hours, and takes no pattern."""
        probe = metrics.DRAW_METRICS[0] + selector([Matcher("instance", "=~", "no-such-node.+")])
        try:
            self._api.label_sets(probe, *self._period_ms)
        except SourceForbids, SourceUnreachable:
            raise
        except RecordingError:
            return False
        return True

    def _series(self, query: str) -> list[Labels]:
        """Return the labels of the series that match at any time in the period."""
        if self._can_list_series and (listed := self._api.label_sets(query, *self._period_ms)):
            return listed
        found = self._steps(
            lambda span: f"count_over_time({query}{span})", self._period_ms, _DAY_MS
        )
        return list({frozenset(labels.items()): labels for labels, _ in found}.values())

    def read(self, series: SeriesSet, group: tuple[str, str] | None = None) -> None:
        """Add all selected GPUs, or those that also have a label with a value."""
        self._on_progress(f"searching {self._api.url}")
        matchers = list(self._matchers)
        if group:
            label, value = group
            matchers.append(_any_case(label, [value]))
        # Find the exporters that have data, and the period of each.
        periods: dict[_Selection, _Period] = {}
        for name, variant in _selections(matchers):
            is_duplicate = (
                name.islower() and (name.upper(), variant) in periods
            )  # Azure ignores case
            if not is_duplicate and (period := self._extent(name + selector(variant))):
                periods[name, variant] = period
        if not periods:
            raise self._no_data(matchers)
        series.origin = f"{', '.join(dict(periods.keys()))} at {self._api.url}"
        # The newest samples show the nodes and the scrape interval, which set the tracks' step.
        probes = {
            selection: self._probe(_query_of(selection), extent)
            for selection, extent in periods.items()
        }
        probed = SeriesSet()
        probed.node_labels = series.node_labels
        for probe in probes.values():
            for labels, points in probe:
                probed.add(Quantity.DRAW, labels, points)
        nodes = probed.rack_nodes()
        start_ms = min(first for first, _ in periods.values())
        end_ms = max(last for _, last in periods.values())
        period = (start_ms, end_ms)
        steps = min(STEPS_MAX, _POINTS_MAX // (len(nodes) or 1))
        step_ms = step_ms_for(max(probed.interval_ms, (end_ms - start_ms) / steps))
        tracks = []
        all_zero = set(probes)
        for selection, probe in probes.items():
            total = _node_totals(selection, probe, series.node_labels)
            for labels, track in self._tracks(total, periods[selection], step_ms, len(nodes)):
                series.add_track(labels, track)
                tracks.append(track)
                all_zero.discard(selection)
        # Fetch the raw samples of the windows that the tracks select.
        if tracks:
            window_ms = window_ms_for(round(probed.interval_ms, -3))
            gpu_count = sum(len(node.gpus) for node in nodes.values())
            starts = windows_of(tracks, gpu_count, window_ms)
            # A short remainder of the period may have no track, because its readings are all bad.
            if 0 < end_ms - starts[-1] - window_ms <= window_ms:
                starts.append(starts[-1] + window_ms)
            windows = [self._clipped(start - 1, start - 1 + window_ms) for start in starts]
            for selection, (first, last) in periods.items():
                within = [
                    (start, end)
                    for start, end in windows
                    if start < end and start < last and end >= first
                ]
                dropped_count = series.dropped_count
                self._read_gpus(series, selection, within)
                if selection in all_zero:  # AMD's exporter serves an unsupported metric as 0
                    series.dropped_count = dropped_count
            for meters in self._meter_selectors(series):
                self._read_meters(series, meters, windows, period, step_ms, len(nodes))
        series.warnings |= {f"The server warned: {line}": None for line in self._api.warnings}

    def _clipped(self, start_ms: int, end_ms: int) -> _Period:
        """Cut a period down to the period that the user asked for."""
        since_ms, until_ms = self._period_ms
        return max(start_ms, since_ms), min(end_ms, until_ms)

    def _steps(
        self, expression: Callable[[str], str], period: _Period, step_ms: int, series_count: int = 1
    ) -> Iterator[Series]:
        """Evaluate an expression of a range, such as `[15000ms]`, at the end of each step.

        Thanos rounds range queries down to multiples of the step, so they ask for those times.
        """
        first_ms, last_ms = period
        rounded_down_ms = first_ms // step_ms * step_ms
        rounded_up_ms = -(-last_ms // step_ms) * step_ms
        start, end = self._clipped(rounded_down_ms, rounded_up_ms)
        steps_max = min(_QUERY_STEPS_MAX, _QUERY_POINTS_MAX // max(1, series_count))
        while start < end:
            length = min(end - start, step_ms - start % step_ms)  # the ends can be partial steps
            count = min(steps_max, (end - start) // step_ms) if length == step_ms else 1
            first = start + length
            start = start + count * length
            query = expression(f"[{length}ms] offset 1ms")
            if first % step_ms:
                found = self._api.instant(query, first)
            else:
                found = self._api.matrix(query, first, start, step_ms)
            for labels, points in found:
                yield labels, [(at_ms - 1, value) for at_ms, value in points]

    def _extent(self, draws: str) -> _Period | None:
        """Return the period from the first to the last minute that has a sample."""

        def starts(period: _Period, step_ms: int) -> list[int]:
            found = self._steps(
                lambda span: f"count(count_over_time({draws}{span}))", period, step_ms
            )
            return [at // step_ms * step_ms for _, points in found for at, _ in points]

        hours = spread(starts(self._period_ms, _HOUR_MS), 2)
        minutes = [at for hour in hours for at in starts((hour, hour + _HOUR_MS), _MINUTE_MS)]
        return (min(minutes), max(minutes) + _MINUTE_MS) if minutes else None

    def _probe(self, draws: str, period: _Period) -> list[Series]:
        """Return the newest samples: enough to show the nodes and the scrape interval."""
        _, end_ms = period
        for reach_ms in (WINDOW_MS, 30 * WINDOW_MS):
            found = list(self._api.samples(draws, end_ms - reach_ms, end_ms))
            if any(len(points) > 1 for _, points in found):
                break
        return found

    def _tracks(
        self, expression: Callable[[str], str], period: _Period, step_ms: int, series_count: int
    ) -> list[tuple[Labels, Track]]:
        """Evaluate an expression over the period, and return a track for each of its series."""
        tracks: defaultdict[frozenset[tuple[str, str]], Track] = defaultdict(lambda: Track(step_ms))
        for labels, points in self._steps(expression, period, step_ms, series_count):
            track = tracks[frozenset(labels.items())]
            for at_ms, watts in points:
                if 0 < watts <= _METER_WATTS_MAX:
                    track.add(at_ms, watts)
            if points:
                self._on_progress(f"reading the draw up to {utc_text(points[-1][0] / 1000)}")
        return [(dict(labels), track) for labels, track in tracks.items() if track]

    def _samples(self, name: str, query: str, windows: Sequence[_Period]) -> Iterator[Series]:
        for number, (start_ms, end_ms) in enumerate(windows, 1):
            self._on_progress(f"reading {name}: window {number}/{len(windows)}")
            if start_ms < end_ms:
                yield from self._api.samples(query, start_ms, end_ms)

    def _read_gpus(self, series: SeriesSet, selection: _Selection, windows: list[_Period]) -> None:
        """Read the draw, and the other metrics of its exporter.

        A constant metric is read in a few windows only. A varying one is read in all windows,
        unless those few show that the exporter does not serve it.
        """
        draw, matchers = selection
        related = {
            name.lower() if draw.islower() else name: quantity
            for name, quantity in metrics.GPU_METRICS.items()
            # An exporter's metrics share their first four letters: `DCGM`, `esno`, `nvid`.
            if quantity is not Quantity.DRAW and name[:4].lower() == draw[:4].lower()
        }
        for name, quantity in {draw: Quantity.DRAW, **related}.items():
            query = name + selector(matchers)
            probe_windows = spread(windows, _PROBES)
            varies = quantity is Quantity.LIMIT or name.endswith("job_info")
            if name == draw or not varies or any(self._samples(name, query, probe_windows)):
                wanted = windows if varies or name == draw else probe_windows
                for labels, points in self._samples(name, query, wanted):
                    series.add(quantity, {**labels, "__name__": name}, points)

    def _read_meters(
        self,
        series: SeriesSet,
        meters: str,
        windows: list[_Period],
        period: _Period,
        step_ms: int,
        node_count: int,
    ) -> None:
        """Add the nodes' meters to `series`: raw samples in the windows, and a track of
        the period.
        """
        gaps = []
        for labels, points in self._samples("node power", meters, windows):
            series.add_meter(labels, points)
            gaps += [later - earlier for (earlier, _), (later, _) in pairwise(points[:2])]
        step_ms = step_ms_for(max(step_ms, median_low(gaps or [WINDOW_MS])))
        means = self._tracks(
            lambda span: f"avg_over_time({meters}{span})", period, step_ms, node_count
        )
        for labels, track in means:
            series.add_meter_track(labels, track)

    def _meter_selectors(self, series: SeriesSet) -> list[str]:
        """Select the meters of the nodes that were read. Other exporters have other labels."""
        selectors = []
        names = series.short_names
        seen = []
        for matchers in [self._node_power] if self._node_power else metrics.NODE_POWER_METRICS:
            found = self._series(_named(matchers))
            seen += found
            instances = {
                labels.get("instance", "") for labels in found if series.meter_names(labels) & names
            }
            if instances:
                selectors.append(_named([*matchers, _any_case("instance", instances)]))
        if self._node_power and not selectors:
            raise RecordingError(
                f"no series of --node-power {selector(self._node_power)} has a label that names "
                f"one of the GPU nodes; its labels are: {describe_labels(seen) or 'none'}"
            )
        return selectors

    def _no_data(self, matchers: Sequence[Matcher]) -> RecordingError:
        """Return the error for an empty search, with the labels that exist if others match."""
        url = self._api.url
        (since, until) = (utc_text(at / 1000) for at in self._period_ms)
        if matchers and not self._label_sets(matchers) and (others := self._label_sets(())):
            return RecordingError(
                f"no GPU at {url} matches {selector(matchers)} from {since} to {until}; check "
                f"--select. The labels are: {describe_labels(others)}"
            )
        return RecordingError(
            f"{url} has no GPU power from {since} to {until}; try an earlier --since. Supported "
            "are dcgm-exporter, nvidia_gpu_exporter, AMD's device-metrics-exporter and esnode"
        )


def _query_of(selection: _Selection) -> str:
    metric, matchers = selection
    return metric + selector(matchers)


def _selections(matchers: Sequence[Matcher]) -> list[_Selection]:
    """Return what to search for. dcgm-exporter has renamed `Hostname` to `hostname`."""
    variants = [tuple(matchers)]
    if any(matcher.label.lower() == "hostname" for matcher in matchers):
        old, new = (
            [
                matcher._replace(label=label) if matcher.label.lower() == "hostname" else matcher
                for matcher in matchers
            ]
            for label in ("Hostname", "hostname")
        )
        variants = [(*old, Matcher("Hostname", "!=", "")), (*new, Matcher("Hostname", "=", ""))]
    return [(name, variant) for name in _DRAWS for variant in variants]


def _node_totals(
    selection: _Selection, probe: Sequence[Series], node_labels: Sequence[str]
) -> Callable[[str], str]:
    """Return the expression that adds each exporter's GPUs, counting every GPU once."""
    node = ",".join(dict.fromkeys((*node_labels, *metrics.NODE_LABELS)))
    has_index = all(metrics.index_of(labels) for labels, _ in probe)
    gpu = ",".join(INDEX_LABELS if has_index else (*INDEX_LABELS, *GPU_LABELS))
    metric, matchers = selection
    draws = metric + selector([*matchers, _FIRST_PARTITION])
    return lambda span: (
        f"sum by ({node}) (max by ({node},{gpu}) "
        f"(avg_over_time({draws}{span}) >= {GPU_WATTS_MIN} <= {GPU_WATTS_MAX}))"
    )


def _any_case(label: str, values: Iterable[str]) -> Matcher:
    return Matcher(label, "=~", f"(?i){any_of(label, values).value}")


def _named(matchers: Sequence[Matcher]) -> str:
    """Return a selector with the metric's name before the braces, where that is possible."""
    first, *others = matchers
    is_name = (
        first.label == "__name__"
        and first.operator == "="
        and first.value.replace(":", "_").isidentifier()
    )
    return first.value + selector(others) if is_name else selector(matchers)
