"""The interface between the agent and a job runtime.

Every method may block. Calls for one job are never concurrent.

An *attempt* is one start of a job, and the *epoch* increases whenever the job changes its node.
Each attempt runs under a *supervisor*, a small process that outlives the agent and records the
exit. An *instrumented* job has the *training hook* loaded into its Python processes, which reports
steps and saves checkpoints.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Protocol

from cluster.base.structs import dataclass
from esnode.jobs.model.checkpoint_evidence import TrainingProgress
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.outcome import CheckpointOutcome
from esnode.model.uncoded_text import start_error


class StartRefused(Exception):
    """A permanent start failure caused by the job itself."""


class AdapterFailed(Exception):
    """A retryable failure of the node, such as a full disk or missing permission."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JobAllocation:
    """The resources allocated to a job."""

    gpus: tuple[str, ...] = ()
    """UUIDs."""
    cpus: tuple[int, ...] = ()
    """CPUs local to the job's GPUs; empty means all."""
    environment: tuple[tuple[str, str], ...] = ()
    boot_id: str
    runtime_ids: tuple[tuple[str, str], ...] = ()
    """(vendor, name in that vendor's runtime) of the GPUs; see `gpu_environment`."""
    other_gpu_minors: tuple[int, ...] = ()
    """The minor numbers of the node's other NVIDIA GPUs; empty unless all are known."""
    prefers_cuda_uuids: bool = False
    """Whether `CUDA_VISIBLE_DEVICES` holds UUIDs, unless the job needs indexes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptStatus:
    """The observed status of a job attempt."""

    is_supervised: bool
    """A supervisor is alive and will record the exit."""
    is_running: bool
    """The job's processes are running; False during restart backoff."""
    is_ended: bool
    """The exit is recorded and no process remains."""
    is_settling: bool = False
    """No process remains and none will start, but the result is not decided yet."""
    may_have_run: bool = True
    """False only if the attempt certainly never started."""
    supervisor_pid: int | None = None
    main_pid: int | None = None
    pids: tuple[int, ...] = ()
    port: int | None = None
    """The value of `ESNODE_JOB_PORT` in the attempt's environment."""
    restarts: int = 0
    exit_code: int | None = None
    exit_signal: int | None = None
    end: str = ""
    """``exited``, ``stopped``, ``killed``, ``fenced`` or ``cannot start: ...``."""
    cpu_seconds: float | None = None
    memory_bytes: int | None = None
    output_bytes: int | None = None
    output_lost_bytes: int | None = None
    error: str = ""
    checkpoint: CheckpointOutcome | None = None
    """Set once the attempt has ended, if a checkpoint was requested."""
    start_error: str = ""
    is_time_up: bool = False
    """The supervisor stopped the job at its time limit."""
    is_out_of_memory: bool = False
    """The kernel's OOM killer ended one of the job's processes; set once the attempt has ended."""
    may_survive_oom_kill: bool = False
    """An agent before 0.12.0 started the attempt, so its exit code 0 is a success all the same."""
    abandoned: str = ""
    """Describes the processes that were stopped because the command had exited."""
    edit_note: str = ""
    """Names the kept files that changed while the job ran, or says that those are unknown."""
    training: TrainingProgress | None = None
    """The training hook's latest report on this attempt."""
    saves_on_request: bool | None = None
    """The hook is active, or a process handles the checkpoint signal; None if not examined."""
    save_failure: str = ""
    """Why the last checkpoint request has failed, as `is_saved` found."""
    holds_shells: bool = False
    """The job's wrapping shells are suspended, because it was asked to save for a stop."""
    has_unfinished_training: bool = False
    """The hook has a checkpoint of a training that it did not see end; set once it is over."""
    has_killed_training: bool = False
    """A process has vanished inside a training call; set once the attempt is over."""
    run_seconds: float | None = None
    """How long the attempt has been seen running. Suspends, clock steps and outages add nothing."""
    exited_unix_seconds: float | None = None
    """When the attempt was last seen running; None while it runs."""
    exited_monotonic_seconds: float | None = None
    """The same, on the monotonic clock of the attempt's boot."""
    has_ever_saved: bool = False
    """The attempt wrote a checkpoint; set once it is over."""
    added_arguments: str | None = None
    """The resume arguments that the last start got; None if unknown, or if the job has none."""

    @property
    def refusal(self) -> str:
        """Why the command could not be started. Older supervisors report that only in `end`."""
        return self.start_error or start_error(self.end)


class Adapter(Protocol):
    """A job runtime."""

    def prepare(self) -> None:
        """Initialize the runtime; called once, before any other method."""
        ...

    def start(self, job: Job, given: JobAllocation) -> AttemptStatus:
        """Start a job that has no running processes.

        Raises:
            StartRefused: permanent failure.
            AdapterFailed: temporary failure; nothing was started.
        """
        ...

    def look(self, job: Job) -> AttemptStatus:
        """Return the job's current status."""
        ...

    def groups_of(self, job: Job) -> tuple[Path, ...]:
        """Return the job's existing cgroups."""
        ...

    def group_parents(self) -> tuple[Path, ...]:
        """Return the parent directories of job cgroups."""
        ...

    def why_no_groups(self) -> str:
        """Return why cgroups are unavailable or limited; empty if fully supported."""
        ...

    def checkpoint(self, job: Job, *, keep_running: bool = False) -> None:
        """Request a checkpoint, unless a request is in flight.

        `keep_running` is passed only for an instrumented job, which otherwise exits after saving.
        """
        ...

    def is_saved(self, job: Job) -> bool:
        """Return whether the requested save is over, or there is none to wait for."""
        ...

    def abandon_stop(self, job: Job) -> None:
        """Deal with the shells of `holds_shells`, because no stop has followed the request."""
        ...

    def saved_at_unix_seconds(self, job: Job) -> float | None:
        """Return when this attempt last wrote a checkpoint; None if unknown."""
        ...

    def stop(self, job: Job) -> None:
        """Request a graceful stop."""
        ...

    def kill(self, job: Job) -> None:
        """Kill all of the job's processes."""
        ...

    def why_not_dead(self, job: Job) -> str:
        """Describe the job's remaining processes; empty once all are confirmed gone."""
        ...

    def sweep(self, owned: Mapping[JobId, int]) -> tuple[str, ...]:
        """Kill job epochs that this node does not own; return a message for each."""
        ...

    def clean(self, job: Job) -> None:
        """Release an ended attempt's resources, keeping its logs and working directory."""
        ...
