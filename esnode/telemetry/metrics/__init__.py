"""Metric family definitions and Prometheus exposition."""

from collections.abc import Iterable

from esnode.telemetry.events.counters import EventStats
from esnode.telemetry.metrics.agent import AGENT, DROPPED
from esnode.telemetry.metrics.cluster import CLUSTER
from esnode.telemetry.metrics.control import CONTROL
from esnode.telemetry.metrics.events import EVENTS
from esnode.telemetry.metrics.gpu import GPU
from esnode.telemetry.metrics.gpu_detail import GPU_DETAIL
from esnode.telemetry.metrics.host import HOST
from esnode.telemetry.metrics.insights import INSIGHTS
from esnode.telemetry.metrics.jobs import JOBS
from esnode.telemetry.metrics.machine import MACHINE
from esnode.telemetry.metrics.meters import METERS
from esnode.telemetry.metrics.model import (
    AgentStats,
    ClusterStats,
    ControlStats,
    DroppedSeries,
    JobStats,
    Metric,
    MetricsView,
    RackPowerStats,
)
from esnode.telemetry.metrics.policy import POLICY
from esnode.telemetry.metrics.power import APP, POWER
from esnode.telemetry.metrics.power_rack import RACK_POWER
from esnode.telemetry.metrics.read_intervals import with_read_intervals
from esnode.telemetry.metrics.render import (
    EVERYTHING,
    OPENMETRICS,
    SERIES_MAX,
    TEXT,
    Exposition,
    Renderer,
    Selection,
)
from esnode.telemetry.metrics.system import HUGE, NETWORK_DETAIL, SYSTEM, UNITS
from esnode.telemetry.metrics.textfile import TEXTFILE
from esnode.telemetry.metrics.work import GPU_JOBS, WORK

METRICS: tuple[Metric, ...] = with_read_intervals(
    *HOST,
    *HUGE,
    *NETWORK_DETAIL,
    *MACHINE,
    *SYSTEM,
    *UNITS,
    *TEXTFILE,
    *POWER,
    *WORK,
    *GPU,
    *GPU_JOBS,
    *EVENTS,
    *GPU_DETAIL,
    *APP,
    *AGENT,
    *CLUSTER,
    *RACK_POWER,
    *METERS,
    *JOBS,
    *CONTROL,
    *POLICY,
    *INSIGHTS,
    DROPPED,
)
"""Every canonical family, in the order in which it is served and documented."""

GROUPS = tuple(dict.fromkeys(metric.group for metric in METRICS))
"""Valid values of the `collect[]` query parameter."""

PROFILES = {
    "full": EVERYTHING,
    "basic": Selection(is_basic=True),
    "gpu-only": Selection(groups=frozenset({"gpu"})),
    "power-only": Selection(groups=frozenset({"power", "ipmi"})),
}
"""Named selections of `esnode metrics` and of `/metrics?profile=`."""


def served_metrics(
    aliases: Iterable[str], *, is_kubernetes: bool, has_dcgm_extras: bool = False
) -> tuple[Metric, ...]:
    """Return the canonical families followed by the enabled alias sets."""
    metrics = METRICS[:-1]  # without `DROPPED`, which must stay last
    if aliases or is_kubernetes:
        from esnode.telemetry.metrics.alias_sets import with_aliases

        metrics = with_aliases(
            metrics, aliases, is_kubernetes=is_kubernetes, has_dcgm_extras=has_dcgm_extras
        )
    return (*metrics, DROPPED)


__all__ = [
    "EVERYTHING",
    "GROUPS",
    "METRICS",
    "OPENMETRICS",
    "PROFILES",
    "SERIES_MAX",
    "TEXT",
    "AgentStats",
    "ClusterStats",
    "ControlStats",
    "DroppedSeries",
    "EventStats",
    "Exposition",
    "JobStats",
    "Metric",
    "MetricsView",
    "RackPowerStats",
    "Renderer",
    "Selection",
    "served_metrics",
]
