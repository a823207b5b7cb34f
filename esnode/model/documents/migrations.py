"""The documents about migrations, drains, recovery, and the jobs of Slurm and Kubernetes."""

from typing import NotRequired, TypedDict

from esnode.model.documents.jobs import ListedJobRow, ScoreValue


class MigrationRow(TypedDict):
    """A migration from this node."""

    job: str
    name: str
    epoch: int
    to_node: str
    to_name: str
    decision: str
    cause: NotRequired[str]
    reason: str
    by: str
    step: str
    outcome: str | None
    may_be_given_up: bool
    detail: str
    loss: NotRequired[str | None]
    is_save_failed: NotRequired[bool]
    waiting_for: NotRequired[str | None]
    began_at: str | None
    ended_at: str | None
    down_since: str | None
    step_seconds: dict[str, float]
    checkpoint_bytes: int | None
    verified_bytes: int | None


class ReplacementRow(TypedDict):
    """A replicated server that moves by starting a copy first."""

    job: str
    name: str
    copy: str
    to_name: str | None
    stage: str
    detail: str
    began_at: str | None


class BlockedMigrationRow(TypedDict):
    """A job that should leave, and why it cannot."""

    job: str
    cause: str
    reason: str


class ReservationRow(TypedDict):
    """Resources that are reserved for an arriving job."""

    job: str
    epoch: int
    from_node: str
    from_name: str
    left_seconds: float


class SchedulerMigration(TypedDict):
    """The migration of a Slurm job or a pod."""

    job: str
    step: str
    is_active: bool
    cause: str
    reason: str
    detail: str
    began_at: str | None


class StartedMigrations(TypedDict):
    """The migration that a request has started."""

    schema: str
    migrations: list[MigrationRow]


class MigrationReport(StartedMigrations):
    """Migrations, and the replacements that they belong to."""

    replacements: NotRequired[list[ReplacementRow]]


class MigrationList(MigrationReport):
    """A node's migrations since its agent started."""

    scheduler_migrations: NotRequired[list[SchedulerMigration]]
    held: list[BlockedMigrationRow]
    places: list[ReservationRow]


class OptionTerm(ScoreValue):
    """An input of a destination's score."""

    normalised_ratio: float


class MigrationOption(TypedDict):
    """A possible destination. It has a score or a reason."""

    node: str
    name: str
    is_own: bool
    score: float | None
    reason: str
    terms: list[OptionTerm]


class MigrationOptions(TypedDict):
    """The destinations of a job, best first."""

    schema: str
    job: str
    why_not: str
    effect: NotRequired[str | None]
    """What the move would do to the job's work; null unless a dry run asks about a running job."""
    age_seconds: float
    silent: list[str]
    not_asked_count: NotRequired[int]
    options: list[MigrationOption]


class PeerJobState(TypedDict):
    """Another node's record of a job. `trouble` is set if the node did not answer."""

    node: str
    name: str
    phase: str | None
    epoch: int | None
    reclaimed_epoch: int | None
    trouble: str


class JobWhereabouts(TypedDict):
    """A job's state on every node."""

    schema: str
    job: str
    name: str
    phase: str
    epoch: int
    is_spec_known: bool
    is_spec_outdated: NotRequired[bool]
    """The job was updated on another node, and this node has only the superseded spec."""
    node: str | None
    to_node: str | None
    to_name: str | None
    others: list[PeerJobState]


class JobTrace(TypedDict):
    """The last node that a job is known to have reached."""

    schema: str
    job: str
    name: str
    node: str | None
    node_name: str | None
    phase: str | None
    result: str | None
    reason: str
    trouble: str
    is_cancelled: NotRequired[bool]
    is_cancelled_after_removal: NotRequired[bool]


class StayingJobRow(TypedDict):
    """A job that a drain has not moved."""

    job: str
    name: str
    reason: str


class StayingJobList(TypedDict):
    """The jobs that keep a node from being drained."""

    schema: str
    node: str
    jobs: list[StayingJobRow]


class DrainStepRow(TypedDict):
    """What a drain would do with some work. Without a destination, the work blocks the drain."""

    job: str
    """Empty for work that is not an esnode job."""
    name: str
    destination: str
    detail: str
    is_external: bool
    """Whether this is a GPU that work outside esnode and its scheduler uses."""


class NodeDrainPlan(TypedDict):
    """What a drain of one node would do."""

    schema: str
    node: str
    jobs: list[DrainStepRow]


class StoppedJob(TypedDict):
    """A job that has ended but can be resumed. A drain does not move it."""

    id: str
    name: str
    user: str
    state: str
    backup_node: str | None


class JobWithFiles(TypedDict):
    """An ended job with files in its private directory. A drain does not move them."""

    id: str
    name: str
    user: str
    state: str


class NodeDrainPreview(TypedDict):
    """One node in `esnode cluster drain --dry-run`. The lists are null if they are unknown."""

    id: str
    name: str
    gpu_uuid: NotRequired[str]
    """Set if the preview is for one GPU of the node."""
    gpu_name: NotRequired[str]
    """``GPU 2``, or the UUID if the node does not list the GPU."""
    verdict: str
    jobs: list[DrainStepRow] | None
    error: str
    stopped_jobs: list[StoppedJob] | None
    jobs_with_files: list[JobWithFiles] | None


class RecoveryMember(TypedDict):
    """A member that was asked for its job backups."""

    id: str
    name: str
    rack: str
    serial: str | None
    has_left: bool
    is_responding: bool


class RecoveryJob(TypedDict):
    """Where a dead node's job would resume; `reason` says why it cannot."""

    id: str
    name: str
    user: str
    from_node: str
    to_node: str | None
    to_name: str | None
    epoch: int | None
    resumes_from: str | None
    is_signed: bool
    reason: str
    has_started: NotRequired[bool]
    """Whether the backup records a start. The job may still have started just before the loss."""
    is_held_after_crashes: NotRequired[bool]
    may_have_ended: bool
    stopped_state: NotRequired[str | None]
    recovered_as: NotRequired[str | None]
    last_running_unix_seconds: NotRequired[int | None]


class StrandedJob(TypedDict):
    """A job that is queued on a live node, and may run only on nodes that are powered off."""

    id: str
    name: str
    user: str
    node_name: str
    waits_for: list[str]


class JobRecoveryPlan(TypedDict):
    """How the jobs of nodes that are powered off would be recovered."""

    schema: str
    node: str
    members: list[RecoveryMember]
    names: NotRequired[dict[str, str]]
    jobs: list[RecoveryJob]
    stranded_jobs: NotRequired[list[StrandedJob]]
    stranded_jobs_unknown_on: NotRequired[list[str]]
    """The nodes that did not list their stranded jobs."""


class SchedulerCondition(TypedDict):
    """A problem of the scheduler integration."""

    flag: str
    severity: str
    text: str


class SchedulerStatus(TypedDict):
    """A node as Slurm or Kubernetes sees it."""

    schema: str
    scheduler: str
    mode: str
    error: str | None
    polled_at: str | None
    node: str | None
    drain: str | None
    foreign_drain: str | None
    headroom: str | None
    power_priority: int
    gang: str | None
    conditions: list[SchedulerCondition]
    jobs: list[ListedJobRow]
    migrations: list[SchedulerMigration]


class SchedulerMigrationStart(TypedDict):
    """A node with room for the job, and the migration, which is null in a dry run."""

    schema: str
    candidate: str
    migration: SchedulerMigration | None


class RecoveredJob(RecoveryJob):
    """A job in the output of `cluster recover`."""

    is_recovered: bool
    is_queued: NotRequired[bool]
    wait_reason: NotRequired[str]


class RecoveredNode(TypedDict):
    """A node in that output."""

    id: str
    name: str
    missing_jobs: str | None
    """A warning that the node had more jobs than are known."""
    usage: NotRequired[str | None]
    """Where the usage report still finds the node's usage; null if nowhere, or unknown."""


class RecoveryResult(TypedDict):
    """The output of `cluster recover` (`esnode.recovery/1`)."""

    schema: str
    is_dry_run: bool
    nodes: list[RecoveredNode]
    jobs: list[RecoveredJob]
    stranded_jobs: NotRequired[list[StrandedJob]]
    stranded_jobs_unknown_on: NotRequired[list[str]]
    """The nodes that did not list their stranded jobs."""
    power_errors: list[str]
    usage_warnings: NotRequired[list[str]]
    """The usage whose last copy goes with these nodes."""
