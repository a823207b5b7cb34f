"""Reads windows of raw samples from Prometheus, spread over the time that has data."""

from collections.abc import Callable, Sequence

from esnode.recordings._server import ServerSource
from esnode.recordings.matchers import Matcher
from esnode.recordings.prometheus_api import PrometheusApi
from esnode.recordings.series import SeriesSet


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
