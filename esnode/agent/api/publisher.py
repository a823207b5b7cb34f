"""Publishes each snapshot to the cache, as metrics and as a status document."""

import os
import platform
import socket
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import field

from cluster.base import system
from cluster.base.structs import dataclass
from cluster.status.conditions import Condition
from esnode import __version__
from esnode.agent.api.snapshot_cache import CachedSnapshot, SnapshotCache
from esnode.agent.api.status import describe
from esnode.base.clock import unix_seconds
from esnode.base.documents import Document
from esnode.config import Config
from esnode.drivers.call_stats import NVML_CALLS
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.events.counters import EventStats
from esnode.telemetry.metrics import (
    AgentStats,
    ClusterStats,
    ControlStats,
    DroppedSeries,
    Exposition,
    JobStats,
    MetricsView,
    RackPowerStats,
    Renderer,
    served_metrics,
)
from esnode.telemetry.metrics.model import AiopsStats, HistoryStats, MeterStats

PAGE_BYTES = system.PAGE_BYTES


@dataclass(slots=True)
class AgentCounters:
    """Tick, reload and failure counters of the agent."""

    tick_lateness_seconds: float = 0.0
    ticks_skipped_total: int = 0
    reloads_total: int = 0
    reload_failures_total: int = 0
    is_last_reload_successful: bool | None = None
    controller_failures_total: Mapping[str, int] = field(default_factory=dict)
    failing_controllers: Collection[str] = ()
    conditions: Sequence[Condition] = ()
    requests_refused_total: Mapping[str, int] = field(default_factory=dict)


class SnapshotPublisher:
    """Turns each snapshot into a `CachedSnapshot`, according to the current configuration.

    Publishing is cheap, because nothing is rendered until a client asks. The first scrape of a
    snapshot gathers the counters of the other components through the `count_*` callbacks, and the
    first status request builds the document.
    """

    def __init__(
        self,
        config: Config,
        counts: AgentCounters,
        snapshots: SnapshotCache,
        count_cluster: Callable[[], ClusterStats | None] = lambda: None,
        count_power: Callable[[], RackPowerStats | None] = lambda: None,
        count_jobs: Callable[[], JobStats | None] = lambda: None,
        count_control: Callable[[], ControlStats | None] = lambda: None,
        count_events: Callable[[], EventStats | None] = lambda: None,
        *,
        count_aiops: Callable[[], AiopsStats | None] = lambda: None,
        count_history: Callable[[], HistoryStats | None] = lambda: None,
        count_meters: Callable[[], MeterStats | None] = lambda: None,
        more_status: Callable[[], Document] = dict,
    ) -> None:
        """The `count_*` callbacks are called during a scrape."""
        self._count_power = count_power
        self._count_jobs = count_jobs
        self._count_control = count_control
        self._count_events = count_events
        self._count_cluster = count_cluster
        self._count_aiops = count_aiops
        self._count_history = count_history
        self._count_meters = count_meters
        self._more_status = more_status
        self._config = config
        self._counts = counts
        self._snapshots = snapshots
        self._started_at = unix_seconds()
        self._hostname = socket.gethostname()
        self._dropped = DroppedSeries()
        self._renderer = self._make_renderer()

    def change(self, config: Config) -> None:
        """Apply a new configuration from the next tick on."""
        self._config = config
        self._renderer = self._make_renderer()

    def post(
        self, snapshot: Snapshot, *, number: int, conditions: Sequence[Condition] = ()
    ) -> None:
        """Publish a snapshot; response bodies are rendered on first use."""
        now = unix_seconds()

        def describe_status() -> Document:
            status = describe(
                snapshot,
                hostname=self._hostname,
                unix_seconds=now,
                uptime_seconds=now - self._started_at,
                dropped_series=self._dropped.now,
                conditions=conditions,
            )
            described_conditions = [condition.describe() for condition in conditions]
            return {**status, "conditions": described_conditions, **self._more_status()}

        self._snapshots.post(
            CachedSnapshot(
                number=number,
                snapshot=snapshot,
                unix_seconds=now,
                expose=lambda: self._expose(snapshot),
                describe=describe_status,
                conditions=conditions,
            )
        )

    def _expose(self, snapshot: Snapshot) -> Exposition:
        return self._renderer.render(
            MetricsView(
                snapshot=snapshot,
                agent=self._stats(),
                cluster=self._count_cluster(),
                rack_power=self._count_power(),
                jobs=self._count_jobs(),
                control=self._count_control(),
                events=self._count_events(),
                aiops=self._count_aiops(),
                history=self._count_history(),
                meters=self._count_meters(),
                dropped=self._dropped,
                hostname=self._hostname,
                is_per_core=self._config.metrics_per_core,
                is_per_process=self._config.metrics_per_process,
                is_per_link=self._config.metrics_per_link,
            )
        )

    def _make_renderer(self) -> Renderer:
        config = self._config
        return Renderer(
            served_metrics(
                config.metric_aliases,
                is_kubernetes=config.k8s_mode,
                has_dcgm_extras=config.metrics_dcgm_extra_labels,
            ),
            series_max=config.metrics_series_max,
        )

    def _stats(self) -> AgentStats:
        times = os.times()
        counts = self._counts
        failures = sorted(counts.controller_failures_total.items())
        calls = sorted(NVML_CALLS.totals.copy().items())
        return AgentStats(
            version=__version__,
            python_version=platform.python_version(),
            start_time_seconds=self._started_at,
            resident_memory_bytes=resident_memory_bytes(),
            cpu_seconds_total=times.user + times.system,
            tick_lateness_seconds=counts.tick_lateness_seconds,
            ticks_skipped_total=counts.ticks_skipped_total,
            config_reloads_total=counts.reloads_total,
            config_reload_failures_total=counts.reload_failures_total,
            config_last_reload_successful=counts.is_last_reload_successful,
            event_clients=self._snapshots.event_clients,
            controller_failures_total=tuple(((name,), count) for name, count in failures),
            requests_refused_total=tuple(
                ((interface,), count) for interface, count in counts.requests_refused_total.items()
            ),
            nvml_calls_total=tuple(((name,), count) for name, (count, _) in calls),
            nvml_call_seconds_total=tuple(((name,), seconds) for name, (_, seconds) in calls),
            is_nvml_slow=NVML_CALLS.is_slow if calls else None,
            conditions=tuple(
                ((condition.kind, condition.severity.value, condition.subject), 1)
                for condition in counts.conditions
            ),
            controllers_failing=tuple(
                ((name,), name in counts.failing_controllers) for name, _ in failures
            ),
        )


def resident_memory_bytes() -> int | None:
    """Return this process's resident memory, or None if it cannot be read."""
    if not system.IS_LINUX:
        import psutil

        return psutil.Process().memory_info().rss
    try:
        with open("/proc/self/statm", "rb") as statm:
            return int(statm.read().split()[1]) * PAGE_BYTES
    except OSError, ValueError, IndexError:
        return None
