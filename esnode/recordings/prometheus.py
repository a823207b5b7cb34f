"""Reads windows of raw samples from Prometheus, spread over the time that has data."""

from collections.abc import Callable, Sequence
from itertools import pairwise
from statistics import median_low

from esnode.power.capacity.sampling import WINDOW_MS, choose_windows, window_ms_for
from esnode.recordings import RecordingError, metrics
from esnode.recordings.matchers import Matcher, any_of, selector
from esnode.recordings.prometheus_api import PrometheusApi
from esnode.recordings.series import WINDOWS_MAX, SeriesSet
from esnode.runtime.times import utc_text

_PROBES_MAX = 2000
_PROBES_PER_QUERY = 50
"""For `timestamp`, Prometheus scans a query's whole range again at every step."""
_PROBE_MS_MIN = 15_000
_LOOKBACK_MS = 300_000
"""An instant query finds a sample this old, unless the server is configured otherwise."""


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
    on_progress(f"searching {api.url}")
    known = any_of("__name__", metrics.GPU_METRICS)
    names = set(api.metric_names(selector([known, *matchers]), *period_ms))
    names &= metrics.GPU_METRICS.keys()
    times = {
        name: _sample_times(api, name + selector(matchers), *period_ms)
        for name in metrics.DRAW_METRICS
        if name in names
    }
    if not (times := {name: found for name, found in times.items() if found}):
        raise RecordingError(_describe_no_data(api, matchers, period_ms))
    first, found = next(iter(times.items()))
    interval_ms = _interval_ms(api, first + selector(matchers), found[len(found) // 2])
    window_ms = window_ms_for(interval_ms)
    starts = choose_windows((at for one in times.values() for at in one), WINDOWS_MAX, window_ms)
    windows = [(start - 1, start - 1 + window_ms) for start in starts]
    gpus = selector([any_of("__name__", names), *matchers])
    for number, window in enumerate(windows, 1):
        on_progress(f"reading GPU power: window {number}/{len(windows)}")
        for labels, points in api.samples(gpus, *window):
            series.add(metrics.GPU_METRICS[labels["__name__"]], labels, points)
    for meters in _meter_selectors(api, series, node_power, period_ms):
        for number, window in enumerate(windows, 1):
            on_progress(f"reading node power: window {number}/{len(windows)}")
            for labels, points in api.samples(meters, *window):
                series.add_meter(labels, points)
    series.origin = f"{', '.join(times)} at {api.url}"
    series.warnings |= {f"The server warned: {line}": None for line in api.warnings}


def _sample_times(api: PrometheusApi, draws: str, start_ms: int, end_ms: int) -> list[int]:
    """Return times of real samples that cover the recorded parts of the period."""
    step_ms = max(_PROBE_MS_MIN, (end_ms - start_ms) // _PROBES_MAX)
    first_ms = end_ms - (end_ms - start_ms) // step_ms * step_ms
    newest = f"max(timestamp({draws}))"
    probes, span_ms = [], _PROBES_PER_QUERY * step_ms
    for at in range(first_ms, end_ms + 1, span_ms):
        probes += api.evaluate(newest, at, min(end_ms, at + span_ms - step_ms), step_ms)
    if len(probes) < WINDOWS_MAX and step_ms > _LOOKBACK_MS:
        # Short recordings lie between the probes. This query reads every sample, but there are few.
        counts = f"count(count_over_time({draws}[{step_ms}ms]))"
        fine_ms = max(_PROBE_MS_MIN, step_ms // _PROBES_MAX)
        for at, _ in api.evaluate(counts, first_ms, end_ms, step_ms)[-4 * WINDOWS_MAX :]:
            probes += api.evaluate(newest, at - step_ms, at, fine_ms)
    return sorted({at for _, seconds in probes if (at := round(1000 * seconds)) >= start_ms})


def _interval_ms(api: PrometheusApi, draws: str, at_ms: int) -> int:
    """Return the scrape interval around a sample; 0 if the sample has no neighbour."""
    for reach_ms in (WINDOW_MS // 2, 15 * WINDOW_MS):
        found = api.samples(draws, at_ms - reach_ms, at_ms + reach_ms)
        if gaps := [b - a for _, points in found for (a, _), (b, _) in pairwise(points)]:
            return median_low(gaps)
    return 0


def _meter_selectors(
    api: PrometheusApi,
    series: SeriesSet,
    node_power: Sequence[Matcher] | None,
    period_ms: tuple[int, int],
) -> list[str]:
    """Select the meters of the nodes that were read. Other exporters have other labels."""
    selectors, names = [], series.short_names
    node_labels = (*series.node_labels, *metrics.NODE_LABELS)
    for matchers in [node_power] if node_power else metrics.NODE_POWER_METRICS:
        instances = {
            labels.get("instance", "")
            for labels in api.label_sets(selector(matchers), *period_ms)
            if metrics.short_names(labels, node_labels) & names
        }
        if instances:
            selectors.append(selector([*matchers, any_of("instance", instances)]))
    if node_power and not selectors:
        raise RecordingError(
            f"no series of --node-power {selector(node_power)} has a label that names one of "
            "the GPU nodes"
        )
    return selectors


def _describe_no_data(
    api: PrometheusApi, matchers: Sequence[Matcher], period_ms: tuple[int, int]
) -> str:
    since = utc_text(period_ms[0] / 1000)
    draws = selector([any_of("__name__", metrics.DRAW_METRICS)])
    if matchers and api.metric_names(draws, *period_ms):
        return f"no GPU at {api.url} matches {selector(matchers)} since {since}; check --select"
    return (
        f"{api.url} has no GPU power since {since}; try an earlier --since. Supported are "
        "dcgm-exporter, nvidia_gpu_exporter, AMD's device-metrics-exporter and esnode"
    )
