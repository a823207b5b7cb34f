"""The workload manager's dependencies and its request error.

The defaults describe a node outside a cluster.
"""

import random
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import field

from cluster.base.structs import dataclass
from cluster.migration.queue_rules import UserLimits
from esnode.base.clock import monotonic_seconds
from esnode.jobs.engine_health import EngineHealth
from esnode.jobs.inventory.gpu_contexts import no_other_work, none_left
from esnode.jobs.inventory.metering import JobMeter
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.placement.cluster_hooks import ClusterHooks
from esnode.jobs.placement.decisions import JobScheduler, PreemptionGuardrails, QueueStanding
from esnode.jobs.placement.rules.queue_report import Group
from esnode.jobs.process.adapters import Adapter
from esnode.model.power_shortfall import PowerShortfall
from esnode.power.gate import WorkloadGate


class JobRefused(Exception):
    """A job request was rejected."""

    def __init__(self, line: str, *, is_unknown: bool = False) -> None:
        super().__init__(line)
        self.is_unknown = is_unknown


async def skip_restore(job: Job) -> None:
    """Do nothing; the default when migration is not configured."""


async def _skip_backup(job: Job) -> None:
    """Do nothing; the default when migration is not configured."""


async def _skip_confirmation(job: Job) -> bool:
    """Confirm at once; without peers, no backup could start the job again."""
    return True


async def _no_peers_job(spec: JobSpec, owner: Owner) -> str:
    return ""


async def _first_job(job_ids: Sequence[str]) -> str:
    """Know no job, because nothing would follow it for a job that waits."""
    return job_ids[0]


async def _no_groups() -> Sequence[Group]:
    return ()


async def _skip_wait() -> None:
    """Do nothing; the default for a node without peers."""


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
    lay_out: Callable[[Job], Awaitable[None]] = skip_restore
    """Restores a migrated checkpoint before the job starts; raises `AdapterFailed`."""
    why_left_on_gpus: Callable[[Collection[str], Collection[int]], Awaitable[str]] = none_left
    """Describes any of these pids that the driver still lists on these GPUs; empty if none."""
    other_work_on_gpus: Callable[[Collection[str], Collection[int]], Awaitable[str]] = no_other_work
    """Names a process that still works on these GPUs; empty if none does."""
    why_no_memory_limit: Callable[[], str] = lambda: ""
    """Why this node cannot enforce memory limits; empty if it can."""
    health: EngineHealth = field(default_factory=lambda: EngineHealth(clock=monotonic_seconds))
    notify: Callable[[str, Job, str], None] = lambda kind, job, line: None
    """Called for every job event with its kind, the job and a message."""
    capacity_changed: Callable[[], None] = lambda: None
    """Called when a job frees its resources without a job event."""
    has_webhook: bool = False
    """Whether this node can send the notice of a job's end."""
    power_shortfall: Callable[[], PowerShortfall | None] = lambda: None
    """The power that the node lacks, while a budget keeps its cap below its demand."""
    wait_for_backup: Callable[[Job], Awaitable[None]] = _skip_backup
    """Returns once a peer holds the job's spec, or the first attempt to find a peer has failed."""
    describe_own_limit: Callable[[Job], str] = lambda job: ""
    """Describes the power limit that a job asked for; empty if it asked for none."""
    is_own_limit_binding: Callable[[str], bool] = lambda gpu: False
    """Whether the limit in force on a GPU is the one that its job asked for."""
    backup_of: Callable[[Job], tuple[str, str]] = lambda job: ("", "")
    """The peer that holds the job's spec, or else why no peer does."""
    cluster_wait_reason: Callable[[Job, str], str] = lambda job, local_reason: ""
    """Why no node starts a queued job, given this node's reason; empty if unknown."""

    queue_standing: Callable[[Job], QueueStanding | None] = lambda job: None
    """A waiting job's place in the cluster's queue."""
    wait_for_queue: Callable[[], Awaitable[None]] = _skip_wait
    """Returns once the peers' queues are known, or after a short timeout."""
    limits_of: Callable[[Owner], UserLimits] = lambda owner: UserLimits()
    """What the operator allows a user."""
    is_migrating: Callable[[Job], bool] = lambda job: False
    """Whether the job's spec is on its way to another node."""
    confirm_stop: Callable[[Job], Awaitable[bool]] = _skip_confirmation
    """Waits briefly for a peer to store that the job is stopped; returns whether one has."""
    peer_groups: Callable[[], Awaitable[Sequence[Group]]] = _no_groups
    """Asks the peers for their waiting jobs."""
    peers_job_with_checkpoint: Callable[[JobSpec, Owner], Awaitable[str]] = _no_peers_job
    """Asks the peers for a job of this user that needs the same checkpoint directory."""
    first_unknown_job: Callable[[Sequence[str]], Awaitable[str]] = _first_job
    """Asks all nodes for these jobs, and returns one that none has; empty if all exist."""
    first_passed: Callable[[Job, Sequence[Group]], tuple[float, Group] | None] = (
        lambda job, peer_groups: None
    )
    """The waiting job that needs the GPUs of a job that has passed it, and when."""

    def attach(self, hooks: ClusterHooks) -> None:
        """Replace the defaults of a node without cluster services."""
        self.cluster_wait_reason = hooks.wait_reason
        self.wait_for_backup = hooks.wait_for_backup
        self.confirm_stop = hooks.confirm_stop
        self.backup_of = hooks.backup_of
        self.lay_out = hooks.restore_checkpoint
        self.wait_for_queue = hooks.wait_for_queue
        self.limits_of = hooks.limits_of
        self.first_unknown_job = hooks.first_unknown_job
        self.peer_groups = hooks.peer_groups
        self.peers_job_with_checkpoint = hooks.peers_job_with_checkpoint
        self.is_migrating = hooks.is_migrating
