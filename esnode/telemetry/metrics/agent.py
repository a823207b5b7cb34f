"""Agent self-monitoring and node degradation metrics.

A *source* is one collector, or one of its targets such as a GPU. A *degradation flag* marks a part
of the node, such as a disk or a GPU, that performs badly. Each row of the table is (name without
``esnode_``, Prometheus type, HELP text, reader). A *reader* takes the `MetricsView` of one scrape
and yields (label values, value) pairs.
"""

from collections.abc import Iterator
from functools import partial

from esnode.model.readings.sample import SourceStatus
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.metrics.model import (
    Metric,
    MetricsView,
    Sample,
    SourceOutcome,
    Value,
    agent,
    each,
    families,
    one,
    outcome,
    source,
)

_BASIC = frozenset({"degradation_score", "agent_collector_success", "agent_build_info"})


def _age(status: SourceStatus, now: float) -> Value:
    last = status.last_success_at_seconds
    return None if last is None else max(0.0, now - last)


def _success(result: SourceOutcome) -> Value:
    return None if result.state in ("pending", "unavailable") else result.state == "ok"


def _stalled_seconds(status: SourceStatus, now: float) -> Value:
    since = status.stalled_since_seconds
    return 0.0 if since is None else max(0.0, now - since)


def _disabled(view: MetricsView) -> Iterator[Sample]:
    disabled = set(view.snapshot.disabled)
    running = dict.fromkeys(result.labels[0] for result in view.outcomes)
    for collector in sorted({*disabled, *running}):
        yield (collector,), collector in disabled


def _build(view: MetricsView) -> Iterator[Sample]:
    yield (view.agent.version, view.agent.python_version), 1


def _tags(snapshot: Snapshot) -> Iterator[Sample]:
    for tag, value in snapshot.tags:
        yield (tag, value), 1


def _flags(snapshot: Snapshot) -> Iterator[Sample]:
    for flag in snapshot.health.flags:
        yield (flag.kind, flag.subject), 1


def _dropped(view: MetricsView) -> Iterator[Sample]:
    for family, count in view.dropped.total.items():
        yield (family,), count


_family = partial(families, "agent", basic=_BASIC)

DROPPED = Metric(
    name="esnode_metrics_series_dropped_total",
    kind="counter",
    help="Series dropped because their family exceeded metrics_series_max, summed over all renderings of /metrics.",
    group="agent",
    labels=("family",),
    read=_dropped,
    is_capped=False,
)
"""Must be rendered last, after other families have counted their dropped series."""

AGENT = (
    *_family((), ("degradation_score", "gauge", "Number of active kinds of degradation; 0 is healthy.", one(lambda s: s.health.score))),
    *_family(("kind", "subject"), ("degradation_flag", "gauge", "1 for each active degradation; absent when healthy.", each(_flags))),
    *_family(("kind", "severity", "subject"), ("node_condition", "gauge", "1 for each active node condition, as listed by esnode status; absent otherwise.", lambda view: view.agent.conditions)),
    *_family(
        ("collector", "target"),
        ("agent_collector_success", "gauge", "1 if the collector's last read succeeded; absent if the collector is unavailable.", outcome(_success)),
        ("agent_collector_available", "gauge", "0 if the collector is unavailable on this host; /status gives the reason.", outcome(lambda result: result.state != "unavailable")),
        ("agent_collector_duration_seconds", "gauge", "Duration of the last completed read.", source(lambda status, now: status.duration_seconds)),
        ("agent_collector_age_seconds", "gauge", "Time since the last successful read started.", source(_age)),
        ("agent_collector_stalled_seconds", "gauge", "Duration of the currently stalled read; 0 if none.", source(_stalled_seconds)),
        ("agent_collector_errors_total", "counter", "Failed collector reads.", outcome(lambda result: result.errors_total)),
        ("agent_collector_stalls_total", "counter", "Collector reads that exceeded their deadline.", outcome(lambda result: result.stalls_total)),
    ),
    *_family(("collector",), ("agent_collector_disabled", "gauge", "1 when the configuration turns the collector off.", _disabled)),
    *_family(
        ("controller",),
        ("agent_controller_failing", "gauge", "1 if the advisory controller raised an exception and has not recovered; /status gives the error.", lambda view: view.agent.controllers_failing),
        ("agent_controller_failures_total", "counter", "Exceptions in the advisory controller.", lambda view: view.agent.controller_failures_total),
    ),
    *_family(
        ("interface",),
        ("agent_requests_refused_total", "counter", "API requests refused for lack of a role or a valid token, by interface (socket, tcp, peer).", lambda view: view.agent.requests_refused_total),
    ),
    *_family(
        ("process",),
        ("agent_nvml_calls_total", "counter", "Finished NVML device calls, by process (agent, helper).", lambda view: view.agent.nvml_calls_total),
        ("agent_nvml_call_seconds_total", "counter", "Total duration of finished NVML device calls, including waits for the driver's locks.", lambda view: view.agent.nvml_call_seconds_total),
    ),
    *_family((), ("agent_nvml_slow", "gauge", "1 while most NVML calls take over 3 ms, so that secondary GPU telemetry is read less often.", agent(lambda a: a.is_nvml_slow))),
    *_family(("version", "python"), ("agent_build_info", "info", "Version of the agent.", _build)),
    *_family(("tag", "value"), ("agent_tag_info", "info", "Configured tags.", each(_tags))),
    *_family(
        (),
        ("agent_start_time_seconds", "gauge", "Unix time at which the agent started.", agent(lambda a: a.start_time_seconds)),
        ("agent_resident_memory_bytes", "gauge", "Resident memory of the agent.", agent(lambda a: a.resident_memory_bytes)),
        ("agent_cpu_seconds_total", "counter", "CPU time of the agent.", agent(lambda a: a.cpu_seconds_total)),
        ("agent_tick_lateness_seconds", "gauge", "Start delay of the last collection cycle.", agent(lambda a: a.tick_lateness_seconds)),
        ("agent_ticks_skipped_total", "counter", "Collection cycles skipped because an earlier cycle overran.", agent(lambda a: a.ticks_skipped_total)),
        ("agent_config_reloads_total", "counter", "Successful configuration reloads (SIGHUP).", agent(lambda a: a.config_reloads_total)),
        ("agent_config_reload_failures_total", "counter", "Failed configuration reloads (SIGHUP).", agent(lambda a: a.config_reload_failures_total)),
        ("agent_config_last_reload_successful", "gauge", "1 if the last configuration reload succeeded; absent before the first reload.", agent(lambda a: a.config_last_reload_successful)),
        ("agent_event_clients", "gauge", "Open /events streams.", agent(lambda a: a.event_clients)),
    ),
)  # fmt: skip
