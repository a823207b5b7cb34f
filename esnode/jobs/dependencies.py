"""The workload manager's dependencies and its request error."""

import random
from collections.abc import Awaitable, Callable, Collection
from dataclasses import field

from cluster.base.structs import dataclass
from esnode.base.clock import monotonic_seconds
from esnode.jobs.engine_health import EngineHealth
from esnode.jobs.inventory.metering import JobMeter
from esnode.jobs.model.job import Job
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.placement.cluster_side import ClusterSide, Standalone
from esnode.jobs.placement.decisions import JobScheduler, PreemptionGuardrails
from esnode.jobs.process.adapters import Adapter
from esnode.model.power_shortfall import PowerShortfall
from esnode.power.gate import WorkloadGate


class JobRefused(Exception):
    """A job request was rejected."""

    def __init__(self, line: str, *, is_unknown: bool = False) -> None:
        super().__init__(line)
        self.is_unknown = is_unknown


@dataclass(slots=True, kw_only=True, eq=False)
class WorkloadDependencies:
    """The dependencies of the workload manager."""

    journal: JobJournal
    adapter: Adapter
    """Starts, polls and signals the jobs' processes."""
    scheduler: JobScheduler
    gate: WorkloadGate
    """Says whether jobs may start on this node now."""
    room_rules: PreemptionGuardrails
    """Authorizes and audits preemptions."""
    meter: JobMeter
    """Accounts for each job's energy and tokens."""
    drain: Callable[[Job], Awaitable[None]]
    """Waits until an inference server has no requests in flight."""
    unix_clock: Callable[[], float]
    rng: random.Random
    read_boot_id: Callable[[], str]
    why_left_on_gpus: Callable[[Collection[str], Collection[int]], Awaitable[str]]
    """Describes any of these pids that the driver still lists on these GPUs; empty if none."""
    other_work_on_gpus: Callable[[Collection[str], Collection[int]], Awaitable[str]]
    """Names a process that still works on these GPUs; empty if none does."""
    why_no_memory_limit: Callable[[], str]
    """Why this node cannot enforce memory limits; empty if it can."""
    notify: Callable[[str, Job, str], None]
    """Called for every job event with its kind, the job and a message."""
    has_webhook: bool
    """Whether this node can send the notice of a job's end."""
    power_shortfall: Callable[[], PowerShortfall | None]
    """The power that the node lacks, while a budget keeps its cap below its demand."""
    describe_own_limit: Callable[[Job], str]
    """Describes the power limit that a job asked for; empty if it asked for none."""
    is_own_limit_binding: Callable[[str], bool]
    """Whether the limit in force on a GPU is the one that its job asked for."""
    health: EngineHealth = field(default_factory=lambda: EngineHealth(clock=monotonic_seconds))
    cluster: ClusterSide = field(default_factory=Standalone)
    """Replaced once the cluster's services are built, before anything runs."""
