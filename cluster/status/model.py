"""Node state and rack summaries shared through gossip. Unknown values are None, never 0.

Nodes have no central server. Each sends a `NodeState` to the other nodes of its rack, and one node
per rack publishes a `RackState` for the other racks. A *budget* bounds a rack's draw; with a
*peak*, the peak bounds the caps and the budget bounds only the mean draw.
"""

from dataclasses import field

from cluster.base.ids import RackId
from cluster.base.structs import dataclass
from cluster.power.meter import MeterReport
from cluster.power.regulator import BudgetControl
from cluster.power.rows import AccountReport
from cluster.power.units import PowerDomainId
from cluster.status.all_clear import AllClear
from cluster.status.conditions import Condition
from cluster.status.unmet import NodeChecks, UnmetSummary
from cluster.status.work import WorkDigest

ADJUSTED = "adjusted meter"
"""The source of a metered draw that the node's model has moved well away from the reading.

Views mark it as an estimate. Power control still treats the node as metered.
"""
GPUS_MAX = 16
FLAGS_MAX = 12
TEXT_CHARACTERS_MAX = 40


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuDigest:
    """A compact summary of one GPU."""

    index: int
    is_up: bool
    power_draw_watts: float | None = None
    power_cap_watts: float | None = None
    """The limit that the device enforces now."""
    utilization_ratio: float | None = None
    memory_used_ratio: float | None = None
    temperature_celsius: float | None = None
    is_throttled: bool | None = None
    """Whether clocks are throttled in a way that reduces performance."""
    uncapped_draw_watts: float | None = None
    """What the present work would draw without a limit. None if that is unknown, for agents before
    0.8.0, and if the state has no room for it."""
    load: str = ""
    """The job's `load` if that is ``compute`` or ``decode``. It travels with the uncapped draw."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JobCounts:
    """Job counts by state, counted at each job's owner. None means unknown."""

    running: int | None = None
    migrating: int | None = None
    """Jobs migrating to another node."""
    held: int | None = None
    """Jobs owned by an unreachable node, which no other node may run."""
    queued: int | None = None

    @property
    def total(self) -> int | None:
        """The sum of all states; None if the node does not report jobs."""
        if self.running is None:
            return None
        return self.running + (self.migrating or 0) + (self.held or 0) + (self.queued or 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class MetricsEndpoint:
    """Where a node serves its metrics."""

    port: int
    is_tls: bool = False
    host: str = ""
    """Empty means the host of the node's gossip address."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeState:
    """The state that a node sends to its rack peers every second."""

    agent_version: str
    power_draw_watts: float | None = None
    power_draw_source: str = ""
    """Which meter: ``dcmi``, ``psu``, ``hwmon``, ``simulated``, ``model`` or `ADJUSTED`."""
    is_power_draw_estimated: bool = False
    power_draw_age_seconds: float | None = None
    """Age when sent."""
    power_cap_watts: float | None = None
    """The whole-node cap; None if uncapped."""
    gpu_draw_watts: float | None = None
    gpu_cap_watts: float | None = None
    """Sum of the GPUs' enforced limits; None if any is unknown."""
    gpu_limit_watts: float | None = None
    """Sum of the GPUs' maximum settable limits."""
    gpu_count: int | None = None
    """None if the driver is unavailable."""
    gpu_healthy_count: int | None = None
    gpu_busy_count: int | None = None
    gpus: tuple[GpuDigest, ...] = ()
    """At most `GPUS_MAX`."""
    cpu_utilization_ratio: float | None = None
    memory_used_ratio: float | None = None
    temperature_max_celsius: float | None = None
    """The hottest GPU's temperature."""
    jobs: JobCounts = field(default_factory=JobCounts)
    degradation_score: int | None = None
    flags: tuple[str, ...] = ()
    loop_lag_seconds: float | None = None
    """Maximum event loop lag in the last second."""
    power_rows: tuple[tuple[PowerDomainId, AccountReport], ...] = ()
    """Power account reports, with as many pending transfers and credits as fit."""
    power_lowest_watts: float | None = None
    """The lowest enforceable node cap; None if no device can be capped."""
    power_highest_watts: float | None = None
    """The node's maximum draw."""
    is_power_unset: bool = False
    """Whether the node is uncapped, regardless of its account."""
    supports_layout_changes: bool = False
    """Whether the agent understands changes to a rack's slots and margin."""
    acknowledged_changes: tuple[str, ...] = ()
    """IDs of the pending layout changes for which the node has lowered its cap."""
    metrics_endpoint: MetricsEndpoint | None = None
    meters: tuple[MeterReport, ...] = ()
    """The rack meters that this node is configured to read."""
    domain_meters: tuple[MeterReport, ...] = ()
    """The same for rows and feeds. Separate, because older agents would add them to the rack's."""
    budget_control: BudgetControl | None = None
    """None if the agent is too old to support a peak."""
    conditions: tuple[Condition, ...] = ()
    """As many as fit."""
    omitted_condition_count: int = 0
    supports_nested_domains: bool = False
    """Whether the agent treats a row or feed as it treats its rack, and reads rack reports."""
    power_checks: NodeChecks | None = None
    """None if the node has not reported them."""
    work: WorkDigest | None = None
    """None if the state has no room for it."""
    pooled_draw_watts: float | None = None
    """The draw by which the node regulates; None while it keeps within its own allowance."""
    control_modes: str = ""
    """A letter for each controller's configured mode. Empty if the state has no room for it."""

    def gpu_mean(self, values: tuple[float | None, ...]) -> float | None:
        """The mean of one value over the GPUs that have it."""
        known = [value for value in values if value is not None]
        return sum(known) / len(known) if known else None

    @property
    def gpu_utilization_ratio(self) -> float | None:
        """Mean utilization of the GPUs that report it."""
        return self.gpu_mean(tuple(gpu.utilization_ratio for gpu in self.gpus))

    @property
    def gpu_memory_used_ratio(self) -> float | None:
        """Mean memory usage of the GPUs that report it."""
        return self.gpu_mean(tuple(gpu.memory_used_ratio for gpu in self.gpus))


@dataclass(frozen=True, slots=True, kw_only=True)
class Total:
    """A sum over nodes, with the number that contributed."""

    value: float | None = None
    """None if no node reported."""
    known_count: int = 0
    is_estimated: bool = False
    age_seconds: float | None = None
    """Age of the oldest component."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RackBudgetSummary:
    """A rack's power budget and enforcement status."""

    budget_watts: float | None = None
    """None if no budget is configured."""
    stranded_watts: float | None = None
    """Power allocated to unreachable nodes and unavailable to others."""
    grade: str = ""
    """Enforcement grade ``A``, ``B`` or ``C``; empty without a budget."""
    peak_watts: float | None = None
    """If set, this bounds the caps, and the budget bounds the mean draw."""
    is_shadow: bool = False
    """Every node is in shadow mode."""
    predicted_cap_min_watts: float | None = None
    predicted_cap_max_watts: float | None = None
    predicted_slowdown_ratio: float | None = None
    unmet: tuple[UnmetSummary, ...] = ()
    """The unmet conditions of the guarantee that have no other alert, faults first."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RackState:
    """A rack summary, published by the rack's live node with the lowest ID."""

    rack: RackId
    counts: tuple[tuple[str, int], ...] = field(default=())
    """Node counts by membership status, sorted by status."""
    power_draw_watts: Total = field(default_factory=Total)
    power_cap_watts: Total = field(default_factory=Total)
    power: RackBudgetSummary = field(default_factory=RackBudgetSummary)
    gpu_count: int | None = None
    gpu_healthy_count: int | None = None
    gpu_busy_count: int | None = None
    temperature_max_celsius: float | None = None
    versions: tuple[tuple[str, int], ...] = ()
    jobs: JobCounts = field(default_factory=JobCounts)
    all_clear: AllClear = field(default_factory=AllClear)
    work: WorkDigest | None = None
    """Without names. None unless every live node reports its own."""


def count_of(counts: tuple[tuple[str, int], ...], name: str) -> int:
    """Return the count for `name`, or 0."""
    return dict(counts).get(name, 0)
