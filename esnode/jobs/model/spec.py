"""The job spec fields. This table drives parsing, `job lint --explain`, storage and the docs."""

from collections.abc import Callable
from dataclasses import MISSING, field, fields
from typing import Any, cast

from cluster.base.structs import dataclass
from esnode.base.inputs.reserve import RESERVE_FORM, Reserve, parse_reserve
from esnode.config.values import one_of, parse_duration_seconds
from esnode.jobs.model import spec_values as values
from esnode.jobs.model.time_limits import parse_time_limit
from esnode.model.releases import OLDEST_SUPPORTED, Release

GPUS_MAX = 16
PRIORITY_MAX = 9
AT_MOST_MAX = 100
SINGLE_NODE_ONLY = (
    "esnode runs independent single-node jobs. Use Slurm or Kubernetes for multi-node jobs; "
    "esnode still manages their power."
)
ENGINES = ("vllm", "sglang", "tgi", "llama.cpp")


@dataclass(frozen=True, slots=True, kw_only=True)
class SpecKey:
    """The metadata of one spec field."""

    path: str
    """The field's name in a job file, such as ``devices.gpu``."""
    attribute: str
    """The field's name in `JobSpec`."""
    parse: Callable[[object], object]
    metavar: str
    why: str
    """The help text."""
    default: object
    """`MISSING` for a required field."""
    since: Release = OLDEST_SUPPORTED
    """The first supported release with this field. Older agents refuse a job that sets it."""

    @property
    def is_needed(self) -> bool:
        """Whether the field is required."""
        return self.default is MISSING


def _key(
    path: str,
    metavar: str,
    parse: Callable[[Any], object],
    description: str,
    default: object = MISSING,
    since: Release = OLDEST_SUPPORTED,
) -> Any:
    """Declare a field of `JobSpec`; without a default, the field is required.

    The arguments become the field's `SpecKey`.
    """
    metadata = {
        "path": path,
        "metavar": metavar,
        "parse": values.not_none(parse),
        "why": description,
        "since": since,
    }
    if default is MISSING:
        return field(metadata={"spec": metadata})
    return field(default=default, metadata={"spec": metadata})


@dataclass(frozen=True, slots=True, kw_only=True)
class JobSpec:
    """A job specification. Durations are in seconds, sizes in bytes."""

    name: str = _key("name", "NAME", values.parse_name, "Job name; need not be unique.")
    command: tuple[str, ...] = _key(
        "command",
        "[PROGRAM, ARGUMENT...]",
        values.parse_command,
        "Program and arguments, run without a shell.",
    )
    adapter: str = _key(
        "adapter",
        "process|engine",
        one_of("process", "engine"),
        "`engine` is a model server, which is drained before it is stopped.",
        "process",
    )
    workdir: str | None = _key(
        "workdir",
        "PATH",
        values.parse_path,
        "Working directory. Default: a private directory, which migrates with the job.",
        None,
    )
    environment: tuple[tuple[str, str], ...] = _key(
        "environment",
        "{NAME: TEXT}",
        values.parse_environment,
        "Environment variables, in addition to PATH and HOME.",
        (),
    )
    gpu_count: int = _key(
        "devices.gpu",
        "N",
        values.whole_between(0, GPUS_MAX),
        "Number of GPUs, allocated exclusively unless `devices.shared` is set.",
        0,
    )
    gpu_memory_bytes: int = _key(
        "devices.gpu_memory",
        "SIZE",
        values.parse_size_bytes,
        "Minimum memory per GPU. With `devices.shared`, the most that the job uses.",
        0,
    )
    is_gpu_shared: bool = _key(
        "devices.shared",
        "true|false",
        values.truth,
        "Share one GPU with other jobs that set this field. Requires `devices.gpu_memory`. The "
        "jobs are not isolated, and can slow each other.",
        False,
    )
    gpu_models: tuple[str, ...] = _key(
        "devices.gpu_model",
        "TEXT|[TEXT...]",
        values.parse_texts,
        "Use only GPUs whose model name contains one of these, e.g. h100, b200.",
        (),
    )
    cpu_count: int = _key(
        "cpus",
        "N",
        values.whole_between(0, 4096),
        "CPU cores to reserve. The job may use more while they are idle.",
        0,
    )
    memory_bytes: int = _key(
        "memory",
        "SIZE",
        values.parse_size_bytes,
        "Memory to reserve; also the limit if cgroups support one. 0: no reservation or limit.",
        0,
    )
    priority: int = _key(
        "priority",
        "0..9",
        values.whole_between(0, PRIORITY_MAX),
        "Scheduling priority; 9 is highest.",
        4,
    )
    is_preemptible: bool = _key(
        "preemptible",
        "true|false",
        values.truth,
        "Whether a higher-priority job may preempt this job.",
        False,
    )
    latency: str = _key(
        "latency",
        "low|medium|high",
        one_of("low", "medium", "high"),
        "Latency sensitivity; `high` favors faster GPUs the most.",
        "medium",
    )
    load: str = _key(
        "load",
        "compute|mixed|decode",
        one_of("compute", "mixed", "decode"),
        "Workload type: `compute` (compute-bound), `mixed` or `decode` (memory-bound). Sets "
        "sensitivity to power capping.",
        "mixed",
    )
    minimum_watts: int | None = _key(
        "power.minimum",
        "WATTS",
        values.watts,
        "Power per GPU required to start the job. Default: the GPU's minimum limit.",
        None,
    )
    expected_watts: int | None = _key(
        "power.expected",
        "WATTS",
        values.watts,
        "Expected uncapped draw per GPU. Default: estimated from `load`.",
        None,
    )
    restart_policy: str = _key(
        "restart.policy",
        "never|on-failure|always",
        one_of("never", "on-failure", "always"),
        "Whether to restart the job after it exits or its node reboots.",
        "never",
    )
    restarts_max: int = _key(
        "restart.maximum",
        "N",
        values.whole_between(0, 1_000_000),
        "Maximum number of consecutive restarts.",
        5,
    )
    restart_backoff_seconds: float = _key(
        "restart.backoff",
        "DURATION",
        parse_duration_seconds,
        "Delay before the first restart; doubles each time, up to 60 s.",
        1.0,
    )
    stop_signal: str = _key(
        "stop.signal", "SIGNAL", values.parse_signal, "Signal sent to stop the job.", "TERM"
    )
    stop_grace_seconds: float = _key(
        "stop.grace",
        "DURATION",
        parse_duration_seconds,
        "Time between the stop signal and SIGKILL.",
        30.0,
    )
    checkpoint: str = _key(
        "checkpoint.class",
        "none|app",
        one_of("none", "app"),
        "`app`: the job writes a checkpoint when signalled and resumes from it on restart.",
        "none",
    )
    checkpoint_signal: str = _key(
        "checkpoint.signal",
        "SIGNAL",
        values.parse_signal,
        "Signal that requests a checkpoint.",
        "USR1",
    )
    checkpoint_ready: str = _key(
        "checkpoint.ready",
        "PATH",
        values.parse_path,
        "File that the job writes when a checkpoint is complete. Relative to workdir.",
        "checkpoint_ready",
    )
    checkpoint_timeout_seconds: float = _key(
        "checkpoint.timeout",
        "DURATION",
        parse_duration_seconds,
        "Time limit for writing a checkpoint.",
        600.0,
    )
    checkpoint_path: str = _key(
        "checkpoint.path",
        "PATH",
        values.parse_checkpoint_path,
        "Checkpoint directory: relative to workdir, or absolute. Migrates with the job; an "
        "absolute one only with `checkpoint.shared`.",
        ".",
    )
    checkpoint_is_shared: bool = _key(
        "checkpoint.shared",
        "true|false",
        values.truth,
        "Whether the checkpoint directory is on shared storage at the same path on all nodes. If "
        "not, migration copies it.",
        False,
    )
    is_instrumented: bool = _key(
        "instrument",
        "true|false",
        values.truth,
        "Load the training hook, which measures the speed of any PyTorch program. With "
        "`checkpoint.class: app`, an unmodified Hugging Face Trainer or Lightning script also "
        "saves on request and resumes.",
        False,
    )
    is_idempotent: bool = _key(
        "idempotent",
        "true|false",
        values.truth,
        "Whether the job can safely be rerun from the start.",
        False,
    )
    engine: str | None = _key(
        "engine.kind", "|".join(ENGINES), one_of(*ENGINES), "Model server type.", None
    )
    engine_url: str | None = _key(
        "engine.url",
        "URL",
        values.parse_site,
        "Base URL of the model server, e.g. http://127.0.0.1:8000. The port $ESNODE_JOB_PORT, or "
        "0, is the free port that the job gets in that variable.",
        None,
    )
    drain_timeout_seconds: float = _key(
        "engine.drain_timeout",
        "DURATION",
        parse_duration_seconds,
        "Time allowed for in-flight requests before the server is stopped.",
        300.0,
    )
    is_replicated: bool = _key(
        "engine.replicated",
        "true|false",
        values.truth,
        "Whether two copies may serve at once. Migration then starts a replacement before "
        "stopping the original.",
        False,
    )
    metrics_url: str | None = _key(
        "metrics_url",
        "URL",
        values.parse_site,
        "The job's Prometheus endpoint, scraped for token counts. Its port is as in `engine.url`.",
        None,
    )
    log_bytes_max: int = _key(
        "logs.size",
        "SIZE",
        values.parse_size_bytes,
        "Size of one log file. Older output goes to a file of the user's, or is deleted if this or "
        "`logs.files` differs from its default.",
        10 * 1024**2,
    )
    log_files_count: int = _key(
        "logs.files", "N", values.whole_between(1, 100), "Number of log files to retain.", 3
    )
    nodes: tuple[str, ...] = _key(
        "placement.nodes", "NAME|[NAME...]", values.parse_texts, "Run only on these nodes.", ()
    )
    racks: tuple[str, ...] = _key(
        "placement.racks", "NAME|[NAME...]", values.parse_texts, "Run only in these racks.", ()
    )
    patience_seconds: float = _key(
        "placement.patience",
        "DURATION",
        parse_duration_seconds,
        "How long to wait for busy GPUs that are at least three times as fast as the free ones.",
        0.0,
    )
    is_pinned: bool = _key(
        "placement.pinned",
        "true|false",
        values.truth,
        "Keep the job on the node where it was submitted.",
        False,
    )

    time_limit_seconds: float = _key(
        "time_limit",
        "DURATION",
        parse_time_limit,
        "Stop the job, with a checkpoint, after this run time on all nodes: 90m, or Slurm's "
        "[D-]HH:MM:SS, D-HH or D-HH:MM. 0: no limit.",
        0.0,
    )
    power_limit_watts: int | None = _key(
        "power.limit",
        "WATTS",
        values.watts,
        "Power limit of each GPU while the job runs. It never raises a limit.",
        None,
    )
    power_reserve: Reserve = _key(
        "power.reserve",
        RESERVE_FORM,
        parse_reserve,
        "Power that each GPU keeps ready for bursts of requests. `auto`: if the job is a model "
        "server. `off`: none, and the job gives up its watts after a pause of 5 s.",
        "auto",
    )
    resume_arguments: str = _key(
        "checkpoint.resume_args",
        "ARGUMENTS",
        values.parse_arguments,
        "Arguments that make the program load its own checkpoint, quoted as in a shell. They are "
        "added at every start once the job has written a checkpoint. `{latest}` in a path stands "
        "for the highest number that a checkpoint has.",
        "",
    )
    is_interactive: bool = _key(
        "interactive",
        "true|false",
        values.truth,
        "Connect the job to the terminal of `esnode job submit`, and end it with that terminal. "
        "The job is never moved, requeued or restarted.",
        False,
    )
    log_copy_path: str | None = _key(
        "logs.copy",
        "PATH",
        values.parse_path,
        "Also append the job's output to this file, which is never rotated or deleted. `%j` "
        "stands for the job's ID, and `%x` for its name. A relative path starts at `workdir`.",
        None,
    )
    notifies: bool = _key(
        "notify",
        "true|false",
        values.truth,
        "Send a message to the operator's webhooks when the job ends.",
        False,
    )
    account: str | None = _key(
        "account",
        "GROUP",
        values.parse_group,
        "The Unix group to which the usage report charges the job. The user must be a member. "
        "Default: the user's primary group.",
        None,
    )
    after: tuple[str, ...] = _key(
        "after",
        "JOB|[JOB...]",
        values.parse_jobs,
        "Start only after these jobs have succeeded, and fail if one fails or is cancelled. Names "
        "and patterns become IDs at submission, and a job leaves the list when it has succeeded.",
        (),
    )
    after_any: tuple[str, ...] = _key(
        "after_any",
        "JOB|[JOB...]",
        values.parse_jobs,
        "Like `after`, but a job that has failed or was cancelled counts too.",
        (),
    )
    at_most: int = _key(
        "at_most",
        "N",
        values.whole_between(0, AT_MOST_MAX),
        "Start only while fewer than N of your jobs with this field run on any node. 0: no limit.",
        0,
    )
    retries: int = _key(
        "retries",
        "N",
        values.whole_between(0, 100),
        "Queue the job again if it fails, at most N times in all. Each retry lowers the value.",
        0,
    )

    unknown_fields: tuple[tuple[str, str], ...] = ()
    """The path and the JSON value of each field that a later release stored before a rollback."""

    @property
    def may_run_again(self) -> bool:
        """Whether the job can safely be stopped and restarted."""
        return self.is_idempotent or self.is_replicated or self.checkpoint == "app"

    @property
    def may_move(self) -> bool:
        """Whether the job may be stopped to continue on other GPUs. A server is drained first."""
        return self.may_run_again or self.adapter == "engine"


def _spec_key(definition: Any) -> SpecKey:
    metadata = cast("dict[str, Any]", definition.metadata["spec"])
    return SpecKey(attribute=definition.name, default=definition.default, **metadata)


_DECLARED_FIELDS = [definition for definition in fields(JobSpec) if "spec" in definition.metadata]
KEYS: dict[str, SpecKey] = {key.path: key for key in map(_spec_key, _DECLARED_FIELDS)}
"""By path, in the order of the table."""


def newest_field(spec: JobSpec) -> SpecKey | None:
    """Return the field that needs the latest release; None if every supported one has them all."""
    used = [
        key
        for key in KEYS.values()
        if key.since > OLDEST_SUPPORTED and getattr(spec, key.attribute) != key.default
    ]
    return max(used, key=lambda key: key.since, default=None)


def saving_seconds(spec: JobSpec) -> float:
    """Return how long a job may drain and save after its limit, before its stop signal."""
    seconds = spec.drain_timeout_seconds if spec.adapter == "engine" else 0.0
    return seconds + (spec.checkpoint_timeout_seconds if spec.checkpoint == "app" else 0.0)


def stopping_seconds(spec: JobSpec) -> float:
    """Return the longest time from a job's limit to its exit."""
    return saving_seconds(spec) + spec.stop_grace_seconds
