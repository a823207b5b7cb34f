"""Metric family types and helpers for declaring them.

A family reads its samples from a `MetricsView`; ``None`` values are omitted. There are no global
gauges, so a removed device's series disappear.

The other modules declare families as tables, with one `Row` on each line. A row's reader is usually
built by a helper from this module, such as `one`, `each` or `gpu`.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import field
from typing import Literal, NamedTuple

from cluster.base.structs import dataclass
from esnode.model.readings.gpu import GpuReading
from esnode.model.readings.gpu_detail import GpuDetail
from esnode.model.readings.meters import MeterStatus, Pue
from esnode.model.readings.sample import SourceStatus
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.telemetry.events.counters import EventStats

Value = float | int | bool | None
Labels = tuple[str, ...]
Sample = tuple[Labels, Value]
Kind = Literal["gauge", "counter", "info", "untyped"]
"""``untyped`` is for aliases that the original exporter declares as untyped."""
# Finds NAME in a HELP text that ends like "Alias for node_exporter; use NAME."
_SUCCESSOR = re.compile(r"; use (\w+)\b[^;]*\.$")


@dataclass(frozen=True, slots=True, kw_only=True)
class MeterStats:
    """The node's external meters, and the total of its rack's meters."""

    meters: tuple[MeterStatus, ...] = ()
    pue: Pue | None = None
    domain_id: str = ""
    is_rack_up: bool | None = None
    rack_watts: float | None = None
    unaccounted_watts: float | None = None
    domains: tuple[MeterStats, ...] = ()
    """The same totals for each row or feed that has its own meters."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentStats:
    """Agent process statistics, collected outside the telemetry snapshot."""

    version: str = ""
    python_version: str = ""
    start_time_seconds: float | None = None
    """Unix time."""
    resident_memory_bytes: int | None = None
    cpu_seconds_total: float | None = None
    tick_lateness_seconds: float | None = None
    ticks_skipped_total: int = 0
    config_reloads_total: int = 0
    config_reload_failures_total: int = 0
    config_last_reload_successful: bool | None = None
    event_clients: int = 0
    controller_failures_total: tuple[Sample, ...] = ()
    controllers_failing: tuple[Sample, ...] = ()
    conditions: tuple[Sample, ...] = ()
    nvml_calls_total: tuple[Sample, ...] = ()
    nvml_call_seconds_total: tuple[Sample, ...] = ()
    is_nvml_slow: bool | None = None
    requests_refused_total: tuple[Sample, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterStats:
    """Cluster membership and gossip statistics."""

    identity: Labels
    """(cluster name, cluster ID, node name, node ID, rack)."""
    members: tuple[Sample, ...] = ()
    """By state."""
    failed_members: tuple[Sample, ...] = ()
    """By name."""
    stopped_rack_peers: int | None = None
    is_isolated: bool | None = None
    epoch: int | None = None
    health_score: int | None = None
    suspicions_total: int = 0
    refutations_total: int = 0
    failures_total: int = 0
    pauses_total: int = 0
    round_trip_median_seconds: float | None = None
    round_trip_max_seconds: float | None = None
    loop_lag_seconds: float | None = None
    signature_checks_total: int = 0
    operator_records: int = 0
    operator_key_end_times_seconds: tuple[Sample, ...] = ()
    certificate_end_time_seconds: float | None = None
    """Unix time."""
    view_comparisons_total: tuple[Sample, ...] = ()
    state_ages_seconds: tuple[Sample, ...] = ()
    datagrams_total: tuple[Sample, ...] = ()
    datagram_bytes_total: tuple[Sample, ...] = ()
    datagram_errors_total: tuple[Sample, ...] = ()
    rejected_total: tuple[Sample, ...] = ()
    stream_requests_total: tuple[Sample, ...] = ()
    is_expiry_enforced: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class JobStats:
    """Job and migration statistics of this node; None means unknown."""

    states: tuple[Sample, ...] = ()
    """Job counts by state."""
    turns_total: tuple[Sample, ...] = ()
    """By transition."""
    energy_joules_total: float | None = None
    """GPU energy of jobs since the agent started."""
    has_error: bool | None = None
    """The journal cannot be read or written."""
    other_gpus: tuple[Sample, ...] = ()
    """GPUs used outside esnode, by workload manager."""
    other_power_watts: tuple[Sample, ...] = ()
    moves_under_way: int | None = None
    """Outbound migrations in progress."""
    places_kept: int | None = None
    """Reservations for inbound migrations."""
    moves_total: tuple[Sample, ...] = ()
    """By result and reason."""
    move_seconds_total: tuple[Sample, ...] = ()
    """By step."""
    move_bytes_total: int | None = None
    move_downtime_seconds_total: float | None = None
    training: tuple[tuple[tuple[str, ...], Mapping[str, float | None]], ...] = ()
    """The labels and figures of each running workload that counts steps."""
    unused_seconds: tuple[Sample, ...] = ()
    """For each running job with GPUs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RackPowerStats:
    """Power control statistics of this node and its rack; None means unknown.

    The table in `esnode.telemetry.metrics.power_rack` exports these fields, and its HELP texts define them.
    """

    state: str = ""
    cap_wanted_watts: int | None = None
    cap_watts: int | None = None
    bound_watts: int | None = None
    floor_watts: int | None = None
    demand_watts: int | None = None
    shares_watts: tuple[Sample, ...] = ()
    """By power domain."""
    is_gate_open: bool | None = None
    is_refusing: bool | None = None
    throttle_watts: int | None = None
    has_disk_error: bool | None = None
    counts: tuple[tuple[str, int], ...] = ()
    allowance_watts: int | None = None
    work_seconds: tuple[tuple[str, float], ...] = ()
    shadows: tuple[Sample, ...] = ()
    predicted_cap_watts: int | None = None
    predicted_slowdowns: tuple[Sample, ...] = ()
    predicted_gains: tuple[Sample, ...] = ()
    predicted_gains_over_fixed: tuple[Sample, ...] = ()
    serving_reserve_watts: int | None = None
    budgets_watts: tuple[Sample, ...] = ()
    """By power domain, like the following fields."""
    peaks_watts: tuple[Sample, ...] = ()
    limits_watts: tuple[Sample, ...] = ()
    limits_met: tuple[Sample, ...] = ()
    next_limits_watts: tuple[Sample, ...] = ()
    next_limits_start: tuple[Sample, ...] = ()
    guarantees: tuple[Sample, ...] = ()
    floors_watts: tuple[Sample, ...] = ()
    grades: tuple[Sample, ...] = ()
    """By power domain and grade; 1 for the current grade."""
    stranded_watts: tuple[Sample, ...] = ()
    caps_watts: tuple[Sample, ...] = ()
    draws_watts: tuple[Sample, ...] = ()
    total_draws_watts: tuple[Sample, ...] = ()
    complete_draws: tuple[Sample, ...] = ()
    headrooms_watts: tuple[Sample, ...] = ()
    bindings: tuple[Sample, ...] = ()
    cap_domains: tuple[Sample, ...] = ()
    unmet_conditions: tuple[Sample, ...] = ()
    """By power domain, kind and severity."""
    currents_amperes: tuple[Sample, ...] = ()
    continuous_ratings_amperes: tuple[Sample, ...] = ()
    ratings_amperes: tuple[Sample, ...] = ()
    """All three by power domain, meter and circuit."""
    epochs: tuple[Sample, ...] = ()
    slots: tuple[Sample, ...] = ()
    """By power domain and state."""

    def count(self, name: str) -> int:
        """Return the named event counter, or 0."""
        return dict(self.counts).get(name, 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyStats:
    """The samples of the families in `esnode.telemetry.metrics.policy`."""

    violations_total: tuple[Sample, ...] = ()
    enforced_total: tuple[Sample, ...] = ()
    gpus: tuple[Sample, ...] = ()
    notifications_total: tuple[Sample, ...] = ()
    errors: tuple[Sample, ...] = ()
    saved_joules: tuple[Sample, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ControlStats:
    """Controller statistics."""

    policy: PolicyStats | None = None
    """None while policies are unused."""
    modes: tuple[Sample, ...] = ()
    """By controller and mode; 1 for the current mode."""
    is_paused: tuple[Sample, ...] = ()
    """By controller."""
    actions_total: tuple[Sample, ...] = ()
    """By controller, mode and result."""
    skipped_total: tuple[Sample, ...] = ()
    """By controller and reason."""
    budgets_remaining: tuple[Sample, ...] = ()
    """By controller."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AiopsStats:
    """Results of root-cause analysis and risk scoring."""

    detections_total: tuple[Sample, ...] = ()
    """By cause and confidence."""
    risk_scores: tuple[Sample, ...] = ()
    """By GPU UUID."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryStats:
    """The outcome of the last write to the local history."""

    error: str = ""
    size_bytes: int | None = None
    dropped_count: int | None = None


@dataclass(slots=True, kw_only=True)
class DroppedSeries:
    """Counts of series dropped by the cardinality limit, by family name.

    Mutable: updated during rendering and exported in the same response.
    """

    now: dict[str, int] = field(default_factory=dict)
    """In the latest rendering."""
    total: dict[str, int] = field(default_factory=dict)
    """Summed over all renderings."""

    def add(self, family: str, count: int) -> None:
        """Record the series dropped from a family in the current rendering."""
        self.now[family] = count
        self.total[family] = self.total.get(family, 0) + count


class SourceOutcome(NamedTuple):
    """A source's status without the timings that change on every read."""

    labels: Labels
    """Collector and target."""
    state: str
    errors_total: int
    stalls_total: int


@dataclass(frozen=True, slots=True, kw_only=True)
class MetricsView:
    """All inputs available to metric families."""

    snapshot: Snapshot
    agent: AgentStats = field(default_factory=AgentStats)
    cluster: ClusterStats | None = None
    """None on a standalone node."""
    rack_power: RackPowerStats | None = None
    """None without a rack power budget."""
    jobs: JobStats | None = None
    """None if the job service is not running."""
    control: ControlStats | None = None
    """None if no controllers are running."""
    events: EventStats | None = None
    """None if events are not watched."""
    aiops: AiopsStats | None = None
    history: HistoryStats | None = None
    meters: MeterStats | None = None
    dropped: DroppedSeries = field(default_factory=DroppedSeries)
    """Counted by the renderer."""
    hostname: str = ""
    is_per_core: bool = False
    """Whether to export a series for each CPU core."""
    is_per_process: bool = False
    """Whether to export a series for each process."""
    is_per_link: bool = False
    """Whether to export a series for each GPU link."""

    @property
    def outcomes(self) -> tuple[SourceOutcome, ...]:
        """The status of each source, without timings."""
        return tuple(
            SourceOutcome(
                labels=(status.collector, status.target),
                state=status.state,
                errors_total=status.errors_total,
                stalls_total=status.stalls_total,
            )
            for status in self.snapshot.sources
        )

    @property
    def details(self) -> tuple[tuple[str, GpuDetail], ...]:
        """(UUID, latest detail reading) of each responsive GPU."""
        return tuple((gpu.uuid, gpu.detail) for gpu in self.snapshot.gpus if gpu.detail is not None)


@dataclass(frozen=True, slots=True, kw_only=True)
class Metric:
    """A metric family definition."""

    name: str
    kind: Kind
    help: str
    group: str
    """Collector name, as selected by `collect[]`."""
    read: Callable[[MetricsView], Iterable[Sample]]
    labels: Labels = ()
    is_basic: bool = False
    """Whether it belongs to the small set of `esnode metrics basic`."""
    is_capped: bool = True
    """Whether `metrics_series_max` applies."""

    @property
    def family(self) -> str:
        """The OpenMetrics family name, which leaves out the sample suffix."""
        if self.kind == "counter":
            return self.name.removesuffix("_total")
        if self.kind == "info":
            return self.name.removesuffix("_info")
        return self.name

    @property
    def successor(self) -> str | None:
        """The canonical family named in an alias's help text, or ``None``."""
        match = _SUCCESSOR.search(self.help)
        return None if match is None else match[1]


Row = tuple[str, Kind, str, Callable[[MetricsView], Iterable[Sample]]]
"""(name without prefix, kind, help, read): one line of a table."""


def families(
    group: str, labels: Labels, *rows: Row, basic: frozenset[str] = frozenset()
) -> tuple[Metric, ...]:
    """Declare families that share a collector and label names."""
    return tuple(
        Metric(
            name=f"esnode_{name}",
            kind=kind,
            help=text,
            group=group,
            labels=labels,
            read=read,
            is_basic=name in basic,
        )
        for name, kind, text, read in rows
    )


def one(get: Callable[[Snapshot], Value]) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read one unlabelled series from the snapshot."""

    def read(view: MetricsView) -> Iterable[Sample]:
        return (((), get(view.snapshot)),)

    return read


def agent(get: Callable[[AgentStats], Value]) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read one unlabelled series from the agent statistics."""

    def read(view: MetricsView) -> Iterable[Sample]:
        return (((), get(view.agent)),)

    return read


def gpu(get: Callable[[GpuReading], Value]) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read one series per responsive GPU, labelled by UUID."""

    def read(view: MetricsView) -> Iterator[Sample]:
        for state in view.snapshot.gpus:
            if state.reading is not None:
                yield (state.uuid,), get(state.reading)

    return read


def gpu_state(get: Callable[[GpuState], Value]) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read one series per GPU, including unresponsive ones, labelled by UUID."""

    def read(view: MetricsView) -> Iterator[Sample]:
        for state in view.snapshot.gpus:
            yield (state.uuid,), get(state)

    return read


def gpu_each(
    expand: Callable[[GpuReading], Iterable[tuple[Labels, Value]]],
) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read several series per GPU, labelled by UUID and the labels from `expand`."""

    def read(view: MetricsView) -> Iterator[Sample]:
        for state in view.snapshot.gpus:
            if state.reading is not None:
                for labels, value in expand(state.reading):
                    yield (state.uuid, *labels), value

    return read


def each(
    expand: Callable[[Snapshot], Iterable[Sample]],
) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read the series that `expand` extracts from the snapshot."""

    def read(view: MetricsView) -> Iterable[Sample]:
        return expand(view.snapshot)

    return read


def source(
    get: Callable[[SourceStatus, float], Value],
) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read one series per collector and target; `get` also receives the snapshot time."""

    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for status in snapshot.sources:
            yield (status.collector, status.target), get(status, snapshot.taken_at_seconds)

    return each(expand)


def outcome(get: Callable[[SourceOutcome], Value]) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read one series per collector and target from its `SourceOutcome`."""

    def read(view: MetricsView) -> Iterator[Sample]:
        for result in view.outcomes:
            yield result.labels, get(result)

    return read


def as_text(value: object) -> str:
    """Convert a value to a label value; None becomes empty."""
    return "" if value is None else str(value)
