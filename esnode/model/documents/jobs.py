"""The documents of `/v1/jobs`, `/v1/cluster/jobs` and `/v1/control/jobs`.

A job's `phase` is a `Phase` and its `state` a `JobState`, unless a newer agent or another
scheduler reports it.
"""

from typing import Literal, NotRequired, TypedDict

from esnode.model.documents.job_spec import SpecDocument


class JobIdentity(TypedDict):
    """What every record of a job has."""

    id: str
    name: str
    epoch: int
    phase: str


class TrainingProgress(TypedDict):
    """The steps of an instrumented job."""

    step: int
    last_step: int | None
    steps_per_second: float | None
    joules_per_step: float | None
    remaining_seconds: int | None
    stalled_seconds: int | None
    is_busy: bool
    last_step_age_seconds: NotRequired[int | None]


class _JobFields(JobIdentity):
    state: str
    user: str
    priority: int | None
    gpu_count: int | None
    submitted_at: str | None
    started_at: str | None
    ended_at: str | None
    is_cancelled: NotRequired[bool]
    run_seconds: NotRequired[float | None]
    """The run time of all attempts on all nodes; null until the job has ended, or if unknown."""
    mean_gpu_utilization_ratio: NotRequired[float | None]
    """Over all attempts, without the time beside other jobs on a GPU. The cluster's list has this
    key and the next only for an ended job."""
    peak_gpu_memory_bytes: NotRequired[int | None]
    """The most memory that the job has used on one GPU."""
    has_own_limit: NotRequired[bool | None]
    training: NotRequired[TrainingProgress | None]
    queue_position: NotRequired[int | None]
    """Of a job that waits for GPUs: 1 if it is expected to start next in the whole cluster."""
    expected_start_at: NotRequired[str | None]
    """When it starts if jobs run to their time limits and none overtakes it; null if unknown."""
    time_left_seconds: NotRequired[int | None]
    """The run time until the job's limit; null without a limit, and once the job has ended."""
    oom_warning: NotRequired[str | None]
    """Set if the kernel killed a process for lack of memory."""
    submitted_unix_seconds: NotRequired[float | None]
    """The same as `submitted_at`, with fractions of a second. Only the job's node gives it."""
    decided_unix_seconds: NotRequired[float | None]
    """When the job's end was recorded, or its cancellation was requested; null until then."""


class JobSummary(_JobFields):
    """A job in its own node's list."""

    result: str | None
    reason: str
    reason_code: NotRequired[str | None]
    """The [code](codes.md) of an ended job's reason."""
    reason_fields: NotRequired[dict[str, int | str]]
    """The fields that the code's wording names."""
    progress_lost: NotRequired[str | None]
    progress_lost_at: NotRequired[str | None]
    is_resumable: NotRequired[bool]
    awaits_resume: NotRequired[bool]
    """The job has ended, and is kept until it is resumed or cancelled."""
    has_private_files: NotRequired[bool | None]
    """Whether an ended job has files in its private directory. Null outside the node's list, for
    other jobs, and if the disk does not answer."""
    waits: list[str]
    wait_code: NotRequired[str | None]
    """The code of the first of `waits`."""
    wait_fields: NotRequired[dict[str, int | str]]
    trouble: str
    is_preemptible: bool | None
    gpus: list[str]
    promised_by: str | None
    attempt: int
    restarts: int | None
    requeues: int
    exit_code: int | None
    exit_signal: int | None
    main_pid: int | None
    cpu_seconds: float | None
    memory_bytes: int | None
    engine: str | None
    models: list[str] | None
    power_watts: float | None
    power_limit_status: NotRequired[str | None]
    energy_joules: float | None
    tokens: float | None
    tokens_per_joule: float | None
    resume_warning: NotRequired[str | None]
    output_bytes: int | None
    output_lost_bytes: int | None
    replaces: str | None
    from_node: str | None
    to_node: str | None
    backup_node: NotRequired[str | None]
    unprotected_reason: NotRequired[str | None]


class CheckpointProgress(TypedDict):
    """What a job has saved and resumed."""

    summary: str | None
    """`status` and `warnings` in one line."""
    status: str
    warnings: list[str]
    verdict: NotRequired[Literal["exact", "approximate", "starts_over"] | None]
    """How the job would continue after a stop; null if unknown, as after a failure."""
    verdict_reason: NotRequired[str | None]
    added_arguments: NotRequired[str | None]
    """The resume arguments of the present start; empty if the job had no checkpoint yet."""
    saved_step: int | None
    resumed_step: int | None
    step: int | None


class UserGpus(TypedDict):
    """The GPUs that one user's jobs hold on all nodes."""

    user: str
    gpu_count: int


class JobDirectory(TypedDict):
    """Where a job runs on its node."""

    path: str
    is_private: bool
    """Whether the directory is deleted with the job."""
    names: list[str]
    """Some of the entries of a private directory."""
    has_more: bool


class JobConflict(JobIdentity):
    """An earlier job of the same user. Only agents before 0.13.0 report one."""

    changed_files: list[str]
    """The waiting job's files that had other content at the new submission."""
    shared_directory: str | None
    """Null."""


class JobDocument(JobSummary):
    """One job, with what only its owner may read."""

    schema: str
    checkpoint: NotRequired[CheckpointProgress | None]
    memory_limit_warning: NotRequired[str | None]
    stop_warning: NotRequired[str | None]
    """Set in the response to a stop, cancellation or update that no peer has stored yet."""
    address: NotRequired[str | None]
    """`HOST:PORT` of a running job: the port of its `engine.url`, or else `ESNODE_JOB_PORT`."""
    spec: SpecDocument | None
    variables_digest: NotRequired[str | None]
    """Stands for the user's variables once they are deleted from `spec`; null until then."""
    are_files_deleted: NotRequired[bool | None]
    """Whether the private directory and the logs were deleted; null except in answer to `GET`."""
    held_gpus: NotRequired[list[UserGpus] | None]
    """Largest first; null unless the job has to wait for GPUs."""
    user_gpu_limit: NotRequired[int | None]
    """The GPUs that the job's user may hold; null unless that limit keeps the job waiting."""
    directory: NotRequired[JobDirectory | None]
    """Null except in answer to `GET`, and if the node's disk does not answer."""
    changed_files: NotRequired[list[str] | None]
    """Up to 32 files that the last attempt did not get as submitted, or that changed while it ran.

    In answer to a resume: the changed files that the job takes. Otherwise null except in answer to
    `GET`, and if this node has compared none, or could not compare them at the attempt's end.
    """
    submitted_commit: NotRequired[str | None]
    """The git commit that was checked out when the job's files were stored; null if unknown."""
    files_kept_since: NotRequired[Literal["submission", "first_start", "never"] | None]
    """Which version of its project's files the job starts with; null except in answer to `GET`."""
    is_agent_root: NotRequired[bool | None]
    """If not, a job starts with the present files. Null except in answer to a submission."""
    files_warning: NotRequired[str | None]
    """Why the job cannot keep its files; null except in answer to a submission or a resume."""
    more_ids: NotRequired[list[str] | None]
    """The IDs of the jobs in a submission's `more`; otherwise null."""
    conflicts: NotRequired[list[JobConflict] | None]
    """Empty in answer to a submission, and otherwise null."""


class ShownJob(JobDocument):
    """A job as `esnode job show` and `esnode job explain` print it."""

    node_name: str | None
    """Null if only the local agent was queried."""


class OtherWorkload(TypedDict):
    """GPU work that esnode did not start."""

    kind: str
    name: str
    line: str
    pids: list[int]
    gpus: list[str]
    memory_bytes: int | None
    power_watts: float | None
    energy_joules: float | None
    tokens: float | None
    tokens_per_joule: float | None


class NodeJobList(TypedDict):
    """The jobs of one node."""

    schema: str
    trouble: str
    """Why no job can start; empty if jobs can."""
    jobs: list[JobSummary]
    others: list[OtherWorkload]


class SlowestJobGpu(TypedDict):
    """The throttled GPU with the lowest SM clock."""

    gpu_index: int
    clock_megahertz: int
    cause: str


class HeldJobBackup(TypedDict):
    """Whether the job of an unreachable node can be recovered, and how."""

    is_unprotected: bool
    advice: str


class ListedJobRow(_JobFields):
    """A job of esnode, Slurm or Kubernetes, as its node lists it for the cluster."""

    why: str
    """Why the job waits, or why it ended."""
    why_code: NotRequired[str]
    """The [code](codes.md) of `why`, if it has one."""
    why_fields: NotRequired[dict[str, int | str]]
    """The fields that the code's wording names."""
    requeued_at: NotRequired[str | None]
    """Since when a job that has run before waits again."""
    is_preempted: NotRequired[bool]
    """Set while a job waits after a preemption."""
    sweep_count: NotRequired[int]
    """With `fold=1`: the row stands for this many jobs of a sweep, and shows the first."""
    do_reasons_differ: NotRequired[bool]
    """Set if `why` is not the reason of all those jobs."""
    power_watts: NotRequired[float | None]
    speed_ratio: NotRequired[float | None]
    limited_by: NotRequired[str | None]
    unused_gpu_count: NotRequired[int | None]
    unused_seconds: NotRequired[int | None]
    stopped_state: NotRequired[str]
    last_state: NotRequired[str]
    """Of a job in the state `held`: its state when its node last reported it, if that is known."""
    attempt: NotRequired[int]
    """The number of starts on all nodes. It appears from the second start."""
    shared_gpu_memory_bytes: NotRequired[int]
    """The GPU memory that a shared job has declared."""
    address: NotRequired[str | None]
    """The host and port of a running job with `adapter: engine`."""
    backup: NotRequired[HeldJobBackup]
    """Only for a job in the state `held`."""
    is_demand_assumed: NotRequired[bool]
    is_speed_measured: NotRequired[bool]
    slowest_gpu: NotRequired[SlowestJobGpu]
    scheduler: NotRequired[str]
    """Absent for esnode's own jobs, as are the energy and the capped time."""
    energy_joules: NotRequired[int | None]
    capped_seconds: NotRequired[int | None]


class ClusterJob(ListedJobRow):
    """A job in the cluster's list."""

    node: str | None
    """The node's ID; null outside a cluster."""
    node_name: str


class CancelledJob(ClusterJob):
    """The result of cancelling the job of a removed node."""

    schema: str


AnyJob = JobSummary | ListedJobRow


class JobListSource(TypedDict):
    """How complete a node's part of the cluster's list is."""

    node: str | None
    name: str
    trouble: str
    held_count: NotRequired[int]
    is_slow: NotRequired[bool]
    """The node has not answered in time, but is not declared failed."""
    more_count: int | None
    """The jobs for which the node's answer had no room."""
    more_waiting_count: NotRequired[int | None]
    """How many of those are queued."""
    is_older: NotRequired[bool]
    """The node's agent cannot filter or count, so `more_count` includes jobs of any kind."""


class JobListPart(TypedDict):
    """The running, the waiting or the ended jobs of a list."""

    part: str
    job_count: int
    """The jobs that pass the filters, on all pages."""
    is_count_complete: bool
    """False if a node did not answer, or could not count."""
    has_more: bool
    """Whether jobs follow the listed ones."""
    next_cursor: str | None
    """The `cursor` of the next page. A folded list has none."""


class ClusterJobList(TypedDict):
    """The jobs of all nodes."""

    schema: str
    jobs: list[ClusterJob]
    nodes: list[JobListSource]
    parts: NotRequired[list[JobListPart]]
    filters: NotRequired[list[str]]
    """The filters that were applied. Those by name are not, for a caller who may not see names."""
    warning: NotRequired[str | None]
    """Why a member lists only its own jobs."""
    is_discovering: NotRequired[bool]
    """The agent has just started, and the list still lacks some nodes."""


class UserLimitsRow(TypedDict):
    """The limits that apply to a user. Null means no limit."""

    user: str | None
    """Null for every user without a row."""
    gpu_count: int | None
    priority: int | None
    run_seconds: int | None


class QueueSettings(TypedDict):
    """The cluster's queue order, and the users' limits."""

    schema: str
    order: str
    """`fair` or `submission`."""
    limits: list[UserLimitsRow]


class JobReadiness(TypedDict):
    """Whether a job should get requests."""

    schema: str
    state: str
    why: str


class JobLogs(TypedDict):
    """A piece of a job's output."""

    schema: str
    job: str
    text: str
    epoch: NotRequired[int]
    cursor: str
    is_more: bool
    has_gap: bool
    is_live: bool
    phase: str
    to_node: str | None
    are_files_deleted: NotRequired[bool]


class JobTerminal(TypedDict):
    """The answer to one exchange with an interactive job's terminal."""

    schema: str
    phase: str
    reason: str
    """Why the job waits, is being stopped or has ended."""
    is_stopped: bool
    """Whether a user or the agent has asked the job to stop."""
    is_open: bool
    """Whether the terminal has answered. If not, the offsets are null."""
    input_offset: int | None
    """The number of input bytes that the terminal has accepted."""
    output_offset: int | None
    """The position of `output` in all of the job's output."""
    output: str
    """In Base64."""
    exit_code: int | None
    """Set with the last output. For a signal, it is 128 plus the signal's number."""
    time_left_seconds: NotRequired[int | None]


class JobSession(TypedDict):
    """A command's place in a running job, which exchanges with the terminal route then name."""

    schema: str
    session: str


class ChangedJobs(TypedDict):
    """The result of one change to many jobs of a node."""

    schema: str
    changed: list[str]
    """The IDs. A selected job that refused the change is left out."""
    stop_warning: str | None


class JobFileDeletion(TypedDict):
    """Whether the deletion of a job's files has finished."""

    schema: str
    job: str
    is_deleted: bool


class JobPowerCap(TypedDict):
    """The power that a job's node lacks."""

    demand_watts: int
    cap_watts: int
    missing_watts: int
    domain: NotRequired[str]
    is_peak_binding: NotRequired[bool]
    limit: NotRequired[str]
    is_fallback: NotRequired[bool]
    """Whether `limit` is the fallback for a lost feed."""
    throttle_watts: NotRequired[int]


class ScoreValue(TypedDict):
    """One input of a node's placement score."""

    term: str
    raw: float | None
    unit: str
    weight: float


class ScoreTerm(ScoreValue):
    """An input of this node's score, and its points."""

    node: str
    ratio: float
    contribution: float


class FailedFilter(TypedDict):
    """A rule that keeps a job off this node."""

    rule: str
    line: str


class CandidateGpu(TypedDict):
    """Whether a job could use a GPU."""

    gpu: str
    index: int | None
    is_its: bool
    refusal: str
    margin_celsius: float | None


class GpuModelSpeed(TypedDict):
    """A job's speed on one GPU model. `unit` is null unless the speed was measured."""

    model: str
    source: str
    h100_ratio: float | None
    draw_watts: float | None
    unit: str | None
    units_per_second: float | None
    units_per_joule: float | None


class JobExplanation(TypedDict):
    """How this node's scheduler sees a job. A node without telemetry omits the GPUs."""

    schema: str
    id: NotRequired[str]
    terms: list[ScoreTerm]
    filters: list[FailedFilter]
    gpus: NotRequired[list[CandidateGpu]]
    models: NotRequired[list[GpuModelSpeed]]
    gpus_now: NotRequired[list[str]]
    gpus_share: NotRequired[str]
    power_cap: NotRequired[JobPowerCap | None]


class JobAudit(TypedDict):
    """What a node has decided about a job."""

    schema: str
    entries: list[dict[str, object]]
    """Entries of the audit log, whose keys depend on their `phase`."""
    power_cap: JobPowerCap | None
    move_refusal: NotRequired[str]
    trouble: NotRequired[str]


class JobCheck(TypedDict):
    """Which nodes could ever run a job."""

    schema: str
    is_impossible: bool
    reason: str
    asked: str
    is_program_missing: bool
    able: list[str]
    unable: dict[str, str]
    unknown: dict[str, str]
    answered: list[str]
    placement_error: str
    folder_warning: NotRequired[str]
    """Why the job's directory keeps it from moving to other nodes; empty if it does not."""


class JobRecord(JobSummary):
    """One node's record of a job, in answer to a query."""

    to_node_id: NotRequired[str | None]
    earlier_attempts: NotRequired[int]
    """The number of starts before the job last arrived on the node."""
    is_recovered: NotRequired[bool]
    """The job arrived from a node that was declared powered off."""
    clock_unix_seconds: NotRequired[float]
    """The time on the node's clock when the node gave this record."""


class FoundJob(JobRecord):
    """A record, and its node."""

    node: str | None
    """The node's ID; null outside a cluster."""
    node_name: str


REMOVED_NODE = "the node is down or was removed"
"""The `trouble` of a node that is no longer a member, in a job list and in a job query.

Clients compare this string, so it must not change.
"""


class QueriedNode(TypedDict):
    """A node whose records an answer lacks."""

    node: str | None
    name: str
    trouble: str


class FoundJobs(TypedDict):
    """Every node's records of the jobs that a query selects."""

    schema: str
    caller: str
    """The user as whom the agent knows the caller."""
    node: str | None
    jobs: list[FoundJob]
    """A job that has moved has a record on each of its nodes. The highest `epoch` is the latest."""
    held: list[ClusterJob]
    """The selected jobs of silent and removed nodes, as their backups describe them."""
    silent_nodes: list[QueriedNode]
    older_nodes: list[QueriedNode]
    """Always empty."""
    names: dict[str, str]
    """By ID: the nodes from which the jobs came."""
    warning: str | None
    """Why a member of a cluster could not ask its peers."""
    is_starting: bool
    """That is because its cluster service is still starting."""
    is_discovering: bool
    """The agent has just started, and does not know all members yet."""
    clock_unix_seconds: NotRequired[float]
    """The time on the agent's clock when the query began."""


class JobLocation(JobIdentity):
    """One node's record of a job."""

    to_node: str
    to_name: str
    progress_lost: NotRequired[str | None]
    progress_lost_at: NotRequired[str | None]
    from_node: NotRequired[str]
    earlier_attempts: NotRequired[int]
    is_recovered: NotRequired[bool]
    user: NotRequired[str]
    node: str
    node_name: str


class JobLocations(TypedDict):
    """Every node's records of the jobs that match a text."""

    schema: str
    names: NotRequired[dict[str, str]]
    caller: NotRequired[str]
    """The user as whom the agent knows the caller."""
    node: str
    jobs: list[JobLocation]
    unreachable: dict[str, str]
